//! The stored form of an intent: one record per tenant, space and role, and an index per cluster that names them.
//!
//! A record is named after its digest, and is written no later than the first index that names it. The write of the
//! index is therefore the only commit point, and its epoch and revision are those of the whole intent.
//!
//! An agent removes every tenant that its intent does not list, so an intent is used only when all its records are
//! cached and decoded. Until then the previous one stays in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hanse_api::fleet::IntentObject;
use hanse_api::fleet::intent::{SpaceIntent, TenantIntent, TenantRole};
use hanse_api::fleet::internal::IntentIndex;
use hanse_api::kinds::{INTENT_RECORDS, INTENTS};
use hanse_api::meta::Object;
use hanse_controller::{CachedObject, Delta, KindCache, ObjectRef, StepCtx, StepError, StepOutcome};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op, StoredObject};
use serde::{Deserialize, Serialize};

/// Maximum number of operations in one commit.
const MAX_BATCH_OPS: usize = 100;
/// Maximum size of the values of one commit, in bytes, unless it has only one.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// One part of an intent. Its namespace is the name of the cluster.
type Record = Object<Option<Part>, ()>;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Part {
    Tenant(Box<TenantIntent>),
    Space(Box<SpaceIntent>),
    Role(String, TenantRole),
}

/// An intent as far as its records are cached.
#[derive(Clone, Debug)]
pub(crate) struct Assembly {
    /// The intent. A tenant whose record is missing has only its ID.
    pub(crate) intent: CachedObject<IntentObject>,
    /// Names of the records that are missing or cannot be decoded.
    pub(crate) missing: BTreeSet<String>,
}

/// The cached intents of all clusters.
#[derive(Debug, Default)]
pub struct IntentCache {
    indexes: KindCache<IntentObject>,
    records: KindCache<Record>,
    complete: BTreeMap<String, CachedObject<IntentObject>>,
}

impl IntentCache {
    /// Returns the latest intent of `cluster` that was complete.
    pub fn get_by_name(&self, cluster: &str) -> Option<&CachedObject<IntentObject>> {
        self.complete.get(cluster)
    }

    /// Returns true if this version cannot decode the index of a cluster.
    pub(crate) fn is_unreadable(&self, cluster: &ObjectRef) -> bool {
        self.indexes.is_unreadable(cluster)
    }

    /// Returns the clusters that have an index.
    pub(crate) fn object_refs(&self) -> Vec<ObjectRef> {
        self.indexes.object_refs()
    }

    /// Keeps those intents of `old` in effect whose successors are not complete.
    pub(crate) fn inherit(&mut self, old: &Self) {
        for cluster in self.indexes.object_refs() {
            if let Some(intent) = old.complete.get(&cluster.name) {
                self.complete.entry(cluster.name).or_insert_with(|| intent.clone());
            }
        }
    }

    /// Applies the delta of an index, and returns its cluster.
    pub(crate) fn apply_index(&mut self, delta: &Delta) -> String {
        self.indexes.apply(delta);
        if delta.is_deleted {
            self.complete.remove(&delta.key.name);
        }
        self.refresh(&delta.key.name);
        delta.key.name.clone()
    }

    /// Applies the delta of a record. Returns its cluster if the index of that names it.
    pub(crate) fn apply_record(&mut self, delta: &Delta) -> Option<String> {
        self.records.apply(delta);
        let key = &delta.key;
        let index = self.indexes.get_by_name(&key.namespace)?;
        index.object.spec.records.names().find(|name| **name == key.name)?;
        self.refresh(&key.namespace);
        Some(key.namespace.clone())
    }

    fn part(&self, cluster: &str, name: &str) -> Option<&Part> {
        self.records.get(&ObjectRef::new(cluster, name))?.object.spec.as_ref()
    }

    fn refresh(&mut self, cluster: &str) {
        let is_ready = self.indexes.get_by_name(cluster).is_some_and(|index| {
            let is_new = self
                .complete
                .get(cluster)
                .is_none_or(|old| old.revision != index.revision);
            is_new
                && index
                    .object
                    .spec
                    .records
                    .names()
                    .all(|name| self.part(cluster, name).is_some())
        });
        if is_ready && let Some(assembly) = self.assemble(cluster) {
            self.complete.insert(cluster.to_owned(), assembly.intent);
        }
    }

    /// Returns the stored intent of `cluster`, even if it is incomplete. It must not be sent to an agent.
    pub(crate) fn assemble(&self, cluster: &str) -> Option<Assembly> {
        let stored = self.indexes.get_by_name(cluster)?;
        let mut object = stored.object.as_ref().clone();

        let mut missing = BTreeSet::new();
        let spec = &mut object.spec;
        let index = std::mem::take(&mut spec.records);
        for name in index.names() {
            match self.part(cluster, name).cloned() {
                Some(Part::Tenant(tenant)) => spec.tenants.push(*tenant),
                Some(Part::Space(space)) => spec.spaces.push(*space),
                Some(Part::Role(name, role)) => {
                    spec.roles.insert(name, role);
                }
                None => {
                    missing.insert(name.clone());
                }
            }
        }

        for (tenant, _) in index.tenants.into_iter().filter(|(_, name)| missing.contains(name)) {
            spec.tenants.push(TenantIntent {
                tenant,
                ..TenantIntent::default()
            });
        }

        let intent = CachedObject {
            revision: stored.revision,
            object: Arc::new(object),
        };
        Some(Assembly { intent, missing })
    }
}

