//! The `node_sweep` controller: compares each provider's inventory with the claims.
//!
//! A claim exists before its machine. A machine that was listed before the claims were read, and that has no claim, is
//! therefore an orphan. Likewise, a claim that was launched before the machines were listed, and that has no machine,
//! has lost it.
//!
//! A recovery breaks the first rule, because it loses the newest claims. Orphans are then only reported.
//!
//! Each registry finds the lost machines of its own claims. Only the management group releases orphans, after every
//! region has sent it the claims that existed when the machines were listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::delegation::{CUT_OFF_AFTER, HEARTBEAT_INTERVAL, HEARTBEATS_TO_CATCH_UP, RegistryHeartbeat};
use hanse_api::kinds::{NODE_CLAIMS, NODE_CREDENTIALS, NODE_ENVIRONMENTS, NODE_LOGS, NODE_PROVIDERS};
use hanse_api::meta::Object;
use hanse_api::nodes::claim::{LAUNCHED, Release};
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_base::clock::timeout;
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_providers::ProviderError;
use hanse_state::objects::{ObjectError, ObjectKey, Objects};
use serde_json::Value;

use super::catalog::{INVALID_CONFIGURATION, INVENTORY_READ};
use crate::cache::{Change, NodesCache};
use crate::provider_calls::attempt::{Call, Verb};
use crate::provider_calls::context::Tenure;
use crate::provider_calls::runner::{Job, Operations, Task};
use crate::release::{is_releasing, release_machine};
use crate::transaction::{self, Write};

/// Interval at which each inventory is read. It bounds the time until the loss of a spot machine is noticed.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which logs and credentials without an owner are deleted.
const LEFTOVER_INTERVAL: Duration = Duration::from_secs(3600);
/// Time limit for reading an inventory.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of orphans that one sweep releases.
const MAX_ORPHANS: usize = 100;
/// Number of objects per list page.
const PAGE_SIZE: i64 = 100;
/// The key for logs and credentials. It is not the name of a provider.
const LEFTOVERS: &str = "(leftovers)";

/// Keeps the machines whose claims a recovery or a write-off has lost, until an administrator decides.
///
/// # Errors
///
/// Returns an error if a provider cannot be decoded, or the store fails.
pub async fn keep_unclaimed_machines(objects: &Objects) -> Result<(), ObjectError> {
    // A provider with an invalid spec keeps its machines too.
    for mut provider in objects.api_of::<Object<Value, Value>>(&NODE_PROVIDERS).list().await? {
        hanse_api::json::merge(
            &mut provider.status,
            &serde_json::json!({ "keepsUnclaimedMachines": true }),
        );
        objects.commit(vec![provider.update()?]).await?;
    }
    Ok(())
}

/// Reconciler that finds machines without claims, and claims without machines. Its keys are the names of providers.
pub struct Sweep {
    pub(crate) tenure: Arc<Tenure>,
    pub(crate) operations: Operations,
}

/// A sweep of one provider, or of the leftovers.
#[derive(Debug)]
pub struct Step(Option<Inventory>);

#[derive(Debug)]
struct Inventory {
    provider: CachedObject<NodeProvider>,
    /// Its claims before the sweep, and whether this registry reconciles each.
    claims: Vec<(CachedObject<NodeClaim>, bool)>,
}

#[async_trait]
impl Reconciler for Sweep {
    type Cache = NodesCache;
    type Key = String;
    type Step = Step;

