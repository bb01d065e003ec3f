//! The consensus node of a server. It runs all Raft groups on one engine, one log writer and one port.

use crate::config::NodeConfig;
use crate::disk::Disk;
use crate::election::failure_detector;
use crate::election::pre_vote::PreVoteTracker;
use crate::election::preconnect;
use crate::error::ConsensusError;
use crate::flow_control::FlowController;
use crate::group::{Group, GroupRaft, Leadership};
use crate::identity;
use crate::log::purge;
use crate::log::store::LogStore;
use crate::log::watermark::flusher;
use crate::maintenance;
use crate::maintenance::feature_level;
use crate::membership::manager::MembershipManager;
use crate::membership::validation::{ClusterMembership, MembershipChange};
use crate::metrics::ReadMetrics;
use crate::propose::forward::Forwarder;
use crate::read::confirm_leadership::MAX_QUEUED_CONFIRMATIONS;
use crate::read::read_index::MAX_WAITING_READS;
use crate::recovery::peer_progress::PeerProgress;
use crate::recovery::startup_check::{
    StartupCheck, StartupDecision, StartupGate, fetch_statuses, is_fully_removed, reject_connections,
    verify_logs_with_peers, watch_removal,
};
use crate::replicated_store::ReplicatedStore;
use crate::rpc::client::NetworkFactory;
use crate::rpc::server::{Server, Service};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::sender::SnapshotContext;
use crate::snapshot::spool::Spool;
use crate::state_machine::StateMachine;
use crate::state_machine::pending::PendingWrites;
use crate::status::{LocalStatus, MemberStatus, fetch_all_statuses, member_statuses};
use crate::transport::peers::Peers;
use crate::transport::tls::Tls;
use crate::types::{GROUPS, GroupId, Member, MemberInfo, NodeId, group_name};
use hanse_runtime::BoxError;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{MetricFamily, with_label};
use hanse_runtime::rng::SharedRng;
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::engine::{LogWriter, WriteBatch};
use hanse_state::machine::Machine;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Polling interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Dependencies of a node.
pub struct NodeDeps {
    /// The log writer for the server's engine.
    pub writer: LogWriter,
    /// Supervisor for the node's tasks.
    pub supervisor: Supervisor,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of random numbers.
    pub rng: SharedRng,
    /// An already bound listener. If `None`, the node binds `NodeConfig::listen`.
    pub listener: Option<TcpListener>,
}

impl fmt::Debug for NodeDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeDeps")
            .field("writer", &self.writer)
            .finish_non_exhaustive()
    }
}

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    config: NodeConfig,
    groups: Arc<BTreeMap<GroupId, Arc<Group>>>,
    local_status: Arc<LocalStatus>,
    stores: BTreeMap<GroupId, Arc<ReplicatedStore>>,
    membership_manager: Arc<MembershipManager>,
    startup_check: Arc<StartupCheck>,
    peers: Peers,
    clock: SharedClock,
    writer: LogWriter,
    /// True once Raft has been stopped. The lock is held during shutdown.
    stopped: tokio::sync::Mutex<bool>,
}

async fn listen(address: &str) -> Result<TcpListener, ConsensusError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| ConsensusError::Listen {
        address: address.to_owned(),
        source,
    })
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("id", &self.inner.config.id)
            .field("name", &self.inner.config.name)
            .finish_non_exhaustive()
    }
}

fn raft_error<E: fmt::Display>(group: GroupId, operation: &'static str) -> impl FnOnce(E) -> ConsensusError {
    move |error| ConsensusError::Raft {
        group,
        operation,
        reason: error.to_string(),
    }
}

