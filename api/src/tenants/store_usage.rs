//! How much of its store a tenant cluster uses.

use crate::quantity::format_bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Condition of a tenant cluster whose store is close to a limit or has reached it. It is `True` or absent.
pub const STORE_PRESSURE: &str = "StorePressure";
/// Reason of [`STORE_PRESSURE`]: new objects are rejected.
pub const STORE_FULL: &str = "StoreFull";
/// Reason of [`STORE_PRESSURE`]: new objects will soon be rejected.
pub const STORE_NEARLY_FULL: &str = "StoreNearlyFull";
/// Reason of [`STORE_PRESSURE`]: only the share of Events is nearly or completely used.
pub const TOO_MANY_EVENTS: &str = "TooManyEvents";

/// What a tenant cluster stores. It is updated when an amount has changed by about 5 %.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreUsage {
    /// All objects apart from Events.
    pub objects: ShareUsage,
    /// Kubernetes Events, which have their own limits.
    pub events: ShareUsage,
    /// True if a vCluster has volume claims, which tie it to its host. Absent under the other runtimes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_volume_claims: Option<bool>,
}

/// Usage and limits of one part of a tenant cluster's store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ShareUsage {
    /// Size of the current keys and values.
    pub bytes: u64,
    /// Limit on that size, or 0 if there is none.
    pub max_bytes: u64,
    /// Number of keys.
    pub keys: u64,
    /// Limit on that number, or 0 if there is none.
    pub max_keys: u64,
}

impl ShareUsage {
    /// Returns the percentage that is used of the tighter limit, or 0 without limits. It can exceed 100.
    pub fn percent(&self) -> u64 {
        let percent = |used: u64, max: u64| used.saturating_mul(100).checked_div(max).unwrap_or(0);
        percent(self.bytes, self.max_bytes).max(percent(self.keys, self.max_keys))
    }
}

/// Formats it as in `1.5 MiB of 16 MiB, 300 of 1000 keys`.
impl fmt::Display for ShareUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_bytes(self.bytes))?;
        if self.max_bytes > 0 {
            write!(f, " of {}", format_bytes(self.max_bytes))?;
        }

        write!(f, ", {}", self.keys)?;
        if self.max_keys > 0 {
            write!(f, " of {}", self.max_keys)?;
        }
        f.write_str(" keys")
    }
}
