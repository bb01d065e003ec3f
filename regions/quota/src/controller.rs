//! The `quota` controller: keeps the account of every tenant with a compute quota close to its real usage.
//!
//! Safety does not depend on it. Without it, freed quota and unused reservations only stay unavailable.

use crate::changes::{RESERVATION_TTL, outdated};
use crate::count::{UNFENCED, count};
use crate::ledger::{TenantPolicy, decode_account, decode_quotas, decode_tenant_id};
use async_trait::async_trait;
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use hanse_api::Timestamp;
use hanse_api::kinds::{KindName, PROJECTS, QUOTA_ACCOUNTS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::quota::Account;
use hanse_controller::{
    Cache, ObjectRef, Plan, RawObject, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, reflector,
};
use hanse_runtime::clock::{Clock, SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_state::Store;
use hanse_state::objects::{ObjectError, Objects};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;

/// Timeout for counting one tenant.
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of key spaces that are read at once after their watches were interrupted.
const MAX_READERS: usize = 2;

/// What the `quota` controller knows. Its changes are the tenant clusters that they affect.
#[derive(Debug, Default)]
pub struct QuotaCache {
    /// Names that compute quotas limit, by the project's namespace.
    projects: BTreeMap<String, BTreeSet<String>>,
    policies: BTreeMap<ObjectRef, TenantPolicy>,
    /// IDs of the key spaces.
    stores: BTreeMap<ObjectRef, String>,
    accounts: BTreeMap<ObjectRef, Account>,
    /// Fences of the accounts that no longer match their key spaces.
    outdated: BTreeMap<ObjectRef, i64>,
}

/// Sets or removes an entry, and returns true if that changed it.
fn set<K: Ord + Clone, V: PartialEq>(map: &mut BTreeMap<K, V>, key: &K, value: Option<V>) -> bool {
    let is_changed = map.get(key) != value.as_ref();
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
    is_changed
}

impl QuotaCache {
    /// Records an object, or its deletion if there is no `value`.
    fn apply(&mut self, kind: KindName, key: &ObjectRef, value: Option<&[u8]>) -> Vec<ObjectRef> {
        if kind == PROJECTS {
            let names = value
                .and_then(decode_quotas)
                .map(|quotas| quotas.compute_limits().names());
            let first = ObjectRef::new(project_namespace(&key.name), "");
            if !set(
                &mut self.projects,
                &first.namespace,
                names.filter(|names| !names.is_empty()),
            ) {
                return Vec::new();
            }
            let tenants = self.stores.range(first.clone()..).map(|(tenant, _)| tenant);
            return tenants
                .take_while(|tenant| tenant.namespace == first.namespace)
                .cloned()
                .collect();
        }
        let is_changed = if kind == TENANT_STORES {
            set(&mut self.stores, key, value.and_then(decode_tenant_id))
        } else if kind == QUOTA_ACCOUNTS {
            let account = value.map(decode_account);
            if self.outdated.get(key) != account.as_ref().map(|account| &account.fence) {
                self.outdated.remove(key);
            }
            set(&mut self.accounts, key, account)
        } else {
            set(&mut self.policies, key, value.map(TenantPolicy::decode))
        };
        Vec::from_iter(is_changed.then(|| key.clone()))
    }

    /// Returns the names that must be counted for a tenant.
    fn limited(&self, key: &ObjectRef) -> BTreeSet<&String> {
        let shared = self.projects.get(&key.namespace).into_iter().flatten();
        let own = self
            .policies
            .get(key)
            .into_iter()
            .flat_map(|policy| policy.limits.keys());
        shared.chain(own).filter(|_| self.stores.contains_key(key)).collect()
    }

    fn tenants(&self) -> Vec<ObjectRef> {
        let all: BTreeSet<&ObjectRef> = self.stores.keys().chain(self.accounts.keys()).collect();
        all.into_iter().cloned().collect()
    }
}

impl Cache for QuotaCache {
    type Change = ObjectRef;

    fn kinds(&self) -> Vec<KindName> {
        vec![PROJECTS, VIRTUAL_CLUSTER_INSTANCES, TENANT_STORES, QUOTA_ACCOUNTS]
    }

    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<ObjectRef> {
        let mut changes = self.tenants();
        let outdated = std::mem::take(self).outdated;
        for (kind, object) in objects {
            self.apply(*kind, &object.object_ref, Some(&object.value[..]));
        }
        let has_account = |(key, _): &(ObjectRef, i64)| self.accounts.contains_key(key);
        self.outdated = outdated.into_iter().filter(has_account).collect();
        changes.extend(self.tenants());
        changes
    }

    fn on_put(&mut self, kind: KindName, object: &RawObject) -> Vec<ObjectRef> {
        self.apply(kind, &object.object_ref, Some(&object.value[..]))
    }

    fn on_delete(&mut self, kind: KindName, object: &RawObject) -> Vec<ObjectRef> {
        self.apply(kind, &object.object_ref, None)
    }
}

/// Keeps the cache of a [`QuotaController`] current. It never completes; drop the future to stop it.
pub async fn follow(
    cache: &SharedCache<QuotaCache>,
    objects: &Objects,
    tenants: &dyn Store,
    clock: &SharedClock,
    rng: &SharedRng,
) {
    tokio::select! {
        // Subscribe to the cache before the reflector fills it.
        biased;
        () = watch_key_spaces(cache, tenants, clock.as_ref()) => {}
        never = reflector::run(cache, objects, clock, rng) => match never {},
    }
}

/// Watches the key space of every account, and marks the account in the cache when it is out of date.
async fn watch_key_spaces(cache: &SharedCache<QuotaCache>, tenants: &dyn Store, clock: &dyn Clock) {
    let readers = &Semaphore::new(MAX_READERS);
    let mut changes = cache.subscribe();
    let mut watched: BTreeMap<ObjectRef, (i64, AbortHandle)> = BTreeMap::new();
    let mut watches = FuturesUnordered::new();
    let mut changed = cache.read(QuotaCache::tenants);
    loop {
        for key in std::mem::take(&mut changed) {
            let account = cache.read(|cache| cache.accounts.get(&key).cloned());
            if watched.get(&key).map(|(fence, _)| *fence) == account.as_ref().map(|account| account.fence) {
                continue;
            }
            if let Some((_, watch)) = watched.remove(&key) {
                watch.abort();
            }
            let Some(account) = account else { continue };
            let (tenant, fence) = (key.clone(), account.fence);
            let (watch, handle) = abortable(async move {
                outdated(tenants, clock, readers, &account).await;
                (tenant, fence)
            });
            watched.insert(key, (fence, handle));
            watches.push(watch);
        }
        tokio::select! {
            Some(ended) = watches.next(), if !watches.is_empty() => {
                if let Ok((key, fence)) = ended {
                    cache.update(|cache| {
                        if cache.accounts.contains_key(&key) {
                            cache.outdated.insert(key.clone(), fence);
                        }
                        vec![key]
                    });
                }
            }
            change = changes.recv() => match change {
                Ok(key) => changed.push(key),
                Err(RecvError::Lagged(_)) => {
                    changed = cache.read(QuotaCache::tenants);
                    changed.extend(watched.keys().cloned());
                }
                Err(RecvError::Closed) => return,
            },
        }
    }
}

/// Reconciler that counts the usage of tenant clusters. Its cache needs [`follow`].
#[derive(Debug)]
pub struct QuotaController;

#[async_trait]
impl Reconciler for QuotaController {
    type Cache = QuotaCache;
    type Key = ObjectRef;
    /// The tenant cluster to count.
    type Step = ObjectRef;

    const NAME: &'static str = "quota";

    fn affected_keys(&self, _cache: &QuotaCache, change: &ObjectRef) -> Vec<ObjectRef> {
        vec![change.clone()]
    }

    fn keys(&self, cache: &QuotaCache) -> Vec<ObjectRef> {
        cache.tenants()
    }

    fn plan(&self, cache: &QuotaCache, key: &ObjectRef, now: Timestamp) -> Plan<ObjectRef> {
        let limited = cache.limited(key);
        let reason = match cache.accounts.get(key) {
            None if limited.is_empty() => return Plan::converged(),
            None => "the tenant is not counted yet",
            Some(_) if limited.is_empty() => "the tenant or its quota is gone",
            Some(account) if account.fence == UNFENCED => "the tenant was restored",
            Some(account) if !account.counted.keys().eq(limited.iter().copied()) => "the quota limits other names",
            Some(account) if cache.stores.get(key) != Some(&account.tenant) => "the tenant was replaced",
            Some(account) if cache.policies.get(key).is_some_and(|p| p.owner != account.owner) => "the owner changed",
            Some(account) if cache.outdated.get(key) == Some(&account.fence) => "the tenant's usage changed",
            Some(account) => match account.reserved_since.map(|since| since.plus(RESERVATION_TTL)) {
                Some(expiry) if expiry <= now => "reservations expired",
                expiry => return Plan::converged().with_requeue(expiry),
            },
        };
        Plan::one(reason, key.clone())
    }

    async fn step(&self, ctx: &StepCtx, tenant: &ObjectRef) -> Result<StepOutcome, StepError> {
        let counting = count(&ctx.objects, ctx.tenants.as_ref(), &tenant.namespace, &tenant.name);
        let count = match timeout(ctx.clock.as_ref(), COUNT_TIMEOUT, counting).await {
            Ok(Ok(count)) => count,
            Ok(Err(ObjectError::Rejected(status))) => return Err(StepError::Rejected(status)),
            Ok(Err(error)) => return Err(StepError::Management(error)),
            Err(_) => return Err(StepError::Timeout("counting a tenant's usage")),
        };
        let outcome = ctx.commit(count.ops.clone()).await?;
        count
            .finish(ctx.tenants.as_ref())
            .await
            .map_err(StepError::TenantStore)?;
        Ok(outcome)
    }
}