impl Node {
    /// Opens the groups, starts Raft and listens for peers. Call [`Node::initialize`] or [`Node::join`] next.
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration is invalid, the port cannot be bound, local data is lost or belongs to
    /// another server, or this server was removed.
    pub async fn start(config: NodeConfig, deps: NodeDeps) -> Result<Self, ConsensusError> {
        config.validate()?;
        identity::claim(&config.data_dir, config.id)?;
        // Open all logs first: a server that lost entries in one group must not vote in any other.
        let logs = open_logs(&config, &deps.writer)?;
        let tls = Tls::from_settings(&config.settings, &config.tls, &config.name)?;
        let NodeDeps {
            writer,
            supervisor,
            clock,
            rng,
            listener,
        } = deps;
        let listener = match listener {
            Some(listener) => listener,
            None => listen(&config.listen).await?,
        };
        let peers = Peers::new(&config, tls.clone(), Arc::clone(&clock));
        let context = StartupContext {
            config: &config,
            peers: &peers,
            writer: &writer,
            rng: &rng,
            supervisor: &supervisor,
        };
        context.verify_with_peers(&logs, &listener).await?;
        let startup_check = context.startup_check().await?;
        let groups = Arc::new(context.groups(logs).await?);
        let local_status = Arc::new(LocalStatus::new(
            &config,
            Arc::clone(&groups),
            startup_check.gate.clone(),
            Arc::default(),
        ));
        let membership_manager = context.membership_manager(&local_status)?;
        let service = Service::new(Arc::clone(&local_status), Arc::clone(&membership_manager));
        let shutdown = supervisor.shutdown_token();
        let server = Server {
            listener,
            tls: tls.clone(),
            peers: peers.clone(),
            clock: Arc::clone(&clock),
            supervisor: supervisor.clone(),
            stop: shutdown.phase(Phase::Flush),
        };
        // The port must stay open for the leadership transfer, so it closes in the apply phase, after the other
        // listeners.
        supervisor.spawn(TaskKind::Apply, "raft port", server.run(service));
        let stores = context.stores(&local_status);
        let stopped = tokio::sync::Mutex::new(false);
        if !startup_check.gate.is_open() {
            let task = Arc::clone(&startup_check).wait_until_member(shutdown.phase(Phase::Consensus));
            supervisor.spawn(TaskKind::Consensus, "startup check", task);
        }
        let node = Self {
            inner: Arc::new(Inner {
                config,
                groups,
                local_status,
                stores,
                membership_manager,
                startup_check,
                peers,
                clock,
                writer,
                stopped,
            }),
        };
        node.register_shutdown(&supervisor);
        Ok(node)
    }

    /// Ties the node to the supervisor's shutdown, which first closes watches and then stops Raft.
    fn register_shutdown(&self, supervisor: &Supervisor) {
        let shutdown = supervisor.shutdown_token();
        let (watched, drain) = (self.clone(), shutdown.phase(Phase::Drain));
        supervisor.spawn(TaskKind::Request, "close watches", async move {
            drain.cancelled().await;
            for group in watched.inner.groups.values() {
                group.machine.close_watches();
            }
            Ok(())
        });
        let (leaving, stop) = (self.clone(), shutdown.phase(Phase::Consensus));
        supervisor.spawn(TaskKind::Consensus, "raft", async move {
            stop.cancelled().await;
            Ok(leaving.shutdown().await?)
        });
    }

    /// Returns this server's member ID.
    pub fn id(&self) -> NodeId {
        self.inner.config.id
    }

    /// Returns the store of a group, or `None` if this version has no such group.
    pub fn store(&self, group: GroupId) -> Option<Arc<ReplicatedStore>> {
        self.inner.stores.get(&group).cloned()
    }

    /// Returns the store of the management group.
    pub fn management(&self) -> Arc<ReplicatedStore> {
        self.builtin_store(GroupId::MANAGEMENT)
    }

    /// Returns the store of the tenant group.
    pub fn tenants(&self) -> Arc<ReplicatedStore> {
        self.builtin_store(GroupId::TENANTS)
    }

