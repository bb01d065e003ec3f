//! Streams the audit log to one sink, with at-least-once delivery.
//!
//! Every server runs the task, but only the group's leader delivers. The sink's cursor, the sequence number of its last
//! event, is kept in the store and advances only after the sink has accepted a batch. A new leader resumes from the
//! cursor, so no event is skipped, a batch in flight may be repeated, and first deliveries are in sequence order. A
//! deposed leader can only cause duplicates, because the cursor update is conditional on the revision that it read.

use super::{DELIVERY_TIMEOUT, Sink};
use hanse_api::Timestamp;
use hanse_api::audit::{Link, export, name};
use hanse_api::kinds::{AUDIT_EVENTS, AUDIT_SINKS};
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_state::Role;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Page, StoredObject};
use hanse_telemetry::metrics::{
    IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, counter_vec, gauge_vec, register,
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Poll interval when there are no new events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first retry.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum delay between retries.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of events per delivery.
const MAX_BATCH: usize = 400;
/// Maximum size of a delivery in bytes. Web servers often limit request bodies to 1 MiB.
const MAX_BATCH_BYTES: usize = 512 * 1024;
/// Timeout of one store request.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Metrics of all sinks.
pub(super) struct SinkMetricFamilies {
    delivered: IntCounterVec,
    failures: IntCounterVec,
    lost: IntCounterVec,
    lag_events: IntGaugeVec,
    lag_seconds: IntGaugeVec,
}

/// Metrics of one sink.
pub(super) struct SinkMetrics {
    delivered: IntCounter,
    failures: IntCounter,
    lost: IntCounter,
    lag_events: IntGauge,
    lag_seconds: IntGauge,
}

impl SinkMetricFamilies {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name, help| register(registry, counter_vec(name, help, &["sink"]));
        let gauge = |name, help| register(registry, gauge_vec(name, help, &["sink"]));
        Self {
            delivered: counter(
                "hanse_audit_sink_events_total",
                "Number of events delivered to the sink.",
            ),
            failures: counter(
                "hanse_audit_sink_failures_total",
                "Number of deliveries that failed and will be retried.",
            ),
            lost: counter(
                "hanse_audit_sink_lost_total",
                "Number of events that were trimmed from the audit log before they were delivered.",
            ),
            lag_events: gauge(
                "hanse_audit_sink_lag_events",
                "Number of events not yet delivered to the sink; 0 on servers other than the leader.",
            ),
            lag_seconds: gauge(
                "hanse_audit_sink_lag_seconds",
                "Age of the oldest event not yet delivered to the sink; 0 on servers other than the leader.",
            ),
        }
    }

    pub(super) fn for_sink(&self, sink: &str) -> SinkMetrics {
        SinkMetrics {
            delivered: self.delivered.with_label_values(&[sink]),
            failures: self.failures.with_label_values(&[sink]),
            lost: self.lost.with_label_values(&[sink]),
            lag_events: self.lag_events.with_label_values(&[sink]),
            lag_seconds: self.lag_seconds.with_label_values(&[sink]),
        }
    }
}

impl SinkMetrics {
    fn set_lag(&self, events: i64, age: Duration) {
        self.lag_events.set(events);
        self.lag_seconds.set(i64::try_from(age.as_secs()).unwrap_or(i64::MAX));
    }
}

/// The stored form of a [`Cursor`].
#[derive(Deserialize)]
struct StoredCursor {
    spec: CursorSpec,
}

#[derive(Deserialize)]
struct CursorSpec {
    sequence: u64,
}

/// Delivery position of a sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Sequence number of the last delivered event, or 0 if there is none.
    pub(crate) sequence: u64,
    /// Revision of the stored cursor, or 0 if it is not stored yet.
    revision: i64,
}

impl Cursor {
    fn key(sink: &str) -> ObjectKey {
        ObjectKey::new(&AUDIT_SINKS, "", sink)
    }

    /// Reads the cursor from the store.
    pub(crate) async fn read(objects: &Objects, sink: &str) -> Result<Self, ObjectError> {
        let stored = objects.get(&Self::key(sink)).await?;
        let parse = |stored: StoredObject| Self {
            sequence: hanse_api::json::from_slice(&stored.value).map_or(0, |stored: StoredCursor| stored.spec.sequence),
            revision: stored.revision,
        };
        Ok(stored.map(parse).unwrap_or_default())
    }

