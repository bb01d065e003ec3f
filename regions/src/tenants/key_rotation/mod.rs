//! The `key_rotation` controller: replaces a tenant's CA, its key for service account tokens, and the key with which it
//! encrypts Secrets (docs/design/keys.md#the-keys-of-tenants).
//!
//! **Flow.** New keys are first only trusted, and then also sign and encrypt. The agents of all hosts confirm each of
//! these steps. The controller then rewrites the stored Secrets, and deletes the previous encryption key. It retires
//! the previous CA and signing key once the primary's agent has renewed what they signed. `planner` decides, and
//! `steps` commits.
//!
//! The management group writes the keys. The registry that runs the tenant records the confirmations, so a regional
//! tenant stays with its region throughout.
//!
//! **Guarantees.** An encryption key is deleted only after a complete pass that began when no API server could write
//! with it. A sleeping tenant stays asleep: a new host epoch takes the place of the confirmation. The keys do not
//! change while a snapshot is being restored. New keys that are compromised before they sign never do. If they
//! already sign, another rotation follows, and both share one deadline.
//!
//! **Assumptions.** An agent confirms keys only when every API server on its host has them. A `RevokedKey` is written
//! after its server has stopped receiving the log, and is never deleted.

mod planner;
mod status;
mod steps;
#[cfg(test)]
mod tests;

pub(crate) use status::observe;
pub(crate) use steps::{first_credentials, first_key, read_revocations};

use self::planner::{Action, Decision, Subject};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::{RevokedKeySpec, TenantStore, TenantStoreSpec};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::encryption::PROVIDER_CONFIG_FLAG;
use hanse_api::tenants::rotation::{RevocationCount, Revocations};
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL,
};

use crate::cache::{Change, ManagementCache};
use std::time::Duration;

/// Reconciler of the keys of all tenants.
#[derive(Debug)]
pub struct KeyRotation;

/// A change of one `TenantStore`.
#[derive(Debug)]
pub struct Step {
    key: ObjectRef,
    store: CachedObject<TenantStore>,
    /// Revision of the tenant cluster that the plan is based on.
    tenant_revision: i64,
    action: Action,
}

#[async_trait]
impl Reconciler for KeyRotation {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "key_rotation";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    // A rotation makes progress in many runs in a row, and a compromise must not wait behind their backoff.
    const MAX_HOT_LOOP_DELAY: Duration = Duration::from_millis(500);

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Tenant(key) | Change::Store(key, _) => vec![key.clone()],
            Change::StoreGroups => self.keys(cache),
            Change::Server(hash) if cache.revoked_keys.get_by_name(hash).is_some() => self.keys(cache),
            Change::Cluster(cluster) if agent_revocations(cache, cluster).total > 0 => {
                let stores = cache.stores.iter();
                let held = stores.filter(|(_, store)| store.object.spec.key_holders().any(|it| it.cluster == *cluster));
                let affected = held.chain(cache.hosted_by(cluster));
                affected.map(|(key, _)| key.clone()).collect()
            }
            Change::Cluster(cluster) => cache.hosted_by(cluster).map(|(key, _)| key.clone()).collect(),
            Change::Observation(cluster) => {
                let active = cache.active_on(cluster).chain(cache.second_on(cluster));
                let waiting = active.filter(|(_, store)| store.object.spec.keys.rotation.is_some());
                waiting.map(|(key, _)| key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.stores.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        // An external or adopted tenant cluster has keys of its own.
        let Some((cached, store)) = cache.placed(key).filter(|(tenant, _)| !has_own_keys(&tenant.object)) else {
            return Plan::converged();
        };
        let tenant = cached.object.as_ref();
        let store = &store.spec;
        let second = store.epochs.second();

        let subject = Subject {
            store,
            status: &tenant.status,
            report: cache.report_of(store, &store.cluster),
            second_report: second.and_then(|second| cache.report_of(store, &second.cluster)),
            revocations: writes_keys(cache).then(|| revocations(cache, tenant, store)),
            is_home: cache.reconciles(key),
            is_available: has_reported(cache, &store.cluster) && !cache.groups.is_down(store.group_id()),
            can_encrypt: can_encrypt(cache, tenant, &store.cluster),
            tenants_on_host: cache.tenants_on(&store.cluster),
        };
        match planner::decide(&subject, now) {
            Decision::Idle => Plan::converged(),
            Decision::WaitUntil(time) => Plan::requeue(time),
            Decision::Act(reason, action) => one(cache, key, reason, action),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        Box::pin(steps::execute(ctx, step)).await
    }

    fn on_give_up(&self, cache: &ManagementCache, key: &ObjectRef, _now: Timestamp, failure: &str) -> Plan<Step> {
        if !writes_keys(cache) {
            return Plan::converged();
        }
        let report = Action::Report(failure.to_owned());
        one(cache, key, "its rotation keeps failing", report)
    }
}

/// Returns true in the management group. Keys in a region alone could be lost with it, while a learner has the Secrets.
const fn writes_keys(cache: &ManagementCache) -> bool {
    cache.registry.is_none()
}

fn one(cache: &ManagementCache, key: &ObjectRef, reason: &'static str, action: Action) -> Plan<Step> {
    let Some(store) = cache.stores.get(key) else {
        return Plan::converged();
    };
    let Some(tenant) = cache.tenants.get(key) else {
        return Plan::converged();
    };

    let step = Step {
        key: key.clone(),
        store: store.clone(),
        tenant_revision: tenant.revision,
        action,
    };
    Plan::one(reason, step)
}

/// Returns the number of times that the agent of `cluster` was revoked.
fn agent_revocations(cache: &ManagementCache, cluster: &str) -> RevocationCount {
    let key = cache.agent_keys.get_by_name(cluster);
    key.map(|key| key.object.spec.revocation_count()).unwrap_or_default()
}

fn revocations(cache: &ManagementCache, tenant: &VirtualClusterInstance, store: &TenantStoreSpec) -> Revocations {
    let holders = store.key_holders().map(|it| it.cluster.as_str());
    let hosts = holders.chain(store.hosts().map(|host| host.cluster));
    let hosts = hosts.filter(|cluster| *cluster == store.cluster || !is_planted(Bug::UnrotatedStandbyKeys));
    let agents = hosts.map(|cluster| (cluster.to_owned(), agent_revocations(cache, cluster)));
    Revocations {
        agents: agents.collect(),
        servers: RevokedKeySpec::count(cache.revoked_keys.iter().map(|(_, key)| &key.object.spec)),
        reported: tenant.status.requested_credentials.compromised,
    }
}

fn has_reported(cache: &ManagementCache, cluster: &str) -> bool {
    let host = cache.clusters.get_by_name(cluster);
    host.is_some_and(|host| host.object.status.has_report())
}

/// Returns true if `tenant` can get its first encryption key on `cluster`.
pub(crate) fn can_encrypt(cache: &ManagementCache, tenant: &VirtualClusterInstance, cluster: &str) -> bool {
    let values = &definition(tenant).helm_release.values;
    let has_own = tenant.status.helm.is_some() && values.contains(PROVIDER_CONFIG_FLAG);
    has_reported(cache, cluster) && !has_own_keys(tenant) && !tenant.status.has_state_in_cluster() && !has_own
}
