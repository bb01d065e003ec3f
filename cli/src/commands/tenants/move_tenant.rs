//! `hanse move`: moves a tenant cluster to another connected cluster, or its objects to another store group.

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::partition;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{ArgGroup, Args};
use hanse_api::Conditions as _;
use hanse_api::fleet::store_status::ABORTED;
use hanse_api::fleet::{MigrationPhase, MoveRequest, PlacementStatus, StoreStatus};
use hanse_api::kinds::CLUSTERS;
use hanse_api::quantity::format_bytes;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_local::error::{Error, Result};

/// What follows a move to a regional store group in another region.
const HOST_CHANGE: &str = "the control plane then moves to a host there, and watches and shells have to reconnect; \
                           `hanse get` shows its progress, or why it stays";

/// Options of `move`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["to", "store_group", "abort"])))]
pub(crate) struct MoveArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    /// Connected cluster to move it to
    #[arg(long, value_name = "CLUSTER")]
    to: Option<String>,
    /// Store group to move its objects to; writes pause briefly at the end, and it asks if it would survive less
    #[arg(long, value_name = "NAME")]
    store_group: Option<String>,
    /// Abort its move to another store group
    #[arg(long)]
    abort: bool,
    #[command(flatten)]
    project: ProjectArgs,
    /// Check the move, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the move to finish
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
    /// The control plane has started on the new host.
    Ready,
    /// The standby on the new host has taken over, and that host reports it as ready.
    Promoted,
    /// The tenant cluster is asleep, and starts on the new host when it wakes.
    Reassigned,
    /// The move has ended without success, for this reason.
    Failed(String),
}

/// Runs `hanse move`.
pub(crate) async fn move_tenant(app: &App, args: &MoveArgs) -> Result<()> {
    let name = &args.name;
    let project = &args.project.project;
    let management = app.management()?;
    let before = Instance::tenant(&management, project, name).require().await?;
    tenant::require_not_terminating(&before)?;

    let Some(to) = &args.to else {
        return move_store(app, &management, args, &before).await;
    };

    let placement = &before.status.placement;
    let is_settled = placement.requested_cluster.is_empty() && placement.displaced_from.is_empty();
    if !before.status.is_unschedulable() && !to.is_empty() && host(&before) == to && is_settled {
        partition::require_confirmed(app, &before, &format!("hosted on {to}")).await?;
        return app.output.line(&format!("{name} is already on {to}"));
    }

    if !to.is_empty() {
        super::hosts::require(&management, project, &CLUSTERS, to).await?;
    }

    let object = Instance::tenant(&management, project, name).path();
    let query = if args.dry_run { "?dryRun=All" } else { "" };
    let client = &management;
    let url = &format!("{object}/move{query}");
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
        let failback = match placement.displaced_from.as_str() {
            "" => String::new(),
            region => format!(", and does not return to region {region}"),
        };
        let note = if args.dry_run { " (dry run)" } else { "" };
        return app.output.line(&format!("{name} stays on {to}{failback}{note}"));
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
    wait(&management, args, &from, to, placement.epoch, step).await?;
    app.output.line(&format!("{name} moved {route}"))
}

