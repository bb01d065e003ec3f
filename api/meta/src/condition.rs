//! Status conditions, as in `metav1.Condition` and the functions of apimachinery's `meta` package.

use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of a message, in bytes. Messages quote agents, providers and tenants.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Returns the beginning of `message` that fits into a condition or an event: 1024 bytes.
pub fn clip(message: &str) -> String {
    message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned()
}

/// Returns the beginning of a text that a message quotes. It is short enough to leave space for the remedy.
pub fn quote(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_MESSAGE_BYTES * 2 / 3)]
}

/// Whether a condition holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConditionStatus {
    /// It holds.
    True,
    /// It does not hold.
    False,
    /// The controller cannot tell. Any other text is also read as this.
    #[default]
    #[serde(other)]
    Unknown,
}

impl ConditionStatus {
    /// Returns the status as the API spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

impl std::fmt::Display for ConditionStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

/// One aspect of an object's current state, as in `metav1.Condition`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("required" = ["type"]))]
pub struct Condition {
    /// Type of the condition, in CamelCase.
    #[serde(rename = "type")]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    #[schemars(with = "String")]
    pub status: ConditionStatus,
    /// Generation of `spec` that the condition was computed for.
    pub observed_generation: i64,
    /// Time at which `status` last changed.
    pub last_transition_time: Timestamp,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Human-readable explanation.
    pub message: String,
}

impl Condition {
    /// Creates a condition. [`Conditions::set`] adds the generation and the time.
    pub fn new(kind: &str, status: impl Into<ConditionStatus>, reason: &str, message: impl AsRef<str>) -> Self {
        Self {
            kind: kind.to_owned(),
            status: status.into(),
            reason: reason.to_owned(),
            message: clip(message.as_ref()),
            ..Self::default()
        }
    }

    /// Creates a condition with status `True`.
    pub fn yes(kind: &str, reason: &str, message: impl AsRef<str>) -> Self {
        Self::new(kind, true, reason, message)
    }

    /// Creates a condition with status `False`.
    pub fn no(kind: &str, reason: &str, message: impl AsRef<str>) -> Self {
        Self::new(kind, false, reason, message)
    }

    /// Creates a condition with status `Unknown`.
    pub fn unknown(kind: &str, reason: &str, message: impl AsRef<str>) -> Self {
        Self::new(kind, ConditionStatus::Unknown, reason, message)
    }

    /// Returns true if the status is `True`.
    pub fn is_true(&self) -> bool {
        self.status == ConditionStatus::True
    }

    /// Returns true if the status is `False`.
    pub fn is_false(&self) -> bool {
        self.status == ConditionStatus::False
    }
}

/// The conditions of an object, with at most one of each type.
pub trait Conditions {
    /// Returns the condition of type `kind`.
    fn find(&self, kind: &str) -> Option<&Condition>;

    /// Adds `condition`, or replaces the one of its type. The transition time changes only with the status.
    fn set(&mut self, condition: Condition, generation: i64, now: Timestamp);

    /// Removes the condition of type `kind`.
    fn unset(&mut self, kind: &str);

    /// Returns the condition of type `kind` if it is `True`.
    fn met(&self, kind: &str) -> Option<&Condition> {
        self.find(kind).filter(|condition| condition.is_true())
    }

    /// Returns the condition of type `kind` if it is `False` or `Unknown`.
    fn unmet(&self, kind: &str) -> Option<&Condition> {
        self.find(kind).filter(|condition| !condition.is_true())
    }

    /// Returns true if the condition of type `kind` exists and is `True`.
    fn is_true(&self, kind: &str) -> bool {
        self.met(kind).is_some()
    }

    /// Returns true if setting `new` would change the status or the reason of its type.
    fn is_changed_by(&self, new: &Condition) -> bool {
        let old = self.find(&new.kind);
        old.is_none_or(|old| old.status != new.status || old.reason != new.reason)
    }
}

impl Conditions for Vec<Condition> {
    fn find(&self, kind: &str) -> Option<&Condition> {
        self.iter().find(|condition| condition.kind == kind)
    }

    fn set(&mut self, mut new: Condition, generation: i64, now: Timestamp) {
        let unchanged = self.find(&new.kind).filter(|old| old.status == new.status);
        new.last_transition_time = unchanged.map_or(now, |old| old.last_transition_time);
        new.observed_generation = generation;
        match self.iter_mut().find(|old| old.kind == new.kind) {
            Some(old) => *old = new,
            None => self.push(new),
        }
    }

    fn unset(&mut self, kind: &str) {
        self.retain(|condition| condition.kind != kind);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_time_changes_only_with_status() {
        let mut conditions = Vec::new();
        for (now, status, since) in [(1000, false, 1000), (2000, false, 1000), (3000, true, 3000)] {
            conditions.set(Condition::new("Ready", status, "", ""), 1, Timestamp::from_millis(now));
            assert_eq!(conditions.len(), 1);
            assert_eq!(conditions[0].last_transition_time.as_millis(), since);
        }
    }
}
