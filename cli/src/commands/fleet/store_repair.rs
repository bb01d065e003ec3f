//! The steps of `hanse store-group repair`: the plan, the request, and the wait.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::percent_encode;
use crate::confirm::with_losses;
use crate::output::progress::Step;
use crate::wait::{Progress, Wait};
use hanse_api::fleet::store_group::is_repair_underway;
use hanse_api::fleet::store_repair::{RepairPhase, RepairPlan, RepairRequest, StoreRepair, repair_command};
use hanse_api::fleet::{Server, StoreGroup};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Returns how the group `name` would be repaired. `on` names its only voter, or is empty.
pub(super) async fn plan(management: &ManagementClient, name: &str, on: &str) -> Result<RepairPlan> {
    let path = management.api::<StoreGroup>().path(name);
    let path = format!("{path}/repairplan?on={}", percent_encode(on));
    management.fetch(&path).await
}

/// Returns the source, the servers and the losses of `plan` as text.
pub(super) fn describe(name: &str, plan: &RepairPlan) -> String {
    let source = &plan.source;
    let region = &plan.region;
    let voters = plan.voters.join(", ");
    let heading = format!(
        "store group {name} continues from {source}, on {voters} in region {region}. Make sure that its lost servers \
         have stopped, because they can still accept writes if they are only cut off. It loses:"
    );
    with_losses(&heading, &plan.losses)
}

/// Requests the repair that [`plan`] has returned for the same `name` and `on`.
pub(super) async fn request(management: &ManagementClient, name: &str, on: &str, plan: &RepairPlan) -> Result<()> {
    let request = RepairRequest {
        on: on.to_owned(),
        code: plan.code.clone(),
        abort: false,
    };
    send(management, name, &request).await
}

/// Withdraws a repair that has not begun, or stops the restores of one that has. Returns a sentence that says which.
pub(super) async fn abort(management: &ManagementClient, name: &str) -> Result<String> {
    let request = RepairRequest {
        abort: true,
        ..RepairRequest::default()
    };
    send(management, name, &request).await?;

    let group = management.api::<StoreGroup>().require(name).await?;
    Ok(describe_abort(name, group.status.repair.as_deref()))
}

fn describe_abort(name: &str, repair: Option<&StoreRepair>) -> String {
    match repair {
        Some(repair) if repair.phase == RepairPhase::Completed => format!(
            "the repair of {name} had already taken effect, so the group continues from {}; its remaining restores \
             were aborted, and `hanse store-group get {name}` shows what still needs one",
            repair.plan.source
        ),
        _ => format!("the repair of {name} was aborted before it changed anything"),
    }
}

async fn send(management: &ManagementClient, name: &str, request: &RepairRequest) -> Result<()> {
    let path = format!("{}/repair", management.api::<StoreGroup>().path(name));
    let body = serde_json::json!({ "spec": request });
    management.post(path, &body).await.map(drop)
}

/// Returns true if a repair of the group `name` has been requested, and has the servers that it needs to finish.
pub(super) async fn is_underway(management: &ManagementClient, name: &str) -> Result<bool> {
    let group = management.api::<StoreGroup>().require(name).await?;
    let servers = management.api::<Server>().list().await?;
    Ok(is_repair_underway(&group, servers.iter().map(|server| &**server)))
}

/// Shows the progress of the repair of the group `name` until it has ended, and warns of what it has left undone.
pub(super) async fn wait(app: &App, name: &str, limit: Duration) -> Result<()> {
    let api = app.management()?.api::<StoreGroup>();
    let mut step = Step::start(app.output, &app.clock, &format!("repair of {name}"));
    let message = |waited: &str, status: &str| format!("store group {name} is not repaired after {waited}: {status}");
    let repair = Wait::new(&mut step, limit, message)
        .hint(format!(
            "the repair continues in the background; run `{}` again to follow it, or to replace a lost server",
            repair_command(name)
        ))
        .poll(async || {
            let group = api.require(name).await?;
            progress(name, group.status.repair.as_deref())
        })
        .await?;
    step.done(&format!("from {}", repair.plan.source));

    if !repair.message.is_empty() {
        app.output.note(&format!("warning: {}", repair.message));
    }
    Ok(())
}

fn progress(name: &str, repair: Option<&StoreRepair>) -> Result<Progress<StoreRepair>> {
    let repair = repair.ok_or_else(|| Error::failed(format!("store group {name} is not being repaired")))?;
    let server = &repair.plan.server;
    let message = &repair.message;

    let activity = match repair.phase {
        RepairPhase::Requested => format!("{server} is checking the source"),
        RepairPhase::Starting => format!("starting on {server}"),
        RepairPhase::Restoring => "restoring".to_owned(),
        RepairPhase::Completed => return Ok(Progress::Done(repair.clone())),
        RepairPhase::Failed => return Err(Error::failed(format!("store group {name} was not repaired: {message}"))),
    };
    if message.is_empty() {
        return Ok(Progress::Polling(activity));
    }
    Ok(Progress::Polling(format!("{activity}: {message}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test. The message said that a repair was aborted, although its losses were final.
    #[test]
    fn abort_says_whether_the_repair_has_taken_effect() {
        for (phase, expected) in [
            (RepairPhase::Requested, "before it changed anything"),
            (RepairPhase::Restoring, "had already taken effect"),
        ] {
            let mut repair = StoreRepair {
                phase,
                ..StoreRepair::default()
            };
            repair.abort().unwrap();

            let message = describe_abort("eu-local", Some(&repair));
            assert!(message.contains(expected), "{message}");
        }
    }
}
