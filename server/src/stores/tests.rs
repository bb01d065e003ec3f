//! Two servers, each the only voter of a regional group. The calls go to the first.

use super::*;
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use hanse_api::fleet::{HostFence, StoreLimits};
use hanse_api::kinds::{KindName, RETAINED_STORES, STORE_GROUPS, TENANT_STORES};
use hanse_base::clock::SystemClock;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::{GroupMembers, GroupSpec, Member, Node, NodeConfig, NodeDeps, Settings, TlsPem, Trust};
use hanse_controller::{Cache as _, Delta, ObjectRef, SharedCache};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::migration::{Migration, Progress};
use hanse_state::pb::{self, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion};
use hanse_state::watch::{WatchItem, WatchRequest};
use hanse_state::{Access, GroupId};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::{TIMEOUT, eventually};
use hanse_tunnel::StoreHead;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::net::TcpListener;
use tonic::Code;

fn put(kind: KindName, object: Value) -> Delta {
    Delta::put(kind, ObjectRef::cluster_scoped("x"), object.to_string(), 1)
}

#[test]
fn directory_finds_live_staging_and_retained_key_spaces() {
    let mut directory = Directory::default();
    assert!(directory.groups_of("new").is_empty());
    directory.on_revision(1);
    assert_eq!(directory.groups_of("new"), [1]);
    let live = json!({"spec": {"tenant": "live", "migration": {"target": 2}}});
    let retained = json!({"spec": {"tenant": "deleted", "group": 2, "staging": {"id": "staging"}}});
    directory.apply(&put(TENANT_STORES, live));
    directory.apply(&put(RETAINED_STORES, retained));
    directory.apply(&put(STORE_GROUPS, json!({"spec": {}, "status": {"id": 2}})));
    let groups = ["live", "deleted", "staging", "new"].map(|id| directory.groups_of(id));
    assert_eq!(groups, [vec![1, 2], vec![2], vec![2], vec![]]);
}

async fn start_nodes(dir: &std::path::Path) -> Vec<Node> {
    let mut members = BTreeMap::new();
    let mut listeners = Vec::new();
    let mut groups = Vec::new();
    for group in [2_u32, 3] {
        let id = u64::from(group);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = format!("s{id}");
        let address = listener.local_addr().unwrap().to_string();
        let voters = [name.clone()].into();
        let learner = None;
        groups.push(GroupSpec {
            id: GroupId(group),
            name: name.clone(),
            members: GroupMembers::Named { voters, learner },
            founder: id,
            generation: 0,
        });
        members.insert(id, Member { name, address });
        listeners.push(listener);
    }
    let starts = members.iter().zip(listeners).map(|((id, member), listener)| {
        let (ca, cert, key) = Default::default();
        let config = NodeConfig {
            id: *id,
            name: member.name.clone(),
            listen: member.address.clone(),
            addresses: BTreeMap::new(),
            data_dir: dir.join(&member.name),
            tls: TlsPem { ca, cert, key },
            members: members.clone(),
            settings: Settings {
                trust: Trust::Open,
                connect_timeout: TIMEOUT,
                request_timeout: TIMEOUT,
                ..Settings::default()
            },
            version: String::new(),
        };
        let deps = NodeDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            supervisor: Supervisor::default(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            listener: Some(listener),
        };
        Node::start(config, deps)
    });
    let nodes = try_join_all(starts).await.unwrap();
    let founded = nodes.iter().map(|node| node.initialize(TIMEOUT));
    try_join_all(founded).await.unwrap();
    for (node, group) in nodes.iter().zip(&groups) {
        node.set_groups(groups.clone(), BTreeSet::new());
        eventually("the group", async || node.store(group.id)).await.unwrap();
    }
    nodes
}

#[tokio::test]
async fn calls_and_watches_follow_a_key_space_to_another_server() {
    let dir = tempfile::tempdir().unwrap();
    let directory = Arc::new(SharedCache::new(Directory::default()));
    let record = |spec: Value| directory.update(|cache| cache.apply(&put(TENANT_STORES, json!({"spec": spec}))));
    let servers = Vec::from_iter(start_nodes(dir.path()).await.iter().map(|node| {
        let router = Router::new(
            node,
            Arc::clone(&directory),
            &PauseFreeClock::shared(),
            &Registry::new(),
        );
        let etcd = TenantEtcd::start(&router, Box::new(hanse_etcd::services));
        (RoutedKeySpaces::start(&router), etcd, router)
    }));
    let (spaces, etcd, router) = &servers[0];
    let agent = tower::service_fn(|request: http::Request<tonic::body::Body>| {
        let head = StoreHead {
            tenant: "t".into(),
            epoch: 1,
            path: request.uri().path().into(),
            headers: request.headers().clone(),
            needs_leader: false,
        };
        etcd.call("eu", head, HostFence::at(1), request.into_body())
    });
    let write = async || {
        let request = pb::PutRequest {
            key: "k".into(),
            ..Default::default()
        };
        let response = KvClient::new(agent).put(request).await;
        response.map(|response| response.into_inner().header.unwrap().revision)
    };
    let watch = async |start_revision| {
        let create = pb::WatchCreateRequest {
            key: "k".into(),
            start_revision,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let requests = stream::iter([pb::WatchRequest { request_union }]).chain(stream::pending());
        let mut responses = WatchClient::new(agent).watch(requests).await.unwrap().into_inner();
        assert!(!responses.message().await.unwrap().unwrap().canceled);
        responses
    };
    let [source, target] = [2, 3].map(|group| spaces.in_group(GroupId(group)));
    source.create("t", 1, StoreLimits::default()).await.unwrap();
    record(json!({"tenant": "t", "group": 2}));
    let before = write().await.unwrap();
    let open = watch(before + 1).await;

    let migration = Migration::new(&*source, &*target, "t", 1);
    while let Progress::Copying { .. } = migration.step().await.unwrap() {}
    migration.finish().await.unwrap();
    let end = open.collect::<Vec<_>>().await.pop().unwrap();
    assert_eq!(end.unwrap_err().code(), Code::Unavailable);
    let held = router.held.get();
    let catch_up = async {
        eventually("held calls", async || router.held.get() == held + 2)
            .await
            .unwrap();
        record(json!({"tenant": "t", "group": 2, "migration": {"target": 3}}));
    };
    let (after, mut resumed, ()) = tokio::join!(write(), watch(before + 1), catch_up);
    let after = after.unwrap();
    let events = resumed.message().await.unwrap().unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, after);

    assert_eq!(spaces.describe("t").await.unwrap().live_keys, 1);
    assert_history(&**spaces, [before, after]).await;

    // The first call of the next host fences this one, although it only reads and no controller has raised the fence.
    let successor = tower::service_fn(|request: http::Request<tonic::body::Body>| {
        let head = StoreHead {
            tenant: "t".into(),
            epoch: 2,
            path: request.uri().path().into(),
            headers: request.headers().clone(),
            needs_leader: false,
        };
        etcd.call("us", head, HostFence::at(2), request.into_body())
    });
    let read = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    KvClient::new(successor).range(read).await.unwrap();
    assert_eq!(write().await.unwrap_err().code(), Code::PermissionDenied);
}

async fn assert_history(spaces: &dyn hanse_state::KeySpaces, revisions: [i64; 2]) {
    let request = WatchRequest {
        key: "k".into(),
        start_revision: revisions[0],
        ..Default::default()
    };
    let mut history = spaces.watch(&Access::tenant("t"), request).await.unwrap();
    for expected in revisions {
        assert!(matches!(history.next().await, Some(WatchItem::Events { revision, .. }) if revision == expected));
    }
}
