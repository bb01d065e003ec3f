//! End-to-end tests of servers, agents and controllers that share one store.

use std::time::Duration;

use hanse_api::Conditions;
use hanse_api::kinds::{FINALIZER_TENANT, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_controller::{Fence, Scope, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, Op};
use hanse_state::{Access, StoreError, pb};

use crate::placement::hosts::HostCheckError;
use crate::tenants::conditions::{CLEANED_UP, DEPLOYED, ONLINE, READY, SCHEDULED};
use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::tenant_ref;
use hanse_controller::lease::{LeaseWriter, ObservedLease, RENEW_INTERVAL, TTL};
use hanse_fakes::LinkState;

fn condition<'a>(vci: &'a VirtualClusterInstance, kind: &str) -> (&'a str, &'a str) {
    let found = vci.status.conditions.find(kind);
    found.map_or(("", ""), |c| (c.status.as_str(), c.reason.as_str()))
}

fn region(name: &str) -> Scope {
    Scope::Region(name.into())
}

pub(crate) async fn put(sim: &Simulation, tenant: &str, epoch: u64) -> Result<pb::TxnResponse, StoreError> {
    put_key(sim, tenant, epoch, "/registry/x").await
}

pub(crate) async fn put_key(
    sim: &Simulation,
    tenant: &str,
    epoch: u64,
    key: &'static str,
) -> Result<pb::TxnResponse, StoreError> {
    let put = pb::PutRequest {
        key: key.into(),
        value: "y".into(),
        ..Default::default()
    };
    let op = pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put)),
    };
    let txn = pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    sim.tenant_store()
        .txn(&Access::tenant(tenant).with_epoch(epoch), txn)
        .await
}

#[tokio::test]
async fn tenant_becomes_ready_and_steady_state_writes_nothing() {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("us")).await;
    sim.run_until_quiet().await;

    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(vci.status.phase, Phase::Ready, "{:#?}", vci.status);
    assert_eq!((vci.status.online, vci.status.reason.as_str()), (true, ""));
    assert_eq!(vci.status.kubernetes_version, "v1.36.3");
    assert_eq!(vci.status.observed_generation, vci.metadata.generation);
    for kind in [SCHEDULED, DEPLOYED, READY, ONLINE] {
        assert_eq!(condition(&vci, kind).0, "True", "{kind}");
    }
    assert_eq!(vci.spec.cluster_ref.cluster, "us");
    assert_eq!(vci.metadata.finalizers, [FINALIZER_TENANT]);

    let store = sim.store("demo").await.unwrap();
    let tenant = vci.metadata.uid.clone();
    assert_eq!(
        (
            store.spec.cluster.as_str(),
            store.spec.epochs.current(),
            &store.spec.tenant
        ),
        ("us", 1, &tenant)
    );
    let intent = sim.agents["us"].last_intent().unwrap();
    let pki = intent.tenants[0].pki.as_ref().unwrap();
    assert!(pki.ca.cert.contains("BEGIN CERTIFICATE") && pki.service_account.cert.contains("PUBLIC KEY"));
    assert_eq!(sim.agents["eu"].last_intent().unwrap().tenants, []);
    assert!(
        matches!(put(&sim, &tenant, 0).await, Err(StoreError::Fenced { .. })),
        "writes with the old epoch are fenced"
    );
    put(&sim, &tenant, 1).await.unwrap();

    let hosts = sim.nodes["eu-1"].regions.hosts();
    assert_eq!(hosts.check("us", &tenant, 1).map(|fence| fence.epoch), Ok(1));
    assert!(matches!(
        hosts.check("eu", &tenant, 1),
        Err(HostCheckError::WrongHost { .. })
    ));
    assert!(matches!(
        hosts.check("us", &tenant, 0),
        Err(HostCheckError::StaleEpoch { .. })
    ));
    assert!(matches!(
        hosts.check("us", &tenant, 2),
        Err(HostCheckError::UnknownEpoch { .. })
    ));
    assert!(matches!(
        hosts.check("us", "other", 1),
        Err(HostCheckError::UnknownTenant { .. })
    ));

    let writes = sim.writes();
    sim.advance(Duration::from_secs(700)).await;
    assert_eq!(
        sim.writes(),
        writes,
        "heartbeats, resyncs and renewals of leases change no object"
    );
}

