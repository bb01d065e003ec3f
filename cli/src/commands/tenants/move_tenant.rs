//! `hanse move`: moves the control plane of a tenant cluster to another connected cluster.

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::Conditions as _;
use hanse_api::fleet::MoveRequest;
use hanse_api::kinds::CLUSTERS;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_local::error::{Error, Result};

/// Options of `move`.
#[derive(Clone, Debug, Args)]
pub(crate) struct MoveArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    /// Connected cluster to move it to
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
enum MoveState {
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
    let before = Instance::tenant(&management, project, name).require().await?;
    tenant::require_not_terminating(&before)?;
    let placement = &before.status.placement;
    if !before.status.is_unschedulable()
        && !to.is_empty()
        && host(&before) == to
        && placement.requested_cluster.is_empty()
        && placement.displaced_from.is_empty()
    {
        return app.output.line(&format!("{name} is already on {to}"));
    }
    if !to.is_empty() {
        super::hosts::require(&management, project, &CLUSTERS, to).await?;
    }
    let object = Instance::tenant(&management, project, name).path();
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
        .send(app, InstanceKind::Tenant, name, request)
        .await?;
    let MoveRequest { from, .. } = management.parse(&response)?;
    if from == *to {
        let (region, note) = (&placement.displaced_from, if args.dry_run { " (dry run)" } else { "" });
        let outcome = format!("{name} stays on {to}, and does not return to region {region}{note}");
        return app.output.line(&outcome);
    }
    let route = match from.as_str() {
        "" => format!("to {to}"),
        from => format!("from {from} to {to}"),
    };
    if args.dry_run {
        return app.output.line(&format!("{name} would move {route} (dry run)"));
    }
    if args.no_wait {
        return app.output.line(&format!("{name} is moving {route}"));
    }
    let step = Step::start(app.output, &app.clock, &format!("tenant cluster {name}"));
    wait(&management, args, placement.epoch, step).await?;
    app.output.line(&format!("{name} moved {route}"))
}

/// Waits until the move that was requested in host epoch `epoch` is complete.
async fn wait(management: &ManagementClient, args: &MoveArgs, epoch: u64, mut step: Step) -> Result<()> {
    let (name, to, timeout) = (&args.name, &args.to, args.timeout.timeout);
    let instance = Instance::tenant(management, &args.project.project, name);
    let details = format!("run {} for details", instance.get_command());
    let wait = Wait::new(&mut step, timeout, |waited, status| {
        format!("the move of {name} is not complete after {waited}: {status}")
    });
    let wait = wait.hint(format!("it continues in the background; {details}"));
    let moved = instance.wait_for(wait, async |vci| match progress(vci, to, epoch) {
        MoveState::Waiting(status) => Ok(Progress::Waiting(status)),
        MoveState::Failed(reason) => {
            Err(Error::failed(format!("the move of {name} to {to} failed: {reason}")).with_hint(&details))
        }
        state => Ok(Progress::Done(state)),
    });
    if moved.await? == MoveState::Reassigned {
        step.done(&format!("asleep; it starts on {to} when it wakes"));
    } else {
        let remaining = timeout.saturating_sub(step.elapsed());
        instance.wait_ready(&mut step, remaining).await?;
        step.done(&format!("ready on {to}"));
    }
    Ok(())
}

/// Returns the state of a move to `to` that was requested in host epoch `epoch`.
fn progress(vci: &VirtualClusterInstance, to: &str, epoch: u64) -> MoveState {
    let placement = &vci.status.placement;
    let change = placement.history.last().filter(|change| change.epoch > epoch);
    if let Some(left) = change.filter(|change| change.from == to && !change.failure.is_empty()) {
        return MoveState::Failed(format!("{}; it is now on {}", left.failure, left.to));
    }
    match change.filter(|change| change.to == to) {
        _ if tenant::phase(vci) == "Terminating" => MoveState::Failed("it is being deleted".to_owned()),
        // It was unschedulable, so its first host is no change of host.
        None if epoch == 0 && placement.cluster == to && vci.status.is_asleep() => MoveState::Reassigned,
        None if epoch == 0 && placement.cluster == to => MoveState::Ready,
        None if epoch == 0 && vci.status.is_unschedulable() => MoveState::Failed(tenant::waiting_for(vci)),
        None if epoch == 0 => MoveState::Waiting(format!("waiting to be assigned to {to}")),
        Some(change) if change.asleep || vci.status.is_asleep() => MoveState::Reassigned,
        Some(change) if change.ready_at.is_some() => MoveState::Ready,
        Some(_) if tenant::phase(vci) == "Failed" => MoveState::Failed(tenant::waiting_for(vci)),
        Some(_) => MoveState::Waiting(format!("starting on {to}")),
        None if placement.requested_cluster == to => MoveState::Waiting(format!("waiting to be assigned to {to}")),
        None => {
            let rejection = vci.status.conditions.find("Relocated").filter(|c| c.is_false());
            let reason = rejection.map_or("another move has replaced it", |c| c.message.as_str());
            MoveState::Failed(reason.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn only_a_newer_change_to_the_target_completes_a_move() {
        let ready = |to: &str, epoch: u64| json!([{"to": to, "epoch": epoch, "readyAt": "2040-01-01T00:00:00Z"}]);
        let rejected = json!([{"type": "Relocated", "status": "False", "message": "it is full"}]);
        for (status, expected) in [
            (
                json!({"placement": {"requestedCluster": "us", "history": ready("us", 2)}, "conditions": rejected}),
                MoveState::Waiting("waiting to be assigned to us".into()),
            ),
            (
                json!({"placement": {"history": [{"to": "us", "epoch": 3}]}}),
                MoveState::Waiting("starting on us".into()),
            ),
            (json!({"placement": {"history": ready("us", 3)}}), MoveState::Ready),
            (
                json!({"placement": {"history": [{"to": "us", "epoch": 3, "asleep": true}]}}),
                MoveState::Reassigned,
            ),
            (json!({"conditions": rejected}), MoveState::Failed("it is full".into())),
            (
                json!({"placement": {"history": [{"from": "us", "to": "eu", "epoch": 4, "failure": "no memory"}]}}),
                MoveState::Failed("no memory; it is now on eu".into()),
            ),
            (
                json!({"placement": {"history": ready("ap", 3)}}),
                MoveState::Failed("another move has replaced it".into()),
            ),
        ] {
            let vci = decoded(json!({ "status": status }));
            assert_eq!(progress(&vci, "us", 2), expected, "{status}");
        }
    }
}
