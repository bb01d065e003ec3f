//! Records audit events for requests that change nothing.
//!
//! **Sessions and sensitive reads** wait until their event is stored, and concurrent ones share a write. If the store
//! does not confirm (no quorum), a request proceeds after [`CONFIRM_TIMEOUT`] with a logged warning, as long as fewer
//! than [`MAX_QUEUED_EVENTS`] events are queued. Beyond that, requests are rejected.
//!
//! **Denials** are recorded after the response, and identical ones are aggregated ([`crate::aggregator`]).
//!
//! Events that cannot be stored before shutdown are written to the process log.

use crate::aggregator::DenialAggregator;
use crate::context::Denial;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::mvcc::MAX_EVENTS;
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum number of session and read events waiting to be stored.
pub(crate) const MAX_QUEUED_EVENTS: usize = 1024;
/// Time that a request waits for queue capacity, and again for the store to confirm its event.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial and maximum delay between write retries.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

struct QueuedEvent {
    event: String,
    written: oneshot::Sender<()>,
}

#[derive(Clone)]
struct RecorderMetrics {
    written: IntCounter,
    merged: IntCounter,
    admitted_unrecorded: IntCounter,
    rejected: IntCounter,
    unwritten: IntCounter,
}

impl RecorderMetrics {
    fn new(registry: &Registry) -> Self {
        let counter = |name, help| register(registry, counter(name, help));
        Self {
            written: counter(
                "hanse_audit_events_total",
                "Number of audit events written for requests that change nothing.",
            ),
            merged: counter(
                "hanse_audit_denials_merged_total",
                "Number of denials counted in an overflow bucket because there were too many distinct ones.",
            ),
            admitted_unrecorded: counter(
                "hanse_audit_requests_admitted_unrecorded_total",
                "Number of sessions and reads that were admitted before their audit event was stored.",
            ),
            rejected: counter(
                "hanse_audit_requests_rejected_total",
                "Number of sessions and reads that were rejected because the audit queue was full.",
            ),
            unwritten: counter(
                "hanse_audit_events_unwritten_total",
                "Number of audit events that could not be stored and were written to the process log.",
            ),
        }
    }
}

/// Handle for recording audit events. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
    queue: mpsc::Sender<QueuedEvent>,
}

/// Returns the registry whose audit log receives the next write.
type Log = Box<dyn Fn() -> Objects + Send + Sync>;

struct Shared {
    log: Log,
    clock: SharedClock,
    denials: Mutex<DenialAggregator>,
    wake: Notify,
    counters: RecorderMetrics,
}

/// Background task that writes the queued events.
pub struct RecorderTask {
    shared: Arc<Shared>,
    queue: mpsc::Receiver<QueuedEvent>,
}

impl Recorder {
    /// Creates a recorder and the task that writes its events.
    pub fn new(objects: Objects, clock: SharedClock, metrics: &Registry) -> (Self, RecorderTask) {
        Self::build(Box::new(move || objects.clone()), clock, RecorderMetrics::new(metrics))
    }

    /// Creates a recorder with the same metrics and a queue of its own, for the registry that `log` returns.
    pub fn for_log(&self, log: impl Fn() -> Objects + Send + Sync + 'static) -> (Self, RecorderTask) {
        Self::build(Box::new(log), self.shared.clock.clone(), self.shared.counters.clone())
    }

    fn build(log: Log, clock: SharedClock, counters: RecorderMetrics) -> (Self, RecorderTask) {
        let (sender, queue) = mpsc::channel(MAX_QUEUED_EVENTS);
        let shared = Arc::new(Shared {
            log,
            clock,
            denials: Mutex::default(),
            wake: Notify::new(),
            counters,
        });
        let task = RecorderTask {
            shared: Arc::clone(&shared),
            queue,
        };
        (Self { shared, queue: sender }, task)
    }

    /// Queues an event and waits until it is stored or [`CONFIRM_TIMEOUT`] passes. Fails with 503 if the queue stays
    /// full.
    ///
    /// # Errors
    ///
    /// Returns 503 if the queue stays full.
    pub async fn record(&self, event: String) -> ApiResult<()> {
        let Shared { clock, counters, .. } = self.shared.as_ref();
        let permit = timeout(clock.as_ref(), CONFIRM_TIMEOUT, self.queue.reserve()).await;
        let Ok(Ok(permit)) = permit else {
            counters.rejected.inc();
            let message = format!(
                "the audit log is unavailable and {MAX_QUEUED_EVENTS} events are queued; retry when the store \
                 accepts writes again"
            );
            let status = Status::new(Reason::ServiceUnavailable, message).retry_after(5);
            return Err(Box::new(status));
        };

        let (written, confirmed) = oneshot::channel();
        permit.send(QueuedEvent { event, written });
        if !matches!(timeout(clock.as_ref(), CONFIRM_TIMEOUT, confirmed).await, Ok(Ok(()))) {
            counters.admitted_unrecorded.inc();
            tracing::warn!("admitting a request before its audit event is stored: the store does not respond");
        }
        Ok(())
    }

    /// Like [`Self::record`], for an action that has already happened. If the queue is full, the event goes to the
    /// process log.
    pub async fn record_or_log(&self, event: String) {
        if let Err(status) = self.record(event.clone()).await {
            self.shared.log_unwritten(&[event], &status.message);
        }
    }

