//! Calls to providers as the state machines see them, and the rules for retries.

use std::time::Duration;

use hanse_base::backoff::Backoff;
use hanse_providers::{Machine, ProviderError};

/// Maximum number of attempts to create a machine or an environment. A release is never given up.
pub(crate) const MAX_ATTEMPTS: u32 = 5;
/// Delays between attempts.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Create,
    Delete,
    /// Switches a machine on or off.
    Power(bool),
}

/// One attempt to change the machine or environment with a UID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) uid: String,
    pub(crate) verb: Verb,
    /// Number of earlier attempts that failed. Once a failure is recorded, its result no longer matches.
    pub(crate) attempt: u32,
}

/// The result of a call. The machine is empty unless the call created one.
pub(crate) type Outcome = Result<Machine, ProviderError>;

/// Returns the delay after `failures` consecutive failures.
pub(crate) fn retry_delay(failures: u32) -> Duration {
    RETRY.delay(failures.saturating_sub(1))
}
