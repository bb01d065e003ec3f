//! Whether this server has just backed another's candidacy, which it should then not get in the way of (`vacancy`).

use parking_lot::Mutex;
use std::time::Duration;

/// The pre-vote that this server granted last. That changes no term, so Raft keeps no trace of it.
#[derive(Debug, Default)]
pub(crate) struct Backing(Mutex<Option<Grant>>);

#[derive(Clone, Copy, Debug)]
struct Grant {
    /// That the candidate would lead.
    term: u64,
    /// On the clock's `mono`.
    at: Duration,
}

impl Backing {
    pub(crate) fn grant(&self, term: u64, now: Duration) {
        *self.0.lock() = Some(Grant { term, at: now });
    }

    /// What is left of the `round` that a candidate for a term after `vacant` has from its pre-vote on. The election of `vacant`
    /// itself is over, however short a time ago.
    pub(crate) fn left(&self, vacant: u64, now: Duration, round: Duration) -> Duration {
        let granted = self.0.lock().filter(|grant| grant.term > vacant);
        granted.map_or(Duration::ZERO, |grant| (grant.at + round).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_has_one_round_from_its_last_pre_vote_on() {
        let (backing, ms) = (Backing::default(), Duration::from_millis);
        let left = |now| backing.left(4, ms(now), ms(175));
        assert_eq!(left(0), Duration::ZERO, "nobody is backed");
        backing.grant(4, ms(900));
        assert_eq!(left(900), Duration::ZERO, "that was for the leader who is gone");
        backing.grant(5, ms(1000));
        assert_eq!([1000, 1100, 1175, 9000].map(left), [175, 75, 0, 0].map(ms));
        backing.grant(5, ms(9000));
        assert_eq!(left(9025), ms(150));
    }
}
