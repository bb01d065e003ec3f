//! The response of the `availability` subresource of a tenant cluster.

use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When a tenant cluster's API was available, since it was first ready.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AvailabilityReport {
    /// Time of the report.
    pub time: Timestamp,
    /// Its state at that time.
    pub state: AvailabilityState,
    /// Totals of the latest calendar months in UTC, newest first. They include what the lists no longer have.
    pub months: Vec<MonthlyAvailability>,
    /// The latest outages, newest first.
    pub outages: Vec<Outage>,
    /// The latest periods in which no server could observe it, newest first.
    pub unobserved: Vec<UnobservedPeriod>,
    /// Time since which both lists are complete. Absent if it has never been ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listed_since: Option<Timestamp>,
}

/// Whether a tenant cluster's API is available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AvailabilityState {
    /// It has never been ready, so nothing is counted yet.
    #[default]
    NotStarted,
    /// An API server can serve requests.
    Up,
    /// It has an outage.
    Down,
    /// It sleeps, or was just woken.
    Asleep,
    /// No server reports on it.
    Unobserved,
}

impl AvailabilityState {
    /// Returns the name that the API uses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotStarted => "NotStarted",
            Self::Up => "Up",
            Self::Down => "Down",
            Self::Asleep => "Asleep",
            Self::Unobserved => "Unobserved",
        }
    }
}

/// The time that a tenant cluster spent in each state in one month.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MonthlyAvailability {
    /// The month, as in `2027-01`.
    pub month: String,
    /// Time up as a percentage of the time up or down, rounded down to three decimals. Absent if both are zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percent: Option<f64>,
    /// Number of outages that began in the month.
    pub outages: u32,
    /// Seconds for which it was up.
    pub up_seconds: f64,
    /// Seconds for which it was down.
    pub down_seconds: f64,
    /// Seconds for which it slept.
    pub asleep_seconds: f64,
    /// Seconds for which no server observed it.
    pub unobserved_seconds: f64,
}

/// A period in which a tenant cluster was awake, and its API was not available.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Outage {
    /// Its start.
    pub start: Timestamp,
    /// Its end. Absent while it lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<Timestamp>,
    /// Its length so far in seconds.
    pub seconds: f64,
    /// Its cause. If it had several, this is the one that lasted longest.
    pub cause: OutageCause,
    /// Connected cluster that was lost, or that hosted the tenant cluster. Empty if the cause is not in a host.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// Human-readable cause.
    pub message: String,
}

/// Cause of an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OutageCause {
    /// The API server was not ready, although its host was connected.
    #[default]
    NotReady,
    /// No server heard the agent of its host.
    HostLost,
    /// The store group with its objects had no quorum.
    StoreUnavailable,
    /// The servers rejected all credentials, because they had no management quorum for too long.
    NoManagementQuorum,
    /// It changed hosts without a standby.
    Move,
    /// It was being restored, or waited for a restore.
    Restore,
    /// It took longer to wake than a request is held.
    SlowWake,
}

/// A period that counts as neither up nor down.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UnobservedPeriod {
    /// Its start.
    pub start: Timestamp,
    /// Its end. Absent while it lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<Timestamp>,
    /// Its length so far in seconds.
    pub seconds: f64,
}
