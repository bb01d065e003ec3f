//! The steps of starting a node: opens the logs, checks them with the peers, and starts every group with its tasks.

use super::duty::Duty;
use super::raft_error;
use crate::config::NodeConfig;
use crate::election::{failure_detector, preconnect, timeouts};
use crate::error::ConsensusError;
use crate::flow_control::FlowController;
use crate::group::{Group, GroupRaft};
use crate::identity;
use crate::log::store::{LogStore, stored_term};
use crate::log::{erase, purge, watermark_sync};
use crate::maintenance::{self, feature_level, leases};
use crate::membership::manager::MembershipManager;
use crate::membership::removal::watch_removal;
use crate::propose::Proposer;
use crate::propose::forward::Forwarder;
use crate::read::confirm_leadership::LeadershipConfirmer;
use crate::read::read_index::Reader;
use crate::recovery::peer_progress::PeerProgress;
use crate::recovery::startup_check::{StartupCheck, StartupGate, reject_connections, verify_logs_with_peers};
use crate::replica::{Replica, ReplicaTasks, Replicas};
use crate::rpc::client::NetworkFactory;
use crate::rpc::server::{Server, Service};
use crate::snapshot::receiver::SnapshotReceiver;
use crate::snapshot::sender::SnapshotContext;
use crate::snapshot::spool::Spool;
use crate::state_machine::StateMachine;
use crate::state_machine::pending::PendingWrites;
use crate::status::{LocalStatus, replicas_of};
use crate::transport::incoming::Listener;
use crate::transport::peers::Peers;
use crate::transport::tls::Tls;
use crate::types::{GROUPS, GroupId, GroupMembers, GroupSpec, Leadership, generation_of, group_name};
use hanse_base::opaque::Opaque;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::engine::LogWriter;
use hanse_state::mvcc::Machine;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;

/// Opens the logs of all groups that this server runs. Fails if any of them has lost entries.
pub(super) fn open_logs(
    config: &NodeConfig,
    writer: &LogWriter,
    specs: &[GroupSpec],
) -> Result<BTreeMap<GroupId, LogStore>, ConsensusError> {
    let mut groups = GROUPS.to_vec();
    for spec in specs {
        let duty = Duty::of(spec, &config.name, stored_term(writer.engine(), spec.id)?);
        if duty.runs() {
            groups.push(spec.id);
        }
    }

    let mut logs = BTreeMap::new();
    for id in groups {
        logs.insert(id, LogStore::open(id, writer.clone(), Some(&config.data_dir))?);
    }
    Ok(logs)
}

/// Shared context for the steps of [`super::Node::start`].
pub(super) struct StartupContext<'a> {
    pub(super) config: &'a NodeConfig,
    pub(super) peers: &'a Peers,
    pub(super) writer: &'a LogWriter,
    pub(super) rng: &'a SharedRng,
    pub(super) supervisor: &'a Supervisor,
    pub(super) replicas: &'a Replicas,
}

