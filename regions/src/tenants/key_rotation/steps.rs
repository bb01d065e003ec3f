//! The effects of the `key_rotation` controller. Each can be repeated, also by a server that has lost its lease.

use super::Step;
use super::planner::{Action, NewKeys};
use hanse_api::fleet::intent::{Authority, TenantPki};
use hanse_api::fleet::{AgentKey, RevokedKey, TenantStoreSpec};
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::encryption::{EncryptionKeys, EncryptionStatus, KEY_NAME_PREFIX};
use hanse_api::tenants::rotation::{Credentials, KeyHolder, Rotation, RotationPhase};
use hanse_controller::secret_cipher::{KEY_COPY_PREFIX, SECRETS_PREFIX, SecretCipher, key_copies};
use hanse_controller::{StepCtx, StepError, StepOutcome, tenant_pki};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::Op;
use hanse_state::pb::{self, request_op::Request};
use hanse_state::sealed::replacement;
use hanse_state::{Access, keys::prefix_end};
use std::time::Duration;

/// Maximum number of Secrets in one step, and the time after which it leaves the rest to the next one.
const BATCH_KEYS: i64 = 4096;
const BATCH_TIME: Duration = Duration::from_secs(5);
/// Number of Secrets that are read and written at once. Each may have about a megabyte.
const PAGE_KEYS: usize = 16;
/// Maximum length of the storage key of a Secret, in bytes.
const MAX_CURSOR_BYTES: usize = 512;

/// Reads how often the agent of `cluster` was revoked. A stale result only causes one more rotation.
pub(crate) async fn read_revocations(ctx: &StepCtx, cluster: &str) -> Result<u64, StepError> {
    let key = ctx.objects.api::<AgentKey>().local().get_opt(cluster).await?;
    Ok(key.map_or(0, |key| key.spec.revocations))
}

/// Gives a new tenant its CA and its signing key, on its first host.
pub(crate) async fn first_credentials(ctx: &StepCtx, store: &mut TenantStoreSpec) -> Result<(), StepError> {
    let removed = ctx.objects.api::<RevokedKey>().local().select(|_| true).await?;
    let record = Credentials {
        first_holder: KeyHolder {
            cluster: store.cluster.clone(),
            revocations: read_revocations(ctx, &store.cluster).await?,
            epoch: store.epochs.current(),
        },
        removed_servers: removed.len() as u64,
        ..Credentials::default()
    };

    let pki = tenant_pki::generate(&store.tenant, ctx.clock.wall())?;
    store.keys.newest = describe(ctx, &pki.signer(), record)?;
    save_keys(ctx, store, &pki)
}

/// Makes a new tenant encrypt from its first Secret on.
pub(crate) async fn first_key(ctx: &StepCtx, store: &mut TenantStoreSpec) -> Result<(), StepError> {
    let mut pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let status = add_key(ctx, &mut pki.encryption, 0);
    activate(ctx, &store.tenant, &mut pki.encryption, &status.key).await?;
    store.keys.encryption = Some(status);
    save_keys(ctx, store, &pki)
}

pub(super) async fn execute(ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
    let mut object = step.store.object.as_ref().clone();
    let store = &mut object.spec;
    let mut ops = Vec::new();

    match &step.action {
        Action::MarkCompromised(revocations) => {
            let arrivals = &store.arrivals;
            store.keys.mark_compromised(|it| it.compromise(arrivals, revocations));
        }
        Action::Start(keys) => start(ctx, store, keys)?,
        Action::Join(requests) => {
            let newest = &mut store.keys.newest;
            newest.status.request = requests.number;
            newest.grace_period_seconds = newest.grace_period_seconds.max(requests.grace_period_seconds);
        }
        Action::Confirm => store.confirmed_keys.clone_from(&store.keys.version),
        Action::ConfirmAsleep => {
            store.confirmed_keys.clone_from(&store.keys.version);
            // A wake may start an API server from a stale cache, with the previous keys. It must not be able to write.
            store.epochs.advance();
            ops.push(Op::Require {
                key: step.key.key(VIRTUAL_CLUSTER_INSTANCES),
                revision: step.tenant_revision,
            });
        }
        Action::ConfirmRenewal => store.renewed_serial = store.keys.newest.serial,
        Action::Advance => advance(ctx, store).await?,
        Action::Rewrite => rewrite_batch(ctx, store).await?,
        Action::Report(failure) => match &mut store.keys.rotation {
            Some(rotation) => rotation.error.clone_from(failure),
            // No later step would clear the message.
            None => return Ok(StepOutcome::Converged),
        },
    }

    let since = store.keys.compromised_since.unwrap_or_else(|| ctx.clock.wall());
    store.keys.compromised_since = store.keys.compromise().map(|_| since);

    let key = step.key.key(TENANT_STORES);
    ops.push(Op::put(key, &object, Some(step.store.revision))?);
    ctx.commit(ops).await
}

