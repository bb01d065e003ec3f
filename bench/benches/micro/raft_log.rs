//! Benchmarks durable appends to the Raft log on RocksDB.

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group};
use hanse_consensus::GroupId;
use hanse_consensus::log::store::LogStore;
use hanse_consensus::types::{Entry, LogId, Proposal, ProposalId, TypeConfig};
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, WriterOptions};
use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;
use openraft::type_config::alias::CommittedLeaderIdOf;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// Size of a command in bytes: a put of a 256-byte value plus its envelope.
const COMMAND_BYTES: usize = 330;

fn entry(index: u64) -> Entry {
    let id = ProposalId {
        origin: 1,
        sequence: index,
    };
    let command = vec![b'x'; COMMAND_BYTES].into();
    Entry {
        log_id: LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(1), index),
        payload: EntryPayload::Normal(Proposal { id, command }),
    }
}

fn append(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    let mut group = criterion.benchmark_group("log");
    for entries in [1, 16, 256] {
        let dir = tempfile::tempdir().unwrap();
        let engine = Arc::new(RocksEngine::open(&dir.path().join("store"), &RocksOptions::default()).unwrap());
        let writer = LogWriter::start(engine, WriterOptions::default()).unwrap();
        let mut log = LogStore::open(GroupId::TENANTS, writer, Some(dir.path())).unwrap();
        let mut next = 1;
        group.throughput(Throughput::Elements(entries));
        group.bench_function(BenchmarkId::new("append and sync", entries), |bencher| {
            bencher.iter_batched(
                || {
                    next += entries;
                    (next - entries..next).map(entry).collect::<Vec<_>>()
                },
                |batch| runtime.block_on(log.blocking_append(batch)).unwrap(),
                // Batches must be appended in the order in which they were created.
                BatchSize::PerIteration,
            );
        });
    }
}

criterion_group!(benches, append);
