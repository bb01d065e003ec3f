//! Audit log retention: removes events by age, and those of the largest holders by count.
//!
//! The anchor records the sequence number and hash of the latest removed event, so the chain after it can still be
//! verified. The older events of smaller holders stay in front of it. Only the group's leader trims, and a transaction
//! that loses a race changes nothing. Events that a sink has not received are kept longer, up to
//! [`SINK_BACKLOG_FACTOR`] times the configured count.
//!
//! An event below the minimum age is never removed, so a flood cannot push out the evidence of what preceded it.
//! [`crate::budget`] bounds the number of such events.

use crate::settings::AuditRetention;
use crate::sinks::Cursor;
use hanse_api::audit::{self, ANCHOR, Head, Link};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS};
use hanse_api::{Timestamp, json};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_shares::{Holder, Meter, excess};
use hanse_state::Role;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Page, StoredObject};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of events removed per transaction.
const TRIM_BATCH_SIZE: usize = 100;
/// Number of events in one read of the store.
const PAGE_SIZE: i64 = 1000;

/// Factor by which the log may exceed the configured event count while a sink is behind.
const SINK_BACKLOG_FACTOR: u64 = 2;

/// What retention needs to know about an event.
#[derive(Clone, Copy)]
struct Entry {
    sequence: u64,
    at: Timestamp,
    revision: i64,
}

/// The stored events by holder, so that each is read only once.
#[derive(Default)]
struct Index {
    /// Name of the last event that was read.
    last: Option<String>,
    /// Oldest first.
    events: BTreeMap<Holder, VecDeque<Entry>>,
}

impl Index {
    /// Adds the events that were stored since the last call.
    async fn catch_up(&mut self, objects: &Objects) -> Result<(), ObjectError> {
        loop {
            let page = Page {
                limit: PAGE_SIZE,
                after: self.last.clone().map(|name| (String::new(), name)),
                ..Page::default()
            };
            let list = objects.list(&AUDIT_EVENTS, None, page).await?;
            list.items.iter().for_each(|stored| self.add(stored));
            if !list.more {
                return Ok(());
            }
        }
    }

    fn add(&mut self, stored: &StoredObject) {
        self.last = Some(stored.name.clone());
        // A damaged event stays as evidence.
        let Some(link) = parse_link(stored) else { return };

        let entry = Entry {
            sequence: link.sequence,
            at: Timestamp::from_millis(link.at),
            revision: stored.revision,
        };
        let holder = Holder::of_stored_event(&stored.value);
        self.events.entry(holder).or_default().push_back(entry);
    }

    /// Takes out the events to remove, oldest first: those beyond the age limit or their holder's share that all sinks
    /// have received (up to `delivered`), and always those beyond the backlog limit. Events below the minimum age stay.
    fn take_expired(&mut self, retention: &AuditRetention, delivered: u64, now: Timestamp) -> Vec<Entry> {
        let counts = self.events.iter();
        let usage = BTreeMap::from_iter(counts.map(|(holder, events)| (holder.clone(), events.len() as u64)));
        let over_share = excess(&usage, retention.events);
        let over_backlog = excess(&usage, retention.events.saturating_mul(SINK_BACKLOG_FACTOR));

        let mut expired = Vec::new();
        for (holder, events) in &mut self.events {
            let lost = |losses: &BTreeMap<Holder, u64>| {
                losses
                    .get(holder)
                    .map_or(0, |lost| usize::try_from(*lost).unwrap_or(usize::MAX))
            };
            let too_old = events.partition_point(|event| now.since(event.at) > retention.age);
            let old_enough = events.partition_point(|event| now.since(event.at) >= retention.min_age);
            let sent = events.partition_point(|event| event.sequence <= delivered);

            let removable = lost(&over_share).max(too_old).min(sent);
            expired.extend(events.drain(..removable.max(lost(&over_backlog)).min(old_enough)));
        }
        self.events.retain(|_, events| !events.is_empty());

        expired.sort_unstable_by_key(|event| event.sequence);
        expired
    }

    fn count(&self) -> u64 {
        self.events.values().map(|events| events.len() as u64).sum()
    }
}