#[tokio::test]
async fn unplaceable_tenant_is_reported_and_placed_once_an_agent_connects() {
    let mut sim = Simulation::new().await;
    sim.start("eu").await;
    sim.run_until_quiet().await;
    sim.advance(Duration::from_secs(12)).await;
    sim.create_vci("demo", None).await;
    sim.run_until_quiet().await;
    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(vci.status.phase, Phase::Pending);
    assert_eq!(condition(&vci, SCHEDULED), ("False", "NoClusterFits"));
    assert!(
        vci.status.message.contains("eu: its agent is not connected"),
        "{}",
        vci.status.message
    );
    assert!(vci.status.message.contains("Start an agent"), "{}", vci.status.message);
    let cluster = sim.cluster("eu").await;
    assert_eq!(cluster.status.reason, "NoAgentYet");

    sim.cluster_online("eu");
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("demo").await.unwrap().status.phase, Phase::Ready);
    let cluster = sim.cluster("eu").await;
    assert_eq!(
        (cluster.status.online, cluster.status.phase.as_str()),
        (true, "Initialized")
    );
}

#[tokio::test]
async fn deletion_stops_processes_then_fences_keys_then_removes_objects() {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let tenant = sim.vci("demo").await.unwrap().metadata.uid;
    put(&sim, &tenant, 1).await.unwrap();

    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::NeverStops;
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;
    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(condition(&vci, CLEANED_UP), ("False", "Stopping"));
    assert_eq!((vci.status.phase, vci.status.online), (Phase::Pending, false));
    assert!(sim.store("demo").await.is_some());
    put(&sim, &tenant, 1).await.unwrap();

    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Normal;
    sim.run_until_quiet().await;
    assert!(sim.vci("demo").await.is_none());
    assert!(sim.store("demo").await.is_none());
    put(&sim, &tenant, 1).await.unwrap_err();
    assert_eq!(sim.nodes["us-1"].regions.hosts().host(&tenant), None);

    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let again = sim.vci("demo").await.unwrap();
    assert_eq!(again.status.phase, Phase::Ready);
    assert_ne!(again.metadata.uid, tenant);
}

#[tokio::test]
async fn tenant_on_a_dead_host_is_deleted_only_by_force_and_is_not_in_the_intent_when_the_host_returns() {
    let mut sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;

    sim.cluster_offline("eu");
    sim.delete_vci("demo").await;
    sim.advance(Duration::from_secs(30)).await;
    sim.run_until_quiet().await;
    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(condition(&vci, CLEANED_UP), ("False", "AgentOffline"));
    let remedy = "hanse delete demo --project default --force";
    assert!(vci.status.message.contains(remedy), "{}", vci.status.message);

    let key = tenant_ref("demo").key(TENANT_STORES);
    sim.edit(key, |store| store["spec"]["forceDeletion"] = true.into())
        .await;
    sim.run_until_quiet().await;
    assert!(sim.vci("demo").await.is_none());
    put(&sim, &vci.metadata.uid, 1).await.unwrap_err();

    let agent = sim.cluster_online("eu");
    sim.until("the agent has an intent", |_| agent.last_intent().is_some())
        .await;
    assert!(agent.last_intent().unwrap().tenants.is_empty());
}

#[tokio::test]
async fn foreign_finalizer_keeps_the_object_but_not_the_tenant() {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let (mut vci, revision) = sim.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("demo")).await.unwrap();
    let held: &mut VirtualClusterInstance = &mut vci;
    held.metadata.finalizers.push("example.com/keep".into());
    let key = tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES);
    let op = Op::put(key, &vci, Some(revision)).unwrap();
    sim.objects.commit(vec![op]).await.unwrap();
    sim.delete_vci("demo").await;
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("demo").await.unwrap().metadata.finalizers, ["example.com/keep"]);
    assert!(sim.store("demo").await.is_none());
}

