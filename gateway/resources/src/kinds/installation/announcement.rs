//! Announcements, which vCluster Platform fetches from its vendor. Hanse fetches none.

use serde_json::Value;

/// Returns all announcements.
pub(crate) const fn all() -> Vec<Value> {
    Vec::new()
}
