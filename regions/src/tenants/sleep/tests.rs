//! Tests of sleep with all controllers, in the simulation.

use std::time::Duration;

use hanse_api::kinds::{EVENTS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::home::apply_commands;
use hanse_api::tenants::sleep::annotations::{FORCE, SLEEP_AFTER, SLEEP_SCHEDULE, WAKEUP_SCHEDULE};
use hanse_api::tenants::sleep::{AUTO_SLEEP_BLOCKED, Client, SleepTransition, SleepType, WakeCause};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_base::clock::Clock as _;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;

/// Sets an annotation of the tenant cluster `dev`, as the management API would.
async fn annotate(sim: &Simulation, key: &str, value: &str) {
    for _ in 0..100 {
        let (mut vci, expected): (VirtualClusterInstance, i64) =
            sim.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("dev")).await.unwrap();
        let old = vci.metadata.annotations.clone();
        vci.metadata.annotations.insert(key.into(), value.into());
        apply_commands(&old, &mut vci, Client::default(), sim.clock.wall());
        let op = Op::put(tenant_ref("dev").key(VIRTUAL_CLUSTER_INSTANCES), &vci, Some(expected)).unwrap();
        if sim.objects.commit(vec![op]).await.is_ok() {
            return;
        }
    }
    panic!("the tenant cluster keeps changing");
}

async fn ready_tenant() -> Simulation {
    let sim = Simulation::three_regions().await;
    sim.disable_failover().await;
    sim.create_vci("dev", Some("us")).await;
    assert_eq!(settled(&sim).await, (Phase::Ready, String::new()));
    sim
}

/// Returns the phase and the reason once the controllers are idle.
async fn settled(sim: &Simulation) -> (Phase, String) {
    sim.run_until_quiet().await;
    let status = sim.vci("dev").await.unwrap().status;
    (status.phase, status.reason)
}

async fn has_event(sim: &Simulation, reason: &str) -> bool {
    let key = ObjectKey::new(&EVENTS, "p-default", format!("dev.{reason}"));
    sim.objects.get(&key).await.unwrap().is_some()
}

fn is_in_intent(sim: &Simulation) -> bool {
    !sim.agents["us"].last_intent().unwrap().tenants.is_empty()
}

#[tokio::test]
async fn tenant_is_sleeping_only_when_its_host_has_stopped_it() {
    let sim = ready_tenant().await;
    let epoch = sim.store("dev").await.unwrap().spec.epochs.current();
    *sim.agents["us"].behaviour.lock() = AgentBehaviour::NeverStops;
    annotate(&sim, FORCE, "true").await;
    assert_eq!(settled(&sim).await, (Phase::Pending, "FallingAsleep".into()));
    assert!(!is_in_intent(&sim));

    *sim.agents["us"].behaviour.lock() = AgentBehaviour::Normal;
    assert_eq!(settled(&sim).await, (Phase::Sleeping, "Sleeping".into()));
    assert!(has_event(&sim, "sleeping").await && !has_event(&sim, "woken").await);

    annotate(&sim, FORCE, "false").await;
    assert_eq!(settled(&sim).await.0, Phase::Ready);
    assert_eq!(sim.agents["us"].last_intent().unwrap().tenants[0].epoch, epoch);
    assert!(has_event(&sim, "woken").await);
}

#[tokio::test]
async fn report_from_before_the_sleep_does_not_make_a_woken_tenant_ready() {
    let mut sim = ready_tenant().await;
    // The host still counts as online, and its last report says that the tenant is ready.
    sim.cluster_offline("us");
    annotate(&sim, FORCE, "true").await;
    sim.advance(Duration::from_secs(1)).await;
    annotate(&sim, FORCE, "false").await;
    sim.advance(Duration::from_secs(1)).await;
    let status = sim.vci("dev").await.unwrap().status;
    assert_eq!(status.sleep.transition, Some(SleepTransition::Restarting));
    assert_eq!(status.phase, Phase::Pending);
    sim.cluster_online("us");
    assert_eq!(settled(&sim).await.0, Phase::Ready);
}

#[tokio::test]
async fn offline_host_delays_a_sleep_but_does_not_change_a_sleeping_tenant() {
    let mut sim = ready_tenant().await;
    sim.cluster_offline("us");
    annotate(&sim, FORCE, "true").await;
    sim.advance(Duration::from_secs(60)).await;
    assert_eq!(settled(&sim).await, (Phase::Pending, "AgentOffline".into()));
    sim.cluster_online("us");
    assert_eq!(settled(&sim).await.0, Phase::Sleeping);

    let key = tenant_ref("dev").key(VIRTUAL_CLUSTER_INSTANCES);
    let before = sim.objects.get(&key).await.unwrap();
    sim.create_vci("other", Some("us")).await;
    sim.run_until_quiet().await;
    sim.cluster_offline("us");
    sim.advance(Duration::from_secs(60)).await;
    assert_eq!(sim.objects.get(&key).await.unwrap(), before);
}

