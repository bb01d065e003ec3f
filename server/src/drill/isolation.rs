//! Cuts this server's connections for the duration of a drill. It reads only the local replica.
//!
//! Only the servers outside the region block Raft traffic. They can therefore restore it on their own if they lose
//! their quorum, and an isolated leader keeps replicating to every server that has not applied the drill yet.

use super::rules::{self, MAX_MANAGEMENT_OUTAGE, Window};
use super::{CHECK_INTERVAL, Drills};
use crate::changes::Changes;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::fleet::{Cluster, Drill, DrillPhase, Server};
use hanse_api::kinds::DRILLS;
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_state::objects::{ObjectError, Stored};
use hanse_tunnel::BlockedAgents;
use std::collections::BTreeSet;

/// Takes part in each drill at most once, until the future is dropped. `report` is told whether connections are cut.
pub(super) async fn run(drills: &Drills, report: impl Fn(bool)) {
    let mut changes = Changes::new(&drills.objects, &drills.clock, &[DRILLS]);
    let mut handled = String::new();
    loop {
        let unfinished = drills.unfinished().await.unwrap_or_else(|error| {
            tracing::debug!(error = error_chain(&error), "cannot read the drills");
            None
        });
        if let Some(drill) = unfinished.filter(|drill| drill.metadata.uid != handled)
            && let Some(window) = rules::window(&drill, drills.clock.wall())
        {
            handled.clone_from(&drill.metadata.uid);
            isolate(drills, &drill, window, &report).await;
        }
        drills.wait(&mut changes).await;
    }
}

async fn isolate(drills: &Drills, drill: &Drill, window: Window, report: &impl Fn(bool)) {
    let name = &drill.metadata.name;
    let region = &drill.spec.region;
    drills.clock.sleep(window.delay).await;

    tracing::warn!(drill = name, region, duration = ?window.length, "isolating a region for a drill");
    report(true);

    // The deadline is monotonic, and depends on neither the store nor another server.
    let held = timeout(drills.clock.as_ref(), window.length, hold(drills, drill)).await;

    drills.node.block_peers(BTreeSet::new());
    drills.hub.block_agents(BlockedAgents::None);
    report(false);

    match held {
        Ok(Ok(reason)) => tracing::info!(drill = name, region, reason, "the isolation has ended"),
        Ok(Err(error)) => tracing::warn!(
            drill = name,
            region,
            error = error_chain(&error),
            "the isolation has ended early"
        ),
        Err(_deadline) => tracing::info!(drill = name, region, "the isolation has ended"),
    }
}

/// Keeps the region isolated, including servers and clusters that are added to it. Returns the reason to stop.
async fn hold(drills: &Drills, drill: &Drill) -> Result<&'static str, ObjectError> {
    let is_inside = drills.region == drill.spec.region;
    let mut leader_seen = drills.clock.mono();
    loop {
        let is_running = drills.unfinished().await?.is_some_and(|current| {
            current.metadata.uid == drill.metadata.uid && current.status.phase == DrillPhase::Running
        });
        if !is_running {
            return Ok("the drill is no longer running");
        }
        if is_inside {
            drills.hub.block_agents(blocked_inside(drills).await?);
        } else {
            let now = drills.clock.mono();
            if drills.objects.store().has_leader() {
                leader_seen = now;
            } else if now.saturating_sub(leader_seen) >= MAX_MANAGEMENT_OUTAGE {
                return Ok("the other regions have lost their quorum");
            }
            block_region(drills, &drill.spec.region).await?;
        }
        drills.clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Blocks the servers and agents of `region`.
async fn block_region(drills: &Drills, region: &str) -> Result<(), ObjectError> {
    let has_server = |server: &Server| server.spec.region == region;
    let servers = names(drills.objects.api().local().select(has_server).await?);
    let clusters = clusters_of(drills, region).await?;
    drills.node.block_peers(servers);
    drills.hub.block_agents(BlockedAgents::Clusters(clusters));
    Ok(())
}

/// Returns the agents that a server in the isolated region blocks. A region with a store group serves itself.
async fn blocked_inside(drills: &Drills) -> Result<BlockedAgents, ObjectError> {
    let is_own = |group: &StoreGroup| group.spec.is_regional() && group.spec.region == drills.region;
    if drills.objects.api().local().select(is_own).await?.is_empty() {
        return Ok(BlockedAgents::All);
    }
    clusters_of(drills, &drills.region).await.map(BlockedAgents::AllExcept)
}

async fn clusters_of(drills: &Drills, region: &str) -> Result<BTreeSet<String>, ObjectError> {
    let has_cluster = |cluster: &Cluster| cluster.spec.region == region;
    Ok(names(drills.objects.api().local().select(has_cluster).await?))
}

fn names<K>(objects: Vec<Stored<K>>) -> BTreeSet<String> {
    objects.into_iter().map(|stored| stored.key.name).collect()
}
