//! Store workloads, and Hanse's targets relative to etcd.

use super::client::{Client, closed_loop};
use super::etcd_benchmark::{self, Operation};
use super::requests::{VALUE_BYTES, get, key, put, update, value};
use super::{etcd_load, watch};
use crate::measure::{ClientOperation, RunStats, TargetRatios, Window};
use anyhow::{Context as _, Result, bail, ensure};
use hanse_e2e::store_cluster::StoreCluster;
use hanse_state::pb;
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::request_op::Request;
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use tonic::Status;

/// Size of the key space for puts, updates and reads.
const KEYS: u64 = 100_000;
/// Number of keys that a list returns.
const LISTED_KEYS: u64 = 10_000;
/// Number of puts per preload transaction. etcd's default limit is 128.
const PRELOAD_BATCH: u64 = 100;
/// Number of concurrent preload transactions.
const PRELOAD_CONCURRENCY: u64 = 8;

/// A workload, which becomes one row of the report.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Workload {
    pub title: &'static str,
    pub nodes: usize,
    pub kind: WorkloadKind,
    pub clients: usize,
    pub aim: TargetRatios,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkloadKind {
    Put,
    /// The transaction with which kube-apiserver updates an object.
    Update,
    /// Linearizable read of one key.
    Range,
    /// Range read of 10,000 keys in one response.
    List,
    /// Watches of one prefix, which is written this many times per second.
    Watch(u32),
    /// A workload of etcd's `benchmark` tool.
    EtcdBenchmark(Operation),
}

const fn aim(throughput: Option<f64>, p99: Option<f64>, cpu: Option<f64>) -> TargetRatios {
    TargetRatios {
        throughput,
        p99,
        cpu,
        memory: None,
    }
}

const fn workload(
    title: &'static str,
    nodes: usize,
    kind: WorkloadKind,
    clients: usize,
    aim: TargetRatios,
) -> Workload {
    Workload {
        title,
        nodes,
        kind,
        clients,
        aim,
    }
}

const NO_TARGET: TargetRatios = aim(None, None, None);
const NO_WORSE: TargetRatios = aim(None, Some(1.0), None);

/// All workloads, ordered by cluster size.
pub(super) const WORKLOADS: &[Workload] = &[
    workload("put, 1 client", 1, WorkloadKind::Put, 1, NO_TARGET),
    workload("put, 64 clients", 1, WorkloadKind::Put, 64, NO_TARGET),
    workload(
        "put, 256 clients",
        1,
        WorkloadKind::Put,
        256,
        aim(Some(1.5), Some(1.0), None),
    ),
    workload("update, 256 clients", 1, WorkloadKind::Update, 256, NO_TARGET),
    workload("read, 64 clients", 1, WorkloadKind::Range, 64, NO_TARGET),
    workload(
        "list of 10,000, 4 clients",
        1,
        WorkloadKind::List,
        4,
        aim(Some(1.0), Some(1.0), None),
    ),
    workload("100 watchers, 1,000/s", 1, WorkloadKind::Watch(1000), 100, NO_WORSE),
    workload("1,000 watchers, 100/s", 1, WorkloadKind::Watch(100), 1000, NO_WORSE),
    workload(
        "benchmark put, 256 clients",
        1,
        WorkloadKind::EtcdBenchmark(Operation::Put),
        256,
        NO_TARGET,
    ),
    workload(
        "benchmark txn-put, 256 clients",
        1,
        WorkloadKind::EtcdBenchmark(Operation::TxnPut),
        256,
        NO_TARGET,
    ),
    workload(
        "benchmark range, 64 clients",
        1,
        WorkloadKind::EtcdBenchmark(Operation::Range),
        64,
        NO_TARGET,
    ),
    workload("put, 1 client", 3, WorkloadKind::Put, 1, NO_TARGET),
    workload(
        "put, 64 clients",
        3,
        WorkloadKind::Put,
        64,
        aim(Some(1.4), Some(0.5), Some(0.6)),
    ),
    workload(
        "put, 256 clients",
        3,
        WorkloadKind::Put,
        256,
        aim(Some(1.4), None, Some(0.6)),
    ),
    workload(
        "update, 256 clients",
        3,
        WorkloadKind::Update,
        256,
        aim(Some(1.5), None, None),
    ),
    workload(
        "read, 64 clients",
        3,
        WorkloadKind::Range,
        64,
        aim(Some(1.5), None, None),
    ),
    workload(
        "list of 10,000, 4 clients",
        3,
        WorkloadKind::List,
        4,
        aim(Some(1.0), Some(1.0), None),
    ),
    workload("100 watchers, 1,000/s", 3, WorkloadKind::Watch(1000), 100, NO_WORSE),
    workload("1,000 watchers, 100/s", 3, WorkloadKind::Watch(100), 1000, NO_WORSE),
    workload(
        "benchmark put, 256 clients",
        3,
        WorkloadKind::EtcdBenchmark(Operation::Put),
        256,
        NO_TARGET,
    ),
    workload(
        "benchmark txn-put, 256 clients",
        3,
        WorkloadKind::EtcdBenchmark(Operation::TxnPut),
        256,
        NO_TARGET,
    ),
    workload(
        "benchmark range, 64 clients",
        3,
        WorkloadKind::EtcdBenchmark(Operation::Range),
        64,
        NO_TARGET,
    ),
];

