//! A fair limit on concurrent transfers.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex as AsyncMutex, Semaphore};

/// Maximum number of concurrent transfers to the installation's storage.
const INSTALLATION_SLOTS: usize = 4;
/// Maximum number of concurrent transfers to the buckets of projects, which may be arbitrarily slow.
const BUCKET_SLOTS: usize = 8;
/// Maximum number of snapshots that are written at once.
pub const MAX_CONCURRENT_SNAPSHOTS: usize = INSTALLATION_SLOTS + BUCKET_SLOTS;

/// A project's namespace, and whether the transfer goes to a bucket of the project.
type QueueKey = (String, bool);

/// Gives the projects turns. A project holds or waits for at most one slot of each kind, first in, first out.
#[derive(Debug)]
pub(crate) struct FairQueue {
    installation: Semaphore,
    buckets: Semaphore,
    projects: Mutex<BTreeMap<QueueKey, Weak<AsyncMutex<()>>>>,
}

impl Default for FairQueue {
    fn default() -> Self {
        Self {
            installation: Semaphore::new(INSTALLATION_SLOTS),
            buckets: Semaphore::new(BUCKET_SLOTS),
            projects: Mutex::default(),
        }
    }
}

impl FairQueue {
    /// Waits for a slot, which is held until the result is dropped.
    pub(crate) async fn acquire<'a>(&'a self, namespace: &str, is_bucket: bool) -> impl Send + use<'a> {
        let turn = self.project((namespace.to_owned(), is_bucket)).lock_owned().await;
        let slots = if is_bucket { &self.buckets } else { &self.installation };
        // The semaphores are never closed.
        (slots.acquire().await.ok(), turn)
    }

    fn project(&self, key: QueueKey) -> Arc<AsyncMutex<()>> {
        let mut projects = self.projects.lock();
        projects.retain(|_, lock| lock.strong_count() > 0);
        let lock = projects.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        projects.insert(key, Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn slow_buckets_do_not_starve_other_projects() {
        let queue = FairQueue::default();
        let acquire = |project: usize| queue.acquire(&project.to_string(), true).now_or_never().unwrap();
        let slow = acquire(0);
        let mut backlog = Box::pin(queue.acquire("0", true));
        assert!((&mut backlog).now_or_never().is_none(), "a project has one slot");
        let _others: Vec<_> = (1..BUCKET_SLOTS).map(acquire).collect();
        let mut newcomer = Box::pin(queue.acquire("new", true));
        assert!((&mut newcomer).now_or_never().is_none());
        assert!(
            queue.acquire("0", false).now_or_never().is_some(),
            "the installation's storage has its own slots"
        );
        drop(slow);
        assert!((&mut backlog).now_or_never().is_none());
        assert!(newcomer.now_or_never().is_some(), "it is served before the backlog");
    }
}
