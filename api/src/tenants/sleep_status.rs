//! `status.sleep` and `status.sleepModeConfig` of a tenant cluster. [`super::sleep`] has the rules that set them.

use crate::meta::add_preserved_fields;
use crate::time::Timestamp;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};

/// Sleep state and last activity of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SleepStatus {
    /// Time at which it was put to sleep. Absent while it is awake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleeping_since: Option<Timestamp>,
    /// Reason why it sleeps. Absent while it is awake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_type: Option<SleepType>,
    /// End of a `forcedDurationSleep`. If it is absent, only an explicit wake ends such a sleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forced_until: Option<Timestamp>,
    /// What its host still has to do after it was put to sleep or woken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transition: Option<SleepTransition>,
    /// Digests of the clients that had a watch open when it was put to sleep manually.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub watchers: Vec<String>,
    /// Time of the last request that counts as activity. It is recorded with a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity: Option<Timestamp>,
    /// The last request that counts as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity_info: Option<Box<ActivityInfo>>,
    /// The last time that it was woken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_wake: Option<Box<Wake>>,
    /// Next time of the sleep schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_sleep: Option<Timestamp>,
    /// Next time of the wake schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_wakeup: Option<Timestamp>,
    /// Time of the next attempt of an automatic sleep that waits for Jobs or pods to end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postponed_until: Option<Timestamp>,
    /// Digest of the schedules and the time zone from which the next times were computed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schedule_digest: String,
    /// Time asleep per day, without the current sleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<SleepHistory>,
}

/// Reason why a tenant cluster sleeps. The names are those of vCluster Platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SleepType {
    /// It had no activity.
    #[serde(rename = "inactivitySleep")]
    Inactivity,
    /// Its sleep schedule fired.
    #[serde(rename = "scheduledSleep")]
    Scheduled,
    /// A user put it to sleep.
    #[serde(rename = "forcedSleep")]
    Forced,
    /// A user put it to sleep, and requests do not wake it.
    #[serde(rename = "forcedDurationSleep")]
    ForcedDuration,
}

impl SleepType {
    /// Returns the name that the API uses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Inactivity => "inactivitySleep",
            Self::Scheduled => "scheduledSleep",
            Self::Forced => "forcedSleep",
            Self::ForcedDuration => "forcedDurationSleep",
        }
    }
}

/// What the host of a tenant cluster still has to do after a sleep or a wake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SleepTransition {
    /// It is asleep, but its control plane may still run.
    Stopping,
    /// It was woken while it was stopping, so its host's reports may describe the previous processes.
    Restarting,
    /// It was woken, and its control plane is not ready yet.
    Starting,
}

/// A request that counts as activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ActivityInfo {
    /// User who sent the request.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// Kubernetes verb.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub verb: String,
    /// API group of the resource.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_group: String,
    /// Resource, or the path of a request that is not for a resource.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource: String,
    /// Subresource.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    /// True for a request through an Ingress or an HTTPRoute. The other fields are then empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub http: bool,
}

impl ActivityInfo {
    /// Returns the record of a request through an Ingress or an HTTPRoute.
    pub fn of_http() -> Self {
        Self {
            http: true,
            ..Self::default()
        }
    }
}

/// The end of a sleep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Wake {
    /// Time of the wake.
    pub time: Timestamp,
    /// Cause of the wake.
    pub cause: WakeCause,
    /// User who woke it. Empty for a schedule.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// User agent of that user's client.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user_agent: String,
}

/// Cause of a wake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum WakeCause {
    /// A request to the tenant cluster.
    #[default]
    Request,
    /// An explicit wake through the management API.
    Manual,
    /// The wake schedule.
    Schedule,
    /// A request through an Ingress or an HTTPRoute.
    Http,
}

/// Time asleep on each of the last 31 days at most.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SleepHistory {
    /// Start of the first day, in UTC.
    pub start: Timestamp,
    /// Seconds asleep on that day and on each following one.
    pub seconds: Vec<i64>,
}

impl SleepStatus {
    /// Returns true if a user put the tenant cluster to sleep.
    pub const fn is_manual(&self) -> bool {
        matches!(self.sleep_type, Some(SleepType::Forced | SleepType::ForcedDuration))
    }

    /// Returns true if only an explicit wake can end the sleep at `now`.
    pub fn is_locked(&self, now: Timestamp) -> bool {
        self.sleep_type == Some(SleepType::ForcedDuration) && self.forced_until.is_none_or(|end| now < end)
    }

    /// Returns true if the tenant cluster is asleep and its control plane is known not to run.
    pub const fn is_stopped(&self) -> bool {
        self.sleeping_since.is_some() && self.transition.is_none()
    }

    /// Returns true if the tenant cluster was woken and its control plane is not ready yet.
    pub const fn is_waking(&self) -> bool {
        self.sleeping_since.is_none() && self.transition.is_some()
    }
}

/// Sleep settings and statistics, in the format of vCluster Platform.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_config_schema)]
pub struct SleepModeConfig {
    /// Settings that are in effect, from the definition or from annotations.
    pub spec: SleepModeSpec,
    /// State and statistics. Times are in seconds since the Unix epoch.
    pub status: SleepModeStatus,
}

fn extend_config_schema(schema: &mut Schema) {
    add_preserved_fields(
        schema,
        &[("metadata", "object", "Go clients send it. It has no effect.")],
    );
}

/// Sleep settings that are in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SleepModeSpec {
    /// True if a user put it to sleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force_sleep: Option<bool>,
    /// Seconds for which requests do not wake it. 0 means until an explicit wake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force_sleep_duration: Option<u64>,
    /// Seconds without activity after which it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete_after: Option<u64>,
    /// Seconds without activity after which it sleeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_after: Option<u64>,
    /// Cron schedule on which it sleeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_schedule: Option<String>,
    /// Cron schedule on which it wakes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wakeup_schedule: Option<String>,
    /// IANA time zone of the schedules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timezone: Option<String>,
    /// True if open connections do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_active_connections: Option<bool>,
    /// True if no request counts as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_all: Option<bool>,
    /// Groups whose requests do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_groups: Option<String>,
    /// Verbs that do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_verbs: Option<String>,
    /// Resources whose requests do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_resources: Option<String>,
    /// Verbs on particular resources that do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_resource_verbs: Option<String>,
    /// Objects whose requests do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_resource_names: Option<String>,
    /// User agents whose requests do not count as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_user_agents: Option<String>,
}

/// Sleep state and statistics. Times are in seconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SleepModeStatus {
    /// Time of the last activity, or else of the creation.
    pub last_activity: i64,
    /// The last request that counts as activity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_activity_info: Option<Box<ActivityInfo>>,
    /// Time at which it was put to sleep. Absent while it is awake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleeping_since: Option<i64>,
    /// Reason why it sleeps. Absent while it is awake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_type: Option<SleepType>,
    /// Next time of the sleep schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_sleep: Option<i64>,
    /// Next time of the wake schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled_wakeup: Option<i64>,
    /// Percentage of the last 7 days that it was asleep.
    pub slept_last_seven_days: f64,
    /// Percentage of the last 30 days that it was asleep.
    pub slept_last_thirty_days: f64,
}
