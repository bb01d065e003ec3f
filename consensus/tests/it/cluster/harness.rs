//! Test cluster in one process. Each server has its own async runtime, and they connect over TLS on loopback.
//!
//! Killing a server drops that async runtime with all tasks, timers and sockets, which comes closest to `kill -9`.
//!
//! Tests use [`patient`] settings, with which leaders change only when a test kills or moves them. A test that needs a
//! timeout to expire opts in with [`short_elections`] or [`short_timeouts`], and must expect an election at any time.

use super::link::Link;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::{GROUPS, GroupId, Member, Node, NodeConfig, NodeDeps, NodeId, ReplicatedStore, Settings, TlsPem};
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_meta::Timestamp;
use hanse_state::engine::{LogWriter, MemoryEngine, RocksEngine, RocksOptions, SharedEngine, WriterOptions};
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_state::pb::request_op::Request;
use hanse_state::pb::{self, compare};
use hanse_state::{Access, Store, StoreError};
use hanse_testkit::{Run as _, TIMEOUT, eventually, lease_port};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

pub fn now() -> Timestamp {
    use hanse_base::clock::Clock;
    SystemClock::new().wall()
}

pub fn leaf(ca: &Ca, uri: &str) -> TlsPem {
    let spec = LeafSpec {
        common_name: "server".into(),
        uris: vec![uri.to_owned()],
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        client: true,
        server: true,
        days: 1,
        ..Default::default()
    };
    let pair = ca.issue(&spec, now()).unwrap();
    TlsPem {
        ca: ca.cert_pem().to_owned(),
        cert: pair.cert,
        key: pair.key,
    }
}

/// The state of a server that survives a restart.
pub struct Machine {
    pub member: Member,
    pub dir: TempDir,
    address: SocketAddr,
    memory: Option<SharedEngine>,
}

/// A running server.
pub struct Process {
    pub node: Node,
    /// Supervisor of its tasks, which records any failure.
    pub supervisor: Supervisor,
    runtime: Option<Runtime>,
}

impl Process {
    /// Runs `task` on the server's async runtime. Returns `None` if the server is killed meanwhile.
    pub async fn run<T, F>(&self, task: impl FnOnce(Node) -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        let runtime = self.runtime.as_ref()?;
        runtime.spawn(task(self.node.clone())).await.ok()
    }

    pub fn spawn<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.runtime.as_ref().unwrap().spawn(task)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            shut_down(runtime);
        }
    }
}

/// Cancels all tasks of `runtime` and waits for its threads. RocksDB aborts if one of them still uses it when the test
/// process exits.
fn shut_down(runtime: tokio::runtime::Runtime) {
    // Waiting for an async runtime is not allowed in async code, so another thread does it.
    let shutdown = std::thread::spawn(move || runtime.shutdown_timeout(TIMEOUT));
    shutdown.join().unwrap();
}

pub struct Cluster {
    pub ca: Ca,
    pub machines: BTreeMap<NodeId, Machine>,
    pub processes: BTreeMap<NodeId, Process>,
    pub settings: Settings,
    pub rocks: bool,
    /// The initial members.
    pub initial_members: BTreeMap<NodeId, Member>,
    /// Proxies between pairs of servers, for fault injection. If empty, servers connect directly.
    pub links: BTreeMap<(NodeId, NodeId), Link>,
}

impl Cluster {
    /// Creates the machines without starting them.
    pub fn prepare(servers: u64, rocks: bool, settings: Settings) -> Self {
        let mut cluster = Self {
            ca: Ca::generate("test", 10, now()).unwrap(),
            machines: BTreeMap::new(),
            processes: BTreeMap::new(),
            settings,
            rocks,
            initial_members: BTreeMap::new(),
            links: BTreeMap::new(),
        };
        for id in 1..=servers {
            cluster.add_machine(id);
        }
        cluster.initial_members = cluster
            .machines
            .iter()
            .map(|(id, machine)| (*id, machine.member.clone()))
            .collect();
        cluster
    }

    pub async fn start(servers: u64, rocks: bool, settings: Settings) -> Self {
        let mut cluster = Self::prepare(servers, rocks, settings);
        cluster.bootstrap().await;
        cluster
    }

    /// Starts a cluster in which all peer connections go through a [`Link`].
    pub async fn start_linked(servers: u64, settings: Settings) -> Self {
        let mut cluster = Self::prepare(servers, false, settings);
        for from in 1..=servers {
            for to in (1..=servers).filter(|to| *to != from) {
                let link = Link::start(cluster.machines[&to].address).await;
                cluster.links.insert((from, to), link);
            }
        }
        cluster.bootstrap().await;
        cluster
    }

