//! Whether this server has just backed another's candidacy, which it should then not get in the way of (`vacancy`).

use parking_lot::Mutex;
use std::time::Duration;

/// When this server last granted a pre-vote, on the clock's `mono`. That changes no term, so Raft keeps no trace of it.
#[derive(Debug, Default)]
pub(crate) struct Backing(Mutex<Option<Duration>>);

impl Backing {
    pub(crate) fn grant(&self, now: Duration) {
        *self.0.lock() = Some(now);
    }

    /// What is left of the `round` that the candidate has from then on.
    pub(crate) fn left(&self, now: Duration, round: Duration) -> Duration {
        let granted = *self.0.lock();
        granted.map_or(Duration::ZERO, |at| (at + round).saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_has_one_round_from_its_last_pre_vote_on() {
        let (backing, ms) = (Backing::default(), Duration::from_millis);
        let left = |now| backing.left(ms(now), ms(175));
        assert_eq!(left(0), Duration::ZERO, "nobody is backed");
        backing.grant(ms(1000));
        assert_eq!([1000, 1100, 1175, 9000].map(left), [175, 75, 0, 0].map(ms));
        backing.grant(ms(9000));
        assert_eq!(left(9025), ms(150));
    }
}
