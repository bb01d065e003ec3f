//! The `restores` controller: restores tenant clusters from snapshots and backups
//! (docs/design/backups.md#restoring-a-tenant-cluster).
//!
//! **Flow.** The snapshot is read into a staging key space while the tenant runs. The tenant then stops, and a safety
//! snapshot is taken. One transaction commits the staging key space, which is then copied over the tenant's. A backup
//! file is uploaded into the staging key space instead, and committed without the stop and the safety snapshot.
//!
//! **Guarantees.** Before that transaction, the tenant's data is unchanged. After it, the restore needs only the
//! replicated store, so any server can finish it. Each attempt fences the earlier ones.
//! The staging key space is in the tenant's store group, and no migration runs while it exists.
//!
//! - `job`: the phases of one restore.
//! - `import`: receives a backup file, on any server.
//! - `namespace`: reads one namespace for the gateway, on any server.
//! - `copy`: moves keys from a file or from another key space.
//! - `rules`: decides which stored objects are restored.

mod copy;
mod external;
mod import;
mod job;
mod namespace;
mod rules;
#[cfg(test)]
mod tests;

pub use import::Importer;
pub use namespace::NamespaceReader;
pub(crate) use rules::is_never_restored;

use crate::error::SnapshotError;
use crate::files::Files;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::event::Notice;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{Cache, Handlers, KindCache, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::StoreError;
use hanse_telemetry::metrics::{self, Histogram, IntCounterVec, MetricFamily, Registry, register};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks while a restore waits.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of snapshots that are read at once. Each project gets one turn at a time, because its bucket may be
/// slow on purpose.
const MAX_READS: usize = 4;
/// Fence of a staging key space that has all data of its restore. It is set after the last write, so a replica that
/// lacks any of the data also lacks this fence. Only the fence of a dropped key space is higher.
const COMPLETE_FENCE: u64 = u64::MAX - 1;

/// Returns the event about a `restore` that has ended because of `problem`. The next restore overwrites its status.
fn failure_notice(restore: &RestoreStatus, problem: &str) -> Notice {
    let message = format!("{} was not restored: {problem}", restore.source());
    Notice::warning("RestoreFailed", message)
}

/// Reason why a phase did not finish.
#[derive(Debug)]
enum Failure {
    /// The restore cannot succeed. The message is for the user.
    Fatal(String),
    /// The phase should be repeated.
    Retry(StepError),
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        Self::Retry(error)
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Record(error) => Self::Retry(error.into()),
            error => Self::Fatal(crate::transfers::message(&error)),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Retry(StepError::TenantStore(error))
    }
}

/// Returns the ID of a restore's staging key space.
fn staging_id(restore: &RestoreStatus) -> String {
    format!("restore-{}", restore.id)
}

/// Reconciler of the restores of all tenant clusters.
#[derive(Clone)]
pub struct Restores {
    files: Files,
    /// Region of the lease. Empty for the fleet, which also ends the restores of a region that does not finish them.
    region: String,
    /// Namespaces of the projects for which a snapshot is being read.
    reading: Arc<Mutex<BTreeSet<String>>>,
    results: IntCounterVec,
    duration: Histogram,
}

impl std::fmt::Debug for Restores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restores").finish_non_exhaustive()
    }
}

/// A project's turn to read a snapshot. It ends on drop.
struct Turn<'a>(&'a Restores, &'a str);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.reading.lock().remove(self.1);
    }
}

impl Restores {
    /// Creates the reconciler and registers its metrics.
    pub fn new(files: Files, registry: &Registry) -> Self {
        let help = "Restores of tenant clusters that have ended, including clones.";
        let results = metrics::counter_vec("hanse_restores_total", help, &["result"]);
        for result in ["completed", "failed"] {
            results.with_label_values(&[result]);
        }

        let help = "Time from the request for a restore until its data is in place.";
        let buckets = vec![1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 1800.0];
        let duration = metrics::histogram("hanse_restore_duration_seconds", help, buckets);

        Self {
            files,
            region: String::new(),
            reading: Arc::default(),
            results: register(registry, results),
            duration: register(registry, duration),
        }
    }

