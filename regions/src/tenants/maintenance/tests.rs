//! Tests of the plan for one tenant cluster, and of the versions that it is asked to run.

use super::*;
use crate::agents::intents::tenant_intent;
use crate::tenants::upgrades::{desired_version, withdrawal_blocker};
use crate::testing::{Fixture, START, tenant_ref, vci};
use MaintenancePhase::{Due, Failed, Scheduled, Started, WaitingForWake};
use hanse_api::kinds::{KUBERNETES_VERSIONS, PROJECTS};
use serde_json::json;

/// Returns the time that many hours after midnight on a Monday.
fn hour(hours: u64) -> Timestamp {
    Timestamp::from_millis(1_799_020_800_000).plus(Duration::from_secs(hours * 3600))
}

/// Returns a window of four hours.
fn window(schedule: &str) -> MaintenanceWindow {
    MaintenanceWindow {
        schedule: schedule.into(),
        duration: "4h".into(),
        time_zone: String::new(),
    }
}

fn pending(window: Option<&MaintenanceWindow>, deadline: Option<u64>) -> PendingPatch<'_> {
    PendingPatch {
        version: Version::parse("1.34.5").unwrap(),
        window,
        deadline: deadline.map(hour),
        is_asleep: false,
        turn: Turn::Waiting,
        error: None,
    }
}

#[test]
fn first_plan_gives_notice_and_keeps_the_deadline() {
    for (schedule, deadline, expected) in [
        (None, None, None),
        (Some("0 2 * * *"), None, Some((26, Some(30)))),
        (Some("0 22 * * *"), None, Some((24, Some(26)))),
        (Some("0 2 * * SUN"), None, Some((146, Some(150)))),
        (Some("0 2 * * SUN"), Some(200), Some((146, Some(150)))),
        (Some("0 2 * * SUN"), Some(100), Some((50, None))),
        (Some("0 8 * * *"), Some(12), Some((8, Some(12)))),
        (None, Some(100), Some((50, None))),
        (None, Some(0), Some((0, None))),
    ] {
        let window = schedule.map(window);
        let status = plan(None, &pending(window.as_ref(), deadline), hour(0));
        assert_eq!(
            status.map(|status| (status.planned_at, status.window_ends_at)),
            expected.map(|(start, end)| (hour(start), end.map(hour))),
            "{schedule:?} until {deadline:?}"
        );
    }
}

#[test]
fn phase_follows_the_time_the_rollout_and_sleep() {
    use Turn::{InBatch, Waiting};
    const AWAKE: bool = false;
    const ASLEEP: bool = true;

    // Each step has the hour, the turn and the sleep state, and then the expected phase and planned hour.
    let cases: [(&str, &[_]); 7] = [
        (
            "a missed window leads to the next, and the last one to any time",
            &[
                (26, Waiting, AWAKE, Due, 26),
                (30, Waiting, AWAKE, Scheduled, 50),
                (78, Waiting, AWAKE, Due, 78),
                (90, Waiting, AWAKE, Started, 78),
            ],
        ),
        (
            "an upgrade outlasts its window",
            &[
                (26, Waiting, AWAKE, Due, 26),
                (29, InBatch, AWAKE, Started, 26),
                (31, InBatch, AWAKE, Started, 26),
            ],
        ),
        (
            "a batch that arrives late starts nothing",
            &[(26, Waiting, AWAKE, Due, 26), (30, InBatch, AWAKE, Scheduled, 50)],
        ),
        (
            "a failure is repeated only at the deadline",
            &[
                (50, Turn::Failed, AWAKE, Failed, 26),
                (90, Turn::Failed, AWAKE, Started, 26),
            ],
        ),
        (
            "a sleeper follows after its wake, outside its window",
            &[(26, Waiting, ASLEEP, WaitingForWake, 26), (35, Waiting, AWAKE, Due, 26)],
        ),
        (
            "a sleep before the window changes nothing",
            &[
                (10, Waiting, ASLEEP, Scheduled, 26),
                (20, Waiting, AWAKE, Scheduled, 26),
            ],
        ),
        ("a sleeper has the deadline too", &[(90, Waiting, ASLEEP, Started, 26)]),
    ];

    let nightly = window("0 2 * * *");
    for (name, steps) in cases {
        let mut pending = pending(Some(&nightly), Some(90));
        let mut status = plan(None, &pending, hour(0)).unwrap();
        for &(now, turn, is_asleep, phase, planned) in steps {
            pending.turn = turn;
            pending.is_asleep = is_asleep;
            status = plan(Some(&status), &pending, hour(now)).unwrap();
            assert_eq!(
                (status.phase, status.planned_at),
                (phase, hour(planned)),
                "{name}: {now}"
            );
            assert_eq!(
                plan(Some(&status), &pending, hour(now)).as_ref(),
                Some(&status),
                "{name}"
            );
        }
    }
}

