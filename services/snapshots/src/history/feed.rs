//! Feeds a [`Recording`] from a watch of its tenant's key space. The watch follows the key space to another store
//! group, and never holds back a compaction.

use super::recording::Recording;
use crate::records::current_revision;
use bytes::Bytes;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_controller::StepCtx;
use hanse_state::watch::{Watch, WatchItem, WatchRequest};
use hanse_state::{Access, StoreError};
use std::time::Duration;

/// Delay between the attempts to open a watch.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// Maximum time to catch up with the store. A watch on another server reports its progress only every five seconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which a local watch is asked for its progress meanwhile.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// A recording and its watch.
pub(super) struct Feed<'a> {
    ctx: &'a StepCtx,
    access: Access,
    pub(super) recording: Recording,
    watch: Option<Watch>,
    backoff: Backoff,
}

impl<'a> Feed<'a> {
    /// Creates the feed of the tenant with this UID. It receives changes only while one of its methods runs.
    pub(super) fn new(ctx: &'a StepCtx, tenant: &str, recording: Recording) -> Self {
        Self {
            ctx,
            access: Access::tenant(tenant),
            recording,
            watch: None,
            backoff: BACKOFF,
        }
    }

    /// Opens the watch, or receives its next item. Never returns while the recording wants no changes. This method is
    /// cancel safe.
    pub(super) async fn receive(&mut self) {
        if !self.recording.wants_changes() {
            self.watch = None;
            self.recording.disconnect();
            return std::future::pending().await;
        }
        let Some(watch) = &mut self.watch else {
            if let Err(error) = Box::pin(self.connect()).await {
                tracing::debug!(tenant = self.access.space.tenant(), %error, "cannot watch the changes of a tenant");
            }
            return;
        };

        let item = watch.next().await;
        let now = self.ctx.clock.wall();
        match item {
            Some(WatchItem::Events { revision, events }) => self.recording.add(revision, events, now),
            Some(WatchItem::Progress { revision }) => self.recording.advance(revision),
            Some(WatchItem::Compacted { .. }) => {
                self.recording.interrupt(now);
                self.recording.lose_changes();
                return;
            }
            Some(WatchItem::Lagged) | None => {
                self.recording.interrupt(now);
                self.watch = None;
                return;
            }
        }
        self.backoff.reset();
    }

    async fn connect(&mut self) -> Result<(), StoreError> {
        let ctx = self.ctx;
        let delay = self.backoff.next(ctx.rng.as_ref());
        ctx.clock.sleep(delay).await;

        let current = current_revision(ctx, &self.access).await?;
        let request = WatchRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.recording.revision() + 1,
            progress_notify: true,
            ..WatchRequest::default()
        };
        let watch = ctx.tenants.watch(&self.access, request).await?;

        self.recording.connect(current.max(watch.created()));
        self.watch = Some(watch);
        Ok(())
    }

    /// Runs `work`, and keeps receiving changes, so that each gets its own time.
    pub(super) async fn receive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = self.receive() => {}
            }
        }
    }

    /// Receives every change that was acknowledged before the call, and extends the current interval up to that time.
    /// It stops early if the recording wants no more changes.
    ///
    /// # Errors
    ///
    /// Returns an error if the store group has no quorum, or the key space is closed.
    pub(super) async fn catch_up(&mut self) -> Result<(), StoreError> {
        if !self.recording.wants_changes() {
            return Ok(());
        }

        let ctx = self.ctx;
        let clock = ctx.clock.as_ref();
        let time = clock.wall();
        let access = self.access.clone();
        let current = self.receive_during(current_revision(ctx, &access)).await?;

        let received = timeout(clock, CATCH_UP_TIMEOUT, Box::pin(self.receive_until(current))).await;
        received.map_err(|_| StoreError::Timeout)?;
        if self.recording.wants_changes() {
            self.recording.confirm(time);
        }
        Ok(())
    }

    async fn receive_until(&mut self, revision: i64) {
        let ctx = self.ctx;
        while self.recording.wants_changes() {
            if let Some(progress) = self.watch.as_ref().and_then(Watch::progress) {
                self.recording.advance(progress);
            }
            if self.recording.has_reached(revision) {
                return;
            }

            if self.watch.is_none() {
                self.receive().await;
                continue;
            }
            tokio::select! {
                biased;
                () = self.receive() => {}
                () = ctx.clock.sleep(PROGRESS_INTERVAL) => {}
            }
        }
    }
}
