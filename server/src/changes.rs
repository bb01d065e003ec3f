//! Wakes a task that reads objects from the local replica when they change.

use futures::future::{select_all, try_join_all};
use futures::stream::{BoxStream, StreamExt as _};
use hanse_api::kinds::KindName;
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::objects::{ObjectError, Objects};
use serde_json::Value;
use std::time::Duration;

/// Delay before the watches are restarted.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of pending changes of one kind that count as one.
const MAX_BURST: usize = 1024;

/// Watches of some kinds, which restart when they end.
pub(crate) struct Changes<'a> {
    objects: &'a Objects,
    clock: &'a SharedClock,
    kinds: &'a [KindName],
    watches: Vec<BoxStream<'static, ()>>,
}

impl<'a> Changes<'a> {
    pub(crate) const fn new(objects: &'a Objects, clock: &'a SharedClock, kinds: &'a [KindName]) -> Self {
        Self {
            objects,
            clock,
            kinds,
            watches: Vec::new(),
        }
    }

    /// Waits until the objects must be read again: after a change, and whenever one may have been missed. Cancel safe.
    pub(crate) async fn next(&mut self) {
        if self.watches.is_empty() {
            match try_join_all(self.kinds.iter().map(|kind| watch(self.objects, kind))).await {
                Ok(watches) => return self.watches.extend(watches),
                Err(error) => tracing::debug!(%error, "cannot watch objects; will retry"),
            }
        } else if select_all(self.watches.iter_mut().map(|watch| watch.next()))
            .await
            .0
            .is_some()
        {
            return;
        }
        self.watches.clear();
        self.clock.sleep(RETRY_INTERVAL).await;
    }

    /// Like [`Self::next`], but waits for at most `limit`. Returns true if the objects must be read again.
    pub(crate) async fn next_within(&mut self, limit: Duration) -> bool {
        let clock = self.clock;
        let has_changed = timeout(clock.as_ref(), limit, self.next()).await.is_ok();
        has_changed || self.watches.is_empty()
    }

    /// Waits for all of `interval`. Returns true if the objects must be read again.
    pub(crate) async fn sleep(&mut self, interval: Duration) -> bool {
        let end = self.clock.mono() + interval;
        let must_read = self.next_within(interval).await;
        if must_read {
            self.clock.sleep(end.saturating_sub(self.clock.mono())).await;
        }
        must_read
    }
}

async fn watch(objects: &Objects, kind: &KindName) -> Result<BoxStream<'static, ()>, ObjectError> {
    let changes = objects.api_of::<Value>(kind).watch(0).await?.map(drop);
    Ok(changes.ready_chunks(MAX_BURST).map(drop).boxed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use hanse_api::kinds::AGENT_KEYS;
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_base::supervisor::Supervisor;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::{ObjectKey, Op};
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
    use std::sync::Arc;

    #[tokio::test]
    async fn pending_changes_do_not_cause_one_read_each() {
        let clock = SystemClock::shared();
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: Arc::clone(&clock),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());
        let mut changes = Changes::new(&objects, &clock, &[AGENT_KEYS]);
        changes.next().await;
        let creations = ["a", "b", "c"].map(|name| Op::Create {
            key: ObjectKey::new(&AGENT_KEYS, "", name),
            value: "{}".into(),
        });
        objects.commit(creations.into()).await.unwrap();
        changes.next().await;
        assert_eq!(changes.next().now_or_never(), None);
        assert!(!changes.sleep(Duration::from_millis(1)).await, "nothing has changed");

        let creation = Op::Create {
            key: ObjectKey::new(&AGENT_KEYS, "", "d"),
            value: "{}".into(),
        };
        objects.commit(vec![creation]).await.unwrap();
        assert!(changes.next_within(Duration::from_secs(60)).await);
    }
}