    async fn bootstrap(&mut self) {
        self.boot_all().await;
        self.ready().await;
    }

    /// Partitions `id` from all other servers in both directions, or heals the partition.
    pub fn isolate(&self, id: NodeId, cut: bool) {
        for ((from, to), link) in &self.links {
            if *from == id || *to == id {
                link.cut(cut);
            }
        }
    }

    pub fn add_machine(&mut self, id: NodeId) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, lease_port()));
        let member = Member {
            name: format!("s{id}"),
            address: address.to_string(),
        };
        let memory = (!self.rocks).then(|| Arc::new(MemoryEngine::new()) as SharedEngine);
        let dir = tempfile::tempdir().unwrap();
        self.machines.insert(
            id,
            Machine {
                member,
                dir,
                address,
                memory,
            },
        );
    }

    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.machines[&id].dir.path().to_owned()
    }

    /// Returns a copy of a stopped server's data directory.
    pub async fn disk_image(&self, id: NodeId) -> TempDir {
        // A killed server may still have the database open.
        drop(open_rocks(self.data_dir(id).join("db")).await);
        let disk_image = tempfile::tempdir().unwrap();
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").arg(self.data_dir(id).join(".")).arg(disk_image.path());
        copy.run().unwrap();
        disk_image
    }

    /// Replaces the data directory of a stopped server.
    pub fn replace_disk(&mut self, id: NodeId, disk: TempDir) {
        self.machines.get_mut(&id).unwrap().dir = disk;
    }

    /// Deletes all data of a server.
    pub fn wipe(&mut self, id: NodeId) {
        let machine = self.machines.get_mut(&id).unwrap();
        machine.dir = tempfile::tempdir().unwrap();
        machine.memory = machine
            .memory
            .as_ref()
            .map(|_| Arc::new(MemoryEngine::new()) as SharedEngine);
    }

    /// Reassigns the machine of `old` to `new`, and wipes it.
    pub fn renumber(&mut self, old: NodeId, new: NodeId) {
        let machine = self.machines.remove(&old).unwrap();
        self.machines.insert(new, machine);
        self.initial_members.remove(&old);
        self.wipe(new);
    }

    /// Starts a server as its process would: opens the engine, listens and starts the node.
    pub async fn try_boot(&mut self, id: NodeId) -> Result<(), hanse_consensus::ConsensusError> {
        let machine = &self.machines[&id];
        let mut members = self.initial_members.clone();
        members.insert(id, machine.member.clone());
        let config = NodeConfig {
            id,
            name: machine.member.name.clone(),
            listen: machine.address.to_string(),
            data_dir: machine.dir.path().to_owned(),
            tls: leaf(&self.ca, &format!("hanse://server/{}", machine.member.name)),
            members,
            addresses: self
                .links
                .iter()
                .filter(|((from, _), _)| *from == id)
                .map(|((_, to), link)| (*to, link.address.to_string()))
                .collect(),
            settings: self.settings.clone(),
            version: "test".into(),
        };
        let engine = match &machine.memory {
            Some(memory) => Arc::clone(memory),
            None => open_rocks(machine.dir.path().join("db")).await,
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let supervisor = Supervisor::default();
        let node_supervisor = supervisor.clone();
        let address = machine.address;
        let started = runtime.spawn(async move {
            let deps = NodeDeps {
                writer: LogWriter::start(engine, WriterOptions::default()).unwrap(),
                supervisor: node_supervisor,
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
                listener: Some(bind(address).await),
            };
            Node::start(config, deps).await
        });
        match started.await.unwrap() {
            Ok(node) => {
                self.processes.insert(
                    id,
                    Process {
                        node,
                        supervisor,
                        runtime: Some(runtime),
                    },
                );
                Ok(())
            }
            Err(error) => {
                shut_down(runtime);
                Err(error)
            }
        }
    }

    pub async fn boot(&mut self, id: NodeId) {
        self.try_boot(id).await.unwrap();
    }

    pub async fn boot_all(&mut self) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            self.boot(id).await;
        }
    }

    /// Initializes all servers concurrently and waits for leaders.
    pub async fn ready(&self) {
        // Simultaneous candidates may split the vote and wait for the election timeout. If it is long, start one first.
        if self.settings.election_max > short_elections().election_max {
            let first = self.processes.values().next().unwrap();
            let formed = first.run(|node| async move { node.initialize(TIMEOUT).await });
            formed.await.unwrap().unwrap();
        }
        let joins = self.processes.values().map(|process| {
            process.run(|node| async move {
                node.initialize(TIMEOUT).await.unwrap();
                node.wait_for_leaders(TIMEOUT).await.unwrap();
            })
        });
        for joined in futures::future::join_all(joins).await {
            joined.unwrap();
        }
        // An empty follower can learn of its leader before it has any entry. Without the first, which lists the
        // members, it cannot campaign.
        for process in self.processes.values() {
            let has_entries = |group: &GroupId| process.node.store(*group).unwrap().status().last_index > 0;
            let has_members = async || !process.node.membership().members.is_empty() && GROUPS.iter().all(has_entries);
            eventually("the members", has_members).await.unwrap();
        }
    }

    pub fn kill(&mut self, id: NodeId) {
        drop(self.processes.remove(&id).unwrap());
    }

    pub fn store(&self, id: NodeId, group: GroupId) -> Arc<ReplicatedStore> {
        self.processes[&id].node.store(group).unwrap()
    }

    /// Restarts one server with settings of its own, and waits until its leaders have connected to it.
    pub async fn restart_with(&mut self, id: NodeId, settings: Settings) {
        self.kill(id);
        let shared = std::mem::replace(&mut self.settings, settings);
        self.boot(id).await;
        self.settings = shared;
        wait_until_idle(self).await;
    }

    /// Returns true if the server considers itself leader of `group`.
    pub fn leads(&self, id: NodeId, group: GroupId) -> bool {
        self.processes[&id].node.leadership(group).unwrap().borrow().is_local
    }

    /// Waits for a running server that considers itself leader of `group`.
    pub async fn leader(&self, group: GroupId) -> NodeId {
        let leader = async || self.processes.keys().copied().find(|id| self.leads(*id, group));
        eventually("a leader", leader).await.unwrap()
    }

    /// Makes `to` the leader of `group`. All servers must be running, and nothing may be writing.
    pub async fn move_leader(&self, group: GroupId, to: NodeId) {
        wait_until_idle(self).await;
        let from = self.leader(group).await;
        let started = self.processes[&from].run(|node| async move { node.transfer_leadership(group, to).await });
        started.await.unwrap().unwrap();
        let moved = async || self.leads(to, group) && !self.leads(from, group);
        eventually("the transfer", moved).await.unwrap();
        wait_until_idle(self).await;
    }

    /// Repeats a write until it succeeds, for tests in which an election or a short timeout may interrupt it.
    pub async fn put_until_acknowledged(&self, id: NodeId, key: &str, value: &str) -> i64 {
        eventually("a write", async || self.put(id, key, value).await)
            .await
            .unwrap()
    }

    /// Writes a key through one server.
    pub async fn put(&self, id: NodeId, key: &str, value: &str) -> Result<i64, StoreError> {
        let process = self.processes.get(&id).ok_or(StoreError::Stopped)?;
        let store = process.node.tenants();
        let request = put(key, value);
        let response = process
            .run(|_| async move { store.txn(&access(), request).await })
            .await;
        response
            .unwrap_or(Err(StoreError::Stopped))
            .map(|response| response.header.unwrap().revision)
    }

    /// Reads a key linearizably through one server.
    pub async fn get(&self, id: NodeId, key: &str) -> Result<Option<String>, StoreError> {
        let store = self.store(id, GroupId::TENANTS);
        let request = get(key);
        let response = self.processes[&id]
            .run(|_| async move { store.range(&access(), request).await })
            .await;
        let response = response.unwrap_or(Err(StoreError::Stopped))?;
        Ok(response
            .kvs
            .first()
            .map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
    }

    /// Asserts that no critical task has failed on any server.
    pub fn assert_healthy(&self) {
        for (id, process) in &self.processes {
            assert_eq!(process.supervisor.failure(), None, "server {id}");
        }
    }

    /// Waits until all running servers are at the same revision, and asserts that their content is equal.
    pub async fn assert_consistent(&self) {
        self.assert_healthy();
        for group in GROUPS {
            let stores: Vec<_> = self.processes.keys().map(|id| self.store(*id, group)).collect();
            eventually("equal revisions", async || {
                let revisions: Vec<i64> = stores.iter().map(|store| store.revision()).collect();
                revisions.iter().all(|revision| *revision == revisions[0])
            })
            .await
            .unwrap();
        }
        let mut hashes = Vec::new();
        for id in self.processes.keys() {
            let store = self.store(*id, GroupId::TENANTS);
            hashes.push(
                self.processes[id]
                    .run(|_| async move { store.hash(&access()).await.unwrap() })
                    .await
                    .unwrap(),
            );
        }
        assert!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "members disagree: {hashes:?}"
        );
    }
}

