//! Tests of failovers, moves and drains with all controllers, in the simulation.

use std::time::Duration;

use hanse_api::access::limits::CLUSTER_TENANTS;
use hanse_api::fleet::intent::TenantReport;
use hanse_api::fleet::placement_status::STARTUP_QUEUE_MESSAGE;
use hanse_api::fleet::{HostChangeReason, HostFence};
use hanse_api::kinds::{CLUSTERS, EVENTS, PLACEMENT_POLICIES, REGIONS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::loss::Loss;
use hanse_api::tenants::{Phase, VciStatus, sleep};
use hanse_api::{Condition, Conditions};
use hanse_base::clock::Clock;
use hanse_controller::{ObjectRef, Scope};
use hanse_state::StoreError;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

use super::decision::{MAX_STARTS_PER_HOST, count_starts, is_upgrading};
use super::refusal;
use crate::simulation_tests::{put, put_key};
use crate::tenants::conditions::CONFIGURATION_APPLIED;
use crate::tenants::upgrades::UPGRADING;
use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::{Fixture, START, tenant_ref, vci};
use hanse_fakes::LinkState;

/// Returns three regions with a ready tenant cluster `demo` in `region`, and its UID. `ap-1` has the fleet lease.
pub(super) async fn tenant_in(region: &str) -> (Simulation, String) {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some(region)).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.lease(&Scope::Fleet).await.0, "ap-1");
    let uid = sim.vci("demo").await.unwrap().metadata.uid;
    (sim, uid)
}

pub(super) async fn advance(sim: &Simulation, seconds: u64) {
    sim.advance(Duration::from_secs(seconds)).await;
}

pub(super) async fn status(sim: &Simulation) -> VciStatus {
    sim.vci("demo").await.unwrap().status
}

/// Returns the host and the epoch of `demo`, after checking that its status agrees with its `TenantStore`.
async fn host(sim: &Simulation) -> String {
    let store = sim.store("demo").await.unwrap().spec;
    let placement = status(sim).await.placement;
    assert_eq!(
        (&store.cluster, store.epochs.current()),
        (&placement.cluster, placement.epoch)
    );
    format!("{} {}", store.cluster, store.epochs.current())
}

pub(super) async fn refusal_reason(sim: &Simulation) -> String {
    refusal(&status(sim).await)
        .map(|c| c.reason.clone())
        .unwrap_or_default()
}

pub(super) async fn edit_tenant(sim: &Simulation, change: impl FnOnce(&mut Value)) {
    sim.edit(tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES), change)
        .await;
}

pub(super) async fn request_move(sim: &Simulation, to: &str) {
    edit_tenant(sim, |vci| vci["status"]["placement"]["requestedCluster"] = to.into()).await;
}

pub(super) async fn set_capacity(sim: &Simulation, cluster: &str, capacity: usize) {
    sim.edit(ObjectRef::cluster_scoped(cluster).key(CLUSTERS), |cluster| {
        cluster["spec"]["limits"][CLUSTER_TENANTS.name] = capacity.to_string().into();
    })
    .await;
}

pub(super) async fn set_drain(sim: &Simulation, region: &str, drain: bool) {
    let key = ObjectRef::cluster_scoped(region).key(REGIONS);
    sim.edit(key, |region| region["spec"]["drain"] = drain.into()).await;
}

fn tenants_on(sim: &Simulation, cluster: &str) -> usize {
    sim.nodes["eu-1"]
        .regions
        .cache()
        .read(|cache| cache.tenants_on(cluster))
}

