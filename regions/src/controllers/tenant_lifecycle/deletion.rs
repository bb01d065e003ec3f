//! The deletion half of the `tenant_lifecycle` controller.

use hanse_api::Timestamp;
use hanse_api::kinds::{FINALIZER_TENANT, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::{TenantStore, VirtualClusterInstance};
use hanse_controller::{CachedObject, ObjectRef, Plan, StepCtx, StepError, StepOutcome, encode};
use hanse_state::StoreError;
use hanse_state::objects::Op;

use super::{Step, plan_status_update};
use crate::cache::ManagementCache;
use crate::conditions::{self, CLEANED_UP, ObservedCondition};
use crate::tenant_conditions::HostState;

/// Plans the deletion of a tenant. `tenant` is `None` if the object was deleted or replaced by another of the same
/// name.
pub(super) fn plan_deletion(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: Option<&CachedObject<VirtualClusterInstance>>,
    store: &CachedObject<TenantStore>,
    now: Timestamp,
) -> Plan<Step> {
    let spec = &store.object.spec;
    let Some(waiting) = deletion_blocker(cache, store) else {
        let drop = Step::DropSpace {
            object_ref: object_ref.clone(),
            tenant: spec.tenant.clone(),
            epoch: spec.epoch,
        };
        let tenant = tenant.map(|t| (Box::new(t.object.as_ref().clone()), t.revision));
        let finish = Step::Finalize {
            object_ref: object_ref.clone(),
            tenant,
            store: Some(store.revision),
        };
        return Plan::one("its host has stopped it: drop its key space", drop).then("remove its TenantStore", finish);
    };
    let Some(tenant) = tenant else { return Plan::converged() };
    plan_status_update(object_ref, tenant, "deletion is pending", |tenant| {
        tenant.status.online = false;
        conditions::update_status(&mut tenant.status, &tenant.metadata, now, vec![waiting], false);
    })
}

/// Returns a condition that explains why a deleted tenant may still be running. Returns `None` if it has certainly
/// stopped, if its host was removed, or if the deletion is forced.
fn deletion_blocker(cache: &ManagementCache, store: &CachedObject<TenantStore>) -> Option<ObservedCondition> {
    let spec = &store.object.spec;
    let host = HostState::from_cache(cache, &spec.cluster);
    if !host.exists {
        return None;
    }
    let Some(intent) = cache.intents.get_by_name(&spec.cluster) else {
        return Some(ObservedCondition::no(
            CLEANED_UP,
            "IntentPending",
            "preparing the agent's configuration",
        ));
    };
    if intent.object.spec.tenants.iter().any(|t| t.tenant == spec.tenant) {
        return Some(ObservedCondition::no(
            CLEANED_UP,
            "IntentPending",
            "the tenant cluster is being removed from its host's intent",
        ));
    }
    let observation = cache.observations.get_by_name(&spec.cluster);
    let up_to_date = observation.is_some_and(|o| o.object.spec.intent_revision >= intent.revision);
    let report = observation.and_then(|o| o.object.spec.tenant(&spec.tenant));
    if spec.force_deletion || up_to_date && report.is_none() {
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
        let message = format!(
            "the agent of cluster {} is not connected, so the control plane cannot be stopped; deletion continues \
             when the agent reconnects; if it never will, an administrator of the project can run {force}",
            spec.cluster
        );
        return Some(ObservedCondition::no(CLEANED_UP, "AgentOffline", message));
    }
    Some(ObservedCondition::no(
        CLEANED_UP,
        "Stopping",
        format!(
            "the agent of cluster {} is stopping the control plane; if it never finishes, run {force}",
            spec.cluster
        ),
    ))
}

/// Plans the deletion of a tenant cluster that was never placed.
pub(super) fn plan_unplaced_deletion(
    object_ref: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
) -> Plan<Step> {
    if !tenant.object.metadata.finalizers.iter().any(|f| f == FINALIZER_TENANT) {
        return Plan::converged();
    }
    let tenant = Some((Box::new(tenant.object.as_ref().clone()), tenant.revision));
    Plan::one(
        "it was never placed: nothing to stop",
        Step::Finalize {
            object_ref: object_ref.clone(),
            tenant,
            store: None,
        },
    )
}

pub(super) async fn drop_space(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &str,
    epoch: u64,
) -> Result<StepOutcome, StepError> {
    // This step is irreversible, so verify with a linearizable read instead of the cache.
    let stored = ctx
        .objects
        .get(&object_ref.key(VIRTUAL_CLUSTER_INSTANCES))
        .await
        .map_err(StepError::Management)?;
    if let Some(stored) = stored {
        let what = || format!("tenant cluster {object_ref}");
        let object: VirtualClusterInstance =
            serde_json::from_slice(&stored.value).map_err(|source| StepError::Json { what: what(), source })?;
        if object.metadata.uid == tenant && object.metadata.deletion_timestamp.is_none() {
            return Err(StepError::Conflict(what()));
        }
    }
    // A removed host may still be running. The fence rejects its late writes to the dropped key space.
    match ctx.tenants.set_fence(tenant, epoch.saturating_add(1)).await {
        // An earlier attempt has already dropped the key space.
        Ok(()) | Err(StoreError::Fenced { .. }) => {}
        Err(error) => return Err(StepError::TenantStore(error)),
    }
    ctx.tenants.drop_space(tenant).await.map_err(StepError::TenantStore)?;
    Ok(StepOutcome::Done)
}

pub(super) async fn finalize(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: Option<&(Box<VirtualClusterInstance>, i64)>,
    store: Option<i64>,
) -> Result<StepOutcome, StepError> {
    let mut ops = Vec::new();
    let key = object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
    if let Some((tenant, revision)) = tenant {
        let mut tenant = tenant.as_ref().clone();
        tenant.metadata.finalizers.retain(|f| f != FINALIZER_TENANT);
        ops.push(if tenant.metadata.finalizers.is_empty() {
            Op::Delete {
                key,
                expected: *revision,
            }
        } else {
            Op::Update {
                key,
                value: encode(&tenant)?,
                expected: *revision,
            }
        });
    }
    if let Some(revision) = store {
        ops.push(Op::Delete {
            key: object_ref.key(TENANT_STORES),
            expected: revision,
        });
    }
    ctx.commit(ops).await
}

#[cfg(test)]
mod tests {
    use super::super::TenantLifecycle;
    use super::super::tests::{EU, hosted, observed, plan};
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::intent::TenantState;
    use hanse_api::kinds::CLUSTERS;
    use hanse_api::resources::Phase;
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
    fn deletion_waits_for_the_agent_and_then_drops_everything_once() {
        let (mut fixture, revision) = hosted();
        fixture.observed(EU, revision, &[("demo", TenantState::Ready)]);
        delete(&mut fixture);
        assert_eq!(
            observed(&fixture).status.reason,
            "IntentPending",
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
        let [
            Step::DropSpace { tenant, epoch: 1, .. },
            Step::Finalize {
                tenant: Some(_),
                store: Some(_),
                ..
            },
        ] = &steps[..]
        else {
            panic!("{steps:?}")
        };
        assert_eq!(tenant, "uid-demo");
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
        assert_eq!(observed(&fixture).status.reason, "IntentPending");
        fixture.intent(EU, &[]);
        let steps = plan(&fixture);
        assert!(
            matches!(&steps[..], [Step::DropSpace { .. }, Step::Finalize { .. }]),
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
        fixture.cache.delete(CLUSTERS, &ObjectRef::cluster_scoped(EU));
        assert!(plan(&fixture).is_empty());
        let fleet = TenantLifecycle { scope: Scope::Fleet };
        let steps = fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps;
        let [planned] = &steps[..] else { panic!("{steps:?}") };
        let Step::UpdateStatus { tenant, .. } = &planned.step else {
            panic!("{planned:?}")
        };
        assert_eq!(
            (tenant.status.phase, tenant.status.reason.as_str()),
            (Phase::Failed, "ClusterNotFound")
        );
        delete(&mut fixture);
        assert_eq!(fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps.len(), 2);
    }

    #[test]
    fn unplaced_tenant_only_loses_its_finalizer() {
        let mut fixture = Fixture::new();
        let mut deleting = vci("demo");
        deleting.metadata.finalizers = vec![FINALIZER_TENANT.into()];
        deleting.metadata.deletion_timestamp = Some(START);
        fixture.tenant(&deleting);
        let fleet = TenantLifecycle { scope: Scope::Fleet };
        let steps = fleet.plan(&fixture.cache, &tenant_ref("demo"), START).steps;
        assert!(matches!(&steps[..], [p] if matches!(p.step, Step::Finalize { store: None, tenant: Some(_), .. })));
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
            matches!(
                &steps[..],
                [Step::DropSpace { .. }, Step::Finalize { tenant: None, .. }]
            ),
            "{steps:?}"
        );
    }
}