#[tokio::test]
async fn tenant_that_sleeps_during_creation_can_be_deleted() {
    let sim = Simulation::three_regions().await;
    *sim.agents["us"].behaviour.lock() = AgentBehaviour::Slow;
    sim.create_vci("dev", Some("us")).await;
    assert_eq!(settled(&sim).await, (Phase::Pending, "Starting".into()));
    annotate(&sim, FORCE, "true").await;
    assert_eq!(settled(&sim).await.0, Phase::Sleeping);
    sim.delete_vci("dev").await;
    sim.run_until_quiet().await;
    assert!(sim.vci("dev").await.is_none() && sim.store("dev").await.is_none());
}

#[tokio::test]
async fn idle_tenant_sleeps_and_a_missed_wake_is_caught_up_by_the_next_coordinator() {
    let mut sim = ready_tenant().await;
    annotate(&sim, SLEEP_AFTER, "20").await;
    sim.advance(Duration::from_secs(15)).await;
    assert!(is_in_intent(&sim));
    sim.until("it sleeps", |sim| !is_in_intent(sim)).await;
    let sleep = sim.vci("dev").await.unwrap().status.sleep;
    assert_eq!(sleep.sleep_type, Some(SleepType::Inactivity));

    annotate(&sim, SLEEP_AFTER, "0").await;
    // The simulation starts at 22:13:20.
    annotate(&sim, WAKEUP_SCHEDULE, "16 22 * * *").await;
    sim.run_until_quiet().await;
    let due = sim.vci("dev").await.unwrap().status.sleep.scheduled_wakeup.unwrap();
    sim.advance(due.since(sim.clock.wall()) - Duration::from_secs(1)).await;
    sim.kill("us");
    sim.until("it wakes", is_in_intent).await;
    let wake = sim.vci("dev").await.unwrap().status.sleep.last_wake.unwrap();
    assert!(wake.cause == WakeCause::Schedule && wake.time > due, "{wake:?}");

    annotate(&sim, FORCE, "true").await;
    sim.start("us").await;
    sim.advance(Duration::from_secs(60)).await;
    assert_eq!(settled(&sim).await.0, Phase::Sleeping);
}

#[tokio::test]
async fn scheduled_wake_beyond_the_quota_is_skipped_with_an_event() {
    let sim = ready_tenant().await;
    annotate(&sim, FORCE, "true").await;
    assert_eq!(settled(&sim).await.0, Phase::Sleeping);
    let key = ObjectKey::new(&PROJECTS, "", "default");
    let stored = sim.objects.get(&key).await.unwrap().unwrap();
    let mut project: Value = serde_json::from_slice(&stored.value).unwrap();
    project["spec"]["quotas"] = json!({ "project": { "virtualclusterinstances.active": "0" } });
    let value = project.to_string().into();
    let expected = stored.revision;
    let update = Op::Update { key, value, expected };
    sim.objects.commit(vec![update]).await.unwrap();

    annotate(&sim, WAKEUP_SCHEDULE, "* * * * *").await;
    sim.advance(Duration::from_secs(65)).await;
    assert_eq!(settled(&sim).await.0, Phase::Sleeping);
    assert!(has_event(&sim, "wakeskipped").await);
    let next = sim.vci("dev").await.unwrap().status.sleep.scheduled_wakeup;
    assert!(next > Some(sim.clock.wall()), "{next:?}");
}

#[tokio::test]
async fn automatic_sleep_waits_for_an_unfinished_job() {
    for (setting, value) in [(SLEEP_AFTER, "20"), (SLEEP_SCHEDULE, "15 22 * * *")] {
        let sim = ready_tenant().await;
        let blocker = async || {
            let mut conditions = sim.vci("dev").await.unwrap().status.conditions.into_iter();
            conditions.find(|c| c.kind == AUTO_SLEEP_BLOCKED).map(|c| c.message)
        };
        sim.put_job("dev", false).await;
        annotate(&sim, setting, value).await;
        sim.advance(Duration::from_secs(110)).await;
        assert!(is_in_intent(&sim));
        assert!(blocker().await.unwrap().contains("1 unfinished Job: default/train"));
        sim.put_job("dev", true).await;
        sim.advance(Duration::from_secs(65)).await;
        assert!(!is_in_intent(&sim));
        assert_eq!(blocker().await, None);
    }
}
