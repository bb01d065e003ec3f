//! Simulations of automatic deletion, retention and restores.

use std::time::Duration;

use hanse_api::access::Project;
use hanse_api::fleet::delegation::RegistryHeartbeatSpec;
use hanse_api::fleet::uptime::{UPTIME_NAME, Uptime, UptimeSpec};
use hanse_api::fleet::{Delegation, RegistryHeartbeat, TenantStore};
use hanse_api::kinds::{
    ANNOTATION_NON_DELETABLE, AUDIT_EVENTS, CONFIG_MAPS, DELETED_PROJECTS, DELETED_VIRTUAL_CLUSTERS, EVENTS, KindName,
    PLATFORM_NAMESPACE, PROJECTS, REGISTRY_HEARTBEATS, RETAINED_STORES, SPACE_INSTANCES, TENANT_STORES, UPTIMES,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::tenants::deleted::ANNOTATION_DELETE_AFTER;
use hanse_api::tenants::deletion::retention::{record_name, restored};
use hanse_api::tenants::sleep::{Client, WakeCause, wake};
use hanse_api::tenants::{DeletedVirtualCluster, Phase, VirtualClusterInstance};
use hanse_api::{Conditions, Timestamp};
use hanse_base::clock::Clock as _;
use hanse_controller::ObjectRef;
use hanse_state::objects::{Op, Page};
use hanse_state::{Access, pb};
use serde_json::Value;

use super::auto_deletion::{AUTO_DELETION_BLOCKED, AUTO_DELETION_SCHEDULED};
use crate::simulation_tests::put;
use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Starts the regions eu and us. The server of eu holds the fleet lease.
async fn two_regions() -> Simulation {
    let mut sim = Simulation::new().await;
    for region in ["eu", "us"] {
        sim.start(region).await;
        sim.cluster_online(region);
    }
    sim.run_until_quiet().await;
    sim
}

/// Creates a tenant cluster, writes a key to it, and returns its UID.
async fn running(sim: &Simulation, name: &str, region: Option<&str>) -> String {
    sim.create_vci(name, region).await;
    sim.run_until_quiet().await;
    let uid = sim.vci(name).await.unwrap().metadata.uid;
    put(sim, &uid, 1).await.unwrap();
    uid
}

async fn edit(sim: &Simulation, name: &str, change: impl FnOnce(&mut VirtualClusterInstance)) {
    let (mut vci, expected): (VirtualClusterInstance, i64) =
        sim.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(name)).await.unwrap();
    change(&mut vci);
    let put = Op::put(tenant_ref(name).key(VIRTUAL_CLUSTER_INSTANCES), &vci, Some(expected)).unwrap();
    sim.objects.commit(vec![put]).await.unwrap();
}

async fn set_limit(sim: &Simulation, name: &str, text: &str) {
    let object_ref = ObjectRef::cluster_scoped("default");
    let (mut project, expected): (Project, i64) = sim.get(PROJECTS, &object_ref).await.unwrap();
    project.spec.limits.insert(name.into(), text.into());
    let put = Op::put(object_ref.key(PROJECTS), &project, Some(expected)).unwrap();
    sim.objects.commit(vec![put]).await.unwrap();
}

/// Adds `time` to the installation's uptime.
async fn count_uptime(sim: &Simulation, time: Duration) {
    let seconds = hanse_controller::uptime::read(&sim.objects).await.unwrap() + time.as_secs();
    let uptime = Uptime::new(&UPTIMES, "", UPTIME_NAME, UptimeSpec { seconds });
    let uptimes = sim.objects.api::<Uptime>();
    let write = uptimes.replacement(UPTIME_NAME, &uptime).await.unwrap();
    sim.objects.commit(vec![write]).await.unwrap();
}

/// Lets `time` pass.
async fn jump(sim: &Simulation, time: Duration) {
    count_uptime(sim, time).await;
    jump_clock(sim, time).await;
}

