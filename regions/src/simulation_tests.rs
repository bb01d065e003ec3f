//! End-to-end tests of servers, agents and controllers that share one store.

use std::time::Duration;

use hanse_api::kinds::{FINALIZER_TENANT, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::{Phase, VirtualClusterInstance};
use hanse_state::objects::{ObjectError, Op};
use hanse_state::{Access, StoreError, pb};

use crate::conditions::{CLEANED_UP, DEPLOYED, ONLINE, READY, SCHEDULED};
use crate::error::StepError;
use crate::hosts::HostCheckError;
use crate::lease::{LeaseWriter, ObservedLease, TTL};
use crate::reconciler::{Fence, StepCtx, StepOutcome, encode};
use crate::scope::Scope;
use crate::testing::gate::LinkState;
use crate::testing::tenant_ref;
use crate::testing::world::{AgentBehaviour, World};

fn condition<'a>(vci: &'a VirtualClusterInstance, kind: &str) -> (&'a str, &'a str) {
    let found = vci.status.conditions.iter().find(|c| c.kind == kind);
    found.map_or(("", ""), |c| (c.status.as_str(), c.reason.as_str()))
}

fn region(name: &str) -> Scope {
    Scope::Region(name.into())
}

async fn put(world: &World, tenant: &str, epoch: u64) -> Result<pb::TxnResponse, StoreError> {
    let put = pb::PutRequest {
        key: "/registry/x".into(),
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
    world
        .tenant_store()
        .txn(&Access::tenant(tenant).with_epoch(epoch), txn)
        .await
}

#[tokio::test]
async fn tenant_becomes_ready_and_steady_state_writes_nothing() {
    let world = World::three_regions().await;
    world.create_vci("demo", Some("us")).await;
    world.run_until_quiet().await;

    let vci = world.vci("demo").await.unwrap();
    assert_eq!(vci.status.phase, Phase::Ready, "{:#?}", vci.status);
    assert_eq!((vci.status.online, vci.status.reason.as_str()), (true, ""));
    assert_eq!(vci.status.kubernetes_version, "v1.36.3");
    assert_eq!(vci.status.observed_generation, vci.metadata.generation);
    for kind in [SCHEDULED, DEPLOYED, READY, ONLINE] {
        assert_eq!(condition(&vci, kind).0, "True", "{kind}");
    }
    assert_eq!(vci.spec.cluster_ref.cluster, "us");
    assert_eq!(vci.metadata.finalizers, [FINALIZER_TENANT]);

    let store = world.store("demo").await.unwrap();
    let tenant = vci.metadata.uid.clone();
    assert_eq!(
        (store.spec.cluster.as_str(), store.spec.epoch, &store.spec.tenant),
        ("us", 1, &tenant)
    );
    let intent = world.agents["us"].last_intent().unwrap();
    let pki = intent.tenants[0].pki.as_ref().unwrap();
    assert!(pki.ca.cert.contains("BEGIN CERTIFICATE") && pki.service_account.cert.contains("PUBLIC KEY"));
    assert_eq!(world.agents["eu"].last_intent().unwrap().tenants, []);
    assert!(
        matches!(put(&world, &tenant, 0).await, Err(StoreError::Fenced { .. })),
        "the fence is up"
    );
    put(&world, &tenant, 1).await.unwrap();

    let hosts = world.nodes["eu-1"].regions.hosts();
    assert_eq!(hosts.check("us", &tenant, 1), Ok(()));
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

    let writes = world.writes();
    world.advance(Duration::from_secs(700)).await;
    assert_eq!(
        world.writes(),
        writes,
        "heartbeats, resyncs and renewals of leases change no object"
    );
}

#[tokio::test]
async fn unplaceable_tenant_is_reported_and_placed_once_an_agent_connects() {
    let mut world = World::new().await;
    world.start("eu").await;
    world.run_until_quiet().await;
    world.advance(Duration::from_secs(12)).await;
    world.create_vci("demo", None).await;
    world.run_until_quiet().await;
    let vci = world.vci("demo").await.unwrap();
    assert_eq!(vci.status.phase, Phase::Pending);
    assert_eq!(condition(&vci, SCHEDULED), ("False", "NoClusterFits"));
    assert!(
        vci.status.message.contains("eu: its agent is not connected"),
        "{}",
        vci.status.message
    );
    assert!(vci.status.message.contains("Start an agent"), "{}", vci.status.message);
    let cluster = world.cluster("eu").await;
    assert_eq!(cluster.status.reason, "NoAgentYet");

    world.cluster_online("eu");
    world.run_until_quiet().await;
    assert_eq!(world.vci("demo").await.unwrap().status.phase, Phase::Ready);
    let cluster = world.cluster("eu").await;
    assert_eq!(
        (cluster.status.online, cluster.status.phase.as_str()),
        (true, "Initialized")
    );
}

#[tokio::test]
async fn deletion_removes_processes_then_keys_then_objects() {
    let world = World::three_regions().await;
    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let tenant = world.vci("demo").await.unwrap().metadata.uid;
    put(&world, &tenant, 1).await.unwrap();

    *world.agents["eu"].behaviour.lock() = AgentBehaviour::NeverStops;
    world.delete_vci("demo").await;
    world.run_until_quiet().await;
    let vci = world.vci("demo").await.unwrap();
    assert_eq!(condition(&vci, CLEANED_UP), ("False", "Stopping"));
    assert_eq!((vci.status.phase, vci.status.online), (Phase::Pending, false));
    assert!(world.store("demo").await.is_some());
    put(&world, &tenant, 1).await.unwrap();

    *world.agents["eu"].behaviour.lock() = AgentBehaviour::Normal;
    world.run_until_quiet().await;
    assert!(world.vci("demo").await.is_none());
    assert!(world.store("demo").await.is_none());
    put(&world, &tenant, 1).await.unwrap_err();
    assert_eq!(world.nodes["us-1"].regions.hosts().host(&tenant), None);

    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let again = world.vci("demo").await.unwrap();
    assert_eq!(again.status.phase, Phase::Ready);
    assert_ne!(again.metadata.uid, tenant);
}

#[tokio::test]
async fn foreign_finalizer_keeps_the_object_but_not_the_tenant() {
    let world = World::three_regions().await;
    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let (mut vci, revision) = world.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("demo")).await.unwrap();
    let held: &mut VirtualClusterInstance = &mut vci;
    held.metadata.finalizers.push("example.com/keep".into());
    let key = tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES);
    let op = Op::Update {
        key,
        value: encode(&vci).unwrap(),
        expected: revision,
    };
    world.objects.commit(vec![op]).await.unwrap();
    world.delete_vci("demo").await;
    world.run_until_quiet().await;
    assert_eq!(
        world.vci("demo").await.unwrap().metadata.finalizers,
        ["example.com/keep"]
    );
    assert!(world.store("demo").await.is_none());
}

