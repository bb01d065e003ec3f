//! Tests of `snapshots.auto`, and of the plans for schedules and retention.

use crate::retention::Step;
use crate::schedules::{DEFAULT_MIN_AGE, condition};
use crate::{Schedules, SnapshotCache, SnapshotRetention};
use hanse_api::Timestamp;
use hanse_api::fleet::backup_schedule::BACKUP_SCHEDULE_NAME;
use hanse_api::fleet::uptime::UPTIME_NAME;
use hanse_api::kinds::{BACKUP_SCHEDULES, KindName, SNAPSHOTS, UPTIMES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::Definition;
use hanse_api::tenants::config::TenantConfig;
use hanse_controller::{Cache, Delta, ObjectRef, Reconciler, SharedCache};
use hanse_telemetry::metrics::Registry;
use serde_json::{Value, json};

const DAILY: &str = "schedule: '0 0 * * *', retention: {period: 1, maxSnapshots: 3}";

fn day(number: i64) -> Timestamp {
    Timestamp::from_millis((20_000 + number) * 86_400_000)
}

fn definition(auto: &str) -> Definition {
    Definition::with_values(format!("snapshots: {{auto: {{{auto}}}}}"))
}

struct Fixture {
    cache: SnapshotCache,
    tenant: Value,
}

impl Fixture {
    fn new() -> Self {
        let tenant = json!({
            "metadata": { "uid": "one" }, "spec": { "template": definition(DAILY) },
            "status": { "kubernetesVersion": "1.36.0" },
        });
        let cache = SnapshotCache::default();
        Self { cache, tenant }
    }

    fn put(&mut self, kind: KindName, name: &str, object: &Value) {
        let key = ObjectRef::new("p-a", name);
        self.cache.apply(&Delta::put(kind, key, object.to_string(), 1));
    }

    /// Sets the installation's schedule.
    fn set_defaults(&mut self, spec: Value) {
        let key = ObjectRef::cluster_scoped(BACKUP_SCHEDULE_NAME);
        let object = json!({ "spec": spec });
        self.cache
            .apply(&Delta::put(BACKUP_SCHEDULES, key, object.to_string(), 1));
    }

    /// Adds the snapshot `sN` of day N.
    fn snapshot(&mut self, number: i64, trigger: &str, phase: &str) {
        self.snapshot_of_age(number, trigger, phase, number.unsigned_abs() * 86_400);
    }

    fn snapshot_of_age(&mut self, number: i64, trigger: &str, phase: &str, series_age_seconds: u64) {
        let object = json!({
            "metadata": { "creationTimestamp": day(number) },
            "spec": { "tenant": "demo", "tenantUID": "one" },
            "status": {
                "phase": phase, "trigger": trigger, "takenAt": day(number), "sequence": number,
                "seriesAgeSeconds": series_age_seconds, "uptimeSeconds": number * 86_400,
                "defaultSchedule": self.tenant["spec"]["template"].is_null(),
            },
        });
        self.put(SNAPSHOTS, &format!("s{number}"), &object);
    }

    fn store_tenant(&mut self) -> ObjectRef {
        self.put(VIRTUAL_CLUSTER_INSTANCES, "demo", &self.tenant.clone());
        ObjectRef::new("p-a", "one")
    }

    /// Applies the plan of the schedule. Returns whether a snapshot was due, and the reason of the condition.
    fn schedule(&mut self, today: i64) -> Option<(bool, String)> {
        let key = self.store_tenant();
        let step = Schedules.plan(&self.cache, &key, day(today)).steps.pop()?.step;
        self.tenant = json!(step.tenant);
        if step.is_due {
            self.tenant["status"]["snapshots"]["active"] = format!("s{today}").into();
            self.snapshot(today, "Schedule", "Pending");
        }
        self.store_tenant();
        assert!(Schedules.plan(&self.cache, &key, day(today)).steps.is_empty());
        Some((step.is_due, condition(&step.tenant).cloned().unwrap_or_default().reason))
    }

    /// Completes the snapshot that the schedule requests on that day.
    fn take_scheduled(&mut self, today: i64) {
        let key = self.store_tenant();
        let step = Schedules.plan(&self.cache, &key, day(today)).steps.remove(0).step;
        assert!(step.is_due);
        self.tenant = json!(step.tenant);
        self.snapshot_of_age(today, "Schedule", "Completed", step.series_age_seconds);
    }

    fn retention(&mut self, today: i64) -> Vec<String> {
        let key = self.store_tenant();
        let steps = SnapshotRetention.plan(&self.cache, &key, day(today)).steps;
        Vec::from_iter(steps.iter().map(|planned| match &planned.step {
            Step::Update(snapshot, _) => format!("update {}", snapshot.metadata.name),
            Step::SetExpiry(cached) => format!("orphan {}", cached.object.metadata.name),
            Step::Delete(cached, _) => cached.object.metadata.name.clone(),
        }))
    }
}

#[test]
fn settings_change_neither_the_control_plane_nor_the_chart() {
    let storage = "storage: {type: s3, s3: {url: 's3://bucket/a', credential: {secretName: s3}}}";
    let mut config = TenantConfig::parse(&definition(&format!("{DAILY}, timezone: Asia/Tokyo, {storage}")));
    let settings = std::mem::take(&mut config.snapshots);
    assert_eq!(config, TenantConfig::parse(Definition::empty()));
    assert_eq!(settings.schedule.unwrap().0.to_string(), "0 0 * * * (Asia/Tokyo)");
    assert_eq!(settings.bucket.unwrap().secret_name, "s3");
}

#[test]
fn invalid_and_unsupported_settings_are_rejected() {
    for (auto, field) in [
        ("schedule: nightly", "schedule"),
        ("retention: {period: 1}", "schedule"),
        ("schedule: '@daily', timezone: Mars", "timezone"),
        ("schedule: '@daily', enabled: false", "enabled"),
        (
            "schedule: '@daily', retention: {maxSnapshots: 2}",
            "retention.maxSnapshots",
        ),
        ("schedule: '@daily', volumes: {enabled: true}", "volumes.enabled"),
        ("historyHours: 169", "historyHours"),
        ("historyHours: 1, enabled: false", "enabled"),
        ("storage: {type: oci}", "storage.type"),
        ("storage: {s3: {url: 's3://bucket'}}", "storage.s3.url"),
        ("storage: {type: s3, s3: {url: /etc}}", "storage.s3.url"),
        ("storage: {type: gcs, gcs: {url: 's3://bucket'}}", "storage.gcs.url"),
        (
            "storage: {type: s3, s3: {url: 's3://bucket'}}",
            "storage.s3.credential.secretName",
        ),
    ] {
        let fields = Vec::from_iter(
            TenantConfig::parse(&definition(auto))
                .errors
                .into_iter()
                .map(|e| e.field),
        );
        assert_eq!(
            fields,
            [format!("helmRelease.values[snapshots.auto.{field}]")],
            "{auto}"
        );
    }
}

#[test]
fn schedule_catches_up_once_and_reports_each_result() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.schedule(0), Some((false, "Scheduled".into())));
    assert_eq!(fixture.schedule(5), Some((true, "Scheduled".into())));
    assert_eq!(fixture.schedule(6), Some((false, "SnapshotSkipped".into())));
    fixture.snapshot(5, "Schedule", "Failed");
    assert_eq!(fixture.schedule(6), Some((false, "SnapshotFailed".into())));
    assert_eq!(fixture.cache.failing_schedules(false), 1);
    fixture.snapshot(7, "Manual", "Completed");
    assert_eq!(fixture.schedule(8), Some((true, "SnapshotCompleted".into())));
    assert_eq!(fixture.cache.failing_schedules(false), 0);
    fixture.tenant["status"]["restore"] = json!({ "phase": "Replacing" });
    assert_eq!(fixture.schedule(9), None);
    fixture.tenant["spec"] = json!({});
    assert_eq!(fixture.schedule(9), Some((false, String::new())));
}