/// Turns `intent` into an index, and returns its records by name.
fn split(intent: &mut IntentObject) -> Result<BTreeMap<String, Bytes>, StepError> {
    let mut records = BTreeMap::new();
    let mut add = |part: Part| {
        let record = Record::new(&INTENT_RECORDS, "", "", Some(part));
        let what = "a record of an intent".to_owned();
        let value = Bytes::from(serde_json::to_vec(&record).map_err(|source| StepError::Json { what, source })?);
        let name = sha256_hex(&value);
        records.insert(name.clone(), value);
        Ok::<_, StepError>(name)
    };

    let spec = &mut intent.spec;
    let mut index = IntentIndex::default();
    for tenant in spec.tenants.drain(..) {
        let id = tenant.tenant.clone();
        let name = add(Part::Tenant(Box::new(tenant)))?;
        index.tenants.push((id, name));
    }
    for space in spec.spaces.drain(..) {
        let id = space.space.clone();
        let name = add(Part::Space(Box::new(space)))?;
        index.spaces.push((id, name));
    }
    for (name, role) in std::mem::take(&mut spec.roles) {
        index.roles.push(add(Part::Role(name, role))?);
    }

    spec.records = index;
    Ok(records)
}

/// Stores `intent` in place of the one with `revision`, which is 0 if there is none. Writes nothing if the records that
/// were `missing` from the cache were only late.
pub(crate) async fn write(
    ctx: &StepCtx,
    cluster: &str,
    mut intent: IntentObject,
    revision: i64,
    missing: &BTreeSet<String>,
) -> Result<StepOutcome, StepError> {
    let mut stored = read_records(ctx, cluster).await?;
    let is_intact = |name: &String| {
        let record = stored
            .get(name)
            .map(|record| hanse_api::json::from_slice::<Record>(&record.value));
        matches!(record, Some(Ok(Record { spec: Some(_), .. })))
    };
    if !missing.is_empty() && missing.iter().all(is_intact) {
        return Ok(StepOutcome::Converged);
    }

    let mut ops = Vec::new();
    for (name, value) in split(&mut intent)? {
        let old = stored.remove(&name);
        if old.as_ref().is_none_or(|old| old.value != value) {
            let key = ObjectKey::new(&INTENT_RECORDS, cluster, name);
            // The name is the digest of exactly these bytes.
            ops.push(match old.map(|old| old.revision) {
                Some(expected) => Op::Update { key, value, expected },
                None => Op::Create { key, value },
            });
        }
    }

    let index = ObjectKey::new(&INTENTS, "", cluster);
    ops.push(Op::put(index.clone(), &intent, (revision != 0).then_some(revision))?);
    ops.extend(stored.into_values().map(delete));
    commit_in_order(ctx, &index, revision, ops).await
}

/// Deletes the intent of `cluster`, which has `revision`, with its records.
pub(crate) async fn remove(ctx: &StepCtx, cluster: &str, revision: i64) -> Result<StepOutcome, StepError> {
    let mut ops = Vec::from_iter(read_records(ctx, cluster).await?.into_values().map(delete));
    let index = ObjectKey::new(&INTENTS, "", cluster);
    ops.push(Op::Delete {
        key: index.clone(),
        expected: revision,
    });
    commit_in_order(ctx, &index, revision, ops).await
}

/// Returns the operations that remove a purged tenant from every intent that keeps its release. The next write of such
/// an intent deletes the tenant's record.
pub(crate) async fn remove_tenant(ctx: &StepCtx, tenant: &str) -> Result<Vec<Op>, StepError> {
    let lists_it = |intent: &IntentObject| intent.spec.tenant_ids().any(|id| id == tenant);
    let mut ops = Vec::new();
    // An intent that cannot be decoded is never sent, and must not block the purges on other clusters.
    for mut intent in ctx.objects.api().select(lists_it).await? {
        intent.spec.records.tenants.retain(|(id, _)| id != tenant);
        ops.push(intent.update()?);
    }
    Ok(ops)
}

/// Reads the records of `cluster` from the local replica, which is never behind the cached index.
async fn read_records(ctx: &StepCtx, cluster: &str) -> Result<BTreeMap<String, StoredObject>, StepError> {
    let mut pages = ctx.objects.pager(&INTENT_RECORDS, Some(cluster)).local();
    let mut records = BTreeMap::new();
    while let Some(page) = pages.next().await? {
        records.extend(page.items.into_iter().map(|record| (record.name.clone(), record)));
    }
    Ok(records)
}

fn delete(record: StoredObject) -> Op {
    Op::Delete {
        key: ObjectKey::new(&INTENT_RECORDS, record.namespace, record.name),
        expected: record.revision,
    }
}

/// Commits `ops` in bounded batches, usually one. Each fails if another writer has changed `index` since `revision`.
async fn commit_in_order(
    ctx: &StepCtx,
    index: &ObjectKey,
    mut revision: i64,
    mut ops: Vec<Op>,
) -> Result<StepOutcome, StepError> {
    let mut outcome = StepOutcome::Done;
    while !ops.is_empty() {
        let length = batch_length(&ops);
        let mut batch = Vec::from_iter(ops.drain(..length));
        if batch.iter().all(|op| op.key() != index) {
            batch.push(Op::Require {
                key: index.clone(),
                revision,
            });
            ctx.commit(batch).await?;
        } else if let StepOutcome::Committed(commit) = ctx.commit(batch).await? {
            revision = commit.revision;
            outcome = StepOutcome::Committed(commit);
        }
    }
    Ok(outcome)
}

fn batch_length(ops: &[Op]) -> usize {
    let mut bytes = 0;
    let fitting = ops.iter().take(MAX_BATCH_OPS).take_while(|op| {
        if let Op::Create { value, .. } | Op::Update { value, .. } = op {
            bytes += value.len();
        }
        bytes <= MAX_BATCH_BYTES
    });
    fitting.count().max(1)
}
