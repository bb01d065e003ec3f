//! The `retention` controller: purges deleted tenant clusters and projects.
//!
//! **Flow.** A `DeletedVirtualCluster` that has expired, or exceeds its project's limits, is deleted. Users and the
//! garbage collector delete these records too. The key space of a `RetainedStore` without a record is dropped, and the
//! `RetainedStore` is deleted last. An expired `DeletedProject` is marked, and the garbage collector empties it.
//!
//! **Guarantees.** A key space is dropped only after linearizable reads have shown that it cannot be restored. Nothing
//! expires before its period has also passed in the installation's uptime.
//!
//! **Assumptions.** A record is created only together with its `RetainedStore`, and a restore deletes both.
//!
//! **Caveats.** The limits are enforced after the fact, so a project exceeds them for a moment.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::limits::{DELETED_TENANTS, DELETED_TENANTS_PER_OWNER, Limit};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::uptime::{Expiry, Uptime};
use hanse_api::kinds::{DELETED_PROJECTS, DELETED_VIRTUAL_CLUSTERS, FINALIZER_CONTENTS, RETAINED_STORES, UPTIMES};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::tenants::deletion::retention::{Owners, excess};
use hanse_api::tenants::{DeletedProject, DeletedVirtualCluster};
use hanse_controller::limits::{ProjectLimits, project_limits};
use hanse_controller::{
    Cache, Handlers, KindCache, ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, uptime,
};
use hanse_state::objects::Op;
use hanse_telemetry::metrics::{self, IntCounter, IntCounterVec, MetricFamily, Registry};

use crate::audit::with_deletion_reason;
use crate::cache::ManagementCache;

/// Interval at which a key space is tried again while its store group is down.
const DROP_INTERVAL: Duration = Duration::from_secs(30);

/// Metrics of automatic deletion and of retention. Each server counts what its own controllers do.
#[derive(Clone, Debug)]
pub struct DeletionMetrics {
    /// Tenant clusters that were deleted for inactivity.
    pub auto_deletions: IntCounter,
    /// Spaces that were deleted for inactivity.
    pub space_auto_deletions: IntCounter,
    purges: IntCounterVec,
    dropped: IntCounter,
}

impl Default for DeletionMetrics {
    fn default() -> Self {
        Self {
            auto_deletions: metrics::counter(
                "hanse_tenant_auto_deletions_total",
                "Tenant clusters deleted for inactivity.",
            ),
            space_auto_deletions: metrics::counter(
                "hanse_space_auto_deletions_total",
                "Spaces deleted for inactivity.",
            ),
            purges: metrics::counter_vec(
                "hanse_deleted_tenant_purges_total",
                "Deleted tenant clusters that the server purged, by reason.",
                &["reason"],
            ),
            dropped: metrics::counter("hanse_tenant_key_spaces_dropped_total", "Key spaces dropped for good."),
        }
    }
}

impl DeletionMetrics {
    /// Exports the metrics.
    pub fn register(&self, registry: &Registry) {
        metrics::register(registry, self.auto_deletions.clone());
        metrics::register(registry, self.space_auto_deletions.clone());
        metrics::register(registry, self.purges.clone());
        metrics::register(registry, self.dropped.clone());
    }
}

/// The parts of a `DeletedVirtualCluster` that decide when it is purged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    name: String,
    revision: i64,
    created: Option<Timestamp>,
    expiry: Expiry,
    with_project: bool,
    owners: Owners,
}

/// Cache of the retained tenant clusters and projects.
#[derive(Debug, Default)]
pub struct RetentionCache {
    /// A record is `None` if it is orphaned. Like one that cannot be decoded, it is kept until a user deletes it.
    records: KindCache<Option<Record>>,
    /// References to the `RetainedStore` objects.
    stores: KindCache<ObjectRef>,
    projects: KindCache<DeletedProject>,
    uptime: KindCache<Uptime>,
}

impl RetentionCache {
    pub(crate) fn gauges(&self) -> Vec<MetricFamily> {
        let all = self.records.object_refs().len() as u64;
        let orphaned = all - self.records.objects().flatten().count() as u64;
        let help = "Restorable tenant clusters, on the holder of the fleet lease.";
        let retained = metrics::gauge_value("hanse_deleted_tenants", help, all);
        let help = "Key spaces without a tenant cluster or project, on the holder of the fleet lease.";
        vec![retained, metrics::gauge_value("hanse_orphaned_tenants", help, orphaned)]
    }
}

