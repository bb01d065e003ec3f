//! Counts a tenant's usage in its key space, and replaces its account with the result.
//!
//! A count first rewrites the tenant's fence key. Every write that grows usage compares the revision of that key, so
//! from then on no earlier reservation can be used, and usage can only shrink until the new account is stored.

use crate::holders::{TenantPolicy, decode_account, load_quotas, put_account, rejected, unchanged};
use crate::usage::{needs_value, resources_for, usage};
use bytes::Bytes;
use hanse_api::access::quota::{Account, Amounts, add};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::delegation::is_reconciled_by;
use hanse_api::kinds::{QUOTA_ACCOUNTS, TENANT_STORES};
use hanse_api::quantity::Quantity;
use hanse_api::{Reason, json};
use hanse_ledger::allowances::registry_of;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use hanse_state::pb::{self, compare, request_op::Request};
use hanse_state::{Access, KeySpaces, StoreError, keys};
use std::collections::BTreeSet;

/// The fence key. It exists while the tenant has an account, and its value lists the counted names, one per line.
/// kube-apiserver uses only keys below `/registry/`.
pub(crate) const FENCE_KEY: &[u8] = b"hanse/quota";
/// The fence of an account that was counted without one. No reservation can be made before the next count.
pub(crate) const UNFENCED: i64 = -1;
/// Page size for objects whose values are read. At 1.5 MiB each, a page has at most 24 MiB.
pub(crate) const VALUE_PAGE: i64 = 16;
/// Page size for objects of which only the keys are read.
const KEY_PAGE: i64 = 2000;

/// Returns the comparison that `key` has `revision`, or does not exist if that is 0.
pub(crate) fn has_revision(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key,
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        range_end: Bytes::new(),
    }
}

/// Reads one key of a tenant. A missing key has revision 0.
pub(crate) async fn read(
    store: &dyn KeySpaces,
    access: &Access,
    key: Bytes,
    local: bool,
) -> Result<pb::KeyValue, StoreError> {
    let request = pb::RangeRequest {
        key,
        serializable: local,
        ..Default::default()
    };
    Ok(store.range(access, request).await?.kvs.pop().unwrap_or_default())
}

/// Returns a transaction with one operation.
pub(crate) fn txn(compare: Vec<pb::Compare>, request: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        compare,
        success: vec![pb::RequestOp { request: Some(request) }],
        failure: Vec::new(),
    }
}

/// Returns the usage of each of `names` in the local replica of a tenant's key space.
pub(crate) async fn measure(
    store: &dyn KeySpaces,
    access: &Access,
    names: &BTreeSet<String>,
) -> Result<Amounts, ObjectError> {
    let mut total: Amounts = names.iter().map(|name| (name.clone(), Quantity::ZERO)).collect();
    for resource in resources_for(names.iter()) {
        let mut request = pb::RangeRequest {
            key: Bytes::from_static(resource.prefix.as_bytes()),
            range_end: keys::prefix_end(resource.prefix.as_bytes()).into(),
            limit: if needs_value(resource) { VALUE_PAGE } else { KEY_PAGE },
            keys_only: !needs_value(resource),
            serializable: true,
            ..Default::default()
        };

        // The store's limit on the tenant's keys bounds this loop.
        loop {
            let page = store.range(access, request.clone()).await?;
            for object in &page.kvs {
                let mut amounts = usage(resource, &object.key, &object.value).map_err(|_| {
                    let key = String::from_utf8_lossy(&object.key);
                    rejected(
                        Reason::InternalError,
                        format!("the value of {key} cannot be decoded; delete it"),
                    )
                })?;
                amounts.retain(|name, _| names.contains(name));
                add(&mut total, &amounts);
            }

            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                break;
            };
            request.key = [&last.key[..], &[0_u8][..]].concat().into();
            tokio::task::yield_now().await;
        }
    }
    Ok(total)
}

/// The result of [`count`].
#[derive(Default)]
pub(crate) struct Count {
    /// The transaction that stores the result. It is empty if a later count was stored in the meantime.
    pub(crate) ops: Vec<Op>,
    /// The key space and the revision of a fence key that is no longer needed.
    obsolete_fence: Option<(Access, i64)>,
}

impl Count {
    /// Removes the fence key of a tenant that no longer has quotas. Call it only after the transaction has committed,
    /// because other tenants trust an account as long as it exists.
    pub(crate) async fn finish(&self, tenants: &dyn KeySpaces) -> Result<(), StoreError> {
        if let Some((access, revision)) = &self.obsolete_fence {
            let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: Bytes::from_static(FENCE_KEY),
                ..Default::default()
            });
            let same = has_revision(Bytes::from_static(FENCE_KEY), *revision);
            tenants.txn(access, txn(vec![same], delete)).await?;
        }
        Ok(())
    }
}

