//! `hanse support-bundle`: writes diagnostics to one archive. It copies only what is listed here, so a new kind or
//! field cannot leak a secret.

use super::doctor::{self, SourceArgs};
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::http::HttpRequest;
use crate::output::document;
use crate::output::progress::Step;
use crate::output::style::Painter;
use clap::Args;
use flate2::write::GzEncoder;
use hanse_api::kinds::{CLUSTERS, KindName, NODE_CLAIMS, REGIONS, SERVERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde_json::Value;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

/// The fields that are copied from objects of every kind. Labels, annotations and messages can contain anything that
/// a user wrote, and are left out.
const COMMON_FIELDS: &str = "metadata.name metadata.namespace metadata.uid metadata.generation \
    metadata.creationTimestamp metadata.deletionTimestamp status.phase status.reason status.conditions.type \
    status.conditions.status status.conditions.reason status.conditions.lastTransitionTime";
/// The kinds that are copied, with their additional fields.
const KINDS: [(KindName, &str); 5] = [
    (
        SERVERS,
        "spec.id spec.region spec.raft spec.tunnel status.online status.role status.version status.agents",
    ),
    (
        REGIONS,
        "spec.leaderPreference status.coordinator status.coordinatorEpoch",
    ),
    (
        CLUSTERS,
        "spec.unusable status.online status.agentVersion status.kubernetesVersions",
    ),
    (
        VIRTUAL_CLUSTER_INSTANCES,
        "status.placement.cluster status.placement.region status.placement.epoch status.placement.history.to \
         status.placement.history.epoch status.placement.history.readyAt status.store.group \
         status.placement.standby.cluster status.placement.standby.ready status.placement.leavingCluster \
         status.store.migration.target status.store.migration.phase",
    ),
    (NODE_CLAIMS, ""),
];

/// The name and content of each file.
type Entries = Vec<(String, Vec<u8>)>;

/// Options of `support-bundle`.
#[derive(Debug, Args)]
pub(crate) struct SupportBundleArgs {
    /// Archive to create, or - for standard output
    #[arg(default_value = "hanse-support.tar.gz")]
    file: PathBuf,
    #[command(flatten)]
    source: SourceArgs,
}

/// Runs `hanse support-bundle`.
pub(crate) async fn support_bundle(app: &App, args: &SupportBundleArgs) -> Result<()> {
    let to_stdout = args.file.as_os_str() == "-";
    if to_stdout && io::stdout().is_terminal() {
        return Err(Error::usage("the archive cannot be written to a terminal").with_hint("redirect it to a file"));
    }
    if !to_stdout && args.file.exists() {
        let message = format!("{} already exists", args.file.display());
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("name another file"));
    }

    let report = doctor::examine(app, &args.source).await?;
    let mut entries = vec![
        ("doctor.txt".to_owned(), report.render(Painter::new(false)).into_bytes()),
        ("doctor.json".to_owned(), document::json(&report)?.into_bytes()),
    ];
    if args.source.config.is_none() {
        if report.facts.servers.is_empty() {
            app.output
                .note("warning: no gateway provides diagnostics; use --config on a server's host");
        } else {
            entries.extend(from_gateway(app, &app.management()?).await);
        }
    }

    let time = app.clock.wall().as_millis().unsigned_abs() / 1000;
    let archive = pack(&entries, time).map_err(|error| Error::io("create", &args.file, &error))?;
    if to_stdout {
        return app.output.write_bytes(&archive);
    }

    files::write(&args.file, &archive, files::PRIVATE)?;
    app.output
        .note("the archive contains names and addresses, but no secrets and no logs");
    app.output.line(&args.file.display().to_string())
}

/// Fetches the metrics and objects. The error of a part that fails takes its place.
async fn from_gateway(app: &App, management: &ManagementClient) -> Entries {
    let step = Step::start(app.output, &app.clock, "collect metrics and objects");
    let metrics = management.send(&HttpRequest::get("/metrics")).await;
    let metrics = metrics.and_then(|response| Ok(management.check_status(response)?.body.to_vec()));
    let mut parts = vec![("metrics.txt".to_owned(), metrics)];

    for (kind, fields) in KINDS {
        let fields: Vec<&str> = COMMON_FIELDS
            .split_whitespace()
            .chain(fields.split_whitespace())
            .collect();
        let objects = management.api_of(&kind).list_strictly().await;
        let text = objects.and_then(|objects| document::json(&select(&Value::Array(objects), &fields)));
        parts.push((format!("{}.json", kind.plural), text.map(String::into_bytes)));
    }

    let collected = parts.iter().filter(|(_, content)| content.is_ok()).count();
    step.done(&format!("{collected} of {} parts", parts.len()));

    let entries = parts.into_iter().map(|(name, content)| match content {
        Ok(content) => (name, content),
        Err(error) => (format!("{name}.error"), error.to_string().into_bytes()),
    });
    entries.collect()
}

/// Returns the scalars of `value` that are at one of the dotted `paths`. A path applies to each item of a list.
fn select(value: &Value, paths: &[&str]) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| select(item, paths)).collect(),
        Value::Object(fields) => {
            let selected = fields.iter().filter_map(|(key, value)| {
                let split = paths.iter().map(|path| path.split_once('.').unwrap_or((path, "")));
                let rest: Vec<&str> = split.filter(|(first, _)| first == key).map(|(_, rest)| rest).collect();
                (!rest.is_empty()).then(|| (key.clone(), select(value, &rest)))
            });
            Value::Object(selected.collect())
        }
        scalar if paths.contains(&"") => scalar.clone(),
        _ => Value::Null,
    }
}

fn pack(entries: &Entries, unix_time: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::default()));
    for (name, content) in entries {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(unix_time);
        archive.append_data(&mut header, format!("hanse-support/{name}"), content.as_slice())?;
    }
    archive.into_inner()?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_listed_scalars_are_copied() {
        let object =
            json!({"a": [{"type": "Ready", "message": "secret"}], "b": {"new": "secret"}, "c": "secret", "d": 1});
        let expected = json!({"a": [{"type": "Ready"}], "b": {}, "c": null});
        assert_eq!(select(&object, &["a.type", "b", "c.name"]), expected);
    }
}