    /// Advances the cursor to `sequence`. Fails if another server has changed it.
    async fn advance(self, objects: &Objects, sink: &str, sequence: u64) -> Result<Self, ObjectError> {
        let key = Self::key(sink);
        let object = json!({
            "apiVersion": AUDIT_SINKS.api_version(),
            "kind": AUDIT_SINKS.kind,
            "metadata": { "name": sink },
            "spec": { "sequence": sequence },
        });
        let op = Op::put(key, &object, (self.revision != 0).then_some(self.revision))?;
        let revision = objects.commit(vec![op]).await?;
        Ok(Self { sequence, revision })
    }
}

/// Events that are delivered together.
struct Batch {
    events: Vec<Value>,
    /// Sequence number of the last event.
    last: u64,
    /// Time of the first event.
    first_at: Timestamp,
    /// Number of events that were expected but are no longer in the log.
    missing: u64,
}

impl Batch {
    /// Builds the next batch from the events after the cursor. Returns `None` if there are none.
    fn after_cursor(items: &[StoredObject], cursor: Cursor) -> Option<Self> {
        let mut batch: Option<Self> = None;
        let mut bytes = 0;
        // Events that were trimmed before a new sink's first delivery do not count as missing.
        let mut expected = (cursor.revision != 0).then(|| cursor.sequence.saturating_add(1));
        for stored in items.iter().take(MAX_BATCH) {
            bytes += stored.value.len();
            if bytes > MAX_BATCH_BYTES && batch.is_some() {
                break;
            }
            let object = hanse_api::json::parse_stored(&stored.value).unwrap_or_default();
            // A malformed event cannot be delivered, so it is counted as missing.
            let Ok(link) = hanse_api::json::decode::<Link>(&object["spec"]) else {
                continue;
            };
            let at = Timestamp::from_millis(link.at);
            let batch = batch.get_or_insert_with(|| Self::empty(at));
            batch.missing += link.sequence.saturating_sub(expected.unwrap_or(link.sequence));
            batch.events.push(export(&object));
            batch.last = link.sequence;
            expected = Some(link.sequence.saturating_add(1));
        }
        batch
    }

    fn empty(first_at: Timestamp) -> Self {
        Self {
            events: Vec::new(),
            last: 0,
            first_at,
            missing: 0,
        }
    }
}

/// Outcome of one delivery attempt.
enum FeedStatus {
    /// There is nothing to deliver.
    Idle,
    /// A batch was delivered, and more events may follow.
    Delivered,
}

/// Task that feeds one sink.
pub(super) struct Feed {
    pub(super) objects: Objects,
    pub(super) clock: SharedClock,
    pub(super) rng: SharedRng,
    pub(super) name: String,
    pub(super) metrics: SinkMetrics,
}

