//! The `quota` controller: keeps the account of every tenant with a compute quota close to its real usage.
//!
//! Safety does not depend on it. Without it, freed quota and unused reservations only stay unavailable.

mod allowances;

use crate::changes::{RESERVATION_TTL, outdated};
use crate::count::{UNFENCED, count};
use crate::holders::TenantPolicy;
use async_trait::async_trait;
use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::quota::{Account, QuotaAccount};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::delegation::{Delegation, is_reconciled_by};
use hanse_api::kinds::{
    ALLOTMENTS, ALLOWANCE_REPORTS, PROJECTS, QUOTA_ACCOUNTS, REGIONAL_REGISTRIES, REGISTRY_HEARTBEATS, SPACE_INSTANCES,
    TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::{Clock, timeout};
use hanse_controller::{
    Cache, Delta, Handlers, KindCache, Manager, NoCache, ObjectRef, Plan, Reconciler, SharedCache, StepCtx, StepError,
    StepOutcome, TENANT_RESYNC_INTERVAL,
};
use hanse_ledger::allowances::{AllowanceCache, registry_of};
use hanse_ledger::{GuardSweep, Table};
use hanse_state::KeySpaces;
use hanse_state::objects::ObjectError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Timeout for counting one tenant.
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of key spaces that are read at once after their watches were interrupted.
const MAX_READERS: usize = 2;
/// Maximum number of tenants of one store group that are counted at once.
const MAX_COUNTS: usize = 8;

/// What the controllers know. Its changes are the tenant clusters that they affect, or a namespace with an empty name.
#[derive(Debug, Default)]
struct QuotaCache {
    /// Names that the compute quotas of each project limit.
    projects: KindCache<BTreeSet<String>>,
    policies: KindCache<TenantPolicy>,
    /// IDs of the key spaces.
    stores: KindCache<String>,
    /// IDs of their store groups, and their delegations.
    groups: KindCache<(u32, Option<Delegation>)>,
    /// Whether each tenant cluster sleeps, the time of its last wake, and its template.
    activity: KindCache<(bool, Option<Timestamp>, Option<String>)>,
    allowances: AllowanceCache,
    accounts: KindCache<Account>,
    /// Fences of the accounts that no longer match their key spaces.
    outdated: BTreeMap<ObjectRef, i64>,
}

impl QuotaCache {
    fn apply_project(&mut self, delta: &Delta) -> Vec<ObjectRef> {
        let names = |project: &Project| project.spec.quotas.compute_limits().names();
        let is_changed = self.projects.summarize(delta, names);
        let namespace = project_namespace(&delta.key.name);
        let tenants = self.stores.refs_in(&namespace).filter(|_| is_changed).cloned();
        tenants.chain([ObjectRef::new(namespace.clone(), "")]).collect()
    }

    fn apply_instance(&mut self, delta: &Delta) -> Option<ObjectRef> {
        let is_changed = self.activity.summarize(delta, |vci: &VirtualClusterInstance| {
            let woken = vci.status.sleep.last_wake.as_ref().map(|wake| wake.time);
            let template = vci.spec.template_ref.as_ref().map(|template| template.name.clone());
            (vci.status.is_asleep(), woken, template)
        });
        (self.policies.summarize(delta, TenantPolicy::of) || is_changed).then(|| delta.key.clone())
    }

    fn apply_allowance(&mut self, delta: &Delta) -> Vec<ObjectRef> {
        self.allowances.apply(delta);
        if delta.kind == REGIONAL_REGISTRIES {
            self.namespaces()
        } else {
            vec![ObjectRef::new(delta.key.namespace.clone(), "")]
        }
    }

    /// Returns a change for each namespace that has tenants or allowances.
    fn namespaces(&self) -> Vec<ObjectRef> {
        let mut all = BTreeSet::from_iter(self.stores.iter().map(|(key, _)| key.namespace.clone()));
        all.extend(
            allowances::CLASSES
                .map(|class| self.allowances.namespaces(class))
                .concat(),
        );
        all.into_iter().map(|namespace| ObjectRef::new(namespace, "")).collect()
    }

    fn is_counted_by(&self, registry: Option<u32>, key: &ObjectRef) -> bool {
        is_reconciled_by(self.groups.object(key).and_then(|group| group.1), registry)
    }

    fn apply_account(&mut self, delta: &Delta) -> Option<ObjectRef> {
        let key = &delta.key;
        let spec = |account: &QuotaAccount| account.spec.clone();
        let is_changed = self.accounts.summarize(delta, spec);
        if self.outdated.get(key) != self.accounts.object(key).map(|account| &account.fence) {
            self.outdated.remove(key);
        }
        is_changed.then(|| key.clone())
    }

    /// Returns the names that must be counted for a tenant.
    fn limited(&self, key: &ObjectRef) -> BTreeSet<&String> {
        if self.stores.get(key).is_none() {
            return BTreeSet::new();
        }

        let project = ObjectRef::cluster_scoped(project_of_namespace(&key.namespace).unwrap_or_default());
        let mut names = BTreeSet::from_iter(self.projects.object(&project).into_iter().flatten());
        if let Some(policy) = self.policies.object(key) {
            names.extend(policy.limits.keys());
        }

        // A project that cannot be decoded has not lost its quotas.
        if self.projects.is_unreadable(&project)
            && let Some(account) = self.accounts.object(key)
        {
            names.extend(account.counted.keys());
        }
        names
    }

    fn tenants(&self) -> Vec<ObjectRef> {
        [self.stores.object_refs(), self.accounts.object_refs()].concat()
    }
}

impl Cache for QuotaCache {
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .on(PROJECTS, Self::apply_project)
            .on(QUOTA_ACCOUNTS, Self::apply_account)
            .on(VIRTUAL_CLUSTER_INSTANCES, Self::apply_instance)
            .on(SPACE_INSTANCES, |_, delta| {
                [ObjectRef::new(delta.key.namespace.clone(), "")]
            })
            .on(ALLOTMENTS, Self::apply_allowance)
            .on(ALLOWANCE_REPORTS, Self::apply_allowance)
            .on(REGISTRY_HEARTBEATS, |c, delta| {
                c.allowances.apply(delta);
                None
            })
            .on(REGIONAL_REGISTRIES, Self::apply_allowance)
            .on(TENANT_STORES, |c, delta| {
                let group = |store: &TenantStore| (store.spec.group_id(), store.spec.delegation);
                let has_moved = c.groups.summarize(delta, group);
                let id = |store: &TenantStore| store.spec.tenant.clone();
                (c.stores.summarize(delta, id) || has_moved).then(|| delta.key.clone())
            })
    }

    fn inherit(&mut self, old: &mut Self) {
        self.outdated = std::mem::take(&mut old.outdated);
        self.outdated.retain(|key, _| self.accounts.exists(key));
    }
}