#[test]
fn change_of_the_window_cannot_postpone_the_deadline() {
    let nightly = window("0 2 * * *");
    let announced = plan(None, &pending(Some(&nightly), Some(90)), hour(0));

    let yearly = window("0 0 1 1 *");
    for (now, phase) in [(25, Scheduled), (45, Due), (90, Started)] {
        let status = plan(announced.as_ref(), &pending(Some(&yearly), Some(90)), hour(now));
        assert_eq!(status.unwrap().phase, phase);
    }
}

/// Returns a tenant cluster on a host that offers `offered`. In `catalog`, a `!` marks a release that is past the
/// deadline of its withdrawal.
fn hosted(catalog: &str, offered: &str, running: &str, requested: &str) -> (Fixture, VirtualClusterInstance) {
    let mut fixture = Fixture::new();
    for marked in catalog.split(' ') {
        let name = marked.trim_end_matches('!');
        let withdrawal = (name != marked).then(|| json!({ "reason": "CVE-1", "deadline": START }));
        let entry = json!({ "metadata": { "name": name }, "spec": { "withdrawal": withdrawal } });
        fixture.put(KUBERNETES_VERSIONS, &ObjectRef::cluster_scoped(name), &entry);
    }
    fixture.cluster_with("eu", "eu", |_, status| {
        status.kubernetes_versions = offered.split(' ').map(String::from).collect();
        status.default_kubernetes_version = "1.34.3".into();
    });

    let mut tenant = vci("a");
    tenant.status.kubernetes_version = running.into();
    tenant.spec.settings.kubernetes_version = Some(requested.to_owned()).filter(|text| !text.is_empty());
    fixture.tenant(&tenant).store("a", "eu");
    (fixture, tenant)
}

fn observed(fixture: &Fixture, tenant: &VirtualClusterInstance) -> Option<Box<MaintenanceStatus>> {
    let key = tenant_ref("a");
    let store = fixture.cache.stores.object(&key).unwrap();
    observe(&fixture.cache, &key, tenant, store, None, START).map(Box::new)
}

#[test]
fn only_an_overdue_release_is_replaced_with_the_newest_patch_that_the_host_offers() {
    const ALL: &str = "1.34.3 1.34.4 1.34.5 1.35.0";
    for (catalog, offered, requested, expected) in [
        (ALL, ALL, "", "1.34.3"),
        ("1.34.3! 1.34.4 1.34.5 1.35.0", ALL, "", "1.34.5"),
        ("1.34.3! 1.34.4 1.34.5", ALL, "1.34.3", "1.34.5"),
        ("1.34.3! 1.34.4 1.34.5!", ALL, "1.34", "1.34.4"),
        ("1.34.3! 1.34.4 1.34.5", "1.34.3 1.34.4", "", "1.34.4"),
        ("1.34.3! 1.35.0", ALL, "", "1.34.3"),
        // A valid request comes first, and an invalid one is no way to stay.
        ("1.34.3! 1.34.5", ALL, "1.35", "1.35.0"),
        ("1.34.3! 1.34.5", ALL, "1.99", "1.34.5"),
        // The host has lost a local release, or has one that the catalog lacks.
        ("1.34.5", "1.34.5", "", "1.34.3"),
        ("1.34.5", ALL, "", "1.34.3"),
    ] {
        let (fixture, mut tenant) = hosted(catalog, offered, "v1.34.3", requested);
        tenant.status.maintenance = observed(&fixture, &tenant);

        let key = tenant_ref("a");
        let intent = tenant_intent(
            &fixture.cache,
            &key,
            &tenant,
            fixture.cache.stores.object(&key).unwrap(),
        );
        assert_eq!(intent.kubernetes_version, expected, "{requested} with {catalog}");
        assert_eq!(intent.previous.is_some(), expected != "1.34.3", "it can be rolled back");
    }
}

