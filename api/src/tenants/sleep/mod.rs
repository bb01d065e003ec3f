//! Rules for putting tenant clusters to sleep and waking them (docs/design/tenants.md#sleep).
//!
//! `status.sleep` is the state. The `sleep` controller changes it with the functions of this module. The management API
//! and the gateway do so through a request to [`super::home`].
//!
//! - `state`: the transitions between awake and asleep.
//! - [`annotations`], `commands`: the `sleepmode.loft.sh/` annotations, and the commands that users give with them.
//! - `settings`, `schedule`, `timers`: automatic sleep, and what is due at a given time.
//! - `activity`: which requests count, and which may wake a tenant cluster.
//! - `history`, `report`: the share of time asleep, and descriptions for users and the audit log.

mod activity;
pub mod annotations;
mod commands;
mod history;
mod report;
pub(crate) mod schedule;
mod settings;
mod state;
#[cfg(test)]
mod tests;
mod timers;

pub use super::sleep_status::{ActivityInfo, SleepStatus, SleepTransition, SleepType, Wake, WakeCause};
pub use activity::{
    ActivityFilter, MAX_WATCHERS, NO_ACTIVITY_HEADER, Request, add_watchers, client_digest, recording_interval,
    watchers_ignored_until,
};
pub use commands::{command, validate_annotations};
pub use history::percent_asleep;
pub use report::{audit_event, describe_sleep, describe_wake, sleep_mode_config};
pub use schedule::last_occurrence;
pub use settings::AutoSleep;
pub use state::{
    AUTO_SLEEP_BLOCKED, Client, HTTP_TRAFFIC_TRACKED, REASON_CANNOT_WAKE, REASON_FALLING_ASLEEP, REASON_SLEEPING,
    fall_asleep, wake,
};
pub use timers::{TimerOutcome, next_timer, postpone, preview_schedules, run_timers};

use super::VirtualClusterInstance;
use crate::time::Timestamp;

/// Returns the time of the last recorded activity of a tenant cluster, or else of its creation.
pub fn last_activity(vci: &VirtualClusterInstance) -> Timestamp {
    let created = vci.metadata.creation_timestamp;
    vci.status.sleep.last_activity.max(created).unwrap_or_default()
}

/// Returns the whole seconds since the Unix epoch.
const fn unix_seconds(time: Timestamp) -> i64 {
    time.as_millis().div_euclid(1000)
}

const fn from_unix_seconds(seconds: i64) -> Timestamp {
    Timestamp::from_millis(seconds.saturating_mul(1000))
}

/// Maximum length in bytes of a text that a client chooses and the status records.
const MAX_TEXT_BYTES: usize = 128;

/// Returns a text that a client chose, truncated and without control characters.
fn bounded(text: &str) -> String {
    let fits = |(at, c): &(usize, char)| at + c.len_utf8() <= MAX_TEXT_BYTES;
    let kept = text.char_indices().take_while(fits).map(|(_, c)| c);
    kept.filter(|c| !c.is_control()).collect()
}

/// Returns a short digest of some texts.
fn digest(parts: &[&str]) -> String {
    use data_encoding::HEXLOWER;
    use sha2::{Digest, Sha256};
    let mut digest = HEXLOWER.encode(&Sha256::digest(parts.join("\0")));
    digest.truncate(16);
    digest
}