#[test]
fn default_schedule_spares_new_sleeping_and_unwilling_tenants() {
    let mut fixture = Fixture::new();
    fixture.tenant["spec"] = json!({});
    fixture.tenant["metadata"]["creationTimestamp"] = json!(day(0));
    assert_eq!(fixture.schedule(1), None);

    fixture.set_defaults(json!({}));
    let key = fixture.store_tenant();
    let early = Schedules.plan(&fixture.cache, &key, day(0));
    assert!(early.steps.is_empty() && early.requeue_at == Some(day(0).plus(DEFAULT_MIN_AGE)));
    assert!(Schedules.plan(&fixture.cache, &key, day(1)).steps[0].step.is_default);
    fixture.take_scheduled(1);

    fixture.tenant["status"]["sleep"] = json!({ "sleepingSince": day(2) });
    fixture.take_scheduled(3);
    assert_eq!(fixture.schedule(5), Some((false, "Scheduled".into())));
    fixture.tenant["status"]["sleep"] = json!({});
    fixture.take_scheduled(7);

    fixture.tenant["spec"]["template"] = json!(definition("enabled: false"));
    assert_eq!(fixture.schedule(9), Some((false, String::new())));
    fixture.tenant["spec"] = json!({});
    fixture.set_defaults(json!({ "snapshotHours": 0 }));
    assert_eq!(fixture.schedule(9), None);
}

