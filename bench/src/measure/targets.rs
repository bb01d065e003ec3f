//! The comparison of a benchmark's measurements with its targets.

use hanse_chaos_tests::summary::Summary;
use std::fmt;

/// Largest factor by which a noisy neighbour may raise a light client's p99 latency.
/// See docs/design/fair-shares.md.
pub(crate) const MAX_NOISY_SLOWDOWN: f64 = 2.0;

/// The values that meet a target.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    /// Returns true if `measured` is within the bound. A workload without a response yields NaN or infinity, which
    /// never is.
    pub(crate) fn is_met_by(self, measured: f64) -> bool {
        match self {
            _ if !measured.is_finite() => false,
            Self::AtLeast(limit) => measured >= limit,
            Self::AtMost(limit) => measured <= limit,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(limit) => write!(f, "≥ {limit}"),
            Self::AtMost(limit) => write!(f, "≤ {limit}"),
        }
    }
}

/// The targets of a benchmark, divided into those that a run met, missed and did not measure.
#[derive(Debug, Default)]
pub struct Targets {
    summary: Summary,
}

impl Targets {
    /// Adds a target. `name` includes the unit. `measured` is `None` if the options left the measurement out.
    pub(crate) fn check(&mut self, name: &str, measured: Option<f64>, bound: Bound) {
        let Some(measured) = measured else {
            self.summary.not_run.push(name.to_owned());
            return;
        };

        let description = format!("{name}: {measured:.3}, target {bound}");
        if bound.is_met_by(measured) {
            self.summary.met.push(description);
        } else {
            self.summary.missed.push(description);
        }
    }

    /// Adds a target with an upper limit, as [`Self::check`] does.
    pub(crate) fn at_most(&mut self, name: &str, measured: impl Into<Option<f64>>, limit: f64) {
        self.check(name, measured.into(), Bound::AtMost(limit));
    }

    /// Returns the summary for the record.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }
}

/// Formats one line per target, for a terminal.
impl fmt::Display for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, targets) in [
            ("met", &self.summary.met),
            ("MISSED", &self.summary.missed),
            ("not measured", &self.summary.not_run),
        ] {
            for target in targets {
                writeln!(f, "{label:<14}{target}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_measurement_within_its_bound_meets_a_target() {
        let mut targets = Targets::default();
        targets.at_most("equal", 2.0, 2.0);
        targets.at_most("above", 2.1, 2.0);
        targets.at_most("no response", f64::NAN, 2.0);
        targets.at_most("left out", None, 2.0);
        targets.check("below", Some(1.9), Bound::AtLeast(2.0));
        targets.check("no baseline", Some(f64::INFINITY), Bound::AtLeast(2.0));

        assert_eq!(targets.summary.met, ["equal: 2.000, target ≤ 2"]);
        assert_eq!(targets.summary.missed.len(), 4);
        assert_eq!(targets.summary.not_run, ["left out"]);
    }
}
