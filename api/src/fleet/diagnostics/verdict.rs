//! The one word with which `hanse status` sums up the findings.

use super::facts::{Check, InstallationFacts};
use super::rules::{Finding, INSTALLATION, Severity};

/// The state of the whole installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every check has passed, or only has advice.
    Healthy,
    /// It accepts changes, but a check has not passed.
    Degraded,
    /// The management group, or a store group that spans the regions, accepts no writes.
    Down,
    /// The servers were not examined.
    Unknown,
}

/// Returns the verdict on the `findings` for these `facts`, and those that need attention, most urgent first.
pub fn judge<'a>(facts: &InstallationFacts, findings: &'a [Finding]) -> (Verdict, Vec<&'a Finding>) {
    let is_outage = |finding: &Finding| {
        finding.status == Severity::Failed && finding.check == Check::Quorum && finding.subject == INSTALLATION
    };
    let mut problems = Vec::from_iter(findings.iter().filter(|finding| finding.status >= Severity::Warning));
    problems.sort_by_key(|finding| std::cmp::Reverse((is_outage(finding), finding.status)));

    let verdict = match problems.first() {
        _ if facts.servers.is_empty() => Verdict::Unknown,
        None => Verdict::Healthy,
        Some(first) if is_outage(first) => Verdict::Down,
        Some(_) => Verdict::Degraded,
    };
    (verdict, problems)
}