#[test]
fn default_retention_keeps_the_snapshots_of_a_removed_schedule() {
    let mut fixture = Fixture::new();
    fixture.set_defaults(json!({ "snapshotDays": 1 }));
    (1..=3).for_each(|n| fixture.snapshot(n, "Schedule", "Completed"));

    fixture.tenant["spec"] = json!({});
    (4..=6).for_each(|n| fixture.snapshot(n, "Schedule", "Completed"));
    assert_eq!(fixture.retention(6), ["s4"]);
}

#[test]
fn snapshot_that_cannot_be_requested_is_reported_and_stays_due() {
    let mut fixture = Fixture::new();
    fixture.schedule(0);
    let key = fixture.store_tenant();
    let mut plan = Schedules.on_give_up(&fixture.cache, &key, day(1), "repair the limits");
    let step = plan.steps.remove(0).step;
    assert!(!step.is_due && condition(&step.tenant).unwrap().message.contains("repair the limits"));
    fixture.tenant = json!(step.tenant);
    assert_eq!(fixture.schedule(1), Some((true, "SnapshotOverdue".into())));
    assert_eq!(fixture.cache.failing_schedules(false), 1);
}

#[test]
fn schedule_fails_if_the_state_is_not_in_the_store() {
    let mut fixture = Fixture::new();
    fixture.tenant["status"]["helm"] = json!({ "backingStore": "Cluster" });
    assert_eq!(fixture.schedule(0), Some((false, "Unsupported".into())));
    let cache = std::sync::Arc::new(SharedCache::new(fixture.cache));
    let registry = Registry::new();
    cache.export_gauges(&registry, "snapshots", SnapshotCache::gauges);
    let scrape = || hanse_telemetry::metrics::encode(&registry.gather());
    let controller = cache.subscribe();
    assert!(scrape().contains("\"installation\"} 1"));
    drop(controller);
    assert!(
        scrape().contains("\"installation\"} 0"),
        "the gauge ends with the lease"
    );
}

#[test]
fn retention_keeps_the_last_good_snapshot_manual_ones_and_those_in_use() {
    let mut fixture = Fixture::new();
    fixture.snapshot(0, "Manual", "Completed");
    (1..=3).for_each(|n| fixture.snapshot(n, "Schedule", "Completed"));
    (4..=7).for_each(|n| fixture.snapshot(n, "Schedule", "Failed"));
    assert_eq!(fixture.retention(7), ["s1", "s4"]);
    assert_eq!(fixture.retention(999), ["s1", "s4"]);
    fixture.tenant["status"]["restore"] = json!({ "phase": "Verifying", "snapshot": "s1" });
    assert_eq!(fixture.retention(20), ["s4"]);
    fixture.tenant["status"]["restore"] = Value::Null;
    fixture.tenant["spec"] = json!({});
    assert_eq!(fixture.retention(20), ["s4"]);
}

#[test]
fn unreadable_snapshot_replaces_nothing() {
    let mut fixture = Fixture::new();
    fixture.snapshot(1, "Schedule", "Completed");
    fixture.snapshot(2, "Schedule", "Unreadable");
    fixture.snapshot(3, "Schedule", "Completed");
    fixture.snapshot(4, "Schedule", "Unreadable");
    assert!(fixture.retention(4).is_empty());

    fixture.snapshot(5, "Schedule", "Completed");
    assert_eq!(fixture.retention(5), ["s1", "s2"]);
}

