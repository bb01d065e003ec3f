//! The steps of starting a node: opens the logs, checks them with the peers, and starts every group with its tasks.

use super::raft_error;
use crate::config::NodeConfig;
use crate::election::{failure_detector, preconnect, timeouts};
use crate::error::ConsensusError;
use crate::flow_control::FlowController;
use crate::group::{Group, GroupRaft};
use crate::identity;
use crate::log::store::LogStore;
use crate::log::{purge, watermark_sync};
use crate::maintenance::{self, feature_level, leases};
use crate::membership::manager::MembershipManager;
use crate::membership::removal::watch_removal;
use crate::propose::Proposer;
use crate::propose::forward::Forwarder;
use crate::read::confirm_leadership::LeadershipConfirmer;
use crate::read::read_index::Reader;
use crate::recovery::peer_progress::PeerProgress;
use crate::recovery::startup_check::{StartupCheck, StartupGate, reject_connections, verify_logs_with_peers};
use crate::replica::Replica;
use crate::replicated_store::ReplicatedStore;
use crate::rpc::client::NetworkFactory;
use crate::rpc::server::{Server, Service};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::sender::SnapshotContext;
use crate::snapshot::spool::Spool;
use crate::state_machine::StateMachine;
use crate::state_machine::pending::PendingWrites;
use crate::status::LocalStatus;
use crate::transport::incoming::Listener;
use crate::transport::peers::Peers;
use crate::transport::tls::Tls;
use crate::types::{GROUPS, GroupId, Leadership, group_name};
use hanse_runtime::BoxError;
use hanse_runtime::rng::SharedRng;
use hanse_runtime::shutdown::Phase;
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use hanse_state::engine::LogWriter;
use hanse_state::mvcc::Machine;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Opens the logs of all groups. Fails if any of them has lost entries.
pub(super) fn open_logs(
    config: &NodeConfig,
    writer: &LogWriter,
) -> Result<BTreeMap<GroupId, LogStore>, ConsensusError> {
    let open = |id: GroupId| Ok((id, LogStore::open(id, writer.clone(), Some(&config.data_dir))?));
    GROUPS.into_iter().map(open).collect()
}

/// Shared context for the steps of [`super::Node::start`].
pub(super) struct StartupContext<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) peers: &'a Peers,
    pub(super) writer: &'a LogWriter,
    pub(super) rng: &'a SharedRng,
    pub(super) supervisor: &'a Supervisor,
}

