//! The rotation of the installation's seal key: the operator's requests, and the check of what the servers store.

use super::client::Client;
use super::network;
use super::state::{REGIONS, fleet};
use crate::world::HOSTS;
use anyhow::{Context as _, Result, ensure};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::keyring::{KEYRING_PATH, KeyRole, KeyringStatus, KeyringStep, ServerKeyState};
use hanse_api::kinds::{AUDIT_EVENTS, RETAINED_STORES, TENANT_STORES};
use hanse_base::rng::SystemRng;
use hanse_crypto::seal::{Sealer, sealed_with};
use hanse_server::simulated::Endpoints;
use hanse_state::keys::{kind_prefix, prefix_end};
use hanse_state::pb::{KeyValue, RangeRequest};
use hanse_state::sealed::MAGIC;
use hanse_state::{Access, GroupId, Store as _};
use serde_json::Value;

/// Number of keys from which [`rotate`] adds none. Each takes a search of all rows to delete.
const MAX_KEYS: usize = 4;
const OPERATOR: Client = Client::operator(0);

async fn read_status(operator: Client) -> Result<KeyringStatus> {
    Ok(serde_json::from_value(operator.get(KEYRING_PATH).await?)?)
}

/// Takes `step` if the keyring still has `generation`, and returns the next status.
async fn take_step(operator: Client, step: KeyringStep, generation: u64, force: bool) -> Result<KeyringStatus> {
    let name = step.name();
    let path = format!("{KEYRING_PATH}?step={name}&generation={generation}&force={force}");
    Ok(serde_json::from_value(operator.post(&path, &Value::Null).await.ok()?)?)
}

fn active_key(status: &KeyringStatus) -> Result<&str> {
    let active = status.encryption_keys.iter().find(|key| key.role == KeyRole::Active);
    Ok(&active.context("no seal key is active")?.id)
}

/// Adds a seal key. The servers then activate it, reseal the store and retire the earlier keys.
pub(super) async fn rotate(operator: Client) -> Result<()> {
    let status = read_status(operator).await?;
    ensure!(status.encryption_keys.len() < MAX_KEYS, "there are enough seal keys");

    let replaced = active_key(&status)?.to_owned();
    take_step(operator, KeyringStep::RotateEncryptionKey, status.generation, false).await?;
    fleet(|fleet| fleet.replaced_seal_keys.insert(replaced));
    Ok(())
}

/// Deletes the oldest seal key, whatever the faults hold. With `force`, snapshots may still need it.
pub(super) async fn delete(operator: Client, force: bool) -> Result<()> {
    let status = read_status(operator).await?;
    delete_oldest(operator, &status, force).await.map(drop)
}

/// Deletes the oldest key of `status`, and returns the next status.
async fn delete_oldest(operator: Client, status: &KeyringStatus, force: bool) -> Result<KeyringStatus> {
    let keys = &status.encryption_keys;
    ensure!(
        keys.last().is_some_and(|key| key.role == KeyRole::Retired),
        "the oldest seal key is not retired: {keys:?}, {:?}, {:?}",
        status.resealing,
        status.servers
    );

    take_step(operator, KeyringStep::DeleteEncryptionKey, status.generation, force).await
}

/// Deletes all old seal keys, and fails until every server has only the newest. Then checks what the servers store.
pub(super) async fn finish_rotations() -> Result<()> {
    let mut status = read_status(OPERATOR).await?;
    for _ in 1..status.encryption_keys.len() {
        status = delete_oldest(OPERATOR, &status, true).await?;
    }

    let current = status.servers_in(ServerKeyState::Current);
    ensure!(current.len() == REGIONS, "only {current:?} have the keyring");

    let key = active_key(&status)?;
    let is_replaced = fleet(|fleet| fleet.replaced_seal_keys.contains(key));
    ensure!(!is_replaced, "the seal key {key} is still active after its rotation");
    if status.generation == 0 {
        return Ok(());
    }

    for (server, name) in HOSTS[..REGIONS].iter().enumerate() {
        let searched = network::call(server, server, find_unreadable_row).await;
        if let Some(row) = searched.context("a server is down")?? {
            fleet(|fleet| fleet.violate("lost key", format_args!("{name} cannot open a value in {row}")));
        }
    }
    Ok(())
}

