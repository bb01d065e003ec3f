//! Indexes that keep placement and failover from scanning all tenant clusters. A tenant cluster that is healthy and
//! where it belongs is in none of them.

use hanse_api::fleet::TenantStore;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{Index, ObjectRef};
use parking_lot::Mutex;
use std::collections::BTreeSet;

use crate::tenants::conditions::SCHEDULED;

/// Condition that is `True` after a change of host, and `False` if a change is due but cannot be made. It does not
/// affect readiness.
pub(crate) const RELOCATED: &str = "Relocated";
/// Reason of that condition if the requested region is healthy, but the tenant cluster cannot return.
pub(crate) const FAILBACK_BLOCKED: &str = "FailbackBlocked";

/// The hosts on which a change may let a delayed move proceed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Host(String),
    Region(String),
    Any,
}

/// The delayed moves, like kube-scheduler's unschedulable pods. A burst of changes releases each of them once.
#[derive(Debug, Default)]
pub(crate) struct DelayedMoves {
    pub(crate) waiting: Index<Awaited>,
    /// Those that the `failover` controller has to plan again.
    pub(crate) released: BTreeSet<ObjectRef>,
}

impl DelayedMoves {
    pub(crate) fn release(&mut self, awaited: &Awaited) {
        while let Some(key) = self.waiting.get(awaited).last().cloned() {
            self.waiting.set(&key, None);
            self.released.insert(key);
        }
    }
}

/// Tenant clusters by the state of their placement.
#[derive(Debug, Default)]
pub(crate) struct PlacementIndex {
    /// Those without a host.
    pub(crate) unplaced: BTreeSet<ObjectRef>,
    /// The part of `unplaced` for which no host was found.
    pub(crate) unschedulable: BTreeSet<ObjectRef>,
    /// Those with a [`refusal`] of anything but a failback.
    pub(crate) refused: BTreeSet<ObjectRef>,
    /// Those that fail on their host, or have failed on an earlier one.
    pub(crate) failed: BTreeSet<ObjectRef>,
    /// Those that are starting after a change of host or have a standby that starts, by the host of that start.
    pub(crate) starting: Index<String>,
    /// Those that had to leave their requested region, by that region.
    pub(crate) displaced: Index<String>,
    pub(crate) delayed: Mutex<DelayedMoves>,
}

impl PlacementIndex {
    /// Returns the hosts on which the tenant cluster has stopped holding up other moves.
    pub(crate) fn update(
        &mut self,
        key: &ObjectRef,
        tenant: Option<&VirtualClusterInstance>,
        store: Option<&TenantStore>,
    ) -> Vec<String> {
        let status = tenant.map(|tenant| &tenant.status);
        let placement = status.map(|status| &status.placement);
        let is_unplaced = tenant.is_some() && store.is_none_or(|store| store.spec.cluster.is_empty());
        let is_unschedulable = is_unplaced && status.is_some_and(|s| s.conditions.unmet(SCHEDULED).is_some());
        let has_failed =
            placement.is_some_and(|p| p.failing_since.is_some() || p.history.iter().any(|c| !c.failure.is_empty()));
        let is_refused = status.and_then(refusal).is_some_and(|c| c.reason != FAILBACK_BLOCKED);
        let is_newly_refused = is_refused && !self.refused.contains(key);

        for (set, is_member) in [
            (&mut self.unplaced, is_unplaced),
            (&mut self.unschedulable, is_unschedulable),
            (&mut self.refused, is_refused),
            (&mut self.failed, has_failed),
        ] {
            if is_member {
                set.insert(key.clone());
            } else {
                set.remove(key);
            }
        }
        let displaced = placement.filter(|p| !p.displaced_from.is_empty());
        self.displaced.set(key, displaced.map(|p| p.displaced_from.clone()));

        let starting = status.and_then(Start::of).map(|start| start.cluster);
        let mut freed = self.starting.set(key, starting.map(str::to_owned));
        freed.retain(|host| starting != Some(host.as_str()));
        if is_newly_refused && let Some(placement) = placement {
            freed.push(placement.cluster.clone());
        }
        freed
    }
}

/// Returns the condition that says why a tenant cluster was not moved.
pub(crate) fn refusal(status: &VciStatus) -> Option<&Condition> {
    status.conditions.unmet(RELOCATED)
}

/// Returns the time of a tenant cluster's latest change of host, if its control plane has not become ready since.
pub(crate) fn starting_since(status: &VciStatus) -> Option<Timestamp> {
    let latest = status.placement.history.last()?;
    latest.moved_at.filter(|_| latest.ready_at.is_none() && !latest.asleep)
}

/// An API server that the `failover` controller has asked for, and that is not ready.
pub(crate) struct Start<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) since: Timestamp,
}

impl<'a> Start<'a> {
    /// Returns the start of the standby, or else that of the control plane on a new host.
    pub(crate) fn of(status: &'a VciStatus) -> Option<Self> {
        match status.placement.standby.as_ref().filter(|standby| !standby.ready) {
            Some(standby) => Some(Self {
                cluster: &standby.cluster,
                since: standby.failing_since?,
            }),
            None => Some(Self {
                cluster: &status.placement.cluster,
                since: starting_since(status)?,
            }),
        }
    }
}
