//! Budgets, and the events and summaries that wait to be stored. This module does no I/O; the time is an argument.

use crate::context::event::serialize_bounded;
use crate::event_class::EventClass;
use hanse_api::audit_event::{AuditEvent, AuditUser, COUNT, TARGET};
use hanse_shares::rate::Buckets;
use std::collections::BTreeMap;
use std::time::Duration;

/// An idle account saves up the budget of this long.
const BURST: Duration = Duration::from_secs(300);
/// Number of waiting events at which every budget counts as used up. Only requests in flight can add more.
const MAX_WAITING_EVENTS: usize = 8192;
/// Time to wait while [`MAX_WAITING_EVENTS`] events are waiting.
pub(super) const FULL_RETRY_DELAY: Duration = Duration::from_secs(4);
/// Interval between summaries.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of distinct summaries per account and interval. Further requests share one more.
const MAX_SUMMARIES: usize = 8;

/// Returns what the requests of one summary have in common.
fn summary_key(event: &AuditEvent) -> String {
    let object = event.object_ref.as_ref();
    let common = (
        event.annotations.get(TARGET),
        &event.user.username,
        event.impersonated_user.as_ref().map(|user| &user.username),
        &event.source_ips,
        &event.verb,
        object.map(|object| [&object.api_group, &object.resource, &object.subresource]),
        event.response_status.as_ref().map(|status| status.code),
    );
    format!("{common:?}")
}

/// The first of several similar events, and their number.
struct Summary {
    event: AuditEvent,
    count: u64,
}

/// Events that have not been stored yet.
pub(super) struct EventBuffer {
    /// Time in which a budget grows by one event.
    interval: Duration,
    budgets: Buckets<(String, EventClass)>,
    events: Vec<String>,
    /// Summaries by account and by their common fields. `None` is the key for requests beyond [`MAX_SUMMARIES`].
    summaries: BTreeMap<String, BTreeMap<Option<String>, Summary>>,
    last_summary: Duration,
}

impl EventBuffer {
    pub(super) fn new(events_per_minute: u32, now: Duration) -> Self {
        Self {
            interval: Duration::from_secs(60) / events_per_minute.max(1),
            budgets: Buckets::default(),
            events: Vec::new(),
            summaries: BTreeMap::new(),
            last_summary: now,
        }
    }

    /// Returns true if too many events are waiting to be stored.
    pub(super) fn is_full(&self) -> bool {
        self.events.len() >= MAX_WAITING_EVENTS
    }

    /// Takes one event from a budget, or returns the time until that is possible.
    pub(super) fn reserve(&mut self, account: &str, class: EventClass, now: Duration) -> Result<(), Duration> {
        if self.is_full() {
            return Err(FULL_RETRY_DELAY);
        }
        self.budgets
            .take((account.to_owned(), class), self.interval, BURST, now)
    }

    /// Adds an event, which must have been paid for if it is protected. Returns false if it went into a summary.
    pub(super) fn add(&mut self, account: &str, class: EventClass, event: AuditEvent, now: Duration) -> bool {
        if class == EventClass::Protected || self.reserve(account, class, now).is_ok() {
            self.events.push(serialize_bounded(event));
            return true;
        }

        let summaries = self.summaries.entry(account.to_owned()).or_default();
        let key = Some(summary_key(&event));
        let has_capacity = summaries.len() < MAX_SUMMARIES || summaries.contains_key(&key);
        // Beyond the limit, all other requests of the account share one summary.
        let key = if has_capacity { key } else { None };

        let time = event.stage_timestamp.clone();
        let summary = summaries.entry(key).or_insert(Summary { event, count: 0 });
        summary.count += 1;
        summary.event.stage_timestamp = time;
        false
    }

    /// Removes and returns the waiting events, and the summaries if they are due or this is the last flush.
    pub(super) fn flush(&mut self, now: Duration, is_last: bool) -> Vec<String> {
        let mut events = std::mem::take(&mut self.events);
        if is_last || now >= self.last_summary + SUMMARY_INTERVAL {
            self.last_summary = now;
            for (account, summaries) in std::mem::take(&mut self.summaries) {
                for (key, summary) in summaries {
                    events.push(summary.into_event(&account, key.is_none()));
                }
            }
        }
        events
    }
}

impl Summary {
    /// Builds the event, without the fields that differ between its requests.
    fn into_event(self, account: &str, is_mixed: bool) -> String {
        let Self { mut event, count } = self;
        if count == 1 {
            return serialize_bounded(event);
        }

        event.request_uri.clear();
        if let Some(object) = &mut event.object_ref {
            object.name.clear();
            object.namespace.clear();
        }
        if is_mixed {
            event = AuditEvent {
                user: AuditUser::named(account),
                audit_id: event.audit_id,
                stage: event.stage,
                request_received_timestamp: event.request_received_timestamp,
                stage_timestamp: event.stage_timestamp,
                ..AuditEvent::default()
            };
        }

        event.annotate(COUNT, count.to_string());
        event.annotate(
            "hanse.dev/aggregated",
            "more requests than audit.proxied_events_per_minute allows; these were only counted",
        );
        serialize_bounded(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EventClass::{Ordinary, Protected};
    use serde_json::{Value, json};

    const START: Duration = Duration::ZERO;

    fn event(resource: &str) -> AuditEvent {
        hanse_api::json::decode(&json!({ "verb": "create", "objectRef": { "resource": resource, "name": "x" } }))
            .unwrap()
    }

    fn counts(events: &[String]) -> Vec<u64> {
        let count = |text: &String| {
            let event: Value = serde_json::from_str(text).unwrap();
            let count = event["annotations"]["hanse.dev/count"].as_str();
            count.map_or(1, |count| count.parse().unwrap())
        };
        events.iter().map(count).collect()
    }

    #[test]
    fn flood_is_bounded_and_every_request_is_counted() {
        let mut buffer = EventBuffer::new(2, START);
        for n in 0..5000 {
            buffer.add("ann", Ordinary, event(&format!("r{}", n % 100)), START);
        }
        assert_eq!(counts(&buffer.flush(START, false)), [1; 10]);
        let summaries = counts(&buffer.flush(SUMMARY_INTERVAL, false));
        assert_eq!(summaries.len(), MAX_SUMMARIES + 1);
        assert_eq!(summaries.iter().sum::<u64>(), 4990);
        assert!(buffer.flush(BURST, false).is_empty());
    }

    #[test]
    fn budgets_are_separate_for_each_account_and_class_and_refill() {
        let mut buffer = EventBuffer::new(1, START);
        while buffer.add("ann", Ordinary, event("pods"), START) {}
        assert!(buffer.add("bob", Ordinary, event("pods"), START));
        for _ in 0..5 {
            assert_eq!(buffer.reserve("ann", Protected, START), Ok(()));
        }
        let wait = buffer.reserve("ann", Protected, START).unwrap_err();
        assert_eq!(wait, Duration::from_secs(60));
        assert_eq!(buffer.reserve("ann", Protected, wait), Ok(()));
    }

    #[test]
    fn waiting_events_are_bounded_across_accounts() {
        let mut buffer = EventBuffer::new(1, START);
        for n in 0..MAX_WAITING_EVENTS {
            assert!(buffer.add(&n.to_string(), Ordinary, AuditEvent::default(), START));
        }
        assert!(!buffer.add("ann", Ordinary, event("pods"), START));
        assert_eq!(buffer.reserve("ann", Protected, START), Err(FULL_RETRY_DELAY));
        assert_eq!(buffer.flush(START, true).len(), MAX_WAITING_EVENTS + 1);
    }
}