/// Adds the new keys, which are only trusted. They replace those that are still being distributed.
fn start(ctx: &StepCtx, store: &mut TenantStoreSpec, new: &NewKeys) -> Result<(), StepError> {
    let mut pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let keys = &mut store.keys;
    if keys.phase() == Some(RotationPhase::Distributing) {
        pki.encryption.remove_inactive();
    }
    keys.rotation = Some(Rotation {
        adds_first_key: new.encryption.is_some() && pki.encryption.active.is_none(),
        ..Rotation::default()
    });

    if let Some(request) = new.encryption {
        keys.encryption = Some(add_key(ctx, &mut pki.encryption, request));
    }
    if let Some(record) = new.credentials.as_deref() {
        let authority = tenant_pki::add(&mut pki, &store.tenant, ctx.clock.wall())?;
        let newest = describe(ctx, &authority, record.clone())?;
        let replaced = std::mem::replace(&mut keys.newest, newest);
        keys.previous.get_or_insert(replaced);
    }
    save_keys(ctx, store, &pki)
}

/// Completes the `record` of an `authority` that has just been generated.
fn describe(ctx: &StepCtx, authority: &Authority, mut record: Credentials) -> Result<Credentials, StepError> {
    record.serial = authority.serial;
    record.status.created_at = ctx.clock.wall();
    record.status.ca_expires_at = tenant_pki::ca_expiry(authority)?;
    Ok(record)
}

/// Ends the current phase.
async fn advance(ctx: &StepCtx, store: &mut TenantStoreSpec) -> Result<(), StepError> {
    let mut pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let keys = &mut store.keys;
    let renewing = keys.previous.as_ref().map(|_| RotationPhase::Renewing);

    let next = match keys.phase() {
        Some(RotationPhase::Distributing) => {
            if let Some(newest) = &keys.encryption {
                activate(ctx, &store.tenant, &mut pki.encryption, &newest.key).await?;
            }
            tenant_pki::activate(&mut pki, ctx.clock.wall())?;
            Some(RotationPhase::Activating)
        }
        Some(RotationPhase::Activating) => {
            if keys.previous.is_some() {
                keys.newest.signs_since.get_or_insert(ctx.clock.wall());
            }
            keys.encryption.as_ref().map(|_| RotationPhase::Rewriting).or(renewing)
        }
        Some(RotationPhase::Rewriting) => {
            remove_previous(ctx, &Access::tenant(&*store.tenant), &mut pki.encryption).await?;
            renewing
        }
        Some(RotationPhase::Renewing) => {
            tenant_pki::retire(&mut pki);
            keys.previous = None;
            Some(RotationPhase::Retiring)
        }
        Some(RotationPhase::Retiring) | None => None,
    };

    keys.rotation = next.map(|phase| Rotation {
        phase,
        ..Rotation::default()
    });
    if pki.generation() != keys.generation {
        save_keys(ctx, store, &pki)?;
    }
    Ok(())
}

/// Rewrites the next batch of Secrets, and ends the phase after the last one.
async fn rewrite_batch(ctx: &StepCtx, store: &mut TenantStoreSpec) -> Result<(), StepError> {
    let fenced = ctx.tenants.set_fence(&store.tenant, store.epochs.fence()).await;
    fenced.map_err(StepError::TenantStore)?;

    let pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let cipher = SecretCipher::new(&pki.encryption)?;
    let rotation = store.keys.rotation.get_or_insert_default();
    rotation.error.clear();
    if rewrite(ctx, &Access::tenant(&*store.tenant), &cipher, rotation).await? {
        advance(ctx, store).await?;
    }
    Ok(())
}

fn save_keys(ctx: &StepCtx, store: &mut TenantStoreSpec, pki: &TenantPki) -> Result<(), StepError> {
    store.sealed_pki = tenant_pki::seal(&ctx.sealer, ctx.rng.as_ref(), &store.tenant, pki)?;
    store.keys.generation = pki.generation();
    store.keys.version = pki.version();
    Ok(())
}