#[test]
fn deadline_outlasts_the_entry_of_its_release() {
    let (mut fixture, mut tenant) = hosted("1.34.3! 1.34.5", "1.34.3 1.34.5", "v1.34.3", "");
    tenant.status.maintenance = observed(&fixture, &tenant);
    fixture.delete(KUBERNETES_VERSIONS, &ObjectRef::cluster_scoped("1.34.3"));
    assert_eq!(observed(&fixture, &tenant).unwrap().phase, Started);
}

#[test]
fn undeleted_tenant_starts_with_a_patch_only_if_its_release_is_gone() {
    for (offered, expected) in [("1.34.5", Some(Started)), ("1.34.3 1.34.5", None)] {
        let (fixture, mut tenant) = hosted("1.34.5", offered, "v1.34.3", "1.34.3");
        tenant.status.deletion.restores = 1;
        assert_eq!(observed(&fixture, &tenant).map(|status| status.phase), expected);
    }
}

#[test]
fn withdrawn_patch_is_kept_only_if_there_is_no_other_release_to_start_with() {
    let (fixture, tenant) = hosted("1.34.3! 1.34.5", "1.34.3 1.34.5", "v1.34.3", "");
    let started = observed(&fixture, &tenant);

    for (catalog, offered, expected) in [
        ("1.34.5!", "1.34.5", Some(Started)),
        ("1.34.3! 1.34.5!", "1.34.3 1.34.5", None),
    ] {
        let (fixture, mut tenant) = hosted(catalog, offered, "v1.34.3", "");
        tenant.status.maintenance.clone_from(&started);
        assert_eq!(observed(&fixture, &tenant).map(|status| status.phase), expected);
    }
}

#[test]
fn own_window_replaces_that_of_the_project_and_an_exact_request_has_none() {
    const OWN: &str = "0 1 * * *";
    const SHARED: &str = "0 2 * * *";
    for (own, requested, expected) in [
        (None, "", Some(SHARED)),
        (Some(OWN), "1.34", Some(OWN)),
        (Some(OWN), "1.34.3", None),
    ] {
        let (mut fixture, mut tenant) = hosted("1.34.3 1.34.5", "1.34.3 1.34.5", "v1.34.3", requested);
        let project = json!({ "metadata": { "name": "default" }, "spec": { "maintenanceWindow": window(SHARED) } });
        fixture.put(PROJECTS, &ObjectRef::cluster_scoped("default"), &project);
        tenant.spec.maintenance_window = own.map(window).map(Box::new);

        let status = observed(&fixture, &tenant);
        assert_eq!(status.and_then(|status| status.window), expected.map(window));
    }
}

#[test]
fn new_tenant_never_starts_with_a_withdrawn_release() {
    for (catalog, requested, expected) in [
        ("1.34.3!", "", Some("1.34.5")),
        ("1.34.3!", "1.34.3", Some("1.34.5")),
        ("1.34.5!", "1.34", Some("1.34.3")),
        ("1.34.3! 1.34.5!", "", None),
        ("1.34.3! 1.34.5!", "1.34", None),
    ] {
        let (fixture, tenant) = hosted(catalog, "1.34.3 1.34.5", "", requested);
        let key = tenant_ref("a");
        let store = fixture.cache.stores.object(&key).unwrap();

        let version = desired_version(&fixture.cache, &key, &tenant, store).version;
        let may_start = withdrawal_blocker(&fixture.cache, &key, &tenant, store).is_none();
        assert_eq!(
            may_start.then_some(version.as_str()),
            expected,
            "{requested} with {catalog}"
        );
    }
}
