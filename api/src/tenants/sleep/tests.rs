//! Tests of the state machine as a whole.

use super::annotations::*;
use super::*;
use crate::access::limits::StringMap;
use crate::meta::Condition;
use crate::tenants::home::{apply_commands, submit};
use crate::tenants::request::TenantRequest;
use crate::tenants::{Definition, Phase};
use proptest::prelude::*;
use serde_json::json;
use std::time::Duration;

const ANN: Client<'static> = Client {
    user: "ann",
    user_agent: "kubectl",
};

/// Parses a time in UTC, such as `2026-06-01T06:00`.
pub(super) fn at(text: &str) -> Timestamp {
    serde_json::from_value(json!(format!("{text}:00Z"))).unwrap()
}

/// Returns a time of the day on which [`tenant`] was created.
fn today(time: &str) -> Timestamp {
    at(&format!("2026-06-01T{time}"))
}

fn map(entries: &[(&str, &str)]) -> StringMap {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    entries.iter().map(owned).collect()
}

/// Returns a placed tenant cluster that has been ready since midnight.
fn tenant(annotations: &[(&str, &str)]) -> VirtualClusterInstance {
    let mut vci = VirtualClusterInstance::default();
    vci.metadata.creation_timestamp = Some(today("00:00"));
    vci.metadata.annotations = map(annotations);
    vci.status.phase = Phase::Ready;
    vci.status
        .conditions
        .extend(["Scheduled", "Ready"].map(|kind| Condition {
            last_transition_time: today("00:00"),
            ..Condition::yes(kind, "", "")
        }));
    vci
}

/// Changes annotations as a merge patch does. An empty value removes the key.
fn patch(vci: &mut VirtualClusterInstance, changes: &[(&str, &str)], now: Timestamp) {
    let old = vci.metadata.annotations.clone();
    vci.metadata.annotations.extend(map(changes));
    vci.metadata.annotations.retain(|_, value| !value.is_empty());
    apply_commands(&old, vci, ANN, now);
}

fn replace(vci: &mut VirtualClusterInstance, annotations: StringMap, now: Timestamp) {
    let old = std::mem::replace(&mut vci.metadata.annotations, annotations);
    apply_commands(&old, vci, ANN, now);
}

/// Wakes as the `vcluster` CLI does.
fn wake_manually(vci: &mut VirtualClusterInstance, now: Timestamp) {
    let time = unix_seconds(now).to_string();
    patch(vci, &[(FORCE, ""), (FORCE_DURATION, ""), (LAST_ACTIVITY, &time)], now);
}

/// Runs the timers as the controller does, and checks that nothing remains due.
fn tick(vci: &mut VirtualClusterInstance, now: Timestamp) -> TimerOutcome {
    let settings = AutoSleep::default().with_annotations(Definition::empty(), &vci.metadata.annotations);
    if next_timer(vci, &settings).is_none_or(|due| due > now) {
        return TimerOutcome::Unchanged;
    }
    let outcome = run_timers(vci, &settings, true, now);
    assert!(next_timer(vci, &settings).is_none_or(|due| due > now), "{vci:#?}");
    outcome
}

#[test]
fn missed_wake_is_caught_up_once() {
    let mut vci = tenant(&[(WAKEUP_SCHEDULE, "0 6 * * *")]);
    patch(&mut vci, &[(FORCE, "true")], today("01:00"));
    assert_eq!(tick(&mut vci, today("05:55")), TimerOutcome::Unchanged);
    assert_eq!(vci.status.sleep.scheduled_wakeup, Some(today("06:00")));

    let mut slept_again = vci.clone();
    assert_eq!(tick(&mut vci, today("06:10")), TimerOutcome::Woken);
    patch(&mut vci, &[(FORCE, "true")], today("06:30"));
    assert_eq!(tick(&mut vci, today("06:40")), TimerOutcome::Unchanged);
    assert_eq!(tick(&mut vci, at("2026-06-02T06:00")), TimerOutcome::Woken);

    // A manual action during the outage takes precedence over the missed time.
    wake_manually(&mut slept_again, today("06:02"));
    patch(&mut slept_again, &[(FORCE, "true")], today("06:05"));
    assert_eq!(tick(&mut slept_again, today("06:10")), TimerOutcome::Unchanged);
}

