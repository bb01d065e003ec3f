//! The `encryption` controller: replaces the key with which a tenant's API server encrypts Secrets, and gives tenants
//! that have none their first one (docs/design/keys.md).
//!
//! **Flow.** The new key first only decrypts, and then also encrypts. The agent confirms each of these steps. The
//! controller then rewrites the stored Secrets in batches, and deletes the previous key.
//!
//! The management group writes the keys. The registry that runs the tenant records the confirmations, so a regional
//! tenant stays with its region throughout.
//!
//! **Guarantees.** A key is deleted only after a complete pass that began when no API server could write with it. A
//! sleeping tenant stays asleep: a new host epoch takes the place of the confirmation. The keys do not change while a
//! snapshot is being restored.
//!
//! **Assumptions.** An agent confirms keys only when every API server of the tenant has them.

mod steps;
#[cfg(test)]
mod tests;

pub(crate) use steps::first_key;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::ApplyResult;
use hanse_api::fleet::{TenantStore, TenantStoreSpec};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::encryption::{EncryptionPhase, EncryptionState, EncryptionStatus, PROVIDER_CONFIG_FLAG};
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use std::time::Duration;

use crate::cache::{Change, ManagementCache};

/// Average time between two rotations on one host that no user of the tenant has requested, in milliseconds.
const TURN_MILLIS: u64 = 10_000;
/// Maximum number of such turns, so that every tenant has one within an hour.
const MAX_TURNS: usize = 360;

/// Reconciler of the encryption keys of all tenants.
#[derive(Debug)]
pub struct Encryption;

/// A change of one `TenantStore`.
#[derive(Debug)]
pub struct Step {
    key: ObjectRef,
    store: CachedObject<TenantStore>,
    action: Action,
}

#[derive(Debug)]
enum Action {
    /// Adds a key that only decrypts, for the request with this number.
    AddKey(u64),
    /// Records that the agent has confirmed the keys.
    Confirm,
    /// Confirms the keys of a tenant cluster that was asleep at this revision.
    ConfirmAsleep(i64),
    /// Enters the next phase, because the keys are confirmed.
    Advance,
    /// Rewrites one batch of Secrets. After the last one, deletes the previous key.
    Rewrite,
    /// Records why the other actions keep failing.
    Report(String),
}

