//! `hanse.dev/v1` Uptime: how long the installation has run (`docs/design/backups.md#storage-and-retention`).
//!
//! Servers count it with their monotonic clocks, so it never advances faster than real time, whatever their wall clocks
//! show. Data is destroyed only after its period has also passed in this time.

use crate::meta::Object;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The object with the installation's uptime. Without it, the uptime is zero.
pub type Uptime = Object<UptimeSpec, ()>;

/// Name of the only such object.
pub const UPTIME_NAME: &str = "installation";
/// Interval at which the uptime is stored.
pub const UPTIME_INTERVAL: Duration = Duration::from_secs(60);

/// Contents of the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UptimeSpec {
    /// Seconds for which the management group has accepted writes.
    pub seconds: u64,
}

/// The end of a period, by the wall clock and in the installation's uptime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// Time that users are told.
    pub time: Timestamp,
    /// Uptime in seconds.
    pub uptime_seconds: u64,
}

impl Expiry {
    /// Returns the earliest time at which both ends can have passed, given the present time and uptime.
    pub fn earliest(self, now: Timestamp, uptime_seconds: u64) -> Timestamp {
        // The stored uptime lags by up to one interval, which must not delay a period that is shorter than that.
        let reached = uptime_seconds.saturating_add(UPTIME_INTERVAL.as_secs());
        let missing = Duration::from_secs(self.uptime_seconds.saturating_sub(reached));
        self.time.max(now.plus(missing))
    }
}
