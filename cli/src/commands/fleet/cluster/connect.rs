//! `hanse cluster add`. Every step can be repeated, so the command continues where an earlier run has stopped.

use super::helm::{self, Helm};
use super::kubernetes::{Kubernetes, Release, TargetArgs};
use super::status::{offline_reason, region};
use crate::app::App;
use crate::client::{BaseUrl, ManagementClient};
use crate::commands::fleet::agent::{enrolment_token, new_cluster};
use crate::commands::fleet::status::is_revoked;
use crate::flags::TimeoutArgs;
use crate::objects;
use crate::output::progress::Step;
use crate::output::table::sanitize;
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::fleet::{Cluster, Region};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Name and default namespace of a new release.
const RELEASE: &str = "hanse-agent";

/// Options of `cluster add`.
#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Region of the cluster, for placement policies and drains
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// URL at which pods of the cluster reach Hanse [default: the URL of your login]
    #[arg(long)]
    url: Option<String>,
    /// Image of the agent, as REPOSITORY[:TAG][@DIGEST] [default: from the servers' gateway.agent_values]
    #[arg(long)]
    image: Option<String>,
    /// File with values for the agent chart (repeatable)
    #[arg(short = 'f', long, value_name = "FILE")]
    values: Vec<PathBuf>,
    /// Value for the agent chart, as in `helm --set` (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Directory or archive of the agent chart [default: the built-in chart]
    #[arg(long, value_name = "PATH")]
    chart: Option<PathBuf>,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Runs `hanse cluster add`.
pub(super) async fn connect(app: &App, args: &ConnectArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.target.name;

    let step = Step::start(app.output, &app.clock, "check the cluster");
    let kubernetes = Kubernetes::open(app, &args.target).await?;
    let installed = kubernetes.find_release(args.target.namespace.as_deref()).await?;

    let clusters = management.api::<Cluster>().list_strictly().await?;
    let existing = check_conflicts(name, &kubernetes.uid, installed.is_some(), &clusters)?;
    let region = choose_region(&management, args, existing).await?;

    let release = installed.unwrap_or_else(|| Release {
        namespace: args.target.namespace.as_deref().unwrap_or(RELEASE).to_owned(),
        name: RELEASE.to_owned(),
    });
    let helm = Helm::new(&kubernetes, &release).await?;
    let dir = tempfile::tempdir().map_err(|error| Error::io("write to", &std::env::temp_dir(), &error))?;

    let mut defaults: Value = management.fetch(&format!("/clusters/agent-values/{name}")).await?;
    if defaults["url"].is_null() {
        defaults["url"] = management.http().base().to_string().into();
    }

    let mut previous = helm.values().await?;
    let mut last = flag_values(args, region)?;
    let previous_token = previous.as_object_mut().and_then(|values| values.remove("token"));
    last["token"] = previous_token.unwrap_or(json!(""));

    let helm_args = helm_args(args, dir.path(), [&defaults, &previous])?;
    if let Err(error) = helm.check(&helm_args, &last).await {
        if error.to_string().contains("repository") {
            return Err(error.with_hint("pass --image, or set gateway.agent_values.image.repository on the servers"));
        }
        return Err(error);
    }
    step.done(&format!("context {}", kubernetes.context));

    let step = Step::start(app.output, &app.clock, "install the agent");
    register(&management, name, region, existing).await?;
    // A working agent needs no token, and a new one would restart it.
    let is_online = existing.is_some_and(|cluster| cluster.status.online);
    if !is_online || kubernetes.agent_problem(&release, is_online).await?.is_some() {
        let created = enrolment_token(&management, name, None).await?;
        last["token"] = created.into_inner().status.token.into();
    }
    helm.install(&helm_args, &last).await?;
    drop(dir);
    step.done(&format!("release {} in namespace {}", release.name, release.namespace));

    wait_until_online(app, &management, args, &kubernetes, &release).await?;
    if region.is_empty() {
        app.output
            .note("the cluster is in no region; to set one, run this command again with --region");
    }
    app.output.line(&format!("cluster {name} is connected"))
}

/// Returns the connected cluster `name` if it exists, or an error if connecting would displace another agent.
/// `has_agent` says that the Kubernetes cluster `uid` contains an agent or its state.
fn check_conflicts<'a>(name: &str, uid: &str, has_agent: bool, clusters: &'a [Cluster]) -> Result<Option<&'a Cluster>> {
    let conflict = |message: &str, hint: String| Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
    if let Some(same) = clusters
        .iter()
        .find(|cluster| cluster.status.kubernetes_uid.as_str() == uid)
    {
        let other = same.name();
        if other == name {
            return Ok(Some(same));
        }
        return conflict(
            &format!("this Kubernetes cluster is already connected as {other}"),
            format!("check --kube-context, or run `hanse cluster remove {other}` first"),
        );
    }

    let is_elsewhere = |cluster: &Cluster| {
        // An agent without cluster-wide permissions has stated no UID, so the one that was found may be it.
        !cluster.status.kubernetes_uid.is_empty() || !has_agent && !cluster.status.phase.is_empty()
    };
    match clusters.iter().find(|cluster| cluster.name() == name) {
        None if has_agent => conflict(
            "this Kubernetes cluster has the agent of another installation, or of another or deleted cluster",
            format!("to remove that agent, run `hanse cluster remove {name} --force` with the same context"),
        ),
        Some(cluster) if is_elsewhere(cluster) && !is_revoked(cluster) => conflict(
            &format!("the agent of {name} runs in another Kubernetes cluster or on a machine"),
            format!("check the name and --kube-context; to replace that agent, run `hanse agent revoke {name}` first"),
        ),
        existing => Ok(existing),
    }
}