impl Workload {
    /// Returns true if Hanse has a target for this workload.
    pub(super) fn has_target(&self) -> bool {
        self.aim != NO_TARGET
    }

    /// Runs the workload with `program`, the `etcd-load` binary.
    pub(super) async fn run_with_etcd_load(
        &self,
        program: &Path,
        cluster: &StoreCluster,
        window: Window,
    ) -> Result<RunStats> {
        let clients = self.clients;
        let operation = match self.kind {
            WorkloadKind::Put => "put".to_owned(),
            WorkloadKind::Update => "update".to_owned(),
            WorkloadKind::Range => "range".to_owned(),
            WorkloadKind::List => {
                preload(cluster, "/list/", LISTED_KEYS).await?;
                "list --prefix=/list/".to_owned()
            }
            WorkloadKind::Watch(rate) => format!("watch --prefix=/watch/ --watchers={clients} --rate={rate}"),
            WorkloadKind::EtcdBenchmark(_) => bail!("this workload is supported only by etcd's benchmark tool"),
        };
        let args = format!("{operation} --clients={clients} --val={VALUE_BYTES} --keyspace={KEYS}");
        etcd_load::run(program, cluster, args.split(' '), window).await
    }

    /// Runs the workload. `benchmark` is the path of etcd's `benchmark` tool.
    pub(super) async fn run(&self, cluster: &StoreCluster, benchmark: &Path, window: Window) -> Result<RunStats> {
        match self.kind {
            WorkloadKind::EtcdBenchmark(operation) => {
                etcd_benchmark::run(benchmark, cluster, operation, self.clients, window.measured).await
            }
            WorkloadKind::Put => closed_loop(cluster, self.clients, window, Puts).await,
            WorkloadKind::Range => closed_loop(cluster, self.clients, window, Ranges).await,
            WorkloadKind::List => {
                preload(cluster, "/list/", LISTED_KEYS).await?;
                closed_loop(cluster, self.clients, window, Lists).await
            }
            WorkloadKind::Update => {
                let updates = Updates {
                    keys_per_client: KEYS / self.clients as u64,
                    revisions: (0..self.clients).map(|_| Mutex::default()).collect(),
                };
                closed_loop(cluster, self.clients, window, updates).await
            }
            WorkloadKind::Watch(rate) => watch::run(cluster, self.clients, rate, window).await,
        }
    }
}

pub(super) struct Puts;

impl ClientOperation<Client> for Puts {
    type Error = Status;

