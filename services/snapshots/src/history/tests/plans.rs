//! Tests of the decisions about chains.

use crate::SnapshotCache;
use crate::history::chains::{History, MAX_CHAINS};
use crate::history::planner::{HistoryPlanner, Step};
use crate::schedules::DEFAULT_MIN_AGE;
use hanse_api::Timestamp;
use hanse_api::fleet::backup_schedule::BACKUP_SCHEDULE_NAME;
use hanse_api::fleet::uptime::UPTIME_NAME;
use hanse_api::kinds::{BACKUP_SCHEDULES, KindName, PROJECTS, SNAPSHOTS, UPTIMES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::Definition;
use hanse_controller::{Cache as _, Delta, ObjectRef, Reconciler as _};
use serde_json::{Value, json};

const NO_STEPS: [&str; 0] = [];

fn hour(number: i64) -> Timestamp {
    Timestamp::from_millis((500_000 + number) * 3_600_000)
}

fn key() -> ObjectRef {
    ObjectRef::new("p-a", "one")
}

/// A cache with the default settings, and a running tenant cluster that was created at hour 0.
struct Fixture {
    cache: SnapshotCache,
    tenant: Value,
}

impl Fixture {
    fn new() -> Self {
        let tenant = json!({
            "metadata": { "uid": "one", "creationTimestamp": hour(0) },
            "status": { "phase": "Ready", "kubernetesVersion": "1.36.0" },
        });
        let cache = SnapshotCache::default();

        let mut fixture = Self { cache, tenant };
        fixture.put(BACKUP_SCHEDULES, "", BACKUP_SCHEDULE_NAME, &json!({ "spec": {} }));
        fixture.change_tenant(&json!({}));
        fixture
    }

    fn put(&mut self, kind: KindName, namespace: &str, name: &str, object: &Value) {
        let key = ObjectRef::new(namespace, name);
        self.cache.apply(&Delta::put(kind, key, object.to_string(), 1));
    }

    /// Sets fields of the tenant cluster's status.
    fn change_tenant(&mut self, status: &Value) {
        merge(&mut self.tenant["status"], status);
        self.put(VIRTUAL_CLUSTER_INSTANCES, "p-a", "demo", &self.tenant.clone());
    }

    fn configure(&mut self, auto: &str) {
        let definition = Definition::with_values(format!("snapshots: {{auto: {{{auto}}}}}"));
        self.tenant["spec"] = json!({ "template": definition });
        self.change_tenant(&json!({}));
    }

    fn fall_asleep(&mut self) {
        self.change_tenant(&json!({ "phase": "Sleeping", "sleep": { "sleepingSince": hour(2) } }));
    }

    fn set_uptime(&mut self, hours: i64) {
        let uptime = json!({ "spec": { "seconds": hours * 3600 } });
        self.put(UPTIMES, "", UPTIME_NAME, &uptime);
    }

    /// Adds the snapshot `sN` of hour N, with these fields in its status.
    fn snapshot(&mut self, number: i64, fields: &Value) {
        let mut status = json!({
            "trigger": "History", "phase": "Completed", "kubernetesVersion": "1.36.0", "sequence": number,
            "takenAt": hour(number), "finishedAt": hour(number),
        });
        merge(&mut status, fields);
        let object = json!({ "spec": { "tenant": "demo", "tenantUID": "one" }, "status": status });
        self.put(SNAPSHOTS, "p-a", &format!("s{number}"), &object);
    }

    /// Adds a chain with the times between two hours, and with these fields in its changes.
    fn chain(&mut self, from: i64, until: i64, fields: &Value) {
        let intervals = json!([{ "from": hour(from), "until": hour(until) }]);
        let mut changes = json!({ "intervals": intervals, "uptimeSeconds": until * 3600 });
        merge(&mut changes, fields);
        self.snapshot(from, &json!({ "changes": changes }));
    }

    /// Returns the snapshots that are requested or deleted at `now`.
    fn steps(&self, now: Timestamp) -> Vec<String> {
        let steps = HistoryPlanner.plan(&self.cache, &key(), now).steps;
        Vec::from_iter(steps.into_iter().filter_map(|planned| match planned.step {
            Step::Request(..) => Some("request".to_owned()),
            Step::Expire(cached) => Some(format!("delete {}", cached.object.name())),
            Step::Report(..) => None,
        }))
    }

    fn recorded(&self) -> Vec<String> {
        let chains = History::of(&self.cache, &key()).unwrap().recorded();
        Vec::from_iter(chains.iter().map(|chain| chain.snapshot.name().to_owned()))
    }

    fn status(&self) -> Value {
        json!(History::of(&self.cache, &key()).unwrap().status())
    }
}

fn merge(object: &mut Value, fields: &Value) {
    for (name, value) in fields.as_object().unwrap() {
        object[name.as_str()] = value.clone();
    }
}

fn with_bytes(bytes: u64) -> Value {
    json!({ "files": [{ "sizeBytes": bytes }] })
}

#[test]
fn history_spares_new_sleeping_and_unwilling_tenants() {
    let mut fixture = Fixture::new();
    let early = HistoryPlanner.plan(&fixture.cache, &key(), hour(0));
    assert!(early.steps.is_empty() && early.requeue_at == Some(hour(0).plus(DEFAULT_MIN_AGE)));
    assert_eq!(fixture.steps(hour(1)), ["request"]);

    for unwilling in ["enabled: false", "historyHours: 0"] {
        fixture.configure(unwilling);
        assert_eq!(fixture.steps(hour(1)), NO_STEPS, "{unwilling}");
    }
    fixture.configure("historyHours: 2");
    assert_eq!(fixture.steps(hour(0)), ["request"]);

    fixture.fall_asleep();
    let asleep = HistoryPlanner.plan(&fixture.cache, &key(), hour(3));
    assert!(asleep.steps.is_empty() && asleep.requeue_at.is_none());
}

#[test]
fn sleeping_tenant_is_watched_only_for_a_restore_and_its_chain_expires() {
    let mut fixture = Fixture::new();
    fixture.fall_asleep();
    fixture.chain(1, 2, &json!({ "requestedUntil": hour(3) }));
    assert_eq!(fixture.recorded(), ["s1"]);

    fixture.chain(1, 3, &json!({ "requestedUntil": hour(3) }));
    assert!(fixture.recorded().is_empty());
    assert_eq!(fixture.status(), json!({ "hours": 24, "since": hour(1) }));

    fixture.set_uptime(27);
    assert_eq!(fixture.steps(hour(26)), NO_STEPS);
    assert_eq!(fixture.steps(hour(27)), ["delete s1"]);
}

#[test]
fn history_of_a_sleeping_tenant_ends_at_its_last_write_if_its_data_may_have_been_restored() {
    let mut fixture = Fixture::new();
    let open = json!({ "hours": 24, "since": hour(1) });
    fixture.chain(1, 2, &json!({ "hostEpoch": 4 }));
    fixture.change_tenant(&json!({ "placement": { "epoch": 5 } }));
    assert_eq!(fixture.status(), open, "a failover");

    fixture.fall_asleep();
    fixture.chain(1, 2, &json!({ "hostEpoch": 5 }));
    assert_eq!(fixture.status(), open);

    fixture.change_tenant(&json!({ "placement": { "epoch": 6 } }));
    let intervals = json!([{ "from": hour(1), "until": hour(2) }]);
    assert_eq!(fixture.status(), json!({ "hours": 24, "intervals": intervals }));
}

#[test]
fn chain_is_renewed_only_if_it_has_changes_and_is_recorded_until_the_next_has_begun() {
    let mut fixture = Fixture::new();
    fixture.set_uptime(1000);
    fixture.chain(1, 1, &json!({}));
    assert_eq!(fixture.steps(hour(1000)), NO_STEPS);

    fixture.chain(1, 2, &with_bytes(40 << 20));
    assert_eq!(fixture.steps(hour(2)), ["request"]);
    fixture.chain(1, 2, &with_bytes(1));
    assert_eq!(fixture.steps(hour(24)), NO_STEPS);
    assert_eq!(fixture.steps(hour(25)), ["request"]);

    fixture.snapshot(25, &json!({ "phase": "Running" }));
    assert_eq!(fixture.steps(hour(26)), NO_STEPS);
    fixture.snapshot(25, &json!({ "changes": {} }));
    assert_eq!(fixture.steps(hour(26)), NO_STEPS);
    assert_eq!(fixture.recorded(), ["s1", "s25"]);

    fixture.chain(25, 25, &json!({}));
    fixture.chain(1, 25, &with_bytes(1));
    assert_eq!(fixture.recorded(), ["s25"]);
    assert_eq!(fixture.status(), json!({ "hours": 24, "since": hour(1) }));
}

#[test]
fn chain_that_cannot_continue_is_replaced_and_keeps_its_times() {
    let none = json!({});
    for (case, tenant, changes, regions) in [
        ("compacted", &none, json!({ "endReason": "compacted" }), json!([])),
        ("too large", &none, with_bytes(64 << 20), json!([])),
        (
            "upgraded",
            &json!({ "kubernetesVersion": "1.37.0" }),
            json!({}),
            json!([]),
        ),
        (
            "failed move",
            &json!({ "store": { "failedAt": hour(2) } }),
            json!({}),
            json!([]),
        ),
        ("bound to a region", &none, json!({}), json!(["eu"])),
    ] {
        let mut fixture = Fixture::new();
        fixture.chain(1, 2, &changes);
        fixture.change_tenant(tenant);
        let project = json!({ "spec": { "residency": { "regions": regions } } });
        fixture.put(PROJECTS, "", "a", &project);

        assert!(fixture.recorded().is_empty(), "{case}");
        assert_eq!(fixture.steps(hour(3)), ["request"], "{case}");
        let intervals = json!([{ "from": hour(1), "until": hour(2) }]);
        assert_eq!(
            fixture.status(),
            json!({ "hours": 24, "intervals": intervals }),
            "{case}"
        );
    }
}

#[test]
fn history_of_a_region_that_is_cut_off_ends_at_its_last_write() {
    let mut fixture = Fixture::new();
    fixture.chain(1, 2, &with_bytes(1));
    fixture.change_tenant(&json!({ "phase": "Unknown", "store": { "cutOffSince": hour(3) } }));

    let intervals = json!([{ "from": hour(1), "until": hour(2) }]);
    let expected = json!({ "hours": 24, "intervals": intervals, "problem": "its region is cut off" });
    assert_eq!(fixture.status(), expected);
    assert_eq!(fixture.steps(hour(25)), NO_STEPS);
}

#[test]
fn failures_are_shown_and_slow_down_the_next_snapshot() {
    let mut fixture = Fixture::new();
    fixture.chain(1, 2, &json!({ "writeError": "the storage is full" }));
    let status = fixture.status();
    assert!(status["since"].is_null() && status["problem"] == "the storage is full");

    fixture.chain(1, 2, &json!({ "readError": "the file is missing" }));
    assert!(fixture.status()["intervals"].is_null());

    for number in 2..=4 {
        fixture.snapshot(number, &json!({ "phase": "Failed", "message": "access denied" }));
    }
    assert!(fixture.status()["problem"].as_str().unwrap().ends_with("access denied"));
    assert_eq!(fixture.steps(hour(4).plus(DEFAULT_MIN_AGE)), NO_STEPS);
    assert_eq!(fixture.steps(hour(5)), ["request"]);
}

#[test]
fn chain_stays_for_its_period_in_uptime_and_for_a_restore_unless_there_are_too_many() {
    let mut fixture = Fixture::new();
    fixture.chain(1, 2, &json!({}));
    fixture.chain(2, 3, &json!({}));
    fixture.set_uptime(3);
    assert_eq!(fixture.steps(hour(9000)), NO_STEPS);

    fixture.set_uptime(26);
    assert_eq!(fixture.steps(hour(26)), ["delete s1"]);
    fixture.change_tenant(&json!({ "restore": { "phase": "Verifying", "snapshot": "s1" } }));
    assert_eq!(fixture.steps(hour(26)), NO_STEPS);

    let mut busy = Fixture::new();
    for number in 0..=MAX_CHAINS as i64 {
        busy.chain(number, number + 1, &json!({}));
    }
    assert_eq!(busy.steps(hour(10)), ["delete s0"]);
}

#[test]
fn repeated_restores_do_not_delete_the_chain_that_they_search() {
    let mut fixture = Fixture::new();
    fixture.chain(0, 12, &json!({}));

    // The newest chain has the least, but it reaches the present.
    let newest = 11 + MAX_CHAINS as i64;
    for number in 12..newest {
        fixture.chain(number, number + 1, &json!({}));
    }
    fixture.chain(newest, newest, &json!({}));
    assert_eq!(fixture.steps(hour(newest + 1)), ["delete s12"]);
}