/// Sets the clock ahead, without adding to the uptime.
async fn jump_clock(sim: &Simulation, time: Duration) {
    sim.clock.advance(time);
    sim.advance(Duration::from_secs(2)).await;
    sim.run_until_quiet().await;
}

async fn list(sim: &Simulation, kind: KindName) -> Vec<Value> {
    let list = sim.objects.list(&kind, None, Page::default()).await.unwrap();
    list.items
        .iter()
        .map(|stored| serde_json::from_slice(&stored.value).unwrap())
        .collect()
}

/// Returns the audit events for deletions of the object `name`.
async fn audited_deletions(sim: &Simulation, name: &str) -> Vec<Value> {
    let events = list(sim, AUDIT_EVENTS)
        .await
        .into_iter()
        .map(|event| event["status"].clone());
    events
        .filter(|event| event["verb"] == "delete" && event["objectRef"]["name"] == name)
        .collect()
}

async fn has_data(sim: &Simulation, uid: &str) -> bool {
    let request = pb::RangeRequest {
        key: "/registry/x".into(),
        ..Default::default()
    };
    let response = sim.tenant_store().range(&Access::tenant(uid), request).await;
    response.is_ok_and(|response| !response.kvs.is_empty())
}

/// Checks that a key space has data only while a tenant cluster or a record refers to it, that each store has its
/// object, and that no agent runs anything else. Returns the names of the retained tenant clusters.
async fn assert_no_orphans(sim: &Simulation, uids: &[String]) -> Vec<String> {
    let field = async |kind: KindName, pointer: &str| -> Vec<String> {
        let objects = list(sim, kind).await;
        objects
            .iter()
            .map(|object| object.pointer(pointer).unwrap().as_str().unwrap().to_owned())
            .collect()
    };
    let live = field(VIRTUAL_CLUSTER_INSTANCES, "/metadata/uid").await;
    let retained = field(DELETED_VIRTUAL_CLUSTERS, "/spec/uid").await;
    assert_eq!(field(TENANT_STORES, "/spec/tenant").await, live);
    assert_eq!(field(RETAINED_STORES, "/spec/tenant").await, retained);
    for uid in uids {
        assert_eq!(
            has_data(sim, uid).await,
            live.contains(uid) || retained.contains(uid),
            "{uid}"
        );
    }
    for intent in sim.agents.values().filter_map(|agent| agent.last_intent()) {
        assert!(intent.tenants.iter().all(|tenant| live.contains(&tenant.tenant)));
    }
    field(DELETED_VIRTUAL_CLUSTERS, "/spec/name").await
}

/// Restores a tenant cluster as the gateway would.
async fn restore(sim: &Simulation, (name, uid): (&str, &str), new_name: &str) {
    let source = tenant_ref(&record_name(name, uid));
    let target = tenant_ref(new_name);
    let (record, record_revision): (DeletedVirtualCluster, i64) =
        sim.get(DELETED_VIRTUAL_CLUSTERS, &source).await.unwrap();
    let (store, store_revision): (TenantStore, i64) = sim.get(RETAINED_STORES, &source).await.unwrap();
    let vci = restored(&record, new_name, sim.clock.wall()).unwrap();
    let ops = vec![
        Op::put(target.key(VIRTUAL_CLUSTER_INSTANCES), &vci, None).unwrap(),
        Op::put(target.key(TENANT_STORES), &store, None).unwrap(),
        Op::Delete {
            key: source.key(DELETED_VIRTUAL_CLUSTERS),
            expected: record_revision,
        },
        Op::Delete {
            key: source.key(RETAINED_STORES),
            expected: store_revision,
        },
    ];
    sim.objects.commit(ops).await.unwrap();
}

fn message(vci: &VirtualClusterInstance, kind: &str) -> String {
    let condition = vci.status.conditions.met(kind);
    condition.map(|c| c.message.clone()).unwrap_or_default()
}

const IDLE_TENANTS: [&str; 4] = ["recent", "idle", "held", "protected"];