#[test]
fn most_recent_of_several_missed_times_wins() {
    let schedules = [(SLEEP_SCHEDULE, "0 20 * * *"), (WAKEUP_SCHEDULE, "0 6 * * *")];
    for (starts_asleep, back_at, ends_asleep) in [
        (false, "2026-06-01T21:00", true),
        (false, "2026-06-04T07:00", false),
        (false, "2026-06-04T21:00", true),
        (true, "2026-06-04T07:00", false),
        (true, "2026-06-04T21:00", true),
    ] {
        let mut vci = tenant(&schedules);
        tick(&mut vci, today("01:00"));
        if starts_asleep {
            patch(&mut vci, &[(FORCE, "true")], today("02:00"));
        }
        tick(&mut vci, at(back_at));
        assert_eq!(vci.status.is_asleep(), ends_asleep, "{starts_asleep} {back_at}");
    }
}

#[test]
fn changed_schedule_does_not_fire_for_the_past() {
    let mut vci = tenant(&[(SLEEP_SCHEDULE, "0 5 * * *")]);
    tick(&mut vci, today("01:00"));
    patch(&mut vci, &[(SLEEP_SCHEDULE, "0 4 * * *")], today("06:00"));
    assert_eq!(tick(&mut vci, today("06:00")), TimerOutcome::Unchanged);
    assert_eq!(vci.status.sleep.scheduled_sleep, Some(at("2026-06-02T04:00")));
    patch(&mut vci, &[(SLEEP_SCHEDULE, "")], today("07:00"));
    tick(&mut vci, today("07:00"));
    assert_eq!((vci.status.sleep, vci.metadata.annotations), Default::default());
}

#[test]
fn fixed_duration_ends_only_with_time_or_an_explicit_wake() {
    let mut vci = tenant(&[(WAKEUP_SCHEDULE, "0 6 * * *")]);
    tick(&mut vci, today("01:00"));
    patch(&mut vci, &[(FORCE, "true"), (FORCE_DURATION, "7200")], today("05:00"));
    let time = unix_seconds(today("05:30")).to_string();
    patch(&mut vci, &[(LAST_ACTIVITY, &time)], today("05:30"));
    assert_eq!(tick(&mut vci, today("06:00")), TimerOutcome::Unchanged);
    assert!(vci.status.sleep.is_locked(today("06:59")) && !vci.status.sleep.is_locked(today("07:00")));
    tick(&mut vci, today("07:00"));
    assert_eq!(vci.status.sleep.sleep_type, Some(SleepType::Forced));
    assert!(!vci.metadata.annotations.contains_key(FORCE_DURATION));

    patch(&mut vci, &[(FORCE_DURATION, "0")], today("08:00"));
    assert_eq!(tick(&mut vci, at("2027-01-01T07:00")), TimerOutcome::Unchanged);
    assert!(vci.status.sleep.is_locked(at("2027-01-01T07:00")));
    wake_manually(&mut vci, at("2027-01-01T08:00"));
    assert!(vci.status.sleep.is_waking() && vci.status.phase == Phase::Pending);
    assert_eq!(
        describe_wake(&vci.status.sleep.last_wake.unwrap()),
        "by ann with kubectl"
    );
}

#[test]
fn inactivity_counts_from_the_last_activity_and_never_from_the_future() {
    let mut vci = tenant(&[(SLEEP_AFTER, "3600")]);
    let activity = TenantRequest::Activity {
        time: today("00:30"),
        info: None,
    };
    submit(&mut vci, None, activity);
    assert_eq!(tick(&mut vci, today("01:30")), TimerOutcome::Unchanged);
    patch(&mut vci, &[(LAST_ACTIVITY, "99999999999")], today("01:30"));
    assert_eq!(tick(&mut vci, today("02:30")), TimerOutcome::Unchanged);
    assert_eq!(
        tick(&mut vci, today("02:31")),
        TimerOutcome::Slept(SleepType::Inactivity)
    );
    wake_manually(&mut vci, today("09:00"));
    assert_eq!((vci.status.is_asleep(), last_activity(&vci)), (false, today("09:00")));
}

#[test]
fn short_limit_does_not_interrupt_a_start() {
    let mut vci = tenant(&[(SLEEP_AFTER, "5"), (FORCE, "true")]);
    apply_commands(&StringMap::new(), &mut vci, ANN, today("00:00"));
    wake_manually(&mut vci, today("01:00"));
    assert_eq!(tick(&mut vci, today("01:04")), TimerOutcome::Unchanged);
    assert_eq!(
        tick(&mut vci, today("01:06")),
        TimerOutcome::Slept(SleepType::Inactivity)
    );
}