/// Registers the controllers, and the watches that tell when to count.
pub fn register(manager: &mut Manager) {
    let cache = manager.cache(QuotaCache::default());
    let no_cache = manager.cache(NoCache);
    manager.on_fleet_lease(move |tenure| {
        let registry = registry_of(&tenure.ctx.objects);
        tenure.run(
            &cache,
            QuotaController {
                turns: Table::default(),
                registry,
            },
        );
        tenure.run(&cache, allowances::AllowanceController(registry));
        tenure.run(&no_cache, GuardSweep);
        let cache = Arc::clone(&cache);
        let ctx = tenure.ctx.clone();
        let cancel = tenure.cancel.clone();
        tenure.spawn("quota watches", async move {
            let watches = watch_key_spaces(&cache, registry, ctx.tenants.as_ref(), ctx.clock.as_ref());
            cancel.run_until_cancelled(watches).await;
        });
    });
}

/// Watches the key space of every account, and marks the account in the cache when it is out of date.
async fn watch_key_spaces(
    cache: &Arc<SharedCache<QuotaCache>>,
    registry: Option<u32>,
    tenants: &dyn KeySpaces,
    clock: &dyn Clock,
) {
    let readers = &Semaphore::new(MAX_READERS);
    let mut changes = cache.subscribe();
    let mut watched: BTreeMap<ObjectRef, (i64, AbortHandle)> = BTreeMap::new();
    let mut watches = FuturesUnordered::new();
    let mut changed = cache.read(QuotaCache::tenants);

    loop {
        for key in std::mem::take(&mut changed) {
            let account = cache.read(|cache| cache.accounts.object(&key).cloned());
            let account = account.filter(|_| cache.read(|cache| cache.is_counted_by(registry, &key)));
            if watched.get(&key).map(|(fence, _)| *fence) == account.as_ref().map(|account| account.fence) {
                continue;
            }

            if let Some((_, watch)) = watched.remove(&key) {
                watch.abort();
            }

            let Some(account) = account else { continue };
            let tenant = key.clone();
            let fence = account.fence;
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
                        if cache.accounts.exists(&key) {
                            cache.outdated.insert(key.clone(), fence);
                        }
                        vec![key]
                    });
                }
            }
            change = changes.recv() => match change {
                Some(key) => changed.push(key),
                None => {
                    changed = cache.read(QuotaCache::tenants);
                    changed.extend(watched.keys().cloned());
                }
            },
        }
    }
}