/// Returns the place of a row in the replicas of a server, with a sealed value that the keys of the server do not open.
async fn find_unreadable_row(server: Endpoints) -> Result<Option<String>> {
    let sealer = server.keyring.current().sealer()?;
    let mut spaces = vec![Access::registry()];
    spaces.extend(placed_tenants(&server).await?.iter().map(Access::tenant));

    let mut replicas = server.node.stores().borrow().clone();
    if fleet(|fleet| fleet.has_lost_region) {
        // A region that was given up keeps replicas that nothing reads or reseals.
        replicas.retain(|group, _| *group == GroupId::MANAGEMENT);
    }

    let everything = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..RangeRequest::default()
    };
    // Audit events never change, and nothing opens a value in them.
    let audit_events = kind_prefix(&AUDIT_EVENTS);
    let is_unreadable = |row: &&KeyValue| !row.key.starts_with(audit_events.as_bytes()) && !row_opens(&sealer, row);

    for (group, store) in replicas {
        store.linearize().await?;
        let machine = store.machine();
        for access in spaces.iter().filter(|access| machine.check_open(access).is_ok()) {
            let rows = machine.range(access, everything.clone()).await?.kvs;
            if let Some(row) = rows.iter().find(is_unreadable) {
                let key = row.key.escape_ascii();
                return Ok(Some(format!("{key} of {:?} in group {group}", access.space)));
            }
        }
    }
    Ok(None)
}

/// Returns the tenants that have a record of their key space, live or deleted.
///
/// A placement writes a copy of the first key before it commits that record. If the tenant cluster is deleted in
/// between, the copy stays, and nothing ever opens it.
async fn placed_tenants(server: &Endpoints) -> Result<Vec<String>> {
    let management = server.node.stores().borrow().get(&GroupId::MANAGEMENT).cloned();
    let management = management.context("the server has no replica of the management group")?;
    management.linearize().await?;

    let mut tenants = Vec::new();
    for kind in [TENANT_STORES, RETAINED_STORES] {
        let prefix = kind_prefix(&kind).into_bytes();
        let request = RangeRequest {
            range_end: prefix_end(&prefix).into(),
            key: prefix.into(),
            ..RangeRequest::default()
        };
        for row in management.machine().range(&Access::registry(), request).await?.kvs {
            let store: TenantStore = serde_json::from_slice(&row.value)?;
            tenants.push(store.spec.tenant);
        }
    }
    Ok(tenants)
}

/// Returns true if `sealer` opens every sealed value in `row`. Unlike the resealing, it has no list of fields.
fn row_opens(sealer: &Sealer, row: &KeyValue) -> bool {
    let object_opens = |json: &[u8]| match serde_json::from_slice::<Value>(json) {
        Ok(object) => fields_open(sealer, &object),
        Err(_) => value_opens(sealer, json),
    };
    match row.value.strip_prefix(MAGIC) {
        Some(whole) => sealer.open(whole, &row.key).is_ok_and(|plain| object_opens(&plain)),
        None => object_opens(&row.value),
    }
}

fn fields_open(sealer: &Sealer, value: &Value) -> bool {
    match value {
        Value::String(text) => {
            let decoded = [BASE64.decode(text.as_bytes()), BASE64URL_NOPAD.decode(text.as_bytes())];
            decoded.iter().flatten().all(|bytes| value_opens(sealer, bytes))
        }
        Value::Array(items) => items.iter().all(|item| fields_open(sealer, item)),
        Value::Object(fields) => fields.values().all(|field| fields_open(sealer, field)),
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}

/// Returns true if `bytes` are not sealed, or if `sealer` opens them. Only resealing does that without their context.
fn value_opens(sealer: &Sealer, bytes: &[u8]) -> bool {
    sealed_with(bytes).is_none() || sealer.reseal(&SystemRng, bytes).is_ok()
}
