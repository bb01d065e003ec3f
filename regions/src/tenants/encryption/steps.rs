//! The effects of the `encryption` controller. Each can be repeated, also by a server that has lost its lease.

use super::{Action, Step};
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::encryption::{
    EncryptionKeys, EncryptionPhase, EncryptionState, EncryptionStatus, KEY_NAME_PREFIX,
};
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

/// Makes a new tenant encrypt from its first Secret on.
pub(crate) async fn first_key(ctx: &StepCtx, store: &mut TenantStoreSpec) -> Result<(), StepError> {
    let mut pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let mut state = add_key(ctx, &mut pki.encryption, 0);
    activate(ctx, &store.tenant, &mut pki.encryption, &state.status.key).await?;
    state.status.phase = EncryptionPhase::Encrypted;
    store.encryption = Some(state);
    save_keys(ctx, store, &pki)
}

pub(super) async fn execute(ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
    let mut object = step.store.object.as_ref().clone();
    let store = &mut object.spec;
    let mut pki = tenant_pki::open(&ctx.sealer, &store.tenant, &store.sealed_pki)?;
    let generation = pki.encryption.generation;

    match (&step.action, store.encryption.as_deref_mut()) {
        (Action::AddKey(request), _) => {
            store.encryption = Some(add_key(ctx, &mut pki.encryption, *request));
        }
        (_, None) => return Ok(StepOutcome::Converged),
        // No later step would clear the message.
        (Action::Report(_), Some(state)) if state.status.phase == EncryptionPhase::Encrypted => {
            return Ok(StepOutcome::Converged);
        }
        (Action::Report(failure), Some(state)) => state.status.message.clone_from(failure),
        (Action::Confirm | Action::ConfirmAsleep(_), Some(state)) => store.confirmed_keys.clone_from(&state.version),
        (Action::Advance, Some(state)) => {
            state.status.message.clear();
            if state.status.phase == EncryptionPhase::Distributing {
                activate(ctx, &store.tenant, &mut pki.encryption, &state.status.key).await?;
                state.status.phase = EncryptionPhase::Activating;
            } else {
                state.status.phase = EncryptionPhase::Rewriting;
            }
        }
        (Action::Rewrite, Some(state)) => {
            state.status.message.clear();
            let fenced = ctx.tenants.set_fence(&store.tenant, store.epochs.current()).await;
            fenced.map_err(StepError::TenantStore)?;
            let access = Access::tenant(&*store.tenant);
            if rewrite(ctx, &access, &SecretCipher::new(&pki.encryption)?, state).await? {
                remove_previous(ctx, &access, &mut pki.encryption).await?;
                state.status.phase = EncryptionPhase::Encrypted;
                state.cursor.clear();
            }
        }
    }

    let mut ops = Vec::new();
    if let Action::ConfirmAsleep(revision) = step.action {
        // A wake may start an API server from a stale cache, with the previous keys. It must not be able to write.
        store.epochs.advance();
        let key = step.key.key(VIRTUAL_CLUSTER_INSTANCES);
        ops.push(Op::Require { key, revision });
    }

    if pki.encryption.generation != generation {
        save_keys(ctx, store, &pki)?;
    }
    ops.push(Op::put(
        step.key.key(TENANT_STORES),
        &object,
        Some(step.store.revision),
    )?);
    ctx.commit(ops).await
}

fn save_keys(
    ctx: &StepCtx,
    store: &mut TenantStoreSpec,
    pki: &hanse_api::fleet::intent::TenantPki,
) -> Result<(), StepError> {
    store.sealed_pki = tenant_pki::seal(&ctx.sealer, ctx.rng.as_ref(), &store.tenant, pki)?;
    let state = store.encryption.get_or_insert_default();
    state.generation = pki.encryption.generation;
    state.version = pki.encryption.version();
    Ok(())
}

fn add_key(ctx: &StepCtx, keys: &mut EncryptionKeys, request: u64) -> Box<EncryptionState> {
    let mut id = [0; 8];
    ctx.rng.fill(&mut id);
    let status = EncryptionStatus {
        key: format!("{KEY_NAME_PREFIX}{:016x}", u64::from_be_bytes(id)),
        key_created_at: ctx.clock.wall(),
        request,
        ..EncryptionStatus::default()
    };
    keys.add(&status.key, &Sealer::generate(ctx.rng.as_ref()));
    Box::new(EncryptionState {
        status,
        ..EncryptionState::default()
    })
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
    state: &mut EncryptionState,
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
    state.status.remaining = listed.count.unsigned_abs();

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
        state.status.rewritten += page.len() as u64;
        state.status.remaining = state.status.remaining.saturating_sub(page.len() as u64);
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