async fn bind(address: SocketAddr) -> TcpListener {
    // The async runtime of a killed server closes its sockets asynchronously.
    eventually("the port", async move || TcpListener::bind(address).await)
        .await
        .unwrap()
}

/// Opens the database once its lock is free. A killed server releases it asynchronously.
pub async fn open_rocks(path: PathBuf) -> SharedEngine {
    let options = RocksOptions {
        block_cache: 4 << 20,
        memtable: 1 << 20,
        ..RocksOptions::default()
    };
    let open = async || RocksEngine::open(&path, &options);
    Arc::new(eventually("the database's lock", open).await.unwrap())
}

pub fn access() -> Access {
    Access::tenant("t")
}

pub fn put(key: &str, value: &str) -> pb::TxnRequest {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestPut(put)),
        }],
        ..Default::default()
    }
}

/// Builds a put that succeeds only if the key does not exist.
pub fn create(key: &str, value: &str) -> pb::TxnRequest {
    let absent = pb::Compare {
        result: compare::CompareResult::Equal as i32,
        target: compare::CompareTarget::Mod as i32,
        key: key.to_owned().into(),
        target_union: Some(compare::TargetUnion::ModRevision(0)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![absent],
        ..put(key, value)
    }
}

pub fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

/// Returns settings with timeouts that a busy machine does not reach. Server 1 becomes the leader of every group.
///
/// A follower waits for more than `election_max` before it campaigns against a silent leader. A killed leader is still
/// replaced quickly, because the failure detector waits for only a fraction of `election_min`.
pub fn patient() -> Settings {
    let long = Duration::from_secs(30);
    Settings {
        election_min: Duration::from_secs(5),
        election_max: long,
        heartbeat_timeout: long,
        connect_timeout: long,
        keepalive_timeout: long,
        status_timeout: long,
        snapshot_stall: long,
        request_timeout: long * 2,
        ..Settings::default()
    }
}

/// Returns settings with the product's election timeouts. Requests outlast an election.
pub fn short_elections() -> Settings {
    let product = Settings::default();
    Settings {
        election_min: product.election_min,
        election_max: product.election_max,
        ..patient()
    }
}

/// Returns the product's settings with a shorter request timeout, for tests of partitions. Any request may fail.
pub fn short_timeouts() -> Settings {
    Settings {
        request_timeout: Duration::from_secs(2),
        ..Settings::default()
    }
}

/// Returns settings that take snapshots and purge the log after few entries.
pub fn eager_snapshots() -> Settings {
    Settings {
        snapshot_every: 60,
        keep_entries: 10,
        purge_batch_size: 10,
        ..patient()
    }
}

pub fn others(cluster: &Cluster, leader: NodeId) -> Vec<NodeId> {
    cluster.machines.keys().copied().filter(|id| *id != leader).collect()
}

/// Returns settings whose election timeout outlasts every wait, so that only the failure detector replaces a leader.
pub fn without_election_timeouts() -> Settings {
    Settings {
        election_min: Duration::from_secs(15),
        election_max: TIMEOUT,
        ..patient()
    }
}

/// Waits until all logs are equal and stable, and every leader is connected to all followers.
///
/// Equal logs alone prove neither: a new leader is about to append its own entries, and a restarted member knows its
/// leader from disk.
pub async fn wait_until_idle(cluster: &Cluster) {
    for (group, access) in [(GroupId::MANAGEMENT, Access::registry()), (GroupId::TENANTS, access())] {
        let id = cluster.leader(group).await;
        let leader = cluster.store(id, group);
        eventually("the level", async || leader.machine().level() == MAX_LEVEL)
            .await
            .unwrap();
        let revision = leader
            .txn(&access, put("k", "v"))
            .await
            .unwrap()
            .header
            .unwrap()
            .revision;
        let has_all = |id: &NodeId| {
            let status = cluster.store(*id, group).status();
            status.revision == revision && status.applied_index == leader.status().last_index
        };
        eventually("equal logs", async || others(cluster, id).iter().all(has_all))
            .await
            .unwrap();
    }
}
