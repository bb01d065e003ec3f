//! `hanse.dev/v1` Drill: a rehearsal of the loss of a region, and its results.

use crate::meta::{Object, is_default};
use crate::name;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Shortest isolation, in seconds.
pub const MIN_DURATION_SECONDS: u32 = 10;
/// Longest isolation, in seconds.
pub const MAX_DURATION_SECONDS: u32 = 3600;
/// Number of drills that are kept. The oldest finished ones are deleted first.
pub const MAX_RETAINED: usize = 50;
/// Target of the probe that writes to the management API.
pub const MANAGEMENT_TARGET: &str = "management";

/// A drill. Creating one starts it.
pub type Drill = Object<DrillSpec, DrillStatus>;

/// What a drill does. It is immutable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillSpec {
    /// Region to isolate.
    pub region: String,
    /// Seconds for which the region is isolated, from 10 to 3600.
    pub duration_seconds: u32,
}

/// Progress of a drill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DrillPhase {
    /// The region is not isolated yet.
    #[default]
    Pending,
    /// The region is isolated.
    Running,
    /// The isolation has ended, and the region is rejoining.
    Restoring,
    /// The other regions kept serving, and the region has rejoined.
    Succeeded,
    /// The drill could not start, a probe did not recover, or the region has not rejoined.
    Failed,
}

impl DrillPhase {
    /// Returns true if the drill has succeeded or failed.
    pub const fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// Observed state of a drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillStatus {
    /// Progress.
    pub phase: DrillPhase,
    /// Explanation of the phase.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// Server, in another region, that takes the measurements.
    #[serde(skip_serializing_if = "is_default")]
    pub observer: String,
    /// Start of the isolation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// Time at which the drill succeeded or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// What clients saw through the other regions. It is updated while the drill runs.
    #[serde(skip_serializing_if = "is_default")]
    pub probes: Vec<ProbeResult>,
}

/// Results of the requests that a drill sent to one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProbeResult {
    /// `management` for writes to the management API, or `PROJECT/NAME` for requests to a tenant cluster.
    pub target: String,
    /// Number of requests.
    pub requests: u32,
    /// Number of requests that failed or timed out.
    pub failures: u32,
    /// Longest time without a successful request, in milliseconds.
    pub longest_outage_millis: u64,
    /// True if the latest request succeeded.
    pub available: bool,
    /// Connected cluster to which the tenant cluster failed over, if it did.
    #[serde(skip_serializing_if = "is_default")]
    pub moved_to: String,
}

/// Validates a drill and returns all errors.
pub fn validate(drill: &Drill) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (field, value) in [
        ("metadata.name", &drill.metadata.name),
        ("spec.region", &drill.spec.region),
    ] {
        if let Err(reason) = name::check_label(value) {
            causes.push(Cause::invalid(field, format!("Invalid value: {value:?}: {reason}")));
        }
    }
    let seconds = drill.spec.duration_seconds;
    if !(MIN_DURATION_SECONDS..=MAX_DURATION_SECONDS).contains(&seconds) {
        let message =
            format!("Invalid value: {seconds}: must be from {MIN_DURATION_SECONDS} to {MAX_DURATION_SECONDS} seconds");
        causes.push(Cause::invalid("spec.durationSeconds", message));
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drill_needs_a_region_and_a_bounded_duration() {
        let cases: [(&str, u32, &[&str]); 5] = [
            ("us", 10, &[]),
            ("us", 3600, &[]),
            ("us", 9, &["spec.durationSeconds"]),
            ("us", 3601, &["spec.durationSeconds"]),
            ("", 60, &["spec.region"]),
        ];
        for (region, duration_seconds, expected) in cases {
            let mut drill = Drill::default();
            drill.metadata.name = "first".into();
            drill.spec = DrillSpec {
                region: region.into(),
                duration_seconds,
            };
            let fields: Vec<String> = validate(&drill).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields, expected, "{region:?} for {duration_seconds} s");
        }
    }
}
