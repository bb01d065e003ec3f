//! Differential tests against a real etcd. Generated calls to the KV, Lease and Watch services must give the same
//! responses, including revisions and error messages.

mod sequences;

use crate::support::Fixture;
use crate::support::etcd::{Etcd, wait_until_ready};
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::clock::timeout;
use hanse_base::rng::{Rng, SeededRng};
use hanse_state::Access;
use hanse_state::pb::{self, compare, request_op::Request, response_op::Response};
use hanse_state::pb::{
    kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

const KEYS: [&str; 9] = ["a", "b", "c", "ab", "abc", "b\0", "b\0c", "zz", "m"];
const LEASES: [i64; 3] = [11, 12, 13];
/// ID of a lease with a short TTL. It is revoked immediately, so that results do not depend on timing.
const SHORT_LEASE: i64 = 90;
const OPERATIONS: usize = 2500;

struct Random(SeededRng);

impl Random {
    fn below(&self, n: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % n
    }

    fn chance(&self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn number(&self, n: usize) -> i64 {
        i64::try_from(self.below(n)).unwrap()
    }

    fn key(&self) -> bytes::Bytes {
        if self.chance(2) {
            bytes::Bytes::new()
        } else {
            self.pick(&KEYS).into()
        }
    }

    fn end(&self) -> bytes::Bytes {
        match self.below(10) {
            0..5 => bytes::Bytes::new(),
            5..9 => self.pick(&KEYS).into(),
            _ => "\0".into(),
        }
    }

    fn revision(&self, now: i64) -> i64 {
        match self.below(10) {
            0..6 => 0,
            6 => now + self.number(4) - 1,
            _ => (now - self.number(30)).max(-1),
        }
    }

    fn range(&self, now: i64) -> pb::RangeRequest {
        let sorted = self.chance(25);
        let filtered = self.chance(15);
        let bound = |percent| {
            if filtered && self.chance(percent) {
                (now - self.number(40)).max(0)
            } else {
                0
            }
        };
        pb::RangeRequest {
            key: self.key(),
            range_end: self.end(),
            limit: if self.chance(30) { self.number(5) } else { 0 },
            revision: self.revision(now),
            sort_order: if sorted {
                i32::try_from(self.below(3)).unwrap()
            } else {
                0
            },
            sort_target: if sorted {
                i32::try_from(self.below(5)).unwrap()
            } else {
                0
            },
            serializable: self.chance(30),
            keys_only: self.chance(15),
            count_only: self.chance(10),
            min_mod_revision: bound(50),
            max_mod_revision: bound(30),
            min_create_revision: bound(30),
            max_create_revision: bound(30),
        }
    }

    fn put(&self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.key(),
            value: if self.chance(90) {
                format!("v{}", self.below(6)).into()
            } else {
                bytes::Bytes::new()
            },
            lease: if self.chance(15) { self.pick(&LEASES) } else { 0 },
            prev_kv: self.chance(30),
            ignore_value: self.chance(8),
            ignore_lease: self.chance(8),
        }
    }

    fn delete(&self) -> pb::DeleteRangeRequest {
        let range_end = if self.chance(70) {
            bytes::Bytes::new()
        } else {
            self.end()
        };
        pb::DeleteRangeRequest {
            key: self.key(),
            range_end,
            prev_kv: self.chance(50),
        }
    }

    /// Generates a delete with a bounded range. etcd's duplicate-key check treats an open-ended range as empty and
    /// allows the transaction, while this store rejects it.
    fn bounded_delete(&self) -> pb::DeleteRangeRequest {
        let delete = self.delete();
        if delete.range_end == "\0" {
            pb::DeleteRangeRequest {
                range_end: "zzz".into(),
                ..delete
            }
        } else {
            delete
        }
    }

    fn compare(&self, now: i64) -> pb::Compare {
        use compare::TargetUnion as U;
        let revision = || {
            if self.chance(30) {
                0
            } else {
                (now - self.number(20)).max(0)
            }
        };
        let target = self.below(5);
        let union = match target {
            0 => U::Version(self.number(4)),
            1 => U::CreateRevision(revision()),
            2 => U::ModRevision(revision()),
            3 => U::Value(format!("v{}", self.below(6)).into()),
            _ => U::Lease(if self.chance(50) { 0 } else { self.pick(&LEASES) }),
        };
        pb::Compare {
            result: i32::try_from(self.below(4)).unwrap(),
            target: i32::try_from(target).unwrap(),
            key: self.key(),
            target_union: (!self.chance(5)).then_some(union),
            range_end: if self.chance(20) {
                self.end()
            } else {
                bytes::Bytes::new()
            },
        }
    }

    fn txn(&self, now: i64, depth: usize) -> pb::TxnRequest {
        let ops = |limit: usize| -> Vec<pb::RequestOp> {
            let op = |_| {
                let request = match self.below(10) {
                    0..3 => Request::RequestRange(self.range(now)),
                    3..7 => Request::RequestPut(self.put()),
                    7..9 => Request::RequestDeleteRange(self.bounded_delete()),
                    _ if depth > 0 => Request::RequestTxn(self.txn(now, depth - 1)),
                    _ => Request::RequestPut(self.put()),
                };
                pb::RequestOp {
                    request: (!self.chance(1)).then_some(request),
                }
            };
            (0..self.below(limit + 1)).map(op).collect()
        };
        let compare = (0..self.below(3)).map(|_| self.compare(now)).collect();
        pb::TxnRequest {
            compare,
            success: ops(4),
            failure: ops(3),
        }
    }
}

/// One of the two stores under comparison.
#[derive(Clone)]
struct Backend {
    channel: Channel,
}

/// A response without the fields that depend on the server.
#[derive(Debug, PartialEq)]
enum CallResult {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    Delete(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Revision(i64),
    Lease(i64, i64, Vec<bytes::Bytes>),
    Leases(Vec<i64>),
    Rejected(tonic::Code, String),
}

fn normalize_header(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        *header = pb::ResponseHeader {
            revision: header.revision,
            ..Default::default()
        };
    }
}

/// Normalizes a range response. etcd's sort is unstable, so ties are ordered by key here. A limit may cut off any of
/// the tied keys, so the last group of ties is ignored.
fn normalize_range(req: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    normalize_header(&mut response.header);
    if req.keys_only {
        // etcd 3.7 omits the lease here. Version 3.6, which this store reports, does not.
        response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
    let sort_key: fn(&pb::KeyValue) -> (i64, bytes::Bytes) = match req.sort_target {
        1 => |kv| (kv.version, bytes::Bytes::new()),
        2 => |kv| (kv.create_revision, bytes::Bytes::new()),
        3 => |kv| (kv.mod_revision, bytes::Bytes::new()),
        4 => |kv| (0, kv.value.clone()),
        _ => return,
    };
    if response.more || req.keys_only {
        let last = response.kvs.last().map(sort_key);
        response.kvs.retain(|kv| Some(sort_key(kv)) != last);
    }
    let mut from = 0;
    while from < response.kvs.len() {
        let equal = response.kvs[from..]
            .iter()
            .take_while(|kv| sort_key(kv) == sort_key(&response.kvs[from]))
            .count();
        response.kvs[from..from + equal].sort_by(|a, b| a.key.cmp(&b.key));
        from += equal;
    }
}

fn normalize_txn(req: &pb::TxnRequest, actual: &mut pb::TxnResponse) {
    normalize_header(&mut actual.header);
    let ops = if actual.succeeded { &req.success } else { &req.failure };
    for (op, response) in ops.iter().zip(&mut actual.responses) {
        match (&op.request, &mut response.response) {
            (Some(Request::RequestRange(req)), Some(Response::ResponseRange(actual))) => normalize_range(req, actual),
            (Some(Request::RequestTxn(req)), Some(Response::ResponseTxn(actual))) => normalize_txn(req, actual),
            (_, Some(Response::ResponsePut(actual))) => normalize_header(&mut actual.header),
            (_, Some(Response::ResponseDeleteRange(actual))) => normalize_header(&mut actual.header),
            _ => {}
        }
    }
}

#[derive(Clone, Debug)]
enum Call {
    Range(pb::RangeRequest),
    /// The same range, read with `RangeStream`.
    RangeStream(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(i64),
    Grant(i64, i64),
    Revoke(i64),
    TimeToLive(i64),
    Leases,
}

fn call(random: &Random, now: i64) -> Call {
    match random.below(100) {
        0..25 => Call::Range(random.range(now)),
        25..30 => Call::RangeStream(random.range(now)),
        30..55 => Call::Put(random.put()),
        55..65 => Call::Delete(random.delete()),
        65..90 => Call::Txn(random.txn(now, 2)),
        90..92 => Call::Compact(now - random.number(25)),
        92..94 => Call::Grant(random.pick(&LEASES), random.pick(&[600, 600, 9_000_000_001])),
        94 => Call::Grant(SHORT_LEASE, random.pick(&[0, 1, -1])),
        95..97 => Call::Revoke(random.pick(&LEASES)),
        97..99 => Call::TimeToLive(random.pick(&LEASES)),
        _ => Call::Leases,
    }
}

impl Backend {
    async fn run(&self, call: Call) -> CallResult {
        match self.try_run(call).await {
            Ok(response) => response,
            Err(status) => CallResult::Rejected(status.code(), status.message().to_owned()),
        }
    }

    async fn try_run(&self, call: Call) -> Result<CallResult, tonic::Status> {
        let mut kv = KvClient::new(self.channel.clone());
        let mut lease = LeaseClient::new(self.channel.clone());
        Ok(match call {
            Call::Range(req) => {
                let mut response = kv.range(req.clone()).await?.into_inner();
                normalize_range(&req, &mut response);
                CallResult::Range(response)
            }
            Call::RangeStream(mut req) => {
                if req.sort_order == 0 {
                    // etcd's `RangeStream` skips keys if there is a sort target but no sort order.
                    req.sort_target = 0;
                }
                let mut response = pb::RangeResponse::default();
                let mut chunks = kv.range_stream(req.clone()).await?.into_inner();
                while let Some(chunk) = chunks.message().await? {
                    let chunk = chunk.range_response.unwrap();
                    response.kvs.extend(chunk.kvs);
                    (response.header, response.more, response.count) = (chunk.header, chunk.more, chunk.count);
                }
                normalize_range(&req, &mut response);
                CallResult::Range(response)
            }
            Call::Put(req) => {
                let mut response = kv.put(req).await?.into_inner();
                normalize_header(&mut response.header);
                CallResult::Put(response)
            }
            Call::Delete(req) => {
                let mut response = kv.delete_range(req).await?.into_inner();
                normalize_header(&mut response.header);
                CallResult::Delete(response)
            }
            Call::Txn(req) => {
                let mut response = kv.txn(req.clone()).await?.into_inner();
                normalize_txn(&req, &mut response);
                CallResult::Txn(response)
            }
            Call::Compact(revision) => {
                let response = kv
                    .compact(pb::CompactionRequest {
                        revision,
                        // Physical compactions are slow, so request only some.
                        physical: revision % 8 == 0,
                    })
                    .await?
                    .into_inner();
                CallResult::Revision(response.header.unwrap().revision)
            }
            Call::Grant(id, ttl) => {
                let response = lease.lease_grant(pb::LeaseGrantRequest { id, ttl }).await?.into_inner();
                CallResult::Lease(response.id, response.ttl, vec![])
            }
            Call::Revoke(id) => {
                let response = lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?.into_inner();
                CallResult::Revision(response.header.unwrap().revision)
            }
            Call::TimeToLive(id) => {
                let req = pb::LeaseTimeToLiveRequest { id, keys: true };
                let mut response = lease.lease_time_to_live(req).await?.into_inner();
                response.keys.sort();
                // The remaining TTL differs, because time passes between the two calls.
                CallResult::Lease(response.granted_ttl, response.ttl.min(1), response.keys)
            }
            Call::Leases => {
                let response = lease.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner();
                let mut ids: Vec<_> = response.leases.iter().map(|lease| lease.id).collect();
                ids.sort_unstable();
                CallResult::Leases(ids)
            }
        })
    }

    async fn now(&self) -> i64 {
        let req = pb::RangeRequest {
            key: "x".into(),
            ..Default::default()
        };
        KvClient::new(self.channel.clone())
            .range(req)
            .await
            .unwrap()
            .into_inner()
            .header
            .unwrap()
            .revision
    }
}

/// A watch stream whose responses are normalized where the two stores may differ.
struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
    /// Number of open watches. Without one, etcd does not respond to progress requests.
    open: usize,
}

/// Timeout for a progress response that etcd may never send. The events received until then are compared.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

impl Stream {
    /// Opens a stream with its first watch, because etcd sends the response headers only with the first message.
    async fn open(backend: &Backend, create: pb::WatchCreateRequest) -> Self {
        let (requests, stream) = mpsc::channel(16);
        let first = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.send(first).await.unwrap();
        let mut client = WatchClient::new(backend.channel.clone());
        let responses = client.watch(ReceiverStream::new(stream)).await.unwrap().into_inner();
        Self {
            requests,
            responses,
            open: 0,
        }
    }

    async fn send(&self, request: RequestUnion) {
        self.requests
            .send(pb::WatchRequest {
                request_union: Some(request),
            })
            .await
            .unwrap();
    }

    async fn next_response(&mut self) -> pb::WatchResponse {
        let clock = PauseFreeClock::shared();
        let response = timeout(&*clock, Duration::from_secs(60), self.responses.message())
            .await
            .expect("timed out waiting for a response");
        let response = response.unwrap().expect("the stream ended unexpectedly");
        self.count(&response);
        response
    }

    fn count(&mut self, response: &pb::WatchResponse) {
        self.open += usize::from(response.created);
        self.open = self.open.saturating_sub(usize::from(response.canceled));
    }

    /// Reads until all events up to `revision` have arrived, and returns the responses in order.
    async fn collect(&mut self, revision: i64) -> Vec<pb::WatchResponse> {
        let clock = PauseFreeClock::shared();
        let mut all = Vec::new();
        let end = clock.mono() + PROGRESS_TIMEOUT;
        while self.open > 0 && clock.mono() < end {
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
                .await;
            let Ok(response) = timeout(&*clock, Duration::from_millis(100), self.responses.message()).await else {
                continue;
            };
            let response = response.unwrap().expect("the stream ended unexpectedly");
            if response.watch_id == -1 && !response.created {
                assert!(response.events.is_empty());
                if response.header.unwrap().revision >= revision {
                    return all;
                }
                continue;
            }
            self.count(&response);
            all.push(response);
        }
        all
    }

    /// Like `collect`, but formats the responses with [`format_response`].
    async fn drain(&mut self, revision: i64) -> Vec<String> {
        let mut seen = Vec::new();
        for response in self.collect(revision).await {
            format_response(&response, &mut seen);
        }
        seen
    }
}

fn format_response(response: &pb::WatchResponse, seen: &mut Vec<String>) {
    let id = response.watch_id;
    if response.created || response.canceled {
        let created = response.created;
        let canceled = response.canceled;
        let compacted = response.compact_revision;
        seen.push(format!(
            "{id}: created {created} canceled {canceled} compacted {compacted} {}",
            response.cancel_reason
        ));
    }
    for event in &response.events {
        seen.push(format!("{id}: {event:?}"));
    }
}

async fn start_backends() -> (Etcd, Fixture, [Backend; 2]) {
    let etcd = Etcd::start().await;
    let fixture = Fixture::memory();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let end = fixture.supervisor.shutdown_token();
    let serve = hanse_etcd::serve_plain(listener, fixture.store.clone(), Access::tenant("diff"), async move {
        end.cancelled().await;
    });
    tokio::spawn(serve);
    let channel = Endpoint::from_shared(address).unwrap().connect_lazy();
    wait_until_ready(channel.clone()).await;
    let backends = [
        Backend {
            channel: etcd.channel.clone(),
        },
        Backend { channel },
    ];
    (etcd, fixture, backends)
}

fn create(random: &Random, now: i64) -> pb::WatchCreateRequest {
    let mut filters = Vec::new();
    for kind in [0, 1] {
        if random.chance(15) {
            filters.push(kind);
        }
    }
    pb::WatchCreateRequest {
        key: random.key(),
        range_end: random.end(),
        start_revision: match random.below(10) {
            0..2 => 0,
            2 => now + random.number(3),
            3 => -random.number(3),
            _ => (now - random.number(400)).max(1),
        },
        filters,
        prev_kv: random.chance(70),
        watch_id: if random.chance(20) { random.number(6) } else { 0 },
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_calls_match_etcd() {
    let (_etcd, _fixture, [theirs, ours]) = start_backends().await;
    let random = Random(SeededRng::new(20_261_121));
    let req = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
        ..Default::default()
    };
    let mut live = Vec::new();
    for backend in [&theirs, &ours] {
        let mut stream = Stream::open(backend, req.clone()).await;
        assert!(stream.next_response().await.created);
        live.push(stream);
    }
    let mut now = 1;
    for index in 0..OPERATIONS {
        let call = call(&random, now);
        let want = theirs.run(call.clone()).await;
        let have = ours.run(call.clone()).await;
        assert_eq!(have, want, "call {index} (left: Hanse, right: etcd): {call:?}");
        if let Call::Grant(SHORT_LEASE, _) = call {
            let revoke = Call::Revoke(SHORT_LEASE);
            assert_eq!(ours.run(revoke.clone()).await, theirs.run(revoke).await);
        }
        now = theirs.now().await;
        assert_eq!(ours.now().await, now, "revision after call {index}: {call:?}");
    }
    let want = live[0].drain(now).await;
    let have = live[1].drain(now).await;
    assert!(want.len() > OPERATIONS / 4, "{} events", want.len());
    for (index, (have, want)) in have.iter().zip(&want).enumerate() {
        assert_eq!(have, want, "event {index}");
    }
    assert_eq!(have.len(), want.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_watches_match_etcd() {
    let (_etcd, _fixture, [theirs, ours]) = start_backends().await;
    let random = Random(SeededRng::new(7));
    let mut now = 1;
    for _ in 0..600 {
        let call = match random.below(4) {
            0 => Call::Delete(random.delete()),
            1 => Call::Txn(random.txn(now, 1)),
            _ => Call::Put(random.put()),
        };
        let have = ours.run(call.clone()).await;
        let want = theirs.run(call.clone()).await;
        assert_eq!(have, want, "left: Hanse, right: etcd: {call:?}");
        now = theirs.now().await;
    }
    let compaction = Call::Compact(now - 250);
    assert_eq!(ours.run(compaction.clone()).await, theirs.run(compaction).await);
    for index in 0..150 {
        let create = create(&random, now);
        let mut responses = Vec::new();
        for backend in [&theirs, &ours] {
            let mut stream = Stream::open(backend, create.clone()).await;
            let mut seen = Vec::new();
            let first = stream.next_response().await;
            format_response(&first, &mut seen);
            let compacted = create.start_revision > 0 && create.start_revision < now - 250;
            if compacted && !first.canceled {
                format_response(&stream.next_response().await, &mut seen);
            } else if !first.canceled && create.start_revision <= now {
                seen.extend(stream.drain(now).await);
            }
            // Create another watch with an explicit ID, then cancel it.
            stream
                .send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    watch_id: 5,
                    ..create.clone()
                }))
                .await;
            stream
                .send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 5 }))
                .await;
            responses.push(seen);
        }
        assert_eq!(
            responses[1], responses[0],
            "watch {index} (left: Hanse, right: etcd): {create:?}"
        );
    }
}
