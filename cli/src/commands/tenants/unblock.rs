//! `hanse tenant unblock`: deletes an admission object from a tenant cluster whose API server cannot start.

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, ProjectArgs};
use crate::tenant::Instance;
use clap::Args;
use hanse_local::error::Result;
use serde_json::json;

/// Options of `tenant unblock`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UnblockArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    /// Kind of the object, such as ValidatingAdmissionPolicy
    kind: String,
    /// Name of the object
    object: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse tenant unblock`.
pub(crate) async fn run(app: &App, args: &UnblockArgs) -> Result<()> {
    let UnblockArgs { name, kind, object, .. } = args;
    let management = app.management()?;
    let path = Instance::tenant(&management, &args.project.project, name).path() + "/unblock";
    let body = json!({ "spec": { "kind": kind, "name": object } });

    management.post(format!("{path}?dryRun=All"), &body).await?;
    let warning = format!("{kind} {object} will be deleted from {name}, and no longer check any request.");
    args.confirm.ask(app, &warning, "tenant cluster", name)?;

    management.post(path, &body).await?;
    app.output.line(&format!("{kind} {object} deleted from {name}"))
}