#[tokio::test]
async fn tenant_of_a_lost_region_restarts_elsewhere_and_its_old_host_is_fenced() {
    // The lost region also has the fleet lease, whose takeover must not add to the wait.
    let (mut sim, uid) = tenant_in("ap").await;
    let agent = sim.agents["ap"].clone();
    let pki = sim.store("demo").await.unwrap().spec.sealed_pki;
    sim.kill("ap");
    sim.cluster_offline("ap");
    advance(&sim, 9).await;
    assert_eq!(host(&sim).await, "ap 1");
    advance(&sim, 3).await;
    assert_eq!(host(&sim).await, "eu 2");
    sim.run_until_quiet().await;
    let status = status(&sim).await;
    let change = &status.placement.history[0];
    assert_eq!((status.phase, status.placement.region.as_str()), (Phase::Ready, "eu"));
    assert_eq!(
        (change.reason, change.from.as_str()),
        (HostChangeReason::Failover, "ap")
    );
    assert!(change.lost_at.is_some() && change.lost_at < change.moved_at && change.moved_at <= change.ready_at);
    assert!(matches!(put(&sim, &uid, 1).await, Err(StoreError::Fenced { .. })));
    put(&sim, &uid, 2).await.unwrap();
    assert_eq!(sim.store("demo").await.unwrap().spec.sealed_pki, pki);
    let event = ObjectKey::new(&EVENTS, "p-default", "demo.failedover");
    assert!(sim.objects.get(&event).await.unwrap().is_some());

    sim.agents.insert("ap".into(), agent);
    sim.cluster_online("ap");
    sim.run_until_quiet().await;
    assert_eq!(sim.agents["ap"].last_intent().unwrap().tenants, []);
    assert_eq!(host(&sim).await, "eu 2");
    request_move(&sim, "ap").await;
    sim.run_until_quiet().await;
    assert_eq!(host(&sim).await, "ap 3");
    assert_eq!(sim.agents["ap"].last_intent().unwrap().tenants[0].epoch, 3);
}

#[tokio::test]
async fn silent_agent_is_lost_only_if_its_coordinator_and_the_fleet_agree() {
    let (mut sim, _) = tenant_in("us").await;
    for server in ["ap-1", "us-1"] {
        sim.nodes[server].hub.silence("us");
        advance(&sim, 30).await;
        assert_eq!(host(&sim).await, "us 1", "only {server} has lost the agent");
        sim.cluster_online("us");
        sim.run_until_quiet().await;
    }
    for node in sim.nodes.values() {
        node.hub.silence("us");
    }
    advance(&sim, 9).await;
    assert_eq!(host(&sim).await, "us 1");
    advance(&sim, 3).await;
    assert_eq!(host(&sim).await, "ap 2");
}

#[tokio::test]
async fn nothing_moves_while_most_agents_are_lost_and_the_wait_restarts_afterwards() {
    let (mut sim, _) = tenant_in("us").await;
    let eu = sim.agents["eu"].clone();
    sim.cluster_offline("us");
    sim.cluster_offline("eu");
    advance(&sim, 30).await;
    assert_eq!(host(&sim).await, "us 1");
    assert_eq!(refusal_reason(&sim).await, "FailoverSuspended");
    sim.agents.insert("eu".into(), eu);
    sim.cluster_online("eu");
    advance(&sim, 9).await;
    assert_eq!(host(&sim).await, "us 1");
    advance(&sim, 3).await;
    assert_eq!(host(&sim).await, "ap 2");
}

#[tokio::test]
async fn restarted_servers_give_agents_time_to_start() {
    let (mut sim, _) = tenant_in("us").await;
    for region in ["ap", "eu", "us"] {
        sim.kill(region);
    }
    sim.cluster_offline("us");
    for region in ["ap", "eu", "us"] {
        sim.start(region).await;
    }
    advance(&sim, 25).await;
    assert_eq!(host(&sim).await, "us 1");
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "ap 2");
}

#[tokio::test]
async fn policy_sets_the_wait_and_the_target() {
    let (mut sim, _) = tenant_in("us").await;
    let policy = json!({ "preferredRegions": ["eu"], "failover": { "afterSeconds": 5 } });
    sim.set_project_policy(policy).await;
    sim.cluster_offline("us");
    advance(&sim, 7).await;
    assert_eq!(host(&sim).await, "eu 2");
    sim.create_vci("new", None).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.store("new").await.unwrap().spec.cluster, "eu");
}

#[tokio::test]
async fn tenant_stays_if_its_policy_forbids_the_move_or_is_missing() {
    for (policy, own_policy, reason) in [
        (json!({ "failover": { "enabled": false } }), "", ""),
        (json!({ "allowedRegions": ["us"] }), "", "FailoverBlocked"),
        (json!({}), "missing", "InvalidPlacementPolicy"),
    ] {
        let (mut sim, _) = tenant_in("us").await;
        sim.set_project_policy(policy).await;
        edit_tenant(&sim, |vci| vci["spec"]["placementPolicy"] = own_policy.into()).await;
        sim.cluster_offline("us");
        advance(&sim, 15).await;
        assert_eq!(host(&sim).await, "us 1");
        assert_eq!(refusal_reason(&sim).await, reason);
        sim.cluster_online("us");
        sim.run_until_quiet().await;
        assert_eq!(refusal_reason(&sim).await, "");
    }
}