/// Trims the log periodically until `stop` is cancelled.
///
/// # Errors
///
/// Logs failures and continues. The result is for the supervisor.
pub async fn run(
    objects: Objects,
    clock: SharedClock,
    retention: AuditRetention,
    sinks: Vec<String>,
    meter: Meter,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let trimming = async {
        let mut index = Index::default();
        loop {
            clock.sleep(CHECK_INTERVAL).await;
            if objects.store().status().role == Role::Leader {
                match trim(&objects, &mut index, &retention, &sinks, clock.wall()).await {
                    Ok(removed) => meter.evictions.inc_by(removed as u64),
                    Err(error) => {
                        tracing::warn!(%error, "failed to remove old audit events");
                        index = Index::default();
                    }
                }
            } else {
                index = Index::default();
            }

            meter.used.set(index.count().cast_signed());
        }
    };

    stop.run_until_cancelled(Box::pin(trimming)).await;
    Ok(())
}

/// Returns the sequence number of the last event that all of `sinks` have received.
async fn min_delivered_sequence(objects: &Objects, sinks: &[String]) -> Result<u64, ObjectError> {
    let mut min_sequence = u64::MAX;
    for sink in sinks {
        min_sequence = min_sequence.min(Cursor::read(objects, sink).await?.sequence);
    }
    Ok(min_sequence)
}

/// Removes the expired events and returns their number. After an error, `index` no longer matches the store.
async fn trim(
    objects: &Objects,
    index: &mut Index,
    retention: &AuditRetention,
    sinks: &[String],
    now: Timestamp,
) -> Result<usize, ObjectError> {
    index.catch_up(objects).await?;
    let delivered = min_delivered_sequence(objects, sinks).await?;

    let expired = index.take_expired(retention, delivered, now);
    for batch in expired.chunks(TRIM_BATCH_SIZE) {
        remove(objects, batch).await?;
    }
    Ok(expired.len())
}

/// Deletes sorted events, and moves the anchor to the last of them unless it is further already.
async fn remove(objects: &Objects, batch: &[Entry]) -> Result<(), ObjectError> {
    let Some(last) = batch.last() else { return Ok(()) };
    let key_of = |event: &Entry| ObjectKey::new(&AUDIT_EVENTS, "", audit::name(event.sequence));
    let mut ops = Vec::from_iter(batch.iter().map(|event| Op::Delete {
        key: key_of(event),
        expected: event.revision,
    }));

    let key = ObjectKey::new(&AUDIT_CHAINS, "", ANCHOR);
    let anchor = objects.get(&key).await?;
    let position = anchor.as_ref().and_then(|stored| Head::from_object(&stored.value));

    // If the event is gone, another server has trimmed first, and the deletion fails.
    let link = objects.get(&key_of(last)).await?.as_ref().and_then(parse_link);
    if let Some(link) = link
        && position.is_none_or(|anchor| anchor.sequence < link.sequence)
    {
        let value = link.head().to_object(ANCHOR).into();
        ops.push(match anchor {
            None => Op::Create { key, value },
            Some(anchor) => Op::Update {
                key,
                value,
                expected: anchor.revision,
            },
        });
    }

    objects.commit(ops).await?;
    Ok(())
}

