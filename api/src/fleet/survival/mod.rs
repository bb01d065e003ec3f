//! Decides which failures a tenant cluster survives, and whether a change lowers that
//! (docs/design/failover.md#what-a-tenant-cluster-survives).
//!
//! A tenant cluster needs its store group, a host and the management group. [`assess`] returns the lowest level of the
//! three. Where a fact is missing, it assumes the worse case. [`Exposure`] adds what learners and backups keep.

mod exposure;
mod fleet;
#[cfg(test)]
mod tests;

pub use exposure::Exposure;
pub use fleet::{Fleet, Host, Voter};

use super::Cluster;
use super::placement::{Candidate, Rules, is_failover_suspended};
use super::survival_status::{Survival, SurvivalLevel};
use crate::access::Project;
use crate::duration::age;
use crate::tenants::virtual_cluster_instance::definition;
use crate::tenants::{VciStatus, VirtualClusterInstance, config::TenantConfig, external::is_external};
use std::time::Duration;

/// Shortest autonomy with which a regional tenant cluster counts as independent of the management group. It leaves an
/// operator time to repair that group.
const MIN_AUTONOMY: Duration = Duration::from_secs(3600);

/// Where the placement rules let a tenant cluster fail over to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failover {
    /// To these connected clusters, if they are up and have capacity.
    To(Vec<String>),
    /// Nowhere, because a policy turns failover off.
    Off,
    /// Nowhere, because its policies or its project are missing, or contradict each other.
    Invalid,
}

impl Failover {
    /// Returns the failover of a tenant cluster that has these `rules` and `candidates`.
    pub fn new(rules: &Rules, candidates: Vec<Candidate>) -> Self {
        if rules.failover_after.is_none() {
            return Self::Off;
        }

        let online = candidates.into_iter().map(|candidate| Candidate {
            online: true,
            ..candidate
        });
        Self::To(online.filter(Candidate::fits).map(|host| host.cluster).collect())
    }
}

/// Returns the highest level that `rules` allow a tenant cluster of `project`, with all `clusters` up and empty. It
/// needs no live status, so that a controller can compare two placement policies.
pub fn ceiling(rules: &Rules, project: &Project, clusters: &[Cluster]) -> SurvivalLevel {
    let is_allowed = |cluster: &&Cluster| {
        !cluster.spec.unusable
            && project.spec.allows_cluster(cluster.name())
            && rules.allows_region(&cluster.spec.region)
    };
    let regions = Vec::from_iter(clusters.iter().filter(is_allowed).map(|cluster| &cluster.spec.region));

    if rules.failover_after.is_none() || regions.len() < 2 {
        SurvivalLevel::Nothing
    } else if regions.iter().all(|region| *region == regions[0]) {
        SurvivalLevel::Server
    } else {
        SurvivalLevel::Region
    }
}

/// The level that one dependency allows, with the reason why it is not higher.
struct Bound {
    level: SurvivalLevel,
    reason: String,
}

impl Bound {
    fn new(level: SurvivalLevel, reason: impl Into<String>) -> Self {
        Self {
            level,
            reason: reason.into(),
        }
    }

    fn none() -> Self {
        Self::new(SurvivalLevel::Region, "")
    }

    /// Returns the lower of the two, or `self` if they are equal.
    fn or_lower(self, other: Self) -> Self {
        if other.level < self.level { other } else { self }
    }
}

/// Returns what `tenant` survives in `fleet`, without the time of its last backup.
pub fn assess(fleet: &Fleet, tenant: &VirtualClusterInstance, failover: &Failover) -> Survival {
    let status = &tenant.status;
    let store = store_bound(fleet, tenant);
    let objects = store.level;
    let mut bound = store;
    if !is_external(tenant) {
        bound = bound.or_lower(host_bound(fleet, status, failover));
    }

    let mut caveats = Vec::new();
    let management = quorum_bound(&fleet.management, "run the installation");
    match autonomy(fleet, status) {
        Some(time) if management.level < bound.level => {
            let time = age(time);
            caveats.push(format!("After that loss, access to it can end within {time}."));
        }
        Some(_) => {}
        None => bound = bound.or_lower(management),
    }

    if bound.level > SurvivalLevel::Nothing && TenantConfig::shared(definition(tenant)).private_nodes.is_some() {
        caveats.push("Its nodes and their volumes do not fail over.".to_owned());
    }
    Survival {
        level: bound.level,
        objects,
        reason: bound.reason,
        caveats,
        last_backup: None,
    }
}

/// Returns the time for which a tenant cluster works without the management group, if that is long enough to count.
fn autonomy(fleet: &Fleet, status: &VciStatus) -> Option<Duration> {
    let time = *fleet.autonomy.get(&status.store.region)?;
    (status.store.autonomous && time >= MIN_AUTONOMY).then_some(time)
}

