//! Delays between attempts to connect to one server.
//!
//! Short delays bring a few agents back soon after a restart. With thousands of agents, they cause more handshakes than
//! the server can complete in time, so that none succeeds. An agent that was refused therefore waits much longer.

use crate::error::TunnelError;
use hanse_base::backoff::Backoff;
use hanse_base::rng::Rng;
use std::time::Duration;

/// Minimum backoff after a refusal, as a multiple of the usual maximum.
const OVERLOAD_MIN_FACTOR: u32 = 4;
/// Maximum backoff after a refusal, as a multiple of the usual maximum.
const OVERLOAD_MAX_FACTOR: u32 = 10;

/// Backoff of one connection.
pub(super) struct Redial {
    usual: Backoff,
    overloaded: Backoff,
}

impl Redial {
    pub(super) fn new((min, max): (Duration, Duration)) -> Self {
        Self {
            usual: Backoff::new(min, max),
            overloaded: Backoff::new(max * OVERLOAD_MIN_FACTOR, max * OVERLOAD_MAX_FACTOR),
        }
    }

    /// Returns true if there has been no delay since the last reset.
    pub(super) fn is_first(&self) -> bool {
        self.usual.attempts() == 0 && self.overloaded.attempts() == 0
    }

    /// Forgets earlier failures, after a connection that has lasted.
    pub(super) fn reset(&mut self) {
        self.usual.reset();
        self.overloaded.reset();
    }

    /// Returns the delay after an attempt that failed with `error`, or after the end of a connection.
    pub(super) fn next(&mut self, error: Option<&TunnelError>, rng: &dyn Rng) -> Duration {
        // An overloaded server also drops packets, so the timeouts that follow a refusal have the same cause.
        if self.overloaded.attempts() > 0 || error.is_some_and(TunnelError::is_overload) {
            self.overloaded.next(rng)
        } else {
            self.usual.next(rng)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    #[test]
    fn refusal_slows_attempts_until_a_connection_has_lasted() {
        let rng = SeededRng::new(1);
        let limits = crate::Settings::default().backoff;
        let [silence, refusal] = ["no response", TunnelError::OVERLOADED].map(|why| TunnelError::connect("s1", why));
        let mean = |redial: &mut Redial| (0..100).map(|_| redial.next(Some(&silence), &rng)).sum::<Duration>() / 100;
        let mut redial = Redial::new(limits);
        assert!(mean(&mut redial) < limits.1);
        redial.next(Some(&refusal), &rng);
        assert!(mean(&mut redial) > limits.1 * 4);
        redial.reset();
        assert!(mean(&mut redial) < limits.1);
    }
}