/// Creates four tenants that are deleted after 48 hours of inactivity. Returns the time at which they became idle.
async fn create_idle_tenants(sim: &Simulation) -> Timestamp {
    for name in IDLE_TENANTS {
        running(sim, name, Some("us")).await;
    }
    let start = sim.clock.wall();
    for name in IDLE_TENANTS {
        let last_activity = if name == "recent" {
            start.plus(2 * MINUTE)
        } else {
            start
        };
        edit(sim, name, |vci| {
            vci.status.sleep.last_activity = Some(last_activity);
            vci.metadata
                .annotations
                .insert(ANNOTATION_DELETE_AFTER.into(), "172800".into());
            vci.metadata
                .annotations
                .insert(ANNOTATION_NON_DELETABLE.into(), (name == "protected").to_string());
            vci.metadata
                .finalizers
                .extend((name == "held").then(|| "example.com/keep".to_owned()));
        })
        .await;
    }
    start
}

#[tokio::test]
async fn unfinished_job_makes_the_inactivity_limit_start_again() {
    let sim = two_regions().await;
    running(&sim, "busy", None).await;
    edit(&sim, "busy", |vci| {
        vci.status.sleep.last_activity = Some(sim.clock.wall());
        vci.metadata
            .annotations
            .insert(ANNOTATION_DELETE_AFTER.into(), "172800".into());
    })
    .await;
    jump(&sim, 2 * DAY).await;
    // The Job starts after the final warning.
    sim.put_job("busy", false).await;
    jump(&sim, 61 * MINUTE).await;
    let vci = sim.vci("busy").await.unwrap();
    assert!(message(&vci, AUTO_DELETION_BLOCKED).contains("default/train"));

    sim.put_job("busy", true).await;
    jump(&sim, DAY).await;
    assert_eq!(sim.vci("busy").await.unwrap().status.deletion.scheduled_at, None);
    jump(&sim, DAY).await;
    jump(&sim, 61 * MINUTE).await;
    assert!(sim.vci("busy").await.is_none());
}

#[tokio::test]
async fn regional_tenant_is_not_found_idle_until_its_region_has_copied_everything() {
    let sim = two_regions().await;
    running(&sim, "idle", None).await;
    let delegation = Delegation::default();
    let report = async |incomplete: bool| {
        let name = delegation.group.to_string();
        let spec = RegistryHeartbeatSpec {
            region: "eu".to_owned(),
            synced_at: sim.clock.wall().plus(DAY),
            incomplete,
        };
        let heartbeat = RegistryHeartbeat::new(&REGISTRY_HEARTBEATS, "", &name, spec);
        let heartbeats = sim.objects.api::<RegistryHeartbeat>();
        let write = heartbeats.replacement(&name, &heartbeat).await.unwrap();
        sim.objects.commit(vec![write]).await.unwrap();

        sim.advance(2 * MINUTE).await;
        sim.vci("idle").await.unwrap().status.deletion.scheduled_at
    };

    jump(&sim, 3 * DAY).await;
    edit(&sim, "idle", |vci| {
        vci.status.store.delegation = Some(delegation);
        vci.metadata
            .annotations
            .insert(ANNOTATION_DELETE_AFTER.into(), "172800".into());
    })
    .await;

    assert_eq!(report(true).await, None);
    assert!(report(false).await.is_some());
}