fn store_bound(fleet: &Fleet, tenant: &VirtualClusterInstance) -> Bound {
    let store = &tenant.status.store;
    if is_external(tenant) {
        return Bound::new(SurvivalLevel::Unknown, "it was installed by other means");
    }
    if tenant.status.has_state_in_cluster() {
        return Bound::new(SurvivalLevel::Nothing, "its objects are stored in its host");
    }
    if !store.restore_command.is_empty() {
        return Bound::new(SurvivalLevel::Nothing, "its objects wait for a restore");
    }

    let of_group = |name: &String| match fleet.groups.get(name) {
        Some(voters) => quorum_bound(voters, "store its objects"),
        None => Bound::new(SurvivalLevel::Unknown, "its objects have no servers yet"),
    };
    // The status names the target of a move only after that has taken over.
    let target = store.migration.as_ref().map(|migration| of_group(&migration.target));
    of_group(&store.group).or_lower(target.unwrap_or_else(Bound::none))
}

/// Returns the largest loss that leaves a majority of `voters`, of which only those count that `is_up` accepts.
fn quorum_level(voters: &[Voter], is_up: fn(&Voter) -> bool) -> SurvivalLevel {
    let up = || voters.iter().filter(|voter| is_up(voter));
    let Some(margin) = up().count().checked_sub(voters.len() / 2 + 1) else {
        return SurvivalLevel::Unknown;
    };

    let in_region_of = |voter: &Voter| up().filter(|other| other.region == voter.region).count();
    if margin == 0 {
        SurvivalLevel::Nothing
    } else if up().any(|voter| in_region_of(voter) > margin) {
        SurvivalLevel::Server
    } else {
        SurvivalLevel::Region
    }
}

/// Returns the bound that a Raft group sets. `work` says in the reason what its `voters` do.
fn quorum_bound(voters: &[Voter], work: &str) -> Bound {
    let level = quorum_level(voters, |voter| voter.is_up);
    let reason = match (level, voters) {
        (SurvivalLevel::Region, _) => String::new(),
        (SurvivalLevel::Unknown, _) => format!("too few of the servers that {work} respond"),
        _ if level < quorum_level(voters, |_| true) => format!("not all servers that {work} are up"),
        (SurvivalLevel::Nothing, [_]) => format!("there is only one server to {work}"),
        (SurvivalLevel::Nothing, _) => format!("there are only two servers to {work}, and both are needed"),
        (_, [first, others @ ..]) if others.iter().all(|voter| voter.region == first.region) => {
            format!("all servers that {work} are in region {}", first.region)
        }
        _ => format!("too many of the servers that {work} are in one region"),
    };
    Bound::new(level, reason)
}

fn host_bound(fleet: &Fleet, status: &VciStatus, failover: &Failover) -> Bound {
    if status.placement.cluster.is_empty() {
        return Bound::new(SurvivalLevel::Unknown, "it has no host yet");
    }
    let names = match failover {
        Failover::To(names) => names,
        Failover::Off => return Bound::new(SurvivalLevel::Nothing, "its placement policy turns failover off"),
        Failover::Invalid => return Bound::new(SurvivalLevel::Nothing, "its placement policy cannot be applied"),
    };

    // With `discardVolumes` it would fail over, but without the data of its volumes.
    let has_volumes = status.store_usage.as_ref().and_then(|usage| usage.has_volume_claims);
    if status.helm.is_some() && has_volumes == Some(true) {
        return Bound::new(SurvivalLevel::Nothing, "its volumes are only on its host");
    }

    let suitable = Vec::from_iter(fleet.hosts.iter().filter(|host| names.contains(&host.name)));
    let bound = replacement_bound(fleet, status, &suitable);
    if status.helm.is_some() && has_volumes.is_none() && bound.level > SurvivalLevel::Nothing {
        return Bound::new(SurvivalLevel::Unknown, "it has not been checked for volumes yet");
    }
    bound
}

/// Returns the largest loss after which one of the `suitable` hosts would take the tenant cluster over.
fn replacement_bound(fleet: &Fleet, status: &VciStatus, suitable: &[&Host]) -> Bound {
    let store_region = status.store.region.as_str();
    let can_stay = |host: &&Host| host.is_up && (store_region.is_empty() || host.region == store_region);
    let current = fleet.hosts.iter().find(|host| host.name == status.placement.cluster);
    let next = || suitable.iter().copied().find(can_stay);
    let Some(own) = current.filter(can_stay).or_else(next) else {
        return Bound::new(SurvivalLevel::Nothing, "no host that can run it is up");
    };

    let registry = status.store.autonomous.then_some(store_region);
    let standby = status.placement.standby.as_ref().filter(|standby| standby.ready);
    let standby = standby.map(|standby| standby.cluster.as_str());
    let is_own = |host: &Host| host.name == own.name;
    if let Some(reason) = obstacle(fleet, suitable, registry, standby, &is_own, "no other host") {
        return Bound::new(SurvivalLevel::Nothing, reason);
    }
    if own.region.is_empty() {
        return Bound::new(SurvivalLevel::Server, "the region of its host is not known");
    }

    let may_share_region = |host: &Host| host.region == own.region || host.region.is_empty();
    let reason = obstacle(
        fleet,
        suitable,
        registry,
        standby,
        &may_share_region,
        "no host in another region",
    );
    reason.map_or_else(Bound::none, |reason| Bound::new(SurvivalLevel::Server, reason))
}