#[test]
fn phase_is_sleeping_at_once_only_if_the_tenant_has_no_host() {
    let mut placed = tenant(&[]);
    let mut new = VirtualClusterInstance::default();
    patch(&mut placed, &[(FORCE, "true")], today("01:00"));
    patch(&mut new, &[(FORCE, "true")], today("01:00"));
    assert_eq!(
        (placed.status.phase, new.status.phase),
        (Phase::Pending, Phase::Sleeping)
    );
    patch(&mut placed, &[(FORCE, "")], today("01:01"));
    patch(&mut new, &[(FORCE, "false")], today("01:01"));
    assert_eq!(placed.status.sleep.transition, Some(SleepTransition::Restarting));
    assert_eq!(new.status.sleep.transition, Some(SleepTransition::Starting));
}

#[test]
fn old_manifests_do_not_change_the_state() {
    let mut vci = tenant(&[(SLEEP_AFTER, "60")]);
    let while_awake = vci.metadata.annotations.clone();
    tick(&mut vci, today("01:00"));
    let mut while_asleep = vci.metadata.annotations.clone();
    while_asleep.insert(LAST_ACTIVITY.into(), unix_seconds(today("00:10")).to_string());
    assert!(while_asleep.contains_key(SLEEPING_SINCE));

    wake_manually(&mut vci, today("02:00"));
    let expected = vci.clone();
    replace(&mut vci, while_asleep.clone(), today("03:00"));
    assert_eq!(vci, expected);

    patch(&mut vci, &[(FORCE_DURATION, "86400")], today("04:00"));
    let expected = vci.clone();
    for manifest in [while_awake, while_asleep, expected.metadata.annotations.clone()] {
        replace(&mut vci, manifest, today("05:00"));
        assert_eq!(vci, expected);
    }

    wake_manually(&mut vci, today("06:00"));
    replace(&mut vci, expected.metadata.annotations, today("07:00"));
    assert!(!vci.status.is_asleep() && !vci.metadata.annotations.contains_key(FORCE));
}

#[test]
fn annotations_cannot_weaken_the_definition() {
    let defined = AutoSleep {
        after_inactivity: Some(Duration::from_secs(60)),
        schedule: Some("0 20 * * *".into()),
        ..AutoSleep::default()
    };
    let vci = tenant(&[
        (SLEEP_AFTER, "0"),
        (SLEEP_SCHEDULE, "0 0 29 2 *"),
        (WAKEUP_SCHEDULE, "* * * * *"),
        (TIMEZONE, "CEST#7200"),
        (IGNORE_ALL, "true"),
    ]);
    let annotations = &vci.metadata.annotations;
    assert_eq!(defined.with_annotations(Definition::empty(), annotations), defined);
    assert_eq!(
        validate_annotations(&StringMap::new(), &vci, || defined.clone()).len(),
        3
    );
    assert_eq!(validate_annotations(annotations, &vci, || defined.clone()), []);
    assert_eq!(validate_annotations(&StringMap::new(), &vci, AutoSleep::default), []);

    let definition = json!({ "instanceTemplate": { "metadata": { "annotations": { SLEEP_AFTER: "60" } } } });
    let settings = AutoSleep::default().with_annotations(&crate::json::decode(&definition).unwrap(), annotations);
    assert_eq!(settings.wakeup_schedule, None);
}

#[test]
fn schedule_in_either_metadata_of_a_definition_cannot_be_weakened() {
    let metadata = json!({ "metadata": { "annotations": { SLEEP_SCHEDULE: "0 20 * * *" } } });
    let annotations = map(&[(WAKEUP_SCHEDULE, "* * * * *"), (TIMEZONE, "Asia/Tokyo")]);
    for definition in [json!({ "instanceTemplate": metadata }), metadata] {
        let settings = AutoSleep::default().with_annotations(&crate::json::decode(&definition).unwrap(), &annotations);
        assert_eq!(settings, AutoSleep::default(), "{definition}");
    }
}

#[test]
fn invalid_and_unsupported_annotations_are_rejected() {
    for (key, value) in [
        (FORCE, "yes"),
        (FORCE_DURATION, "-1"),
        (SLEEP_AFTER, "1h"),
        (SLEEP_AFTER, "99999999999"),
        (LAST_ACTIVITY, "now"),
        (SLEEP_SCHEDULE, "0 0 30 2 *"),
        (WAKEUP_SCHEDULE, "daily"),
        (TIMEZONE, "Mars/Olympus"),
        (IGNORE_RESOURCE_VERBS, "pods"),
        ("sleepmode.loft.sh/scope", "workloads-only"),
        ("sleepmode.loft.sh/sleep-afer", "60"),
    ] {
        let errors = validate_annotations(&StringMap::new(), &tenant(&[(key, value)]), AutoSleep::default);
        let fields = Vec::from_iter(errors.into_iter().map(|error| error.field));
        assert_eq!(fields, [format!("metadata.annotations[{key}]")], "{value}");
    }
}