#[tokio::test]
async fn residency_moves_a_tenant_despite_its_policy_and_limits_failover() {
    let (mut sim, _) = tenant_in("us").await;
    sim.set_project_policy(json!({ "allowedRegions": ["us"] })).await;
    let key = ObjectRef::cluster_scoped("default").key(hanse_api::kinds::PROJECTS);
    let bind = |project: &mut Value| project["spec"]["residency"] = json!({ "regions": ["eu"] });
    sim.edit(key, bind).await;
    advance(&sim, 5).await;
    assert_eq!(host(&sim).await, "eu 2");
    sim.cluster_offline("eu");
    advance(&sim, 15).await;
    assert_eq!(refusal_reason(&sim).await, "FailoverBlocked");
}

#[tokio::test]
async fn mass_moves_respect_capacity_and_only_planned_ones_are_paced() {
    for is_planned in [true, false] {
        let (mut sim, _) = tenant_in("us").await;
        for n in 0..MAX_STARTS_PER_HOST + 3 {
            sim.create_vci(&format!("t{n}"), Some("us")).await;
        }
        set_capacity(&sim, "ap", 1).await;
        set_capacity(&sim, "eu", MAX_STARTS_PER_HOST + 2).await;
        sim.run_until_quiet().await;
        *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Slow;
        match is_planned {
            true => set_drain(&sim, "us", true).await,
            false => sim.cluster_offline("us"),
        }
        advance(&sim, 20).await;
        let early = if is_planned { 0 } else { 2 };
        let starting = sim.agents["eu"].last_intent().unwrap().tenants;
        assert_eq!(starting.len(), MAX_STARTS_PER_HOST + early);
        // In a drain, they stay until their standbys are ready.
        let left = if is_planned { MAX_STARTS_PER_HOST + 3 } else { 1 };
        assert_eq!(["ap", "us"].map(|c| tenants_on(&sim, c)), [1, left]);
        let plans = || {
            let all = sim.status();
            all.iter()
                .find(|(_, s)| s.controller == "failover")
                .unwrap()
                .1
                .stats
                .plans
        };
        let before = plans();
        advance(&sim, 10).await;
        assert_eq!(plans(), before, "delayed moves do not poll");
        *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Normal;
        advance(&sim, 10).await;
        assert_eq!(
            ["ap", "eu", "us"].map(|c| tenants_on(&sim, c)),
            [1, MAX_STARTS_PER_HOST + 2, 1]
        );
        let moved = sim.agents["eu"].last_intent().unwrap().tenants.remove(0);
        sim.delete_vci(&moved.name).await;
        advance(&sim, 10).await;
        assert_eq!(tenants_on(&sim, "us"), 0, "free capacity releases the blocked move");
    }
}

#[tokio::test]
async fn assignments_overlap_and_share_the_capacity() {
    let (mut sim, _) = tenant_in("us").await;
    sim.create_vci("second", Some("us")).await;
    set_capacity(&sim, "ap", 0).await;
    set_capacity(&sim, "eu", 5).await;
    sim.run_until_quiet().await;
    sim.nodes["ap-1"].tenants.set(LinkState::Paused);
    sim.cluster_offline("us");
    advance(&sim, 12).await;
    for n in 0..5 {
        sim.create_vci(&format!("t{n}"), None).await;
    }
    advance(&sim, 2).await;
    let all = sim.status();
    let running = |name| all.iter().find(|(_, s)| s.controller == name).unwrap().1.stats.running;
    assert_eq!(["failover", "placement"].map(running), [2, 3]);
    assert_eq!(tenants_on(&sim, "eu"), 0, "the fence comes first");
    // One conflict holds up no other tenant.
    sim.delete_vci("second").await;
    sim.nodes["ap-1"].tenants.set(LinkState::Open);
    sim.run_until_quiet().await;
    assert_eq!((host(&sim).await.as_str(), tenants_on(&sim, "eu")), ("eu 2", 5));
}

