//! What is reported about a field that has no effect.

use crate::meta::Condition;
use crate::status::Cause;
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt;

/// Condition: `False` if behaviour that the object asks for is lost, and `True` if only harmless fields have no effect.
/// It is absent if every field works.
pub const SPEC_SUPPORTED: &str = "SpecSupported";
/// Maximum number of fields that get a warning of their own.
const MAX_WARNINGS: usize = 10;
/// Maximum length of the list of fields in a condition, in bytes.
const MAX_LIST_BYTES: usize = 900;

/// The consequence of a field, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Impact {
    /// Hanse does not need the field, and users notice no difference.
    Harmless,
    /// The behaviour that the field asks for is missing.
    Lost,
    /// vCluster does not have the field either, so it is probably misspelled.
    Unknown,
    /// The field is invalid, it would be unsafe to ignore it, or the tenant cluster cannot start with it.
    Rejected,
}

/// A field that does not work as it is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Path of the field.
    pub field: String,
    /// Its consequence.
    pub impact: Impact,
    /// The reason and the remedy, as a phrase that follows the path.
    pub message: String,
}

impl Finding {
    /// Creates a finding. `reason` is a clause, and may end with a remedy.
    pub fn new(field: impl Into<String>, impact: Impact, reason: &str) -> Self {
        let message = match impact {
            Impact::Harmless => format!("is not needed: {reason}"),
            Impact::Lost => format!("has no effect: {reason}"),
            Impact::Unknown => format!("is unknown and has no effect; {reason}"),
            Impact::Rejected => reason.to_owned(),
        };
        Self {
            field: field.into(),
            impact,
            message,
        }
    }

    /// Returns it with a path that is relative to the parent of the field `prefix`.
    #[must_use]
    pub fn below(&self, prefix: &str) -> Self {
        Self {
            field: format!("{prefix}.{}", self.field),
            ..self.clone()
        }
    }

    /// Sorts findings so that the most serious ones come first.
    pub fn sort(findings: &mut [Self]) {
        findings.sort_by_key(|finding| Reverse(finding.impact));
    }

    /// Returns the error of a field that is rejected.
    pub fn into_error(self) -> Option<Cause> {
        (self.impact == Impact::Rejected).then(|| Cause::invalid(self.field, self.message))
    }
}

impl From<Cause> for Finding {
    fn from(error: Cause) -> Self {
        Self::new(error.field, Impact::Rejected, &error.message)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.field, self.message)
    }
}

/// Returns the warnings for a client, the most serious first.
pub fn warnings(mut findings: Vec<Finding>) -> Vec<String> {
    Finding::sort(&mut findings);
    let mut warnings = Vec::from_iter(findings.iter().take(MAX_WARNINGS).map(Finding::to_string));
    if findings.len() > MAX_WARNINGS {
        warnings.push("more fields have no effect; `hanse migrate check` lists those of a manifest".to_owned());
    }
    warnings
}

/// Returns the condition [`SPEC_SUPPORTED`], or `None` if there is nothing to report.
pub fn condition(mut findings: Vec<Finding>) -> Option<Condition> {
    Finding::sort(&mut findings);
    if findings.first()?.impact == Impact::Harmless {
        let fields = list(findings.into_iter().map(|finding| finding.field), ", ");
        let message = format!("nothing is lost, but these fields are not needed: {fields}");
        return Some(Condition::yes(SPEC_SUPPORTED, "HarmlessFields", message));
    }
    let lost = findings.iter().filter(|finding| finding.impact != Impact::Harmless);
    let message = list(lost.map(Finding::to_string), ". ");
    Some(Condition::no(SPEC_SUPPORTED, "UnsupportedFields", message))
}

/// Joins the items that fit into a condition, and counts the others.
fn list(items: impl Iterator<Item = String>, separator: &str) -> String {
    let mut length = 0;
    let (listed, omitted): (Vec<String>, Vec<String>) = items.partition(|item| {
        length += item.len() + separator.len();
        length <= MAX_LIST_BYTES
    });
    match omitted.len() {
        0 => listed.join(separator),
        count => format!("{} (and {count} more)", listed.join(separator)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_is_false_only_for_lost_behaviour() {
        let harmless = vec![Finding::new("a".repeat(100), Impact::Harmless, "why"); 20];
        let met = condition(harmless.clone()).unwrap();
        assert!(met.is_true() && met.message.ends_with("(and 12 more)"), "{met:?}");
        let all = [harmless, vec![Finding::new("b", Impact::Lost, "why")]].concat();
        assert_eq!(warnings(all.clone())[0], "b has no effect: why");
        let unmet = condition(all).unwrap();
        assert!(unmet.is_false() && unmet.message == "b has no effect: why", "{unmet:?}");
        assert_eq!(condition(Vec::new()), None);
    }
}