    /// Stores `events` without queueing them, and retries until that succeeds or `stop` is cancelled.
    pub(crate) async fn write(&self, events: &[String], stop: &CancellationToken) {
        self.shared.write(events, stop).await;
    }

    /// Records a denial without waiting.
    pub fn record_denial(&self, denial: Denial) {
        if !self.shared.denials.lock().add(denial) {
            self.shared.counters.merged.inc();
        }
        self.shared.wake.notify_one();
    }
}

impl Shared {
    /// Completes when a flush of denials is due.
    async fn wait_for_flush(&self) {
        loop {
            let wait = self.denials.lock().time_until_flush(self.clock.mono());
            match wait {
                None => self.wake.notified().await,
                Some(wait) => return self.clock.sleep(wait).await,
            }
        }
    }

    fn take_denials(&self) -> Vec<String> {
        let now = self.clock.mono();
        let mut denials = self.denials.lock();
        match denials.time_until_flush(now) {
            Some(Duration::ZERO) => denials.flush(now),
            Some(_) | None => Vec::new(),
        }
    }

    /// Writes events, retrying until it succeeds or the process shuts down. If the outcome of a write is unknown, an
    /// event may be stored twice with the same ID.
    async fn write(&self, events: &[String], stop: &CancellationToken) {
        for events in events.chunks(MAX_EVENTS) {
            for attempt in 0.. {
                let result = timeout(
                    self.clock.as_ref(),
                    WRITE_TIMEOUT,
                    (self.log)().record_audit_events(events.to_vec()),
                )
                .await;
                let error: BoxError = match result {
                    Ok(Ok(())) => {
                        self.counters.written.inc_by(events.len() as u64);
                        break;
                    }
                    Ok(Err(error)) if !error.retryable() => {
                        self.log_unwritten(events, &error);
                        break;
                    }
                    Ok(Err(error)) => error.into(),
                    Err(elapsed) => elapsed.into(),
                };

                tracing::warn!(%error, events = events.len(), "failed to write audit events; retrying");
                tokio::select! {
                    () = stop.cancelled() => return self.log_unwritten(events, &error),
                    () = self.clock.sleep(RETRY.delay(attempt)) => {}
                }
            }
        }
    }

    fn log_unwritten(&self, events: &[String], error: &dyn std::fmt::Display) {
        for event in events {
            self.counters.unwritten.inc();
            tracing::error!(%error, event, "failed to store an audit event; it is recorded only in this log");
        }
    }
}

impl RecorderTask {
    /// Writes events until `stop` is cancelled, then flushes the rest.
    ///
    /// # Errors
    ///
    /// Logs failures and continues. The result is for the supervisor.
    pub async fn run(mut self, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            let first = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                entry = self.queue.recv() => entry,
                () = self.shared.wait_for_flush() => None,
            };
            self.write_batch(first, &stop).await;
        }

        self.queue.close();
        while let Ok(entry) = self.queue.try_recv() {
            self.write_batch(Some(entry), &stop).await;
        }

        let now = self.shared.clock.mono();
        let last = self.shared.denials.lock().flush(now);
        self.shared.write(&last, &stop).await;
        Ok(())
    }

    /// Writes as many queued events as fit in one transaction, and any denials that are due.
    async fn write_batch(&mut self, first: Option<QueuedEvent>, stop: &CancellationToken) {
        let mut entries: Vec<QueuedEvent> = first.into_iter().collect();
        while entries.len() < MAX_EVENTS
            && let Ok(entry) = self.queue.try_recv()
        {
            entries.push(entry);
        }

        let mut events = Vec::new();
        let mut waiting = Vec::new();
        for QueuedEvent { event, written } in entries {
            events.push(event);
            waiting.push(written);
        }

        self.shared.write(&events, stop).await;
        for written in waiting {
            // The waiting request may have been cancelled.
            let _notified = written.send(()).is_ok();
        }

        let denials = self.shared.take_denials();
        self.shared.write(&denials, stop).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use hanse_api::kinds::AUDIT_EVENTS;
    use hanse_base::clock::SystemClock;
    use hanse_state::objects::Page;

    #[tokio::test]
    async fn stalled_writer_admits_requests_up_to_queue_limit_without_losing_events() {
        let objects = testing::objects();
        let (recorder, task) = Recorder::new(objects.clone(), SystemClock::shared(), &Registry::new());
        let all = (0..MAX_QUEUED_EVENTS).map(|n| recorder.record(format!(r#"{{"auditID":"{n}"}}"#)));
        for result in futures::future::join_all(all).await {
            result.unwrap();
        }
        assert_eq!(
            recorder.shared.counters.admitted_unrecorded.get(),
            MAX_QUEUED_EVENTS as u64
        );
        let rejected = recorder.record("{}".into()).await.unwrap_err();
        assert_eq!(rejected.code, 503, "{rejected:?}");
        assert_eq!(recorder.shared.counters.rejected.get(), 1);
        // Queued events are written even if shutdown is immediate.
        let stop = CancellationToken::new();
        stop.cancel();
        task.run(stop).await.unwrap();
        let written = objects.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap();
        assert_eq!(written.items.len(), MAX_QUEUED_EVENTS);
    }
}