#[test]
fn one_project_cannot_hold_back_the_moves_of_another() {
    for (starts, own, must_wait) in [
        ("a a a a", "a", true),
        ("a a a a", "b", false),
        ("a a a a b", "b", false),
        ("a a a a b b", "b", true),
        ("a b c d", "e", true),
    ] {
        let count = count_starts(starts.split(' '), own);
        assert_eq!(count >= MAX_STARTS_PER_HOST, must_wait, "{own} after {starts}");
    }
}

#[test]
fn endless_upgrade_does_not_delay_a_move_for_ever() {
    let mut status = VciStatus::default();
    for (seconds, expected) in [(0, true), (599, true), (600, false)] {
        let now = START.plus(Duration::from_secs(seconds));
        let observed = Condition::no(CONFIGURATION_APPLIED, UPGRADING, seconds.to_string());
        status.conditions.set(observed, 1, now);
        assert_eq!(is_upgrading(&status, now), expected, "after {seconds} s");
    }
}

#[tokio::test]
async fn sleeping_tenant_leaves_a_lost_host_when_it_wakes_and_a_deleted_one_stays() {
    let (mut sim, _) = tenant_in("us").await;
    for name in ["deleted", "unwanted", "drained"] {
        sim.create_vci(name, Some("us")).await;
    }
    sim.run_until_quiet().await;
    for name in ["demo", "unwanted", "drained"] {
        let key = tenant_ref(name).key(VIRTUAL_CLUSTER_INSTANCES);
        sim.edit(key, |vci| vci["status"]["sleep"]["sleepingSince"] = json!(START))
            .await;
    }
    sim.run_until_quiet().await;
    sim.cluster_offline("us");
    sim.delete_vci("deleted").await;
    advance(&sim, 30).await;
    assert_eq!((tenants_on(&sim, "us"), status(&sim).await.phase), (4, Phase::Sleeping));

    sim.nodes["ap-1"].tenants.set(LinkState::Paused);
    // Most agents are now lost, which does not hold up a wake.
    sim.cluster_offline("eu");
    advance(&sim, 1).await;
    let mut woken = sim.vci("demo").await.unwrap();
    sleep::wake(
        &mut woken,
        sleep::WakeCause::Request,
        sleep::Client::default(),
        sim.clock.wall(),
    );
    edit_tenant(&sim, |vci| *vci = json!(woken)).await;
    advance(&sim, 2).await;
    assert_eq!(status(&sim).await.reason, woken.status.reason, "requests keep waiting");
    sim.nodes["ap-1"].tenants.set(LinkState::Open);
    sim.delete_vci("unwanted").await;
    sim.run_until_quiet().await;
    assert_eq!(
        (host(&sim).await.as_str(), status(&sim).await.phase),
        ("ap 2", Phase::Ready)
    );
    assert!(sim.vci("unwanted").await.is_none());
    let moved = status(&sim).await;
    let woken_at = moved.sleep.last_wake.as_ref().map(|wake| wake.time);
    assert_eq!(moved.placement.history[0].lost_at, woken_at, "sleep is not downtime");

    sim.cluster_online("eu");
    sim.run_until_quiet().await;
    set_drain(&sim, "us", true).await;
    advance(&sim, 10).await;
    assert!(sim.vci("drained").await.unwrap().status.placement.history[0].asleep);
    assert_eq!(sim.agents["eu"].last_intent().unwrap().tenants, []);
    assert_eq!(sim.store("deleted").await.unwrap().spec.cluster, "us");
}

#[tokio::test]
async fn restarted_tenant_is_ready_only_when_its_new_host_says_so() {
    // The last report of the lost host says that it is ready.
    let (mut sim, _) = tenant_in("us").await;
    sim.cluster_offline("us");
    advance(&sim, 2).await;
    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Slow;
    request_move(&sim, "eu").await;
    sim.run_until_quiet().await;
    let moving = status(&sim).await;
    assert_eq!(host(&sim).await, "eu 2");
    assert_eq!(
        (moving.phase, moving.placement.history[0].ready_at),
        (Phase::Pending, None)
    );
    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Normal;
    sim.run_until_quiet().await;
    assert!(status(&sim).await.placement.history[0].ready_at.is_some());

    request_move(&sim, "nowhere").await;
    sim.run_until_quiet().await;
    let rejected = status(&sim).await;
    assert_eq!(refusal_reason(&sim).await, "MoveRejected");
    assert_eq!(
        (rejected.phase, rejected.placement.requested_cluster.as_str()),
        (Phase::Ready, "")
    );
}