/// Returns the cluster's region, which is empty if it has none.
async fn choose_region<'a>(
    management: &ManagementClient,
    args: &'a ConnectArgs,
    existing: Option<&'a Cluster>,
) -> Result<&'a str> {
    let current = existing.map(region).unwrap_or_default();
    let Some(requested) = &args.region else {
        return Ok(current);
    };
    if !current.is_empty() && current != requested {
        let message = format!("cluster {} is in region {current}", args.target.name);
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("omit --region, or disconnect it first"));
    }
    management.api::<Region>().require_exists(requested).await?;
    Ok(requested)
}

/// Creates the connected cluster, or gives the existing one its region.
async fn register(management: &ManagementClient, name: &str, wanted: &str, existing: Option<&Cluster>) -> Result<()> {
    let set_region = |cluster: &mut Cluster| wanted.clone_into(&mut cluster.spec.region);
    match existing {
        Some(cluster) if region(cluster) == wanted => Ok(()),
        Some(_) => management.api().update_with(name, set_region).await,
        None => objects::create(management.api(), &new_cluster(name, wanted)).await,
    }
}

/// Returns the values that have flags of their own.
fn flag_values(args: &ConnectArgs, region: &str) -> Result<Value> {
    let mut values = json!({});
    if !region.is_empty() {
        values["region"] = region.into();
    }
    if let Some(url) = &args.url {
        values["url"] = BaseUrl::parse(url)?.to_string().into();
    }
    if let Some(image) = &args.image {
        values["image"] = image_values(image);
    }
    Ok(values)
}

fn image_values(image: &str) -> Value {
    let (image, digest) = image.split_once('@').unwrap_or((image, ""));
    // A colon before a slash belongs to the port of the image registry.
    let (repository, tag) = image
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .unwrap_or((image, ""));
    json!({ "repository": repository, "tag": tag, "digest": digest })
}

/// Returns helm's arguments for the chart, the values in `base` and then the user's. Files are written to `dir`.
fn helm_args(args: &ConnectArgs, dir: &Path, base: [&Value; 2]) -> Result<Vec<OsString>> {
    let built_in = dir.join(RELEASE);
    helm::write_chart(&built_in)?;
    let mut all: Vec<OsString> = vec![files::absolute(args.chart.as_ref().unwrap_or(&built_in))?.into()];

    for (index, values) in base.iter().enumerate() {
        let file = dir.join(format!("values-{index}.json"));
        files::write(&file, values.to_string().as_bytes(), files::PRIVATE)?;
        all.extend(["--values".into(), file.into()]);
    }
    for file in &args.values {
        all.extend(["--values".into(), files::absolute(file)?.into()]);
    }
    all.extend(args.set.iter().map(|value| format!("--set={value}").into()));
    Ok(all)
}

async fn wait_until_online(
    app: &App,
    management: &ManagementClient,
    args: &ConnectArgs,
    kubernetes: &Kubernetes,
    release: &Release,
) -> Result<()> {
    let name = &args.target.name;
    let mut step = Step::start(app.output, &app.clock, "wait for the agent");
    Wait::new(&mut step, args.timeout.timeout, |_, problem| {
        format!("cluster {name} is not online: {problem}")
    })
    .hint("the agent keeps trying; run this command again to wait longer, or to change --url or a value")
    .poll(async || {
        let cluster = management.api::<Cluster>().require(name).await?;
        let problem = kubernetes.agent_problem(release, cluster.status.online).await?;
        Ok(match problem.or_else(|| offline_reason(&cluster)) {
            Some(problem) => Progress::Polling(sanitize(problem)),
            None if cluster.status.agent_version.is_empty() => {
                Progress::Polling("the agent has not sent its first report".to_owned())
            }
            None => Progress::Done(()),
        })
    })
    .await?;

    step.done("online");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    #[test]
    fn connecting_never_displaces_another_agent() {
        let clusters = [
            ("prod", json!({ "phase": "Initialized", "kubernetesUID": "1" })),
            ("machine", json!({ "phase": "Initialized" })),
            ("revoked", json!({ "reason": "AgentRevoked", "kubernetesUID": "2" })),
            ("interrupted", json!({})),
        ]
        .map(|(name, status)| json!({ "metadata": { "name": name }, "status": status }))
        .map(decoded);
        for (name, uid, has_agent, is_allowed) in [
            ("new", "9", false, true),
            ("new", "9", true, false),
            ("new", "1", false, false),
            ("prod", "1", true, true),
            ("prod", "9", true, false),
            ("machine", "9", false, false),
            ("revoked", "9", false, true),
            ("interrupted", "9", true, true),
        ] {
            assert_eq!(
                check_conflicts(name, uid, has_agent, &clusters).is_ok(),
                is_allowed,
                "{name} {uid}"
            );
        }
    }

    #[test]
    fn port_of_an_image_registry_is_not_a_tag() {
        for (image, tag, digest) in [("r:5000/h", "", ""), ("r:5000/h:1@sha256:0", "1", "sha256:0")] {
            let expected = json!({ "repository": "r:5000/h", "tag": tag, "digest": digest });
            assert_eq!(image_values(image), expected);
        }
    }
}
