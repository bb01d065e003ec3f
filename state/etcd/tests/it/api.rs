//! Tests of the etcd API over a real connection that do not need a real etcd for comparison.

use crate::support::Fixture;
use bytes::Bytes;
use hanse_base::clock::testing::ManualClock;
use hanse_base::clock::{SystemClock, timeout};
use hanse_state::Access;
use hanse_state::pb::lock::LockRequest;
use hanse_state::pb::{
    self, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op, watch_client::WatchClient, watch_request::RequestUnion,
};
use prost::Message as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::Service as _;

async fn serve() -> (Fixture, Channel) {
    let fixture = Fixture::memory();
    let channel = connect(&fixture, Access::tenant("api")).await;
    (fixture, channel)
}

async fn connect(fixture: &Fixture, access: Access) -> Channel {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let end = fixture.supervisor.shutdown_token();
    let store = fixture.store.clone();
    let serve = hanse_etcd::serve_plain(listener, store, access, async move {
        end.cancelled().await;
    });
    tokio::spawn(serve);
    Endpoint::from_shared(address).unwrap().connect().await.unwrap()
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
}

impl WatchStream {
    async fn open(channel: &Channel, create: pb::WatchCreateRequest) -> Self {
        let (requests, stream) = mpsc::channel(16);
        let this = RequestUnion::CreateRequest(create);
        let request = pb::WatchRequest {
            request_union: Some(this),
        };
        requests.send(request).await.unwrap();
        let responses = WatchClient::new(channel.clone())
            .max_decoding_message_size(usize::MAX)
            .watch(ReceiverStream::new(stream))
            .await
            .unwrap()
            .into_inner();
        let mut this = Self { requests, responses };
        assert!(this.next().await.created);
        this
    }

    async fn send(&self, request: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(request),
        };
        self.requests.send(request).await.unwrap();
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let clock = SystemClock::new();
        let next = timeout(&clock, Duration::from_secs(60), self.responses.next()).await;
        next.expect("timed out waiting for a response").unwrap().unwrap()
    }
}

fn all() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
        ..Default::default()
    }
}

#[tokio::test]
async fn open_streams_of_a_former_host_do_not_deliver_the_writes_of_the_next() {
    use hanse_state::pb::election::{LeaderRequest, election_client::ElectionClient};
    let (fixture, unfenced) = serve().await;
    let former = connect(&fixture, Access::tenant("api").with_epoch(1)).await;
    let mut kv = KvClient::new(unfenced);
    kv.put(put("secrets/a", "old")).await.unwrap();
    let mut watch = WatchStream::open(&former, all()).await;
    let mut election = ElectionClient::new(former);
    let request = LeaderRequest { name: "secrets".into() };
    let mut leaders = election.observe(request).await.unwrap().into_inner();
    leaders.next().await.unwrap().unwrap();

    let fenced = hanse_state::Store::set_fence(fixture.store.as_ref(), "api", hanse_meta::HostFence::at(2));
    fenced.await.unwrap();
    kv.put(put("secrets/a", "new")).await.unwrap();
    let errors = [
        watch.responses.next().await.unwrap().unwrap_err(),
        leaders.next().await.unwrap().unwrap_err(),
    ];
    assert_eq!(errors.map(|error| error.code()), [Code::PermissionDenied; 2]);
}

