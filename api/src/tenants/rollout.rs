//! Rollouts of template changes: their settings, which are annotations of the template, and their status.
//!
//! The status identifies tenant clusters only by UID, because a template's readers may not know other projects' tenant
//! clusters.

use crate::meta::ObjectMeta;
use crate::status::Cause;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Prefix of the template annotations that control rollouts.
const ANNOTATION_PREFIX: &str = "hanse.dev/rollout-";
/// Template annotation: number of running tenant clusters that are updated at the same time.
pub const ANNOTATION_BATCH_SIZE: &str = "hanse.dev/rollout-batch-size";
/// Template annotation: number of tenant clusters that may fail without pausing the rollout.
pub const ANNOTATION_MAX_FAILURES: &str = "hanse.dev/rollout-max-failures";
/// Template annotation: seconds within which the tenant clusters of a batch must become healthy.
pub const ANNOTATION_DEADLINE: &str = "hanse.dev/rollout-deadline-seconds";
/// Template annotation: while it is `true`, no batch starts.
pub const ANNOTATION_PAUSED: &str = "hanse.dev/rollout-paused";
/// Template annotation: each new value skips the failures that have paused the rollout.
pub const ANNOTATION_RESUME: &str = "hanse.dev/rollout-resume";
const ANNOTATIONS: [&str; 5] = [
    ANNOTATION_BATCH_SIZE,
    ANNOTATION_MAX_FAILURES,
    ANNOTATION_DEADLINE,
    ANNOTATION_PAUSED,
    ANNOTATION_RESUME,
];

/// Type of the template's condition that summarizes its latest rollout.
pub const ROLLED_OUT: &str = "RolledOut";
/// Maximum batch size, and maximum number of tolerated failures.
const MAX_BATCH_SIZE: usize = 100;
/// Maximum length of each list in [`RolloutStatus`]. It holds the tolerated failures and one more batch.
pub const MAX_LISTED_TENANTS: usize = 2 * MAX_BATCH_SIZE;
/// Maximum length of the value of [`ANNOTATION_RESUME`], in bytes.
const MAX_RESUME_BYTES: usize = 64;

/// Settings of a template's rollouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutPolicy {
    /// Value of [`ANNOTATION_BATCH_SIZE`].
    pub batch_size: usize,
    /// Value of [`ANNOTATION_MAX_FAILURES`].
    pub max_failures: usize,
    /// Value of [`ANNOTATION_DEADLINE`].
    pub deadline: Duration,
    /// Value of [`ANNOTATION_PAUSED`].
    pub paused: bool,
    /// Value of [`ANNOTATION_RESUME`].
    pub resume: String,
}

impl RolloutPolicy {
    /// Reads the settings from a template's annotations. An invalid annotation is treated as absent.
    pub fn of(meta: &ObjectMeta) -> Self {
        Self::parse(meta, &mut Vec::new())
    }

    fn parse(meta: &ObjectMeta, errors: &mut Vec<Cause>) -> Self {
        let mut number = |key: &str, default: usize, range: RangeInclusive<usize>| {
            let Some(text) = meta.annotations.get(key) else {
                return default;
            };
            let value = text.parse::<usize>().ok().filter(|value| range.contains(value));
            if value.is_none() {
                let rule = format!("must be a whole number from {} to {}", range.start(), range.end());
                errors.push(annotation_error(key, format!("Invalid value: {text:?}: {rule}")));
            }
            value.unwrap_or(default)
        };
        let resume = meta.annotations.get(ANNOTATION_RESUME);
        let resume = resume.filter(|text| text.len() <= MAX_RESUME_BYTES);
        Self {
            batch_size: number(ANNOTATION_BATCH_SIZE, 10, 1..=MAX_BATCH_SIZE),
            max_failures: number(ANNOTATION_MAX_FAILURES, 0, 0..=MAX_BATCH_SIZE),
            deadline: Duration::from_secs(number(ANNOTATION_DEADLINE, 600, 10..=86_400) as u64),
            paused: is_paused(meta),
            resume: resume.cloned().unwrap_or_default(),
        }
    }
}

/// Returns true if an administrator has paused the rollouts of the template with this metadata.
pub fn is_paused(meta: &ObjectMeta) -> bool {
    let paused = meta.annotations.get(ANNOTATION_PAUSED);
    paused.is_some_and(|value| value == "true")
}

fn annotation_error(key: &str, message: String) -> Cause {
    Cause::invalid(format!("metadata.annotations[{key}]"), message)
}

/// Validates the `hanse.dev/rollout-*` annotations of a template.
pub fn validate_annotations(meta: &ObjectMeta) -> Vec<Cause> {
    let mut errors = Vec::new();
    RolloutPolicy::parse(meta, &mut errors);
    for (key, value) in &meta.annotations {
        let message = match key.as_str() {
            ANNOTATION_PAUSED if value != "true" && value != "false" => {
                format!("Invalid value: {value:?}: must be \"true\" or \"false\"")
            }
            ANNOTATION_RESUME if value.len() > MAX_RESUME_BYTES => {
                format!("Too long: may not be more than {MAX_RESUME_BYTES} bytes")
            }
            key if key.starts_with(ANNOTATION_PREFIX) && !ANNOTATIONS.contains(&key) => {
                format!("Invalid value: unknown setting; use {}", ANNOTATIONS.join(", "))
            }
            _ => continue,
        };
        errors.push(annotation_error(key, message));
    }
    errors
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

/// Progress of a template's latest rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutStatus {
    /// Digest of the template's content that is rolled out.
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
    /// Last value of the annotation `hanse.dev/rollout-resume` that was acted on.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub observed_resume: String,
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

    fn meta(key: &str, value: &str) -> ObjectMeta {
        ObjectMeta {
            annotations: [(key.to_owned(), value.to_owned())].into(),
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn invalid_annotation_is_named_and_has_no_effect() {
        let long = "x".repeat(MAX_RESUME_BYTES + 1);
        for (key, value) in [
            (ANNOTATION_BATCH_SIZE, "0"),
            (ANNOTATION_BATCH_SIZE, "101"),
            (ANNOTATION_BATCH_SIZE, "10%"),
            (ANNOTATION_MAX_FAILURES, "-1"),
            (ANNOTATION_DEADLINE, "5m"),
            (ANNOTATION_PAUSED, "yes"),
            (ANNOTATION_RESUME, long.as_str()),
            ("hanse.dev/rollout-pause", "true"),
        ] {
            let meta = meta(key, value);
            let fields: Vec<String> = validate_annotations(&meta).into_iter().map(|e| e.field).collect();
            assert_eq!(fields, [format!("metadata.annotations[{key}]")], "{value}");
            assert_eq!(RolloutPolicy::of(&meta), RolloutPolicy::of(&ObjectMeta::default()));
        }
    }

    #[test]
    fn valid_annotations_set_the_policy() {
        let mut meta = meta("example.com/rollout-other", "any");
        let settings = ANNOTATIONS.into_iter().zip(["3", "2", "45", "true", "1"]);
        meta.annotations
            .extend(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert!(validate_annotations(&meta).is_empty());
        let expected = RolloutPolicy {
            batch_size: 3,
            max_failures: 2,
            deadline: Duration::from_secs(45),
            paused: true,
            resume: "1".into(),
        };
        assert_eq!(RolloutPolicy::of(&meta), expected);
    }
}
