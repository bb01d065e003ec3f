//! Extends the election timeouts on slow or lossy links. openraft's own are fixed at its start, and are the minimum.
//!
//! A follower may campaign only after it has not heard from the leader for the measured timeout of their link. A leader
//! whose quorum has not responded for that long pauses its requests, because they would keep followers that can still
//! receive them from electing another leader (openraft #2080). Safety depends on neither.

use crate::config::MAX_ELECTION_JITTER;
use crate::group::Group;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::rng::SharedRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Returns true if a leader must send nothing after `silence` without a quorum. Each pause outlasts the followers'
/// minimum timeouts. Between pauses, the leader tries again, because no other member may be able to win an election.
fn must_pause(silence: Duration, limit: Duration) -> bool {
    let overdue = silence.checked_sub(limit);
    overdue.is_some_and(|overdue| (overdue.as_nanos() / (limit * 2).as_nanos()).is_multiple_of(2))
}

/// Enables and disables elections, and sets `paused` for the Raft clients, until `stop` is cancelled.
pub(crate) async fn run_timeouts(
    group: Arc<Group>,
    paused: Arc<AtomicBool>,
    rng: SharedRng,
    stop: CancellationToken,
) -> Result<(), BoxError> {
    let clock = group.clock();
    let settings = group.settings();
    let mut leadership = group.leadership.subscribe();

    let mut term = None;
    let mut contact = Duration::ZERO;
    let mut jitter = 1.0;

    while !stop.is_cancelled() {
        let current = leadership.borrow_and_update().clone();
        let now = clock.mono();
        if term != Some(current.term) {
            term = Some(current.term);
            contact = now;
            jitter = 1.0 + rng.unit() * (MAX_ELECTION_JITTER - 1.0);
        }
        contact = contact.max(now.saturating_sub(group.time_since_contact()));
        let silence = now.saturating_sub(contact);

        let peer = current.leader.filter(|_| !current.is_local);
        let limit = group.peers.round_trips().timeout(peer, settings.election_max);
        paused.store(current.is_local && must_pause(silence, limit), Ordering::Relaxed);

        // A leader campaigns when its transfer has failed. A leader that this server cannot reach gets no extra time.
        let may_campaign = current.is_local
            || limit == settings.election_max
            || silence >= limit.mul_f64(jitter)
            || peer.is_some_and(|leader| !group.peers.round_trips().current().contains_key(&leader));
        let may_campaign = may_campaign && !group.is_replaying();
        if group.raft.runtime_config().is_elect_enabled() != may_campaign {
            group.raft.runtime_config().elect(may_campaign);
        }

        let tick = timeout(clock.as_ref(), settings.election_min / 2, leadership.changed());
        stop.run_until_cancelled(tick).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_a_quorum_pauses_and_tries_again_in_turns() {
        let pauses = |millis| must_pause(Duration::from_millis(millis), Duration::from_secs(1));
        assert_eq!(
            [999, 1000, 2999, 3000, 5000].map(pauses),
            [false, true, true, false, true]
        );
    }
}
