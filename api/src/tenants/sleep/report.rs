//! Descriptions of the sleep state: for conditions and errors, for vCluster Platform clients, and for the audit log.

use super::annotations::{
    IGNORE_ACTIVE_CONNECTIONS, IGNORE_ALL, IGNORE_GROUPS, IGNORE_RESOURCE_NAMES, IGNORE_RESOURCE_VERBS,
    IGNORE_RESOURCES, IGNORE_USER_AGENTS, IGNORE_VERBS,
};
use super::history::percent_asleep;
use super::settings::AutoSleep;
use super::{last_activity, unix_seconds};
use crate::audit_event::{AuditEvent, AuditUser, ObjectReference};
use crate::name::project_of_namespace;
use crate::tenants::sleep_status::{SleepModeConfig, SleepModeSpec, SleepModeStatus, SleepType, Wake, WakeCause};
use crate::tenants::{InstanceKind, VirtualClusterInstance};
use crate::time::Timestamp;
use std::time::Duration;

/// Says why a tenant cluster is asleep, and how to wake it.
pub fn describe_sleep(vci: &VirtualClusterInstance) -> String {
    let project = vci.metadata.namespace.as_deref().and_then(project_of_namespace);
    let command = format!(
        "`{} wake {} --project {}`",
        InstanceKind::of(vci).command(),
        vci.metadata.name,
        project.unwrap_or_default()
    );
    let cause = match (vci.status.sleep.sleep_type, vci.status.sleep.forced_until) {
        (Some(SleepType::ForcedDuration), Some(end)) => {
            return format!("put to sleep manually; requests do not wake it until {end}, but {command} does");
        }
        (Some(SleepType::ForcedDuration), None) => {
            return format!("put to sleep manually; requests do not wake it, but {command} does");
        }
        (Some(SleepType::Inactivity), _) => "after inactivity",
        (Some(SleepType::Scheduled), _) => "by its schedule",
        (Some(SleepType::Forced) | None, _) => "manually",
    };
    format!("put to sleep {cause}; a request or {command} wakes it")
}

/// Says who woke a tenant cluster, as a phrase that can follow "woken".
pub fn describe_wake(wake: &Wake) -> String {
    let client = match wake.user_agent.as_str() {
        "" => wake.user.clone(),
        user_agent => format!("{} with {user_agent}", wake.user),
    };
    match wake.cause {
        WakeCause::Request => format!("by a request from {client}"),
        WakeCause::Manual => format!("by {client}"),
        WakeCause::Schedule => "by its schedule".to_owned(),
        WakeCause::Http if wake.user_agent.is_empty() => "by an HTTP request".to_owned(),
        WakeCause::Http => format!("by an HTTP request with {}", wake.user_agent),
    }
}

/// Returns `status.sleepModeConfig`, in the format of vCluster Platform. `settings` and `delete_after` are those
/// that are in effect.
pub fn sleep_mode_config(
    vci: &VirtualClusterInstance,
    settings: &AutoSleep,
    delete_after: Option<Duration>,
    now: Timestamp,
) -> SleepModeConfig {
    let sleep = &vci.status.sleep;
    let text = |key: &str| vci.metadata.annotations.get(key).cloned();
    let flag = |key: &str| text(key).map(|value| value == "true");
    let forced = sleep.forced_until.zip(sleep.sleeping_since);
    let forced = forced.map_or(0, |(end, start)| end.since(start).as_secs());
    let spec = SleepModeSpec {
        force_sleep: sleep.is_manual().then_some(true),
        force_sleep_duration: (sleep.sleep_type == Some(SleepType::ForcedDuration)).then_some(forced),
        delete_after: delete_after.map(|limit| limit.as_secs()),
        sleep_after: settings.after_inactivity.map(|limit| limit.as_secs()),
        sleep_schedule: settings.schedule.clone(),
        wakeup_schedule: settings.wakeup_schedule.clone(),
        timezone: settings.timezone.clone(),
        ignore_active_connections: flag(IGNORE_ACTIVE_CONNECTIONS),
        ignore_all: flag(IGNORE_ALL),
        ignore_groups: text(IGNORE_GROUPS),
        ignore_verbs: text(IGNORE_VERBS),
        ignore_resources: text(IGNORE_RESOURCES),
        ignore_resource_verbs: text(IGNORE_RESOURCE_VERBS),
        ignore_resource_names: text(IGNORE_RESOURCE_NAMES),
        ignore_user_agents: text(IGNORE_USER_AGENTS),
    };

    let created = vci.metadata.creation_timestamp.unwrap_or(now);
    let status = SleepModeStatus {
        last_activity: unix_seconds(last_activity(vci)),
        last_activity_info: sleep.last_activity_info.clone(),
        sleeping_since: sleep.sleeping_since.map(unix_seconds),
        sleep_type: sleep.sleep_type,
        scheduled_sleep: sleep.scheduled_sleep.map(unix_seconds),
        scheduled_wakeup: sleep.scheduled_wakeup.map(unix_seconds),
        slept_last_seven_days: percent_asleep(sleep, created, 7, now),
        slept_last_thirty_days: percent_asleep(sleep, created, 30, now),
    };
    SleepModeConfig { spec, status }
}

/// Returns the audit event of a sleep or a wake that is not a request to the management API. `vci` is the result, and
/// `user` the one who caused it. The verb is `sleep` or `wake`.
pub fn audit_event(vci: &VirtualClusterInstance, user: &str, id: &str, now: Timestamp) -> String {
    let object = ObjectReference::new(InstanceKind::of(vci).instances(), vci.namespace(), vci.name());
    let verb = if vci.status.is_asleep() { "sleep" } else { "wake" };
    let mut event = AuditEvent::new(id.to_owned(), AuditUser::named(user), verb, object, now).completed(200);
    event.annotate("hanse.dev/reason", &vci.status.message).to_string()
}