#[tokio::test]
async fn tenant_is_deleted_once_it_has_been_idle_for_its_limit() {
    let sim = two_regions().await;
    let start = create_idle_tenants(&sim).await;
    let jump_to = async |minutes: u32| jump(&sim, start.plus(minutes * MINUTE).since(sim.clock.wall())).await;
    for (minutes, reason) in [(37 * 60, "AutoDeletionPending"), (46 * 60 + 5, "AutoDeletionImminent")] {
        jump_to(minutes).await;
        let warning = message(&sim.vci("idle").await.unwrap(), AUTO_DELETION_SCHEDULED);
        let deadline = Timestamp::plus(start, 2 * DAY + MINUTE / 2);
        assert!(warning.contains(&format!("will be deleted at {deadline}")), "{warning}");
        let events = list(&sim, EVENTS).await;
        assert!(
            events
                .iter()
                .any(|e| e["reason"] == reason && e["type"] == "Warning" && e["message"] == *warning)
        );
    }
    jump_to(48 * 60 + 1).await;

    assert_eq!(sim.vci("recent").await.unwrap().metadata.deletion_timestamp, None);
    assert!(sim.vci("idle").await.is_none());
    let held = sim.vci("held").await.unwrap();
    assert!(
        held.metadata.deletion_timestamp.is_some() && held.status.message.contains("example.com/keep"),
        "{held:?}"
    );
    let protected = sim.vci("protected").await.unwrap();
    assert!(
        message(&protected, AUTO_DELETION_BLOCKED).contains(ANNOTATION_NON_DELETABLE),
        "{protected:?}"
    );
    for (name, count) in IDLE_TENANTS.into_iter().zip([0, 1, 1, 0]) {
        let events = audited_deletions(&sim, name).await;
        assert_eq!(events.len(), count, "{name}: {events:?}");
        assert!(
            events
                .iter()
                .all(|event| event["annotations"]["hanse.dev/reason"].is_string())
        );
    }
    // Lifting the protection of a long idle tenant cluster leaves a notice period, and activity ends that.
    edit(&sim, "protected", |vci| {
        drop(vci.metadata.annotations.remove(ANNOTATION_NON_DELETABLE))
    })
    .await;
    jump(&sim, 30 * MINUTE).await;
    assert!(
        sim.vci("protected")
            .await
            .unwrap()
            .status
            .deletion
            .scheduled_at
            .is_some()
    );
    edit(&sim, "protected", |vci| {
        vci.status.sleep.last_activity = Some(sim.clock.wall())
    })
    .await;
    jump(&sim, 61 * MINUTE).await;
    let used = sim.vci("protected").await.unwrap();
    assert!(
        used.status.deletion.is_empty() && message(&used, AUTO_DELETION_SCHEDULED).is_empty(),
        "{used:?}"
    );
}

async fn space(sim: &Simulation, name: &str) -> Option<(VirtualClusterInstance, i64)> {
    sim.get(SPACE_INSTANCES, &tenant_ref(name)).await
}

async fn put_space(sim: &Simulation, space: &VirtualClusterInstance, expected: Option<i64>) {
    let put = Op::put(tenant_ref(space.name()).key(SPACE_INSTANCES), space, expected).unwrap();
    sim.objects.commit(vec![put]).await.unwrap();
}

#[tokio::test]
async fn idle_space_is_deleted_only_after_it_has_slept_for_the_undelete_period() {
    let sim = two_regions().await;
    for name in ["idle", "woken"] {
        let mut space = crate::testing::vci(name);
        space.kind = SPACE_INSTANCES.kind.to_owned();
        space.status.sleep.last_activity = Some(sim.clock.wall());
        let annotations = &mut space.metadata.annotations;
        annotations.insert(ANNOTATION_DELETE_AFTER.into(), "345600".into());
        put_space(&sim, &space, None).await;
    }

    jump(&sim, 4 * DAY).await;
    let (warned, _) = space(&sim, "idle").await.unwrap();
    assert!(message(&warned, AUTO_DELETION_SCHEDULED).contains("will be put to sleep at"));
    assert!(!warned.status.is_asleep());

    jump(&sim, 61 * MINUTE).await;
    let (mut woken, revision) = space(&sim, "woken").await.unwrap();
    assert!(message(&woken, AUTO_DELETION_SCHEDULED).contains("cannot be undone"));
    assert!(woken.status.is_asleep());
    wake(&mut woken, WakeCause::Request, Client::default(), sim.clock.wall());
    put_space(&sim, &woken, Some(revision)).await;

    jump_clock(&sim, DAY).await;
    assert!(audited_deletions(&sim, "idle").await.is_empty());

    jump(&sim, DAY).await;
    assert!(space(&sim, "idle").await.is_none());
    let deletions = audited_deletions(&sim, "idle").await;
    assert!(
        deletions
            .iter()
            .any(|event| event["annotations"]["hanse.dev/reason"].is_string())
    );

    let (woken, _) = space(&sim, "woken").await.unwrap();
    assert!(woken.status.deletion.is_empty() && message(&woken, AUTO_DELETION_SCHEDULED).is_empty());
}