/// Waits until the move that was requested in host epoch `epoch` is complete.
async fn wait(
    management: &ManagementClient,
    args: &MoveArgs,
    from: &str,
    to: &str,
    epoch: u64,
    mut step: Step,
) -> Result<()> {
    let name = &args.name;
    let timeout = args.timeout.timeout;
    let instance = Instance::tenant(management, &args.project.project, name);

    let details = format!("run {} for details", instance.get_command());
    let wait = Wait::new(&mut step, timeout, |waited, status| {
        format!("the move of {name} is not complete after {waited}: {status}")
    });
    let undo = match from {
        "" => String::new(),
        from => format!(
            ", or undo it with `hanse move {name} --project {} --to {from}`",
            args.project.project
        ),
    };
    let wait = wait.hint(format!("it continues in the background; {details}{undo}"));

    let moved = instance.wait_for(wait, async |vci| match progress(vci, to, epoch) {
        MoveState::Waiting(status) => Ok(Progress::Waiting(status)),
        MoveState::Failed(reason) => {
            Err(Error::failed(format!("the move of {name} to {to} failed: {reason}")).with_hint(&details))
        }
        state => Ok(Progress::Done(state)),
    });

    let state = moved.await?;
    if state == MoveState::Reassigned {
        step.done(&format!("asleep; it starts on {to} when it wakes"));
        return Ok(());
    }

    // After a promotion, `/readyz` proves nothing: a new standby may answer it, and it may fail while requests work.
    if state != MoveState::Promoted {
        let remaining = timeout.saturating_sub(step.elapsed());
        instance.wait_ready(&mut step, remaining).await?;
    }
    step.done(&format!("ready on {to}"));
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
        // The controllers start on the new host once the previous one has left.
        Some(change) if change.promoted && placement.leaving_cluster == change.from => MoveState::Waiting(format!(
            "serving from {to}; finishing the last requests on {}",
            change.from
        )),
        Some(change) if change.promoted && tenant::phase(vci) == "Ready" => MoveState::Promoted,
        Some(_) if tenant::phase(vci) == "Failed" => MoveState::Failed(tenant::waiting_for(vci)),
        Some(change) if change.promoted => MoveState::Waiting(tenant::waiting_for(vci)),
        Some(change) if change.ready_at.is_some() => MoveState::Ready,
        Some(_) => MoveState::Waiting(format!("starting on {to}")),
        None if placement.requested_cluster == to => MoveState::Waiting(preparation(placement, to)),
        None => {
            let rejection = vci.status.conditions.find("Relocated").filter(|c| c.is_false());
            let reason = rejection.map_or("another move has replaced it", |c| c.message.as_str());
            MoveState::Failed(reason.to_owned())
        }
    }
}

/// Describes the step of a move to `to` while the previous host still serves.
fn preparation(placement: &PlacementStatus, to: &str) -> String {
    match placement.standby.as_ref().filter(|standby| standby.cluster == to) {
        Some(standby) if standby.ready => format!("switching to {to}"),
        Some(_) => format!("starting an API server on {to}"),
        None => format!("waiting to be assigned to {to}"),
    }
}