#[tokio::test]
async fn drain_moves_tenants_and_keeps_new_ones_away() {
    let (sim, _) = tenant_in("us").await;
    set_drain(&sim, "us", true).await;
    sim.create_vci("new", Some("us")).await;
    sim.run_until_quiet().await;
    let drained = status(&sim).await;
    assert_eq!(host(&sim).await, "ap 2");
    assert_eq!(
        (drained.phase, drained.placement.history[0].reason),
        (Phase::Ready, HostChangeReason::Drain)
    );
    let new = sim.vci("new").await.unwrap();
    assert_eq!(new.spec.settings.region.as_deref(), Some("us"));
    assert!(new.status.message.contains("its region is drained"), "{:?}", new.status);
    set_drain(&sim, "us", false).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.store("new").await.unwrap().spec.cluster, "us");
    assert_eq!(host(&sim).await, "ap 2");
}

#[tokio::test]
async fn abandoned_move_gives_the_new_epoch_to_the_same_host() {
    let (sim, uid) = tenant_in("us").await;
    sim.tenant_store().set_fence(&uid, HostFence::at(2)).await.unwrap();
    sim.edit(tenant_ref("demo").key(TENANT_STORES), |store| {
        store["spec"]["announcedEpoch"] = 2.into();
    })
    .await;
    sim.run_until_quiet().await;
    assert_eq!(host(&sim).await, "us 2");
    assert_eq!(status(&sim).await.phase, Phase::Ready);
    assert_eq!(sim.agents["us"].last_intent().unwrap().tenants[0].epoch, 2);
}

#[tokio::test]
async fn restart_is_completed_if_its_server_dies_after_the_fence() {
    let (mut sim, uid) = tenant_in("us").await;
    set_agents(&sim, &["us"], AgentBehaviour::Slow);
    sim.run_until_quiet().await;
    sim.nodes["ap-1"].management.fail_after(1);
    request_move(&sim, "eu").await;
    advance(&sim, 2).await;
    assert_eq!(host(&sim).await, "us 1");
    put(&sim, &uid, 1).await.unwrap_err();
    sim.kill("ap");
    sim.run_until_quiet().await;
    assert_eq!(host(&sim).await, "eu 2");
    assert_eq!(status(&sim).await.phase, Phase::Ready);
}

#[tokio::test]
async fn volume_claims_keep_a_release_on_its_host_unless_the_policy_discards_them() {
    let (mut sim, uid) = tenant_in("ap").await;
    edit_tenant(&sim, |vci| vci["status"]["helm"] = json!({ "release": "demo" })).await;
    set_drain(&sim, "ap", true).await;
    advance(&sim, 20).await;
    assert_eq!(host(&sim).await, "eu 2");

    put_key(&sim, &uid, 2, "/registry/persistentvolumeclaims/default/data")
        .await
        .unwrap();
    set_drain(&sim, "ap", false).await;
    set_drain(&sim, "eu", true).await;
    advance(&sim, 20).await;
    assert_eq!(refusal_reason(&sim).await, "HasVolumes");
    set_drain(&sim, "eu", false).await;
    sim.cluster_offline("eu");
    advance(&sim, 70).await;
    assert_eq!(refusal_reason(&sim).await, "HasVolumes");
    put(&sim, &uid, 2).await.unwrap();

    let policy = json!({ "metadata": { "name": "stateless" }, "spec": { "discardVolumes": true } });
    let key = ObjectKey::new(&PLACEMENT_POLICIES, "", "stateless");
    let value = policy.to_string().into();
    sim.objects.commit(vec![Op::Create { key, value }]).await.unwrap();
    edit_tenant(&sim, |vci| vci["spec"]["placementPolicy"] = "stateless".into()).await;
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "ap 3");

    let key = ObjectRef::cluster_scoped("default").key(hanse_api::kinds::PROJECTS);
    let bind = |project: &mut Value| project["spec"]["residency"] = json!({ "regions": ["us"] });
    sim.edit(key, bind).await;
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "ap 3");
    assert_eq!(refusal_reason(&sim).await, "HasVolumes");
}

