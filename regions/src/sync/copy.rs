//! Runs one job: reads the versions of each object, and commits the result of their merge in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::fleet::{IntentObject, TenantStore};
use hanse_api::json;
use hanse_api::kinds::{EVENTS, PROVIDER_RECORDS};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::ObjectRef;
use hanse_ledger::allowances::{fence_grants, surrender};
use hanse_runtime::fault_injection::Bug;
use hanse_runtime::simulation::is_planted;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

use super::guard;
use super::kinds::{INSTANCE, KINDS, Owner, STORE};
use super::link::{Link, SyncError};
use super::merge::{Versions, plan};
use super::view::{Item, Job, Key, MANAGEMENT, Mode, REGION, Unit};

/// Limits of one commit, unless a single object is larger.
const BATCH_OPS: usize = 120;
const BATCH_BYTES: usize = 1 << 20;
/// Number and interval of the checks for the intent of a tenant cluster that returns.
const INTENT_CHECKS: (usize, Duration) = (40, Duration::from_millis(50));

/// The revisions at which objects were found to need no write.
pub(super) type Settled = BTreeMap<Key, [i64; 2]>;
/// Operations for each registry.
type Batch = [Vec<Op>; 2];

fn append(batch: &mut Batch, more: Batch) {
    batch.iter_mut().zip(more).for_each(|(ops, more)| ops.extend(more));
}

fn fits(batch: &Batch, more: &Batch) -> bool {
    let size = |op: &Op| match op {
        Op::Create { value, .. } | Op::Update { value, .. } | Op::Overwrite { value, .. } => value.len(),
        _ => 0,
    };
    let mut sides = batch.iter().zip(more);
    sides.all(|(a, b)| a.len() + b.len() <= BATCH_OPS && a.iter().chain(b).map(size).sum::<usize>() <= BATCH_BYTES)
}

/// Runs `job`. Its commits cause another run, which finds the objects settled.
pub(super) async fn run(link: &Link<'_>, job: &Job, settled: &mut Settled) -> Result<(), SyncError> {
    let (mut batch, mut next, mut skipped, mut is_equal) = (Batch::default(), Batch::default(), None, true);
    let known = std::mem::take(settled);
    if let Unit::Tenant(tenant) = &job.unit
        && job.mode == Mode::Erase
        && job
            .items
            .iter()
            .any(|item| item.key.0 == STORE && item.revisions[REGION] != 0)
    {
        // A grant that is still on its way may be meant for this tenant cluster.
        if !is_planted(Bug::LateGrant) {
            wait_for_shared(link, job).await?;
        }
        next[REGION] = link.bounded(surrender(&link.stores[REGION], &tenant.namespace)).await?;
    }
    for (index, item) in job.items.iter().enumerate() {
        let is_known = job.mode == Mode::Merge && known.get(&item.key) == Some(&item.revisions);
        match if is_known {
            Ok(Batch::default())
        } else {
            compare(link, job, item).await
        } {
            Ok(ops) if ops.iter().all(Vec::is_empty) => {
                settled.extend((job.mode == Mode::Merge).then(|| (item.key.clone(), item.revisions)));
            }
            Ok(ops) => {
                // A take-back does not wait for requests, which the management group already has.
                is_equal &= job.mode == Mode::Return && ops[MANAGEMENT].is_empty();
                append(&mut next, ops);
            }
            Err(error @ SyncError::Skipped { .. }) if is_optional(job, item) => skipped = Some(error),
            Err(error) => return Err(error),
        }
        // The two objects of a tenant cluster share a commit.
        if job
            .items
            .get(index + 1)
            .is_none_or(|following| following.key.0 != INSTANCE)
        {
            if !fits(&batch, &next) {
                commit(link, job, std::mem::take(&mut batch)).await?;
            }
            append(&mut batch, std::mem::take(&mut next));
        }
    }
    commit(link, job, batch).await?;
    match &job.unit {
        Unit::Shared => link.mirrored.send_modify(|revision| *revision = job.shared),
        Unit::Tenant(tenant) if job.mode == Mode::Return && is_equal && skipped.is_none() => {
            Box::pin(end_delegation(link, tenant, job.revisions[REGION])).await?;
        }
        Unit::Tenant(tenant) if job.mode != Mode::Merge && !is_equal => {
            tracing::info!(%tenant, mode = ?job.mode, objects = job.items.len(), "synced a tenant cluster");
        }
        Unit::Tenant(_) | Unit::Kind(_) => {}
    }
    skipped.map_or(Ok(()), Err)
}

