//! The `sleepmode.loft.sh/` annotations of a tenant cluster. Each is a setting, a command, or a copy of the status.

use super::unix_seconds;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::sleep_status::SleepType;
use crate::time::Timestamp;

/// Prefix of the annotations.
pub const PREFIX: &str = "sleepmode.loft.sh/";
/// Command: `true` puts the tenant cluster to sleep, and removing it wakes it. Any wake removes it.
pub const FORCE: &str = "sleepmode.loft.sh/force";
/// Command: puts the tenant cluster to sleep, and rejects requests for this many seconds. 0 means until it is woken.
pub const FORCE_DURATION: &str = "sleepmode.loft.sh/force-duration";
/// Command: the current Unix time counts as activity, and wakes the tenant cluster. It is not stored.
pub const LAST_ACTIVITY: &str = "sleepmode.loft.sh/last-activity";
/// Seconds without activity after which the tenant cluster sleeps. 0 means never.
pub const SLEEP_AFTER: &str = "sleepmode.loft.sh/sleep-after";
/// Cron schedule on which the tenant cluster sleeps.
pub const SLEEP_SCHEDULE: &str = "sleepmode.loft.sh/sleep-schedule";
/// Cron schedule on which the tenant cluster wakes.
pub const WAKEUP_SCHEDULE: &str = "sleepmode.loft.sh/wakeup-schedule";
/// Time zone of the schedules.
pub const TIMEZONE: &str = "sleepmode.loft.sh/timezone";
/// Seconds without activity after which the tenant cluster is deleted.
pub const DELETE_AFTER: &str = crate::tenants::deleted::ANNOTATION_DELETE_AFTER;
/// Label or annotation of an access key whose requests are not activity. Its value is `true`.
pub const IGNORE_ACTIVITY: &str = "sleepmode.loft.sh/ignore-activity";
pub(super) const IGNORE_ALL: &str = "sleepmode.loft.sh/ignore-all";
pub(super) const IGNORE_ACTIVE_CONNECTIONS: &str = "sleepmode.loft.sh/ignore-active-connections";
pub(super) const IGNORE_GROUPS: &str = "sleepmode.loft.sh/ignore-groups";
pub(super) const IGNORE_VERBS: &str = "sleepmode.loft.sh/ignore-verbs";
pub(super) const IGNORE_RESOURCES: &str = "sleepmode.loft.sh/ignore-resources";
pub(super) const IGNORE_RESOURCE_VERBS: &str = "sleepmode.loft.sh/ignore-resource-verbs";
pub(super) const IGNORE_RESOURCE_NAMES: &str = "sleepmode.loft.sh/ignore-resource-names";
pub(super) const IGNORE_USER_AGENTS: &str = "sleepmode.loft.sh/ignore-user-agents";
pub(super) const IGNORE_INGRESSES: &str = "sleepmode.loft.sh/ignore-ingresses";
pub(super) const DISABLE_INGRESS_WAKEUP: &str = "sleepmode.loft.sh/disable-ingress-wakeup";
pub(super) const DISABLE_METRICS_TRACKING: &str = "sleepmode.loft.sh/disable-metrics-tracking";
pub(super) const SLEEPING_SINCE: &str = "sleepmode.loft.sh/sleeping-since";
const SLEEP_TYPE: &str = "sleepmode.loft.sh/sleep-type";
const SCHEDULED_SLEEP: &str = "sleepmode.loft.sh/scheduled-sleep";
const SCHEDULED_WAKEUP: &str = "sleepmode.loft.sh/scheduled-wakeup";

/// Annotations that report state. Exported manifests contain them, so a client's values are discarded.
pub(super) const REPORTED: [&str; 9] = [
    SLEEPING_SINCE,
    SLEEP_TYPE,
    SCHEDULED_SLEEP,
    SCHEDULED_WAKEUP,
    "sleepmode.loft.sh/last-activity-info",
    "sleepmode.loft.sh/current-epoch-start",
    "sleepmode.loft.sh/current-epoch-slept",
    "sleepmode.loft.sh/last-epoch-start",
    "sleepmode.loft.sh/last-epoch-slept",
];

/// Sets the annotations that copy the status, and removes the commands that no longer apply.
pub fn mirror(vci: &mut VirtualClusterInstance) {
    let annotations = &mut vci.metadata.annotations;
    let sleep = &vci.status.sleep;
    annotations.retain(|key, _| key != LAST_ACTIVITY && !REPORTED.contains(&key.as_str()));

    let unix = |time: Option<Timestamp>| time.map(|time| unix_seconds(time).to_string());
    let copies = [
        (SLEEPING_SINCE, unix(sleep.sleeping_since)),
        (SLEEP_TYPE, sleep.sleep_type.map(|kind| kind.as_str().to_owned())),
        (SCHEDULED_SLEEP, unix(sleep.scheduled_sleep)),
        (SCHEDULED_WAKEUP, unix(sleep.scheduled_wakeup)),
        (FORCE, sleep.is_manual().then(|| "true".to_owned())),
    ];
    for (key, value) in copies {
        if let Some(value) = value {
            annotations.insert(key.to_owned(), value);
        }
    }
    if !sleep.is_manual() {
        annotations.retain(|key, value| key != FORCE || *value != "true");
    }

    if sleep.sleep_type == Some(SleepType::ForcedDuration) {
        let duration = sleep.forced_until.zip(sleep.sleeping_since);
        let seconds = duration.map_or(0, |(end, start)| end.since(start).as_secs());
        annotations.insert(FORCE_DURATION.to_owned(), seconds.to_string());
    } else {
        annotations.remove(FORCE_DURATION);
    }
}