impl Cache for RetentionCache {
    /// The namespace of the object's project.
    type Change = String;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(
                DELETED_PROJECTS,
                |c| &mut c.projects,
                |key| project_namespace(&key.name),
            )
            .on(UPTIMES, |c, delta| {
                c.uptime.apply(delta);
                None
            })
            .on(RETAINED_STORES, |c, delta| {
                c.stores.summarize(delta, |_: &TenantStore| delta.key.clone());
                [delta.key.namespace.clone()]
            })
            .on(DELETED_VIRTUAL_CLUSTERS, |c, delta| {
                c.records.summarize(delta, |record: &DeletedVirtualCluster| {
                    Some(Record {
                        name: delta.key.name.clone(),
                        revision: delta.revision,
                        created: record.metadata.creation_timestamp,
                        expiry: Expiry {
                            time: record.spec.expires?,
                            uptime_seconds: record.spec.expires_uptime_seconds,
                        },
                        with_project: record.spec.with_project,
                        owners: Owners::of(record),
                    })
                });
                [delta.key.namespace.clone()]
            })
    }
}

/// Reconciler that purges deleted tenant clusters. Its keys are the namespaces of projects.
#[derive(Debug)]
pub struct Retention {
    /// Name of this server, for audit events.
    pub server: String,
    /// Counters of the purges.
    pub metrics: DeletionMetrics,
    /// Tells which store groups are down.
    pub fleet: Arc<SharedCache<ManagementCache>>,
}

/// A step of the `retention` controller.
#[derive(Debug)]
pub enum Step {
    /// Drops the key space of the `RetainedStore` with this revision, and deletes that.
    DropSpace(ObjectRef, i64),
    /// Deletes an expired record of this namespace, unless it is kept with its deleted project.
    Expire(String, Record),
    /// Starts the purge of the expired project with this revision.
    ExpireProject(Box<DeletedProject>, i64),
    /// Deletes those of a namespace's records that exceed the project's limits. They are ordered oldest first.
    Trim(String, Vec<Record>),
}

#[async_trait]
impl Reconciler for Retention {
    type Cache = RetentionCache;
    type Key = String;
    type Step = Step;

    const NAME: &'static str = "retention";

    fn affected_keys(&self, _cache: &RetentionCache, namespace: &String) -> Vec<String> {
        vec![namespace.clone()]
    }

    fn keys(&self, cache: &RetentionCache) -> Vec<String> {
        let keys = [cache.records.object_refs(), cache.stores.object_refs()].concat();
        let mut namespaces = BTreeSet::from_iter(keys.into_iter().map(|key| key.namespace));
        namespaces.extend(cache.projects.iter().map(|(key, _)| project_namespace(&key.name)));
        namespaces.into_iter().collect()
    }

    fn plan(&self, cache: &RetentionCache, namespace: &String, now: Timestamp) -> Plan<Step> {
        let uptime_seconds = uptime::cached(&cache.uptime);
        let end_of_record = |record: &Record| record.expiry.earliest(now, uptime_seconds);
        let end_of_project = |project: &DeletedProject| {
            let expiry = Expiry {
                time: project.spec.expires,
                uptime_seconds: project.spec.expires_uptime_seconds,
            };
            expiry.earliest(now, uptime_seconds)
        };

        let mut plan = Plan::converged();
        let records = cache.records.of_namespace(namespace);
        let records = records.filter_map(|cached| cached.object.as_ref().clone());
        let (expired, mut kept): (Vec<Record>, Vec<Record>) = records.partition(|record| end_of_record(record) <= now);
        for record in expired {
            let step = Step::Expire(namespace.clone(), record);
            plan = plan.then("its retention has expired", step);
        }

        kept.sort_by_key(|record| (record.created, record.revision));
        let mut expiries = Vec::from_iter(kept.iter().map(end_of_record));
        let project = project_of_namespace(namespace).and_then(|name| cache.projects.get_by_name(name));
        match project.filter(|project| project.object.metadata.deletion_timestamp.is_none()) {
            Some(project) if end_of_project(&project.object) <= now => {
                let step = Step::ExpireProject(Box::new(project.object.as_ref().clone()), project.revision);
                plan = plan.then("the deleted project has expired", step);
            }
            Some(project) => expiries.push(end_of_project(&project.object)),
            None => {}
        }

        // The project's limit on tenant clusters bounds those that are deleted with it.
        kept.retain(|record| !record.with_project);
        if !kept.is_empty() {
            plan = plan.then("the project retains too many", Step::Trim(namespace.clone(), kept));
        }

        for store in cache.stores.of_namespace(namespace) {
            if !cache.records.exists(&store.object) {
                let step = Step::DropSpace(store.object.as_ref().clone(), store.revision);
                plan = plan.then("it cannot be restored: drop its key space", step);
                expiries.push(now.plus(DROP_INTERVAL));
            }
        }
        plan.with_requeue(expiries.into_iter().min())
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::DropSpace(object_ref, revision) => self.drop_space(ctx, object_ref, *revision).await,
            Step::Expire(namespace, record) => {
                if record.with_project {
                    let ProjectLimits { project, .. } = project_limits(ctx, namespace).await?;
                    if project.deletion_timestamp.is_some() {
                        return Ok(StepOutcome::Converged);
                    }
                }

                let object_ref = ObjectRef::new(namespace, &record.name);
                self.purge(ctx, &object_ref, record.revision, "expired").await
            }
            Step::ExpireProject(project, revision) => {
                let key = ObjectRef::cluster_scoped(&project.metadata.name).key(DELETED_PROJECTS);
                let mut project = project.clone();
                project.metadata.deletion_timestamp = Some(ctx.clock.wall());
                project.metadata.finalizers = vec![FINALIZER_CONTENTS.to_owned()];
                with_deletion_reason(ctx, &self.server, &key, "expired")
                    .update(key, project.as_ref(), *revision)
                    .await
            }
            Step::Trim(namespace, records) => self.trim(ctx, namespace, records).await,
        }
    }
}