#[tokio::test]
async fn restore_keeps_data_and_keys_under_a_higher_epoch_and_prefers_the_old_host() {
    let mut sim = two_regions().await;
    let uid = running(&sim, "demo", None).await;
    let before = sim.store("demo").await.unwrap().spec;
    assert_eq!(before.cluster, "eu");
    let other = running(&sim, "other", Some("eu")).await;
    for (name, new_name, host, epoch) in [("demo", "demo", "eu", 2), ("demo", "again", "us", 3)] {
        sim.delete_vci(name).await;
        sim.run_until_quiet().await;
        assert!(sim.vci(name).await.is_none());
        put(&sim, &uid, epoch - 1).await.unwrap_err();
        if host == "us" {
            sim.cluster_offline("eu");
            sim.advance(Duration::from_secs(12)).await;
        }
        restore(&sim, (name, &uid), new_name).await;
        sim.run_until_quiet().await;
        let vci = sim.vci(new_name).await.unwrap();
        let store = sim.store(new_name).await.unwrap().spec;
        assert_eq!(vci.status.phase, Phase::Ready, "{:#?}", vci.status);
        assert_eq!(
            (
                vci.spec.cluster_ref.cluster.as_str(),
                store.cluster.as_str(),
                store.epochs.current()
            ),
            (host, host, epoch)
        );
        assert!(store.sealed_pki == before.sealed_pki && has_data(&sim, &uid).await);
        put(&sim, &uid, epoch).await.unwrap();
    }
    jump(&sim, 2 * DAY).await;
    assert!(assert_no_orphans(&sim, &[uid, other]).await.is_empty());
}

#[tokio::test]
async fn retention_follows_the_projects_limits_and_expires() {
    let sim = two_regions().await;
    set_limit(&sim, "deleted-tenants-per-owner", "2").await;
    let mut uids = Vec::new();
    for name in ["a", "b", "c", "unretained"] {
        if name == "unretained" {
            set_limit(&sim, "undelete-seconds", "0").await;
        }
        uids.push(running(&sim, name, None).await);
        sim.delete_vci(name).await;
        sim.run_until_quiet().await;
    }
    jump(&sim, DAY - 10 * MINUTE).await;
    assert_eq!(assert_no_orphans(&sim, &uids).await, ["b", "c"]);
    jump(&sim, 10 * MINUTE).await;
    assert!(assert_no_orphans(&sim, &uids).await.is_empty());
    for (name, uid, reason) in [("a", &uids[0], "limit"), ("b", &uids[1], "expired")] {
        let events = audited_deletions(&sim, &record_name(name, uid)).await;
        let reasons: Vec<&Value> = events
            .iter()
            .map(|event| &event["annotations"]["hanse.dev/reason"])
            .collect();
        assert_eq!(reasons, [reason]);
    }
}

#[tokio::test]
async fn jump_of_the_clock_does_not_shorten_the_undelete_period() {
    let sim = two_regions().await;
    jump(&sim, 3 * DAY).await;
    let uids = [running(&sim, "demo", None).await];
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;

    jump_clock(&sim, 400 * DAY).await;
    jump(&sim, DAY - 10 * MINUTE).await;
    assert_eq!(assert_no_orphans(&sim, &uids).await, ["demo"]);

    jump(&sim, 10 * MINUTE).await;
    assert!(assert_no_orphans(&sim, &uids).await.is_empty());
}

