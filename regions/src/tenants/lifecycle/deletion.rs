//! The deletion half of the `tenant_lifecycle` controller.
//!
//! Once the host has stopped the tenant, its key space is fenced. One commit then turns its `TenantStore` into a
//! `RetainedStore`, with a `DeletedVirtualCluster` if it can be restored. A second commit removes the finalizer. No key
//! space is dropped here, so a stale plan cannot destroy the data of a tenant that was restored in the meantime.

use std::time::Duration;

use hanse_api::access::holders::CredentialsChange;
use hanse_api::access::limits::UNDELETE_SECONDS;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::intent::{HelmIntent, TenantIntent, TenantState};
use hanse_api::kinds::{
    DELETED_VIRTUAL_CLUSTERS, FINALIZER_TENANT, RETAINED_STORES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::adoption::is_released_by_deletion;
use hanse_api::tenants::deletion::retention;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::{DeletedVirtualCluster, VirtualClusterInstance};
use hanse_api::{Condition, Timestamp};
use hanse_controller::limits::{ProjectLimits, project_limits};
use hanse_controller::{CachedObject, ObjectRef, Plan, StepCtx, StepError, StepOutcome, update_or_remove};
use hanse_state::StoreError;
use hanse_state::objects::Op;
use serde_json::Value;

use super::{Step as LifecycleStep, plan_status_update};
use crate::audit::already_audited;
use crate::cache::ManagementCache;
use crate::placement::status::is_absent_from_host;
use crate::tenants::conditions::{self, CLEANED_UP};
use crate::tenants::helm::listed_release;
use crate::tenants::observed_conditions::HostState;

/// A step of a tenant cluster's deletion.
#[derive(Debug)]
pub enum Step {
    /// Fences the key space, and hands it to the `retention` controller.
    Retire {
        /// Namespace and name of the tenant cluster, which may no longer exist.
        object_ref: ObjectRef,
        /// The tenant cluster. `None` if it was deleted or replaced by another of the same name.
        tenant: Option<CachedObject<VirtualClusterInstance>>,
        /// Its `TenantStore`.
        store: CachedObject<TenantStore>,
        /// The release that its host keeps, if it is a vCluster.
        release: Option<Box<HelmIntent>>,
    },
    /// Removes the finalizer, and the object itself if no other remains.
    Finalize {
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The tenant cluster.
        tenant: CachedObject<VirtualClusterInstance>,
    },
}

/// Plans the deletion of a tenant. `tenant` is `None` if the object was deleted or replaced by another of the same
/// name.
pub(super) fn plan_deletion(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: Option<&CachedObject<VirtualClusterInstance>>,
    store: &CachedObject<TenantStore>,
    now: Timestamp,
) -> Plan<LifecycleStep> {
    // An undelete must not find a key space that is only partly restored.
    let restoring = tenant.and(store.object.spec.staging.as_ref());
    let restoring = restoring.map(|_| Condition::no(CLEANED_UP, "Restoring", "a restore is finishing"));
    let waiting = restoring.or_else(|| deletion_blocker(cache, store));
    let Some(waiting) = waiting.or_else(|| store_blocker(cache, &store.object)) else {
        let step = Step::Retire {
            object_ref: object_ref.clone(),
            tenant: tenant.cloned(),
            store: store.clone(),
            release: listed_release(cache, &store.object.spec.cluster, &store.object.spec.tenant)
                .cloned()
                .map(Box::new),
        };
        return Plan::one(
            "its host has stopped it: retire its key space",
            LifecycleStep::Delete(step),
        );
    };

    let Some(tenant) = tenant else { return Plan::converged() };
    plan_status_update(object_ref, tenant, "deletion is pending", |tenant| {
        tenant.status.online = false;
        conditions::update_status(&mut tenant.status, &tenant.metadata, now, vec![waiting], false);
    })
}

/// Returns a condition that explains why the key space cannot be fenced yet.
fn store_blocker(cache: &ManagementCache, store: &TenantStore) -> Option<Condition> {
    if store.spec.group_ids().any(|id| cache.groups.is_down(id)) {
        let message = "its store group has no quorum; ask an administrator to bring its servers back, or to run \
            `hanse store-group repair`";
        return Some(Condition::no(CLEANED_UP, "StoreUnavailable", message));
    }
    let message = "its move to another store group is ending";
    store
        .spec
        .migration
        .map(|_| Condition::no(CLEANED_UP, "StoreMoving", message))
}

/// Returns a condition that explains why a deleted tenant may still be running. Returns `None` if it has certainly
/// stopped, if its host was removed, or if the deletion is forced.
fn deletion_blocker(cache: &ManagementCache, store: &CachedObject<TenantStore>) -> Option<Condition> {
    let spec = &store.object.spec;
    let host = HostState::from_cache(cache, &spec.cluster);
    if !host.exists {
        return None;
    }

    let intent = cache.intents.get_by_name(&spec.cluster);
    let is_meant_to_run = |it: &TenantIntent| it.tenant == spec.tenant && !it.is_sleeping();
    let Some(intent) = intent.filter(|intent| !intent.object.spec.tenants.iter().any(is_meant_to_run)) else {
        let message = "the tenant cluster is being removed from its host";
        return Some(Condition::no(CLEANED_UP, "Removing", message));
    };

    let observation = cache.observations.get_by_name(&spec.cluster);
    let up_to_date = observation.is_some_and(|o| o.object.spec.intent_revision >= intent.revision);
    let report = observation.and_then(|o| o.object.spec.tenant(&spec.tenant));
    let has_stopped = up_to_date && report.is_none_or(|report| report.state == TenantState::Sleeping);
    if spec.force_deletion || has_stopped {
        return None;
    }

    let meta = &store.object.metadata;
    let project = meta.namespace.as_deref().and_then(project_of_namespace);
    let force = format!(
        "`hanse delete {} --project {} --force`",
        meta.name,
        project.unwrap_or_default()
    );
    if !host.online {
        let tenant = cache.tenant_ref(&spec.tenant).and_then(|key| cache.tenants.object(key));
        if report.is_none() && tenant.is_some_and(|t| t.metadata.uid == spec.tenant && is_absent_from_host(&t.status)) {
            return None;
        }
        let message = format!(
            "the agent of cluster {} is not connected, so the control plane cannot be stopped; deletion continues \
             when the agent reconnects; if it never will, an administrator of the project can run {force}",
            spec.cluster
        );
        return Some(Condition::no(CLEANED_UP, "AgentOffline", message));
    }
    Some(Condition::no(
        CLEANED_UP,
        "Stopping",
        format!(
            "the agent of cluster {} is stopping the control plane; if it never finishes, run {force}",
            spec.cluster
        ),
    ))
}

/// Plans the end of the deletion, for a tenant cluster that has no `TenantStore`.
pub(super) fn plan_finalization(
    object_ref: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    now: Timestamp,
) -> Plan<LifecycleStep> {
    let finalizers = &tenant.object.metadata.finalizers;
    if finalizers.iter().any(|f| f == FINALIZER_TENANT) {
        let step = Step::Finalize {
            object_ref: object_ref.clone(),
            tenant: tenant.clone(),
        };
        return Plan::one("nothing is left to stop", LifecycleStep::Delete(step));
    }
    let message = format!(
        "the deletion waits for the finalizers {}; remove them if their controllers no longer run",
        finalizers.join(", ")
    );
    plan_status_update(object_ref, tenant, "other finalizers remain", |tenant| {
        let waiting = Condition::no(CLEANED_UP, "FinalizersRemaining", message);
        tenant.status.online = false;
        conditions::update_status(&mut tenant.status, &tenant.metadata, now, vec![waiting], false);
    })
}

/// Executes `step`.
pub(super) async fn execute(ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
    match step {
        Step::Retire {
            object_ref,
            tenant,
            store,
            release,
        } => retire(ctx, object_ref, tenant.as_ref(), store, release.as_deref()).await,
        Step::Finalize { object_ref, tenant } => finalize(ctx, object_ref, tenant).await,
    }
}

async fn retire(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: Option<&CachedObject<VirtualClusterInstance>>,
    store: &CachedObject<TenantStore>,
    release: Option<&HelmIntent>,
) -> Result<StepOutcome, StepError> {
    let mut retained = TenantStore::clone(&store.object);
    let spec = &mut retained.spec;
    let written = read_deleted(ctx, object_ref, &spec.tenant, tenant.is_some()).await?;

    spec.epochs.advance();
    spec.cluster.clear();
    spec.force_deletion = false;
    // A removed host may still be running. The fence rejects its late writes.
    let group = ctx.tenants.in_group(hanse_state::GroupId(spec.group_id()));
    match group.set_fence(&spec.tenant, spec.epochs.fence()).await {
        // The key space may be dropped or missing, for example in a restored backup.
        Ok(()) | Err(StoreError::Fenced { .. } | StoreError::NotOwner { .. }) => {}
        Err(error) => return Err(StepError::TenantStore(error)),
    }

    let target = ObjectRef::new(
        &object_ref.namespace,
        retention::record_name(&object_ref.name, &spec.tenant),
    );
    retained.kind = RETAINED_STORES.kind.to_owned();
    retained.metadata.name.clone_from(&target.name);
    let mut ops = vec![
        Op::Delete {
            key: object_ref.key(TENANT_STORES),
            expected: store.revision,
        },
        Op::put(target.key(RETAINED_STORES), &retained, None)?,
    ];

    let record = if let Some(tenant) = tenant {
        ops.push(Op::Require {
            key: object_ref.key(VIRTUAL_CLUSTER_INSTANCES),
            revision: tenant.revision,
        });
        record(ctx, &object_ref.namespace, &tenant.object, &written).await?
    } else {
        let mut stand_in = Box::new(retention::stand_in(&store.object, release));
        let change = CredentialsChange::cut_off(ctx.clock.wall(), "its object was lost, with its earlier revocations");
        stand_in.status.issued_credentials.apply(&change);
        Some(orphan_record(ctx, &stand_in, &written))
    };
    if let Some(mut record) = record {
        record.metadata.uid = ctx.rng.uuid();
        ops.push(Op::put(target.key(DELETED_VIRTUAL_CLUSTERS), &record, None)?);
    }
    ctx.commit(ops).await
}

/// Verifies with a linearizable read that the tenant `id` is gone or, if the plan has seen its object, terminating. The
/// cache may show a restored tenant's `TenantStore` before its object, and a fence cannot be lowered again. Returns its
/// stored document, or null if it is gone.
async fn read_deleted(ctx: &StepCtx, object_ref: &ObjectRef, id: &str, is_cached: bool) -> Result<Value, StepError> {
    let tenants = ctx
        .objects
        .api::<VirtualClusterInstance>()
        .within(&object_ref.namespace);
    let tenant = tenants.get_opt(&object_ref.name).await?;
    match tenant.filter(|tenant| tenant.metadata.uid == id) {
        None => Ok(Value::Null),
        Some(tenant) if is_cached && tenant.metadata.deletion_timestamp.is_some() => Ok(tenant.written()?),
        Some(_) => Err(StepError::Conflict(format!("tenant cluster {object_ref}"))),
    }
}

/// Returns the record from which a deleted tenant cluster can be restored, or `None` if it is not retained.
async fn record(
    ctx: &StepCtx,
    namespace: &str,
    tenant: &VirtualClusterInstance,
    written: &Value,
) -> Result<Option<DeletedVirtualCluster>, StepError> {
    if !retention::has_run(tenant) || is_external(tenant) || is_released_by_deletion(tenant) {
        return Ok(None);
    }
    let (project, limits) = match project_limits(ctx, namespace).await {
        Ok(ProjectLimits { project, limits }) if !project.name.is_empty() => (project, limits),
        // The undelete period is unknown, so the deletion goes ahead and the data is kept.
        Ok(_) | Err(StepError::Unreadable(_)) => return Ok(Some(orphan_record(ctx, tenant, written))),
        Err(error) => return Err(error),
    };

    let period = Duration::from_secs(limits.get(&UNDELETE_SECONDS));
    let mut record = retention::record(tenant, written, &project.uid, ctx.clock.wall(), period);
    let uptime_seconds = hanse_controller::uptime::read(&ctx.objects).await?;
    record.spec.expires_uptime_seconds = uptime_seconds.saturating_add(period.as_secs());
    record.spec.with_project = project.deletion_timestamp.is_some();
    Ok((!period.is_zero()).then_some(record))
}

/// Returns the record of a key space whose tenant cluster or project is missing. Nothing shows that its deletion was
/// intended, so it does not expire.
fn orphan_record(ctx: &StepCtx, tenant: &VirtualClusterInstance, written: &Value) -> DeletedVirtualCluster {
    let mut record = retention::record(tenant, written, "", ctx.clock.wall(), Duration::ZERO);
    record.spec.orphaned = true;
    record.spec.expires = None;
    record
}

async fn finalize(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    cached: &CachedObject<VirtualClusterInstance>,
) -> Result<StepOutcome, StepError> {
    let key = object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
    let expected = cached.revision;
    let mut tenant = VirtualClusterInstance::clone(&cached.object);
    tenant.metadata.finalizers.retain(|f| f != FINALIZER_TENANT);
    let op = update_or_remove(key, &tenant, expected)?;

    // The cache may not show a new `TenantStore` yet.
    let ops = vec![
        op,
        Op::Require {
            key: object_ref.key(TENANT_STORES),
            revision: 0,
        },
    ];
    if tenant.status.deletion.automatic {
        return already_audited(ctx).commit(ops).await;
    }
    ctx.commit(ops).await
}

#[cfg(test)]
mod tests {
    use super::super::TenantLifecycle;
    use super::super::tests::{EU, hosted, observed, plan};
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::kinds::CLUSTERS;
    use hanse_api::tenants::Phase;
    use hanse_controller::{Reconciler, Scope};

    fn delete(fixture: &mut Fixture) {
        let mut deleting = fixture
            .cache
            .tenants
            .get(&tenant_ref("demo"))
            .unwrap()
            .object
            .as_ref()
            .clone();
        deleting.metadata.deletion_timestamp = Some(START);
        fixture.tenant(&deleting);
    }

    #[test]
    fn deletion_waits_for_the_agent_and_then_retires_the_key_space() {
        let (mut fixture, revision) = hosted();
        fixture.observed(EU, revision, &[("demo", TenantState::Ready)]);
        delete(&mut fixture);
        assert_eq!(
            observed(&fixture).status.reason,
            "Removing",
            "the intent still lists the tenant"
        );
        let without = fixture.intent(EU, &[]);
        assert_eq!(
            observed(&fixture).status.reason,
            "Stopping",
            "the agent has not yet observed the new intent"
        );
        fixture.observed(EU, without, &[("demo", TenantState::Stopping)]);
        assert_eq!(
            observed(&fixture).status.reason,
            "Stopping",
            "the agent still reports the tenant"
        );
        fixture.cluster(EU, EU, false);
        let status = observed(&fixture).status;
        assert_eq!(status.reason, "AgentOffline");
        assert!(status.message.contains("--force"), "{}", status.message);
        fixture.cluster(EU, EU, true).observed(EU, without, &[]);
        let steps = plan(&fixture);
        assert!(
            matches!(
                &steps[..],
                [LifecycleStep::Delete(Step::Retire { tenant: Some(_), .. })]
            ),
            "{steps:?}"
        );
    }

    #[test]
    fn forced_deletion_waits_for_the_intent_but_not_for_the_host() {
        let (mut fixture, revision) = hosted();
        fixture.observed(EU, revision, &[("demo", TenantState::Ready)]);
        fixture.cluster(EU, EU, false);
        delete(&mut fixture);
        let cached = fixture.cache.stores.get(&tenant_ref("demo")).unwrap();
        let mut store = cached.object.as_ref().clone();
        store.spec.force_deletion = true;
        fixture.put(TENANT_STORES, &tenant_ref("demo"), &store);
        assert_eq!(observed(&fixture).status.reason, "Removing");
        fixture.intent(EU, &[]);
        let steps = plan(&fixture);
        assert!(
            matches!(&steps[..], [LifecycleStep::Delete(Step::Retire { .. })]),
            "{steps:?}"
        );
    }

    #[test]
    fn deletion_needs_a_report_with_the_new_intent_revision() {
        let (mut fixture, revision) = hosted();
        fixture.observed(EU, revision, &[]);
        delete(&mut fixture);
        fixture.intent(EU, &[]);
        assert_eq!(observed(&fixture).status.reason, "Stopping");
    }

    #[test]
    fn tenant_of_removed_cluster_is_handled_by_the_fleet() {
        let (mut fixture, _) = hosted();
        fixture.delete(CLUSTERS, &ObjectRef::cluster_scoped(EU));
        assert!(plan(&fixture).is_empty());
        let fleet = TenantLifecycle {
            scope: Scope::Fleet,
            metrics: Default::default(),
        };
        let steps = fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps;
        let [planned] = &steps[..] else { panic!("{steps:?}") };
        let LifecycleStep::UpdateStatus { tenant, .. } = &planned.step else {
            panic!("{planned:?}")
        };
        assert_eq!(
            (tenant.status.phase, tenant.status.reason.as_str()),
            (Phase::Failed, "ClusterNotFound")
        );
        delete(&mut fixture);
        assert_eq!(fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps.len(), 1);
    }

    #[test]
    fn unplaced_tenant_only_loses_its_finalizer() {
        let mut fixture = Fixture::new();
        let mut deleting = vci("demo");
        deleting.metadata.finalizers = vec![FINALIZER_TENANT.into()];
        deleting.metadata.deletion_timestamp = Some(START);
        fixture.tenant(&deleting);
        let fleet = TenantLifecycle {
            scope: Scope::Fleet,
            metrics: Default::default(),
        };
        let steps = fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps;
        assert!(matches!(&steps[..], [p] if matches!(p.step, LifecycleStep::Delete(Step::Finalize { .. }))));
    }

    #[test]
    fn store_of_an_earlier_object_with_the_same_name_is_deleted() {
        let (mut fixture, _) = hosted();
        let mut other = vci("demo");
        other.metadata.uid = "uid-other".into();
        fixture.tenant(&other);
        let without = fixture.intent(EU, &[]);
        assert!(
            plan(&fixture).is_empty(),
            "waits for the agent, and does not touch the new object"
        );
        fixture.observed(EU, without, &[]);
        let steps = plan(&fixture);
        assert!(
            matches!(&steps[..], [LifecycleStep::Delete(Step::Retire { tenant: None, .. })]),
            "{steps:?}"
        );
    }
}
