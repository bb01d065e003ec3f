//! Tests of an admin listener: quota and alarms, HTTP/1.1 endpoints, snapshots, range streams, locks and elections.

use crate::support::Fixture;
use hanse_etcd::{
    AccessPolicy, ClusterAdmin, EtcdListener, ListenerSettings, MemberChange, MemberChangeError, MemberErrorKind,
    MoveLeaderError,
};
use hanse_meta::StoreLimits;
use hanse_state::pb::alarm_request::AlarmAction;
use hanse_state::pb::election::election_client::ElectionClient;
use hanse_state::pb::election::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use hanse_state::pb::health::{HealthCheckRequest, health_client::HealthClient};
use hanse_state::pb::lock::lock_client::LockClient;
use hanse_state::pb::lock::{LockRequest, UnlockRequest};
use hanse_state::pb::{
    self, AlarmType, kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};
use hanse_state::{Access, Store, StoreError};
use hanse_testkit::{TIMEOUT, eventually};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

#[derive(Debug)]
struct SingleMemberAdmin;

#[tonic::async_trait]
impl ClusterAdmin for SingleMemberAdmin {
    async fn members(&self, _linearizable: bool) -> Result<Vec<pb::Member>, StoreError> {
        Ok(Vec::new())
    }

    async fn change_members(
        &self,
        _change: MemberChange,
    ) -> Result<(Option<pb::Member>, Vec<pb::Member>), MemberChangeError> {
        Err(MemberChangeError::rejected(MemberErrorKind::NotFound, "no such member"))
    }

    async fn move_leader(&self, _to: u64) -> Result<(), MoveLeaderError> {
        Err(MoveLeaderError::BadTransferee)
    }
}

struct TestServer {
    fixture: Fixture,
    address: SocketAddr,
    channel: Channel,
    _dir: tempfile::TempDir,
}

async fn serve(quota: Option<u64>) -> TestServer {
    let fixture = Fixture::memory();
    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let end = fixture.supervisor.shutdown_token();
    let etcd_listener = EtcdListener {
        socket: listener.into(),
        tls: None,
        access_policy: AccessPolicy::Fixed(Access::tenant("admin")),
        admin: Some(Arc::new(SingleMemberAdmin)),
        settings: ListenerSettings {
            quota,
            spool: Some(dir.path().to_owned()),
            ..ListenerSettings::default()
        },
    };
    let store = fixture.store.clone();
    tokio::spawn(etcd_listener.serve(store, async move { end.cancelled().await }));
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect()
        .await
        .unwrap();
    TestServer {
        fixture,
        address,
        channel,
        _dir: dir,
    }
}

impl TestServer {
    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    async fn put(&self, key: &str, value: impl Into<bytes::Bytes>) -> Result<i64, tonic::Status> {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        };
        Ok(self.kv().put(request).await?.into_inner().header.unwrap().revision)
    }

    async fn alarm(&self, action: AlarmAction, member_id: u64, alarm: AlarmType) -> Vec<pb::AlarmMember> {
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id,
            alarm: alarm.into(),
        };
        self.maintenance().alarm(request).await.unwrap().into_inner().alarms
    }

    /// Sends an HTTP/1.1 request and returns the status line and the body.
    async fn http_request(&self, method: &str, path: &str) -> (String, String) {
        let mut stream = tokio::net::TcpStream::connect(self.address).await.unwrap();
        let request = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        (head.lines().next().unwrap().to_owned(), body.to_owned())
    }
}

async fn with_timeout<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future).await.expect(what)
}