fn add_key(ctx: &StepCtx, keys: &mut EncryptionKeys, request: u64) -> EncryptionStatus {
    let mut id = [0; 8];
    ctx.rng.fill(&mut id);
    let status = EncryptionStatus {
        key: format!("{KEY_NAME_PREFIX}{:016x}", u64::from_be_bytes(id)),
        key_created_at: ctx.clock.wall(),
        request,
    };
    keys.add(&status.key, &Sealer::generate(ctx.rng.as_ref()));
    status
}

/// Activates the key `name`. Its copy is in the key space before any Secret needs it.
async fn activate(ctx: &StepCtx, tenant: &str, keys: &mut EncryptionKeys, name: &str) -> Result<(), StepError> {
    keys.activate(name);
    let copies = key_copies(&ctx.sealer, ctx.rng.as_ref(), tenant, keys)?;
    let puts = copies.into_iter().map(|copy| {
        Request::RequestPut(pb::PutRequest {
            key: copy.key,
            value: copy.value,
            ..Default::default()
        })
    });
    let txn = transaction(puts);
    write(ctx, &Access::tenant(tenant), txn).await
}

async fn remove_previous(ctx: &StepCtx, access: &Access, keys: &mut EncryptionKeys) -> Result<(), StepError> {
    let txn = transaction(keys.remove_inactive().into_iter().map(|name| {
        Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: format!("{KEY_COPY_PREFIX}{name}").into(),
            ..Default::default()
        })
    }));
    write(ctx, access, txn).await
}

fn transaction(requests: impl Iterator<Item = Request>) -> pb::TxnRequest {
    pb::TxnRequest {
        success: requests
            .map(|request| pb::RequestOp { request: Some(request) })
            .collect(),
        ..Default::default()
    }
}

async fn write(ctx: &StepCtx, access: &Access, txn: pb::TxnRequest) -> Result<(), StepError> {
    ctx.tenants
        .txn(access, txn)
        .await
        .map(drop)
        .map_err(StepError::TenantStore)
}

/// Encrypts the next batch of Secrets with the active key. Returns true if it was the last.
async fn rewrite(
    ctx: &StepCtx,
    access: &Access,
    cipher: &SecretCipher,
    state: &mut Rotation,
) -> Result<bool, StepError> {
    let deadline = ctx.clock.mono() + BATCH_TIME;
    // A read counts all keys of its range, so only this one has an open end.
    let listing = pb::RangeRequest {
        key: format!("{}\0", state.cursor.as_str().max(SECRETS_PREFIX)).into(),
        range_end: prefix_end(SECRETS_PREFIX.as_bytes()).into(),
        limit: BATCH_KEYS,
        keys_only: true,
        ..Default::default()
    };
    let listed = ctx
        .tenants
        .range(access, listing)
        .await
        .map_err(StepError::TenantStore)?;
    state.remaining = listed.count.unsigned_abs();

    for page in listed.kvs.chunks(PAGE_KEYS) {
        let mut writes = Vec::new();
        for row in page {
            let cursor = std::str::from_utf8(&row.key)
                .ok()
                .filter(|key| key.len() <= MAX_CURSOR_BYTES);
            let invalid = || StepError::TenantData("a stored Secret has an invalid name".to_owned());
            cursor.ok_or_else(invalid)?.clone_into(&mut state.cursor);
            writes.push(rewrite_one(ctx, access, cipher, row.key.clone()));
        }

        futures::future::try_join_all(writes).await?;
        state.rewritten += page.len() as u64;
        state.remaining = state.remaining.saturating_sub(page.len() as u64);
        if ctx.clock.mono() >= deadline {
            return Ok(false);
        }
    }
    Ok(!listed.more)
}

/// Rewrites one Secret, unless it changes meanwhile: the API server has then used the active key itself.
async fn rewrite_one(
    ctx: &StepCtx,
    access: &Access,
    cipher: &SecretCipher,
    key: bytes::Bytes,
) -> Result<(), StepError> {
    let request = pb::RangeRequest {
        key,
        // The listing was linearizable.
        serializable: true,
        ..Default::default()
    };
    let mut found = ctx
        .tenants
        .range(access, request)
        .await
        .map_err(StepError::TenantStore)?;
    let Some(row) = found.kvs.pop().filter(|row| cipher.is_outdated(&row.value)) else {
        return Ok(());
    };
    let row = cipher
        .decrypt(row)
        .map_err(|error| StepError::TenantData(error.to_string()))?;
    write(ctx, access, replacement(cipher.encrypt(ctx.rng.as_ref(), row)?)).await
}