#[tokio::test]
async fn failed_coordinator_is_replaced_and_later_reclaims_its_region() {
    let mut sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let before = sim.lease(&region("eu")).await;
    assert_eq!(before.0, "eu-1");
    sim.kill("eu");
    // The lease expires a TTL after its last renewal.
    sim.advance(TTL - RENEW_INTERVAL - Duration::from_millis(500)).await;
    assert_eq!(
        sim.lease(&region("eu")).await,
        before,
        "no server may take over before the lease expires"
    );
    // The other servers are quiet until then, too.
    sim.until("a new coordinator", |sim| !sim.coordinators(&region("eu")).is_empty())
        .await;
    sim.run_until_quiet().await;
    let taken = sim.lease(&region("eu")).await;
    assert_eq!(taken.0, "ap-1", "the first server in name order takes over");
    assert!(taken.1 > before.1);
    assert_eq!(sim.coordinators(&region("eu")), ["ap-1".to_owned()].into());
    let status = sim.region("eu").await.status;
    assert_eq!(
        (status.coordinator.as_str(), status.coordinator_epoch),
        ("ap-1", taken.1)
    );
    assert!(status.conditions.iter().any(|c| c.reason == "TakenOver"));

    // The fallback coordinator does the work: it reads observations from the store, and intents carry its token.
    sim.create_vci("later", Some("eu")).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("later").await.unwrap().status.phase, Phase::Ready);
    assert_eq!(sim.vci("demo").await.unwrap().status.phase, Phase::Ready);
    assert_eq!(sim.agents["eu"].last_intent().unwrap().epoch, taken.1);

    sim.start("eu").await;
    sim.run_until_quiet().await;
    sim.advance(Duration::from_secs(6)).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.lease(&region("eu")).await.0, "eu-1");
    assert_eq!(sim.coordinators(&region("eu")), ["eu-1".to_owned()].into());
    assert_eq!(sim.region("eu").await.status.coordinator, "eu-1");
    assert_eq!(sim.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn lease_of_a_lost_server_passes_on_after_one_missed_renewal() {
    let mut sim = Simulation::three_regions().await;
    let before = sim.lease(&region("eu")).await;
    sim.lost_servers.lock().push("eu-1".into());
    sim.advance(TTL).await;
    assert_eq!(sim.lease(&region("eu")).await, before, "it still renews");
    sim.kill("eu");
    sim.advance(TTL - RENEW_INTERVAL).await;
    assert_ne!(sim.lease(&region("eu")).await.0, "eu-1");
}

#[tokio::test]
async fn lease_that_commits_late_is_adopted_and_kept() {
    let mut sim = Simulation::three_regions().await;
    let late_leases = &sim.nodes["ap-1"].management.late_leases;
    late_leases.store(true, std::sync::atomic::Ordering::Relaxed);
    sim.kill("eu");
    sim.advance(TTL * 2).await;
    let taken = sim.lease(&region("eu")).await;
    sim.advance(TTL * 5).await;
    assert_eq!(sim.lease(&region("eu")).await, taken);
    assert_eq!(sim.coordinators(&region("eu")), ["ap-1".to_owned()].into());
}

#[tokio::test]
async fn drained_region_hands_over_its_leases_until_it_is_undrained() {
    let sim = Simulation::three_regions().await;
    assert_eq!(sim.lease(&Scope::Fleet).await.0, "ap-1");
    for drain in [true, false] {
        let key = hanse_state::objects::ObjectKey::new(&hanse_api::kinds::REGIONS, "", "ap");
        let expected = sim.objects.get(&key).await.unwrap().unwrap().revision;
        let mut changed = sim.region("ap").await;
        changed.spec.drain = drain;
        let update = Op::put(key, &changed, Some(expected)).unwrap();
        sim.objects.commit(vec![update]).await.unwrap();
        sim.advance(TTL * 3).await;
        sim.run_until_quiet().await;
        assert_eq!(sim.lease(&region("ap")).await.0 != "ap-1", drain);
        assert_ne!(sim.lease(&Scope::Fleet).await.0, "ap-1");
        let conditions = sim.region("ap").await.status.conditions;
        assert_eq!(conditions.find("Draining").is_some(), drain);
    }
}

#[tokio::test]
async fn graceful_shutdown_releases_leases() {
    let mut sim = Simulation::three_regions().await;
    let fleet = sim.lease(&Scope::Fleet).await.0;
    assert_eq!(fleet, "ap-1");
    sim.stop("ap").await;
    assert_eq!(sim.lease(&Scope::Fleet).await.0, "");
    assert_eq!(sim.lease(&region("ap")).await.0, "");
    let stopped = sim.clock_now();
    for scope in [Scope::Fleet, region("ap")] {
        sim.until("a takeover", |sim| !sim.coordinators(&scope).is_empty())
            .await;
    }
    let waited = sim.clock_now() - stopped;
    assert!(waited < TTL, "a released lease was acquired only after {waited:?}");
    sim.run_until_quiet().await;
    assert_eq!(sim.lease(&Scope::Fleet).await.0, "eu-1");
    assert_eq!(sim.lease(&region("ap")).await.0, "eu-1");
}

#[tokio::test]
async fn paused_coordinator_is_fenced_after_takeover() {
    let sim = Simulation::three_regions().await;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let (_, token) = sim.lease(&region("eu")).await;
    let paused = &sim.nodes["eu-1"];
    let ctx = |sim: &Simulation| StepCtx {
        objects: hanse_state::objects::Objects::new(paused.management.clone()),
        tenants: hanse_state::LocalKeySpaces::shared(paused.tenants.clone()),
        sealer: sim.sealer().clone(),
        fence: Fence {
            scope: region("eu"),
            token,
        },
        clock: hanse_base::clock::SystemClock::shared(),
        rng: hanse_base::rng::SystemRng::shared(),
    };
    let (vci, revision) = sim
        .get::<_, _>(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("demo"))
        .await
        .unwrap();
    let vci: VirtualClusterInstance = vci;
    let late_write = || Op::put(tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES), &vci, Some(revision)).unwrap();
    sim.set_link("eu", LinkState::Paused);
    sim.until("another takes over", |w| w.coordinators(&region("eu")).contains("ap-1"))
        .await;
    assert_ne!(sim.lease(&region("eu")).await.1, token);
    sim.set_link("eu", LinkState::Open);
    let rejected = ctx(&sim).commit(vec![late_write()]).await;
    assert!(matches!(rejected, Err(StepError::Fenced(_))), "{rejected:?}");
    // The object itself has not changed, so only the fence rejected the commit.
    let by_holder = StepCtx {
        fence: Fence {
            scope: region("eu"),
            token: sim.lease(&region("eu")).await.1,
        },
        ..ctx(&sim)
    };
    assert!(matches!(
        by_holder.commit(vec![late_write()]).await,
        Ok(StepOutcome::Committed(_))
    ));
}

