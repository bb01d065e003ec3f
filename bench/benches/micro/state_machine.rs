//! Benchmarks of the MVCC state machine: applying commands, reading ranges and notifying watchers. They use RocksDB,
//! but no Raft log and no network.

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group};
use futures::FutureExt;
use hanse_state::engine::{RocksEngine, RocksOptions};
use hanse_state::mvcc::Machine;
use hanse_state::pb::{self, Command, command::command::Op, compare, request_op::Request};
use hanse_state::{Access, GroupId, WatchItem, WatchRequest};
use std::hint::black_box;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Number of keys in the store.
const KEY_COUNT: usize = 100_000;
/// Size of each value in bytes.
const VALUE_SIZE: usize = 256;

struct Store {
    machine: Machine,
    /// Number of writes so far. Used to spread writes over the keys.
    written: usize,
    _dir: TempDir,
}

fn access() -> Access {
    Access::tenant("t")
}

fn key(number: usize) -> bytes::Bytes {
    format!("/registry/pods/{number:08}").into()
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn put(number: usize) -> pb::RequestOp {
    op(Request::RequestPut(pb::PutRequest {
        key: key(number),
        value: vec![b'x'; VALUE_SIZE].into(),
        ..Default::default()
    }))
}

fn command(txn: pb::TxnRequest) -> Command {
    Machine::command(1, &access().space, None, Op::Txn(txn))
}

impl Store {
    /// Creates a store in which every key has been written `times` times.
    fn new(times: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), &RocksOptions::default()).unwrap();
        let machine = Machine::open(GroupId::TENANTS, Arc::new(engine)).unwrap();
        for _ in 0..times {
            for first in (0..KEY_COUNT).step_by(100) {
                let success = (first..first + 100).map(put).collect();
                let all = pb::TxnRequest {
                    success,
                    ..Default::default()
                };
                machine.apply(vec![command(all)], None).unwrap();
            }
        }
        Self {
            machine,
            written: 0,
            _dir: dir,
        }
    }

    /// Returns the next key to write. Consecutive writes never go to adjacent keys.
    fn next(&mut self) -> usize {
        self.written += 1;
        self.written * 7919 % KEY_COUNT
    }

    fn puts(&mut self, count: usize) -> Vec<Command> {
        let one = |number| pb::TxnRequest {
            success: vec![put(number)],
            ..Default::default()
        };
        (0..count).map(|_| command(one(self.next()))).collect()
    }

    /// Builds conditional updates like those of kube-apiserver. Half of them fail the compare and read the key instead.
    fn updates(&mut self, count: usize) -> Vec<Command> {
        let one = |number: usize| {
            let unchanged = pb::Compare {
                result: if number.is_multiple_of(2) {
                    compare::CompareResult::Greater
                } else {
                    compare::CompareResult::Equal
                }
                .into(),
                target: compare::CompareTarget::Mod.into(),
                key: key(number),
                target_union: Some(compare::TargetUnion::ModRevision(1)),
                ..Default::default()
            };
            let get = pb::RangeRequest {
                key: key(number),
                ..Default::default()
            };
            pb::TxnRequest {
                compare: vec![unchanged],
                success: vec![put(number)],
                failure: vec![op(Request::RequestRange(get))],
            }
        };
        (0..count).map(|_| command(one(self.next()))).collect()
    }
}

fn apply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    type CommandFactory = fn(&mut Store, usize) -> Vec<Command>;
    for (name, make) in [
        ("puts", Store::puts as CommandFactory),
        ("updates", Store::updates as CommandFactory),
    ] {
        for batch in [1, 64, 512] {
            let mut store = Store::new(1);
            group.throughput(Throughput::Elements(batch as u64));
            group.bench_function(BenchmarkId::new(name, batch), |bencher| {
                let store = std::cell::RefCell::new(&mut store);
                bencher.iter_batched(
                    || make(&mut store.borrow_mut(), batch),
                    |commands| store.borrow().machine.apply(commands, Some("marker".into())).unwrap(),
                    BatchSize::SmallInput,
                );
            });
        }
    }
}

fn range(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    let store = Store::new(3);
    let now = store.machine.revision();
    let mut group = criterion.benchmark_group("range");
    for (age, revision) in [("now", 0), ("at an old revision", now / 2)] {
        for keys in [10, 10_000] {
            group.throughput(Throughput::Elements(keys as u64));
            group.bench_function(BenchmarkId::new(format!("keys {age}"), keys), |bencher| {
                let request = pb::RangeRequest {
                    key: key(KEY_COUNT / 2),
                    range_end: key(KEY_COUNT / 2 + keys),
                    revision,
                    ..Default::default()
                };
                bencher.iter(|| {
                    let response = runtime
                        .block_on(store.machine.range(&access(), request.clone()))
                        .unwrap();
                    assert_eq!(response.kvs.len(), keys);
                    black_box(response)
                });
            });
        }
    }
}

fn watch(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mut group = criterion.benchmark_group("watch");
    for watchers in [1, 100, 1000] {
        let mut store = Store::new(1);
        let request = WatchRequest {
            key: "/registry/pods/".into(),
            range_end: "/registry/pods0".into(),
            ..Default::default()
        };
        let watch = |_| store.machine.watch(&access(), request.clone()).unwrap();
        let mut watches: Vec<_> = (0..watchers).map(watch).collect();
        group.throughput(Throughput::Elements(watchers as u64));
        group.bench_function(BenchmarkId::new("put delivered to watchers", watchers), |bencher| {
            bencher.iter(|| {
                let commands = store.puts(1);
                store.machine.apply(commands, None).unwrap();
                for watch in &mut watches {
                    let item = watch.next().now_or_never().flatten();
                    assert!(matches!(item, Some(WatchItem::Events { .. })));
                }
            });
        });
    }
}

criterion_group!(benches, apply, range, watch);
