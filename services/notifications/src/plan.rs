//! Decides what to send and what to discard for one webhook, and computes its status. It does no I/O.

use crate::cache::Pending;
use hanse_api::kinds::PLATFORM_NAMESPACE;
use hanse_api::meta::Condition;
use hanse_api::services::webhook::{DELIVERING, Webhook, WebhookAttempt, WebhookStatus};
use hanse_api::{Conditions, Timestamp};
use hanse_base::backoff::Backoff;
use std::collections::HashMap;
use std::time::Duration;

/// Age at which an event is discarded.
const MAX_AGE: Duration = Duration::from_secs(72 * 3600);
/// Maximum number of events that wait for a project's webhook. Beyond it, the oldest are discarded.
pub(crate) const MAX_PROJECT_BACKLOG: usize = 1000;
/// The same for a webhook of the platform, which gets two events for each tenant cluster of a lost region.
const MAX_PLATFORM_BACKLOG: usize = 10_000;
/// Maximum number of deliveries that one transaction acknowledges, and also that it discards.
const BATCH_SIZE: usize = 50;
/// Maximum delay between retries, before jitter.
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// Minimum time between the test requests of one webhook.
const TEST_INTERVAL: Duration = Duration::from_secs(1);

/// The work of one transaction.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// Deliveries to a webhook that no longer exists.
    pub(crate) orphaned: Vec<Pending>,
    pub(crate) expired: Vec<Pending>,
    pub(crate) overflowed: Vec<Pending>,
    /// Deliveries to attempt, in order.
    pub(crate) due: Vec<Pending>,
    /// The test request to carry out.
    pub(crate) test: Option<u64>,
    /// Size of the backlog without the discarded deliveries.
    remaining: u64,
}

impl Batch {
    pub(crate) fn discarded(&self) -> impl Iterator<Item = &Pending> {
        self.orphaned.iter().chain(&self.expired).chain(&self.overflowed)
    }
}

#[derive(Debug)]
pub(crate) enum Decision {
    Run(Batch),
    /// There is nothing to do until a change, or until this time.
    Wait(Option<Timestamp>),
}

/// Decides on the next batch.
///
/// Every event gets its first attempt at once. Retries share one backoff per webhook, so the cost of an outage does not
/// grow with the backlog. Events with fewer attempts go first, so one that the receiver always rejects blocks no other.
pub(crate) fn decide(webhook: Option<&Webhook>, mut backlog: Vec<&Pending>, now: Timestamp) -> Decision {
    let is_orphaned = |pending: &&Pending| webhook.is_none_or(|webhook| webhook.metadata.uid != pending.webhook_uid);
    let orphaned = backlog.iter().copied().filter(is_orphaned).take(BATCH_SIZE);
    let mut batch = Batch {
        orphaned: orphaned.cloned().collect(),
        ..Batch::default()
    };
    if !batch.orphaned.is_empty() {
        return Decision::Run(batch);
    }
    let Some(Webhook { metadata, status, .. }) = webhook else {
        return Decision::Wait(None);
    };

    backlog.sort_unstable_by_key(|pending| (pending.since, pending.revision));
    let limit = match metadata.namespace.as_deref() {
        Some(PLATFORM_NAMESPACE) => MAX_PLATFORM_BACKLOG,
        _ => MAX_PROJECT_BACKLOG,
    };
    let is_expired = |pending: &Pending| now.since(pending.since) >= MAX_AGE;
    let expired = backlog.partition_point(|pending| is_expired(pending));
    let excess = expired.max(backlog.len().saturating_sub(limit));

    // Each project keeps its newest events first, so the excess comes from those with the largest backlogs.
    backlog[expired..].reverse();
    interleave_projects(&mut backlog[expired..]);
    backlog[expired..].reverse();
    let (expired, overflowed) = backlog.drain(..excess.min(BATCH_SIZE)).cloned().partition(is_expired);
    batch.expired = expired;
    batch.overflowed = overflowed;
    batch.remaining = backlog.len() as u64;
    // A slow receiver must not slow down the trimming of its backlog.
    if excess > BATCH_SIZE {
        return Decision::Run(batch);
    }

    let is_changed = status.observed_generation != metadata.generation;
    let retry_at = status.next_retry_time.filter(|at| *at > now && !is_changed);
    backlog.retain(|pending| pending.attempts == 0 || retry_at.is_none());
    interleave_projects(&mut backlog);
    backlog.sort_by_key(|pending| pending.attempts);
    batch.due = backlog.into_iter().take(BATCH_SIZE).cloned().collect();

    let request = Some(status.requested_test).filter(|request| *request > status.observed_test);
    let test_at = request
        .and(status.last_test.as_ref())
        .map(|test| test.time.plus(TEST_INTERVAL))
        .filter(|at| *at > now);
    if request.is_some() && test_at.is_none() {
        batch.test = request;
        batch.due.clear();
    }

    if is_changed || excess > 0 || !batch.due.is_empty() || batch.test.is_some() || batch.remaining != status.pending {
        return Decision::Run(batch);
    }
    Decision::Wait(retry_at.into_iter().chain(test_at).min())
}

/// Reorders `backlog` so that projects take turns. The order within each project is unchanged.
fn interleave_projects(backlog: &mut [&Pending]) {
    let mut counts = HashMap::<&str, usize>::new();
    let mut turns = Vec::with_capacity(backlog.len());
    for &pending in backlog.iter() {
        let count = counts.entry(&pending.project).or_default();
        *count += 1;
        turns.push((*count, pending));
    }
    turns.sort_by_key(|(turn, _)| *turn);
    for (slot, (_, pending)) in backlog.iter_mut().zip(turns) {
        *slot = pending;
    }
}

