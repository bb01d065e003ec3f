//! Aggregates denials before they are written to the audit log.
//!
//! Identical denials within one flush interval become a single event with a count. A flood of denials is therefore
//! neither lost nor able to push other events out of the log.

use crate::context::{Denial, DenialKey, event};
use hanse_api::audit_event::{AuditEvent, AuditUser, COUNT, DECISION};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of distinct denials per flush. Further ones are counted together by status code.
pub(crate) const MAX_DISTINCT_DENIALS: usize = 128;
/// Minimum time between two flushes.
pub(crate) const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

struct CountedEvent {
    event: AuditEvent,
    count: u64,
}

/// Denials that have not been written yet. The caller passes in the time.
#[derive(Default)]
pub(crate) struct DenialAggregator {
    distinct: BTreeMap<DenialKey, CountedEvent>,
    /// Denials beyond [`MAX_DISTINCT_DENIALS`], by status code.
    overflow: BTreeMap<u16, CountedEvent>,
    /// Monotonic time of the last flush.
    last_flush: Option<Duration>,
}

impl DenialAggregator {
    /// Adds a denial. Returns false if it went into an overflow bucket.
    pub(crate) fn add(&mut self, denial: Denial) -> bool {
        let Denial { key, event, count } = denial;
        if let Some(existing) = self.distinct.get_mut(&key) {
            existing.merge(&event, count);
            return true;
        }

        if self.distinct.len() < MAX_DISTINCT_DENIALS {
            self.distinct.insert(key, CountedEvent { event, count });
            return true;
        }

        match self.overflow.get_mut(&key.code) {
            Some(overflow) => overflow.merge(&event, count),
            None => {
                self.overflow.insert(key.code, CountedEvent { event, count });
            }
        }
        false
    }

    /// Returns the time until the next flush is due, or `None` if there is nothing to flush.
    pub(crate) fn time_until_flush(&self, now: Duration) -> Option<Duration> {
        if self.distinct.is_empty() && self.overflow.is_empty() {
            return None;
        }
        let next = self
            .last_flush
            .map_or(Duration::ZERO, |last_flush| last_flush + FLUSH_INTERVAL);
        Some(next.saturating_sub(now))
    }

    /// Removes all pending denials and returns them as events.
    pub(crate) fn flush(&mut self, now: Duration) -> Vec<String> {
        self.last_flush = Some(now);
        let distinct = std::mem::take(&mut self.distinct)
            .into_values()
            .map(CountedEvent::into_event);
        let overflow = std::mem::take(&mut self.overflow)
            .into_values()
            .map(CountedEvent::into_overflow_event);
        distinct.chain(overflow).collect()
    }
}

impl CountedEvent {
    fn merge(&mut self, event: &AuditEvent, count: u64) {
        self.count = self.count.saturating_add(count);
        self.event.stage_timestamp.clone_from(&event.stage_timestamp);
    }

    fn into_event(mut self) -> String {
        if self.count > 1 {
            self.event.annotate(COUNT, self.count.to_string());
        }
        event::serialize_bounded(self.event)
    }

    /// Builds the event for an overflow bucket, without the fields that differ between its denials.
    fn into_overflow_event(self) -> String {
        let Self { event, count } = self;
        let mut summary = AuditEvent {
            user: AuditUser::named("system:hanse:aggregated"),
            audit_id: event.audit_id,
            response_status: event.response_status,
            request_received_timestamp: event.request_received_timestamp,
            stage_timestamp: event.stage_timestamp,
            ..AuditEvent::default()
        };
        let reason = format!("more than {MAX_DISTINCT_DENIALS} distinct denials at once; these were only counted");
        summary.annotate(DECISION, "forbid").annotate(COUNT, count.to_string());
        summary.annotate("hanse.dev/aggregated", reason).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use serde_json::Value;

    fn at(millis: i64) -> String {
        Timestamp::from_millis(millis).to_micro_time()
    }

    fn denial(user: &str, code: u16, millis: i64) -> Denial {
        Denial {
            key: DenialKey {
                user: user.into(),
                source: "127.0.0.1".parse().unwrap(),
                verb: "get".into(),
                target: "/x".into(),
                code,
            },
            event: AuditEvent {
                user: AuditUser::named(user),
                stage_timestamp: at(millis),
                ..AuditEvent::default()
            },
            count: 1,
        }
    }

    #[test]
    fn identical_denials_are_aggregated() {
        let mut aggregator = DenialAggregator::default();
        for n in 0..3 {
            assert!(aggregator.add(denial("a", 403, n)));
        }
        assert!(aggregator.add(denial("a", 401, 9)));
        let events: Vec<Value> = aggregator
            .flush(FLUSH_INTERVAL)
            .iter()
            .map(|e| serde_json::from_str(e).unwrap())
            .collect();
        assert_eq!(events.len(), 2);
        let thrice = events
            .iter()
            .find(|e| e["annotations"]["hanse.dev/count"] == "3")
            .unwrap();
        assert_eq!(thrice["stageTimestamp"], at(2));
        assert_eq!(aggregator.time_until_flush(FLUSH_INTERVAL), None);
    }

    #[test]
    fn flood_of_distinct_denials_is_bounded_and_counted() {
        let mut aggregator = DenialAggregator::default();
        let total = 10 * MAX_DISTINCT_DENIALS;
        for n in 0..total {
            aggregator.add(denial(&format!("u{n}"), 403, 1));
        }
        let events: Vec<Value> = aggregator
            .flush(FLUSH_INTERVAL)
            .iter()
            .map(|e| serde_json::from_str(e).unwrap())
            .collect();
        assert_eq!(events.len(), MAX_DISTINCT_DENIALS + 1);
        let count = |e: &Value| {
            e["annotations"]["hanse.dev/count"]
                .as_str()
                .map_or(1, |t| t.parse().unwrap())
        };
        assert_eq!(events.iter().map(count).sum::<usize>(), total);
        assert_eq!(events.last().unwrap()["user"]["username"], "system:hanse:aggregated");
    }

    #[test]
    fn flushes_are_rate_limited() {
        let mut aggregator = DenialAggregator::default();
        aggregator.add(denial("a", 403, 1));
        assert_eq!(
            aggregator.time_until_flush(FLUSH_INTERVAL),
            Some(Duration::ZERO),
            "the first event must be due immediately"
        );
        aggregator.flush(FLUSH_INTERVAL);
        aggregator.add(denial("a", 403, 1));
        assert_eq!(aggregator.time_until_flush(FLUSH_INTERVAL), Some(FLUSH_INTERVAL));
        assert_eq!(aggregator.time_until_flush(FLUSH_INTERVAL * 3), Some(Duration::ZERO));
    }
}
