//! Commits a request together with its reservations, and repeats those after a conflict.

use std::collections::BTreeSet;

use hanse_api::{Reason, Status};
use hanse_state::objects::{Conflict, ObjectError, Objects, Op, retry_on_conflict};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::allowances::registry_of;
use crate::scope::Scope;
use crate::table::Table;

/// Locks that keep the reservations of one server from failing each other. Safety does not depend on them.
#[derive(Default)]
pub struct Turns(Table<Mutex<()>>);

impl Turns {
    /// Waits for the locks of `scopes` in the registry `objects`. All callers lock in the same order.
    pub async fn wait(&self, objects: &Objects, scopes: &[Scope]) -> Vec<OwnedMutexGuard<()>> {
        let registry = registry_of(objects);

        let mut locks = Vec::new();
        for scope in BTreeSet::from_iter(scopes) {
            let lock = self.0.get(&format!("{scope} {registry:?}"));
            locks.push(lock.lock_owned().await);
        }
        locks
    }
}

/// Commits `ops` with the operations that `reserve` returns. If one of the latter conflicts, it calls `reserve` again.
///
/// # Errors
///
/// Returns the error of `reserve` or of the commit, which includes a conflict of `ops`. Returns [`busy`] if the
/// reservation keeps conflicting.
pub async fn commit<F>(objects: &Objects, ops: &[Op], mut reserve: impl FnMut() -> F) -> Result<i64, ObjectError>
where
    F: Future<Output = Result<Vec<Op>, ObjectError>>,
{
    // The outer result is that of the reservation, and the inner one that of the caller's operations.
    let attempts = retry_on_conflict(|| {
        let reserving = reserve();
        async move {
            let mut all = ops.to_vec();
            all.extend(reserving.await?);

            match objects.commit(all).await {
                Err(conflict @ ObjectError::PreconditionFailed { index, .. }) if index >= ops.len() => Err(conflict),
                result => Ok(result),
            }
        }
    });
    attempts
        .await
        .map_err(busy_if_conflict("too many concurrent requests use the same quota"))?
}

/// Returns the 429 error for a `problem` that passes by itself.
pub fn busy(problem: &str) -> ObjectError {
    let status = Status::new(Reason::TooManyRequests, format!("{problem}; try again"));
    status.retry_after(1).into()
}

/// Returns a function that turns a conflict that has outlasted its retries into [`busy`].
pub fn busy_if_conflict(problem: &str) -> impl FnOnce(ObjectError) -> ObjectError {
    move |error| if error.is_conflict() { busy(problem) } else { error }
}