/// Reconciler that counts the usage of the tenant clusters of one registry.
struct QuotaController {
    /// By store group.
    turns: Table<Turns>,
    /// The store group of a regional registry.
    registry: Option<u32>,
}

/// The count of one tenant cluster.
#[derive(Debug)]
struct CountStep {
    tenant: ObjectRef,
    /// ID of its store group.
    group: u32,
}

/// Limits the counts in one store group, so that a group without quorum delays no other.
struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(MAX_COUNTS))
    }
}

#[async_trait]
impl Reconciler for QuotaController {
    type Cache = QuotaCache;
    type Key = ObjectRef;
    type Step = CountStep;

    const NAME: &'static str = "quota";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    /// Nearly all steps only wait for their turn.
    const CONCURRENCY: usize = 1 << 16;

    fn affected_keys(&self, _cache: &QuotaCache, change: &ObjectRef) -> Vec<ObjectRef> {
        vec![change.clone()]
    }

    fn keys(&self, cache: &QuotaCache) -> Vec<ObjectRef> {
        cache.tenants()
    }

    fn plan(&self, cache: &QuotaCache, key: &ObjectRef, now: Timestamp) -> Plan<Self::Step> {
        let limited = cache.limited(key);
        let reason = match cache.accounts.object(key) {
            _ if !cache.is_counted_by(self.registry, key) => return Plan::converged(),
            None if cache.accounts.is_unreadable(key) => "the account cannot be decoded",
            None if limited.is_empty() => return Plan::converged(),
            None => "the tenant is not counted yet",
            Some(_) if limited.is_empty() => "the tenant or its quota is gone",
            Some(account) if account.fence == UNFENCED => "the tenant was restored",
            Some(account) if !account.counted.keys().eq(limited.iter().copied()) => "the quota limits other names",
            Some(account) if cache.stores.object(key) != Some(&account.tenant) => "the tenant was replaced",
            Some(account) if cache.policies.object(key).is_some_and(|p| p.owner != account.owner) => {
                "the owner changed"
            }
            Some(account) if cache.outdated.get(key) == Some(&account.fence) => "the tenant's usage changed",
            Some(account) => match account.reserved_since.map(|since| since.plus(RESERVATION_TTL)) {
                Some(expiry) if expiry <= now => "reservations expired",
                expiry => return Plan::converged().with_requeue(expiry),
            },
        };

        let step = CountStep {
            tenant: key.clone(),
            group: cache.groups.object(key).map_or(0, |(id, _)| *id),
        };
        Plan::one(reason, step)
    }

    async fn step(&self, ctx: &StepCtx, step: &Self::Step) -> Result<StepOutcome, StepError> {
        let tenant = &step.tenant;
        let turns = self.turns.get(&step.group.to_string());
        let _turn = turns.0.acquire().await;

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
