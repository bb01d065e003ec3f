//! Pure checkers of a [`History`]. docs/guides/chaos.md describes the property that each one checks.
//!
//! A request with an indeterminate outcome may take effect at any time after its call, or never. No checker reports a
//! violation that either case explains.

mod audit_chain;
pub mod availability;
mod convergence;
mod fencing;
mod linearizability;
mod lost_writes;
mod machines;
mod quotas;
#[cfg(test)]
mod tests;
mod watches;

use crate::history::History;
use serde::{Deserialize, Serialize};

/// Number of violations that a checker describes. It only counts the others.
const MAX_VIOLATIONS: usize = 20;

/// The result of one checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    /// The name of the checker.
    pub name: String,
    /// The number of operations or objects that it examined. Zero means that the run did not exercise it.
    pub checked: usize,
    /// What it found. Empty if the property holds.
    pub violations: Vec<String>,
}

impl CheckResult {
    pub(crate) fn new(name: &str, checked: usize, violations: Vec<String>) -> Self {
        Self {
            name: name.to_owned(),
            checked,
            violations,
        }
    }
}

/// The number of things that a checker examined, and the violations among them.
#[derive(Debug, Default)]
struct Findings {
    checked: usize,
    violations: Vec<String>,
}

type Checker = fn(&History) -> Findings;

const CHECKERS: [(&str, Checker); 8] = [
    ("linearizability", linearizability::check),
    ("lost-writes", lost_writes::check),
    ("watches", watches::check),
    ("fencing", fencing::check),
    ("quotas", quotas::check),
    ("machines", machines::check),
    ("audit-chain", audit_chain::check),
    ("convergence", convergence::check),
];

/// Runs every checker.
pub fn check_all(history: &History) -> Vec<CheckResult> {
    let run = |(name, check): (&str, Checker)| {
        let Findings {
            checked,
            mut violations,
        } = check(history);
        if violations.len() > MAX_VIOLATIONS {
            let omitted = violations.split_off(MAX_VIOLATIONS).len();
            violations.push(format!("and {omitted} more"));
        }
        CheckResult::new(name, checked, violations)
    };
    CHECKERS.into_iter().map(run).collect()
}

/// Returns true if `history` ends in a state that the convergence checker accepts.
pub(crate) fn has_converged(history: &History) -> bool {
    convergence::check(history).violations.is_empty()
}
