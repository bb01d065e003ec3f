//! Size limits of audited transactions.
//!
//! `hanse_meta::audit` defines the hash chain. The state machine appends events to it when it applies a command.
//! Only then is their order known, and writers do not have to agree on the chain head in advance.

use crate::error::StoreError;
use crate::keys::KeySpace;
use crate::mvcc::{MAX_REQUEST_BYTES, check_txn};
use crate::pb;
use crate::pb::command::AuditedTxn;
use prost::Message as _;

/// Maximum number of audit events per transaction.
pub const MAX_EVENTS: usize = 64;
/// Maximum size of one audit event in bytes.
pub const MAX_EVENT_BYTES: usize = 16 * 1024;

/// Builds and validates an audited transaction before it is proposed.
///
/// # Errors
///
/// Returns an error if the transaction is invalid or the events exceed the limits.
pub fn check_audited(txn: pb::TxnRequest, events: Vec<String>) -> Result<AuditedTxn, StoreError> {
    let audited = AuditedTxn { txn: Some(txn), events };
    check(&KeySpace::Registry, &audited)?;
    Ok(audited)
}

/// Rejects audited transactions that are too large or outside the registry. Tenants' writes are audited by their own
/// API servers.
pub(crate) fn check(space: &KeySpace, audited: &AuditedTxn) -> Result<(), StoreError> {
    if *space != KeySpace::Registry {
        return Err(StoreError::InvalidTenant(space.tenant().to_owned()));
    }

    let AuditedTxn { txn, events } = audited;
    if events.len() > MAX_EVENTS {
        return Err(StoreError::TooManyOps);
    }
    let large = events.iter().any(|event| event.len() > MAX_EVENT_BYTES);
    if large || audited.encoded_len() > MAX_REQUEST_BYTES + MAX_EVENT_BYTES {
        return Err(StoreError::TooLarge);
    }

    txn.as_ref().map_or(Ok(()), check_txn)
}