impl StartupContext<'_> {
    /// Starts every group on its log.
    pub(super) async fn replicas(
        &self,
        logs: BTreeMap<GroupId, LogStore>,
    ) -> Result<BTreeMap<GroupId, Arc<Replica>>, ConsensusError> {
        let mut replicas = BTreeMap::new();
        for (id, log) in logs {
            replicas.insert(id, self.replica(id, log).await?);
        }
        Ok(replicas)
    }

    /// Starts serving the Raft port.
    pub(super) fn spawn_server(&self, listener: Listener, tls: Tls, service: Service) {
        let server = Server {
            listener,
            tls,
            peers: self.peers.clone(),
            clock: Arc::clone(self.peers.clock()),
            supervisor: self.supervisor.clone(),
            stop: self.supervisor.shutdown_token().phase(Phase::Flush),
        };
        // The port must stay open for the leadership transfer, so it closes in the apply phase, after the other
        // listeners.
        self.supervisor.spawn(TaskKind::Apply, "raft port", server.run(service));
    }

    /// Fails if a peer remembers a longer log than this server has. Rejects incoming connections meanwhile, so that
    /// peers do not wait.
    pub(super) async fn verify_with_peers(
        &self,
        logs: &BTreeMap<GroupId, LogStore>,
        listener: &Listener,
    ) -> Result<(), ConsensusError> {
        tokio::select! {
            checked = verify_logs_with_peers(self.peers, self.config, self.writer.engine(), logs) => checked,
            () = reject_connections(listener, self.peers.clock()) => Ok(()),
        }
    }

    /// Creates the store of each group.
    pub(super) fn stores(&self, local_status: &LocalStatus) -> BTreeMap<GroupId, Arc<ReplicatedStore>> {
        let store = |replica: &Arc<Replica>| {
            ReplicatedStore::new(
                Arc::clone(replica),
                self.writer.clone(),
                Arc::clone(self.rng),
                Arc::clone(&local_status.disk_monitor),
                self.supervisor.clone(),
            )
        };
        let stores = local_status
            .replicas
            .iter()
            .map(|(id, replica)| (*id, store(replica)))
            .collect();
        self.spawn_leader_counters(&local_status.replicas, &stores);
        stores
    }

    fn spawn_leader_counters(
        &self,
        replicas: &BTreeMap<GroupId, Arc<Replica>>,
        stores: &BTreeMap<GroupId, Arc<ReplicatedStore>>,
    ) {
        let stop = self.supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
        for (replica, store) in replicas.values().zip(stores.values()) {
            let group = &replica.group;
            let count = Arc::clone(store.metrics()).count_leader_changes(group.leadership.subscribe(), stop.clone());
            let name = format!("leader change counter of {}", group_name(group.id));
            self.supervisor.spawn(TaskKind::BestEffort, name, count);
        }
    }

    /// Creates the startup check. Fails if the peers already know that this server must not participate.
    pub(super) async fn startup_check(&self) -> Result<Arc<StartupCheck>, ConsensusError> {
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
    pub(super) fn membership_manager(
        &self,
        local_status: &Arc<LocalStatus>,
    ) -> Result<Arc<MembershipManager>, ConsensusError> {
        let management = local_status.replicas.get(&GroupId::MANAGEMENT);
        let management = management
            .ok_or_else(|| raft_error(GroupId::MANAGEMENT, "find the group")("this version has no such group"))?;
        let membership_manager = Arc::new(MembershipManager::new(
            Arc::clone(local_status),
            self.peers.clone(),
            management,
        ));
        let stop = self.supervisor.shutdown_token().phase(Phase::Consensus);
        for (id, replica) in local_status.replicas.iter() {
            let task = Arc::clone(&membership_manager).run_reconciler(Arc::clone(&replica.group), stop.clone());
            let name = format!("membership reconciler of {}", group_name(*id));
            self.supervisor.spawn(TaskKind::Consensus, name, task);
        }
        let task = watch_removal(Arc::clone(local_status), Arc::clone(&management.group), stop);
        self.supervisor.spawn(TaskKind::Consensus, "removal check", task);
        Ok(membership_manager)
    }

    /// Starts Raft for one group, and the tasks that serve it.
    async fn replica(&self, id: GroupId, log: LogStore) -> Result<Arc<Replica>, ConsensusError> {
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
        let log_reader = log.clone();
        let network = NetworkFactory::new(self.peers.clone(), id, log.watermark(), snapshots);
        let paused = Arc::clone(&network.paused);
        spool.metrics().log_bytes.get_or_init(|| log.bytes());
        let applied_membership = state_machine.applied_membership();
        let raft = GroupRaft::new(self.config.id, config, network, log, state_machine).await;
        let raft = raft.map_err(raft_error(id, "start"))?;
        let group = Arc::new(Group {
            id,
            me: self.config.id,
            raft,
            machine,
            pending,
            flow_control,
            snapshot_receiver: SnapshotReceiver::new(spool, self.supervisor.clone()),
            peers: self.peers.clone(),
            applied_membership,
            leadership: watch::Sender::new(Leadership::default()),
            last_contact_millis: AtomicU64::new(0),
        });
        let tracked = Arc::clone(&group);
        let task = async move { tracked.track_leadership().await };
        self.supervisor
            .spawn(TaskKind::Apply, format!("raft {}", group_name(id)), task);

        let stop = self.supervisor.shutdown_token().phase(Phase::Consensus);
        let timeouts = timeouts::run_timeouts(Arc::clone(&group), paused, Arc::clone(self.rng), stop.clone());
        self.start_task("election timeouts", id, timeouts);
        let forwarder = Forwarder::new(id, self.peers.clone(), self.supervisor.clone(), stop.clone());
        let (confirmer, confirmations) = LeadershipConfirmer::new(Arc::clone(&group));
        let (reader, reads) = Reader::new(Arc::clone(&group), Arc::clone(&confirmer), log_reader.watermark());
        self.start_task("reads", id, Arc::clone(&reader).run_reads(reads, stop.clone()));
        self.start_task(
            "leadership confirmation",
            id,
            confirmer.run_confirmations(confirmations, stop.clone()),
        );
        let replica = Arc::new(Replica {
            proposer: Arc::new(Proposer::new(Arc::clone(&group), forwarder)),
            group,
            reader,
            pre_votes: Arc::default(),
            peer_progress: PeerProgress::default(),
        });
        self.spawn_background_tasks(&replica, log_reader, &stop);
        Ok(replica)
    }

    /// Starts the background tasks of a group.
    fn spawn_background_tasks(&self, replica: &Replica, log: LogStore, stop: &CancellationToken) {
        let (id, stop) = (replica.group.id, || stop.clone());
        let (group, proposer) = (|| Arc::clone(&replica.group), || Arc::clone(&replica.proposer));
        let pre_votes = Arc::clone(&replica.pre_votes);
        let detector = failure_detector::run_failure_detector(group(), pre_votes, Arc::clone(self.rng), stop());
        self.start_task("leader failure detector", id, detector);
        self.start_task("leases", id, leases::expire_leases(group(), proposer(), stop()));
        self.start_task(
            "watermark sync",
            id,
            watermark_sync::run_watermark_sync(group(), log.clone(), stop()),
        );
        self.start_task("purge", id, purge::run_log_purge(group(), log, stop()));
        self.start_task(
            "feature level",
            id,
            feature_level::run_level_upgrade(group(), proposer(), stop()),
        );
        self.start_task("maintenance", id, maintenance::run_maintenance(group(), stop()));
        self.start_task(
            "watch progress",
            id,
            maintenance::notify_watch_progress(group(), stop()),
        );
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