impl StartupContext<'_> {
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
    /// peers do not wait. Records the `specs`, and drops the logs of groups that were repaired meanwhile.
    pub(super) async fn verify_with_peers(
        &self,
        logs: &mut BTreeMap<GroupId, LogStore>,
        mut specs: Vec<GroupSpec>,
        listener: &Listener,
    ) -> Result<(), ConsensusError> {
        let replies = tokio::select! {
            checked = verify_logs_with_peers(self.peers, self.config, self.writer.engine(), logs) => checked?,
            () = reject_connections(listener, self.peers.clock()) => Vec::new(),
        };

        // A mirrored group gets the state of a new generation as a snapshot, so its replica must keep running.
        for spec in specs.iter_mut().filter(|spec| spec.members != GroupMembers::Mirror) {
            let generations = replicas_of(spec.id, &replies).map(|(_, status)| generation_of(status.term));
            if let Some(newer) = generations.max().filter(|newest| *newest > spec.generation) {
                spec.generation = newer;
                logs.remove(&spec.id);
            }
        }

        self.replicas
            .desired
            .send_modify(|desired| desired.update(specs, BTreeSet::new()));
        Ok(())
    }

    /// Creates the startup check. Fails if the peers already know that this server must not participate.
    pub(super) async fn startup_check(&self) -> Result<Arc<StartupCheck>, ConsensusError> {
        let empty = &BTreeSet::from(GROUPS) - &identity::stored_groups(self.writer.engine())?;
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
        let management = local_status.replicas.get(GroupId::MANAGEMENT);
        let management = management
            .ok_or_else(|| raft_error(GroupId::MANAGEMENT, "find the group")("this version has no such group"))?;
        let membership_manager = Arc::new(MembershipManager::new(
            Arc::clone(local_status),
            self.peers.clone(),
            &management,
        ));

        let stop = self.supervisor.shutdown_token().phase(Phase::Consensus);
        let task = watch_removal(Arc::clone(local_status), Arc::clone(&management.group), stop);
        self.supervisor.spawn(TaskKind::Consensus, "removal check", task);
        Ok(membership_manager)
    }

    /// Starts Raft for one group, and the tasks that serve it.
    pub(super) async fn replica(&self, id: GroupId, log: LogStore) -> Result<Arc<Replica>, ConsensusError> {
        let engine = Arc::clone(self.writer.engine());
        let erased_at = erase::erased_at(&engine, id)?;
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
        flow_control.set_registry(hanse_state::KeySpace::Registry);
        let state_machine = state_machine.with_flow_control(flow_control.clone());

        let desired_generation = self.replicas.spec(id).map_or(0, |spec| spec.generation);
        let generation = stored_term(self.writer.engine(), id)?.map_or(desired_generation, generation_of);
        let mut config = settings.to_raft_config(format!("hanse-{}", group_name(id)))?;
        // `run_timeouts` enables elections when it is safe.
        config.enable_elect = erased_at.is_none();

        let mut seed = [0; 8];
        self.rng.fill(&mut seed);
        let snapshots = SnapshotContext::new(u64::from_le_bytes(seed), Arc::clone(spool.metrics()));
        let log_reader = log.clone();
        let network = NetworkFactory::new(self.peers.clone(), id, log.watermark(), snapshots);
        let paused = Arc::clone(&network.paused);
        spool.metrics().log_bytes.get_or_init(|| log.bytes());
        spool.metrics().log_cache_bytes.get_or_init(|| log.cache_bytes());

        let applied_membership = state_machine.applied_membership();
        let raft = GroupRaft::new(self.config.id, Arc::new(config), network, log, state_machine).await;
        let raft = raft.map_err(raft_error(id, "start"))?;

        let group = Arc::new(Group {
            id,
            me: self.config.id,
            generation,
            erased_at,
            raft: Opaque::new(raft),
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

        let replica = Arc::new(self.spawn_tasks(group, log_reader, paused));
        self.replicas.insert(Arc::clone(&replica));
        Ok(replica)
    }

    /// Starts the write path, the read path and the background tasks of a group.
    fn spawn_tasks(&self, group: Arc<Group>, log: LogStore, paused: Arc<AtomicBool>) -> Replica {
        let id = group.id;
        let tasks = ReplicaTasks::new(group.id, self.supervisor);
        let group = || Arc::clone(&group);
        let stop = || tasks.stop();
        let rng = || Arc::clone(self.rng);

        tasks.spawn(
            "election timeouts",
            timeouts::run_timeouts(group(), paused, rng(), stop()),
        );

        let forwarder = Forwarder::new(id, self.peers.clone(), self.supervisor.clone(), stop());
        let (confirmer, confirmations) = LeadershipConfirmer::new(group());
        let (reader, reads) = Reader::new(group(), Arc::clone(&confirmer), log.watermark());
        tasks.spawn("reads", Arc::clone(&reader).run_reads(reads, stop()));
        tasks.spawn(
            "leadership confirmation",
            confirmer.run_confirmations(confirmations, stop()),
        );

        let proposer = Arc::new(Proposer::new(group(), forwarder));
        let pre_votes = Arc::default();
        let detector = failure_detector::run_failure_detector(group(), Arc::clone(&pre_votes), rng(), stop());
        tasks.spawn("leader failure detector", detector);

        tasks.spawn("leases", leases::expire_leases(group(), Arc::clone(&proposer), stop()));
        tasks.spawn(
            "watermark sync",
            watermark_sync::run_watermark_sync(group(), log.clone(), stop()),
        );
        tasks.spawn("purge", purge::run_log_purge(group(), log, stop()));
        let upgrade = feature_level::run_level_upgrade(group(), Arc::clone(&proposer), stop());
        tasks.spawn("feature level", upgrade);
        tasks.spawn("maintenance", maintenance::run_maintenance(group(), stop()));
        tasks.spawn("watch progress", maintenance::notify_watch_progress(group(), stop()));
        tasks.spawn("leader loss", maintenance::notify_leader_loss(group(), stop()));

        if id == GroupId::MANAGEMENT {
            tasks.spawn("connections", preconnect::keep_connected(group(), stop()));
        }

        Replica {
            group: group(),
            proposer,
            reader,
            pre_votes,
            peer_progress: PeerProgress::default(),
            tasks,
        }
    }
}
