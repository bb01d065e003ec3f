//! Rollouts of template changes and of Kubernetes patch releases: their settings and their status.
//!
//! The status identifies tenant clusters only by UID, because its readers may not know other projects' tenant clusters.

use crate::meta::is_default;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Type of the condition of a template or a Kubernetes version that summarizes its latest rollout.
pub const ROLLED_OUT: &str = "RolledOut";
/// Maximum batch size, and maximum number of tolerated failures.
const MAX_BATCH_SIZE: usize = 100;
/// Maximum length of each list in [`RolloutStatus`]. It holds the tolerated failures and one more batch.
pub const MAX_LISTED_TENANTS: usize = 2 * MAX_BATCH_SIZE;

/// Settings of rollouts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutSettings {
    /// Number of running tenant clusters that are updated at the same time, from 1 to 100. The default is 10.
    #[serde(skip_serializing_if = "is_default")]
    pub batch_size: Option<usize>,
    /// Number of tenant clusters that may fail without pausing the rollout, up to 100. The default is 0.
    #[serde(skip_serializing_if = "is_default")]
    pub max_failures: usize,
    /// Seconds within which a batch must become healthy, from 10 to 86400. The default is 600.
    #[serde(skip_serializing_if = "is_default")]
    pub deadline_seconds: Option<usize>,
    /// While this is true, no batch starts.
    #[serde(skip_serializing_if = "is_default")]
    pub paused: bool,
}

impl RolloutSettings {
    /// Returns the errors of the settings that are out of range.
    pub fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        for (field, value, range) in [
            ("batchSize", self.batch_size, 1..=MAX_BATCH_SIZE),
            ("maxFailures", Some(self.max_failures), 0..=MAX_BATCH_SIZE),
            ("deadlineSeconds", self.deadline_seconds, 10..=86_400),
        ] {
            if let Some(value) = value.filter(|value| !range.contains(value)) {
                let message = format!(
                    "Invalid value: {value}: must be from {} to {}",
                    range.start(),
                    range.end()
                );
                errors.push(Cause::invalid(format!("spec.rollout.{field}"), message));
            }
        }
        errors
    }
}

/// What administrators have asked of a rollout, with the defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutPolicy {
    /// See [`RolloutSettings::batch_size`].
    pub batch_size: usize,
    /// See [`RolloutSettings::max_failures`].
    pub max_failures: usize,
    /// See [`RolloutSettings::deadline_seconds`].
    pub deadline: Duration,
    /// See [`RolloutSettings::paused`].
    pub paused: bool,
    /// Number of the latest request to skip failures.
    pub resume: u64,
}

impl RolloutPolicy {
    /// Combines an object's `spec.rollout` with its `status.requestedResume`.
    pub fn new(settings: &RolloutSettings, resume: u64) -> Self {
        Self {
            batch_size: settings.batch_size.unwrap_or(10),
            max_failures: settings.max_failures,
            deadline: Duration::from_secs(settings.deadline_seconds.unwrap_or(600) as u64),
            paused: settings.paused,
            resume,
        }
    }
}

/// Phase of a rollout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RolloutPhase {
    /// Tenant clusters are being updated.
    #[default]
    Progressing,
    /// No batch starts, because of failures or because an administrator has paused the rollout.
    Paused,
    /// The rollout has ended.
    Complete,
}

/// Progress of a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutStatus {
    /// What is rolled out: the digest of a template's content, or a Kubernetes version.
    pub revision: String,
    /// Phase of the rollout.
    pub phase: RolloutPhase,
    /// Time at which the rollout started.
    pub started_at: Timestamp,
    /// Time at which the rollout last advanced. The deadline counts from it.
    pub progressed_at: Timestamp,
    /// Number of tenant clusters that the change affects.
    pub total: usize,
    /// Number of tenant clusters that wait for their turn.
    pub pending: usize,
    /// Number of tenant clusters that were healthy after their update.
    pub verified: usize,
    /// Number of tenant clusters that keep their definition, because the template cannot be rendered for them.
    pub render_errors: usize,
    /// Tenant clusters that are being updated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub batch: Vec<BatchMember>,
    /// Tenant clusters whose update failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<RolloutFailure>,
    /// UIDs of the failed tenant clusters that were most recently skipped by resuming the rollout.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// UIDs of the tenant clusters that the previous rollout left failed or unfinished. They form the first batch.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retry: Vec<String>,
    /// True once the batches are over, so that the remaining tenant clusters are updated without a health check.
    pub released: bool,
    /// Last value of `status.requestedResume` that was acted on.
    #[serde(skip_serializing_if = "is_default")]
    pub observed_resume: u64,
}

impl RolloutStatus {
    /// Returns the number of tenant clusters that have had their turn, whatever the result.
    pub fn processed(&self) -> usize {
        self.total.saturating_sub(self.pending + self.batch.len())
    }

    /// Returns true if the tenant cluster with this UID is in the current batch.
    pub fn is_updating(&self, uid: &str) -> bool {
        self.batch.iter().any(|member| member.uid == uid)
    }

    /// Returns true if the update of the tenant cluster with this UID has failed, even if that was skipped.
    pub fn has_failed(&self, uid: &str) -> bool {
        let failed = self.failures.iter().map(|failure| &failure.uid);
        failed.chain(&self.skipped).any(|other| other == uid)
    }
}

/// A tenant cluster in the current batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchMember {
    /// UID of the tenant cluster.
    pub uid: String,
    /// Time since which its objects cannot be applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
}

/// A tenant cluster whose update failed. Its own conditions have the details.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutFailure {
    /// UID of the tenant cluster.
    pub uid: String,
    /// `RenderFailed`, `InvalidVersion`, `RolledBack`, `ObjectsFailed` or `DeadlineExceeded`.
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn setting_out_of_range_is_named() {
        for (field, value) in [
            ("batchSize", 0),
            ("batchSize", 101),
            ("maxFailures", 101),
            ("deadlineSeconds", 9),
        ] {
            let settings: RolloutSettings = from_value(json!({ field: value })).unwrap();
            let fields = Vec::from_iter(settings.validate().into_iter().map(|error| error.field));
            assert_eq!(fields, [format!("spec.rollout.{field}")], "{value}");
        }
    }

    #[test]
    fn valid_settings_set_the_policy() {
        let written = json!({ "batchSize": 3, "maxFailures": 2, "deadlineSeconds": 45, "paused": true });
        let settings: RolloutSettings = from_value(written).unwrap();
        assert!(settings.validate().is_empty());

        let expected = RolloutPolicy {
            batch_size: 3,
            max_failures: 2,
            deadline: Duration::from_secs(45),
            paused: true,
            resume: 1,
        };
        assert_eq!(RolloutPolicy::new(&settings, 1), expected);
    }
}
