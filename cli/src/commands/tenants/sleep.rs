//! `hanse sleep`, `hanse wake` and `hanse auto-sleep`. They change the annotations that the `vcluster` CLI also uses.

use super::selection::SelectionArgs;
use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::duration::{parse_grace_period, parse_ttl};
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects;
use crate::output::progress::{Step, age};
use crate::partition;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::loss::{ANNOTATION_CONFIRM, REQUEST_REJECTED};
use hanse_api::tenants::sleep::annotations::{
    FORCE, FORCE_DURATION, LAST_ACTIVITY, SLEEP_AFTER, SLEEP_SCHEDULE, TIMEZONE, WAKEUP_SCHEDULE,
};
use hanse_api::tenants::sleep::{
    AUTO_SLEEP_BLOCKED, ActivityInfo, AutoSleep, describe_sleep, describe_wake, percent_asleep, sleep_mode_config,
};
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_api::{Conditions as _, Timestamp};
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// Options of `sleep`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SleepArgs {
    #[command(flatten)]
    tenants: SelectionArgs,
    /// Reject requests for this time, such as 2h; after it, the next request wakes the tenant cluster
    #[arg(long = "for", value_name = "TIME", value_parser = parse_ttl)]
    duration: Option<Duration>,
    /// Reject requests until `hanse wake`
    #[arg(long, conflicts_with = "duration")]
    until_woken: bool,
    /// Time for which clients that have a watch open, such as k9s, cannot wake it; it is remembered [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = parse_grace_period)]
    ignore_watchers: Option<Duration>,
    /// Do not wait until its processes have stopped
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Options of `wake`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WakeArgs {
    #[command(flatten)]
    tenants: SelectionArgs,
    /// Do not wait until its API server is ready
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Options of `auto-sleep`.
#[derive(Clone, Debug, Args)]
pub(crate) struct AutoSleepArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Sleep after this time without requests, such as 30m (0 removes the setting)
    #[arg(long, value_name = "TIME", value_parser = parse_grace_period)]
    after: Option<Duration>,
    /// Sleep on this cron schedule, such as "0 20 * * 1-5" ("" removes the setting)
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Wake on this cron schedule, such as "0 7 * * 1-5" ("" removes the setting)
    #[arg(long, value_name = "CRON")]
    wake_schedule: Option<String>,
    /// Time zone of the schedules, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Remove all settings, except those of its template or vcluster.yaml
    #[arg(long, conflicts_with_all = ["after", "schedule", "wake_schedule", "timezone"])]
    off: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// New values of annotations. An empty value removes the annotation.
type Changes = Vec<(&'static str, String)>;

/// Changes the annotations of a tenant cluster or a space as `changes` decides from its current state.
pub(crate) async fn annotate(
    instance: Instance<'_>,
    changes: impl Fn(&VirtualClusterInstance) -> Changes,
) -> Result<()> {
    let edit = |vci: &mut VirtualClusterInstance| Ok(apply_changes(changes(vci), vci));
    instance.update(false, edit).await.map(drop)
}

/// Applies `changes`, and returns true if they had an effect.
fn apply_changes(changes: Changes, vci: &mut VirtualClusterInstance) -> bool {
    let before = vci.metadata.annotations.clone();
    for (key, value) in changes {
        objects::annotate(&mut vci.metadata, key, &value);
    }
    vci.metadata.annotations != before
}

fn sleep_changes(args: &SleepArgs, vci: &VirtualClusterInstance) -> Changes {
    let current = vci.metadata.annotations.get(FORCE_DURATION);
    let duration = match args.duration.map(|duration| duration.as_secs()) {
        // Only a changed value starts the duration again.
        Some(seconds) if current == Some(&seconds.to_string()) => (seconds + 1).to_string(),
        Some(seconds) => seconds.to_string(),
        None if args.until_woken => "0".to_owned(),
        None => String::new(),
    };
    vec![(FORCE, "true".to_owned()), (FORCE_DURATION, duration)]
}

/// Runs `hanse sleep`.
pub(crate) async fn sleep(app: &App, args: &SleepArgs) -> Result<()> {
    args.tenants
        .for_each(app, async |tenant| sleep_one(app, args, tenant).await)
        .await
}

async fn sleep_one(app: &App, args: &SleepArgs, instance: Instance<'_>) -> Result<()> {
    let name = instance.name;
    let request = |code: String| async move {
        let edit = |vci: &mut VirtualClusterInstance| {
            if let Some(time) = args.ignore_watchers {
                vci.spec.settings.ignore_watchers_seconds = Some(time.as_secs().try_into().unwrap_or(u32::MAX));
            }
            let mut changes = sleep_changes(args, vci);
            changes.push((ANNOTATION_CONFIRM, code.clone()));
            Ok(apply_changes(changes, vci) || args.ignore_watchers.is_some())
        };
        instance.update(false, edit).await.map(drop)
    };

    args.confirm.send(app, InstanceKind::Tenant, name, request).await?;
    if args.no_wait {
        let tenant = instance.require().await?;
        if !tenant.status.requests.is_pending() {
            partition::require_confirmed(app, &tenant, "asleep").await?;
        }
        return app.output.line(&format!("{name} is being put to sleep"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("putting {name} to sleep"));
    let wait = Wait::new(&mut step, args.timeout.timeout, |waited, status| {
        format!("tenant cluster {name} has not stopped after {waited}: {status}")
    });
    let stopped = instance.wait_for(wait.hint("it stops in the background"), async |vci| {
        tenant::require_not_terminating(vci)?;

        if !vci.status.is_asleep() {
            if let Some(rejection) = vci.status.conditions.iter().find(|c| c.kind == REQUEST_REJECTED) {
                return Err(Error::new(ErrorClass::Conflict, rejection.message.clone()));
            }
            let wake = vci.status.sleep.last_wake.as_deref().map(describe_wake);
            let message = format!("tenant cluster {name} was woken {}", wake.unwrap_or_default());
            return Err(Error::new(ErrorClass::Conflict, message)
                .with_hint("use --for or --until-woken to reject requests while it sleeps"));
        }

        if vci.status.requests.is_pending() {
            return Ok(Progress::Waiting("waiting for its region".to_owned()));
        }

        let is_stopped = vci.status.sleep.is_stopped();
        if is_stopped {
            partition::require_confirmed(app, vci, "asleep").await?;
        }

        Ok(if is_stopped {
            Progress::Done(describe_sleep(vci))
        } else if vci.status.reason == hanse_api::tenants::sleep::REASON_FALLING_ASLEEP {
            Progress::Waiting("the control plane is stopping".to_owned())
        } else {
            Progress::Waiting(vci.status.message.clone())
        })
    });

    let how = stopped.await?;
    step.done("asleep");
    app.output.line(&format!("{name} was {how}"))
}

/// Returns the changes that wake a tenant cluster or a space.
pub(crate) fn wake_changes(app: &App, vci: &VirtualClusterInstance) -> Changes {
    // The server ignores activity from before the sleep, and this clock may be behind.
    let now = app
        .clock
        .wall()
        .max(vci.status.sleep.sleeping_since.unwrap_or_default());
    let now = (now.as_millis() / 1000).to_string();
    vec![
        (FORCE, String::new()),
        (FORCE_DURATION, String::new()),
        (LAST_ACTIVITY, now),
    ]
}

/// Runs `hanse wake`.
pub(crate) async fn wake(app: &App, args: &WakeArgs) -> Result<()> {
    args.tenants
        .for_each(app, async |tenant| wake_one(app, args, tenant).await)
        .await
}

async fn wake_one(app: &App, args: &WakeArgs, instance: Instance<'_>) -> Result<()> {
    let name = instance.name;
    let before = instance.require().await?;
    if !before.status.is_asleep() {
        partition::require_confirmed(app, &before, "awake").await?;
    }

    annotate(instance, |vci| wake_changes(app, vci)).await?;
    if args.no_wait {
        return app.output.line(&format!("{name} is waking"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("waking {name}"));
    instance.wait_ready(&mut step, args.timeout.timeout).await?;
    step.done("ready");
    app.output.line(&format!("{name} is awake"))
}

fn setting_changes(args: &AutoSleepArgs) -> Changes {
    let seconds = |limit: Duration| match limit.as_secs() {
        0 => String::new(),
        seconds => seconds.to_string(),
    };
    let settings = [
        (SLEEP_AFTER, args.after.map(seconds)),
        (SLEEP_SCHEDULE, args.schedule.clone()),
        (WAKEUP_SCHEDULE, args.wake_schedule.clone()),
        (TIMEZONE, args.timezone.clone()),
    ];
    let change = |(key, value): (&'static str, Option<String>)| Some((key, value.or(args.off.then(String::new))?));
    settings.into_iter().filter_map(change).collect()
}

/// Returns true if the `defined` settings keep `--off` or `--timezone` from taking effect. The server accepts both.
fn is_overridden(off: bool, timezone: Option<&str>, defined: &AutoSleep, effective: &AutoSleep) -> bool {
    let keeps_sleeping = off && (defined.after_inactivity.is_some() || defined.schedule.is_some());
    let requested = timezone.filter(|zone| !zone.is_empty() && *defined != AutoSleep::default());
    keeps_sleeping || requested.is_some_and(|zone| effective.timezone.as_deref() != Some(zone))
}

/// Runs `hanse auto-sleep`.
pub(crate) async fn auto_sleep(app: &App, args: &AutoSleepArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.name;
    let instance = Instance::tenant(&management, &args.project.project, name);
    if !setting_changes(args).is_empty() {
        annotate(instance, |_| setting_changes(args)).await?;
    }

    let mut vci = instance.require().await?.into_inner();
    let config = TenantConfig::of(&vci);
    let now = app.clock.wall();
    let policy = IdlePolicy::of(&vci, &config);
    let settings = policy.sleep;
    if is_overridden(args.off, args.timezone.as_deref(), &config.sleep, &settings) {
        let error = Error::failed(format!(
            "the template or vcluster.yaml of {name} sets its automatic sleep"
        ));
        return Err(error.with_hint("change `sleep.auto` there; it takes precedence over this command"));
    }

    // The coordinator may not have computed the next times of new schedules yet.
    hanse_api::tenants::sleep::preview_schedules(&mut vci.status.sleep, &settings, now);
    let document = sleep_mode_config(&vci, &settings, policy.delete_after, now);

    let state = match vci.status.sleep.sleeping_since {
        Some(since) => format!("asleep for {}; {}", age(now.since(since)), describe_sleep(&vci)),
        None => "awake".to_owned(),
    };
    let mut lines = vec![("State", state)];
    lines.extend(details(&vci, &settings, now));
    if !lines.iter().any(|(label, _)| *label == "Sleeps") {
        lines.insert(1, ("Sleeps", "only manually".to_owned()));
    }
    if config.private_nodes.is_some() && (settings.after_inactivity.is_some() || settings.schedule.is_some()) {
        let effect = "released by each sleep, which waits for unfinished Jobs and do-not-disrupt pods";
        lines.push(("Machines", effect.to_owned()));
    }

    let mut text = String::new();
    for (label, value) in lines {
        text.push_str(&format!("{:<12} {value}\n", format!("{label}:")));
    }
    app.output.show(args.output.output, &document, &text)
}

/// Returns the labels and values that `hanse get` shows about sleep.
pub(crate) fn describe(vci: &VirtualClusterInstance, now: Timestamp) -> Vec<(&'static str, String)> {
    let settings = IdlePolicy::of(vci, &TenantConfig::of(vci)).sleep;
    let mut lines = details(vci, &settings, now);
    if let Some(since) = vci.status.sleep.sleeping_since {
        let state = format!("for {}; {}", age(now.since(since)), vci.status.message);
        lines.insert(0, ("Asleep", state));
    }
    lines
}

fn details(vci: &VirtualClusterInstance, settings: &AutoSleep, now: Timestamp) -> Vec<(&'static str, String)> {
    let sleep = &vci.status.sleep;
    let mut lines = Vec::new();
    if let Some(limit) = settings.after_inactivity {
        lines.push(("Sleeps", format!("after {} without activity", age(limit))));
    }

    let zone = settings.timezone.as_deref().unwrap_or("UTC");
    for (label, schedule, next) in [
        ("Sleeps", &settings.schedule, sleep.scheduled_sleep),
        ("Wakes", &settings.wakeup_schedule, sleep.scheduled_wakeup),
    ] {
        if let Some(schedule) = schedule {
            let next = next.map(|time| format!(", next in {} ({time})", age(time.since(now))));
            lines.push((
                label,
                format!("on \"{schedule}\" in {zone}{}", next.unwrap_or_default()),
            ));
        }
    }

    if let Some(blocked) = vci.status.conditions.find(AUTO_SLEEP_BLOCKED) {
        lines.push(("Postponed", blocked.message.clone()));
    }
    if let Some(http) = vci
        .status
        .conditions
        .find(hanse_api::tenants::sleep::HTTP_TRAFFIC_TRACKED)
    {
        lines.push(("HTTP", http.message.clone()));
    }

    if let Some(time) = sleep.last_activity {
        let what = sleep.last_activity_info.as_deref().map(describe_activity);
        let ago = age(now.since(time));
        lines.push(("Last used", format!("{ago} ago{}", what.unwrap_or_default())));
    }
    if let Some(wake) = &sleep.last_wake {
        let ago = age(now.since(wake.time));
        lines.push(("Last woken", format!("{ago} ago {}", describe_wake(wake))));
    }

    if sleep.history.is_some() || sleep.sleeping_since.is_some() {
        let created = vci.metadata.creation_timestamp.unwrap_or(now);
        let week = percent_asleep(sleep, created, 7, now);
        let month = percent_asleep(sleep, created, 30, now);
        lines.push(("Slept", format!("{week}% of the last 7 days, {month}% of the last 30")));
    }
    lines
}

fn describe_activity(info: &ActivityInfo) -> String {
    if info.http {
        return " by an HTTP request".to_owned();
    }

    let separator = if info.subresource.is_empty() { "" } else { "/" };
    let resource = format!("{}{separator}{}", info.resource, info.subresource);
    format!(" by {} ({} {resource})", info.subject, info.verb)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn description_shows_settings_activity_and_the_share_asleep() {
        let object = json!({
            "metadata": {
                "creationTimestamp": "2026-06-01T00:00:00Z",
                "annotations": { SLEEP_AFTER: "1800", WAKEUP_SCHEDULE: "0 9 * * *" },
            },
            "spec": {},
            "status": { "message": "put to sleep", "sleep": {
                "sleepingSince": "2026-06-01T07:00:00Z", "scheduledWakeup": "2026-06-01T09:00:00Z",
                "lastActivity": "2026-06-01T06:30:00Z",
                "lastActivityInfo": { "subject": "ann", "verb": "create", "resource": "pods", "subresource": "exec" },
                "lastWake": { "time": "2026-06-01T06:20:00Z", "cause": "Request", "user": "ann", "userAgent": "k9s" },
            }},
        });
        let now = serde_json::from_value(json!("2026-06-01T08:00:00Z")).unwrap();
        let lines = Vec::from_iter(
            describe(&decoded(object), now)
                .into_iter()
                .map(|(label, value)| format!("{label}: {value}")),
        );
        let expected = [
            "Asleep: for 60m; put to sleep",
            "Sleeps: after 30m without activity",
            "Wakes: on \"0 9 * * *\" in UTC, next in 60m (2026-06-01T09:00:00Z)",
            "Last used: 90m ago by ann (create pods/exec)",
            "Last woken: 100m ago by a request from ann with k9s",
            "Slept: 12.5% of the last 7 days, 12.5% of the last 30",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn description_shows_use_by_http() {
        let time = "2026-06-01T06:30:00Z";
        let sleep = json!({
            "lastActivity": time, "lastActivityInfo": { "http": true },
            "lastWake": { "time": time, "cause": "Http", "user": "system:anonymous", "userAgent": "curl" },
        });
        let object = json!({ "metadata": {}, "spec": {}, "status": { "sleep": sleep } });
        let now = serde_json::from_value(json!("2026-06-01T08:00:00Z")).unwrap();
        let expected = [
            ("Last used", "90m ago by an HTTP request".to_owned()),
            ("Last woken", "90m ago by an HTTP request with curl".to_owned()),
        ];
        assert_eq!(describe(&decoded(object), now), expected);
    }

    #[test]
    fn flags_that_the_definition_overrides_are_detected() {
        let defined = AutoSleep {
            schedule: Some("0 20 * * *".into()),
            timezone: Some("Europe/Berlin".into()),
            ..AutoSleep::default()
        };
        assert!(is_overridden(true, None, &defined, &defined));
        assert!(is_overridden(false, Some("Asia/Tokyo"), &defined, &defined));
        assert!(!is_overridden(false, Some("Europe/Berlin"), &defined, &defined));
        assert!(!is_overridden(true, None, &AutoSleep::default(), &AutoSleep::default()));
    }
}
