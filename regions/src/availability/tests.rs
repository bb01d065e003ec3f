//! Tests of availability with all controllers, in the simulation.

use std::time::Duration;

use hanse_api::kinds::{AVAILABILITY_RECORDS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::availability::{AvailabilityReport, AvailabilityState, OutageCause};
use hanse_api::tenants::home::apply_commands;
use hanse_api::tenants::sleep::Client;
use hanse_api::tenants::sleep::annotations::FORCE;
use hanse_base::clock::Clock as _;
use hanse_controller::Scope;
use hanse_fakes::LinkState;

use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;

const REGIONS: [&str; 3] = ["ap", "eu", "us"];

async fn ready_tenant() -> Simulation {
    let sim = Simulation::three_regions().await;
    sim.create_vci("shop", Some("us")).await;
    sim.run_until_quiet().await;
    advance(&sim, 10).await;
    sim
}

async fn advance(sim: &Simulation, seconds: u64) {
    sim.advance(Duration::from_secs(seconds)).await;
}

async fn set_asleep(sim: &Simulation, is_asleep: bool) {
    sim.run_until_quiet().await;
    let now = sim.clock.wall();
    let change = |object: &mut serde_json::Value| {
        let mut tenant: VirtualClusterInstance = serde_json::from_value(object.take()).unwrap();
        let old = tenant.metadata.annotations.clone();
        tenant.metadata.annotations.insert(FORCE.into(), is_asleep.to_string());
        apply_commands(&old, &mut tenant, Client::default(), now);
        *object = serde_json::json!(tenant);
    };
    sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), change)
        .await;
}

/// Checks that `shop` is up again after exactly one outage, whose length is within 2 s of `expected`.
async fn assert_outage(sim: &Simulation, cause: OutageCause, expected: Duration) {
    let report = sim.availability("shop").await;
    assert_eq!(
        (report.state, report.outages.len()),
        (AvailabilityState::Up, 1),
        "{report:#?}"
    );
    assert_eq!(report.outages[0].cause, cause);

    let error = report.outages[0].seconds - expected.as_secs_f64();
    assert!(error.abs() <= 2.0, "expected {expected:?}: {report:#?}");
    assert_eq!(report.months[0].unobserved_seconds, 0.0);
}

#[tokio::test]
async fn failover_is_one_outage_even_if_the_recorder_is_lost_with_the_host() {
    for loses_recorder in [false, true] {
        let mut sim = ready_tenant().await;
        let (holder, _) = sim.lease(&Scope::Fleet).await;

        let lost_at = sim.clock_now();
        sim.cluster_offline("us");
        if loses_recorder {
            sim.kill(holder.trim_end_matches("-1"));
        }

        let is_ready_elsewhere = |sim: &Simulation| {
            let mut caches = sim.nodes.values().map(|node| node.regions.cache());
            caches.all(|cache| {
                cache.read(|cache| {
                    let status = &cache.tenants.object(&tenant_ref("shop")).unwrap().status;
                    status.online && status.placement.cluster != "us"
                })
            })
        };
        sim.until("the failover", is_ready_elsewhere).await;
        let downtime = sim.clock_now() - lost_at;

        advance(&sim, 10).await;
        assert_outage(&sim, OutageCause::HostLost, downtime).await;
    }
}

#[tokio::test]
async fn lost_host_is_no_outage_while_a_standby_serves() {
    let mut sim = ready_tenant().await;
    let ask = |shop: &mut serde_json::Value| shop["spec"]["standby"] = true.into();
    sim.edit(tenant_ref("shop").key(VIRTUAL_CLUSTER_INSTANCES), ask).await;
    advance(&sim, 10).await;

    sim.cluster_offline("us");
    advance(&sim, 40).await;

    assert!(sim.vci("shop").await.unwrap().status.placement.history[0].promoted);
    let report = sim.availability("shop").await;
    assert_eq!(
        (report.state, report.outages.len()),
        (AvailabilityState::Up, 0),
        "{report:#?}"
    );
}

#[tokio::test]
async fn quorum_loss_is_recorded_afterwards_without_writing_the_record() {
    let sim = ready_tenant().await;
    let key = tenant_ref("shop").key(AVAILABILITY_RECORDS);
    let revision = sim.objects.get(&key).await.unwrap().unwrap().revision;

    for (link, seconds) in [(LinkState::Partitioned, 40), (LinkState::Open, 30)] {
        for region in REGIONS {
            sim.set_link(region, link);
        }
        advance(&sim, seconds).await;
    }

    assert_outage(&sim, OutageCause::StoreUnavailable, Duration::from_secs(40)).await;
    assert_eq!(sim.objects.get(&key).await.unwrap().unwrap().revision, revision);
}