#[tokio::test]
async fn only_a_confirmed_move_interrupts_the_job_of_a_release() {
    let (sim, _) = tenant_in("ap").await;
    edit_tenant(&sim, |vci| vci["status"]["helm"] = json!({ "release": "demo" })).await;
    sim.put_job("demo", false).await;
    advance(&sim, 5).await;
    request_move(&sim, "eu").await;
    advance(&sim, 5).await;
    assert_eq!(refusal_reason(&sim).await, "MoveRejected");
    set_drain(&sim, "ap", true).await;
    advance(&sim, 10).await;
    assert_eq!(refusal_reason(&sim).await, "WorkInProgress");

    let job = Loss {
        jobs: vec!["default/train".to_owned()],
        ..Loss::default()
    };
    request_confirmed_move(&sim, "eu", &job).await;
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "eu 2");
    assert_eq!(status(&sim).await.placement.confirmed_loss, "");
}

#[tokio::test]
async fn confirmation_of_a_move_does_not_cover_a_later_volume() {
    let (sim, _) = tenant_in("ap").await;
    edit_tenant(&sim, |vci| vci["status"]["helm"] = json!({ "release": "demo" })).await;
    sim.put_in_tenant("demo", "/registry/persistentvolumeclaims/default/a", b"")
        .await;
    sim.put_in_tenant("demo", "/registry/persistentvolumeclaims/default/b", b"")
        .await;
    let volumes = |names: &[&str]| Loss {
        volumes: names.iter().map(|name| format!("default/{name}")).collect(),
        ..Loss::default()
    };

    request_confirmed_move(&sim, "eu", &volumes(&["a"])).await;
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "ap 1");
    assert_eq!(refusal_reason(&sim).await, "MoveRejected");

    request_confirmed_move(&sim, "eu", &volumes(&["a", "b"])).await;
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "eu 2");
}

async fn request_confirmed_move(sim: &Simulation, cluster: &str, confirmed: &Loss) {
    edit_tenant(sim, |vci| {
        vci["status"]["placement"]["requestedCluster"] = cluster.into();
        vci["status"]["placement"]["confirmedLoss"] = confirmed.fingerprint().into();
    })
    .await;
}

#[tokio::test]
async fn connected_agent_without_a_leader_to_report_changes_nothing() {
    let (mut sim, _) = tenant_in("us").await;
    let before = (status(&sim).await, sim.cluster("us").await.status);
    let agent = sim.agents.remove("us").unwrap();
    advance(&sim, 30).await;
    sim.agents.insert("us".into(), agent);
    advance(&sim, 5).await;
    assert_eq!((status(&sim).await, sim.cluster("us").await.status), before);
}

pub(super) fn set_agents(sim: &Simulation, clusters: &[&str], behaviour: AgentBehaviour) {
    for cluster in clusters {
        *sim.agents[*cluster].behaviour.lock() = behaviour;
    }
}

#[tokio::test]
async fn tenant_that_fails_everywhere_stops_moving_and_recovers() {
    let (mut sim, _) = tenant_in("us").await;
    set_agents(&sim, &["ap", "eu", "us"], AgentBehaviour::Failing);
    advance(&sim, 55).await;
    assert_eq!(host(&sim).await, "us 1");
    advance(&sim, 10).await;
    assert_eq!(host(&sim).await, "ap 2");
    sim.kill("ap");
    advance(&sim, 150).await;
    assert_eq!(host(&sim).await, "eu 3");
    assert_eq!(refusal_reason(&sim).await, "FailoverStopped");

    set_agents(&sim, &["us"], AgentBehaviour::Normal);
    request_move(&sim, "us").await;
    sim.run_until_quiet().await;
    assert_eq!(status(&sim).await.phase, Phase::Ready);
    assert_eq!(refusal_reason(&sim).await, "");
}