#[test]
fn filter_ignores_watches_probes_and_what_the_annotations_name() {
    let groups = ["bots".to_owned()];
    let request = Request {
        client: ANN,
        groups: &groups,
        verb: "get",
        path: "/apis/apps/v1/namespaces/a/deployments/healthz",
        api_group: "apps",
        resource: "deployments",
        name: "healthz",
        ..Request::default()
    };
    for (key, ignoring, counting) in [
        (IGNORE_ALL, "true", "false"),
        (IGNORE_GROUPS, "x, bots", "apps"),
        (IGNORE_VERBS, "list,get", "list"),
        (IGNORE_RESOURCES, "pods,deployments.apps", "deployments"),
        (IGNORE_RESOURCE_VERBS, "deployments.apps=list get", "pods=get"),
        (
            IGNORE_RESOURCE_NAMES,
            "pods=a, deployments.apps=healthz",
            "deployments.apps=b",
        ),
        (IGNORE_USER_AGENTS, "k9s,kube*", "kube"),
    ] {
        assert!(!ActivityFilter::new(&map(&[(key, ignoring)])).counts(&request), "{key}");
        assert!(ActivityFilter::new(&map(&[(key, counting)])).counts(&request), "{key}");
    }
    let filter = ActivityFilter::default();
    assert!(!filter.counts(&Request {
        verb: "watch",
        ..request
    }));
    for path in ["/healthz", "/readyz/etcd", "/livez", "/version"] {
        assert!(!filter.counts(&Request { path, ..request }), "{path}");
    }
}

#[test]
fn share_of_time_asleep_covers_7_and_30_days() {
    let mut vci = tenant(&[]);
    let share = |vci: &VirtualClusterInstance, now| {
        [7, 30].map(|days| percent_asleep(&vci.status.sleep, today("00:00"), days, at(now)))
    };
    patch(&mut vci, &[(FORCE, "true")], today("06:00"));
    assert_eq!(share(&vci, "2026-06-01T08:00"), [25.0, 25.0]);
    assert_eq!(share(&vci, "2026-09-01T08:00"), [100.0, 100.0]);
    wake_manually(&mut vci, at("2026-09-01T00:00"));
    assert_eq!(share(&vci, "2026-09-04T12:00"), [50.0, 88.3]);
    assert_eq!(share(&vci, "2026-09-16T00:00"), [0.0, 50.0]);
    assert_eq!(share(&vci, "2027-01-01T00:00"), [0.0, 0.0]);
}

proptest! {
    #[test]
    fn state_stays_consistent_and_bounded(steps in prop::collection::vec((0..6u8, 0..200_000u64), 0..60)) {
        let mut vci = tenant(&[(SLEEP_AFTER, "7200"), (SLEEP_SCHEDULE, "0 20 * * *"), (WAKEUP_SCHEDULE, "0 6 * * *")]);
        let mut now = today("00:00");
        let long = "ä\u{1b}".repeat(500);
        for (action, seconds) in steps {
            now = now.plus(Duration::from_secs(seconds));
            match action {
                0 => patch(&mut vci, &[(FORCE, "true")], now),
                1 => patch(&mut vci, &[(FORCE_DURATION, &seconds.to_string())], now),
                2 => wake_manually(&mut vci, now),
                3 if vci.status.is_asleep() => {
                    wake(&mut vci, WakeCause::Request, Client { user: "ann", user_agent: &long }, now);
                }
                _ => drop(tick(&mut vci, now)),
            }
            let sleep = &vci.status.sleep;
            let annotations = &vci.metadata.annotations;
            prop_assert!(action != 2 || !vci.status.is_asleep());
            prop_assert_eq!(vci.status.is_asleep(), sleep.sleep_type.is_some());
            prop_assert_eq!(vci.status.is_asleep(), annotations.contains_key(SLEEPING_SINCE));
            prop_assert_eq!(sleep.is_manual(), annotations.contains_key(FORCE));
            prop_assert!(!vci.status.is_asleep() || vci.status.phase != Phase::Ready);
            let stored = serde_json::to_string(sleep).unwrap();
            prop_assert!(stored.len() < 1024 && !stored.contains("\\u001b"), "{}", stored);
        }
    }
}