/// Starts or aborts a move to another store group, and waits for its end.
async fn move_store(
    app: &App,
    management: &ManagementClient,
    args: &MoveArgs,
    vci: &VirtualClusterInstance,
) -> Result<()> {
    let name = &args.name;
    let before = &vci.status.store;
    if before.migration.is_none() && args.store_group.as_ref() == Some(&before.group) {
        return app
            .output
            .line(&format!("{name} is already in store group {}", before.group));
    }

    let instance = Instance::tenant(management, &args.project.project, name);
    let query = if args.dry_run { "?dryRun=All" } else { "" };
    let url = &format!("{}/move{query}", instance.path());
    let request = |confirm_loss| async move {
        let request = MoveRequest {
            store_group: args.store_group.clone().unwrap_or_default(),
            abort: args.abort,
            confirm_loss,
            ..MoveRequest::default()
        };
        management.call::<MoveRequest>(url.clone(), &request).await
    };
    let confirm = args.confirm.or(args.dry_run);
    let MoveRequest { from, region, .. } = confirm.send(app, InstanceKind::Tenant, name, request).await?;

    let stays = args.store_group.is_none();
    let wanted = args.store_group.as_ref().unwrap_or(&from);

    if !region.is_empty() && region != tenant::region(vci) {
        app.output
            .note(&format!("{wanted} is in region {region}, so {HOST_CHANGE}"));
    }

    if args.dry_run {
        let planned = if stays { "would stay in" } else { "would move to" };
        return app
            .output
            .line(&format!("{name} {planned} store group {wanted} (dry run)"));
    }
    if args.no_wait {
        let started = if stays {
            "is requested to stay in"
        } else {
            "is moving to"
        };
        return app.output.line(&format!("{name} {started} store group {wanted}"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("objects of {name}"));
    let wait = Wait::new(&mut step, args.timeout.timeout, |waited, status| {
        format!("the move of {name} is not complete after {waited}: {status}")
    });
    let wait = wait.hint(format!(
        "it continues in the background; run {} for details. If a store group is down, `hanse doctor` shows an \
         administrator how to end the move",
        instance.get_command()
    ));

    instance
        .wait_for(wait, async |vci| store_progress(&vci.status.store, wanted))
        .await?;
    step.done("");

    let done = if stays { "stays in" } else { "moved to" };
    app.output.line(&format!("{name} {done} store group {wanted}"))
}

/// Describes the running move to another store group.
pub(super) fn describe_migration(store: &StoreStatus) -> Option<String> {
    let migration = store.migration.as_ref()?;
    if migration.phase == MigrationPhase::Aborting && store.error == ABORTED {
        // The new group may have taken over already, and then the move finishes.
        return Some(format!("to {}, abort requested", migration.target));
    }

    let [copied, total] = [migration.copied_bytes, migration.total_bytes].map(format_bytes);
    let state = match migration.phase {
        MigrationPhase::Pending => "waiting to start".to_owned(),
        MigrationPhase::Copying if migration.total_bytes == 0 => "copying".to_owned(),
        MigrationPhase::Copying => format!("{copied} of {total} copied"),
        MigrationPhase::Aborting => "aborting".to_owned(),
    };
    let separator = if store.error.is_empty() { "" } else { "; " };
    Some(format!("to {}, {state}{separator}{}", migration.target, store.error))
}

/// Returns the progress of a move, or of its abort, after which the objects should be in the group `wanted`.
fn store_progress(store: &StoreStatus, wanted: &str) -> Result<Progress<()>> {
    let reason = match (describe_migration(store), store.error.as_str()) {
        (Some(status), _) => return Ok(Progress::Waiting(status)),
        _ if store.group == wanted => return Ok(Progress::Done(())),
        (None, "") => "a move to that group has finished first",
        (None, error) => error,
    };
    Err(Error::failed(format!(
        "its objects are in store group {}: {reason}",
        store.group
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn store_move_succeeds_only_if_it_ends_in_the_wanted_group() {
        let check = |store| store_progress(&serde_json::from_value(store).unwrap(), "us");
        let aborting = json!({"group": "us", "migration": {"target": "eu", "phase": "Aborting"}});
        assert_eq!(check(aborting).unwrap(), Progress::Waiting("to eu, aborting".into()));
        let requested = json!({"group": "us", "migration": {"target": "eu", "phase": "Aborting"}, "error": ABORTED});
        assert_eq!(
            check(requested).unwrap(),
            Progress::Waiting("to eu, abort requested".into())
        );
        assert_eq!(
            check(json!({"group": "us", "error": "aborted"})).unwrap(),
            Progress::Done(())
        );
        let error = check(json!({"group": "eu", "error": "no space"})).unwrap_err();
        assert!(error.to_string().ends_with("eu: no space"), "{error}");
    }

    #[test]
    fn move_by_a_standby_is_complete_once_the_previous_host_has_left() {
        let promoted = json!([
            {"from": "eu", "to": "us", "epoch": 5, "promoted": true, "readyAt": "2040-01-01T00:00:00Z"},
        ]);
        let waiting = |status: &str| MoveState::Waiting(status.to_owned());
        for (placement, expected) in [
            (
                json!({"requestedCluster": "us", "standby": {"cluster": "ap", "ready": true}}),
                waiting("waiting to be assigned to us"),
            ),
            (
                json!({"requestedCluster": "us", "standby": {"cluster": "us"}}),
                waiting("starting an API server on us"),
            ),
            (
                json!({"requestedCluster": "us", "standby": {"cluster": "us", "ready": true}}),
                waiting("switching to us"),
            ),
            (
                json!({"leavingCluster": "eu", "history": promoted}),
                waiting("serving from us; finishing the last requests on eu"),
            ),
            (json!({"history": promoted}), MoveState::Promoted),
        ] {
            let vci = decoded(json!({"status": {"phase": "Ready", "placement": placement}}));
            assert_eq!(progress(&vci, "us", 2), expected, "{placement}");
        }

        let placement = json!({"history": promoted, "standby": {"cluster": "eu", "ready": true}});
        let vci = decoded(json!({"status": {"phase": "Pending", "message": "it hangs", "placement": placement}}));
        assert_eq!(progress(&vci, "us", 2), waiting("it hangs"));
    }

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