#[tokio::test]
async fn tenant_that_never_starts_does_not_tour_all_hosts() {
    let mut sim = Simulation::three_regions().await;
    for region in ["xa", "xb"] {
        sim.start(region).await;
        sim.cluster_online(region);
    }
    set_agents(&sim, &["ap", "eu", "us", "xa", "xb"], AgentBehaviour::Failing);
    sim.create_vci("demo", Some("us")).await;
    advance(&sim, 270).await;
    assert_eq!(host(&sim).await, "xa 4");
    assert_eq!(refusal_reason(&sim).await, "FailoverStopped");
    set_agents(&sim, &["xa"], AgentBehaviour::Normal);
    sim.run_until_quiet().await;
    assert_eq!(refusal_reason(&sim).await, "");
}

#[tokio::test]
async fn tenant_that_fails_does_not_hold_up_a_drain() {
    let (sim, _) = tenant_in("us").await;
    set_agents(&sim, &["us"], AgentBehaviour::Failing);
    sim.run_until_quiet().await;
    set_drain(&sim, "us", true).await;
    sim.run_until_quiet().await;
    assert_eq!(host(&sim).await, "ap 2");
    assert!(!status(&sim).await.placement.history[0].promoted);
}

#[tokio::test]
async fn tenant_leaves_a_lost_host_on_request_if_failover_is_off() {
    let (mut sim, _) = tenant_in("us").await;
    sim.disable_failover().await;
    sim.cluster_offline("us");
    advance(&sim, 15).await;
    assert_eq!(host(&sim).await, "us 1");

    request_move(&sim, "eu").await;
    advance(&sim, 5).await;
    assert_eq!(host(&sim).await, "eu 2");
    assert_eq!(status(&sim).await.phase, Phase::Ready);
}

#[tokio::test]
async fn outage_of_the_tenant_store_moves_nothing_and_restarts_the_wait() {
    for link in [LinkState::Partitioned, LinkState::Paused] {
        let (sim, _) = tenant_in("us").await;
        sim.nodes["ap-1"].tenants.set(link);
        set_agents(&sim, &["us"], AgentBehaviour::Failing);
        advance(&sim, 70).await;
        sim.nodes["ap-1"].tenants.set(LinkState::Open);
        advance(&sim, 50).await;
        assert_eq!(host(&sim).await, "us 1");
        advance(&sim, 15).await;
        assert_eq!(host(&sim).await, "ap 2");
    }
}

#[tokio::test]
async fn failing_tenant_stays_for_its_policy_its_volumes_and_its_jobs() {
    for reason in ["", "FailoverBlocked", "HasVolumes", "WorkInProgress"] {
        let (sim, uid) = tenant_in("us").await;
        match reason {
            "" => sim.disable_failover().await,
            "FailoverBlocked" => sim.set_project_policy(json!({ "allowedRegions": ["us"] })).await,
            _ => edit_tenant(&sim, |vci| vci["status"]["helm"] = json!({ "release": "demo" })).await,
        }
        sim.put_job("demo", false).await;
        if reason == "HasVolumes" {
            put_key(&sim, &uid, 1, "/registry/persistentvolumeclaims/a/b")
                .await
                .unwrap();
        }
        set_agents(&sim, &["us"], AgentBehaviour::Failing);
        advance(&sim, if status(&sim).await.helm.is_some() { 310 } else { 70 }).await;
        assert_eq!(host(&sim).await, "us 1");
        assert_eq!(refusal_reason(&sim).await, reason);
    }
}