#[tokio::test]
async fn loss_of_the_leader_ends_only_the_streams_that_require_one() {
    let (fixture, channel) = serve().await;
    let machine = hanse_state::Store::machine(fixture.store.as_ref());
    // A loss before a stream begins does not concern it.
    machine.notify_leader_loss();

    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(all())),
    };
    let mut request = tonic::Request::new(tokio_stream::iter([create]).chain(tokio_stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let response = WatchClient::new(channel.clone()).watch(request).await;
    let mut strict = response.unwrap().into_inner();
    assert!(strict.next().await.unwrap().unwrap().created);

    let mut lenient = WatchStream::open(&channel, all()).await;
    let mut kv = KvClient::new(channel);
    kv.put(put("a", "before")).await.unwrap();
    assert_eq!(strict.next().await.unwrap().unwrap().events.len(), 1);
    assert_eq!(lenient.next().await.events.len(), 1);

    machine.notify_leader_loss();
    let error = strict.next().await.unwrap().unwrap_err();
    assert_eq!(error.message(), "etcdserver: no leader");
    kv.put(put("a", "after")).await.unwrap();
    assert_eq!(lenient.next().await.events.len(), 1);
}

#[tokio::test]
async fn requests_without_access_are_rejected() {
    let fixture = Fixture::memory();
    let services = hanse_etcd::services(fixture.store.clone());
    let status = KvClient::new(services.clone())
        .range(pb::RangeRequest::default())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    let status = MaintenanceClient::new(services)
        .status(pb::StatusRequest {})
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    fixture.stop().await;
}

#[tokio::test]
async fn serializable_read_reports_its_age() {
    let (fixture, channel) = serve().await;
    let mut client = KvClient::new(channel);
    for (serializable, age) in [(true, Some("0")), (false, None)] {
        let request = pb::RangeRequest {
            key: "k".into(),
            serializable,
            ..Default::default()
        };
        let age_header = |head: &MetadataMap| head.get("hanse-age-ms").map(|value| value.to_str().unwrap().to_owned());
        let read = pb::RequestOp {
            request: Some(request_op::Request::RequestRange(request.clone())),
        };
        let txn = pb::TxnRequest {
            success: vec![read],
            ..Default::default()
        };
        let ages = [
            age_header(client.range(request.clone()).await.unwrap().metadata()),
            age_header(client.range_stream(request).await.unwrap().metadata()),
            age_header(client.txn(txn).await.unwrap().metadata()),
        ];
        assert_eq!(ages, [age; 3].map(|age| age.map(str::to_owned)));
    }
    fixture.stop().await;
}

#[tokio::test]
async fn status_member_list_and_headers_satisfy_clients() {
    let (fixture, channel) = serve().await;
    let status = MaintenanceClient::new(channel.clone())
        .status(pb::StatusRequest {})
        .await;
    let status = status.unwrap().into_inner();
    assert!(status.version.starts_with("3.6.") && status.leader != 0 && status.errors.is_empty());
    let list = pb::MemberListRequest::default();
    let members = ClusterClient::new(channel.clone()).member_list(list).await.unwrap();
    assert_eq!(members.into_inner().members.len(), 1);
    let header = KvClient::new(channel.clone()).put(put("a", "1")).await.unwrap();
    let header = header.into_inner().header.unwrap();
    assert_eq!((header.revision, header.member_id), (2, 1));
    // An unimplemented method must return exactly this code, because clients fall back on it.
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.Auth/UserList");
    let codec = tonic_prost::ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
    let request = tonic::Request::new(pb::RangeRequest::default());
    let response = client.unary(request, path, codec).await;
    assert_eq!(response.unwrap_err().code(), Code::Unimplemented);
    fixture.stop().await;
}

#[tokio::test]
async fn progress_never_overtakes_events() {
    let (fixture, channel) = serve().await;
    let mut kv = KvClient::new(channel.clone());
    let mut watch = WatchStream::open(&channel, all()).await;
    let create = pb::WatchCreateRequest {
        key: "other".into(),
        ..Default::default()
    };
    watch.send(RequestUnion::CreateRequest(create)).await;
    assert_eq!(watch.next().await.watch_id, 1);
    let mut seen = 1;
    for round in 0..200 {
        let revision = kv.put(put("k", &round.to_string())).await.unwrap();
        let revision = revision.into_inner().header.unwrap().revision;
        while seen < revision {
            watch
                .send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
                .await;
            let response = watch.next().await;
            let at = response.header.unwrap().revision;
            if response.watch_id == -1 {
                assert!(response.events.is_empty());
                assert!(
                    at <= seen,
                    "progress was reported at {at}, but only {seen} was delivered"
                );
            } else {
                for event in response.events {
                    seen = event.kv.unwrap().mod_revision;
                }
            }
        }
    }
    // All events have been received, so progress must reach the last revision.
    loop {
        watch
            .send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
            .await;
        let response = watch.next().await;
        assert_eq!(response.watch_id, -1);
        if response.header.unwrap().revision == seen {
            break;
        }
    }
    fixture.stop().await;
}

#[tokio::test]
async fn fragments_and_cancelled_watches() {
    let (fixture, channel) = serve().await;
    let mut kv = KvClient::new(channel.clone());
    let value = "x".repeat(900_000);
    for key in ["a", "b", "c"] {
        kv.put(put(key, &value)).await.unwrap();
    }
    let create = pb::WatchCreateRequest {
        start_revision: 2,
        fragment: true,
        ..all()
    };
    let mut watch = WatchStream::open(&channel, create).await;
    let mut events = 0;
    let mut responses = 0;
    while events < 3 {
        let response = watch.next().await;
        events += response.events.len();
        responses += 1;
        assert_eq!(response.events.len(), 1, "only one event fits in each fragment");
    }
    assert_eq!(responses, 3);
    watch
        .send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }))
        .await;
    let response = watch.next().await;
    assert!(response.canceled && response.watch_id == 0 && response.compact_revision == 0);
    kv.put(put("a", "2")).await.unwrap();
    watch.send(RequestUnion::CreateRequest(all())).await;
    let response = watch.next().await;
    assert!(
        response.created && response.watch_id == 1,
        "a watch ID must not be reused: {response:?}"
    );
    fixture.stop().await;
}

