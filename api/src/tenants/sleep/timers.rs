//! What is due at a given time: schedules, the inactivity limit, and the end of a fixed duration.
//!
//! The status stores the next time of each schedule. The write that acts on a time also replaces it, so a time that was
//! missed is caught up exactly once, by any coordinator.

use super::schedule::{Schedule, ScheduleError, parse_zone};
use super::settings::AutoSleep;
use super::state::{
    AUTO_SLEEP_BLOCKED, Client, HTTP_TRAFFIC_TRACKED, REASON_CANNOT_WAKE, end_postponement, fall_asleep, wake,
};
use super::{annotations, last_activity};
use crate::meta::Condition;
use crate::tenants::sleep_status::{SleepStatus, SleepType, WakeCause};
use crate::tenants::{Phase, VirtualClusterInstance};
use crate::time::Timestamp;
use hanse_meta::Conditions;
use std::time::Duration;

/// Time beyond the inactivity limit in which the gateways record a request that arrived just before it.
const RECORDING_GRACE: Duration = Duration::from_secs(3);
/// Minimum inactivity limit of a tenant cluster that is not ready, so that a short limit does not interrupt its start.
const MIN_LIMIT_WHILE_PENDING: Duration = Duration::from_secs(300);
/// Interval between the attempts of a sleep that waits for Jobs or pods to end.
const POSTPONEMENT: Duration = Duration::from_secs(60);

/// Result of [`run_timers`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerOutcome {
    /// The tenant cluster is as awake or asleep as before.
    Unchanged,
    /// It was put to sleep.
    Slept(SleepType),
    /// Its schedule woke it.
    Woken,
    /// Its schedules cannot be evaluated, for this reason.
    InvalidSchedule(String),
}

/// Returns the time at which [`run_timers`] has something to do. It does not parse the schedules.
pub fn next_timer(vci: &VirtualClusterInstance, settings: &AutoSleep) -> Option<Timestamp> {
    let sleep = &vci.status.sleep;
    if sleep.schedule_digest != settings.schedule_digest() {
        return Some(Timestamp::default());
    }
    let timers = [
        sleep.scheduled_sleep,
        sleep.scheduled_wakeup,
        sleep.forced_until,
        inactivity_deadline(vci, settings),
    ];
    sleep.postponed_until.or(timers.into_iter().flatten().min())
}

fn inactivity_deadline(vci: &VirtualClusterInstance, settings: &AutoSleep) -> Option<Timestamp> {
    // Its site would stay down, however many visitors came.
    let http = vci.status.conditions.find(HTTP_TRAFFIC_TRACKED);
    if http.is_some_and(|condition| condition.reason == REASON_CANNOT_WAKE) {
        return None;
    }

    let mut limit = settings.after_inactivity.filter(|_| !vci.status.is_asleep())?;
    if vci.status.phase == Phase::Pending {
        limit = limit.max(MIN_LIMIT_WHILE_PENDING);
    }
    // A tenant cluster cannot be used before it is ready.
    let ready = vci.status.conditions.met("Ready");
    let ready_since = ready.map(|c| c.last_transition_time).unwrap_or_default();
    Some(last_activity(vci).max(ready_since).plus(limit).plus(RECORDING_GRACE))
}