impl Retention {
    async fn purge(
        &self,
        ctx: &StepCtx,
        object_ref: &ObjectRef,
        expected: i64,
        reason: &str,
    ) -> Result<StepOutcome, StepError> {
        let key = object_ref.key(DELETED_VIRTUAL_CLUSTERS);
        let audited = with_deletion_reason(ctx, &self.server, &key, reason);
        let outcome = audited.commit(vec![Op::Delete { key, expected }]).await?;
        self.metrics.purges.with_label_values(&[reason]).inc();
        Ok(outcome)
    }

    async fn trim(&self, ctx: &StepCtx, namespace: &str, records: &[Record]) -> Result<StepOutcome, StepError> {
        let ProjectLimits { project, limits } = project_limits(ctx, namespace).await?;
        // The defaults may be lower than the limits of a project that cannot be read.
        if project.name.is_empty() {
            return Ok(StepOutcome::Converged);
        }

        let count = |limit: &Limit| usize::try_from(limits.get(limit)).unwrap_or(usize::MAX);
        let owners: Vec<&Owners> = records.iter().map(|record| &record.owners).collect();
        let mut outcome = StepOutcome::Converged;
        for position in excess(&owners, count(&DELETED_TENANTS_PER_OWNER), count(&DELETED_TENANTS)) {
            let record = &records[position];
            let object_ref = ObjectRef::new(namespace, &record.name);
            outcome = self.purge(ctx, &object_ref, record.revision, "limit").await?;
        }
        Ok(outcome)
    }

    async fn drop_space(&self, ctx: &StepCtx, object_ref: &ObjectRef, expected: i64) -> Result<StepOutcome, StepError> {
        // This step is irreversible. A store that is unchanged since before its record was found missing can never get
        // one, so the order of these reads matters.
        let record = ctx.objects.get(&object_ref.key(DELETED_VIRTUAL_CLUSTERS)).await?;
        if record.is_some() {
            return Ok(StepOutcome::Converged);
        }
        let stores = ctx.objects.api_of::<TenantStore>(&RETAINED_STORES);
        let stored = stores.within(&object_ref.namespace).get_opt(&object_ref.name).await?;
        let Some(store) = stored.filter(|stored| stored.revision == expected) else {
            return Ok(StepOutcome::Converged);
        };

        // A failure would hold up the project's other key spaces, and the wait for it those of other projects.
        if self.fleet.read(|fleet| fleet.groups.is_down(store.spec.group_id())) {
            return Ok(StepOutcome::Converged);
        }

        let staging = store.spec.staging.as_ref().map(|staging| staging.id.clone());
        let group = ctx.tenants.in_group(hanse_state::GroupId(store.spec.group_id()));
        for space in staging.into_iter().chain([store.spec.tenant.clone()]) {
            group.drop_space(&space).await.map_err(StepError::TenantStore)?;
        }

        // The host of a vCluster then deletes its namespace and its volumes.
        let mut ops = crate::agents::intent_records::remove_tenant(ctx, &store.spec.tenant).await?;
        ops.push(store.delete());
        let outcome = ctx.commit(ops).await?;
        self.metrics.dropped.inc();
        Ok(outcome)
    }
}