#[test]
fn waiting_for_a_turn_or_a_download_is_not_a_failure() {
    for (report, download, is_failing) in [
        (
            json!({"state": "Ready", "failedConfig": {}, "crashing": true}),
            "NotNeeded",
            false,
        ),
        (json!({"message": STARTUP_QUEUE_MESSAGE}), "NotNeeded", false),
        (json!({}), "Downloading", false),
        (json!({}), "DownloadFailed", true),
        (json!({"state": "Unhealthy"}), "Downloading", true),
        (Value::Null, "NotNeeded", true),
    ] {
        let mut fixture = Fixture::new();
        let mut demo = vci("demo");
        demo.status.kubernetes_version = "v1.36.3".into();
        fixture.cluster_with("eu", "eu", |_, status| {
            let downloads = json!([{"version": "1.36.3", "state": download}]);
            (status.online, status.kubernetes_downloads) = (true, serde_json::from_value(downloads).unwrap());
        });
        fixture.tenant(&demo).store("demo", "eu").intent("eu", &["demo"]);
        let store = &fixture.cache.stores.get(&tenant_ref("demo")).unwrap().object.spec;
        let report: Option<TenantReport> = serde_json::from_value(report).unwrap();
        crate::placement::status::observe(&fixture.cache, store, report.as_ref(), START, &mut demo.status);
        assert_eq!(
            demo.status.placement.failing_since.is_some(),
            is_failing,
            "{report:?} {download}"
        );
        demo.status.helm = serde_json::from_value(json!({})).unwrap();
        let mut report = report.unwrap_or_default();
        report.crashing = true;
        crate::placement::status::observe(&fixture.cache, store, Some(&report), START, &mut demo.status);
        assert_eq!(
            demo.status.placement.failing_since, None,
            "a vCluster that crashes stays"
        );
    }
}

/// Returns a simulation in which `demo` has failed over from us to ap, and would return after 20 s.
async fn displaced(is_enabled: bool) -> (Simulation, String) {
    let (mut sim, uid) = tenant_in("us").await;
    let policy = json!({ "failback": { "enabled": is_enabled, "afterSeconds": 20 }, "discardVolumes": true });
    sim.set_project_policy(policy).await;
    sim.cluster_offline("us");
    advance(&sim, 15).await;
    assert_eq!(status(&sim).await.placement.displaced_from, "us");
    (sim, uid)
}

#[tokio::test]
async fn tenant_returns_once_its_region_has_been_healthy_without_a_break() {
    let (mut sim, uid) = displaced(true).await;
    for _ in 0..2 {
        sim.cluster_offline("us");
        advance(&sim, 1).await;
        sim.cluster_online("us");
        advance(&sim, 18).await;
        assert_eq!(host(&sim).await, "ap 2");
    }
    advance(&sim, 5).await;
    let placement = status(&sim).await.placement;
    assert_eq!(host(&sim).await, "us 3");
    assert!(placement.history[1].failback && placement.displaced_from.is_empty());
    put(&sim, &uid, 2).await.unwrap_err();

    // A requested move replaces the region to return to, for more changes than the history holds.
    request_move(&sim, "eu").await;
    sim.run_until_quiet().await;
    for (epoch, (drain, cluster)) in (5..).zip([(true, "ap"), (false, "eu")].repeat(6)) {
        set_drain(&sim, "eu", drain).await;
        advance(&sim, if drain { 3 } else { 25 }).await;
        assert_eq!(host(&sim).await, format!("{cluster} {epoch}"));
    }
}

#[tokio::test]
async fn failback_loses_nothing_and_undoes_no_move() {
    for (case, expected) in [
        ("off", "ap 2"),
        ("no server", "ap 2"),
        ("moved", "eu 3"),
        ("full", "ap 2 FailbackBlocked"),
        ("volume", "ap 2 FailbackBlocked"),
        ("job", "ap 2 FailbackBlocked"),
        ("failing", "ap 2 FailbackBlocked"),
    ] {
        let (mut sim, uid) = displaced(case != "off").await;
        if ["volume", "job"].contains(&case) {
            let helm = json!({ "release": "demo", "applied": {} });
            edit_tenant(&sim, |vci| vci["status"]["helm"] = helm).await;
        }
        sim.cluster_online("us");
        sim.run_until_quiet().await;
        match case {
            "no server" => sim.kill("us"),
            "moved" => request_move(&sim, "eu").await,
            "full" => set_capacity(&sim, "us", 0).await,
            "volume" => {
                put_key(&sim, &uid, 2, "/registry/persistentvolumeclaims/a/b")
                    .await
                    .unwrap();
            }
            "job" => sim.put_job("demo", false).await,
            "failing" => set_agents(&sim, &["us"], AgentBehaviour::Failing),
            _ => {}
        }
        advance(&sim, if case == "failing" { 120 } else { 25 }).await;
        let found = format!("{} {}", host(&sim).await, refusal_reason(&sim).await);
        assert_eq!(found.trim(), expected, "{case}: {:?}", status(&sim).await);
    }
}