/// Applies everything that is due at `now`. Unless `may_wake` is true, a scheduled wake is skipped.
pub fn run_timers(
    vci: &mut VirtualClusterInstance,
    settings: &AutoSleep,
    may_wake: bool,
    now: Timestamp,
) -> TimerOutcome {
    end_postponement(vci);
    let sleep = &mut vci.status.sleep;
    let fired = advance_schedules(sleep, settings, now);
    let (sleep_at, wake_at) = fired.clone().unwrap_or_default();

    // Only the most recent event counts, whether it is a scheduled time, a sleep or a wake.
    let last_change = sleep.sleeping_since.max(sleep.last_wake.as_ref().map(|wake| wake.time));
    let should_sleep = sleep_at > last_change && sleep_at >= wake_at;
    let should_wake = wake_at > last_change.max(sleep_at) && wake_at.is_some_and(|at| !sleep.is_locked(at));

    if sleep.forced_until.is_some_and(|end| end <= now) {
        sleep.forced_until = None;
        sleep.sleep_type = sleep.sleep_type.map(|_| SleepType::Forced);
    }
    annotations::mirror(vci);

    let is_asleep = vci.status.is_asleep();
    if is_asleep && should_wake && may_wake {
        wake(vci, WakeCause::Schedule, Client::default(), now);
        return TimerOutcome::Woken;
    }

    let kind = match fired {
        Err(reason) => return TimerOutcome::InvalidSchedule(reason.to_string()),
        Ok(_) if !is_asleep && should_sleep => SleepType::Scheduled,
        Ok(_) if inactivity_deadline(vci, settings).is_some_and(|end| end <= now) => SleepType::Inactivity,
        Ok(_) => return TimerOutcome::Unchanged,
    };
    fall_asleep(vci, kind, None, now);
    TimerOutcome::Slept(kind)
}

/// Takes the place of [`run_timers`] if that would start a sleep of this `kind` that loses `work`. A scheduled sleep
/// stays due until the wake schedule fires.
pub fn postpone(vci: &mut VirtualClusterInstance, settings: &AutoSleep, kind: SleepType, work: &str, now: Timestamp) {
    let sleep = &mut vci.status.sleep;
    let due = sleep.scheduled_sleep.filter(|_| kind == SleepType::Scheduled);
    preview_schedules(sleep, settings, now);
    sleep.scheduled_sleep = due.or(sleep.scheduled_sleep);
    sleep.postponed_until = Some(now.plus(POSTPONEMENT));
    let message = format!("it stays awake while it has {work}; to interrupt that, put it to sleep manually");
    let condition = Condition::yes(AUTO_SLEEP_BLOCKED, "WorkInProgress", message);
    vci.status.conditions.set(condition, vci.metadata.generation, now);
    annotations::mirror(vci);
}

/// Sets the next times of the schedules as [`run_timers`] will. Those of an invalid schedule are absent.
pub fn preview_schedules(sleep: &mut SleepStatus, settings: &AutoSleep, now: Timestamp) {
    advance_schedules(sleep, settings, now).ok();
}

/// Stores the next times of the schedules. Returns the last time that the sleep schedule and the wake schedule have
/// fired, if that has not been acted on.
fn advance_schedules(
    sleep: &mut SleepStatus,
    settings: &AutoSleep,
    now: Timestamp,
) -> Result<(Option<Timestamp>, Option<Timestamp>), ScheduleError> {
    let digest = settings.schedule_digest();
    let mut stored_sleep = sleep.scheduled_sleep.take();
    let mut stored_wake = sleep.scheduled_wakeup.take();
    // The times of other schedules do not count.
    if sleep.schedule_digest != digest {
        stored_sleep = None;
        stored_wake = None;
    }
    sleep.schedule_digest = digest;

    let advance = |expression: Option<&str>, stored: Option<Timestamp>, next: &mut Option<Timestamp>| {
        let Some(expression) = expression else {
            return Ok::<_, ScheduleError>(None);
        };
        let zone = &parse_zone(settings.timezone.as_deref())?;
        let schedule = Schedule { expression, zone };
        *next = Some(match stored.filter(|time| *time > now) {
            Some(time) => time,
            None => schedule.next_after(now)?,
        });
        let due = stored.filter(|time| *time <= now);
        Ok(due.and_then(|due| schedule.last_until(now).max(Some(due))))
    };

    let sleep_at = advance(settings.schedule.as_deref(), stored_sleep, &mut sleep.scheduled_sleep)?;
    let wake_at = advance(
        settings.wakeup_schedule.as_deref(),
        stored_wake,
        &mut sleep.scheduled_wakeup,
    )?;
    Ok((sleep_at, wake_at))
}