fn parse_link(stored: &StoredObject) -> Option<Link> {
    json::decode(&json::parse_stored(&stored.value).ok()?["spec"]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use hanse_api::audit::{HEAD, Verifier};
    use hanse_base::clock::{Clock as _, SystemClock};
    use hanse_crypto::pki::sha256_hex;

    fn retention(events: u64, seconds: u64) -> AuditRetention {
        AuditRetention {
            events,
            age: Duration::from_secs(seconds),
            min_age: Duration::ZERO,
        }
    }

    #[test]
    fn only_events_beyond_count_or_age_are_trimmed() {
        let all = u64::MAX;
        for (events, seconds, delivered, expected) in [
            (100, 100, all, 0),
            (7, 100, all, 3),
            (100, 6, all, 4),
            (7, 6, all, 4),
            // Undelivered events are kept, but only up to the backlog limit.
            (7, 6, 2, 2),
            (7, 6, 0, 0),
            (4, 6, 0, 2),
            (4, 6, 1, 2),
        ] {
            let entries = (1_i64..=10).map(|n| Entry {
                sequence: n.unsigned_abs(),
                at: Timestamp::from_millis(n * 1000),
                revision: n,
            });
            let mut index = Index::default();
            index.events.insert(Holder::operator(), entries.collect());

            let expired = index.take_expired(&retention(events, seconds), delivered, Timestamp::from_millis(11_000));
            assert_eq!(expired.len(), expected, "{events} {seconds} {delivered}");
        }
    }

    #[tokio::test]
    async fn flood_does_not_shorten_the_history_of_another_project() {
        let objects = testing::objects();
        let record = async |user: &str, namespace: &str, code: u16, count: usize| {
            let event = serde_json::json!({
                "user": { "username": user },
                "objectRef": { "resource": "configmaps", "namespace": namespace },
                "responseStatus": { "code": code },
            });
            let events = vec![event.to_string(); count];
            objects.record_audit_events(events).await.unwrap();
        };
        record("ann", "p-shop", 201, 10).await;
        for user in ["eve", "mal", "ory"] {
            record(user, "p-hostile", 201, 50).await;
            record(user, "p-shop", 403, 50).await;
        }

        let now = SystemClock::new().wall();
        let removed = trim(&objects, &mut Index::default(), &retention(40, 1000), &[], now).await;
        assert_eq!(removed, Ok(270));

        let kept = objects.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap().items;
        let oldest = Vec::from_iter(kept[..10].iter().map(|stored| parse_link(stored).unwrap().sequence));
        assert_eq!(oldest, Vec::from_iter(1..=10_u64));
    }

    #[tokio::test]
    async fn flood_does_not_remove_events_below_the_minimum_age() {
        let objects = testing::objects();
        let events = (0..50).map(|n| format!(r#"{{"auditID":"{n}"}}"#)).collect();
        objects.record_audit_events(events).await.unwrap();
        let retention = AuditRetention {
            events: 10,
            ..AuditRetention::default()
        };
        let now = SystemClock::new().wall();
        let hour = Duration::from_secs(3600);
        let mut index = Index::default();
        for sinks in [vec![], vec!["slow".to_owned()]] {
            assert_eq!(
                trim(&objects, &mut index, &retention, &sinks, now.plus(23 * hour)).await,
                Ok(0)
            );
        }
        assert_eq!(
            trim(&objects, &mut index, &retention, &[], now.plus(25 * hour)).await,
            Ok(40)
        );
    }

    #[tokio::test]
    async fn trimmed_log_still_verifies() {
        let objects = testing::objects();
        for batch in 0..5 {
            let events = (0..50).map(|n| format!(r#"{{"auditID":"{batch}-{n}"}}"#)).collect();
            objects.record_audit_events(events).await.unwrap();
        }
        let retention = retention(30, 1_000_000);
        let now = SystemClock::new().wall();
        let mut index = Index::default();
        assert_eq!(
            trim(&objects, &mut index, &retention, &["slow".to_owned()], now).await,
            Ok(190),
            "events beyond the backlog limit are trimmed"
        );
        assert_eq!(trim(&objects, &mut index, &retention, &[], now).await, Ok(30));

        let position = async |name: &str| {
            let stored = objects.get(&ObjectKey::new(&AUDIT_CHAINS, "", name)).await.unwrap();
            Head::from_object(&stored.unwrap().value).unwrap()
        };
        let anchor = position(ANCHOR).await;
        let head = position(HEAD).await;
        assert_eq!((anchor.sequence, head.sequence), (220, 250));
        let mut verifier = Verifier::new(Some(anchor), sha256_hex);
        for stored in objects.list(&AUDIT_EVENTS, None, Page::default()).await.unwrap().items {
            verifier
                .verify_object(&serde_json::from_slice(&stored.value).unwrap())
                .unwrap();
        }
        assert_eq!(verifier.finish(&head), Ok(()));
        assert_eq!(verifier.count(), 30);
    }
}
