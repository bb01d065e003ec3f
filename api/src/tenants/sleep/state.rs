//! The transitions between awake and asleep. Each one also updates the phase, the conditions and the annotations, so
//! that no reader sees them disagree.

use super::report::{describe_sleep, describe_wake};
use super::{annotations, bounded, from_unix_seconds, history, unix_seconds};
use crate::meta::Condition;
use crate::tenants::sleep_status::{SleepTransition, SleepType, Wake, WakeCause};
use crate::tenants::{InstanceKind, Phase, VirtualClusterInstance};
use crate::time::Timestamp;
use hanse_meta::Conditions;
use std::time::Duration;

/// Reason of the conditions of a tenant cluster that is asleep and runs no process.
pub const REASON_SLEEPING: &str = "Sleeping";
/// Reason of the conditions of a tenant cluster that is asleep, until its host has stopped it.
pub const REASON_FALLING_ASLEEP: &str = "FallingAsleep";
const REASON_WAKING: &str = "Waking";
/// Condition: an automatic sleep is due, and waits for Jobs or pods to end. Absent otherwise.
pub const AUTO_SLEEP_BLOCKED: &str = "AutoSleepBlocked";
/// Condition: requests through its Ingresses and HTTPRoutes keep it awake and wake it. Absent if it has none, ignores
/// them, or neither sleeps nor has a setting for automatic sleep or deletion.
pub const HTTP_TRAFFIC_TRACKED: &str = "HTTPTrafficTracked";
/// Reason of that condition while its host cannot receive such requests.
pub const REASON_CANNOT_WAKE: &str = "CannotWake";
/// Conditions that are false after a transition, until the host reports otherwise.
const SERVING_CONDITIONS: [&str; 4] = [
    "VirtualClusterDeployed",
    "VirtualClusterReady",
    "VirtualClusterOnline",
    "Ready",
];

/// The same for a space.
const SPACE_CONDITIONS: [&str; 2] = ["SpaceReady", "Ready"];

/// The sender of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Client<'a> {
    /// Name of the user.
    pub user: &'a str,
    /// Value of the `User-Agent` header.
    pub user_agent: &'a str,
}

impl Client<'_> {
    /// Returns the record of a wake by this client.
    pub fn wake(self, cause: WakeCause, time: Timestamp) -> Wake {
        Wake {
            time,
            cause,
            user: bounded(self.user),
            user_agent: bounded(self.user_agent),
        }
    }
}

/// Puts a tenant cluster to sleep, or starts a new sleep if it is asleep. `duration` applies to
/// [`SleepType::ForcedDuration`], which has no end without it.
pub fn fall_asleep(vci: &mut VirtualClusterInstance, kind: SleepType, duration: Option<Duration>, now: Timestamp) {
    end_postponement(vci);
    // A sleep releases the machines of all pools.
    vci.status.release_pools();

    let status = &mut vci.status;
    let has_host = status.conditions.is_true("Scheduled");
    if status.is_asleep() {
        history::end_sleep(&mut status.sleep, now);
    } else {
        status.sleep.transition = has_host.then_some(SleepTransition::Stopping);
    }
    let since = from_unix_seconds(unix_seconds(now));
    status.sleep.sleeping_since = Some(since);
    status.sleep.sleep_type = Some(kind);
    status.sleep.forced_until = duration.map(|duration| since.plus(duration));
    let (phase, reason) = if status.sleep.is_stopped() {
        (Phase::Sleeping, REASON_SLEEPING)
    } else {
        (Phase::Pending, REASON_FALLING_ASLEEP)
    };
    let message = describe_sleep(vci);
    set_not_serving(vci, phase, (reason, &message), now);
}

pub(super) fn end_postponement(vci: &mut VirtualClusterInstance) {
    vci.status.sleep.postponed_until = None;
    vci.status.conditions.unset(AUTO_SLEEP_BLOCKED);
}

/// Wakes a tenant cluster that is asleep. The wake counts as activity.
pub fn wake(vci: &mut VirtualClusterInstance, cause: WakeCause, client: Client<'_>, now: Timestamp) {
    let wake = client.wake(cause, now);
    let starting = match InstanceKind::of(vci) {
        InstanceKind::Tenant => "the control plane",
        InstanceKind::Space => "the space",
    };
    let message = format!("woken {}; {starting} is starting", describe_wake(&wake));

    let sleep = &mut vci.status.sleep;
    history::end_sleep(sleep, now);
    sleep.transition = Some(if sleep.is_stopped() {
        SleepTransition::Starting
    } else {
        SleepTransition::Restarting
    });
    sleep.sleeping_since = None;
    sleep.sleep_type = None;
    sleep.forced_until = None;
    sleep.watchers.clear();
    sleep.last_activity = Some(now);
    sleep.last_activity_info = None;
    sleep.last_wake = Some(Box::new(wake));

    set_not_serving(vci, Phase::Pending, (REASON_WAKING, &message), now);
}

fn set_not_serving(vci: &mut VirtualClusterInstance, phase: Phase, (reason, message): (&str, &str), now: Timestamp) {
    let conditions: &[&str] = match InstanceKind::of(vci) {
        InstanceKind::Tenant => &SERVING_CONDITIONS,
        InstanceKind::Space => &SPACE_CONDITIONS,
    };

    let status = &mut vci.status;
    status.phase = phase;
    status.online = false;
    status.reason = reason.to_owned();
    status.message = message.to_owned();
    for &kind in conditions {
        status
            .conditions
            .set(Condition::no(kind, reason, message), vci.metadata.generation, now);
    }
    annotations::mirror(vci);
}