#[tokio::test]
async fn only_one_of_two_racing_servers_gets_the_lease() {
    let sim = Simulation::new().await;
    let scope = region("eu");
    let writer = |server: &str| LeaseWriter {
        objects: sim.objects.clone(),
        clock: hanse_base::clock::SystemClock::shared(),
        rng: hanse_base::rng::SystemRng::shared(),
        server: server.into(),
    };
    let a = writer("a");
    let b = writer("b");
    let mut observed = ObservedLease::default();
    for round in 0..20 {
        let (by_a, by_b) = tokio::join!(a.acquire(&scope, &observed), b.acquire(&scope, &observed));
        assert!(by_a.is_ok() != by_b.is_ok(), "round {round}: {by_a:?} {by_b:?}");
        let (winner, loser, held) = match (by_a, by_b) {
            (Ok(held), _) => (&a, &b, held),
            (_, Ok(held)) => (&b, &a, held),
            _ => unreachable!(),
        };
        assert!(
            loser.renew(&scope, held).await.is_ok(),
            "renewal depends on the token, not on the server name"
        );
        let stale = hanse_controller::lease::HeldLease {
            token: held.token - 1,
            ..held
        };
        assert!(matches!(winner.renew(&scope, stale).await, Err(StepError::Fenced(_))));
        let renewal = sim.objects.get(&scope.renewal_key()).await.unwrap().unwrap().revision;
        observed = ObservedLease {
            lease: Some((winner.server.clone(), held.token)),
            renewal,
            ..ObservedLease::default()
        };
        // A renewal that conflicts with an earlier one, of which the holder has not learned, still extends the lease.
        let mut behind = held;
        let started = winner.clock.mono();
        behind.renewed_at = Duration::MAX;
        let adopted = winner.renew(&scope, behind).await.unwrap();
        assert_eq!(adopted.renewal, renewal);
        assert!((started..=winner.clock.mono()).contains(&adopted.renewed_at));
        // A renewal after the rival's observation makes the rival's takeover fail.
        let again = winner
            .renew(&scope, hanse_controller::lease::HeldLease { renewal, ..held })
            .await
            .unwrap();
        assert!(matches!(
            loser.acquire(&scope, &observed).await,
            Err(StepError::Conflict(_))
        ));
        observed.renewal = again.renewal;
    }
    let wrong = sim
        .objects
        .commit(vec![Op::Require {
            key: scope.lease_key(),
            revision: 1,
        }])
        .await;
    assert!(matches!(wrong, Err(ObjectError::PreconditionFailed { .. })));
}

