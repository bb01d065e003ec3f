//! Differential tests with many short call sequences. A failing sequence is shrunk and saved as a regression.
//!
//! Both stores are reused. Before each sequence, all keys are deleted and compacted, and revisions are counted from
//! that point. `HANSE_DIFF_CASES` sets the number of sequences.

use super::*;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, FileFailurePersistence, TestCaseError, TestRunner};

/// Default number of sequences.
const DEFAULT_CASES: u32 = 60;
/// Maximum number of sequences that run in parallel. They spend most of their time waiting for responses.
const MAX_WORKERS: u32 = 6;
/// Maximum number of calls in one sequence.
const MAX_CALLS: usize = 40;

/// A backend, and its revision that corresponds to revision 1 of the sequence.
struct SequenceBackend<'a> {
    backend: &'a Backend,
    first: i64,
    live: Stream,
}

/// Translates revisions between a sequence and a backend. Values of 0 or less are unchanged.
struct RevisionShift(i64);

impl RevisionShift {
    fn revision(&self, revision: &mut i64) {
        if *revision > 0 {
            *revision += self.0;
        }
    }

    fn range(&self, req: &mut pb::RangeRequest) {
        let bounds = [&mut req.min_mod_revision, &mut req.max_mod_revision];
        let more = [
            &mut req.min_create_revision,
            &mut req.max_create_revision,
            &mut req.revision,
        ];
        bounds
            .into_iter()
            .chain(more)
            .for_each(|revision| self.revision(revision));
    }

    fn txn(&self, req: &mut pb::TxnRequest) {
        use compare::TargetUnion as U;
        for compare in &mut req.compare {
            if let Some(U::CreateRevision(revision) | U::ModRevision(revision)) = &mut compare.target_union {
                self.revision(revision);
            }
        }
        for op in req.success.iter_mut().chain(&mut req.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestTxn(txn)) => self.txn(txn),
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
    }

    fn call(&self, mut call: Call) -> Call {
        match &mut call {
            Call::Range(req) | Call::RangeStream(req) => self.range(req),
            Call::Txn(req) => self.txn(req),
            Call::Compact(revision) => self.revision(revision),
            Call::Put(_) | Call::Delete(_) | Call::Grant(..) | Call::Revoke(_) | Call::TimeToLive(_) | Call::Leases => {
            }
        }
        call
    }

    fn header(&self, header: &mut Option<pb::ResponseHeader>) {
        if let Some(header) = header {
            self.revision(&mut header.revision);
        }
    }

    fn kvs<'a>(&self, kvs: impl IntoIterator<Item = &'a mut pb::KeyValue>) {
        for kv in kvs {
            self.revision(&mut kv.create_revision);
            self.revision(&mut kv.mod_revision);
        }
    }

    fn txn_response(&self, txn_response: &mut pb::TxnResponse) {
        self.header(&mut txn_response.header);
        for response in &mut txn_response.responses {
            match &mut response.response {
                Some(Response::ResponseRange(range)) => {
                    self.header(&mut range.header);
                    self.kvs(&mut range.kvs);
                }
                Some(Response::ResponsePut(put)) => {
                    self.header(&mut put.header);
                    self.kvs(&mut put.prev_kv);
                }
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.header(&mut delete.header);
                    self.kvs(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.txn_response(txn),
                None => {}
            }
        }
    }

    fn result(&self, mut response: CallResult) -> CallResult {
        match &mut response {
            CallResult::Range(range) => {
                self.header(&mut range.header);
                self.kvs(&mut range.kvs);
            }
            CallResult::Put(put) => {
                self.header(&mut put.header);
                self.kvs(&mut put.prev_kv);
            }
            CallResult::Delete(delete) => {
                self.header(&mut delete.header);
                self.kvs(&mut delete.prev_kvs);
            }
            CallResult::Txn(txn) => self.txn_response(txn),
            CallResult::Revision(revision) => self.revision(revision),
            CallResult::Lease(..) | CallResult::Leases(_) | CallResult::Rejected(..) => {}
        }
        response
    }

    fn events(&self, mut response: pb::WatchResponse) -> pb::WatchResponse {
        for event in &mut response.events {
            self.kvs(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
        self.revision(&mut response.compact_revision);
        response
    }
}

fn everything(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
        start_revision,
        ..Default::default()
    }
}

impl SequenceBackend<'_> {
    /// Resets a backend, so that it has a single key at revision 1 of the sequence.
    async fn new(backend: &Backend) -> SequenceBackend<'_> {
        for lease in LEASES {
            // The lease may not exist.
            backend.run(Call::Revoke(lease)).await;
        }
        let put = || {
            Call::Put(pb::PutRequest {
                key: "m".into(),
                value: "v0".into(),
                ..Default::default()
            })
        };
        let all = pb::DeleteRangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        };
        for call in [put(), Call::Delete(all)] {
            assert!(!matches!(backend.run(call).await, CallResult::Rejected(..)));
        }
        let compacted = backend.run(Call::Compact(backend.now().await)).await;
        assert!(matches!(compacted, CallResult::Revision(_)), "{compacted:?}");
        // Watch from now. etcd syncs a watcher on a past revision in the background, and a compaction could overtake
        // it.
        let mut live = Stream::open(backend, everything(0)).await;
        assert!(live.next_response().await.created);
        backend.run(put()).await;
        let first = backend.now().await;
        SequenceBackend { backend, first, live }
    }

    fn to_backend(&self) -> RevisionShift {
        RevisionShift(self.first - 1)
    }

    fn to_sequence(&self) -> RevisionShift {
        RevisionShift(1 - self.first)
    }

    async fn run(&self, call: &Call) -> CallResult {
        let response = self.backend.run(self.to_backend().call(call.clone())).await;
        self.to_sequence().result(response)
    }

    async fn now(&self) -> i64 {
        self.backend.now().await - self.first + 1
    }

    async fn collect_events(stream: &mut Stream, to_sequence: RevisionShift, up_to: i64) -> Vec<String> {
        let mut seen = Vec::new();
        for response in stream.collect(up_to).await {
            format_response(&to_sequence.events(response), &mut seen);
        }
        seen
    }

    /// Returns the events that a new watch receives up to revision `now`.
    async fn watch(&self, create: &pb::WatchCreateRequest, now: i64) -> Vec<String> {
        let mut create = create.clone();
        let start = create.start_revision;
        self.to_backend().revision(&mut create.start_revision);
        let mut stream = Stream::open(self.backend, create).await;
        let first = stream.next_response().await;
        let mut seen = Vec::new();
        let ended = first.canceled;
        format_response(&self.to_sequence().events(first), &mut seen);
        if !ended && start <= now {
            seen.extend(Self::collect_events(&mut stream, self.to_sequence(), now + self.first - 1).await);
        }
        seen
    }

    async fn live(&mut self, now: i64) -> Vec<String> {
        let to_sequence = self.to_sequence();
        Self::collect_events(&mut self.live, to_sequence, now + self.first - 1).await
    }
}

