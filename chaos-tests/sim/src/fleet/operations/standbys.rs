//! Standbys, and the faults that are aimed at one of a tenant cluster's two hosts.

use super::Step;
use super::faults::{hide_commits, isolate, kill, power_loss};
use super::keys::revoke;
use super::moves::request_move;
use super::tenants::{create_in_group, patch_tenant};
use crate::fleet::control_plane::write_lease;
use crate::fleet::state::{CLUSTERS, ControlPlane, Slot, agent, fleet, unique_name};
use crate::fleet::store_calls::Host;
use crate::world::step_start;
use anyhow::{Context as _, Result, ensure};
use hanse_api::fleet::HostRole;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// Time after which [`interrupt_move`] stops waiting for its stage.
const MAX_STAGE_WAIT: Duration = Duration::from_secs(10);
/// Interval at which it looks at the control planes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One of the two hosts of a tenant cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    /// The one that runs the controllers.
    Primary,
    /// The standby, or the host that is leaving.
    Second,
}

/// Returns the host of `tenant` that believes that it has `rank`, and its role. If several do, it is the latest.
fn find_host(tenant: Slot, rank: Rank) -> Result<(Host, HostRole)> {
    fleet(|fleet| {
        let mut found = Vec::new();
        for (index, agent) in fleet.agents.iter().enumerate() {
            for intent in agent.control_planes.values().map(|running| &running.intent) {
                let has_name = intent.project == tenant.project.name && intent.name == tenant.name;
                if has_name && intent.role.runs_controllers() == (rank == Rank::Primary) {
                    found.push((Host::new(index, &intent.tenant, intent.epoch), intent.role));
                }
            }
        }

        let latest = found.into_iter().max_by_key(|(host, _role)| host.epoch);
        latest.with_context(|| format!("no host of {tenant} is {rank:?}"))
    })
}

pub(super) async fn create_with_standby(step: Step) -> Result<()> {
    create_in_group(step, json!({ "standby": true })).await
}

pub(super) async fn enable_standby(step: Step) -> Result<()> {
    patch_tenant(step, json!({ "spec": { "standby": true } })).await
}

/// Sets the setting to false, or removes it.
pub(super) async fn disable_standby(step: Step) -> Result<()> {
    let setting = if step.flag() { Value::Null } else { json!(false) };
    patch_tenant(step, json!({ "spec": { "standby": setting } })).await
}

/// Revokes the agent of the second host, which has had all keys of the tenant cluster.
pub(super) async fn revoke_standby(step: Step) -> Result<()> {
    let (host, _role) = find_host(step.tenant, Rank::Second)?;
    revoke(step, host.agent).await
}

/// The ways in which a host is lost.
#[derive(Clone, Copy, Debug)]
enum Loss {
    /// It stops.
    Host,
    /// It stops, together with the server of its region.
    Region,
    /// It keeps running in a region that is cut off.
    Links,
}

/// Loses the host with this index.
async fn lose(step: Step, index: usize) -> Result<()> {
    let stop_agent = || {
        fleet(|fleet| {
            fleet.agents[index].is_down = true;
            fleet.healed_at = None;
        });
    };
    let in_its_region = Step {
        server: CLUSTERS[index].region,
        ..step
    };

    let loss = step.choose(&[Loss::Host, Loss::Region, Loss::Links]);
    tracing::info!(?loss, "{} is lost", CLUSTERS[index].name);
    match loss {
        Loss::Host => {
            stop_agent();
            Ok(())
        }
        Loss::Region => {
            stop_agent();
            power_loss(in_its_region).await
        }
        Loss::Links => isolate(in_its_region).await,
    }
}

pub(super) async fn lose_primary(step: Step) -> Result<()> {
    let (host, _role) = find_host(step.tenant, Rank::Primary)?;
    lose(step, host.agent).await
}

pub(super) async fn lose_standby(step: Step) -> Result<()> {
    let (host, _role) = find_host(step.tenant, Rank::Second)?;
    lose(step, host.agent).await
}

/// Makes the API server of the second host fail, while its agent stays connected.
pub(super) async fn crash_standby(step: Step) -> Result<()> {
    let (host, _role) = find_host(step.tenant, Rank::Second)?;
    fleet(|fleet| {
        fleet.healed_at = None;
        if let Some(running) = fleet.agents[host.agent].control_planes.get_mut(&host.uid) {
            running.has_crashed = true;
        }
    });
    Ok(())
}

/// Sends a write of either host that stalls after a server has checked the caller. Only the fence can reject it then.
pub(super) async fn delay_write(step: Step) -> Result<()> {
    let rank = if step.flag() { Rank::Second } else { Rank::Primary };
    let (mut host, role) = find_host(step.tenant, rank)?;
    host.body_delay = Duration::from_secs(step.choose(&[1, 5, 20]));

    let written = write_lease(&host, role, &unique_name("delayed"), 0).await;
    let outcome = match &written {
        Ok(_) => "is accepted",
        Err(error) if error.to_string().contains("is fenced") => "is fenced",
        Err(_) => "fails",
    };
    tracing::info!(
        epoch = host.epoch,
        "the delayed write of a host that was {role:?} {outcome}"
    );
    written.map(drop)
}

/// A point in a move, as the two hosts see it.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The target starts its API server.
    Added,
    /// That API server is ready.
    Ready,
    /// The source is leaving.
    Promoted,
    /// The target runs the controllers.
    Released,
}

impl Stage {
    fn is_reached(self, uid: &str, source: usize, target: usize) -> bool {
        let shows = |index: usize, condition: fn(&ControlPlane) -> bool| {
            agent(index, |agent| agent.control_planes.get(uid).is_some_and(condition))
        };
        match self {
            Self::Added => shows(target, |_| true),
            Self::Ready => shows(target, |running| running.wrote_at.is_some()),
            Self::Promoted => shows(source, |running| running.intent.role == HostRole::Leaving),
            Self::Released => shows(target, |running| running.intent.role.runs_controllers()),
        }
    }
}

/// What [`interrupt_move`] does. The last three happen to the server of the step.
#[derive(Clone, Copy, Debug)]
enum Interruption {
    LoseSource,
    LoseTarget,
    Kill,
    Isolate,
    HideCommits,
}

/// Moves the tenant cluster to any other host, and injects a fault at one stage of that move.
pub(super) async fn interrupt_move(step: Step) -> Result<()> {
    let (source, _role) = find_host(step.tenant, Rank::Primary)?;
    let target = (source.agent + rand::random_range(1..CLUSTERS.len())) % CLUSTERS.len();
    request_move(step, json!({ "cluster": CLUSTERS[target].name })).await?;

    let stage = step.choose(&[Stage::Added, Stage::Ready, Stage::Promoted, Stage::Released]);
    let deadline = step_start() + MAX_STAGE_WAIT;
    while !stage.is_reached(&source.uid, source.agent, target) {
        ensure!(step_start() < deadline, "the move does not reach the stage {stage:?}");
        sleep(POLL_INTERVAL).await;
    }

    let interruption = step.choose(&[
        Interruption::LoseSource,
        Interruption::LoseTarget,
        Interruption::Kill,
        Interruption::Isolate,
        Interruption::HideCommits,
    ]);
    tracing::info!("{interruption:?} interrupts the move at the stage {stage:?}");
    match interruption {
        Interruption::LoseSource => lose(step, source.agent).await,
        Interruption::LoseTarget => lose(step, target).await,
        Interruption::Kill => kill(step).await,
        Interruption::Isolate => isolate(step).await,
        Interruption::HideCommits => hide_commits(step).await,
    }
}