impl Feed {
    /// Feeds the sink whenever this server is the leader, until `stop` is cancelled. `open_sink` creates a new instance
    /// of the sink.
    pub(super) async fn run(
        self,
        open_sink: impl Fn() -> Box<dyn Sink> + Send,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut destination = open_sink();
        let mut cursor = None;

        loop {
            let status = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                status = self.deliver_next(destination.as_mut(), &mut cursor) => status,
            };

            let delay = match status {
                Ok(FeedStatus::Delivered) => {
                    backoff.reset();
                    Duration::ZERO
                }
                Ok(FeedStatus::Idle) => {
                    backoff.reset();
                    if cursor.is_none() {
                        destination = open_sink();
                    }
                    POLL_INTERVAL
                }
                Err(error) => {
                    self.metrics.failures.inc();
                    destination = open_sink();
                    cursor = None;

                    let delay = backoff.next(self.rng.as_ref());
                    tracing::warn!(
                        sink = self.name,
                        error,
                        ?delay,
                        "failed to deliver events to an audit sink; retrying"
                    );
                    delay
                }
            };

            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.clock.sleep(delay) => {}
            }
        }
    }

    /// Delivers the next batch. Clears the cached cursor if this server is not the leader.
    async fn deliver_next(
        &self,
        destination: &mut dyn Sink,
        cursor: &mut Option<Cursor>,
    ) -> Result<FeedStatus, String> {
        if self.objects.store().status().role != Role::Leader {
            *cursor = None;
            self.metrics.set_lag(0, Duration::ZERO);
            return Ok(FeedStatus::Idle);
        }

        let from = match *cursor {
            Some(cursor) => cursor,
            None => *cursor.insert(self.with_store_timeout(Cursor::read(&self.objects, &self.name)).await?),
        };

        let page = Page {
            limit: i64::try_from(MAX_BATCH).unwrap_or(i64::MAX),
            after: Some((String::new(), name(from.sequence))),
            local: true,
            ..Page::default()
        };
        let list = self
            .with_store_timeout(self.objects.list(&AUDIT_EVENTS, None, page))
            .await?;
        let Some(batch) = Batch::after_cursor(&list.items, from) else {
            self.metrics.set_lag(0, Duration::ZERO);
            return Ok(FeedStatus::Idle);
        };

        let waiting = i64::try_from(list.items.len()).unwrap_or(i64::MAX);
        let age = self.clock.wall().since(batch.first_at);
        self.metrics.set_lag(waiting.saturating_add(list.remaining), age);

        let delivery = destination.deliver(&batch.events);
        match timeout(self.clock.as_ref(), DELIVERY_TIMEOUT, delivery).await {
            Ok(delivered) => delivered.map_err(|error| error.to_string())?,
            Err(_) => return Err(format!("delivery timed out after {} s", DELIVERY_TIMEOUT.as_secs())),
        }

        let advanced = from.advance(&self.objects, &self.name, batch.last);
        *cursor = Some(self.with_store_timeout(advanced).await?);

        self.metrics.delivered.inc_by(batch.events.len() as u64);
        if batch.missing > 0 {
            self.metrics.lost.inc_by(batch.missing);
            let sink = &self.name;
            let events = batch.missing;
            tracing::error!(
                sink,
                events,
                "an audit sink missed events: it was unavailable for longer than the audit log's retention"
            );
        }
        Ok(FeedStatus::Delivered)
    }

    async fn with_store_timeout<T>(&self, access: impl Future<Output = Result<T, ObjectError>>) -> Result<T, String> {
        match timeout(self.clock.as_ref(), STORE_TIMEOUT, access).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(ObjectError::PreconditionFailed { .. })) => {
                Err("another server is also delivering to this sink".to_owned())
            }
            Ok(Err(error)) => Err(format!("store request failed: {error}")),
            Err(_) => Err(format!("store request timed out after {} s", STORE_TIMEOUT.as_secs())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::audit::Head;

    /// Returns the stored events `from` to `to`, each padded with `padding` bytes.
    fn stored(from: u64, to: u64, padding: usize) -> Vec<StoredObject> {
        let event = json!({ "more": "x".repeat(padding) }).to_string();
        let mut head = Head::start(0);
        let mut items = Vec::new();
        for sequence in 1..=to {
            let link = head.chain(10, i64::try_from(sequence).unwrap() * 1000, &event, |_| String::new());
            head = link.head();
            items.push(StoredObject {
                namespace: String::new(),
                name: link.name(),
                value: link.to_object(&event).into(),
                revision: 10,
                created: 10,
            });
        }
        items.split_off(usize::try_from(from).unwrap() - 1)
    }

    fn at(sequence: u64, revision: i64) -> Cursor {
        Cursor { sequence, revision }
    }

    #[test]
    fn batch_follows_cursor_and_is_bounded() {
        assert!(Batch::after_cursor(&[], at(0, 0)).is_none());
        let all = stored(3, 9, 0);
        let batch = Batch::after_cursor(&all, at(2, 5)).unwrap();
        assert_eq!((batch.events.len(), batch.last, batch.missing), (7, 9, 0));
        assert_eq!(batch.first_at, Timestamp::from_millis(3000));
        assert_eq!(batch.events[0]["annotations"]["audit.hanse.dev/sequence"], "3");
        let large = stored(1, 9, MAX_BATCH_BYTES / 3);
        let batch = Batch::after_cursor(&large, at(0, 0)).unwrap();
        assert_eq!((batch.events.len(), batch.last), (2, 2));
        let huge = stored(1, 2, MAX_BATCH_BYTES * 2);
        let batch = Batch::after_cursor(&huge, at(0, 0)).unwrap();
        assert_eq!(batch.last, 1, "a batch has at least one event");
    }

    #[test]
    fn trimmed_events_are_counted_as_missing() {
        let missing = |cursor| Batch::after_cursor(&stored(5, 9, 0), cursor).unwrap().missing;
        assert_eq!(missing(at(2, 5)), 2);
        assert_eq!(missing(at(4, 5)), 0);
        assert_eq!(
            missing(at(0, 0)),
            0,
            "a new sink must not report trimmed events as missing"
        );
        let mut unreadable = stored(5, 9, 0);
        unreadable[1].value = "{}".into();
        let batch = Batch::after_cursor(&unreadable, at(4, 5)).unwrap();
        assert_eq!((batch.missing, batch.last, batch.events.len()), (1, 9, 4));
    }
}