/// Returns what could prevent a failover once the hosts that `is_lost` accepts are gone. `registry` is the region that
/// decides about it, unless the management group does. `standby` is the host of the ready standby. `no_host` is the
/// subject of the reason.
fn obstacle(
    fleet: &Fleet,
    suitable: &[&Host],
    registry: Option<&str>,
    standby: Option<&str>,
    is_lost: &dyn Fn(&Host) -> bool,
    no_host: &str,
) -> Option<String> {
    let is_gone = |host: &Host| !host.is_up || is_lost(host);
    let spares = Vec::from_iter(suitable.iter().filter(|host| !is_gone(host)));
    if spares.is_empty() && suitable.iter().all(|host| is_lost(host)) {
        return Some(format!("{no_host} can run it"));
    }
    if spares.is_empty() {
        return Some(format!("{no_host} that can run it is up"));
    }

    let is_watched = |host: &&Host| registry.is_none_or(|region| host.region == region);
    let watched = || fleet.hosts.iter().filter(is_watched);
    let gone = || watched().filter(|host| is_gone(host));
    if is_failover_suspended(gone().count(), watched().count(), registry.is_some()) {
        return Some("most hosts could be lost together with its own, and then nothing fails over".to_owned());
    }

    // A standby already has its slots.
    if spares.iter().any(|host| Some(host.name.as_str()) == standby) {
        return None;
    }

    // All the other displaced tenant clusters may get their slots first.
    let displaced: usize = gone().map(|host| host.load).sum();
    let free: usize = spares.iter().map(|host| host.capacity.saturating_sub(host.load)).sum();
    (free < displaced.max(1)).then(|| format!("{no_host} is sure to have capacity for it"))
}

/// Returns `tenant` on the host to which a drain of `region` could move it, or `None` if it stays. `failover` must
/// exclude that region.
pub fn after_drain(
    fleet: &Fleet,
    tenant: &VirtualClusterInstance,
    failover: &Failover,
    region: &str,
) -> Option<VirtualClusterInstance> {
    let Failover::To(names) = failover else {
        return None;
    };
    let current = fleet
        .hosts
        .iter()
        .find(|host| host.name == tenant.status.placement.cluster)?;
    if current.region != region {
        return None;
    }

    let suitable = fleet.hosts.iter().filter(|host| names.contains(&host.name));
    let next = suitable.max_by_key(|host| host.is_up)?;

    let mut moved = tenant.clone();
    moved.status.placement.cluster.clone_from(&next.name);
    Some(moved)
}

/// A fleet as it is, and as it is once everything is up. An outage must not hide that a change lowers a level for good.
#[derive(Clone, Debug)]
pub struct Scenario {
    now: Fleet,
    repaired: Fleet,
}

/// What a tenant cluster survives in both states of a [`Scenario`].
#[derive(Clone, Debug)]
pub struct Outlook {
    now: Survival,
    repaired: Survival,
}

impl Scenario {
    /// Returns the scenario of `fleet`.
    pub fn new(fleet: Fleet) -> Self {
        Self {
            repaired: fleet.repaired(),
            now: fleet,
        }
    }

    /// Returns what `tenant` survives in it.
    pub fn outlook(&self, tenant: &VirtualClusterInstance, failover: &Failover) -> Outlook {
        Outlook {
            now: assess(&self.now, tenant, failover),
            repaired: assess(&self.repaired, tenant, failover),
        }
    }
}

impl Outlook {
    /// Describes how `after` is lower than this outlook, or returns `None` if it is not.
    pub fn lowering(&self, after: &Self) -> Option<String> {
        lowering(&self.repaired, &after.repaired).or_else(|| lowering(&self.now, &after.now))
    }
}

fn lowering(before: &Survival, after: &Survival) -> Option<String> {
    if after.level < before.level {
        let Survival { level, reason, .. } = after;
        return Some(format!(
            "what it survives falls from {} to {level}, because {reason}",
            before.level
        ));
    }

    let is_lower = after.objects < before.objects;
    is_lower.then(|| {
        format!(
            "what its objects survive falls from {} to {}",
            before.objects, after.objects
        )
    })
}