    async fn execute(&self, client: &mut Client) -> Result<(), Status> {
        let key = key("/put/", client.rng.random_range(0..KEYS));
        let request = put(key, value(&mut client.rng));
        KvClient::new(client.channel.clone()).put(request).await.map(|_| ())
    }
}

struct Ranges;

impl ClientOperation<Client> for Ranges {
    type Error = Status;

    async fn execute(&self, client: &mut Client) -> Result<(), Status> {
        let request = get(&key("/put/", client.rng.random_range(0..KEYS)));
        KvClient::new(client.channel.clone()).range(request).await.map(|_| ())
    }
}

struct Lists;

impl ClientOperation<Client> for Lists {
    type Error = Status;

    async fn execute(&self, client: &mut Client) -> Result<(), Status> {
        let request = pb::RangeRequest {
            range_end: "/list0".into(),
            ..get("/list/")
        };
        let mut kv = KvClient::new(client.channel.clone()).max_decoding_message_size(usize::MAX);
        let found = kv.range(request).await?.into_inner().kvs.len();
        if found as u64 == LISTED_KEYS {
            Ok(())
        } else {
            Err(Status::data_loss(format!("{found} keys instead of {LISTED_KEYS}")))
        }
    }
}

/// Update workload. Each client owns a share of the keys and caches their revisions, as a controller does.
struct Updates {
    keys_per_client: u64,
    revisions: Vec<Mutex<BTreeMap<u64, i64>>>,
}

impl Updates {
    fn cached_revision(&self, client: &Client, number: u64) -> Option<i64> {
        let revisions = self.revisions[client.number].lock();
        revisions
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .get(&number)
            .copied()
    }

    fn cache_revision(&self, client: &Client, number: u64, revision: i64) {
        let revisions = self.revisions[client.number].lock();
        revisions
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .insert(number, revision);
    }
}

impl ClientOperation<Client> for Updates {
    type Error = Status;

    async fn execute(&self, client: &mut Client) -> Result<(), Status> {
        let number = client.number as u64 * self.keys_per_client + client.rng.random_range(0..self.keys_per_client);
        let key = key("/put/", number);

        let mut kv = KvClient::new(client.channel.clone());
        let revision = match self.cached_revision(client, number) {
            Some(revision) => revision,
            None => {
                let found = kv.range(get(&key)).await?.into_inner();
                found.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
        };

        let request = update(&key, revision, value(&mut client.rng));
        let reply = kv.txn(request).await?.into_inner();
        if !reply.succeeded {
            return Err(Status::aborted("the key changed although it has one owner"));
        }
        self.cache_revision(client, number, reply.header.map_or(0, |header| header.revision));
        Ok(())
    }
}

/// Writes `count` keys under `prefix`.
pub(super) async fn preload(cluster: &StoreCluster, prefix: &'static str, count: u64) -> Result<()> {
    let fillers = (0..PRELOAD_CONCURRENCY).map(|filler| {
        let channel = cluster.any_channel(filler as usize);
        async move {
            let mut kv = KvClient::new(channel?);
            let mut rng: rand::rngs::SmallRng = rand::SeedableRng::seed_from_u64(filler);
            for first in (filler * PRELOAD_BATCH..count).step_by((PRELOAD_CONCURRENCY * PRELOAD_BATCH) as usize) {
                let numbers = first..count.min(first + PRELOAD_BATCH);
                let puts = numbers.map(|n| pb::RequestOp {
                    request: Some(Request::RequestPut(put(key(prefix, n), value(&mut rng)))),
                });
                let request = pb::TxnRequest {
                    success: puts.collect(),
                    ..Default::default()
                };
                let reply = kv.txn(request).await.context("preload the data")?.into_inner();
                ensure!(reply.succeeded, "a transaction without conditions did not succeed");
            }
            Ok(())
        }
    });
    futures::future::try_join_all(fillers).await.map(|_| ())
}