#[test]
fn jump_of_the_clock_neither_expires_snapshots_nor_suspends_the_schedule() {
    let mut fixture = Fixture::new();
    fixture.tenant["spec"]["template"] = json!(definition("schedule: '0 0 * * *', retention: {period: 2}"));
    fixture.schedule(0);
    (1..=4).for_each(|today| fixture.take_scheduled(today));
    assert_eq!(fixture.retention(4), ["s1"]);

    fixture.take_scheduled(400);
    assert_eq!(fixture.retention(400), ["s1"]);

    fixture.schedule(5);
    assert_eq!(fixture.tenant["status"]["snapshots"]["nextTime"], json!(day(6)));
}

#[test]
fn jump_of_the_clock_does_not_expire_the_snapshots_of_a_deleted_tenant() {
    let mut fixture = Fixture::new();
    let status = json!({ "expires": day(8), "expiresUptimeSeconds": 8 * 86_400 });
    let orphan = json!({ "spec": { "tenantUID": "deleted" }, "status": status });
    fixture.put(SNAPSHOTS, "s1", &orphan);

    let mut plan_at = |today: i64, uptime_days: u64| {
        let uptime = json!({ "spec": { "seconds": uptime_days * 86_400 } });
        let key = ObjectRef::cluster_scoped(UPTIME_NAME);
        fixture.cache.apply(&Delta::put(UPTIMES, key, uptime.to_string(), 1));
        SnapshotRetention.plan(&fixture.cache, &ObjectRef::new("p-a", "deleted"), day(today))
    };
    let after_jump = plan_at(400, 1);
    assert!(after_jump.steps.is_empty() && after_jump.requeue_at > Some(day(406)));
    assert_eq!(plan_at(407, 8).steps.len(), 1);
}

#[test]
fn repeated_restores_keep_the_snapshot_from_before_the_first() {
    let mut fixture = Fixture::new();
    (1..=5).for_each(|n| fixture.snapshot(n, "Restore", "Completed"));
    assert_eq!(fixture.retention(5), ["s2", "s4"]);
}

#[test]
fn snapshots_follow_the_uid_and_an_owner_with_full_control() {
    let mut fixture = Fixture::new();
    fixture.snapshot(1, "Manual", "Completed");
    fixture.tenant["spec"]["owner"] = json!({ "user": "ann" });
    assert_eq!(fixture.retention(1), ["update s1"]);
    fixture.tenant["spec"]["template"]["access"] = json!({ "defaultClusterRole": "edit" });
    assert!(fixture.retention(1).is_empty());
    fixture.tenant["metadata"]["uid"] = "two".into();
    assert_eq!(fixture.retention(1), ["orphan s1"]);
    let orphan = json!({ "spec": { "tenant": "demo", "tenantUID": "one" }, "status": { "expires": day(8) } });
    fixture.put(SNAPSHOTS, "s1", &orphan);
    assert!(fixture.retention(7).is_empty());
    assert_eq!(fixture.retention(8), ["s1"]);
    fixture.tenant["metadata"]["uid"] = "one".into();
    assert_eq!(fixture.retention(8), ["update s1"]);
}

#[test]
fn padding_in_the_owner_is_not_copied_to_snapshots() {
    let owner = json!({ "user": "ann", "team": "x".repeat(1000), "padding": "x" });
    let tenant = serde_json::from_value(json!({ "spec": { "owner": owner } })).unwrap();
    assert_eq!(
        json!(hanse_api::services::snapshot_rules::owner_of(&tenant)),
        json!({ "user": "ann" })
    );
}

#[test]
fn regional_data_is_handled_by_its_region() {
    use crate::transfers::{ABANDON_AFTER, responsible_from};
    let mut snapshot = hanse_api::services::Snapshot::default();
    snapshot.status.region = "eu".into();
    let owners = ["eu", "us", ""].map(|region| responsible_from(region, &snapshot).is_some());
    assert_eq!(owners, [true, false, false]);
    snapshot.metadata.deletion_timestamp = Some(day(1));
    assert_eq!(responsible_from("", &snapshot), Some(day(1).plus(ABANDON_AFTER)));
    for (phase, file, expected) in [
        ("Verifying", "uk", "uk"),
        ("Verifying", "", "eu"),
        ("Saving", "uk", "eu"),
    ] {
        let status = json!({ "store": { "region": "eu" }, "restore": { "phase": phase, "snapshotRegion": file } });
        let tenant = serde_json::from_value(json!({ "status": status })).unwrap();
        assert_eq!(crate::restore::working_region(&tenant), Some(expected));
    }
}