#[async_trait]
impl Reconciler for Encryption {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "encryption";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        match change {
            Change::Tenant(key) | Change::Store(key, _) => vec![key.clone()],
            Change::StoreGroups => self.keys(cache),
            Change::Cluster(cluster) => cache.hosted_by(cluster).map(|(key, _)| key.clone()).collect(),
            Change::Observation(cluster) => {
                let is_rotating = |state: &EncryptionState| state.status.phase != EncryptionPhase::Encrypted;
                let active = cache.active_on(cluster);
                let waiting =
                    active.filter(|(_, store)| store.object.spec.encryption.as_deref().is_some_and(is_rotating));
                waiting.map(|(key, _)| key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        cache.stores.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some((cached, store)) = cache.placed(key).filter(|(_, store)| store.spec.staging.is_none()) else {
            return Plan::converged();
        };
        let tenant = cached.object.as_ref();
        let store = &store.spec;
        if !has_reported(cache, &store.cluster) || cache.groups.is_down(store.group_id()) {
            return Plan::converged();
        }

        let act = |reason, action| one(cache, key, reason, action);
        let state = store.encryption.as_deref();
        if let Some(state) = state.filter(|state| state.status.phase != EncryptionPhase::Encrypted) {
            if state.status.phase != EncryptionPhase::Rewriting && store.confirmed_keys != state.version {
                return plan_confirmation(cache, key, cached, store, state);
            }
            return match state.status.phase {
                _ if !writes_keys(cache) => Plan::converged(),
                EncryptionPhase::Rewriting => act("Secrets remain to be rewritten", Action::Rewrite),
                _ => act("its keys are confirmed", Action::Advance),
            };
        }
        if !writes_keys(cache) {
            return Plan::converged();
        }

        let handled = state.map_or(0, |state| state.status.request);
        let request = tenant.status.requested_key_rotation.max(handled);
        let needs_key = match state {
            Some(state) => state.exposed || request != handled,
            None => can_encrypt(cache, tenant, &store.cluster),
        };
        if !needs_key {
            return Plan::converged();
        }

        match time_until_turn(&store.tenant, cache.tenants_on(&store.cluster), now) {
            Some(wait) if request == handled => Plan::requeue(now.plus(wait)),
            _ => act("it needs a new key", Action::AddKey(request)),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        steps::execute(ctx, step).await
    }

    fn on_give_up(&self, cache: &ManagementCache, key: &ObjectRef, _now: Timestamp, failure: &str) -> Plan<Step> {
        if !writes_keys(cache) {
            return Plan::converged();
        }
        one(
            cache,
            key,
            "its rotation keeps failing",
            Action::Report(failure.to_owned()),
        )
    }
}

/// Returns true in the management group. Keys in a region alone could be lost with it, while a learner has the Secrets.
const fn writes_keys(cache: &ManagementCache) -> bool {
    cache.registry.is_none()
}

/// Plans to confirm the keys of `state`, if this registry runs the tenant and no API server can lack them.
fn plan_confirmation(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    store: &TenantStoreSpec,
    state: &EncryptionState,
) -> Plan<Step> {
    if !cache.reconciles(key) {
        return Plan::converged();
    }
    if report(cache, store).is_some_and(|report| report.digest == state.version) {
        return one(cache, key, "its API server has the keys", Action::Confirm);
    }

    // Only its agent can tell whether a vCluster has an encryption configuration of its own.
    let status = &tenant.object.status;
    let needs_agent = status.helm.is_some() && state.generation == 1;
    if status.sleep.is_stopped() && !needs_agent {
        return one(
            cache,
            key,
            "it has no API server",
            Action::ConfirmAsleep(tenant.revision),
        );
    }
    Plan::converged()
}

fn one(cache: &ManagementCache, key: &ObjectRef, reason: &'static str, action: Action) -> Plan<Step> {
    let store = cache.stores.get(key).cloned();
    let key = key.clone();
    store.map_or_else(Plan::converged, |store| Plan::one(reason, Step { key, store, action }))
}

/// Returns the time until the turn of `tenant` on a host with `count` tenants, or `None` during it. A rotation replaces
/// the control plane, and a host lacks the capacity to replace all of them at once.
fn time_until_turn(tenant: &str, count: usize, now: Timestamp) -> Option<Duration> {
    let turns = count.clamp(1, MAX_TURNS) as u64;
    let hash = tenant
        .bytes()
        .fold(0_u64, |hash, byte| hash.wrapping_mul(257).wrapping_add(byte.into()));
    let since = (now.as_millis().unsigned_abs() + hash % turns * TURN_MILLIS) % (turns * TURN_MILLIS);
    (since >= TURN_MILLIS).then(|| Duration::from_millis(turns * TURN_MILLIS - since))
}

fn has_reported(cache: &ManagementCache, cluster: &str) -> bool {
    let host = cache.clusters.get_by_name(cluster);
    host.is_some_and(|host| host.object.status.has_report())
}

/// Returns true if `tenant` can get its first key on `cluster`.
pub(crate) fn can_encrypt(cache: &ManagementCache, tenant: &VirtualClusterInstance, cluster: &str) -> bool {
    let values = &definition(tenant).helm_release.values;
    let has_own = tenant.status.helm.is_some() && values.contains(PROVIDER_CONFIG_FLAG);
    has_reported(cache, cluster) && !is_external(tenant) && !tenant.status.has_state_in_cluster() && !has_own
}

fn report<'a>(cache: &'a ManagementCache, store: &TenantStoreSpec) -> Option<&'a ApplyResult> {
    let report = cache
        .observations
        .get_by_name(&store.cluster)?
        .object
        .spec
        .tenant(&store.tenant)?;
    report
        .encryption
        .as_ref()
        .filter(|_| report.epoch == store.epochs.current())
}

/// Returns the `status.encryption` of a tenant cluster.
pub(crate) fn status(cache: &ManagementCache, store: &TenantStoreSpec) -> Option<Box<EncryptionStatus>> {
    let mut status = store.encryption.as_ref()?.status.clone();
    if let Some(report) = report(cache, store).filter(|report| !report.error.is_empty()) {
        status.message.clone_from(&report.error);
    }
    Some(Box::new(status))
}