/// Returns true if the other objects of `job` may be copied without `item`.
fn is_optional(job: &Job, item: &Item) -> bool {
    job.unit == Unit::Shared || job.mode != Mode::Handover && KINDS[item.key.0].1 != Owner::Itself
}

/// Waits until the region has the shared objects as of `job`.
async fn wait_for_shared(link: &Link<'_>, job: &Job) -> Result<(), SyncError> {
    let mut mirrored = link.mirrored.subscribe();
    link.bounded(async { Ok(mirrored.wait_for(|revision| *revision >= job.shared).await.is_ok()) })
        .await?;
    Ok(())
}

async fn commit(link: &Link<'_>, job: &Job, [down, up]: Batch) -> Result<(), SyncError> {
    if matches!(job.unit, Unit::Tenant(_)) && !down.is_empty() {
        // A tenant cluster or a claim must not arrive before its project or its provider.
        wait_for_shared(link, job).await?;
    }
    link.write(REGION, down).await?;
    link.write(MANAGEMENT, up).await.map(drop)
}

fn skip(key: &ObjectKey, reason: impl ToString) -> SyncError {
    SyncError::Skipped {
        object: key.to_string(),
        reason: reason.to_string(),
    }
}

/// Reads an object and its revision from each registry, as of the job.
async fn read(link: &Link<'_>, job: &Job, key: &ObjectKey, ignored: [bool; 2]) -> Result<[(Value, i64); 2], SyncError> {
    let mut found = [(Value::Null, 0), (Value::Null, 0)];
    for side in [REGION, MANAGEMENT] {
        if !ignored[side]
            && let Some(stored) = link.bounded(link.stores[side].get_at(key, job.revisions[side])).await?
        {
            found[side] = (
                json::parse_stored(&stored.value).map_err(|error| skip(key, error))?,
                stored.revision,
            );
        }
    }
    Ok(found)
}

fn put(key: &ObjectKey, object: &Value, expected: i64) -> Option<Op> {
    let (key, value) = (key.clone(), object.to_string().into());
    match (object.is_null(), expected) {
        (true, 0) => None,
        (true, _) => Some(Op::Delete { key, expected }),
        // A user who keeps changing an event must not fail a batch that has the events of other projects.
        (false, _) if key.kind == EVENTS => Some(Op::Overwrite { key, value }),
        (false, 0) => Some(Op::Create { key, value }),
        (false, _) => Some(Op::Update { key, value, expected }),
    }
}

