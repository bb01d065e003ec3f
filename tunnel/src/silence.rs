//! Measures the silence of a connection in steps, so that a pause of this process does not count.

use std::time::Duration;

/// The silence of one connection since its last datagram.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    received: u64,
    /// The part that was expected, because the agent was idle.
    allowed: Duration,
    counted: Duration,
}

impl Silence {
    /// Advances by `step`, and returns the silence that counts. `received` is the connection's datagram count, and
    /// `allowance` is the current [`crate::Settings::idle_allowance`].
    ///
    /// A change of the allowance does not alter the past. An agent that stops being idle is therefore not silent at
    /// once, and one that becomes idle is not excused.
    pub(crate) fn step(&mut self, received: u64, step: Duration, allowance: Duration) -> Duration {
        if received != self.received {
            *self = Self {
                received,
                ..Self::default()
            };
        } else if self.allowed < allowance {
            self.allowed += step;
        } else {
            self.counted += step;
        }
        self.counted
    }

    /// Raises the silence that counts to at least `minimum`, and returns it.
    pub(crate) fn raise_to(&mut self, minimum: Duration) -> Duration {
        self.counted = self.counted.max(minimum);
        self.counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn rare_keep_alives_of_an_idle_agent_are_not_silence() {
        // One character per step of 200 ms: `x` has a datagram, `b` is silent and busy, and `i` is silent and idle.
        for (case, steps, expected_millis) in [
            ("busy", "xbbbbb", 1000),
            ("busy, and heard again", "xbbbbbx", 0),
            ("idle, with a keep-alive due", "xiiiiiiiiii", 400),
            ("idle for 2.6 s", "xiiiiiiiiiiiii", 1000),
            ("each datagram renews the allowance", "xiiiiiiiixiiiiiiii", 0),
            ("is given a tenant", "xiiiiiiiib", 200),
            ("is given a tenant while suspect", "xiiiiiiiiiiiiib", 1200),
            ("loses its last tenant", "xbiiiiiiiii", 400),
            ("loses its last tenant while suspect", "xbbbbbi", 1000),
        ] {
            let settings = Settings::default();
            let mut silence = Silence::default();
            let mut received = 0;
            let mut silent = Duration::ZERO;
            for step in steps.chars() {
                if step == 'x' {
                    received += 1;
                }
                silent = silence.step(received, settings.watchdog_step, settings.idle_allowance(step == 'i'));
            }
            assert_eq!(silent, Duration::from_millis(expected_millis), "{case}");
        }
    }
}
