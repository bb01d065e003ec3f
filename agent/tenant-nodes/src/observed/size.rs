//! The sizes by which tables and reports stay within their budgets.

use serde::Serialize;

/// Estimated memory of an entry of a map or list, in addition to its text.
pub(crate) const ENTRY_BYTES: usize = 80;

/// Returns the size of `value` as JSON.
pub(crate) fn json_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}
