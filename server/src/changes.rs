//! Wakes a task that reads objects from the local replica when they change.

use futures::future::{select_all, try_join_all};
use futures::stream::{BoxStream, StreamExt as _};
use hanse_api::kinds::KindName;
use hanse_runtime::clock::SharedClock;
use hanse_state::objects::{ObjectError, Objects};
use serde_json::Value;
use std::time::Duration;

/// Delay before the watches are restarted.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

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
}

async fn watch(objects: &Objects, kind: &KindName) -> Result<BoxStream<'static, ()>, ObjectError> {
    Ok(objects.api_of::<Value>(kind).watch(0).await?.map(drop).boxed())
}