#[tokio::test]
async fn deletion_and_purge_converge_when_the_coordinator_is_lost_after_any_write() {
    for writes in 0..8 {
        let mut sim = two_regions().await;
        let uids = [
            running(&sim, "asleep", Some("eu")).await,
            running(&sim, "awake", Some("eu")).await,
        ];
        edit(&sim, "asleep", |vci| {
            vci.metadata
                .annotations
                .insert("sleepmode.loft.sh/force".into(), "true".into());
            vci.status.sleep.sleeping_since = Some(sim.clock.wall());
        })
        .await;
        sim.run_until_quiet().await;
        sim.delete_vci("asleep").await;
        sim.delete_vci("awake").await;
        lose_coordinator_after(&mut sim, writes).await;
        assert_eq!(
            assert_no_orphans(&sim, &uids).await,
            ["asleep", "awake"],
            "after {writes} writes"
        );
        count_uptime(&sim, DAY).await;
        sim.clock.advance(DAY + MINUTE);
        lose_coordinator_after(&mut sim, writes).await;
        assert!(assert_no_orphans(&sim, &uids).await.is_empty(), "after {writes} writes");
    }
}

#[tokio::test]
async fn conditions_name_the_restore_that_a_tenant_cluster_waits_for() {
    let sim = two_regions().await;
    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Slow;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;

    for (command, is_waiting) in [("hanse backup restore FILE", true), ("", false)] {
        edit(&sim, "demo", |vci| {
            vci.status.store.restore_command = command.to_owned()
        })
        .await;
        sim.run_until_quiet().await;

        let status = sim.vci("demo").await.unwrap().status;
        let ready = status.conditions.unmet("Ready").unwrap();
        assert_eq!(ready.reason == "WaitingForRestore", is_waiting, "{ready:?}");
        assert!(ready.message.contains(command));
    }
}

#[tokio::test]
async fn deletion_during_creation_retains_only_what_has_run() {
    for writes in 0..5 {
        let mut sim = two_regions().await;
        sim.create_vci("demo", Some("eu")).await;
        sim.nodes["eu-1"].management.fail_after(writes);
        sim.advance(Duration::from_secs(2)).await;
        let has_run = !sim.vci("demo").await.unwrap().status.kubernetes_version.is_empty();
        sim.delete_vci("demo").await;
        sim.kill("eu");
        sim.run_until_quiet().await;
        assert!(sim.vci("demo").await.is_none(), "after {writes} writes");
        assert_eq!(
            assert_no_orphans(&sim, &[]).await.len(),
            usize::from(has_run),
            "after {writes} writes"
        );
    }
}

#[tokio::test]
async fn key_space_without_its_object_is_kept_until_it_is_restored() {
    let sim = two_regions().await;
    set_limit(&sim, "deleted-tenants", "0").await;
    let uid = running(&sim, "demo", None).await;
    edit(&sim, "demo", |vci| vci.metadata.finalizers.clear()).await;
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;
    jump(&sim, 30 * DAY).await;
    assert!(has_data(&sim, &uid).await);
    assert_eq!(list(&sim, DELETED_VIRTUAL_CLUSTERS).await[0]["spec"]["orphaned"], true);
    restore(&sim, ("demo", &uid), "found").await;
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("found").await.unwrap().status.phase, Phase::Ready);
    assert!(assert_no_orphans(&sim, &[uid]).await.is_empty());
}

#[tokio::test]
async fn undecodable_limits_neither_block_a_deletion_nor_lose_its_data() {
    let sim = two_regions().await;
    let uid = running(&sim, "demo", None).await;
    let key = ObjectRef::new(PLATFORM_NAMESPACE, hanse_api::access::limits::DEFAULTS_NAME).key(CONFIG_MAPS);
    let put = Op::put(key, &serde_json::json!({ "data": 1 }), None).unwrap();
    sim.objects.commit(vec![put]).await.unwrap();
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;
    assert!(sim.vci("demo").await.is_none() && has_data(&sim, &uid).await);
    assert_eq!(list(&sim, DELETED_VIRTUAL_CLUSTERS).await[0]["spec"]["orphaned"], true);
}