#[tokio::test]
async fn exceeded_quota_rejects_growth_until_alarm_is_disarmed() {
    let server = serve(Some(64 << 10)).await;
    let mut last = 0;
    let rejected = loop {
        match server.put("k", vec![b'x'; 4096]).await {
            Ok(revision) => last = revision,
            Err(status) => break status,
        }
        assert!(last < 30, "the quota is never reached");
    };
    let no_space = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    assert_eq!((rejected.code(), rejected.message()), no_space);
    let alarms = server.alarm(AlarmAction::Get, 0, AlarmType::None).await;
    assert_eq!(alarms.len(), 1);
    assert_eq!(alarms[0].alarm, i32::from(AlarmType::Nospace));
    assert!(server.alarm(AlarmAction::Get, 0, AlarmType::Corrupt).await.is_empty());
    // Even small puts and lease grants are now rejected. Reads and compactions still work.
    assert_eq!(server.put("small", "v").await.unwrap_err().message(), no_space.1);
    let mut lease = LeaseClient::new(server.channel.clone());
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    assert_eq!(lease.lease_grant(grant).await.unwrap_err().message(), no_space.1);
    let read = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    assert_eq!(server.kv().range(read).await.unwrap().into_inner().count, 1);
    let status = server
        .maintenance()
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(
        status.errors.iter().any(|error| error.contains("alarm:NOSPACE")),
        "{:?}",
        status.errors
    );
    assert_eq!(status.db_size_quota, 64 << 10);
    assert!(status.db_size_in_use > 32 << 10 && status.db_size >= status.db_size_in_use);
    let (line, body) = server.http_request("GET", "/health").await;
    assert_eq!(body, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
    assert_eq!(line, "HTTP/1.1 503 Service Unavailable");
    assert_eq!(
        server.http_request("GET", "/health?exclude=NOSPACE").await.0,
        "HTTP/1.1 200 OK"
    );
    let compact = pb::CompactionRequest {
        revision: last,
        physical: true,
    };
    server.kv().compact(compact).await.unwrap();
    let after = server
        .maintenance()
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(
        after.db_size_in_use < 16 << 10,
        "a physical compaction frees space before it returns"
    );
    assert_eq!(server.put("small", "v").await.unwrap_err().message(), no_space.1);
    let disarmed = server
        .alarm(AlarmAction::Deactivate, alarms[0].member_id, AlarmType::Nospace)
        .await;
    assert_eq!(disarmed, alarms);
    server.put("small", "v").await.unwrap();
    assert!(server.alarm(AlarmAction::Get, 0, AlarmType::None).await.is_empty());
    server.fixture.stop().await;
}

/// The client never compacts, like a kube-apiserver that cannot write its compaction key.
#[tokio::test]
async fn limited_space_compacts_its_history_automatically() {
    let server = serve(None).await;
    let limits = StoreLimits {
        bytes: 32 << 10,
        ..StoreLimits::default()
    };
    let store = &server.fixture.store;
    store.set_limits("admin", limits).await.unwrap();
    let limit = 5 * limits.bytes;
    for n in 0..60 {
        // Writes may be rejected until pruning has caught up.
        eventually(&format!("write {n} of 60"), async || {
            let written = server.put("k", vec![b'x'; 4096]).await;
            written.inspect_err(|status| assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded"))
        })
        .await
        .unwrap();
        let usage = store.machine().usage(&Access::tenant("admin")).unwrap();
        assert!(usage.bytes <= limit, "{} bytes", usage.bytes);
    }
    server.fixture.stop().await;
}

#[tokio::test]
async fn corrupt_alarm_rejects_all_writes() {
    let server = serve(None).await;
    server.put("k", "v").await.unwrap();
    assert_eq!(
        server.alarm(AlarmAction::Activate, 7, AlarmType::Corrupt).await.len(),
        1
    );
    let rejected = server.put("k", "v").await.unwrap_err();
    assert_eq!(
        (rejected.code(), rejected.message()),
        (Code::DataLoss, "etcdserver: corrupt cluster")
    );
    assert_eq!(
        server.http_request("GET", "/readyz").await.1,
        "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n[+]linearizable_read ok\n\
[+]non_learner ok\n\n"
    );
    server.alarm(AlarmAction::Deactivate, 7, AlarmType::Corrupt).await;
    server.put("k", "v").await.unwrap();
    server.fixture.stop().await;
}

#[tokio::test]
async fn health_and_metrics_endpoints_are_served_over_http1() {
    let server = serve(None).await;
    let ok = "HTTP/1.1 200 OK".to_owned();
    for (path, body) in [
        ("/health", r#"{"health":"true","reason":""}"#),
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/readyz/linearizable_read?verbose", "[+]linearizable_read ok\nok\n"),
        (
            "/version",
            r#"{"etcdserver":"3.6.11","etcdcluster":"3.6.0","storage":"3.6.0"}"#,
        ),
    ] {
        assert_eq!(
            server.http_request("GET", path).await,
            (ok.clone(), body.to_owned()),
            "{path}"
        );
    }
    let (line, body) = server.http_request("GET", "/metrics").await;
    assert_eq!(line, ok);
    for sample in [
        "etcd_server_has_leader 1\n",
        "# TYPE etcd_mvcc_db_total_size_in_bytes gauge\n",
    ] {
        assert!(body.contains(sample), "{sample} in {body}");
    }
    assert_eq!(
        server.http_request("POST", "/health").await.0,
        "HTTP/1.1 405 Method Not Allowed"
    );
    assert_eq!(server.http_request("GET", "/nothing").await.0, "HTTP/1.1 404 Not Found");
    server.fixture.stop().await;
}

#[tokio::test]
async fn range_stream_chunks_form_one_range_at_one_revision() {
    let server = serve(None).await;
    for n in 0..100 {
        server.put(&format!("k{n:03}"), vec![b'z' - n % 20; 100]).await.unwrap();
    }
    let value = pb::range_request::SortTarget::Value.into();
    for (limit, revision, keys_only, sort_target) in [
        (0, 0, false, 0),
        (0, 0, false, value),
        (35, 0, false, 0),
        (100, 0, true, 0),
        (0, 60, false, 0),
        (3, 0, false, 0),
    ] {
        let request = pb::RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            limit,
            revision,
            keys_only,
            ..Default::default()
        };
        let mut want = server.kv().range(request.clone()).await.unwrap().into_inner();
        // A sort target without an order is ignored if there is more than one chunk.
        let request = pb::RangeRequest { sort_target, ..request };
        let mut stream = server.kv().range_stream(request).await.unwrap().into_inner();
        let mut have = pb::RangeResponse::default();
        let mut chunks = 0;
        while let Some(chunk) = stream.message().await.unwrap() {
            let chunk = chunk.range_response.unwrap();
            assert!(have.header.is_none(), "no chunk may follow the one with the header");
            have.kvs.extend(chunk.kvs);
            (have.header, have.more, have.count) = (chunk.header, chunk.more, chunk.count);
            chunks += 1;
            // This write happens between chunks, so it must not appear in any of them.
            let written = server.put("k999", "late").await.unwrap();
            if let Some(header) = &mut want.header {
                header.revision = header.revision.min(written);
            }
        }
        assert_eq!(have, want, "limit {limit} revision {revision}");
        assert!(chunks > 1 || have.kvs.len() <= 10);
        let delete = pb::DeleteRangeRequest {
            key: "k999".into(),
            ..Default::default()
        };
        server.kv().delete_range(delete).await.unwrap();
    }
    for (range_end, limit) in [("k009", 0), ("l", 7)] {
        let request = pb::RangeRequest {
            key: "k".into(),
            range_end: range_end.into(),
            limit,
            sort_target: value,
            ..Default::default()
        };
        let want = server.kv().range(request.clone()).await.unwrap().into_inner();
        let mut stream = server.kv().range_stream(request).await.unwrap().into_inner();
        let chunk = stream.message().await.unwrap().unwrap().range_response.unwrap();
        assert_eq!(chunk.kvs, want.kvs, "results must be sorted by the sort target");
        assert!(chunk.kvs.is_sorted_by_key(|kv| kv.value.clone()) && chunk.kvs.len() >= 7);
        assert!(stream.message().await.unwrap().is_none());
    }
    let sorted = pb::RangeRequest {
        key: "k".into(),
        sort_order: 2,
        ..Default::default()
    };
    assert_eq!(
        server.kv().range_stream(sorted).await.unwrap_err().code(),
        Code::Unimplemented
    );
    server.fixture.stop().await;
}

#[tokio::test]
async fn hash_of_old_revision_ignores_later_changes() {
    let server = serve(None).await;
    let hash = async |revision| {
        let request = pb::HashKvRequest { revision };
        server.maintenance().hash_kv(request).await.map(|response| {
            let response = response.into_inner();
            (response.hash, response.hash_revision)
        })
    };
    for n in 0..10 {
        server.put("a", n.to_string()).await.unwrap();
    }
    let middle = hash(6).await.unwrap();
    let now = hash(0).await.unwrap();
    assert_eq!((middle.1, now.1), (6, 11));
    assert_ne!(middle.0, now.0);
    server.put("b", "1").await.unwrap();
    assert_eq!(hash(11).await.unwrap(), now);
    let compact = pb::CompactionRequest {
        revision: 6,
        physical: true,
    };
    server.kv().compact(compact).await.unwrap();
    assert_eq!(hash(6).await.unwrap(), middle);
    assert!(hash(5).await.unwrap_err().message().contains("has been compacted"));
    assert!(hash(13).await.unwrap_err().message().contains("future revision"));
    server.fixture.stop().await;
}

#[tokio::test]
async fn unlock_passes_lock_to_next_waiter() {
    let server = serve(None).await;
    let mut lease = LeaseClient::new(server.channel.clone());
    let mut granted = Vec::new();
    for id in [21, 22] {
        let grant = pb::LeaseGrantRequest { ttl: 600, id };
        granted.push(lease.lease_grant(grant).await.unwrap().into_inner().id);
    }
    let lock_request = |lease| LockRequest {
        name: "lock".into(),
        lease,
    };
    let mut locks = LockClient::new(server.channel.clone());
    let first = locks.lock(lock_request(granted[0])).await.unwrap().into_inner();
    assert_eq!(first.key, "lock/15");
    let again = locks.lock(lock_request(granted[0])).await.unwrap().into_inner();
    assert_eq!(again.key, first.key, "locking again with the same lease succeeds");
    let mut other = locks.clone();
    let waiting = tokio::spawn(async move { other.lock(lock_request(22)).await });
    let waits = async || {
        let request = pb::RangeRequest {
            key: "lock/16".into(),
            ..Default::default()
        };
        server.kv().range(request).await.unwrap().into_inner().count > 0
    };
    eventually("the second in line", waits).await.unwrap();
    assert!(!waiting.is_finished());
    locks.unlock(UnlockRequest { key: first.key }).await.unwrap();
    let second = with_timeout("the lock", waiting).await.unwrap().unwrap().into_inner();
    assert_eq!(second.key, "lock/16");
    let gone = locks.lock(lock_request(99)).await.unwrap_err();
    assert_eq!(gone.message(), "etcdserver: requested lease not found");
    server.fixture.stop().await;
}

#[tokio::test]
async fn election_has_one_leader_and_notifies_observers() {
    let server = serve(None).await;
    let mut lease = LeaseClient::new(server.channel.clone());
    for id in [1, 2] {
        lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
    }
    let mut election = ElectionClient::new(server.channel.clone());
    let named = || LeaderRequest { name: "chair".into() };
    assert_eq!(
        election.leader(named()).await.unwrap_err().message(),
        "election: no leader"
    );
    let campaign = |lease, value: &'static str| CampaignRequest {
        name: "chair".into(),
        lease,
        value: value.into(),
    };
    let first = election
        .campaign(campaign(1, "a"))
        .await
        .unwrap()
        .into_inner()
        .leader
        .unwrap();
    let mut observed = election.observe(named()).await.unwrap().into_inner();
    let mut next = async || {
        let leader = with_timeout("a leader", observed.message()).await.unwrap().unwrap();
        leader.kv.unwrap().value
    };
    assert_eq!(next().await, "a");
    let mut other = election.clone();
    let waiting = tokio::spawn(async move { other.campaign(campaign(2, "b")).await });
    let proclaim = ProclaimRequest {
        leader: Some(first.clone()),
        value: "a2".into(),
    };
    election.proclaim(proclaim.clone()).await.unwrap();
    assert_eq!(next().await, "a2");
    let resign = ResignRequest { leader: Some(first) };
    // Wait until the second candidate is queued, so that the election always has a leader.
    let two = async || {
        let request = pb::RangeRequest {
            key: "chair/2".into(),
            ..Default::default()
        };
        server.kv().range(request).await.unwrap().into_inner().count > 0
    };
    eventually("the second in line", two).await.unwrap();
    election.resign(resign.clone()).await.unwrap();
    with_timeout("the second's turn", waiting).await.unwrap().unwrap();
    assert_eq!(next().await, "b");
    assert_eq!(
        election.proclaim(proclaim).await.unwrap_err().message(),
        "election: not leader"
    );
    election.resign(resign).await.unwrap();
    let leader = election.leader(named()).await.unwrap().into_inner().kv.unwrap();
    assert_eq!(leader.value, "b");
    server.fixture.stop().await;
}

#[tokio::test]
async fn health_can_be_watched() {
    let server = serve(None).await;
    let mut health = HealthClient::new(server.channel.clone());
    let mut statuses = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    let first = with_timeout("the first status", statuses.message())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(first.status, 1);
    // The server's shutdown would wait for the stream to end.
    drop(statuses);
    server.fixture.stop().await;
}

#[tokio::test]
async fn snapshot_ends_with_its_checksum() {
    let server = serve(None).await;
    for n in 0..500 {
        server.put(&format!("key-{n}"), vec![b'x'; 2000]).await.unwrap();
    }
    let mut stream = server
        .maintenance()
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut all = Vec::new();
    let mut messages = 0;
    while let Some(response) = stream.message().await.unwrap() {
        assert_eq!(response.header.is_some(), messages == 0);
        all.extend_from_slice(&response.blob);
        messages += 1;
    }
    let (data, sum) = all.split_at(all.len() - 32);
    assert!(messages > 3 && data.len() > 1_000_000 && data.len() % 512 == 0);
    let hex: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, hanse_crypto::pki::sha256_hex(data));
    assert_eq!(server.fixture.store.revision(), 501);
    server.fixture.stop().await;
}