/// Counts the usage of a tenant cluster, or removes its account if it has no key space or no compute quota. Any server
/// may do this at any time. It does nothing if another registry is in charge of the tenant.
pub(crate) async fn count(
    objects: &Objects,
    tenants: &dyn KeySpaces,
    namespace: &str,
    name: &str,
) -> Result<Count, ObjectError> {
    let store_key = ObjectKey::new(&TENANT_STORES, namespace, name);
    let store = objects.get(&store_key).await?;
    let decoded = store
        .as_ref()
        .and_then(|store| json::from_slice::<TenantStore>(&store.value).ok());
    let spec = decoded.map(|store| store.spec);
    if !is_reconciled_by(spec.as_ref().and_then(|spec| spec.delegation), registry_of(objects)) {
        return Ok(Count::default());
    }

    let mut ops = vec![unchanged(store_key, store.as_ref())];
    // During a restore, the tenant is charged for the objects that it is about to have.
    let access = spec
        .as_ref()
        .map(|spec| Access::tenant(spec.committed_staging().unwrap_or(&spec.tenant)));

    // The fence is read before the quotas, so that one that is written for a newer quota is never removed.
    let old_fence = match &access {
        Some(access) => unless_dropped(read(tenants, access, Bytes::from_static(FENCE_KEY), false).await)?,
        None => None,
    };

    objects.revision().await?;
    let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
    ops.push(same_quotas);
    let mut names = quotas.compute_limits().names();
    let (policy, _) = TenantPolicy::load(objects, namespace, name).await?;
    names.extend(policy.limits.into_keys());

    let key = ObjectKey::new(&QUOTA_ACCOUNTS, namespace, name);
    let stored = objects.get_local(&key).await?;
    let Some((spec, access)) = spec.zip(access.clone()).filter(|_| !names.is_empty()) else {
        ops.push(match stored.map(|stored| stored.revision) {
            Some(expected) => Op::Delete { key, expected },
            None => unchanged(key, None),
        });
        let revision = old_fence
            .map(|fence| fence.mod_revision)
            .filter(|revision| *revision > 0);
        let obsolete_fence = access.zip(revision);
        return Ok(Count { ops, obsolete_fence });
    };

    let before = stored.map(|stored| decode_account(&stored.value)).unwrap_or_default();
    let mut account = fence_and_measure(tenants, spec.tenant, access, &names, &before).await?;

    // Reservations may have changed the account meanwhile. They are void, unless they belong to a later count.
    let stored = objects.get(&key).await?;
    let latest = stored
        .as_ref()
        .map(|stored| decode_account(&stored.value))
        .unwrap_or_default();
    if latest.tenant == account.tenant && !quotas.compute_limits().is_empty() {
        account.host = latest.host;
    }

    let (policy, same_owner) = TenantPolicy::load(objects, namespace, name).await?;
    account.owner = policy.owner;
    ops.extend([
        same_owner,
        put_account(key, &account, stored.map(|stored| stored.revision))?,
    ]);

    if latest.fence != before.fence && latest.fence > account.fence {
        ops.clear();
    }
    Ok(Count {
        ops,
        obsolete_fence: None,
    })
}

/// Rewrites the fence key, and returns an account with the usage after that.
async fn fence_and_measure(
    tenants: &dyn KeySpaces,
    tenant: String,
    access: Access,
    names: &BTreeSet<String>,
    before: &Account,
) -> Result<Account, ObjectError> {
    // The names of the old account stay fenced, because it remains in force if this count is never stored.
    let fenced: BTreeSet<&str> = names.iter().chain(before.counted.keys()).map(String::as_str).collect();
    let put = Request::RequestPut(pb::PutRequest {
        key: Bytes::from_static(FENCE_KEY),
        value: Vec::from_iter(fenced).join("\n").into(),
        ..Default::default()
    });

    let mut account = Account {
        tenant,
        counted: names.iter().map(|name| (name.clone(), Quantity::ZERO)).collect(),
        ..Account::default()
    };

    if let Some(response) = unless_dropped(tenants.txn(&access, txn(Vec::new(), put)).await)? {
        account.fence = response.header.unwrap_or_default().revision;
        // This linearizable read waits until the local replica has applied the fence.
        read(tenants, &access, Bytes::from_static(FENCE_KEY), false).await?;
        account.counted = measure(tenants, &access, names).await?;
    }
    Ok(account)
}

/// Returns `None` if the key space was dropped. A call without a host epoch is fenced for no other reason.
fn unless_dropped<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Fenced { .. }) => Ok(None),
        result => result.map(Some),
    }
}