#[tokio::test]
async fn all_tenants_of_a_deleted_project_are_kept_until_the_project_expires() {
    let sim = two_regions().await;
    set_limit(&sim, "deleted-tenants", "1").await;
    let uids = [running(&sim, "a", None).await, running(&sim, "b", None).await];
    let name = ObjectRef::cluster_scoped("default");
    let (mut project, expected): (Project, i64) = sim.get(PROJECTS, &name).await.unwrap();
    project.metadata.deletion_timestamp = Some(sim.clock.wall());
    let mut record =
        hanse_api::tenants::deletion::project::record(&serde_json::json!(project), sim.clock.wall(), 3 * DAY);
    record.spec.expires_uptime_seconds = 3 * DAY.as_secs();
    let ops = vec![
        Op::Delete {
            key: name.key(PROJECTS),
            expected,
        },
        Op::put(name.key(DELETED_PROJECTS), &record, None).unwrap(),
    ];
    sim.objects.commit(ops).await.unwrap();
    sim.delete_vci("a").await;
    sim.delete_vci("b").await;
    sim.run_until_quiet().await;
    let is_purging = async || list(&sim, DELETED_PROJECTS).await[0]["metadata"]["deletionTimestamp"].is_string();
    jump_clock(&sim, 400 * DAY).await;
    jump(&sim, 2 * DAY).await;
    assert_eq!(assert_no_orphans(&sim, &uids).await, ["a", "b"]);
    assert!(!is_purging().await);
    jump(&sim, DAY).await;
    assert!(is_purging().await);
}

#[tokio::test]
async fn host_keeps_the_release_of_a_deleted_vcluster_until_it_is_purged() {
    let sim = two_regions().await;
    for agent in sim.agents.values() {
        *agent.behaviour.lock() = AgentBehaviour::Helm;
    }
    jump(&sim, Duration::ZERO).await;
    let uid = running(&sim, "demo", None).await;
    let release = || {
        let mut listed = sim.agents["eu"].last_intent().unwrap().tenants.into_iter();
        listed
            .find(|tenant| tenant.tenant == uid)?
            .helm
            .map(|release| (release.namespace, release.sleeping))
    };
    let (namespace, _) = release().unwrap();
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;
    assert_eq!(release(), Some((namespace.clone(), true)));
    running(&sim, "demo", Some("us")).await;
    assert_ne!(sim.vci("demo").await.unwrap().status.helm.unwrap().namespace, namespace);

    let host = ObjectRef::cluster_scoped("eu").key(hanse_api::kinds::CLUSTERS);
    sim.edit(host.clone(), |cluster| cluster["spec"]["unusable"] = true.into())
        .await;
    sim.run_until_quiet().await;
    restore(&sim, ("demo", &uid), "again").await;
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("again").await.unwrap().status.reason, "HasVolumes");
    sim.edit(host, |cluster| cluster["spec"]["unusable"] = false.into())
        .await;
    sim.run_until_quiet().await;
    assert_eq!(release(), Some((namespace.clone(), false)));

    // The release also outlives the loss of its object.
    edit(&sim, "again", |vci| vci.metadata.finalizers.clear()).await;
    sim.delete_vci("again").await;
    sim.run_until_quiet().await;
    restore(&sim, ("again", &uid), "found").await;
    sim.run_until_quiet().await;
    assert_eq!(release(), Some((namespace, false)));

    sim.delete_vci("found").await;
    sim.run_until_quiet().await;
    jump(&sim, DAY).await;
    assert_eq!(release(), None);
}

/// Lets the server of eu make `writes` more writes, and then restarts it.
async fn lose_coordinator_after(sim: &mut Simulation, writes: u64) {
    sim.nodes["eu-1"].management.fail_after(writes);
    sim.advance(Duration::from_secs(3)).await;
    sim.kill("eu");
    sim.run_until_quiet().await;
    sim.start("eu").await;
    sim.advance(Duration::from_secs(10)).await;
    sim.run_until_quiet().await;
}