#[tokio::test]
async fn lease_keep_alives_share_one_stream() {
    let (fixture, channel) = serve().await;
    let mut lease = LeaseClient::new(channel);
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    let id = lease.lease_grant(grant).await.unwrap().into_inner().id;
    let (requests, stream) = mpsc::channel(4);
    for id in [id, 4711] {
        requests.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
    }
    let responses = lease.lease_keep_alive(ReceiverStream::new(stream)).await;
    let mut responses = responses.unwrap().into_inner();
    let first = responses.next().await.unwrap().unwrap();
    assert_eq!((first.id, first.ttl), (id, 60));
    let unknown = responses.next().await.unwrap().unwrap();
    assert_eq!((unknown.id, unknown.ttl), (4711, 0));
    drop((requests, responses, lease));
    fixture.stop().await;
}

#[tokio::test]
async fn call_is_cancelled_at_grpc_timeout() {
    let fixture = Fixture::memory();
    let clock = ManualClock::default();
    let calls = hanse_etcd::services_with_clock(fixture.store.clone(), Arc::new(clock.clone()));
    let lock = |limit: Option<&'static str>| {
        let message = LockRequest {
            name: Bytes::from_static(b"one"),
            lease: 0,
        };
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        let framed = [&[0], length.as_slice(), &message.encode_to_vec()].concat();
        let mut request = http::Request::post("/v3lockpb.Lock/Lock").header("content-type", "application/grpc");
        if let Some(limit) = limit {
            request = request.header("grpc-timeout", limit);
        }
        let body = tonic::body::Body::new(http_body_util::Full::new(Bytes::from(framed)));
        let mut request = request.body(body).unwrap();
        request.extensions_mut().insert(Access::tenant("api"));
        calls.clone().call(request)
    };
    let code = |response: &http::Response<_>| Status::from_header_map(response.headers()).map(|status| status.code());
    assert_eq!(code(&lock(Some("3S")).await.unwrap()), None, "the lock should be free");
    let mut second = lock(Some("3S"));
    assert!(futures::poll!(&mut second).is_pending());
    clock.advance(Duration::from_secs(3));
    assert_eq!(code(&second.await.unwrap()), Some(Code::DeadlineExceeded));
    assert_eq!(code(&lock(Some("3 s")).await.unwrap()), Some(Code::Internal));
    // The services keep the store alive.
    drop(calls);
    fixture.stop().await;
}
