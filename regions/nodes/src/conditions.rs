//! Conditions of claims, environments, providers, types and reservations.

use hanse_api::meta::set_condition;
use hanse_api::{Condition, Timestamp};

/// Maximum length of a message, in bytes. Messages quote providers and tenants.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Returns the beginning of `message` that fits into a condition.
pub(crate) fn clip(message: &str) -> String {
    message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned()
}

/// Returns the beginning of a text that a message quotes. It is short enough to leave space for the remedy.
pub(crate) fn quote(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_MESSAGE_BYTES * 2 / 3)]
}

pub(crate) fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.kind == kind)
}

pub(crate) fn is_true(conditions: &[Condition], kind: &str) -> bool {
    find(conditions, kind).is_some_and(Condition::is_true)
}

/// Sets a condition, and returns true if its status or reason changed. A `status` of `None` means `Unknown`.
pub(crate) fn set(
    conditions: &mut Vec<Condition>,
    (generation, now): (i64, Timestamp),
    (kind, status): (&str, Option<bool>),
    reason: &str,
    message: &str,
) -> bool {
    let status = status.map_or("Unknown", |is_true| if is_true { "True" } else { "False" });
    let is_new = find(conditions, kind).is_none_or(|old| old.status != status || old.reason != reason);
    let condition = Condition {
        kind: kind.to_owned(),
        status: status.to_owned(),
        observed_generation: generation,
        last_transition_time: now,
        reason: reason.to_owned(),
        message: clip(message),
    };
    set_condition(conditions, condition);
    is_new
}