#[tokio::test]
async fn partitioned_server_steps_down_and_takes_no_other_lease_on_return() {
    let sim = Simulation::three_regions().await;
    sim.set_link("us", LinkState::Partitioned);
    sim.until("it steps down", |w| {
        w.coordinators(&region("us")).iter().all(|server| server != "us-1")
    })
    .await;
    sim.until("another takes over", |w| !w.coordinators(&region("us")).is_empty())
        .await;
    sim.advance(Duration::from_secs(20)).await;
    let eu = sim.lease(&region("eu")).await;
    sim.set_link("us", LinkState::Open);
    sim.until("it takes its own region back", |w| {
        w.coordinators(&region("us")) == ["us-1".to_owned()].into()
    })
    .await;
    sim.advance(Duration::from_secs(10)).await;
    assert_eq!(
        sim.lease(&region("eu")).await,
        eu,
        "a stale cache must not make a server take another region's lease"
    );
}

#[tokio::test]
async fn agent_loss_is_reported_but_a_short_disconnect_is_not() {
    let mut sim = Simulation::three_regions().await;
    sim.disable_failover().await;
    sim.create_vci("demo", Some("us")).await;
    sim.run_until_quiet().await;
    let writes = sim.writes();
    let agent = std::sync::Arc::clone(&sim.agents["us"]);
    sim.cluster_offline("us");
    sim.advance(Duration::from_secs(5)).await;
    sim.agents.insert("us".into(), agent);
    sim.cluster_online("us");
    // The end is recorded once the agent has had the time to report a restart.
    sim.advance(Duration::from_secs(7)).await;
    sim.run_until_quiet().await;
    assert_eq!(sim.writes(), writes + 2, "only its start and its end are recorded");
    assert_eq!(sim.availability("demo").await.outages.len(), 1);

    sim.cluster_offline("us");
    sim.advance(Duration::from_secs(11)).await;
    sim.run_until_quiet().await;
    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(condition(&vci, ONLINE), ("False", "AgentOffline"));
    assert_eq!(condition(&vci, READY), ("Unknown", "AgentOffline"));
    assert_eq!((vci.status.phase, vci.status.online), (Phase::Pending, false));
    assert!(vci.status.message.contains("start the agent"), "{}", vci.status.message);
    let status = sim.region("us").await.status;
    let agents = status.conditions.iter().find(|c| c.reason == "AgentsOffline").unwrap();
    assert!(agents.message.contains("us"), "{}", agents.message);

    sim.cluster_online("us");
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn starting_tenant_is_pending() {
    let mut sim = Simulation::three_regions().await;
    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::Slow;
    sim.create_vci("demo", Some("eu")).await;
    sim.run_until_quiet().await;
    let vci = sim.vci("demo").await.unwrap();
    assert_eq!(
        (vci.status.phase, vci.status.reason.as_str()),
        (Phase::Pending, "Starting")
    );
    *sim.cluster_online("eu").behaviour.lock() = AgentBehaviour::Normal;
    sim.run_until_quiet().await;
    assert_eq!(sim.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn many_tenants_spread_evenly() {
    let sim = Simulation::three_regions().await;
    for n in 0..12 {
        sim.create_vci(&format!("t{n}"), None).await;
    }
    sim.run_until_quiet().await;
    for cluster in ["ap", "eu", "us"] {
        let count = sim.nodes["eu-1"]
            .regions
            .cache()
            .read(|cache| cache.tenants_on(cluster));
        assert_eq!(count, 4, "{cluster}");
        assert_eq!(sim.agents[cluster].last_intent().unwrap().tenants.len(), 4);
    }
}