#[tokio::test]
async fn survivor_records_the_quorum_loss_although_the_lease_returns_to_a_restarted_server() {
    let mut sim = ready_tenant().await;
    let (holder, _) = sim.lease(&Scope::Fleet).await;
    let survivor = if holder == "us-1" { "eu" } else { "us" };
    let lost = Vec::from_iter(REGIONS.into_iter().filter(|region| *region != survivor));

    for region in &lost {
        sim.kill(region);
    }
    sim.set_link(survivor, LinkState::Partitioned);
    advance(&sim, 40).await;

    sim.set_link(survivor, LinkState::Open);
    for region in &lost {
        sim.start(region).await;
    }
    advance(&sim, 30).await;
    assert_outage(&sim, OutageCause::StoreUnavailable, Duration::from_secs(40)).await;
}

#[tokio::test]
async fn server_that_was_cut_off_alone_records_no_outage() {
    let mut sim = ready_tenant().await;
    for (link, seconds) in [(LinkState::Partitioned, 30), (LinkState::Open, 20)] {
        sim.set_link("eu", link);
        advance(&sim, seconds).await;
    }

    sim.stop("ap").await;
    sim.stop("us").await;
    advance(&sim, 30).await;

    let report = sim.availability("shop").await;
    assert_eq!(
        (report.state, report.outages.len()),
        (AvailabilityState::Up, 0),
        "{report:#?}"
    );
}

/// Checks that `shop` is up, and that a minute without servers counts in `total` and not in `other`.
fn assert_minute(report: &AvailabilityReport, total: f64, other: f64) {
    assert_eq!(report.state, AvailabilityState::Up, "{report:#?}");

    // The stored log ends a few seconds before the last server does.
    assert!((60.0..=70.0).contains(&total) && other <= 4.0, "{report:#?}");
}

#[tokio::test]
async fn time_without_a_server_is_an_outage_unless_the_data_was_restored() {
    for is_restored in [false, true] {
        let mut sim = ready_tenant().await;
        for region in REGIONS {
            sim.kill(region);
        }
        advance(&sim, 60).await;
        assert_eq!(sim.availability("shop").await.state, AvailabilityState::Unobserved);

        if is_restored {
            super::mark_unobserved(&sim.objects, sim.clock.wall()).await.unwrap();
        }
        for region in REGIONS {
            sim.start(region).await;
        }
        advance(&sim, 30).await;

        let report = sim.availability("shop").await;
        let month = &report.months[0];
        if is_restored {
            assert_minute(&report, month.unobserved_seconds, month.down_seconds);
        } else {
            assert_minute(&report, month.down_seconds, month.unobserved_seconds);
        }
    }
}

#[tokio::test]
async fn long_pause_of_all_servers_is_an_outage() {
    let sim = ready_tenant().await;
    sim.clock.advance(Duration::from_secs(60));
    advance(&sim, 30).await;

    let report = sim.availability("shop").await;
    let month = &report.months[0];
    assert_minute(&report, month.down_seconds, month.unobserved_seconds);
}

#[tokio::test]
async fn sleep_is_not_an_outage_but_a_slow_wake_is() {
    let sim = ready_tenant().await;
    set_asleep(&sim, true).await;
    advance(&sim, 20).await;

    *sim.agents["us"].behaviour.lock() = AgentBehaviour::Slow;
    set_asleep(&sim, false).await;
    advance(&sim, 20).await;
    let report = sim.availability("shop").await;
    assert_eq!((report.state, report.outages.len()), (AvailabilityState::Asleep, 0));

    advance(&sim, 20).await;
    *sim.agents["us"].behaviour.lock() = AgentBehaviour::Normal;
    advance(&sim, 10).await;
    assert_outage(&sim, OutageCause::SlowWake, Duration::from_secs(11)).await;
}

#[tokio::test]
async fn record_is_exported_until_its_tenant_is_deleted() {
    let sim = ready_tenant().await;
    let exported = || {
        let families = super::metrics::families(sim.nodes["eu-1"].regions.cache(), sim.clock.wall());
        hanse_telemetry::metrics::encode(&families)
    };
    for line in [
        r#"hanse_tenant_up{project="default",tenant="shop"} 1"#,
        r#"hanse_tenants_by_availability{state="Up"} 1"#,
    ] {
        assert!(exported().contains(line), "{}", exported());
    }

    sim.delete_vci("shop").await;
    sim.run_until_quiet().await;
    assert!(!exported().contains("shop"), "{}", exported());
}
