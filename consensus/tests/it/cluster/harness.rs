//! Test cluster in one process. Each server has its own runtime, and they connect with real TLS over loopback.
//!
//! Killing a server drops its runtime with all tasks, timers and sockets, which is the closest equivalent of `kill -9`.

use super::link::Link;
use hanse_consensus::{GROUPS, GroupId, Member, Node, NodeConfig, NodeDeps, NodeId, ReplicatedStore, Settings, TlsPem};
use hanse_meta::Timestamp;
use hanse_runtime::clock::SystemClock;
use hanse_runtime::pki::{Ca, LeafSpec};
use hanse_runtime::rng::{Rng, SystemRng};
use hanse_runtime::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, RocksEngine, RocksOptions, SharedEngine, WriterOptions};
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_state::pb::request_op::Request;
use hanse_state::pb::{self, compare};
use hanse_state::{Access, Store, StoreError};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// Timeout for events that should happen quickly. It is generous, because test machines are slow and busy.
pub const SOON: Duration = Duration::from_secs(120);

pub fn now() -> Timestamp {
    use hanse_runtime::clock::Clock;
    SystemClock::new().wall()
}

pub fn leaf(ca: &Ca, uri: &str) -> TlsPem {
    leaf_at(ca, uri, Ipv4Addr::LOCALHOST.into())
}

/// Issues a certificate for a server that listens on `ip` and connects from 127.0.0.1.
fn leaf_at(ca: &Ca, uri: &str, ip: IpAddr) -> TlsPem {
    let spec = LeafSpec {
        common_name: "server".into(),
        uris: vec![uri.to_owned()],
        ips: vec![ip, Ipv4Addr::LOCALHOST.into()],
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
    /// Runs `task` on the server's runtime. Returns `None` if the server is killed meanwhile.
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
    // Waiting for a runtime is not allowed in async code, so another thread does it.
    let shutdown = std::thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(10)));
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
        // Simultaneous candidates may split the vote and wait for the election timeout. If that is very long, start one
        // first.
        if self.settings.election_max >= SOON {
            let formed = self.processes[&1].run(|node| async move { node.initialize(SOON).await });
            formed.await.unwrap().unwrap();
        }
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
        // Bind once to find a free port. The server binds it again.
        let listener = std::net::TcpListener::bind((random_loopback_address(), 0)).unwrap();
        let address = listener.local_addr().unwrap();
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
        assert!(copy.status().unwrap().success());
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
            tls: leaf_at(
                &self.ca,
                &format!("hanse://server/{}", machine.member.name),
                machine.address.ip(),
            ),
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
        let joins = self.processes.values().map(|process| {
            process.run(|node| async move {
                node.initialize(SOON).await.unwrap();
                node.wait_for_leaders(SOON).await.unwrap();
            })
        });
        for joined in futures::future::join_all(joins).await {
            joined.unwrap();
        }
    }

    pub fn kill(&mut self, id: NodeId) {
        drop(self.processes.remove(&id).unwrap());
    }

    pub fn store(&self, id: NodeId, group: GroupId) -> Arc<ReplicatedStore> {
        self.processes[&id].node.store(group).unwrap()
    }

    /// Waits for a running server that considers itself leader of `group`.
    pub async fn leader(&self, group: GroupId) -> NodeId {
        wait_for("a leader", || {
            let views = self
                .processes
                .values()
                .map(|process| process.node.leadership(group).unwrap().borrow().clone());
            let mut leaders = views.filter(|view| view.is_local).map(|view| (view.term, view.leader));
            leaders.next().and_then(|(_, leader)| leader)
        })
        .await
    }

    /// Writes a key through one server.
    pub async fn put(&self, id: NodeId, key: &str, value: &str) -> Result<i64, StoreError> {
        let process = self.processes.get(&id).ok_or(StoreError::Stopped)?;
        let (store, request) = (process.node.tenants(), put(key, value));
        let response = process
            .run(|_| async move { store.txn(&access(), request).await })
            .await;
        response
            .unwrap_or(Err(StoreError::Stopped))
            .map(|response| response.header.unwrap().revision)
    }

    /// Reads a key linearizably through one server.
    pub async fn get(&self, id: NodeId, key: &str) -> Result<Option<String>, StoreError> {
        let (store, request) = (self.store(id, GroupId::TENANTS), get(key));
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
            wait_for("equal revisions", || {
                let revisions: Vec<i64> = stores.iter().map(|store| store.revision()).collect();
                revisions.iter().all(|revision| *revision == revisions[0]).then_some(())
            })
            .await;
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

/// Returns a random address in 127.128.0.0/9, so that tests in parallel processes do not share one. On 127.0.0.1,
/// another test or an outgoing connection could take the port of a stopped server.
fn random_loopback_address() -> Ipv4Addr {
    let mut bytes = [0; 3];
    SystemRng.fill(&mut bytes);
    let [high, middle, low] = bytes;
    Ipv4Addr::new(127, 128 | high, middle, low.clamp(1, 254))
}

async fn bind(address: SocketAddr) -> TcpListener {
    // The runtime of a killed server closes its sockets asynchronously.
    wait_for("the port", || {
        let listener = std::net::TcpListener::bind(address).ok()?;
        listener.set_nonblocking(true).ok()?;
        TcpListener::from_std(listener).ok()
    })
    .await
}

/// Opens the database once its lock is free. A killed server releases it asynchronously.
pub async fn open_rocks(path: PathBuf) -> SharedEngine {
    let options = RocksOptions {
        block_cache: 4 << 20,
        memtable: 1 << 20,
        ..RocksOptions::default()
    };
    wait_for("the database's lock", || {
        RocksEngine::open(&path, &options)
            .ok()
            .map(|e| Arc::new(e) as SharedEngine)
    })
    .await
}

pub async fn wait_for<T>(description: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(start.elapsed() < SOON, "no {description} within {SOON:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns true if `check` succeeds within `limit`.
pub async fn wait_until(limit: Duration, mut check: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !check() {
        if start.elapsed() > limit {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    true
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

/// Lengthens the election timeouts, for tests in which no write may fail. With the defaults, a busy machine causes
/// spurious leader changes.
pub fn with_long_election_timeout(settings: Settings) -> Settings {
    Settings {
        election_min: Duration::from_secs(2),
        election_max: Duration::from_secs(4),
        ..settings
    }
}

/// Returns settings that take snapshots and purge the log after few entries.
pub fn eager_snapshots() -> Settings {
    Settings {
        snapshot_every: 60,
        keep_entries: 10,
        purge_batch_size: 10,
        ..Settings::default()
    }
}

pub fn others(cluster: &Cluster, leader: NodeId) -> Vec<NodeId> {
    cluster.machines.keys().copied().filter(|id| *id != leader).collect()
}

/// Returns settings whose election timeout is too long to expire during a test.
pub fn without_election_timeouts() -> Settings {
    Settings {
        election_min: SOON / 4,
        election_max: SOON,
        ..Settings::default()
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
        wait_for("the level", || (leader.machine().level() == MAX_LEVEL).then_some(())).await;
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
        wait_for("equal logs", || others(cluster, id).iter().all(has_all).then_some(())).await;
    }
}
