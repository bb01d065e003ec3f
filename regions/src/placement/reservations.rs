//! Assignments of hosts that are planned, and that the cache does not show yet, like kube-scheduler's assumed pods.
//!
//! Hosts are chosen one at a time, under a lock, and each choice counts the earlier ones. The assignments then commit
//! concurrently. Raft batches them, but each is a transaction of its own, so one tenant cluster fails alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::fleet::Routes;
use hanse_api::fleet::placement::Candidate;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::ObjectRef;
use parking_lot::Mutex;

use super::index::Start;
use super::status;
use crate::cache::ManagementCache;

/// Age at which an assignment whose step has ended, and that the cache still does not show, counts as failed.
const MAX_AGE: Duration = Duration::from_secs(30);
/// Interval at which a tenant cluster checks an assignment in flight, whose failure the cache does not show.
pub(super) const PACING_INTERVAL: Duration = Duration::from_secs(1);

/// The reservations that the `placement` and `failover` controllers of one server share.
pub type SharedReservations = Arc<Mutex<Reservations>>;

/// The reservations, at most one per tenant cluster and host.
#[derive(Debug, Default)]
pub struct Reservations {
    hosts: Vec<Arc<Reservation>>,
    /// The store group that was last chosen for each tenant cluster without a host, by its UID.
    groups: BTreeMap<String, (ObjectRef, String)>,
}

/// What one assignment takes. It ends with the step that holds it, unless that step has tried to commit.
#[derive(Debug)]
pub struct Reservation {
    key: ObjectRef,
    /// Revision of the tenant cluster that the commit requires.
    revision: Option<i64>,
    cluster: String,
    slots: usize,
    /// Host namespace of a vCluster.
    namespace: Option<String>,
    starts_after_move: bool,
    planned_at: Timestamp,
    is_kept: AtomicBool,
}

impl Reservation {
    /// Keeps the reservation beyond its step, because the cache may lag, and a commit that times out may be applied.
    pub(super) fn keep(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    fn is_in_status(&self, cache: &ManagementCache) -> bool {
        let tenant = cache.tenants.object(&self.key);
        tenant.is_some_and(|tenant| Routes::of(&tenant.status.placement).lists(&self.cluster))
    }

    fn is_in_store(&self, cache: &ManagementCache) -> bool {
        let store = cache.stores.object(&self.key);
        store.is_some_and(|store| store.spec.host(&self.cluster).is_some())
    }
}

impl Reservations {
    /// Reserves `cluster`, the host or the standby of `assigned`, which is to replace the cached tenant cluster `key`.
    pub(super) fn reserve(
        &mut self,
        cache: &ManagementCache,
        key: &ObjectRef,
        assigned: &VirtualClusterInstance,
        cluster: &str,
        now: Timestamp,
    ) -> Arc<Reservation> {
        let earlier = self.hosts.iter().position(|r| r.key == *key && r.cluster == cluster);
        let is_kept = earlier.is_some_and(|at| self.hosts.swap_remove(at).is_kept.load(Ordering::Relaxed));

        let host = cache.clusters.get_by_name(cluster);
        let reservation = Arc::new(Reservation {
            key: key.clone(),
            revision: cache.tenants.get(key).map(|tenant| tenant.revision),
            cluster: cluster.to_owned(),
            slots: host.map_or(1, |host| status::slots(cache, &host.object, key, assigned)),
            namespace: assigned.status.helm.as_ref().map(|helm| helm.namespace.clone()),
            starts_after_move: Start::of(&assigned.status).is_some(),
            planned_at: now,
            is_kept: is_kept.into(),
        });
        self.hosts.push(Arc::clone(&reservation));
        reservation
    }

    /// Records the store group in which the key space of `tenant` is about to be created, so that a retry uses it too.
    pub(super) fn attempt_group(&mut self, key: &ObjectRef, tenant: &VirtualClusterInstance, group: &str) {
        self.groups
            .insert(tenant.metadata.uid.clone(), (key.clone(), group.to_owned()));
    }

    pub(super) fn attempted_group(&self, tenant: &VirtualClusterInstance) -> Option<&str> {
        self.groups.get(&tenant.metadata.uid).map(|(_, group)| group.as_str())
    }

    /// Removes the reservations that have failed, or that the cache shows in full.
    pub(super) fn prune(&mut self, cache: &ManagementCache, now: Timestamp) {
        self.groups.retain(|_, (key, _)| cache.placement.unplaced.contains(key));
        self.hosts.retain(|r| {
            let is_held =
                Arc::strong_count(r) > 1 || r.is_kept.load(Ordering::Relaxed) && now.since(r.planned_at) < MAX_AGE;
            // A first assignment commits the store group before the host.
            let status = cache.tenants.object(&r.key).map(|tenant| &tenant.status);
            let has_begun = status.is_some_and(|s| s.placement.cluster.is_empty() && !s.store.group.is_empty());
            let may_commit = has_begun || cache.tenants.get(&r.key).map(|tenant| tenant.revision) == r.revision;
            // The two kinds have separate watches, so the cache may show only half of a commit.
            is_held && (may_commit || r.is_in_status(cache) && !r.is_in_store(cache))
        });
    }

    /// Adds what is reserved for other tenant clusters than `key` to the load of its `candidates`.
    pub(super) fn add_load(&self, cache: &ManagementCache, key: &ObjectRef, candidates: &mut [Candidate]) {
        for other in self.hosts.iter().filter(|r| r.key != *key && !r.is_in_store(cache)) {
            if let Some(candidate) = candidates.iter_mut().find(|c| c.cluster == other.cluster) {
                // Sleeping tenants are spread by their number.
                candidate.tenants += if candidate.slots == 0 { 1 } else { other.slots };
            }
        }
    }

    /// Iterates over the tenant clusters that are about to start on `cluster`, after a move or as a standby.
    pub(super) fn starts_on(&self, cache: &ManagementCache, cluster: &str) -> impl Iterator<Item = &ObjectRef> {
        let starts = self
            .hosts
            .iter()
            .filter(move |r| r.starts_after_move && r.cluster == cluster);
        starts.filter(move |r| !r.is_in_status(cache)).map(|r| &r.key)
    }

    /// Returns true if anything is reserved on `cluster`.
    pub(super) fn has_any_on(&self, cluster: &str) -> bool {
        self.hosts.iter().any(|r| r.cluster == cluster)
    }

    /// Returns true if a host namespace is reserved for another tenant cluster than `key`.
    pub(super) fn has_namespace(&self, key: &ObjectRef, namespace: &str) -> bool {
        let mut others = self.hosts.iter().filter(|r| r.key != *key);
        others.any(|r| r.namespace.as_deref() == Some(namespace))
    }
}
