//! Audit log retention: removes the oldest events by count and age.
//!
//! The anchor records the sequence number and hash of the last removed event, so the remaining chain can still be
//! verified. Only the group's leader trims, and a transaction that loses a race changes nothing. Events that a sink has
//! not received are kept longer, up to [`SINK_BACKLOG_FACTOR`] times the configured count.
//!
//! An event below the minimum age is never removed, so a flood cannot push out the evidence of what preceded it.
//! [`crate::budget`] bounds the number of such events.

use crate::settings::AuditRetention;
use crate::sinks::Cursor;
use hanse_api::audit::{ANCHOR, HEAD, Head, Link};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS};
use hanse_api::{Timestamp, json};
use hanse_runtime::BoxError;
use hanse_runtime::clock::SharedClock;
use hanse_state::Role;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Page, StoredObject};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between retention checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of events removed per transaction.
const TRIM_BATCH_SIZE: i64 = 100;

/// Factor by which the log may exceed the configured event count while a sink is behind.
const SINK_BACKLOG_FACTOR: u64 = 2;

/// Returns how many of the oldest events to remove: those beyond the count or age limit that all sinks have received
/// (up to `delivered`), and always those beyond the backlog limit. Events below the minimum age stay.
fn trim_count(oldest: &[Link], total: u64, delivered: u64, retention: &AuditRetention, now: Timestamp) -> usize {
    let beyond = |limit: u64| usize::try_from(total.saturating_sub(limit)).unwrap_or(usize::MAX);
    let too_old = |link: &&Link| now.since(Timestamp::from_millis(link.at)) > retention.age;
    let old = oldest.iter().take_while(too_old).count();
    let deliverable = oldest.iter().take_while(|link| link.sequence <= delivered).count();
    let removable = beyond(retention.events).max(old).min(deliverable);
    let old_enough = |link: &&Link| now.since(Timestamp::from_millis(link.at)) >= retention.min_age;
    removable
        .max(beyond(retention.events.saturating_mul(SINK_BACKLOG_FACTOR)))
        .min(oldest.iter().take_while(old_enough).count())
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
    stop: CancellationToken,
) -> Result<(), BoxError> {
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = clock.sleep(CHECK_INTERVAL) => {}
        }
        if objects.store().status().role != Role::Leader {
            continue;
        }
        while !stop.is_cancelled() {
            match trim(&objects, &retention, &sinks, clock.wall()).await {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to remove old audit events");
                    break;
                }
            }
        }
    }
}

/// Returns the sequence number of the last event that all of `sinks` have received.
async fn min_delivered_sequence(objects: &Objects, sinks: &[String]) -> Result<u64, ObjectError> {
    let mut min_sequence = u64::MAX;
    for sink in sinks {
        min_sequence = min_sequence.min(Cursor::read(objects, sink).await?.sequence);
    }
    Ok(min_sequence)
}

/// Removes one batch of events and returns its size.
async fn trim(
    objects: &Objects,
    retention: &AuditRetention,
    sinks: &[String],
    now: Timestamp,
) -> Result<usize, ObjectError> {
    let chain = |name: &str| ObjectKey::new(&AUDIT_CHAINS, "", name);
    let anchor = objects.get(&chain(ANCHOR)).await?;
    let position = |stored: &Option<StoredObject>| stored.as_ref().and_then(|stored| Head::from_object(&stored.value));
    let Some(head) = position(&objects.get(&chain(HEAD)).await?) else {
        return Ok(0);
    };
    let start = position(&anchor).map_or(0, |anchor| anchor.sequence);
    let page = Page {
        limit: TRIM_BATCH_SIZE,
        ..Page::default()
    };
    let oldest = objects.list(&AUDIT_EVENTS, None, page).await?.items;
    let links: Vec<Link> = oldest.iter().map_while(parse_link).collect();
    let total = head.sequence.saturating_sub(start);
    let surplus = trim_count(
        &links,
        total,
        min_delivered_sequence(objects, sinks).await?,
        retention,
        now,
    );
    let Some(last) = surplus.checked_sub(1).and_then(|last| links.get(last)) else {
        return Ok(0);
    };
    let (key, value) = (chain(ANCHOR), last.head().to_object(ANCHOR).into());
    let mut ops = vec![match anchor {
        None => Op::Create { key, value },
        Some(anchor) => Op::Update {
            key,
            value,
            expected: anchor.revision,
        },
    }];
    ops.extend(oldest.iter().take(surplus).map(|stored| Op::Delete {
        key: ObjectKey::new(&AUDIT_EVENTS, "", &stored.name),
        expected: stored.revision,
    }));
    match objects.commit(ops).await {
        Ok(_) => Ok(surplus),
        // Another server trimmed first.
        Err(ObjectError::PreconditionFailed { .. }) => Ok(0),
        Err(error) => Err(error),
    }
}