#[tokio::test]
async fn failed_coordinator_is_replaced_and_later_reclaims_its_region() {
    let mut world = World::three_regions().await;
    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let before = world.lease(&region("eu")).await;
    assert_eq!(before.0, "eu-1");
    world.kill("eu");
    world.advance(TTL - Duration::from_secs(1)).await;
    assert_eq!(world.lease(&region("eu")).await, before, "no server takes over early");
    world.run_until_quiet().await;
    let taken = world.lease(&region("eu")).await;
    assert_eq!(taken.0, "ap-1", "the first by name goes first");
    assert!(taken.1 > before.1);
    assert_eq!(world.coordinators(&region("eu")), ["ap-1".to_owned()].into());
    let status = world.region("eu").await.status;
    assert_eq!(
        (status.coordinator.as_str(), status.coordinator_epoch),
        ("ap-1", taken.1)
    );
    assert!(status.conditions.iter().any(|c| c.reason == "TakenOver"));

    // The fallback coordinator does the work: it reads observations from the store, and intents carry its token.
    world.create_vci("later", Some("eu")).await;
    world.run_until_quiet().await;
    assert_eq!(world.vci("later").await.unwrap().status.phase, Phase::Ready);
    assert_eq!(world.vci("demo").await.unwrap().status.phase, Phase::Ready);
    assert_eq!(world.agents["eu"].last_intent().unwrap().epoch, taken.1);

    world.start("eu").await;
    world.run_until_quiet().await;
    world.advance(Duration::from_secs(6)).await;
    world.run_until_quiet().await;
    assert_eq!(world.lease(&region("eu")).await.0, "eu-1");
    assert_eq!(world.coordinators(&region("eu")), ["eu-1".to_owned()].into());
    assert_eq!(world.region("eu").await.status.coordinator, "eu-1");
    assert_eq!(world.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn graceful_shutdown_releases_leases() {
    let mut world = World::three_regions().await;
    let fleet = world.lease(&Scope::Fleet).await.0;
    assert_eq!(fleet, "ap-1");
    world.stop("ap").await;
    assert_eq!(world.lease(&Scope::Fleet).await.0, "");
    let stopped = world.clock_now();
    world.run_until_quiet().await;
    assert_eq!(world.lease(&Scope::Fleet).await.0, "eu-1");
    assert_eq!(world.lease(&region("ap")).await.0, "eu-1");
    assert!(
        world.clock_now() - stopped < TTL + Duration::from_secs(1),
        "no server waited for a lease to expire"
    );
}

#[tokio::test]
async fn paused_coordinator_is_fenced_after_takeover() {
    let world = World::three_regions().await;
    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let (_, token) = world.lease(&region("eu")).await;
    let paused = &world.nodes["eu-1"];
    let ctx = |world: &World| StepCtx {
        objects: hanse_state::objects::Objects::new(paused.management.clone()),
        tenants: paused.tenants.clone(),
        sealer: world.sealer().clone(),
        fence: Fence {
            scope: region("eu"),
            token,
        },
        clock: hanse_runtime::clock::SystemClock::shared(),
        rng: hanse_runtime::rng::SystemRng::shared(),
    };
    let (vci, revision) = world
        .get::<_, _>(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("demo"))
        .await
        .unwrap();
    let vci: VirtualClusterInstance = vci;
    let late_write = || Op::Update {
        key: tenant_ref("demo").key(VIRTUAL_CLUSTER_INSTANCES),
        value: encode(&vci).unwrap(),
        expected: revision,
    };
    world.set_link("eu", LinkState::Paused);
    world
        .until("another takes over", |w| w.coordinators(&region("eu")).contains("ap-1"))
        .await;
    assert_ne!(world.lease(&region("eu")).await.1, token);
    world.set_link("eu", LinkState::Open);
    let rejected = ctx(&world).commit(vec![late_write()]).await;
    assert!(matches!(rejected, Err(StepError::Fenced(_))), "{rejected:?}");
    // The object itself has not changed, so only the fence rejected the commit.
    let by_holder = StepCtx {
        fence: Fence {
            scope: region("eu"),
            token: world.lease(&region("eu")).await.1,
        },
        ..ctx(&world)
    };
    assert!(matches!(
        by_holder.commit(vec![late_write()]).await,
        Ok(StepOutcome::Committed(_))
    ));
}

#[tokio::test]
async fn only_one_of_two_racing_servers_gets_the_lease() {
    let world = World::new().await;
    let scope = region("eu");
    let writer = |server: &str| LeaseWriter {
        objects: world.objects.clone(),
        clock: hanse_runtime::clock::SystemClock::shared(),
        rng: hanse_runtime::rng::SystemRng::shared(),
        server: server.into(),
    };
    let (a, b) = (writer("a"), writer("b"));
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
        let stale = crate::lease::HeldLease {
            token: held.token - 1,
            ..held
        };
        assert!(matches!(winner.renew(&scope, stale).await, Err(StepError::Fenced(_))));
        let renewal = world.objects.get(&scope.renewal_key()).await.unwrap().unwrap().revision;
        observed = ObservedLease {
            lease: Some((winner.server.clone(), held.token)),
            renewal,
            ..ObservedLease::default()
        };
        // A renewal after the rival's observation makes the rival's takeover fail.
        let again = winner
            .renew(&scope, crate::lease::HeldLease { renewal, ..held })
            .await
            .unwrap();
        assert!(matches!(
            loser.acquire(&scope, &observed).await,
            Err(StepError::Conflict(_))
        ));
        observed.renewal = again.renewal;
    }
    let wrong = world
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
    let world = World::three_regions().await;
    world.set_link("us", LinkState::Partitioned);
    world
        .until("it steps down", |w| {
            w.coordinators(&region("us")).iter().all(|server| server != "us-1")
        })
        .await;
    world
        .until("another takes over", |w| !w.coordinators(&region("us")).is_empty())
        .await;
    world.advance(Duration::from_secs(20)).await;
    let eu = world.lease(&region("eu")).await;
    world.set_link("us", LinkState::Open);
    world
        .until("it takes its own region back", |w| {
            w.coordinators(&region("us")) == ["us-1".to_owned()].into()
        })
        .await;
    world.advance(Duration::from_secs(10)).await;
    assert_eq!(
        world.lease(&region("eu")).await,
        eu,
        "its stale cache did not make it take another region's lease"
    );
}

#[tokio::test]
async fn agent_loss_is_reported_but_a_short_disconnect_is_not() {
    let mut world = World::three_regions().await;
    world.create_vci("demo", Some("us")).await;
    world.run_until_quiet().await;
    let writes = world.writes();
    let agent = std::sync::Arc::clone(&world.agents["us"]);
    world.cluster_offline("us");
    world.advance(Duration::from_secs(5)).await;
    world.agents.insert("us".into(), agent);
    world.cluster_online("us");
    world.run_until_quiet().await;
    assert_eq!(world.writes(), writes, "a short break writes nothing");

    world.cluster_offline("us");
    world.advance(Duration::from_secs(11)).await;
    world.run_until_quiet().await;
    let vci = world.vci("demo").await.unwrap();
    assert_eq!(condition(&vci, ONLINE), ("False", "AgentOffline"));
    assert_eq!(condition(&vci, READY), ("Unknown", "AgentOffline"));
    assert_eq!((vci.status.phase, vci.status.online), (Phase::Pending, false));
    assert!(vci.status.message.contains("start the agent"), "{}", vci.status.message);
    let status = world.region("us").await.status;
    let agents = status.conditions.iter().find(|c| c.reason == "AgentsOffline").unwrap();
    assert!(agents.message.contains("us"), "{}", agents.message);

    world.cluster_online("us");
    world.run_until_quiet().await;
    assert_eq!(world.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn starting_tenant_is_pending() {
    let mut world = World::three_regions().await;
    *world.agents["eu"].behaviour.lock() = AgentBehaviour::Slow;
    world.create_vci("demo", Some("eu")).await;
    world.run_until_quiet().await;
    let vci = world.vci("demo").await.unwrap();
    assert_eq!(
        (vci.status.phase, vci.status.reason.as_str()),
        (Phase::Pending, "Starting")
    );
    *world.cluster_online("eu").behaviour.lock() = AgentBehaviour::Normal;
    world.run_until_quiet().await;
    assert_eq!(world.vci("demo").await.unwrap().status.phase, Phase::Ready);
}

#[tokio::test]
async fn many_tenants_spread_evenly() {
    let world = World::three_regions().await;
    for n in 0..12 {
        world.create_vci(&format!("t{n}"), None).await;
    }
    world.run_until_quiet().await;
    for cluster in ["ap", "eu", "us"] {
        let count = world.nodes["eu-1"]
            .regions
            .cache()
            .read(|cache| cache.tenants_on(cluster));
        assert_eq!(count, 4, "{cluster}");
        assert_eq!(world.agents[cluster].last_intent().unwrap().tenants.len(), 4);
    }
}