    /// Returns the reconciler for the lease of `region`.
    pub(crate) fn for_region(&self, region: &str) -> Self {
        let region = region.to_owned();
        Self { region, ..self.clone() }
    }

    fn take_turn<'a>(&'a self, namespace: &'a str) -> Option<Turn<'a>> {
        let mut reading = self.reading.lock();
        (reading.len() < MAX_READS && reading.insert(namespace.to_owned())).then(|| Turn(self, namespace))
    }
}

/// Returns the region that runs the current phase of a tenant cluster's active restore. It is empty for the fleet.
pub(crate) fn working_region(tenant: &VirtualClusterInstance) -> Option<&str> {
    let restore = tenant.status.restore.as_deref().filter(|restore| restore.is_active())?;
    if tenant.status.store.delegation.is_some() {
        // The management group takes it back first.
        return None;
    }
    if restore.phase == RestorePhase::Verifying && !restore.snapshot_region.is_empty() {
        Some(&restore.snapshot_region)
    } else {
        Some(&tenant.status.store.region)
    }
}

/// The tenant clusters that have an unfinished restore or a staging key space. Steps read everything else from the
/// store, because a stale view must never cause a key space to be replaced or dropped.
#[derive(Debug, Default)]
pub struct RestoreCache {
    /// Results of `working_region`.
    active: KindCache<Option<String>>,
    staged: KindCache<bool>,
}

impl RestoreCache {
    fn has_work(&self, key: &ObjectRef) -> bool {
        self.active.object(key).is_some_and(Option::is_some) || self.staged.object(key) == Some(&true)
    }

    pub(crate) fn gauges(&self) -> Vec<MetricFamily> {
        let help = "Restores that have not ended. It is 0 except on the fleet coordinator.";
        let count = self.active.objects().flatten().count();
        vec![metrics::gauge_value("hanse_restores_in_progress", help, count as u64)]
    }
}

impl Cache for RestoreCache {
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .on(VIRTUAL_CLUSTER_INSTANCES, |c, delta| {
                c.active.summarize(delta, |vci: &VirtualClusterInstance| {
                    working_region(vci).map(str::to_owned)
                });
                c.has_work(&delta.key).then(|| delta.key.clone())
            })
            .on(TENANT_STORES, |c, delta| {
                c.staged
                    .summarize(delta, |store: &TenantStore| store.spec.staging.is_some());
                c.has_work(&delta.key).then(|| delta.key.clone())
            })
    }
}

#[async_trait]
impl Reconciler for Restores {
    type Cache = RestoreCache;
    type Key = ObjectRef;
    /// The tenant cluster whose restore to continue.
    type Step = ObjectRef;

    const NAME: &'static str = "restores";
    const CONCURRENCY: usize = 2 * MAX_READS;

    fn affected_keys(&self, _cache: &RestoreCache, change: &ObjectRef) -> Vec<ObjectRef> {
        vec![change.clone()]
    }

    fn keys(&self, cache: &RestoreCache) -> Vec<ObjectRef> {
        let keys = [cache.active.object_refs(), cache.staged.object_refs()].concat();
        keys.into_iter().filter(|key| cache.has_work(key)).collect()
    }

    fn plan(&self, cache: &RestoreCache, key: &ObjectRef, now: Timestamp) -> Plan<ObjectRef> {
        let is_own = self.region.is_empty() || cache.active.object(key).and_then(Option::as_ref) == Some(&self.region);
        if !is_own || !cache.has_work(key) {
            return Plan::converged();
        }
        Plan::one("a restore is in progress", key.clone()).with_requeue(Some(now.plus(POLL_INTERVAL)))
    }

    async fn step(&self, ctx: &StepCtx, key: &ObjectRef) -> Result<StepOutcome, StepError> {
        Box::pin(job::advance(self, ctx, key)).await
    }
}