    const NAME: &'static str = "node_sweep";
    const RESYNC_INTERVAL: Duration = LEFTOVER_INTERVAL;

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<String> {
        match change {
            Change::Provider(name) => vec![name.clone()],
            // After a new list, this is the only sign of a provider that has not been swept yet.
            Change::All => {
                let is_new =
                    |p: &NodeProvider| cache.registry.is_some() || p.status.conditions.find(INVENTORY_READ).is_none();
                let new = cache.providers.iter().filter(|(_, cached)| is_new(&cached.object));
                new.map(|(key, _)| key.name.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<String> {
        let providers = cache.providers.iter().map(|(key, _)| key.name.clone());
        providers
            .chain(cache.registry.is_none().then(|| LEFTOVERS.to_owned()))
            .collect()
    }

    fn plan(&self, cache: &NodesCache, name: &String, now: Timestamp) -> Plan<Step> {
        cache.plan_if_settled(now, || {
            if name == LEFTOVERS {
                return Plan::one("look for leftovers", Step(None));
            }
            let Some(provider) = cache.providers.get_by_name(name).cloned() else {
                return Plan::converged();
            };
            let claims = cache.claims.iter().map(|(_, cached)| cached);
            let claims = claims.filter(|c| c.object.spec.provider_ref == *name);
            let claims = Vec::from_iter(claims.map(|c| (c.clone(), cache.reconciles_claim(&c.object))));
            if cache.registry.is_some() && claims.is_empty() {
                return Plan::requeue(now.plus(SWEEP_INTERVAL));
            }
            let step = Step(Some(Inventory { provider, claims }));
            Plan::one("read the inventory", step).with_requeue(Some(now.plus(SWEEP_INTERVAL)))
        })
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match &step.0 {
            Some(inventory) => self.sweep(ctx, inventory).await?,
            None => delete_leftovers(ctx).await?,
        }
        Ok(StepOutcome::Converged)
    }
}

impl Sweep {
    async fn sweep(&self, ctx: &StepCtx, Inventory { provider, claims }: &Inventory) -> Result<(), StepError> {
        let name = &provider.object.metadata.name;
        let listing = async { self.tenure.provider(name).await?.list().await };
        let listed = timeout(ctx.clock.as_ref(), LIST_TIMEOUT, listing).await;
        let listed = listed.unwrap_or_else(|elapsed| Err(ProviderError::Failed(elapsed.to_string())));

        let machines = listed.as_deref().unwrap_or_default();
        let mut unclaimed = BTreeSet::from_iter(machines.iter().map(|machine| machine.claim_uid.clone()));
        let mut lost = Vec::new();
        for (cached, is_own) in claims.iter().filter(|(cached, _)| may_have_machine(&cached.object)) {
            let claim = cached.object.as_ref();
            let is_running = claim.status.conditions.is_true(LAUNCHED) && !is_releasing(claim);
            if !unclaimed.remove(&claim.metadata.uid) && is_running && *is_own {
                lost.push(interrupt(cached, ctx.clock.wall()));
            }
        }

        // A region sees only its own claims, so only the management group can tell which machines are orphans.
        if self.tenure.shared.cache.read(|cache| cache.registry.is_some()) {
            if let Err(error) = &listed {
                tracing::warn!(provider = name, %error, "cannot list the machines");
                return Ok(());
            }
            return transaction::commit_each(ctx, &lost).await.map(drop);
        }

        if let Some(write) = inventory_condition(provider, listed.as_ref().map(|_| &unclaimed), ctx.clock.wall()) {
            transaction::commit(ctx, &[write]).await?;
        }
        // The condition reports a failure.
        if listed.is_err() {
            return Ok(());
        }

        let interrupted = transaction::commit_each(ctx, &lost).await;
        if !provider.object.status.keeps_unclaimed_machines {
            self.release_orphans(ctx, name, unclaimed).await?;
        }
        interrupted.map(drop)
    }

    /// Releases those of the machines with these UIDs that have no claim in the store either.
    async fn release_orphans(
        &self,
        ctx: &StepCtx,
        provider: &str,
        mut uids: BTreeSet<String>,
    ) -> Result<(), StepError> {
        // Most of them were claimed while the inventory was read, and need no scan of the store.
        self.tenure.shared.cache.read(|cache| {
            for claim in cache.claims.objects().filter(|claim| may_have_machine(claim)) {
                uids.remove(&claim.metadata.uid);
            }
        });
        if uids.is_empty() || !wait_for_regions(ctx).await? {
            return Ok(());
        }

        // A region may have been written off in the meantime.
        let latest = ctx.objects.api::<NodeProvider>().get_opt(provider).await?;
        if latest.is_none_or(|latest| latest.status.keeps_unclaimed_machines) {
            return Ok(());
        }

        let claims = ctx.objects.api::<NodeClaim>();
        let scan = claims.scan(|claim| {
            let claim = claim?;
            if may_have_machine(&claim) {
                uids.remove(&claim.metadata.uid);
            }
            Ok(())
        });
        scan.await?;

        for uid in uids.into_iter().take(MAX_ORPHANS) {
            let key = ObjectRef::cluster_scoped(format!("{provider}/{uid}"));
            let job = Job {
                provider: provider.to_owned(),
                call: Call {
                    uid,
                    verb: Verb::Delete,
                    attempt: 0,
                },
                task: Task::DeleteOrphan,
                precondition: Write::require(ctx.fence.scope.lease_key(), ctx.fence.token),
                tenant: None,
            };
            if let Some(action) = self.operations.action_for(&key, Some(job)) {
                tracing::warn!(machine = %key, "releasing a machine that has no claim");
                self.operations.apply(&key, &action).await?;
            }
        }
        Ok(())
    }
}

/// Waits until the management group has a copy of each claim that exists now. Returns false if a region is cut off.
/// It counts heartbeats, so the clocks need not agree.
pub(crate) async fn wait_for_regions(ctx: &StepCtx) -> Result<bool, StepError> {
    let stores = ctx.objects.api::<TenantStore>();
    let delegated = stores.select(|store| store.spec.delegation.is_some()).await?;
    let groups = delegated.into_iter().filter_map(|store| store.spec.delegation);
    let mut seen = BTreeMap::from_iter(groups.map(|d| (d.group.to_string(), BTreeSet::new())));

    let deadline = ctx.clock.mono() + CUT_OFF_AFTER;
    while !seen.is_empty() {
        if ctx.clock.mono() >= deadline {
            tracing::info!(groups = ?seen.keys(), "nothing is swept while a region is cut off or behind");
            return Ok(false);
        }
        ctx.clock.sleep(HEARTBEAT_INTERVAL / 3).await;
        for heartbeat in ctx.objects.api::<RegistryHeartbeat>().list().await? {
            if let Some(times) = seen.get_mut(&heartbeat.key.name)
                && !heartbeat.spec.incomplete
            {
                times.insert(heartbeat.spec.synced_at);
            }
        }
        seen.retain(|_, times| times.len() < HEARTBEATS_TO_CATCH_UP);
    }
    Ok(true)
}

/// Returns false for a claim whose machine was released for good.
const fn may_have_machine(claim: &NodeClaim) -> bool {
    claim.status.allocation.is_some() || !is_releasing(claim)
}

fn interrupt(cached: &CachedObject<NodeClaim>, now: Timestamp) -> Write {
    let mut claim = NodeClaim::clone(&cached.object);
    let release = Release {
        reason: "Interrupted".to_owned(),
        message: "the provider no longer has the machine; if it was a spot machine, an on-demand type avoids this"
            .to_owned(),
        deadline: Some(now),
    };
    release_machine(&mut claim, release, now);
    Write::put(&claim, Some(cached.revision))
}

/// Returns the write that shows whether the inventory could be read and which orphans are kept, if that has changed.
fn inventory_condition(
    cached: &CachedObject<NodeProvider>,
    unclaimed: Result<&BTreeSet<String>, &ProviderError>,
    now: Timestamp,
) -> Option<Write> {
    let keeps = cached.object.status.keeps_unclaimed_machines;
    let (reason, message) = match unclaimed {
        Ok(uids) if keeps && !uids.is_empty() => (
            "UnclaimedMachines",
            format!(
                "machines whose claims were lost in a recovery are kept; save their data, and then release them \
                 with `hanse provider release-unclaimed {}`; the claims had the UIDs {}",
                cached.object.name(),
                Vec::from_iter(uids.iter().map(String::as_str)).join(", ")
            ),
        ),
        Ok(_) => (INVENTORY_READ, String::new()),
        Err(ProviderError::Invalid(message)) => (INVALID_CONFIGURATION, message.clone()),
        Err(error) => (
            "ListFailed",
            format!("its machines cannot be listed, so new ones may fail too: {error}"),
        ),
    };

    let mut provider = NodeProvider::clone(&cached.object);
    let generation = provider.metadata.generation;
    let all = &mut provider.status.conditions;
    let is_outdated = all
        .find(INVENTORY_READ)
        .is_some_and(|old| old.observed_generation != generation);
    // The message of a failure may differ each time, so it alone causes no write.
    let condition = Condition::new(INVENTORY_READ, reason == INVENTORY_READ, reason, message);
    let is_new = all.is_changed_by(&condition);
    all.set(condition, generation, now);

    let is_resolved = reason == INVENTORY_READ && keeps;
    if is_resolved {
        provider.status.keeps_unclaimed_machines = false;
    }

    (is_new || is_outdated || is_resolved).then(|| Write::put(&provider, Some(cached.revision)))
}

/// Deletes the logs and credentials of claims and environments whose finalizer was removed by hand.
async fn delete_leftovers(ctx: &StepCtx) -> Result<(), StepError> {
    let mut leftovers = Vec::new();
    for kind in [NODE_LOGS, NODE_CREDENTIALS] {
        let mut pages = ctx.objects.pager(&kind, None).page_size(PAGE_SIZE);
        while let Some(page) = pages.next().await? {
            let found = page.items.into_iter();
            leftovers.extend(found.map(|old| (ObjectKey::new(&kind, old.namespace, old.name), old.revision)));
        }
    }
    if leftovers.is_empty() || !wait_for_regions(ctx).await? {
        return Ok(());
    }

    let mut owners = BTreeSet::new();
    for kind in [NODE_CLAIMS, NODE_ENVIRONMENTS] {
        let all = ctx.objects.api_of::<Object<Value, Value>>(&kind);
        let scan = all.scan(|owner| {
            owners.insert(owner?.object.metadata.uid);
            Ok(())
        });
        scan.await?;
    }

    let unowned = leftovers.into_iter().filter(|(key, _)| !owners.contains(&key.name));
    let deletions = Vec::from_iter(unowned.map(|(key, revision)| Write::delete(key, revision)));
    transaction::commit_each(ctx, &deletions).await.map(drop)
}
