//! A configuration that has failed, and the time at which it is tried again.

use hanse_api::Timestamp;
use hanse_base::backoff::Backoff;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Bounds of the time after which a failed configuration is tried again. The cause may have been the host or the store.
pub(super) const RETRY_MIN: Duration = Duration::from_secs(600);
const RETRY_MAX: Duration = Duration::from_secs(24 * 3600);

/// A desired configuration that did not become ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) digest: String,
    pub(super) error: String,
    attempts: u32,
    pub(super) retry_at: Timestamp,
}

impl Failure {
    /// Returns the failure of the configuration with `digest` at `now`. The wait doubles if `earlier` is the same one.
    pub(super) fn after(earlier: Option<&Self>, digest: &str, error: String, now: Timestamp) -> Self {
        let earlier = earlier.filter(|failure| failure.digest == digest);
        let attempts = earlier.map_or(0, |failure| failure.attempts);
        Self {
            digest: digest.to_owned(),
            error,
            attempts: attempts.saturating_add(1),
            retry_at: now.plus(Backoff::new(RETRY_MIN, RETRY_MAX).delay(attempts)),
        }
    }
}
