//! Wakes a task that reads objects from the local replica when they change.

use futures::future::{select_all, try_join_all};
use hanse_api::kinds::KindName;
use hanse_runtime::clock::SharedClock;
use hanse_state::objects::{ObjectEvent, ObjectWatch, Objects};
use std::time::Duration;

/// Delay before the watches are restarted.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Watches of some kinds, which restart when they end.
pub(crate) struct Changes<'a> {
    objects: &'a Objects,
    clock: &'a SharedClock,
    kinds: &'a [KindName],
    watches: Vec<ObjectWatch>,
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
            match try_join_all(self.kinds.iter().map(|kind| self.objects.watch(kind, None, 0))).await {
                Ok(watches) => return self.watches.extend(watches),
                Err(error) => tracing::debug!(%error, "cannot watch objects; will retry"),
            }
        } else {
            let all = self.watches.iter_mut().map(|watch| Box::pin(wait_for_change(watch)));
            if select_all(all).await.0 {
                return;
            }
        }
        self.watches.clear();
        self.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Returns false if the watch has ended.
async fn wait_for_change(watch: &mut ObjectWatch) -> bool {
    loop {
        match watch.next().await {
            Some(Ok(ObjectEvent::Progress { .. })) => {}
            Some(Ok(ObjectEvent::Put { .. } | ObjectEvent::Deleted { .. })) => return true,
            Some(Ok(ObjectEvent::Expired { .. }) | Err(_)) | None => return false,
        }
    }
}