/// Returns the status after `batch` has led to `attempts`. `jitter` is a random number from 0 to 1.
pub(crate) fn next_status(
    webhook: &Webhook,
    batch: &Batch,
    attempts: &[WebhookAttempt],
    now: Timestamp,
    jitter: f64,
) -> WebhookStatus {
    let mut status = webhook.status.clone();
    if status.observed_generation != webhook.metadata.generation {
        status.observed_generation = webhook.metadata.generation;
        status.consecutive_failures = 0;
        set_delivering(&mut status, None, now);
    }

    status.pending = batch.remaining;
    let dropped = (batch.expired.len() + batch.overflowed.len()) as u64;
    if dropped > 0 {
        status.dropped = status.dropped.saturating_add(dropped);
        status.last_drop_time = Some(now);
    }

    for attempt in attempts {
        set_delivering(&mut status, Some(attempt), now);
        if attempt.succeeded {
            status.consecutive_failures = 0;
        }
        if let Some(request) = batch.test {
            status.observed_test = request;
            status.last_test = Some(attempt.clone());
            continue;
        }

        status.last_attempt = Some(attempt.clone());
        if attempt.succeeded {
            status.delivered = status.delivered.saturating_add(1);
            status.pending = status.pending.saturating_sub(1);
        } else {
            status.consecutive_failures = status.consecutive_failures.saturating_add(1);
            let backoff = Backoff::new(Duration::from_secs(1), MAX_BACKOFF).delay(status.consecutive_failures);
            status.next_retry_time = Some(now.plus(backoff.mul_f64(1.0 + jitter / 5.0)));
        }
    }

    if status.consecutive_failures == 0 || status.pending == 0 {
        status.next_retry_time = None;
    }
    status
}

fn set_delivering(status: &mut WebhookStatus, attempt: Option<&WebhookAttempt>, now: Timestamp) {
    let condition = match attempt {
        None => Condition::unknown(DELIVERING, "NothingSent", "nothing has been sent with these settings"),
        Some(attempt) if attempt.succeeded => Condition::yes(DELIVERING, "Delivered", &attempt.message),
        Some(attempt) => Condition::no(DELIVERING, "RequestFailed", &attempt.message),
    };
    status.conditions.set(condition, status.observed_generation, now);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(attempts: u32) -> Pending {
        Pending {
            attempts,
            ..Pending::default()
        }
    }

    fn batch(webhook: &Webhook, backlog: &[Pending], now: Timestamp) -> Option<Batch> {
        match decide(Some(webhook), backlog.iter().collect(), now) {
            Decision::Run(batch) => Some(batch),
            Decision::Wait(_) => None,
        }
    }

    #[test]
    fn a_flood_from_one_project_neither_drops_nor_delays_the_events_of_others() {
        let mut webhook = Webhook::default();
        webhook.metadata.namespace = Some(PLATFORM_NAMESPACE.into());
        let last = i64::try_from(MAX_PLATFORM_BACKLOG).unwrap();
        let backlog = Vec::from_iter((0..=last).map(|revision| Pending {
            revision,
            project: if revision % last == 0 { "other" } else { "flood" }.into(),
            ..Pending::default()
        }));
        let batch = batch(&webhook, &backlog, Timestamp::default()).unwrap();
        let revisions = |list: &[Pending]| Vec::from_iter(list.iter().map(|pending| pending.revision));
        assert_eq!(revisions(&batch.overflowed), [1]);
        assert_eq!(revisions(&batch.due[..4]), [2, 0, 3, last]);
    }

    #[test]
    fn retries_back_off_until_the_event_expires() {
        let mut webhook = Webhook::default();
        let mut now = Timestamp::default();
        let mut delays = Vec::new();
        let backlog = [pending(1)];
        while now.since(backlog[0].since) < MAX_AGE {
            let due = batch(&webhook, &backlog, now).unwrap();
            webhook.status = next_status(&webhook, &due, &[WebhookAttempt::default()], now, 0.0);
            let Decision::Wait(Some(at)) = decide(Some(&webhook), backlog.iter().collect(), now) else {
                panic!("no backoff");
            };
            delays.push(at.since(now).as_secs());
            now = at;
        }
        delays.dedup();
        assert_eq!(delays, [2, 4, 8, 16, 32, 64, 128, 256, 300]);
        let last = batch(&webhook, &backlog, now).unwrap();
        assert_eq!((last.expired.len(), last.due.len()), (1, 0));
        let status = next_status(&webhook, &last, &[], now, 0.0);
        assert_eq!((status.dropped, status.pending, status.next_retry_time), (1, 0, None));
    }

    #[test]
    fn new_events_and_new_settings_do_not_wait_for_the_backoff() {
        let mut webhook = Webhook::default();
        let now = Timestamp::default();
        webhook.status.next_retry_time = Some(now.plus(MAX_BACKOFF));
        let due = |webhook: &Webhook| {
            let batch = batch(webhook, &[9, 0, 1].map(pending), now).unwrap();
            Vec::from_iter(batch.due.iter().map(|pending| pending.attempts))
        };
        assert_eq!(due(&webhook), [0]);
        webhook.metadata.generation += 1;
        assert_eq!(due(&webhook), [0, 1, 9]);
    }

    #[test]
    fn recreated_webhook_does_not_inherit_the_backlog() {
        let mut webhook = Webhook::default();
        webhook.metadata.uid = "new".into();
        let batch = batch(&webhook, &[pending(0)], Timestamp::default()).unwrap();
        assert_eq!((batch.orphaned.len(), batch.due.len()), (1, 0));
    }
}
