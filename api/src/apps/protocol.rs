//! The intent lists an [`AppTask`] for each attempt that the agent is to make now. The agent gets the [`AppJob`] with
//! one store call, and reports the result with another. A server answers 410 if the attempt is no longer wanted.
//!
//! A job contains secrets and the owner's current permissions, so it is built on request and never stored.

use super::app::AppChart;
use super::app_instance::{AppInstanceStatus, AppResult};
use super::script::{ScriptRun, log_tail};
use crate::access::Principal;
use crate::fleet::intent::AppTask;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Path of both store calls. Their body is an [`AppCall`].
pub const APP_CALL_PATH: &str = "/hanse.dev.Apps/Call";
/// Maximum size of an [`AppCall`] in bytes.
pub const MAX_CALL_BYTES: usize = 32 << 10;
/// Maximum size of an [`AppJob`] in bytes.
pub const MAX_JOB_BYTES: usize = 8 << 20;
/// Maximum number of tasks in an intent.
pub const MAX_TASKS: usize = 3;
/// Lengths of a reported reason and message that are stored, in characters.
const MAX_REASON_CHARS: usize = 64;
const MAX_MESSAGE_CHARS: usize = 1024;

/// A request for the job of a task, or the report of its result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AppCall {
    /// The task from the intent.
    pub task: AppTask,
    /// The result, or `None` to request the job.
    pub result: Option<AppResult>,
}

/// Everything that the agent needs for one attempt.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppJob {
    /// ID of the tenant cluster, or `None` for the connected cluster's own API.
    pub tenant: Option<String>,
    /// The identity to impersonate.
    pub identity: Principal,
    /// Namespace of the release.
    pub namespace: String,
    /// Name of the release.
    pub release: String,
    /// What to deploy, or `None` to uninstall the release.
    pub content: Option<AppContent>,
}

/// The content of a release.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppContent {
    /// The chart with its user name and password, unless there are manifests.
    pub chart: AppChart,
    /// True if the chart is from the catalog, and so may be in a private network.
    pub trusted_source: bool,
    /// The manifests, unless there is a chart.
    pub manifests: String,
    /// Set if the manifests run a script.
    pub script: Option<ScriptRun>,
    /// YAML documents of values. Later ones override earlier ones.
    pub values: Vec<String>,
    /// True if the objects must become ready.
    pub wait: bool,
    /// Time to wait for hooks and objects.
    pub timeout_seconds: u64,
    /// Digest of the chart, its configuration and the parameters. It does not depend on the destination or the owner.
    #[serde(default)]
    pub digest: String,
    /// True if a deployed release with the same digest stays as it is. It has come back with restored data, and an
    /// upgrade could change its version or replace a generated password.
    #[serde(default)]
    pub adopt: bool,
}

/// Ends the current operation with `result`, whose texts are cut because the agent is not trusted.
pub fn record_result(status: &mut AppInstanceStatus, mut result: AppResult, now: Timestamp) {
    for (text, limit) in [
        (&mut result.reason, MAX_REASON_CHARS),
        (&mut result.message, MAX_MESSAGE_CHARS),
    ] {
        *text = text
            .chars()
            .take(limit)
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect();
    }
    result.log = log_tail(&result.log);

    if result.is_success() {
        status.revision = result.revision;
        status.deploy_attempts = 0;
    } else {
        status.deploy_attempts = status.deploy_attempts.saturating_add(1);
    }
    status.operation = None;
    status.result = Some(result);
    status.last_deploy_time = Some(now);
}
