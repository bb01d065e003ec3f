//! Tests of standbys, and of the moves that use them, with all controllers in the simulation.

use hanse_api::Conditions;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::fleet::placement_status::{NO_STANDBY_HOST, STANDBY_FAILED, STANDBY_READY, STANDBY_STARTING};
use hanse_api::kinds::PROJECTS;
use hanse_api::services::restore::RestorePhase;
use hanse_api::tenants::rotation::RotationPhase;
use hanse_api::tenants::{Phase, sleep};
use hanse_base::clock::Clock;
use hanse_controller::ObjectRef;
use hanse_fakes::LinkState;
use hanse_state::StoreError;
use serde_json::{Value, json};

use super::tests::{
    advance, edit_tenant, refusal_reason, request_move, set_agents, set_capacity, set_drain, status, tenant_in,
};
use crate::simulation_tests::put;
use crate::tenants::conditions::{CONFIGURATION_APPLIED, SUMMARY};
use crate::testing::START;
use crate::testing::simulation::{AgentBehaviour, Simulation};

/// Returns three regions with the tenant cluster `demo` in `region`, which has a ready standby.
async fn with_standby(region: &str) -> Simulation {
    let (sim, _) = tenant_in(region).await;
    set_standby(&sim, true).await;
    sim.run_until_quiet().await;
    assert_eq!(standby_reason(&sim).await, "Ready");
    sim
}

async fn set_standby(sim: &Simulation, is_requested: bool) {
    edit_tenant(sim, |vci| vci["spec"]["standby"] = is_requested.into()).await;
}

async fn standby_reason(sim: &Simulation) -> String {
    let conditions = status(sim).await.conditions;
    let found = conditions.find(STANDBY_READY);
    found.map(|condition| condition.reason.clone()).unwrap_or_default()
}

/// Describes the hosts of `demo`, after checking that its status shows them, and that no other epoch can write.
async fn hosts(sim: &Simulation) -> String {
    let store = sim.store("demo").await.unwrap().spec;
    let placement = status(sim).await.placement;
    assert_eq!(placement.cluster, store.cluster);
    assert_eq!(
        placement.standby.map(|standby| standby.cluster),
        store.epochs.standby().map(|standby| standby.cluster.clone())
    );
    let leaving = store.epochs.leaving().map(|leaving| leaving.cluster.clone());
    assert_eq!(placement.leaving_cluster, leaving.unwrap_or_default());

    for epoch in 1..=store.epochs.highest() {
        let is_listed = store.hosts().any(|host| host.epoch == epoch);
        match put(sim, &store.tenant, epoch).await {
            Ok(_) => assert!(is_listed, "epoch {epoch} can write: {:?}", store.epochs),
            Err(error) => assert!(!is_listed && matches!(error, StoreError::Fenced { .. }), "{error}"),
        }
    }

    let described = store
        .hosts()
        .map(|host| format!("{} {} {:?}", host.cluster, host.epoch, host.role));
    Vec::from_iter(described).join(", ")
}

/// Returns what the agent of `cluster` is asked to run.
fn intent(sim: &Simulation, cluster: &str) -> Option<TenantIntent> {
    sim.agents[cluster].last_intent().unwrap().tenants.pop()
}

#[tokio::test]
async fn standby_comes_and_goes_without_a_new_epoch_for_the_primary() {
    let sim = with_standby("us").await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 2 Standby");
    let as_standby = TenantIntent {
        epoch: 2,
        role: HostRole::Standby,
        ..intent(&sim, "us").unwrap()
    };
    assert_eq!(intent(&sim, "ap"), Some(as_standby));
    assert_eq!(sim.nodes["eu-1"].regions.hosts().loads()["ap"], 1);

    // The usage of its store is recorded after the writes above.
    advance(&sim, 60).await;
    let writes = sim.writes();
    advance(&sim, 400).await;
    assert_eq!(sim.writes(), writes);

    set_standby(&sim, false).await;
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(intent(&sim, "ap"), None);
    assert_eq!(standby_reason(&sim).await, "");
}