    fn builtin_store(&self, group: GroupId) -> Arc<ReplicatedStore> {
        // `start` creates a store for every group in `GROUPS`, and callers pass only those.
        #[expect(clippy::expect_used, reason = "every group of GROUPS has a store")]
        self.store(group).expect("a group of GROUPS")
    }

    /// Subscribes to the leadership of a group.
    pub fn leadership(&self, group: GroupId) -> Option<watch::Receiver<Leadership>> {
        self.inner.groups.get(&group).map(|group| group.leadership.subscribe())
    }

    /// Bootstraps a cluster of the configured members, or joins it if they already have. Returns when this server is
    /// part of every group. It is safe to call at every start, and does not affect an existing cluster.
    ///
    /// A server without data bootstraps only if a majority of the members is up and none of them has data. This
    /// prevents a server that lost its data from starting a new cluster while the others are down.
    ///
    /// # Errors
    ///
    /// Returns an error if `limit` elapses, or if this server has lost its data or was removed.
    pub async fn initialize(&self, limit: Duration) -> Result<(), ConsensusError> {
        self.bootstrap_or_join(limit, true).await
    }

    /// Joins a cluster that lists this server as a member, or soon will. Never bootstraps a cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if `limit` elapses, or if this server has lost its data or was removed.
    pub async fn join(&self, limit: Duration) -> Result<(), ConsensusError> {
        self.bootstrap_or_join(limit, false).await
    }

