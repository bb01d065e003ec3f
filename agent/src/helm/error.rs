//! Errors of the helm client, and the classification of helm's messages.

use std::time::Duration;

/// Maximum length of a message from helm or from a repository, in characters.
const MAX_MESSAGE_CHARS: usize = 700;

/// A failed operation. Each message ends with a remedy, and is suitable for a condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelmError {
    /// helm cannot be started, or its files cannot be written.
    #[error("cannot run helm: {0}; ask the operator to check the agent's disk, and that helm 4 is in its PATH")]
    Unavailable(String),
    /// A name, version or URL is not valid.
    #[error("{0}")]
    InvalidArgument(String),
    /// The chart cannot be found or downloaded.
    #[error("cannot get the chart: {0}; check its repository, name, version and credentials")]
    ChartUnavailable(String),
    /// The chart cannot be loaded or rendered.
    #[error("cannot render the chart: {0}; correct the chart or its values")]
    ChartInvalid(String),
    /// The values are not YAML, or do not match the chart's schema.
    #[error("{0}; correct the values")]
    ValuesInvalid(String),
    /// Authorization or admission in the cluster denied a request.
    #[error("{0}; change the chart or its values, or ask the cluster's administrator to allow it")]
    Forbidden(String),
    /// Another operation on the release has not finished.
    #[error("another operation on the release is in progress; wait for it to end")]
    Busy,
    /// helm did not finish in time, and was killed.
    #[error("helm did not finish within {} s; check the cluster's API server and the release's pods", .0.as_secs())]
    Timeout(Duration),
    /// Any other failure.
    #[error("{0}; check the events in the release's namespace")]
    Failed(String),
}

impl HelmError {
    /// Returns the reason for a condition.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Unavailable(_) => "HelmUnavailable",
            Self::InvalidArgument(_) => "InvalidSpec",
            Self::ChartUnavailable(_) => "ChartUnavailable",
            Self::ChartInvalid(_) => "ChartInvalid",
            Self::ValuesInvalid(_) => "ValuesInvalid",
            Self::Forbidden(_) => "Forbidden",
            Self::Timeout(_) => "Timeout",
            Self::Busy | Self::Failed(_) => "DeployFailed",
        }
    }

    /// Returns true if the same operation may succeed later.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::InvalidArgument(_) | Self::ChartInvalid(_) | Self::ValuesInvalid(_) => false,
            Self::Unavailable(_)
            | Self::ChartUnavailable(_)
            | Self::Forbidden(_)
            | Self::Busy
            | Self::Timeout(_)
            | Self::Failed(_) => true,
        }
    }

    /// Classifies the standard error of a failed run. helm has one exit code for all failures.
    pub(super) fn from_output(stderr: &str) -> Self {
        // Warnings come first.
        let text = stderr.split_once("\nError: ").map_or(stderr, |(_, error)| error);
        let text = text
            .trim_start_matches("Error: ")
            .trim_start_matches("UPGRADE FAILED: ");

        let has = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
        let message = one_line(text);
        if text.starts_with("another operation (install/upgrade/rollback)") || has(&["has no deployed releases"]) {
            Self::Busy
        } else if text.starts_with("unknown flag") {
            Self::Unavailable(message)
        } else if has(&[
            "runtime: out of memory",
            "runtime: cannot allocate",
            "fatal error: out of memory",
        ]) {
            Self::ChartInvalid("helm exceeded its memory limit".to_owned())
        } else if has(&["values don't meet the specifications", "failed to parse values-"]) {
            Self::ValuesInvalid(message)
        } else if has(&["is forbidden", "denied the request", "denied request"]) {
            Self::Forbidden(message)
        } else if has(&[
            "parse error",
            "execution error at",
            "executing \"",
            "Chart.yaml",
            "chart.metadata",
        ]) {
            Self::ChartInvalid(message)
        } else {
            Self::Failed(message)
        }
    }

    /// Returns true if helm reported that the release does not exist.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Failed(message) if message == "release: not found")
    }
}

impl From<std::io::Error> for HelmError {
    fn from(error: std::io::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// Returns the beginning of `text` as one line without control characters.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(MAX_MESSAGE_CHARS).collect()
}