#[tokio::test]
async fn standby_takes_over_from_a_lost_region_and_gets_a_successor() {
    // The lost region also has the fleet lease.
    let mut sim = with_standby("ap").await;
    let agent = sim.agents["ap"].clone();
    sim.kill("ap");
    sim.cluster_offline("ap");
    advance(&sim, 9).await;
    assert_eq!(hosts(&sim).await, "ap 1 Primary, eu 2 Standby");
    assert!(status(&sim).await.placement.standby.unwrap().ready);

    advance(&sim, 4).await;
    let promoted = intent(&sim, "eu").unwrap();
    assert!(promoted.epoch == 2 && promoted.role.runs_controllers());
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "eu 2 Primary, us 3 Standby");
    assert!(status(&sim).await.placement.history[0].promoted);

    sim.agents.insert("ap".into(), agent);
    sim.cluster_online("ap");
    sim.run_until_quiet().await;
    assert_eq!(intent(&sim, "ap"), None);
    assert_eq!(hosts(&sim).await, "eu 2 Primary, us 3 Standby");
}

#[tokio::test]
async fn lost_standby_is_fenced_alone_and_replaced() {
    let mut sim = with_standby("us").await;
    sim.cluster_offline("ap");
    advance(&sim, 9).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 2 Standby");
    advance(&sim, 6).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, eu 3 Standby");
}

#[tokio::test]
async fn tenant_restarts_elsewhere_if_both_hosts_are_lost() {
    let mut sim = with_standby("us").await;
    for region in ["xa", "xb"] {
        sim.start(region).await;
        sim.cluster_online(region);
    }
    sim.run_until_quiet().await;

    sim.cluster_offline("us");
    sim.cluster_offline("ap");
    advance(&sim, 20).await;
    assert_eq!(hosts(&sim).await, "eu 3 Primary, xa 4 Standby");
    assert!(!status(&sim).await.placement.history[0].promoted);
}

#[tokio::test]
async fn move_keeps_the_tenant_ready_and_starts_controllers_only_after_the_fence() {
    let (sim, _) = tenant_in("us").await;
    let before = status(&sim).await.conditions;
    set_agents(&sim, &["us"], AgentBehaviour::NeverDrains);
    set_agents(&sim, &["eu"], AgentBehaviour::Slow);
    request_move(&sim, "eu").await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, eu 2 Standby");

    set_agents(&sim, &["eu"], AgentBehaviour::Normal);
    advance(&sim, 12).await;
    assert_eq!(hosts(&sim).await, "eu 2 Standby, us 1 Leaving");
    assert_eq!(intent(&sim, "eu").unwrap().role, HostRole::Standby);
    assert_eq!(intent(&sim, "us").unwrap().role, HostRole::Leaving);

    advance(&sim, 6).await;
    assert_eq!(hosts(&sim).await, "eu 2 Sole");
    assert_eq!(intent(&sim, "us"), None);
    assert_eq!(status(&sim).await.conditions.find(SUMMARY), before.find(SUMMARY));
}

#[tokio::test]
async fn move_ends_whatever_is_lost_in_its_course() {
    for (step, lost, expected) in [
        ("starting", "target", "us 1 Sole MoveRejected"),
        ("starting", "source", "eu 3 Sole"),
        ("starting", "coordinator", "eu 2 Sole"),
        ("leaving", "target", "ap 3 Sole"),
        ("leaving", "source", "eu 2 Sole"),
        ("leaving", "coordinator", "eu 2 Sole"),
    ] {
        let (mut sim, _) = tenant_in("us").await;
        let target = sim.agents["eu"].clone();
        match step {
            "starting" => set_agents(&sim, &["eu"], AgentBehaviour::Slow),
            _ => set_agents(&sim, &["us"], AgentBehaviour::NeverDrains),
        }
        request_move(&sim, "eu").await;
        advance(&sim, 2).await;

        match lost {
            "target" => sim.cluster_offline("eu"),
            "source" => sim.cluster_offline("us"),
            _ => sim.kill("ap"),
        }
        advance(&sim, 20).await;
        *target.behaviour.lock() = AgentBehaviour::Normal;
        advance(&sim, 5).await;

        let found = format!("{} {}", hosts(&sim).await, refusal_reason(&sim).await);
        assert_eq!(found.trim(), expected, "{lost} while {step}");
        assert_eq!(status(&sim).await.phase, Phase::Ready, "{lost} while {step}");
    }
}

#[tokio::test]
async fn promoted_host_gets_no_controllers_while_the_fence_cannot_be_raised() {
    let (sim, _) = tenant_in("us").await;
    sim.nodes["ap-1"].tenants.set(LinkState::Partitioned);
    request_move(&sim, "eu").await;
    advance(&sim, 20).await;
    assert_eq!(hosts(&sim).await, "eu 2 Standby, us 1 Leaving");

    sim.nodes["ap-1"].tenants.set(LinkState::Open);
    advance(&sim, 60).await;
    assert_eq!(hosts(&sim).await, "eu 2 Sole");
}

