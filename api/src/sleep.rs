//! Rules for putting tenant clusters to sleep and waking them.

use crate::resources::VirtualClusterInstance;
use crate::status::Cause;
use crate::time::Timestamp;
use std::time::Duration;

/// The `sleep.auto` section of `vcluster.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutoSleep {
    /// Time without activity after which the tenant cluster sleeps.
    pub after_inactivity: Option<Duration>,
    /// Cron schedule on which it sleeps.
    pub schedule: Option<String>,
    /// Cron schedule on which it wakes.
    pub wakeup_schedule: Option<String>,
    /// IANA time zone of the schedules.
    pub timezone: Option<String>,
}

impl AutoSleep {
    /// Validates the settings. The fields of the errors are paths in `vcluster.yaml`, such as `sleep.auto.schedule`.
    pub fn validate(&self) -> Vec<Cause> {
        Vec::new() // PLACEHOLDER(sleep)
    }
}

/// Returns the time of the last recorded activity of a tenant cluster, or else of its creation.
pub fn last_activity(vci: &VirtualClusterInstance) -> Timestamp {
    let created = vci.metadata.creation_timestamp;
    vci.status.sleep.last_activity.max(created).unwrap_or_default()
}
