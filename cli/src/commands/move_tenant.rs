//! `hanse move`: moves the control plane of a tenant cluster to another connected cluster.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path;
use crate::confirm::ConfirmArgs;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{ProjectArgs, TimeoutArgs};
use crate::objects::text;
use crate::output::progress::{Step, format_duration};
use crate::tenant;
use clap::Args;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;
use hanse_api::resources::{InstanceKind, MoveRequest};
use serde_json::Value;
use std::time::Duration;

/// Interval between polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of `move`.
#[derive(Clone, Debug, Args)]
pub(crate) struct MoveArgs {
    /// Name of the tenant cluster
    name: String,
    /// Connected cluster to move it to, as `hanse status` lists it
    #[arg(long, value_name = "CLUSTER")]
    to: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Check the move, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the tenant cluster to become ready on the new host
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// State of a requested move.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// The move is in progress, and waits for this.
    Waiting(String),
    /// The control plane is ready on the new host.
    Ready,
    /// The tenant cluster is asleep, and starts on the new host when it wakes.
    Reassigned,
    /// The move has ended without success, for this reason.
    Failed(String),
}

/// Runs `hanse move`.
pub(crate) async fn move_tenant(app: &App, args: &MoveArgs) -> Result<()> {
    let (name, project, to) = (&args.name, &args.project.project, &args.to);
    let management = app.management()?;
    let before = tenant::require(&management, project, name).await?;
    tenant::require_not_terminating(&before)?;
    let placement = tenant::placement(&before);
    if !to.is_empty() && tenant::host(&before) == to && placement.requested_cluster.is_empty() {
        return app.output.line(&format!("{name} is already on {to}"));
    }
    let object = path(
        &VIRTUAL_CLUSTER_INSTANCES,
        Some(&project_namespace(project)),
        Some(name),
    );
    let query = if args.dry_run { "?dryRun=All" } else { "" };
    let (client, url) = (&management, &format!("{object}/move{query}"));
    let request = |confirm_loss| async move {
        let request = MoveRequest {
            cluster: to.clone(),
            confirm_loss,
            ..MoveRequest::default()
        };
        client.post(url.clone(), &request).await
    };
    let response = args
        .confirm
        .or(args.dry_run)
        .send(app, (InstanceKind::Tenant, name), request)
        .await?;
    let MoveRequest { from, .. } = management.parse(&response)?;
    if args.dry_run {
        return app
            .output
            .line(&format!("{name} would move from {from} to {to} (dry run)"));
    }
    if args.no_wait {
        return app.output.line(&format!("{name} is moving from {from} to {to}"));
    }
    let step = Step::start(app.output, &app.clock, &format!("tenant cluster {name}"));
    wait(app, &management, args, placement.epoch, step).await?;
    app.output.line(&format!("{name} moved from {from} to {to}"))
}

/// Waits until the move that was requested in host epoch `epoch` is complete.
async fn wait(app: &App, management: &ManagementClient, args: &MoveArgs, epoch: u64, mut step: Step) -> Result<()> {
    let (name, project, to) = (&args.name, &args.project.project, &args.to);
    let timeout = args.timeout.timeout;
    let details = format!("run `hanse get {name} --project {project}` for details");
    loop {
        let state = match tenant::require(management, project, name).await {
            Ok(vci) => progress(&vci, to, epoch),
            Err(error) if error.kind() == ErrorClass::Unreachable => Progress::Waiting(error.to_string()),
            Err(error) => return Err(error),
        };
        match state {
            Progress::Ready => {
                let remaining = timeout.saturating_sub(step.elapsed());
                tenant::wait_ready(management, project, name, &mut step, remaining).await?;
                step.done(&format!("ready on {to}"));
                return Ok(());
            }
            Progress::Reassigned => {
                step.done(&format!("asleep; it starts on {to} when it wakes"));
                return Ok(());
            }
            Progress::Failed(reason) => {
                return Err(Error::failed(format!("the move of {name} to {to} failed: {reason}")).with_hint(details));
            }
            Progress::Waiting(status) if step.elapsed() >= timeout => {
                let waited = format_duration(timeout);
                let message = format!("the move of {name} is not complete after {waited}: {status}");
                let hint = format!("it continues in the background; {details}");
                return Err(Error::new(ErrorClass::TimedOut, message).with_hint(hint));
            }
            Progress::Waiting(status) => step.set_status(&status),
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns the state of a move to `to` that was requested in host epoch `epoch`.
fn progress(vci: &Value, to: &str, epoch: u64) -> Progress {
    let placement = tenant::placement(vci);
    let change = placement.history.last().filter(|change| change.epoch > epoch);
    match change.filter(|change| change.to == to) {
        _ if tenant::phase(vci) == "Terminating" => Progress::Failed("it is being deleted".to_owned()),
        Some(change) if change.asleep || tenant::is_asleep(vci) => Progress::Reassigned,
        Some(change) if change.ready_at.is_some() => Progress::Ready,
        Some(_) if tenant::phase(vci) == "Failed" => Progress::Failed(tenant::waiting_for(vci)),
        Some(_) => Progress::Waiting(format!("starting on {to}")),
        None if placement.requested_cluster == to => Progress::Waiting(format!("waiting to be assigned to {to}")),
        None => {
            let mut conditions = vci["status"]["conditions"].as_array().into_iter().flatten();
            let rejection = conditions.find(|c| c["type"] == "Relocated" && c["status"] == "False");
            let reason = rejection.map_or("another move has replaced it", |c| text(c, "/message"));
            Progress::Failed(reason.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_newer_change_to_the_target_completes_a_move() {
        let ready = |to: &str, epoch: u64| json!([{"to": to, "epoch": epoch, "readyAt": "2040-01-01T00:00:00Z"}]);
        let rejected = json!([{"type": "Relocated", "status": "False", "message": "it is full"}]);
        for (status, expected) in [
            (
                json!({"placement": {"requestedCluster": "us", "history": ready("us", 2)}, "conditions": rejected}),
                Progress::Waiting("waiting to be assigned to us".into()),
            ),
            (
                json!({"placement": {"history": [{"to": "us", "epoch": 3}]}}),
                Progress::Waiting("starting on us".into()),
            ),
            (json!({"placement": {"history": ready("us", 3)}}), Progress::Ready),
            (
                json!({"placement": {"history": [{"to": "us", "epoch": 3, "asleep": true}]}}),
                Progress::Reassigned,
            ),
            (json!({"conditions": rejected}), Progress::Failed("it is full".into())),
            (
                json!({"placement": {"history": ready("ap", 3)}}),
                Progress::Failed("another move has replaced it".into()),
            ),
        ] {
            assert_eq!(progress(&json!({ "status": status }), "us", 2), expected, "{status}");
        }
    }
}
