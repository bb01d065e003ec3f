//! The `delegations` controller: hands tenant clusters to their regions, and asks for them back.
//!
//! The region ends a delegation, once it has copied everything up. This controller ends only those of an earlier
//! generation.

use async_trait::async_trait;
use hanse_api::access::holders::CredentialsChange;
use hanse_api::event::Notice;
use hanse_api::fleet::{Delegation, StoreGroup, TenantStore};
use hanse_api::kinds::{REGIONAL_REGISTRIES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::home;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_api::{Condition, Conditions as _, Timestamp};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::Op;

use crate::cache::{Change, ManagementCache};
use crate::store_groups::choice::{may_use, project_of};
use crate::tenants::conditions::{ONLINE, READY, SUMMARY};

/// Reason in the status of a tenant cluster whose region is cut off.
const REGION_CUT_OFF: &str = "RegionCutOff";

pub(super) struct Delegations;

/// Writes the delegation to both objects of a tenant cluster.
#[derive(Debug)]
pub(super) struct Step {
    key: ObjectRef,
    tenant: Option<CachedObject<VirtualClusterInstance>>,
    store: CachedObject<TenantStore>,
    /// The precondition that the generation of the registry is the one that the plan has seen.
    generation: Op,
    delegation: Option<Delegation>,
    cut_off_since: Option<Timestamp>,
}

/// Returns true if the region of `group` should reconcile a tenant cluster. Deletions, migrations and restores replace
/// or retire its key space, so they run in the management group.
fn belongs_in_region(cache: &ManagementCache, key: &ObjectRef, group: &StoreGroup) -> bool {
    let Some((cached, TenantStore { spec: store, .. })) = cache.placed(key) else {
        return false;
    };

    let status = &cached.object.status;
    let host = cache.clusters.get_by_name(&store.cluster);
    // A region gives no intents to hosts elsewhere, so it could neither drain nor stop one.
    let second = store.epochs.second();
    let second_region = second.and_then(|second| cache.region_of_cluster(&second.cluster));
    !is_external(&cached.object)
        && host.is_some_and(|host| host.object.status.has_report())
        && cache.region_of_cluster(&store.cluster) == Some(group.spec.region.as_str())
        && second_region.is_none_or(|region| region == group.spec.region)
        && project_of(cache, key).is_some_and(|project| may_use(cache, project, group))
        && status.store.region == group.spec.region
        && status.store.migration.is_none()
        && store.migration.is_none()
        && store.staging.is_none()
        && status.restore.as_ref().is_none_or(|restore| !restore.is_active())
}

/// Returns the plan that begins, recalls or ends a delegation, or that shows a change of its state in the tenant
/// cluster. Returns `None` if there is nothing to write.
fn plan_change(cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Option<Plan<Step>> {
    let store = cache.stores.get(key)?;
    let current = store.object.spec.delegation;
    let group_id = current.map_or(store.object.spec.group_id(), |current| current.group);

    let record = cache.registries.get_by_name(&group_id.to_string());
    let registry = record.map(|record| &record.object.spec);
    let group = cache.groups.by_id(group_id).map(|group| group.object.as_ref());
    let cut_off_since = group.and_then(|group| group.status.cut_off_since);
    let is_reachable = cut_off_since.is_none() && !cache.groups.is_down(group_id);

    let is_held_back = store.object.spec.undelegated_until > Some(now);
    let belongs = || !is_held_back && group.is_some_and(|group| belongs_in_region(cache, key, group));
    let (delegation, reason) = match (current, registry) {
        (Some(held), _) if registry.is_none_or(|registry| registry.generation != held.generation) => {
            (None, "the registry of its region is void")
        }
        (Some(held), _) if held.recalled_at.is_none() && !belongs() => {
            let recalled = Delegation {
                recalled_at: Some(now),
                ..held
            };
            (Some(recalled), "take it back from its region")
        }
        (None, Some(registry))
            if registry.holder != 0 && is_reachable && belongs() && !cache.node_kinds.is_in_transit(key) =>
        {
            let new = Delegation {
                group: group_id,
                generation: registry.generation,
                since: now,
                recalled_at: None,
            };
            (Some(new), "hand it to its region")
        }
        _ => (current, "its region has lost or regained contact"),
    };

    // A partition affects only a tenant cluster that is delegated.
    let cut_off_since = cut_off_since.filter(|_| delegation.is_some());
    let tenant = cache.tenants.get(key);
    let shown = tenant.map(|tenant| &tenant.object.status.store);
    let is_shown = shown.is_none_or(|shown| shown.delegation == delegation && shown.cut_off_since == cut_off_since);
    if (delegation == current && is_shown) || cache.tenants.is_unreadable(key) {
        return None;
    }

    let step = Step {
        key: key.clone(),
        tenant: tenant.cloned(),
        store: store.clone(),
        generation: Op::Require {
            key: ObjectRef::cluster_scoped(group_id.to_string()).key(REGIONAL_REGISTRIES),
            revision: record.map_or(0, |record| record.revision),
        },
        delegation,
        cut_off_since,
    };
    Some(Plan::one(reason, step))
}

/// Withdraws what the copy of a status claims about a tenant cluster whose region is cut off. The sync replaces the
/// copy when the region returns.
fn mark_unknown(tenant: &mut VirtualClusterInstance, since: Timestamp, now: Timestamp) {
    let status = &mut tenant.status;
    let region = &status.store.region;
    let message = format!(
        "region {region} has been cut off since {since}, and may still run this tenant cluster; if the region is gone, \
         run `hanse region replace {region}`"
    );

    for kind in [READY, ONLINE, SUMMARY] {
        let condition = Condition::unknown(kind, REGION_CUT_OFF, &message);
        status.conditions.set(condition, tenant.metadata.generation, now);
    }
    status.phase = Phase::Unknown;
    status.online = false;
    status.reason = REGION_CUT_OFF.to_owned();
    status.message = message;
}

/// Returns the warning for a tenant cluster whose region was cut off during a take-back or a handover. The former also
/// becomes the message in its status.
fn report_cut_off(tenant: &mut VirtualClusterInstance) -> Option<Notice> {
    let status = &mut tenant.status;
    if status.store.delegation.is_some_and(|held| held.recalled_at.is_some()) {
        let region = &status.store.region;
        let message = format!("waiting for region {region}; if it is gone, run `hanse region replace {region}`");
        let notice = Notice::warning(REGION_CUT_OFF, &message);
        status.message = message;
        return Some(notice);
    }
    if status.store.autonomous {
        return None;
    }

    let message = "its region was cut off before it confirmed the handover; until the region is connected again, the \
                   tenant cluster may be unreachable, and may not wake, fail over or get nodes";
    Some(Notice::warning("HandoverInterrupted", message))
}

#[async_trait]
impl Reconciler for Delegations {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "delegations";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        if cache.registries.objects().next().is_none() {
            return Vec::new();
        }

        match change {
            Change::Tenant(key) | Change::Store(key, _) => vec![key.clone()],
            Change::Cluster(name) => cache.hosted_by(name).map(|(key, _)| key.clone()).collect(),
            Change::Project(name) => {
                let project = cache.projects.get_by_name(name);
                if !project.is_some_and(|project| project.object.spec.residency.is_bound()) {
                    return Vec::new();
                }
                cache.stores.refs_in(&project_namespace(name)).cloned().collect()
            }
            Change::StoreGroups => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let groups = cache.registries.objects().map(|record| record.spec.group);
        groups.flat_map(|id| cache.groups.tenants.get(&id).to_vec()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let until = cache.stores.object(key).and_then(|store| store.spec.undelegated_until);
        plan_change(cache, key, now).unwrap_or(Plan::converged().with_requeue(until.filter(|until| *until > now)))
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let mut store = step.store.object.as_ref().clone();
        let previous = std::mem::replace(&mut store.spec.delegation, step.delegation);
        // This controller ends a delegation only if its generation is void.
        let is_void = previous.is_some() && step.delegation.is_none();

        let mut notices = Vec::new();
        if is_void {
            // The region may have moved it to another host unobserved.
            store.spec.epochs.advance_after_loss(ctx.clock.wall());
            let message = "after a write-off, repair, recovery or restore, its service account tokens and client \
                certificates are revoked; create new ones, and check its node providers for machines without a claim";
            notices.push(Notice::warning("RegionalStateLost", message));
        }
        let mut ops = vec![
            step.generation.clone(),
            Op::put(key_of(&store), &store, Some(step.store.revision))?,
        ];

        let key = step.key.key(VIRTUAL_CLUSTER_INSTANCES);
        if let Some(cached) = &step.tenant {
            let mut tenant = cached.object.as_ref().clone();
            tenant.status.store.delegation = step.delegation;
            tenant.status.store.cut_off_since = step.cut_off_since;
            if previous != step.delegation {
                tenant.status.store.autonomous = false;
            }

            if is_void {
                tenant.status.requests.settle();

                // The region may have recorded holders, and missed cut-offs.
                let reason = "its region was written off, or the installation was recovered or restored";
                let cut_off = CredentialsChange::cut_off(ctx.clock.wall(), reason);
                tenant.status.issued_credentials.apply(&cut_off);

                // The region may have seen it in use until now, so its limits on inactivity start again.
                let activity = TenantRequest::Activity {
                    time: ctx.clock.wall(),
                    info: None,
                };
                home::carry_out(&mut tenant, &activity);
            }
            if let Some(since) = step.cut_off_since {
                mark_unknown(&mut tenant, since, ctx.clock.wall());
                notices.extend(report_cut_off(&mut tenant));
            }

            ops.extend(ctx.update_ops(key, &tenant, cached.revision, &notices).await?);
        } else {
            ops.push(Op::Require { key, revision: 0 });
        }

        ctx.commit(ops).await
    }
}