#[tokio::test]
async fn standby_is_promoted_by_a_drain_and_replaced_for_a_move_to_a_third_host() {
    let sim = with_standby("us").await;
    request_move(&sim, "eu").await;
    advance(&sim, 10).await;
    assert_eq!(hosts(&sim).await, "eu 3 Primary, ap 4 Standby");

    // The standby has its slot, so its host need not have a free one.
    set_capacity(&sim, "ap", 1).await;
    set_drain(&sim, "eu", true).await;
    advance(&sim, 10).await;
    assert_eq!(hosts(&sim).await, "ap 4 Primary, us 5 Standby");

    set_drain(&sim, "us", true).await;
    advance(&sim, 10).await;
    assert_eq!(hosts(&sim).await, "ap 4 Sole");
    assert_eq!(standby_reason(&sim).await, NO_STANDBY_HOST);
}

#[tokio::test]
async fn failed_probes_neither_end_the_route_to_a_standby_nor_turn_a_move_into_a_restart() {
    let sim = with_standby("us").await;
    set_agents(&sim, &["ap", "us"], AgentBehaviour::Unhealthy);
    advance(&sim, 2).await;
    request_move(&sim, "ap").await;
    advance(&sim, 3).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 2 Standby");
    assert!(status(&sim).await.placement.standby.unwrap().ready);

    set_agents(&sim, &["ap", "us"], AgentBehaviour::Normal);
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "ap 2 Primary, eu 3 Standby");
}

#[tokio::test]
async fn move_is_rejected_if_a_standby_that_is_reported_as_ready_does_not_answer() {
    let sim = with_standby("us").await;
    set_agents(&sim, &["ap"], AgentBehaviour::Hangs);
    request_move(&sim, "ap").await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 2 Standby");

    advance(&sim, 20).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, eu 3 Standby");
    assert_eq!(refusal_reason(&sim).await, "MoveRejected");
}

#[tokio::test]
async fn move_from_a_lost_host_to_a_third_one_promotes_the_standby_first() {
    let mut sim = with_standby("us").await;
    sim.disable_failover().await;
    sim.cluster_offline("us");
    advance(&sim, 30).await;

    set_agents(&sim, &["eu"], AgentBehaviour::Slow);
    request_move(&sim, "eu").await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "ap 2 Primary, eu 3 Standby");
    assert_eq!(status(&sim).await.phase, Phase::Ready);

    set_agents(&sim, &["eu"], AgentBehaviour::Normal);
    advance(&sim, 10).await;
    assert_eq!(hosts(&sim).await, "eu 3 Primary, ap 4 Standby");
    assert_eq!(status(&sim).await.placement.requested_cluster, "");
}

#[tokio::test]
async fn request_for_the_current_host_aborts_a_move() {
    let (sim, _) = tenant_in("us").await;
    set_agents(&sim, &["eu"], AgentBehaviour::Slow);
    request_move(&sim, "eu").await;
    advance(&sim, 2).await;
    request_move(&sim, "us").await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
}

#[tokio::test]
async fn tenant_stays_if_its_standbys_do_not_start_unless_the_residency_forbids_that() {
    let (sim, _) = tenant_in("us").await;
    set_agents(&sim, &["ap", "eu"], AgentBehaviour::Failing);
    request_move(&sim, "eu").await;
    advance(&sim, 70).await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(refusal_reason(&sim).await, "MoveRejected");

    set_drain(&sim, "us", true).await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 3 Standby");
    advance(&sim, 70).await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(refusal_reason(&sim).await, STANDBY_FAILED);
    assert_eq!(status(&sim).await.phase, Phase::Ready);

    let bind = |project: &mut Value| project["spec"]["residency"] = json!({ "regions": ["eu"] });
    sim.edit(ObjectRef::cluster_scoped("default").key(PROJECTS), bind).await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "eu 4 Sole");
}

#[tokio::test]
async fn standby_waits_for_capacity_and_leaves_a_region_that_the_policy_forbids() {
    let (sim, _) = tenant_in("us").await;
    for cluster in ["ap", "eu"] {
        set_capacity(&sim, cluster, 0).await;
    }
    set_standby(&sim, true).await;
    sim.run_until_quiet().await;
    assert_eq!(standby_reason(&sim).await, NO_STANDBY_HOST);

    set_capacity(&sim, "ap", 1).await;
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 2 Standby");

    set_capacity(&sim, "eu", 1).await;
    sim.set_project_policy(json!({ "allowedRegions": ["eu", "us"] })).await;
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, eu 3 Standby");
}

