//! Creates and updates cluster-scoped objects from manifests. The server validates them.

use crate::app::App;
use crate::client::management::path;
use crate::output::table::sanitize;
use clap::Args;
use hanse_api::Resource;
use hanse_api::name::check_subdomain;
use hanse_local::error::{Error, Result};
use hanse_local::files;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Options of a command that writes a manifest.
#[derive(Debug, Args)]
pub(crate) struct ManifestArgs {
    /// Manifest with one object, or - for standard input
    #[arg(short, long = "filename", value_name = "FILE")]
    file: PathBuf,
    /// Let the server check the manifest, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Reads the manifest of one object of kind `K` from a file, or from standard input for `-`. Returns its name too.
pub(crate) fn read<K: Resource>(file: &Path) -> Result<(String, Value)> {
    let text = if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin()).map_err(|error| Error::io("read", file, &error))?
    } else {
        files::read_required(file)?
    };

    let invalid = |problem: String| Error::usage(format!("{} is not a valid manifest: {problem}", file.display()));
    let manifest: Value = serde_saphyr::from_str(&text).map_err(|error| invalid(error.to_string()))?;
    if manifest["kind"] != K::KIND.kind {
        return Err(invalid(format!("its kind must be {}", K::KIND.kind)));
    }

    let name = manifest["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    check_subdomain(&name).map_err(|reason| invalid(format!("metadata.name: {reason}")))?;
    Ok((name, manifest))
}

impl ManifestArgs {
    /// Creates the object.
    pub(crate) async fn create<K: Resource>(&self, app: &App) -> Result<()> {
        let (name, manifest) = read::<K>(&self.file)?;
        let url = path(&K::KIND, None, None) + self.query();
        let reply = app.management()?.post(url, &manifest).await?;
        self.report(app, &name, "created", reply.warnings)
    }

    /// Replaces the spec of the object. Labels, annotations and rollout settings are added to its own.
    pub(crate) async fn update<K: Resource>(&self, app: &App) -> Result<()> {
        let (name, manifest) = read::<K>(&self.file)?;
        let api = app.management()?.api::<K>().untyped();
        let mut object = api.require(&name).await?.document().clone();

        let mut spec = manifest["spec"].clone();
        if let Some(rollout) = object["spec"].get("rollout") {
            // A template that was paused for the review of this change must stay paused.
            spec = serde_json::json!({ "rollout": rollout });
            hanse_api::json::merge(&mut spec, &manifest["spec"]);
        }
        object["spec"] = spec;

        for field in ["labels", "annotations"] {
            for (key, value) in manifest["metadata"][field].as_object().into_iter().flatten() {
                object["metadata"][field][key] = value.clone();
            }
        }
        let reply = api.dry_run(self.dry_run).replace(&name, &object).await?;
        self.report(app, &name, "updated", reply.warnings)
    }

    const fn query(&self) -> &'static str {
        if self.dry_run { "?dryRun=All" } else { "" }
    }

    fn report(&self, app: &App, name: &str, outcome: &str, warnings: Vec<String>) -> Result<()> {
        for warning in warnings {
            app.output.note(&format!("warning: {}", sanitize(warning)));
        }
        if self.dry_run {
            app.output.line(&format!("{name} would be {outcome} (dry run)"))
        } else {
            app.output.line(&format!("{name} {outcome}"))
        }
    }
}
