//! The progress of the replacement of outdated nodes.

use crate::app::App;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::Instance;
use hanse_api::kinds::NODE_POOL_SETS;
use hanse_api::meta::Object;
use hanse_api::nodes::pool_set::{NodePoolSetStatus, Rollout, RolloutState};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_local::error::{Error, Result};
use serde_json::Value;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a replacement after which a command stops following. A PodDisruptionBudget often blocks only briefly.
const PATIENCE: Duration = Duration::from_secs(10);

/// Returns a line such as `2 of 3 nodes are current`.
pub(super) fn summary(rollout: &Rollout) -> String {
    format!("{} of {} nodes are current", rollout.current, rollout.nodes)
}

/// Builds the table of the outdated nodes.
pub(super) fn table(rollout: &Rollout) -> Table {
    Table::of(&["OUTDATED", "STATE", "CAUSE", "MESSAGE"], &rollout.outdated, |found| {
        vec![
            found.node.clone(),
            format!("{:?}", found.state),
            found.cause.clone(),
            found.message.clone(),
        ]
    })
}

/// Follows the nodes of an upgraded tenant cluster while any is being replaced, and prints what is left. Jobs can run
/// for days, so only a new machine that has failed is an error.
pub(crate) async fn follow(app: &App, instance: Instance<'_>, timeout: Duration) -> Result<()> {
    let name = instance.name;
    let sets = instance
        .management
        .api_of::<Object<Value, NodePoolSetStatus>>(&NODE_POOL_SETS)
        .project(instance.project);
    let read = async || -> Result<Rollout> {
        let set = sets.get(name).await?;
        Ok(set.map(|set| set.into_inner().status.rollout).unwrap_or_default())
    };
    let mut rollout = match read().await {
        Ok(rollout) if rollout.nodes > 0 => rollout,
        Err(error) if !sets.is_denied("get", Some(name)).await => return Err(error),
        _ => return Ok(()),
    };

    let running = Version::parse(&instance.api().require(name).await?.status.kubernetes_version);
    let is_stale = |rollout: &Rollout| rollout.nodes > 0 && Version::parse(&rollout.kubernetes_version) < running;
    let is_unfinished = |rollout: &Rollout| is_stale(rollout) || !rollout.outdated.is_empty();
    let hint = format!(
        "run `hanse node list {name} --project {}` to see the progress",
        instance.project
    );

    let mut step = Step::start(app.output, &app.clock, &format!("nodes of {name}"));
    let mut active_at = Duration::ZERO;
    while step.elapsed() < timeout.min(active_at + PATIENCE) && is_unfinished(&rollout) {
        let is_active = rollout
            .outdated
            .iter()
            .any(|found| matches!(found.state, RolloutState::Replacing | RolloutState::Queued));
        if is_active || is_stale(&rollout) {
            active_at = step.elapsed();
        }

        if let Some(first) = rollout.outdated.first() {
            if first.state == RolloutState::Failed && !is_stale(&rollout) {
                return Err(Error::failed(format!("{}: {}", summary(&rollout), first.message)).with_hint(hint));
            }
            step.set_status(&format!("{}; {}: {}", summary(&rollout), first.node, first.message));
        }

        app.clock.sleep(POLL_INTERVAL).await;
        rollout = read().await?;
    }

    if is_unfinished(&rollout) {
        step.done(&format!("not waiting for the rest; {hint}"));
    } else {
        step.done("done");
    }

    if !is_stale(&rollout) {
        app.output.line(&summary(&rollout))?;
    }
    for found in &rollout.outdated {
        app.output
            .line(&format!("{}: {:?}: {}", found.node, found.state, found.message))?;
    }
    Ok(())
}