/// Generates a watch on which both stores must agree. Only this store keeps the previous value of an event exactly at
/// the compact revision.
fn generate_watch(random: &Random, now: i64, compact_revision: i64) -> pb::WatchCreateRequest {
    let start = if random.chance(30) {
        0
    } else {
        random.number(usize::try_from(now).unwrap() + 3)
    };
    let compacted = start > 0 && start < compact_revision;
    pb::WatchCreateRequest {
        start_revision: if compacted { compact_revision } else { start },
        prev_kv: start > compact_revision && random.chance(70),
        watch_id: 0,
        ..create(random, now)
    }
}

async fn sequence([theirs, ours]: &[Backend; 2], seeds: &[u64]) -> Result<(), String> {
    let mut theirs = SequenceBackend::new(theirs).await;
    let mut ours = SequenceBackend::new(ours).await;
    let mut now = 1;
    let mut compact_revision = 0;
    for (index, seed) in seeds.iter().enumerate() {
        let random = Random(SeededRng::new(*seed));
        if random.chance(8) {
            let create = generate_watch(&random, now, compact_revision);
            let want = theirs.watch(&create, now).await;
            let have = ours.watch(&create, now).await;
            if have != want {
                return Err(format!("watch {index}: {create:?}\nours: {have:#?}\netcd's: {want:#?}"));
            }
            continue;
        }
        let call = call(&random, now);
        let want = theirs.run(&call).await;
        let have = ours.run(&call).await;
        if have != want {
            return Err(format!("call {index}: {call:?}\nours: {have:?}\netcd's: {want:?}"));
        }
        if let (Call::Compact(revision), CallResult::Revision(_)) = (&call, &have) {
            compact_revision = *revision;
        }
        if let Call::Grant(SHORT_LEASE, _) = call {
            let revoke = Call::Revoke(SHORT_LEASE);
            theirs.run(&revoke).await;
            ours.run(&revoke).await;
        }
        now = theirs.now().await;
        let here = ours.now().await;
        if here != now {
            return Err(format!(
                "revision {here} here and {now} in etcd after call {index}: {call:?}"
            ));
        }
    }
    let want = theirs.live(now).await;
    let have = ours.live(now).await;
    if have == want {
        Ok(())
    } else {
        Err(format!("events of all keys\nours: {have:#?}\netcd's: {want:#?}"))
    }
}

/// Runs `cases` sequences against a dedicated etcd and store.
fn run_worker(cases: u32) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let (_etcd, _fixture, backends) = runtime.block_on(start_backends());
    let mut runner = TestRunner::new(Config {
        cases,
        source_file: Some(file!()),
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..Config::default()
    });
    // A call depends only on its seed and the current revision, so any subsequence is also valid.
    let seeds = proptest::collection::vec(proptest::num::u64::ANY.no_shrink(), 1..MAX_CALLS);
    let outcome = runner.run(&seeds, |seeds: Vec<u64>| {
        runtime
            .block_on(sequence(&backends, &seeds))
            .map_err(TestCaseError::fail)
    });
    outcome.map_err(|error| error.to_string())
}

#[test]
fn short_sequences_match_etcd() {
    let cases = std::env::var("HANSE_DIFF_CASES")
        .ok()
        .map_or(DEFAULT_CASES, |cases| cases.parse().unwrap());
    // Revisions are global to an etcd, so each parallel worker needs its own.
    let workers = cases.div_ceil(DEFAULT_CASES).min(MAX_WORKERS);
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..workers)
            .map(|_| scope.spawn(|| run_worker(cases.div_ceil(workers))))
            .collect();
        running.into_iter().map(|worker| worker.join().unwrap()).collect()
    });
    let failed: Vec<String> = outcomes.into_iter().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}
