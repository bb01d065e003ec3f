//! Tracks the last pre-vote that this server granted, so that it does not campaign against that candidate (see
//! [`super::failure_detector`]).

use parking_lot::Mutex;
use std::time::Duration;

/// The last pre-vote that this server granted. Raft does not record it, because a pre-vote does not change the term.
#[derive(Debug, Default)]
pub(crate) struct PreVoteTracker(Mutex<Option<Grant>>);

#[derive(Clone, Copy, Debug)]
struct Grant {
    /// Term for which the candidate is campaigning.
    term: u64,
    /// Monotonic time of the grant.
    at: Duration,
}

impl PreVoteTracker {
    pub(crate) fn grant(&self, term: u64, now: Duration) {
        *self.0.lock() = Some(Grant { term, at: now });
    }

    /// Returns how much of `round` remains since the last pre-vote for a term after `failed_term`. Pre-votes for
    /// `failed_term` itself are ignored, however recent, because that election is over.
    pub(crate) fn remaining(&self, failed_term: u64, now: Duration, round: Duration) -> Duration {
        let granted = self.0.lock().filter(|grant| grant.term > failed_term);
        granted.map_or(Duration::ZERO, |grant| (grant.at + round).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidate_gets_one_round_after_its_last_pre_vote() {
        let tracker = PreVoteTracker::default();
        let ms = Duration::from_millis;
        let remaining = |now| tracker.remaining(4, ms(now), ms(175));
        assert_eq!(remaining(0), Duration::ZERO, "no pre-vote was granted");
        tracker.grant(4, ms(900));
        assert_eq!(
            remaining(900),
            Duration::ZERO,
            "a pre-vote for the failed leader must not cause a delay"
        );
        tracker.grant(5, ms(1000));
        assert_eq!([1000, 1100, 1175, 9000].map(remaining), [175, 75, 0, 0].map(ms));
        tracker.grant(5, ms(9000));
        assert_eq!(remaining(9025), ms(150));
    }
}
