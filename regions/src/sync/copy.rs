//! Runs one job: reads both versions of each object, and commits the copies in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hanse_api::event::Event;
use hanse_api::fleet::{IntentObject, TenantStore};
use hanse_api::json;
use hanse_api::kinds::{NODE_CLAIMS, NODE_CREDENTIALS, PROVIDER_RECORDS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Object;
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::ObjectRef;
use hanse_ledger::allowances::{fence_allotments, surrender};
use hanse_state::objects::{ObjectKey, Op, Stored, StoredObject};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::job::{Action, Item, Job, Mode};
use super::kinds::{Owner, STORE, Split, Versions};
use super::link::{Link, SyncError};
use super::side::{Side, Sides};
use super::view::{Key, Unit};
use super::{events, machines, tenant};

/// Limits of one commit, unless a single object is larger.
const BATCH_OPS: usize = 120;
const BATCH_BYTES: usize = 1 << 20;
/// Number and interval of the checks for the intent of a tenant cluster that returns.
const INTENT_CHECKS: usize = 40;
const INTENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The items that were found to need no write.
pub(super) type Settled = BTreeMap<Key, Item>;

/// An object whose spec and status are not read.
type AnyObject = Object<Value, Value>;

/// Operations for each registry.
#[derive(Default)]
struct Batch {
    region: Vec<Op>,
    management: Vec<Op>,
}

impl Batch {
    fn in_region(ops: impl IntoIterator<Item = Op>) -> Self {
        Self {
            region: Vec::from_iter(ops),
            management: Vec::new(),
        }
    }

    fn in_management(ops: impl IntoIterator<Item = Op>) -> Self {
        Self {
            region: Vec::new(),
            management: Vec::from_iter(ops),
        }
    }

    const fn is_empty(&self) -> bool {
        self.region.is_empty() && self.management.is_empty()
    }

    fn append(&mut self, more: Self) {
        self.region.extend(more.region);
        self.management.extend(more.management);
    }

    fn has_space_for(&self, more: &Self) -> bool {
        fits(&self.region, &more.region) && fits(&self.management, &more.management)
    }
}

fn fits(ops: &[Op], more: &[Op]) -> bool {
    let size = |op: &Op| match op {
        Op::Create { value, .. } | Op::Update { value, .. } | Op::Overwrite { value, .. } => value.len(),
        _ => 0,
    };
    let bytes: usize = ops.iter().chain(more).map(size).sum();
    ops.len() + more.len() <= BATCH_OPS && bytes <= BATCH_BYTES
}

/// Runs `job`. Its commits cause another run, which finds the objects settled.
pub(super) async fn run(link: &Link<'_>, job: &Job, settled: &mut Settled) -> Result<(), SyncError> {
    let settled_before = std::mem::take(settled);
    // `batch` is the next commit. `atomic` collects writes that must share a commit, until they join `batch`.
    let mut batch = Batch::default();
    let mut atomic = Batch::in_region(Box::pin(returned_allowances(link, job)).await?);
    let mut skipped = None;
    let mut is_copied_up = true;

    for (position, item) in job.items.iter().enumerate() {
        // The first object shares a commit with the returned allowances, and a tenant cluster with its store.
        let is_instance = item.key.kind().name == VIRTUAL_CLUSTER_INSTANCES;
        if position > 0 && !is_instance {
            add(link, job, &mut batch, std::mem::take(&mut atomic)).await?;
        }

        let planned = if settled_before.get(&item.key) == Some(item) {
            Ok(Batch::default())
        } else {
            Box::pin(writes_for(link, job, item)).await
        };
        match planned {
            Ok(writes) if writes.is_empty() => {
                settled.insert(item.key.clone(), item.clone());
            }
            Ok(writes) => {
                // A withdrawn claim is copied up in the next run.
                is_copied_up &= writes.management.is_empty() && item.action != Action::Withdraw;
                atomic.append(writes);
            }
            Err(error @ SyncError::Skipped { .. }) if is_optional(job, item) => skipped = Some(error),
            Err(error) => return Err(error),
        }
    }

    add(link, job, &mut batch, atomic).await?;
    commit(link, job, batch).await?;

    match &job.unit {
        Unit::Shared => link.mirrored.send_modify(|revision| *revision = job.shared),
        Unit::Tenant(tenant) if job.mode == Mode::Return && is_copied_up && skipped.is_none() => {
            Box::pin(end_delegation(link, tenant, job.revisions.region)).await?;
        }
        Unit::Tenant(tenant) if job.mode != Mode::Follow && !job.items.is_empty() => {
            tracing::info!(%tenant, mode = ?job.mode, objects = job.items.len(), "synced a tenant cluster");
        }
        Unit::Tenant(_) | Unit::Kind(_) => {}
    }

    match skipped {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Adds `more` to `batch`, which is committed first if it lacks the space.
async fn add(link: &Link<'_>, job: &Job, batch: &mut Batch, more: Batch) -> Result<(), SyncError> {
    if !batch.has_space_for(&more) {
        commit(link, job, std::mem::take(batch)).await?;
    }
    batch.append(more);
    Ok(())
}

/// Returns the operations that give back the project's allowances, if `job` erases a tenant cluster.
async fn returned_allowances(link: &Link<'_>, job: &Job) -> Result<Vec<Op>, SyncError> {
    let Unit::Tenant(tenant) = &job.unit else {
        return Ok(Vec::new());
    };
    if job.mode != Mode::Erase || job.items.iter().all(|item| item.key.index != STORE) {
        return Ok(Vec::new());
    }

    // An allotment that is still on its way may be meant for this tenant cluster.
    if !is_planted(Bug::LateAllotment) {
        wait_for_shared(link, job).await?;
    }
    Ok(link.bounded(surrender(&link.stores.region, &tenant.namespace)).await?)
}

/// Returns true if the other objects of `job` may be copied without `item`.
fn is_optional(job: &Job, item: &Item) -> bool {
    job.unit == Unit::Shared || (job.mode != Mode::Handover && item.key.kind().owner != Owner::Itself)
}

/// Waits until the region has the shared objects as of `job`.
async fn wait_for_shared(link: &Link<'_>, job: &Job) -> Result<(), SyncError> {
    let mut mirrored = link.mirrored.subscribe();
    link.bounded(async { Ok(mirrored.wait_for(|revision| *revision >= job.shared).await.is_ok()) })
        .await?;
    Ok(())
}

/// Commits `batch`, first to the region and then to the management group.
async fn commit(link: &Link<'_>, job: &Job, batch: Batch) -> Result<(), SyncError> {
    if matches!(job.unit, Unit::Tenant(_)) && !batch.region.is_empty() {
        // A tenant cluster or a claim must not arrive before its project or its provider.
        wait_for_shared(link, job).await?;
    }

    link.write(Side::Region, batch.region).await?;
    link.write(Side::Management, batch.management).await.map(drop)
}

fn skip(key: &ObjectKey, reason: impl ToString) -> SyncError {
    SyncError::Skipped {
        object: key.to_string(),
        reason: reason.to_string(),
    }
}

/// Returns the writes for one object.
async fn writes_for(link: &Link<'_>, job: &Job, item: &Item) -> Result<Batch, SyncError> {
    let pair = Pair::read(link, job, item.key.stored()).await?;
    let mut writes = match item.action {
        Action::Down if item.key.kind().name == NODE_CLAIMS => pair.claim_down(),
        Action::Down => pair.down(),
        Action::DownWithoutStatus => pair.down_without_status(),
        Action::HandOver => {
            let copy = pair.decode::<VirtualClusterInstance>(Side::Management)?;
            Batch::in_region(pair.replace(Side::Region, Some(encode(&tenant::received(&copy)))))
        }
        Action::Up => pair.up(),
        Action::MoveUp => pair.move_up(),
        Action::CountEvent => pair.count_event(),
        Action::Exchange(Split::Store) => pair.exchange(tenant::store)?,
        Action::Exchange(Split::Tenant) => Box::pin(pair.exchange_tenant(link)).await?,
        Action::Exchange(Split::Environment) => pair.exchange(machines::environment)?,
        Action::Exchange(Split::Claim) => pair.exchange(machines::claim)?,
        Action::Exchange(Split::Credential) => pair.exchange(machines::credential)?,
        Action::Exchange(Split::Provider) if pair.is_one_provider() => pair.exchange(machines::provider)?,
        Action::Exchange(Split::Provider) => pair.down(),
        Action::Erase => pair.erase(),
        Action::RemoveCopy => Batch::in_management(pair.replace(Side::Management, None)),
        Action::Withdraw => pair.withdraw(link, job).await?,
        Action::Blocked => return Err(skip(&pair.key, "another object has the same name; delete one of them")),
    };

    if let (Some(uid), Unit::Tenant(tenant)) = (&item.new_receipt, &job.unit) {
        let receipt = json!({ "metadata": { "uid": uid }, "spec": { "vClusterRef": tenant.name } });
        let key = Key::of_receipt(&tenant.namespace, uid).stored();
        writes.region.push(Op::put(key, &receipt, None)?);
    }
    Ok(writes)
}

fn encode(object: &impl Serialize) -> Bytes {
    json!(object).to_string().into()
}

/// The stored versions of one object, as of a job.
struct Pair {
    key: ObjectKey,
    stored: Sides<Option<StoredObject>>,
}

impl Pair {
    async fn read(link: &Link<'_>, job: &Job, key: ObjectKey) -> Result<Self, SyncError> {
        let mut stored = Sides::<Option<StoredObject>>::default();
        for side in Side::BOTH {
            stored[side] = link
                .bounded(link.stores[side].get_at(&key, job.revisions[side]))
                .await?;
        }
        Ok(Self { key, stored })
    }

    fn value(&self, side: Side) -> Option<Bytes> {
        Some(self.stored[side].as_ref()?.value.clone())
    }

    fn decode<T: Serialize + DeserializeOwned>(&self, side: Side) -> Result<Box<Stored<T>>, SyncError> {
        let stored = self.stored[side].clone().ok_or_else(|| skip(&self.key, "it is gone"))?;
        let decoded = Stored::decode(&self.key.kind, stored).map_err(|error| skip(&self.key, error))?;
        Ok(Box::new(decoded))
    }

    /// Returns the operation that stores `value` on one side, or deletes the object for `None`, if that changes it.
    fn replace(&self, side: Side, value: Option<Bytes>) -> Option<Op> {
        if value == self.value(side) {
            return None;
        }

        let key = self.key.clone();
        let revision = self.stored[side].as_ref().map(|stored| stored.revision);
        match (value, revision) {
            (Some(value), None) => Some(Op::Create { key, value }),
            (Some(value), Some(expected)) => Some(Op::Update { key, value, expected }),
            (None, revision) => revision.map(|expected| Op::Delete { key, expected }),
        }
    }

    fn down(&self) -> Batch {
        Batch::in_region(self.replace(Side::Region, self.value(Side::Management)))
    }

    /// Gives the region a claim. Its status already has the effect of all requests, so none is carried out again.
    fn claim_down(&self) -> Batch {
        match self.decode::<NodeClaim>(Side::Management) {
            Ok(mut claim) if claim.status.requests.is_pending() => {
                claim.status.requests.settle();
                Batch::in_region(self.replace(Side::Region, Some(encode(&claim.object))))
            }
            _ => self.down(),
        }
    }

    fn up(&self) -> Batch {
        Batch::in_management(self.replace(Side::Management, self.value(Side::Region)))
    }

    fn erase(&self) -> Batch {
        Batch::in_region(self.replace(Side::Region, None))
    }

    /// Copies the object up, or deletes it in the region once the management group has the same version.
    fn move_up(&self) -> Batch {
        let copy = self.up();
        if self.value(Side::Region).is_none() || copy.is_empty() {
            self.erase()
        } else {
            copy
        }
    }

    fn down_without_status(&self) -> Batch {
        let (Ok(own), Ok(mut next)) = (
            self.decode::<AnyObject>(Side::Region),
            self.decode::<AnyObject>(Side::Management),
        ) else {
            return self.down();
        };
        if own.metadata.uid != next.metadata.uid {
            return self.down();
        }

        next.status.clone_from(&own.status);
        if next.object == own.object {
            return Batch::default();
        }
        Batch::in_region(self.replace(Side::Region, Some(encode(&next.object))))
    }

    fn count_event(&self) -> Batch {
        let decode = |side| json::from_slice::<Event>(&self.value(side)?).ok();
        let Some(total) = decode(Side::Region).and_then(|event| events::count(decode(Side::Management), event)) else {
            return self.erase();
        };

        // A user who keeps changing an event must not fail a batch that has the events of other projects.
        Batch::in_management([Op::Overwrite {
            key: self.key.clone(),
            value: encode(&total),
        }])
    }

    /// Returns true if both registries have a provider with the same UID.
    fn is_one_provider(&self) -> bool {
        let uid = |side| Some(self.decode::<NodeProvider>(side).ok()?.object.metadata.uid);
        uid(Side::Region).is_some_and(|own| Some(own) == uid(Side::Management))
    }

    /// Returns the writes that give each registry its version of what `compose` makes of the two.
    fn exchange<T>(&self, compose: fn(&T, &T) -> Versions<T>) -> Result<Batch, SyncError>
    where
        T: Serialize + DeserializeOwned,
    {
        let mut own = self.decode::<T>(Side::Region)?;
        let mut copy = self.decode::<T>(Side::Management)?;
        let next = compose(&own, &copy);

        Ok(Batch {
            region: update(&mut own, next.region)?,
            management: update(&mut copy, next.management)?,
        })
    }

    async fn exchange_tenant(&self, link: &Link<'_>) -> Result<Batch, SyncError> {
        let mut own = self.decode::<VirtualClusterInstance>(Side::Region)?;
        let mut copy = self.decode::<VirtualClusterInstance>(Side::Management)?;
        let (next, rejections) = tenant::exchange(link.inspector, &own, &copy).await?;

        let recorder = link.ctx.events();
        let mut region = recorder
            .record(VIRTUAL_CLUSTER_INSTANCES, &own.metadata, &rejections)
            .await?;
        region.extend(update(&mut own, *next.region)?);
        Ok(Batch {
            region,
            management: update(&mut copy, *next.management)?,
        })
    }

    /// Removes a claim or an environment whose release an administrator has cut short. If the region has not even begun
    /// to release it, it does that now. Without its receipt, the object is copied up again meanwhile.
    async fn withdraw(&self, link: &Link<'_>, job: &Job) -> Result<Batch, SyncError> {
        let mut own = self.decode::<AnyObject>(Side::Region)?;
        if own.metadata.deletion_timestamp.is_some() || own.metadata.finalizers.is_empty() {
            return Ok(self.erase());
        }
        own.metadata.deletion_timestamp = Some(link.ctx.clock.wall());

        let receipt = Key::of_receipt(&self.key.namespace, &own.metadata.uid);
        let mut writes = Self::read(link, job, receipt.stored()).await?.erase();
        writes.region.push(own.update()?);
        Ok(writes)
    }
}

/// Returns the operation that makes `next` the stored object, if it differs.
fn update<T: Serialize + DeserializeOwned>(stored: &mut Stored<T>, next: T) -> Result<Vec<Op>, SyncError> {
    if json!(next) == json!(stored.object) {
        return Ok(Vec::new());
    }
    stored.object = next;
    Ok(vec![stored.update()?])
}

/// Gives a recalled tenant cluster back to the management group, which has its changes up to `copied`.
async fn end_delegation(link: &Link<'_>, key: &ObjectRef, copied: i64) -> Result<(), SyncError> {
    // The recall does not fence what a running call writes: the provider's state, and the token that its machine gets.
    if (link.has_calls)(key) {
        let reason = "a call to a node provider is still running";
        return Err(skip(&key.key(VIRTUAL_CLUSTER_INSTANCES), reason));
    }
    let unchanged = [&PROVIDER_RECORDS, &NODE_CREDENTIALS].map(|kind| Op::none_modified_since(kind, "", copied));
    link.bounded(link.stores.region.commit(unchanged.into())).await?;

    let management = &link.stores.management;
    let stores = management.api::<TenantStore>().within(&key.namespace).local();
    let mut store = stores.get(&key.name).await?;
    let tenants = management
        .api::<VirtualClusterInstance>()
        .within(&key.namespace)
        .local();
    let tenant = tenants.get_opt(&key.name).await?;

    if tenant.as_deref().is_some_and(needs_intent_entry) {
        wait_for_intent_entry(link, &store).await?;
    }

    store.spec.delegation = None;
    let mut ops = vec![store.update()?];
    if !is_planted(Bug::LateAllotment) {
        ops.push(fence_allotments());
    }
    if let Some(mut tenant) = tenant {
        tenant.status.store.delegation = None;
        tenant.status.requests.settle();
        ops.push(tenant.update()?);
    }
    link.write(Side::Management, ops).await?;

    tracing::info!(tenant = %key, "returned a tenant cluster to the management group");
    Ok(())
}

/// Returns true if the host would stop or remove `tenant` once only the management group's intent counts, and that
/// lacks it. A release must be listed even if it sleeps or is deleted.
fn needs_intent_entry(tenant: &VirtualClusterInstance) -> bool {
    tenant.status.helm.is_some() || (tenant.status.online && tenant.metadata.deletion_timestamp.is_none())
}

/// Waits briefly until the management group's intents list the API servers that the region may just have started.
async fn wait_for_intent_entry(link: &Link<'_>, store: &TenantStore) -> Result<(), SyncError> {
    let intents = link.stores.management.api::<IntentObject>().local();
    let standby = store.spec.epochs.standby().map(|standby| &standby.cluster);
    for cluster in [Some(&store.spec.cluster), standby].into_iter().flatten() {
        for _ in 0..INTENT_CHECKS {
            let intent = intents.get_readable(cluster).await?;
            if intent.is_none_or(|intent| intent.spec.tenant_ids().any(|id| *id == store.spec.tenant)) {
                break;
            }
            link.ctx.clock.sleep(INTENT_CHECK_INTERVAL).await;
        }
    }
    Ok(())
}
