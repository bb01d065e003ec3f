//! Enforces project quotas in the transactions of the management group.

use hanse_state::objects::{ObjectError, Objects, Op};

/// Checks the instance quotas for `ops`, which may create, wake or change tenant clusters. Returns operations to append
/// to the same transaction. They fail if another write has used the quota in the meantime; the caller then tries again.
///
/// # Errors
///
/// Returns [`ObjectError::Rejected`] with a 403 status if a quota would be exceeded, or the error of the store.
pub async fn admit(_objects: &Objects, _ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    Ok(Vec::new()) // PLACEHOLDER(quotas)
}

/// Commits `ops` within the instance quotas. Conflicts with other users of the quota are retried.
///
/// # Errors
///
/// Returns the errors of [`admit`] and of the commit.
pub async fn commit(objects: &Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
    objects.commit(ops).await // PLACEHOLDER(quotas)
}