    async fn bootstrap_or_join(&self, limit: Duration, may_bootstrap: bool) -> Result<(), ConsensusError> {
        let deadline = self.inner.clock.mono() + limit;
        for (id, group) in self.inner.groups.iter() {
            while !group
                .raft
                .is_initialized()
                .await
                .map_err(raft_error(*id, "check whether it is initialized"))?
            {
                let (decision, unformed) = self.inner.startup_check.evaluate().await?;
                if may_bootstrap && decision == StartupDecision::NewCluster {
                    self.inner.startup_check.gate.open();
                }
                if may_bootstrap
                    && self.inner.startup_check.gate.is_open()
                    && unformed.contains(id)
                    && self.majority_is_up().await
                {
                    self.bootstrap(group).await?;
                } else if self.inner.clock.mono() >= deadline {
                    let operation = "this server to join the cluster (is a majority of the servers up?)";
                    return Err(ConsensusError::Timeout {
                        group: *id,
                        operation,
                        seconds: limit.as_secs(),
                    });
                } else {
                    self.inner.clock.sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    async fn majority_is_up(&self) -> bool {
        let members = &self.inner.config.members;
        let replies = fetch_all_statuses(&self.inner.peers, members).await;
        let up = 1 + replies.iter().filter(|(_, reply)| reply.is_some()).count();
        up > members.len() / 2
    }

    async fn bootstrap(&self, group: &Group) -> Result<(), ConsensusError> {
        let members = self.inner.config.members.clone().into_iter();
        let infos: BTreeMap<NodeId, MemberInfo> = members.map(|(id, member)| (id, MemberInfo::new(member))).collect();
        match group.raft.initialize(infos).await {
            // `NotAllowed` means that another member bootstrapped first and has already replicated the first entry.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(raft_error(group.id, "bootstrap the cluster")(error)),
        }
    }

    /// Waits until this server is in contact with a leader of every group.
    ///
    /// # Errors
    ///
    /// Returns an error if `limit` elapses.
    pub async fn wait_for_leaders(&self, limit: Duration) -> Result<(), ConsensusError> {
        let deadline = self.inner.clock.mono() + limit;
        for (id, group) in self.inner.groups.iter() {
            while !group.has_leader() {
                if self.inner.clock.mono() >= deadline {
                    let operation = "the election of a leader";
                    return Err(ConsensusError::Timeout {
                        group: *id,
                        operation,
                        seconds: limit.as_secs(),
                    });
                }
                self.inner.clock.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Sets the provider of the opaque data that is included in every status response. Only the first call has an
    /// effect.
    pub fn set_status_extra(&self, extra: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.inner.local_status.set_extra(extra);
    }

    /// Rejects writes that add data, with etcd's `NOSPACE` error, while any monitored server has less than `limit`
    /// bytes free. The reserve leaves space for in-flight writes and for compaction. Only the first call sets the disk
    /// and the limit.
    pub fn watch_disk(&self, disk: impl Disk, limit: u64, supervisor: &Supervisor) {
        self.inner.local_status.disk_monitor.watch(Box::new(disk), limit);
        let (node, stop) = (self.clone(), supervisor.shutdown_token().phase(Phase::Consensus));
        supervisor.spawn(TaskKind::Consensus, "disk monitor", async move {
            let Inner {
                local_status, peers, ..
            } = node.inner.as_ref();
            local_status.disk_monitor.run(peers, || node.members(), stop).await
        });
    }

    /// Returns the metrics of all groups, labelled by group name, and those of the shared components.
    pub fn families(&self) -> Vec<MetricFamily> {
        let mut families = Vec::new();
        for (id, store) in &self.inner.stores {
            let (group, unlabelled) = (group_name(*id), store.group_families().into_iter());
            families.extend(unlabelled.map(|family| with_label(family, "group", &group)));
        }
        families.extend(self.inner.writer.metrics().metric_families());
        families.extend(self.inner.local_status.disk_monitor.families());
        families
    }

    /// Returns the status of every member. Members that do not respond in time are reported as offline.
    pub async fn cluster_status(&self) -> Vec<MemberStatus> {
        let members = self.members();
        let mut responses: BTreeMap<_, _> = fetch_all_statuses(&self.inner.peers, &members)
            .await
            .into_iter()
            .collect();
        responses.insert(self.id(), Some(self.inner.local_status.reply()));
        member_statuses(&members, &responses)
    }

    /// Returns the members of the management group as this server knows them. All groups have the same members.
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        let found: BTreeMap<NodeId, Member> =
            self.inner
                .groups
                .get(&GroupId::MANAGEMENT)
                .map_or_else(BTreeMap::new, |group| {
                    let metrics = group.raft.metrics();
                    let observed = metrics.borrow_watched();
                    let located =
                        |(id, info): (&NodeId, &MemberInfo)| (*id, self.inner.peers.resolve(*id, &info.member));
                    observed.membership_config.nodes().map(located).collect()
                });
        if found.is_empty() {
            self.inner.config.members.clone()
        } else {
            found
        }
    }

    /// Returns the latest membership of the management group in the local log.
    pub fn membership(&self) -> ClusterMembership {
        self.inner
            .groups
            .get(&GroupId::MANAGEMENT)
            .map_or_else(ClusterMembership::default, |group| group.membership().0)
    }

    /// Returns the IDs of removed members, as applied on this server. These IDs are never reused.
    pub fn removed(&self) -> BTreeSet<NodeId> {
        self.inner.local_status.removed()
    }

    /// Returns true if the server was removed and no group leader lists it any longer.
    pub async fn is_fully_removed(&self, id: NodeId) -> bool {
        let mut replies = fetch_statuses(&self.inner.peers, &self.members()).await;
        replies.push(self.inner.local_status.reply());
        is_fully_removed(id, self.inner.groups.keys().copied(), &replies)
    }

    /// Replaces the set of revoked keys ([`hanse_runtime::pki::cert_key_sha256`]). Peers with one of these keys are
    /// rejected even if their certificates are valid.
    pub fn revoke(&self, keys: BTreeSet<String>) {
        self.inner.peers.revoke(keys);
    }

    /// Changes the membership of all groups, and returns when they have converged. It may be called on any member, and
    /// retried if the outcome is unknown.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is rejected or times out.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), ConsensusError> {
        self.inner.membership_manager.change(&change).await
    }

    /// Waits until this server has applied every management write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// Returns an error if no leader confirms the read index in time, or if Raft has stopped.
    pub async fn catch_up(&self) -> Result<(), ConsensusError> {
        Ok(self.group(GroupId::MANAGEMENT)?.linearize().await?)
    }

    /// Like [`Node::catch_up`], but for every group.
    ///
    /// # Errors
    ///
    /// Returns an error if no leader confirms the read index in time, or if Raft has stopped.
    pub async fn catch_up_all(&self) -> Result<(), ConsensusError> {
        for group in self.inner.groups.values() {
            group.linearize().await?;
        }
        Ok(())
    }

    fn group(&self, group: GroupId) -> Result<&Group, ConsensusError> {
        let found = self.inner.groups.get(&group).map(Arc::as_ref);
        found.ok_or_else(|| raft_error(group, "find the group")("this version has no such group"))
    }

    /// Starts a leadership transfer to `to`. Has no effect unless this server leads the group.
    ///
    /// # Errors
    ///
    /// Returns an error if the group does not exist or Raft has stopped.
    pub async fn transfer_leadership(&self, group: GroupId, to: NodeId) -> Result<(), ConsensusError> {
        self.group(group)?
            .raft
            .trigger()
            .transfer_leader(to)
            .await
            .map_err(raft_error(group, "transfer leadership"))
    }

    /// Transfers leadership of the groups that this server leads, then stops Raft. The supervisor's shutdown calls this
    /// automatically. Idempotent.
    ///
    /// # Errors
    ///
    /// Returns an error if Raft cannot be stopped or the final sync fails.
    pub async fn shutdown(&self) -> Result<(), ConsensusError> {
        let mut stopped = self.inner.stopped.lock().await;
        if std::mem::replace(&mut *stopped, true) {
            return Ok(());
        }
        futures::future::join_all(
            self.inner
                .groups
                .values()
                .map(|group| self.transfer_before_shutdown(group)),
        )
        .await;
        for (id, group) in self.inner.groups.iter() {
            group.raft.shutdown().await.map_err(raft_error(*id, "stop"))?;
        }
        // The empty write is a barrier: when it completes, all earlier Raft writes are durable.
        let last = self.inner.writer.write(WriteBatch::new()).await;
        last.map_err(raft_error(GroupId::MANAGEMENT, "sync the last log entries"))?;
        Ok(())
    }

    async fn transfer_before_shutdown(&self, group: &Group) {
        if group.follower_progress().is_empty() {
            return;
        }
        // Consider only live members. A transfer to a stopped server would just time out, as when all servers are
        // stopped in turn.
        let responses = fetch_all_statuses(&self.inner.peers, &self.members()).await;
        let alive = responses.iter().filter_map(|(id, reply)| reply.as_ref().map(|_| *id));
        group.transfer_leadership_to(&alive.collect()).await;
    }
}

/// Opens the logs of all groups. Fails if any of them has lost entries.
fn open_logs(config: &NodeConfig, writer: &LogWriter) -> Result<BTreeMap<GroupId, LogStore>, ConsensusError> {
    let open = |id: GroupId| Ok((id, LogStore::open(id, writer.clone(), Some(&config.data_dir))?));
    GROUPS.into_iter().map(open).collect()
}

/// Shared context for the steps of [`Node::start`].
struct StartupContext<'a> {
    config: &'a NodeConfig,
    peers: &'a Peers,
    writer: &'a LogWriter,
    rng: &'a SharedRng,
    supervisor: &'a Supervisor,
}

impl StartupContext<'_> {
    async fn groups(&self, logs: BTreeMap<GroupId, LogStore>) -> Result<BTreeMap<GroupId, Arc<Group>>, ConsensusError> {
        let mut groups = BTreeMap::new();
        for (id, log) in logs {
            groups.insert(id, self.group(id, log).await?);
        }
        Ok(groups)
    }

    /// Fails if a peer remembers a longer log than this server has. Rejects incoming connections meanwhile, so that
    /// peers do not wait.
    async fn verify_with_peers(
        &self,
        logs: &BTreeMap<GroupId, LogStore>,
        listener: &TcpListener,
    ) -> Result<(), ConsensusError> {
        tokio::select! {
            checked = verify_logs_with_peers(self.peers, self.config, (self.writer.engine(), logs)) => checked,
            () = reject_connections(listener, self.peers.clock()) => Ok(()),
        }
    }

    /// Creates the store of each group.
    fn stores(&self, local_status: &LocalStatus) -> BTreeMap<GroupId, Arc<ReplicatedStore>> {
        let store = |group: &Arc<Group>| {
            ReplicatedStore::new(
                Arc::clone(group),
                self.writer.clone(),
                Arc::clone(self.rng),
                Arc::clone(&local_status.disk_monitor),
                self.supervisor.clone(),
            )
        };
        let stores = local_status
            .groups
            .iter()
            .map(|(id, group)| (*id, store(group)))
            .collect();
        self.spawn_leader_counters(&local_status.groups, &stores);
        stores
    }

    fn spawn_leader_counters(
        &self,
        groups: &BTreeMap<GroupId, Arc<Group>>,
        stores: &BTreeMap<GroupId, Arc<ReplicatedStore>>,
    ) {
        let stop = self.supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
        for (group, store) in groups.values().zip(stores.values()) {
            let count = Arc::clone(store.metrics()).count_leader_changes(group.leadership.subscribe(), stop.clone());
            let name = format!("leader change counter of {}", group_name(group.id));
            self.supervisor.spawn(TaskKind::BestEffort, name, count);
        }
    }

    /// Creates the startup check. Fails if the peers already know that this server must not participate.
    async fn startup_check(&self) -> Result<Arc<StartupCheck>, ConsensusError> {
        let empty = identity::empty_groups(self.writer.engine())?;
        let startup_check = StartupCheck {
            peers: self.peers.clone(),
            members: self.config.members.clone(),
            gate: StartupGate::new(!empty.contains(&GroupId::MANAGEMENT)),
            empty,
            started: AtomicBool::new(false),
        };
        if !startup_check.empty.is_empty() {
            startup_check.evaluate().await?;
        }
        startup_check.started.store(true, Ordering::Relaxed);
        Ok(Arc::new(startup_check))
    }

    /// Creates the membership manager and starts its background tasks.
    fn membership_manager(&self, local_status: &Arc<LocalStatus>) -> Result<Arc<MembershipManager>, ConsensusError> {
        let management = local_status.groups.get(&GroupId::MANAGEMENT);
        let management = management
            .ok_or_else(|| raft_error(GroupId::MANAGEMENT, "find the group")("this version has no such group"))?;
        let membership_manager = Arc::new(MembershipManager::new(
            Arc::clone(local_status),
            self.peers.clone(),
            Arc::clone(management),
        ));
        let stop = self.supervisor.shutdown_token().phase(Phase::Consensus);
        for (id, group) in local_status.groups.iter() {
            let task = Arc::clone(&membership_manager).run_reconciler(Arc::clone(group), stop.clone());
            let name = format!("membership reconciler of {}", group_name(*id));
            self.supervisor.spawn(TaskKind::Consensus, name, task);
        }
        let task = watch_removal(Arc::clone(local_status), Arc::clone(management), stop);
        self.supervisor.spawn(TaskKind::Consensus, "removal check", task);
        Ok(membership_manager)
    }

    async fn group(&self, id: GroupId, log: LogStore) -> Result<Arc<Group>, ConsensusError> {
        let engine = Arc::clone(self.writer.engine());
        let pending = PendingWrites::new(self.rng.as_ref());
        let spool = Spool::new(&self.config.data_dir, id);
        let machine = Arc::new(Machine::open(id, Arc::clone(&engine))?);
        let state_machine = StateMachine::open(id, Arc::clone(&machine), engine, Arc::clone(&pending), spool.clone())?;
        let settings = &self.config.settings;
        let flow_control = FlowController::new(
            settings.flow_control,
            settings.request_timeout,
            Arc::clone(self.peers.clock()),
        );
        let state_machine = state_machine.with_flow_control(flow_control.clone());
        let config = Arc::new(settings.to_raft_config(format!("hanse-{}", group_name(id)))?);
        let mut seed = [0; 8];
        self.rng.fill(&mut seed);
        let snapshots = SnapshotContext::new(u64::from_le_bytes(seed), Arc::clone(spool.metrics()));
        let (log_reader, watermark) = (log.clone(), log.watermark());
        let network = NetworkFactory::new(self.peers.clone(), id, log.watermark(), snapshots);
        spool.metrics().log_bytes.get_or_init(|| log.bytes());
        let (applied_membership, progress_hints) = (state_machine.applied_membership(), network.progress_hints());
        let raft = GroupRaft::new(self.config.id, config, network, log, state_machine).await;
        let raft = raft.map_err(raft_error(id, "start"))?;
        let (reads, queue) = mpsc::channel(MAX_WAITING_READS);
        let (confirmations, requests) = mpsc::channel(MAX_QUEUED_CONFIRMATIONS);
        let (name, stop) = (group_name(id), self.supervisor.shutdown_token().phase(Phase::Consensus));
        let forwarder = Forwarder::new(id, self.peers.clone(), self.supervisor.clone(), stop.clone());
        let group = Arc::new(Group {
            id,
            me: self.config.id,
            raft,
            machine,
            pending,
            flow_control,
            snapshot_receiver: SnapshotReceiver::new(spool, self.supervisor.clone()),
            peers: self.peers.clone(),
            forwarder,
            applied_membership,
            leadership: watch::Sender::new(Leadership::default()),
            reads,
            confirmations,
            read_metrics: ReadMetrics::default(),
            watermark,
            progress_hints,
            peer_progress: PeerProgress::default(),
            last_contact_millis: AtomicU64::new(0),
            pre_votes: PreVoteTracker::default(),
        });
        let tracked = Arc::clone(&group);
        let task = async move { tracked.track_leadership().await };
        self.supervisor.spawn(TaskKind::Apply, format!("raft {name}"), task);
        self.start_task("reads", id, Arc::clone(&group).run_reads(queue, stop.clone()));
        self.start_task(
            "leadership confirmation",
            id,
            Arc::clone(&group).run_confirmations(requests, stop.clone()),
        );
        self.spawn_background_tasks(&group, log_reader, &stop);
        Ok(group)
    }

    /// Starts the background tasks of a group.
    fn spawn_background_tasks(&self, group: &Arc<Group>, log: LogStore, stop: &CancellationToken) {
        let (id, group, stop) = (group.id, || Arc::clone(group), || stop.clone());
        self.start_task(
            "leader failure detector",
            id,
            failure_detector::run_failure_detector(group(), Arc::clone(self.rng), stop()),
        );
        self.start_task("leases", id, maintenance::expire_leases(group(), stop()));
        self.start_task(
            "watermark sync",
            id,
            flusher::run_watermark_sync(group(), log.clone(), stop()),
        );
        self.start_task("purge", id, purge::run_log_purge(group(), log, stop()));
        self.start_task("feature level", id, feature_level::run_level_upgrade(group(), stop()));
        self.start_task("maintenance", id, maintenance::run_maintenance(group(), stop()));
        if id == GroupId::MANAGEMENT {
            self.start_task("connections", id, preconnect::keep_connected(group(), stop()));
        }
    }

    fn start_task(
        &self,
        task_name: &str,
        group: GroupId,
        task: impl Future<Output = Result<(), BoxError>> + Send + 'static,
    ) {
        let name = format!("{task_name} of {}", group_name(group));
        self.supervisor.spawn(TaskKind::Consensus, name, task);
    }
}
