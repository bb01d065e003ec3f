//! The faults of servers, links, registries and hosts, and their end.

use super::Step;
use crate::cluster::Fault;
use crate::fleet::state::{CLUSTERS, MachineChange, REGIONS, agent, fleet};
use crate::world::{machine, random_millis, step_start};
use anyhow::{Result, ensure};
use hanse_fakes::LinkState;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Resources whose writes others depend on.
const RESOURCES: [&str; 5] = [
    "allotments",
    "allowancereports",
    "tenantstores",
    "virtualclusterinstances",
    "nodeclaims",
];

fn inject(fault: Fault, step: Step) {
    let host = step.server;
    let peer = (host + step.choose(&[1, 2])) % REGIONS;
    fleet(|fleet| fleet.machine_changes.push(MachineChange::Inject { fault, host, peer }));
}

fn set_registries(host: usize, state: LinkState) {
    machine(host, |machine| {
        machine.process.registry_fault = Some(state);
        for registry in machine.process.registries.iter().filter_map(Weak::upgrade) {
            registry.set(state);
        }
    });
}

/// Gives `state` to the regional registries of a server, or to that of the management group.
fn set_some_registries(host: usize, state: LinkState, is_regional: bool) {
    machine(host, |machine| {
        let Some((management, regional)) = machine.process.registries.split_first() else {
            return;
        };
        let registries = if is_regional {
            regional
        } else {
            std::slice::from_ref(management)
        };
        for registry in registries.iter().filter_map(Weak::upgrade) {
            registry.set(state);
        }
    });
}

/// Lets each server make `after` more writes of `resource`, and holds the next ones, which are stale when they commit.
pub(super) fn hold_writes(resource: &'static str, after: usize, is_regional: bool) {
    for host in 0..REGIONS {
        set_some_registries(host, LinkState::Holding { resource, after }, is_regional);
    }
}

/// Defines faults that take effect at once.
macro_rules! faults {
    ($($name:ident($step:ident) => $effect:expr;)*) => {
        $(pub(super) fn $name($step: Step) -> std::future::Ready<Result<()>> {
            fleet(|fleet| fleet.healed_at = None);
            $effect;
            std::future::ready(Ok(()))
        })*
    };
}

faults! {
    isolate(step) => inject(Fault::Isolate, step);
    cut_link(step) => inject(Fault::CutLink, step);
    firewall(step) => inject(Fault::Firewall, step);
    lossy_links(step) => inject(Fault::LossyLinks, step);
    slow_disk(step) => inject(Fault::SlowDisk, step);
    kill(step) => inject(Fault::Kill, step);
    power_loss(step) => inject(Fault::PowerLoss, step);
    blackout(step) => inject(Fault::Blackout, step);
    lose_host(step) => agent(step.choice % CLUSTERS.len(), |agent| agent.is_down = true);
    skew_clock(step) => set_clock_skew(step.server, step.choose(&[-20_000, -2000, 2000, 20_000]));
    delay_commits(step) => set_registries(step.server, LinkState::Delaying);
    reorder_commits(_step) => (0..REGIONS).for_each(|host| set_registries(host, LinkState::Reordering));
    slow_resource(step) => set_some_registries(step.server, LinkState::Slowing(step.choose(&RESOURCES)), step.flag());
    hold_resource(step) => hold_writes(step.choose(&RESOURCES), step.choose(&[0, 1, 2]), step.flag());
    hide_commits(step) => set_registries(step.server, LinkState::Unconfirmed);
    pause_controllers(step) => set_registries(step.server, LinkState::Paused);
    lag_caches(step) => set_registries(step.server, LinkState::Lagging);
    heal(_step) => heal_all();
}

/// Stalls the commits of a server, and then kills it. Only what it has done outside its registries remains.
pub(super) async fn hang(step: Step) -> Result<()> {
    delay_commits(step).await?;
    tokio::time::sleep(random_millis(500..=4000)).await;

    let has_healed = fleet(|fleet| fleet.healed_at.is_some());
    ensure!(!has_healed, "it has recovered");
    kill(step).await
}

fn set_clock_skew(host: usize, millis: i64) {
    let skew = Duration::from_millis(millis.unsigned_abs());
    fleet(|fleet| fleet.max_clock_skew = fleet.max_clock_skew.max(skew));
    machine(host, |machine| machine.clock_skew.store(millis, Ordering::Relaxed));
}

/// Ends all faults, except in a region that is being given up.
pub(in crate::fleet) fn heal_all() {
    for host in 0..REGIONS {
        set_registries(host, LinkState::Open);
        set_clock_skew(host, 0);
    }
    fleet(|fleet| {
        for (agent, cluster) in fleet.agents.iter_mut().zip(CLUSTERS) {
            agent.is_down = fleet.abandoned == Some(cluster.region);
            for running in agent.control_planes.values_mut() {
                running.has_crashed = false;
            }
        }
        fleet.healed_at.get_or_insert(step_start());
        fleet.machine_changes.push(MachineChange::Heal);
    });
}