/// Returns the writes for one object. Each registry has a base, and the one with the higher sequence number counts.
async fn compare(link: &Link<'_>, job: &Job, item: &Item) -> Result<Batch, SyncError> {
    let (kind, _, rule) = KINDS[item.key.0];
    let (key, base_key) = (
        item.key.1.key(kind),
        job.unit.base_key(link.record.spec.group, &item.key),
    );
    let (objects, bases) = (
        read(link, job, &key, item.is_taken).await?,
        read(link, job, &base_key, [false; 2]).await?,
    );
    let sequences = bases.each_ref().map(|(base, _)| base["sequence"].as_u64().unwrap_or(0));
    let [older, newer] = if sequences[REGION] > sequences[MANAGEMENT] {
        [MANAGEMENT, REGION]
    } else {
        [REGION, MANAGEMENT]
    };
    let mut ops = Batch::default();
    let ([(region, _), (management, _)], base) = (&objects, &bases[newer].0["object"]);
    if job.mode == Mode::Erase || region.is_null() && management.is_null() {
        ops[REGION].extend(put(&key, &Value::Null, objects[REGION].1));
        // The older base goes first, or it would count again.
        let side = if bases[older].1 == 0 { newer } else { older };
        ops[side].extend(put(&base_key, &Value::Null, bases[side].1));
        return Ok(ops);
    }
    // If the region has reused the name of a claim that it deleted, the old copy makes way.
    if item.is_taken[MANAGEMENT] || item.is_taken[REGION] && base.is_null() {
        return Err(skip(
            &key,
            "an object of another tenant cluster has the same name; delete one of them",
        ));
    }
    let overwrite = job.mode == Mode::Handover || item.is_orphan && management.is_null() && !base.is_null();
    let versions = Versions {
        base,
        management,
        region,
    };
    let planned = if item.key.0 == INSTANCE && !overwrite {
        Box::pin(guard::plan_tenant(link, versions, &mut ops[REGION])).await?
    } else {
        plan(rule, versions, overwrite, link.ctx.clock.wall())
    };
    for ((side, writes), sequence) in planned.into_iter().enumerate().zip(sequences[newer] + 1..) {
        let base = writes
            .base
            .map(|object| json!({ "sequence": sequence, "object": object }));
        ops[side].extend(writes.object.and_then(|object| put(&key, &object, objects[side].1)));
        ops[side].extend(base.and_then(|base| put(&base_key, &base, bases[side].1)));
    }
    Ok(ops)
}

/// Gives a recalled tenant cluster back to the management group, which has its changes up to `copied`.
async fn end_delegation(link: &Link<'_>, key: &ObjectRef, copied: i64) -> Result<(), SyncError> {
    // The recall does not fence provider records, because a cancelled call must still save its state.
    if (link.has_calls)(key) {
        return Err(skip(
            &key.key(KINDS[INSTANCE].0),
            "a call to a node provider is still running",
        ));
    }
    let unchanged = Op::none_modified_since(&PROVIDER_RECORDS, "", copied);
    link.bounded(link.stores[REGION].commit(vec![unchanged])).await?;
    let management = &link.stores[MANAGEMENT];
    let stores = management.api::<TenantStore>().within(&key.namespace).local();
    let tenants = management
        .api::<VirtualClusterInstance>()
        .within(&key.namespace)
        .local();
    let (mut store, tenant) = (stores.get(&key.name).await?, tenants.get_opt(&key.name).await?);
    // A control plane that the region has just started would stop if its host's other intent lacked it.
    // A release must be listed even if it sleeps or is deleted.
    let needs_entry = tenant
        .as_ref()
        .is_some_and(|t| t.status.helm.is_some() || t.status.online && t.metadata.deletion_timestamp.is_none());
    for _ in 0..INTENT_CHECKS.0 * usize::from(needs_entry) {
        let intent = management
            .api::<IntentObject>()
            .local()
            .get_readable(&store.spec.cluster)
            .await?;
        if intent.is_none_or(|intent| intent.spec.tenant_ids().any(|id| *id == store.spec.tenant)) {
            break;
        }
        link.ctx.clock.sleep(INTENT_CHECKS.1).await;
    }
    store.spec.delegation = None;
    let mut ops = vec![store.update()?];
    if !is_planted(Bug::LateGrant) {
        ops.push(fence_grants());
    }
    if let Some(mut tenant) = tenant {
        tenant.status.store.delegation = None;
        ops.push(tenant.update()?);
    }
    link.write(MANAGEMENT, ops).await?;
    tracing::info!(tenant = %key, "returned a tenant cluster to the management group");
    Ok(())
}