fn parse_link(stored: &StoredObject) -> Option<Link> {
    json::decode(&json::parse_stored(&stored.value).ok()?["spec"]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use hanse_api::audit::Verifier;
    use hanse_runtime::clock::{Clock as _, SystemClock};
    use hanse_runtime::pki::sha256_hex;

    #[test]
    fn only_events_beyond_count_or_age_are_trimmed() {
        let links: Vec<Link> = (1_i64..=10)
            .map(|n| Link {
                at: n * 1000,
                group: 0,
                hash: String::new(),
                previous: String::new(),
                revision: n,
                sequence: n.unsigned_abs(),
            })
            .collect();
        let retention = |events: u64, seconds: u64| AuditRetention {
            events,
            age: Duration::from_secs(seconds),
            min_age: Duration::ZERO,
        };
        let now = Timestamp::from_millis(11_000);
        let all = u64::MAX;
        assert_eq!(trim_count(&links, 10, all, &retention(100, 100), now), 0);
        assert_eq!(trim_count(&links, 10, all, &retention(7, 100), now), 3);
        assert_eq!(trim_count(&links, 10, all, &retention(100, 6), now), 4);
        assert_eq!(trim_count(&links, 10, all, &retention(7, 6), now), 4);
        assert_eq!(
            trim_count(&links, 1000, all, &retention(7, 100), now),
            10,
            "must not trim more events than were read"
        );
        assert_eq!(trim_count(&[], 0, all, &retention(0, 0), now), 0);
        // Undelivered events are kept, but only up to the backlog limit.
        assert_eq!(trim_count(&links, 10, 2, &retention(7, 6), now), 2);
        assert_eq!(trim_count(&links, 10, 0, &retention(7, 6), now), 0);
        assert_eq!(trim_count(&links, 10, 0, &retention(4, 6), now), 2);
        assert_eq!(trim_count(&links, 10, 1, &retention(4, 6), now), 2);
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
        let (now, hour) = (SystemClock::new().wall(), Duration::from_secs(3600));
        for sinks in [vec![], vec!["slow".to_owned()]] {
            assert_eq!(trim(&objects, &retention, &sinks, now.plus(23 * hour)).await, Ok(0));
        }
        assert_eq!(trim(&objects, &retention, &[], now.plus(25 * hour)).await, Ok(40));
    }

    #[tokio::test]
    async fn trimmed_log_still_verifies() {
        let objects = testing::objects();
        for batch in 0..5 {
            let events = (0..50).map(|n| format!(r#"{{"auditID":"{batch}-{n}"}}"#)).collect();
            objects.record_audit_events(events).await.unwrap();
        }
        let retention = AuditRetention {
            events: 30,
            age: Duration::from_secs(1_000_000),
            min_age: Duration::ZERO,
        };
        let now = SystemClock::new().wall();
        let mut trimmed = Vec::new();
        assert_eq!(
            trim(&objects, &retention, &["slow".to_owned()], now).await.unwrap(),
            100,
            "events beyond the backlog limit are trimmed"
        );
        loop {
            match trim(&objects, &retention, &[], now).await.unwrap() {
                0 => break,
                count => trimmed.push(count),
            }
        }
        assert_eq!(trimmed, [100, 20]);
        let position = async |name: &str| {
            let stored = objects.get(&ObjectKey::new(&AUDIT_CHAINS, "", name)).await.unwrap();
            Head::from_object(&stored.unwrap().value).unwrap()
        };
        let (anchor, head) = (position(ANCHOR).await, position(HEAD).await);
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