#[tokio::test]
async fn sleep_dismisses_the_standby_and_a_wake_adds_another() {
    let sim = with_standby("us").await;
    edit_tenant(&sim, |vci| vci["status"]["sleep"]["sleepingSince"] = json!(START)).await;
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(intent(&sim, "ap"), None);
    assert_eq!(standby_reason(&sim).await, "");

    set_agents(&sim, &["us"], AgentBehaviour::Slow);
    let mut woken = sim.vci("demo").await.unwrap();
    let client = sleep::Client::default();
    sleep::wake(&mut woken, sleep::WakeCause::Request, client, sim.clock.wall());
    edit_tenant(&sim, |vci| *vci = json!(woken)).await;
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(standby_reason(&sim).await, STANDBY_STARTING);

    set_agents(&sim, &["us"], AgentBehaviour::Normal);
    sim.run_until_quiet().await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, ap 3 Standby");
}

#[tokio::test]
async fn restore_goes_on_only_after_the_standby_is_fenced() {
    let sim = with_standby("us").await;
    let phase = async || status(&sim).await.restore.unwrap().phase;
    sim.nodes["ap-1"].tenants.set(LinkState::Paused);
    edit_tenant(&sim, |vci| vci["status"]["restore"] = json!({ "phase": "Stopping" })).await;
    advance(&sim, 3).await;
    assert_eq!(phase().await, RestorePhase::Stopping);

    sim.nodes["ap-1"].tenants.set(LinkState::Open);
    advance(&sim, 5).await;
    assert_eq!(hosts(&sim).await, "us 1 Sole");
    assert_eq!(phase().await, RestorePhase::Saving);
}

#[tokio::test]
async fn deletion_fences_both_hosts_without_waiting_for_the_standby() {
    let mut sim = with_standby("us").await;
    let uid = sim.store("demo").await.unwrap().spec.tenant;
    sim.cluster_offline("ap");
    sim.delete_vci("demo").await;
    advance(&sim, 5).await;
    assert!(sim.store("demo").await.is_none());
    for epoch in [1, 2] {
        assert!(matches!(put(&sim, &uid, epoch).await, Err(StoreError::Fenced { .. })));
    }
}

#[tokio::test]
async fn upgrade_takes_the_primary_then_the_standby_then_the_controllers() {
    let mut sim = with_standby("us").await;
    for agent in sim.agents.values() {
        agent.versions.lock().push("1.36.4".into());
    }
    sim.run_until_quiet().await;

    // An agent outside the map gets its intents, and does not report.
    let primary = sim.agents.remove("us").unwrap();
    let standby = sim.agents.remove("ap").unwrap();
    let asked = || {
        [&primary, &standby].map(|agent| {
            let tenant = agent.last_intent().unwrap().tenants.remove(0);
            format!("{} {}", tenant.kubernetes_version, tenant.holds_controllers)
        })
    };
    edit_tenant(&sim, |vci| vci["spec"]["kubernetesVersion"] = "1.36.4".into()).await;
    advance(&sim, 3).await;
    assert_eq!(asked(), ["1.36.4 true", "1.36.3 false"]);

    sim.agents.insert("us".into(), primary.clone());
    advance(&sim, 3).await;
    assert_eq!(asked(), ["1.36.4 true", "1.36.4 false"]);
    assert!(!status(&sim).await.conditions.is_true(CONFIGURATION_APPLIED));

    sim.agents.insert("ap".into(), standby.clone());
    advance(&sim, 3).await;
    assert_eq!(asked(), ["1.36.4 false", "1.36.4 false"]);
    assert!(status(&sim).await.conditions.is_true(CONFIGURATION_APPLIED));
}

#[tokio::test]
async fn rotation_waits_for_the_standby_until_that_is_replaced() {
    let mut sim = with_standby("us").await;
    sim.agents.remove("ap").unwrap();
    edit_tenant(&sim, |vci| vci["status"]["requestedKeyRotation"] = 1.into()).await;
    advance(&sim, 290).await;
    let rotation = status(&sim).await.key_rotation.unwrap();
    assert_eq!(rotation.phase, RotationPhase::Distributing);

    advance(&sim, 40).await;
    assert_eq!(hosts(&sim).await, "us 1 Primary, eu 3 Standby");
    assert_eq!(status(&sim).await.key_rotation, None);
}
