//! The consensus node of a server. It runs all Raft groups on one engine, one log writer and one port.

mod duty;
mod groups;
mod startup;

pub use groups::FirstState;

use crate::config::NodeConfig;
use crate::disk::Disk;
use crate::election::transfer::transfer_leadership_to;
use crate::error::ConsensusError;
use crate::group::Group;
use crate::identity;
use crate::membership::manager::MembershipManager;
use crate::probe::{ProbeResponse, Prober, Probes};
use crate::recovery::startup_check::{StartupCheck, StartupDecision, is_fully_removed};
use crate::replica::{Replica, Replicas};
use crate::replicated_store::ReplicatedStore;
use crate::rpc::server::Service;
use crate::status::{LocalStatus, MemberStatus, member_statuses};
use crate::transport::incoming::Listener;
use crate::transport::peers::{Peers, TrafficClass};
use crate::transport::round_trips::RoundTrips;
use crate::transport::status::{fetch_all_statuses, ping_all};
use crate::transport::tls::Tls;
use crate::transport::{MemberStream, calls};
use crate::types::{ClusterMembership, GROUPS, GroupId, Leadership, Member, MemberInfo, MembershipChange, NodeId};
use futures::future::BoxFuture;
use groups::Lifecycle;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::opaque::Opaque;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::engine::{LogWriter, WriteBatch};
use hanse_telemetry::metrics::{MetricFamily, with_label};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use startup::{StartupContext, open_logs};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tonic::body::Body;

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
    inner: Opaque<Inner>,
}

struct Inner {
    config: NodeConfig,
    replicas: Arc<Replicas>,
    local_status: Arc<LocalStatus>,
    stores: watch::Sender<BTreeMap<GroupId, Arc<ReplicatedStore>>>,
    membership_manager: Arc<MembershipManager>,
    startup_check: Arc<StartupCheck>,
    peers: Peers,
    clock: SharedClock,
    writer: LogWriter,
    rng: SharedRng,
    supervisor: Supervisor,
    lifecycle: Arc<tokio::sync::Mutex<Lifecycle>>,
}

async fn listen(address: &str) -> Result<Listener, ConsensusError> {
    let listener = Listener::bind(address).await;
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
    pub fn start(config: NodeConfig, deps: NodeDeps) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        // An `async fn` is compiled in each crate that awaits it, and this one instantiates all of openraft.
        Box::pin(Self::start_groups(config, deps))
    }

    async fn start_groups(config: NodeConfig, deps: NodeDeps) -> Result<Self, ConsensusError> {
        config.validate()?;
        identity::claim(&config.data_dir, config.id)?;
        let specs = identity::stored_specs(deps.writer.engine())?;

        // Open all logs first: a server that lost entries in one group must not vote in any other.
        let mut logs = open_logs(&config, &deps.writer, &specs)?;

        let tls = Tls::from_settings(&config.settings, &config.tls, &config.name)?;
        let writer = deps.writer;
        let supervisor = deps.supervisor;
        let clock = deps.clock;
        let rng = deps.rng;
        let listener = match deps.listener {
            Some(listener) => Listener::Tcp(listener),
            None => listen(&config.listen).await?,
        };

        let peers = Peers::new(&config, tls.clone(), Arc::clone(&clock));
        let replicas = Arc::new(Replicas::default());
        let mut lifecycle = Lifecycle::default();
        lifecycle.saved.extend(specs.iter().map(|spec| (spec.id, spec.clone())));
        let context = StartupContext {
            config: &config,
            peers: &peers,
            writer: &writer,
            rng: &rng,
            supervisor: &supervisor,
            replicas: &replicas,
        };

        context.verify_with_peers(&mut logs, specs, &listener).await?;
        let startup_check = context.startup_check().await?;
        for (id, log) in logs {
            context.replica(id, log).await?;
        }

        let gate = startup_check.gate.clone();
        let local_status = Arc::new(LocalStatus::new(&config, Arc::clone(&replicas), gate, Arc::default()));
        let membership_manager = context.membership_manager(&local_status)?;
        let service = Service::new(Arc::clone(&local_status), Arc::clone(&membership_manager));
        context.spawn_server(listener, tls, service);

        let stop = supervisor.shutdown_token().phase(Phase::Consensus);
        if !startup_check.gate.is_open() {
            let task = Arc::clone(&startup_check).wait_until_member(stop.clone());
            supervisor.spawn(TaskKind::Consensus, "startup check", task);
        }

        let node = Self {
            inner: Opaque::new(Inner {
                config,
                replicas,
                local_status,
                stores: watch::Sender::default(),
                membership_manager,
                startup_check,
                peers,
                clock,
                writer,
                rng,
                supervisor: supervisor.clone(),
                lifecycle: Arc::new(lifecycle.into()),
            }),
        };

        for replica in node.inner.replicas.all() {
            node.attach(&replica);
        }
        supervisor.spawn(TaskKind::Consensus, "groups", node.clone().run_groups(stop));
        node.register_shutdown(&supervisor);
        Ok(node)
    }

    /// Ties the node to the supervisor's shutdown, which first closes watches and then stops Raft.
    fn register_shutdown(&self, supervisor: &Supervisor) {
        let shutdown = supervisor.shutdown_token();
        let node = self.clone();
        let drain = shutdown.phase(Phase::Drain);
        supervisor.spawn(TaskKind::Request, "close watches", async move {
            drain.cancelled().await;
            for replica in node.inner.replicas.all() {
                replica.group.machine.close_watches();
            }
            Ok(())
        });

        let node = self.clone();
        let stop = shutdown.phase(Phase::Consensus);
        supervisor.spawn(TaskKind::Consensus, "raft", async move {
            stop.cancelled().await;
            Ok(node.shutdown().await?)
        });
    }

    /// Returns this server's member ID.
    pub fn id(&self) -> NodeId {
        self.inner.config.id
    }

    /// Returns the store of a group, or `None` unless it is among [`Node::stores`].
    pub fn store(&self, group: GroupId) -> Option<Arc<ReplicatedStore>> {
        self.inner.stores.borrow().get(&group).cloned()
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
        self.inner
            .replicas
            .get(group)
            .map(|replica| replica.group.leadership.subscribe())
    }

    /// Bootstraps a cluster of the configured members, or joins it if they already have. Returns when this server is
    /// part of the built-in groups. It is safe to call at every start, and does not affect an existing cluster.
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
        for id in &GROUPS {
            let replica = self.replica(*id)?;
            let group = &replica.group;
            while !group
                .raft
                .is_initialized()
                .await
                .map_err(raft_error(*id, "check whether it is initialized"))?
            {
                let (decision, uninitialized) = self.inner.startup_check.evaluate().await?;
                if may_bootstrap && decision == StartupDecision::NewCluster {
                    self.inner.startup_check.gate.open();
                }

                if may_bootstrap
                    && self.inner.startup_check.gate.is_open()
                    && uninitialized.contains(id)
                    && self.majority_is_up().await
                {
                    let members = self.inner.config.members.clone().into_iter();
                    let infos = members.map(|(id, member)| (id, MemberInfo::new(member))).collect();
                    Self::bootstrap(group, infos).await?;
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

    async fn bootstrap(group: &Group, infos: BTreeMap<NodeId, MemberInfo>) -> Result<(), ConsensusError> {
        match group.raft.initialize(infos).await {
            // `NotAllowed` means that another member bootstrapped first and has already replicated the first entry.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(raft_error(group.id, "bootstrap the cluster")(error)),
        }
    }

    /// Waits until this server is in contact with a leader of each built-in group.
    ///
    /// # Errors
    ///
    /// Returns an error if `limit` elapses.
    pub async fn wait_for_leaders(&self, limit: Duration) -> Result<(), ConsensusError> {
        let deadline = self.inner.clock.mono() + limit;
        for id in &GROUPS {
            let replica = self.replica(*id)?;
            let group = &replica.group;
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

    /// Sets the provider of the opaque data that is included in every full status response. Only the first call has an
    /// effect.
    pub fn set_status_extra(&self, extra: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.inner.local_status.set_extra(extra);
    }

    /// Sets the provider of the opaque data that is included in every response to a ping. It must be small, and cheap
    /// to produce. Only the first call has an effect.
    pub fn set_ping_extra(&self, extra: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.inner.local_status.set_ping_extra(extra);
    }

    /// Rejects writes that add data, with etcd's `NOSPACE` error, unless a majority has `limit` bytes free. The reserve
    /// leaves space for in-flight writes and for compaction. If a majority has, and this server has less than half, it
    /// stops through `supervisor`. Only the first call sets the disk and the limit.
    pub fn watch_disk(&self, disk: impl Disk, limit: u64, supervisor: &Supervisor) {
        self.inner.local_status.disk_monitor.watch(Box::new(disk), limit);
        let node = self.clone();
        let stop = supervisor.shutdown_token().phase(Phase::Consensus);
        supervisor.spawn(TaskKind::Consensus, "disk monitor", async move {
            let Inner {
                local_status, peers, ..
            } = &*node.inner;
            let members = || (node.members(), node.membership().voters);
            let is_mirror = |group| local_status.replicas.is_mirror(group);
            local_status
                .disk_monitor
                .run(peers, members, || local_status.reply_without_extra(), is_mirror, stop)
                .await
        });
    }

    /// Returns the metrics of all groups, labelled by group name, and those of the shared components.
    pub fn families(&self) -> Vec<MetricFamily> {
        let mut families = Vec::new();
        let stores = self.inner.stores.borrow().clone();
        for (id, store) in &stores {
            let group = self.group_name(*id);
            let unlabelled = store.group_families().into_iter();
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

    /// Like [`Self::cluster_status`], but with the data of [`Self::set_ping_extra`]. Use it for periodic checks.
    pub async fn ping_members(&self) -> Vec<MemberStatus> {
        let members = self.members();
        let mut replies = ping_all(&self.inner.peers, &members).await;
        replies.push(self.inner.local_status.ping_reply());

        let responses = BTreeMap::from_iter(replies.into_iter().map(|reply| (reply.id, Some(reply))));
        member_statuses(&members, &responses)
    }

    /// Probes every member. This server responds without a request.
    pub async fn probe(&self) -> Probes {
        let mut others = self.members();
        others.remove(&self.id());
        let mut probes = Prober(self.inner.peers.clone()).probe(&others).await;
        let own = ProbeResponse::new(self.inner.local_status.reply(), self.inner.clock.wall(), Duration::ZERO);
        probes.insert(self.id(), Ok(own));
        probes
    }

    /// Opens a connection for relayed tunnel traffic to the Raft port of the member `name`. The caller sets a timeout.
    ///
    /// # Errors
    ///
    /// Returns an error if `name` is not a member, is blocked, cannot be reached, or does not support relaying.
    pub async fn connect_relay(&self, name: &str) -> Result<MemberStream, BoxError> {
        let found = self.members().into_iter().find(|(_, member)| member.name == name);
        let (id, member) = found.ok_or_else(|| format!("server {name} is not a member"))?;
        self.inner.peers.connect_relay(id, &member).await
    }

    /// Returns the connections that other members open with [`Node::connect_relay`]. It replaces any earlier receiver.
    pub fn accept_relays(&self) -> mpsc::Receiver<MemberStream> {
        self.inner.peers.relays().listen()
    }

    /// Serves the calls of other members to the service `name`. The node owns `handler` for as long as it exists.
    pub fn serve_calls(
        &self,
        name: &'static str,
        handler: impl Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync + 'static,
    ) {
        self.inner.peers.handlers().insert(name, Arc::new(handler));
    }

    /// Calls the service `name` of member `id`. If the call does not reach the handler, the response has the header
    /// `grpc-status`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no response. See [`crate::transport::failed_before_send`].
    pub async fn call_member(
        &self,
        id: NodeId,
        name: &'static str,
        headers: http::HeaderMap,
        body: Body,
    ) -> Result<http::Response<Body>, tonic::Status> {
        self.call_in_lane(id, (name, 0), headers, body).await
    }

    /// Like [`Self::call_member`], but on the connection of `lane`, which stays open. No lane can stall another.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no response.
    pub async fn call_in_lane(
        &self,
        id: NodeId,
        (name, lane): (&'static str, usize),
        headers: http::HeaderMap,
        body: Body,
    ) -> Result<http::Response<Body>, tonic::Status> {
        let member = self.members().remove(&id);
        let member = member.ok_or_else(|| calls::not_sent("the server is not a member"))?;
        let channel = self.inner.peers.channel(id, &member, TrafficClass::Calls(name, lane));
        calls::call(channel.map_err(calls::not_sent)?, name, headers, body).await
    }

    /// Returns a handle to the round-trip times from this server to its peers. It does not keep the node alive.
    pub fn round_trips(&self) -> RoundTrips {
        self.inner.peers.round_trips().clone()
    }

    /// Returns the names of the servers that have stopped responding, if this server leads the management group.
    pub fn lost_members(&self) -> BTreeSet<String> {
        let management = self.inner.replicas.get(GroupId::MANAGEMENT);
        management.map_or_else(BTreeSet::new, |replica| replica.group.lost_members())
    }

    /// Returns the members of the management group as this server knows them.
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        let mut found = BTreeMap::new();
        if let Some(replica) = self.inner.replicas.get(GroupId::MANAGEMENT) {
            let metrics = replica.group.raft.metrics();
            let observed = metrics.borrow_watched();
            for (id, info) in observed.membership_config.nodes() {
                found.insert(*id, self.inner.peers.resolve(*id, &info.member));
            }
        }

        if found.is_empty() {
            self.inner.config.members.clone()
        } else {
            found
        }
    }

    /// Returns the latest membership of the management group in the local log.
    pub fn membership(&self) -> ClusterMembership {
        self.inner
            .replicas
            .get(GroupId::MANAGEMENT)
            .map_or_else(ClusterMembership::default, |replica| replica.group.membership())
    }

    /// Returns true if the local logs of all mirrored groups show that the promotion of `id` is complete. Only then
    /// can the member make up for the loss of another one.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.mirrored_replicas().iter().all(|replica| {
            let metrics = replica.group.raft.metrics();
            let observed = metrics.borrow_watched();
            let configs = observed.membership_config.membership().get_joint_config();
            !configs.is_empty() && configs.iter().all(|voters| voters.contains(&id))
        })
    }

    /// Returns the names of the servers that are in the latest or the applied membership of a mirrored group. A server
    /// that is being removed is listed until no group can need it.
    pub fn member_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for Replica { group, .. } in self.mirrored_replicas().iter().map(Arc::as_ref) {
            let applied = Arc::clone(&group.applied_membership.borrow());
            names.extend(applied.membership.nodes().map(|(_, info)| info.member.name.clone()));
            names.extend(group.membership().members.into_values().map(|info| info.member.name));
        }
        names
    }

    fn mirrored_replicas(&self) -> Vec<Arc<Replica>> {
        let mut replicas = self.inner.replicas.all();
        replicas.retain(|replica| {
            let id = replica.group.id;
            self.inner.replicas.is_mirror(id) && self.store(id).is_some()
        });
        replicas
    }

    /// Returns the IDs of removed members, as applied on this server. These IDs are never reused.
    pub fn removed(&self) -> BTreeSet<NodeId> {
        self.inner.local_status.removed()
    }

    /// Returns true if the server was removed and no group leader lists it any longer.
    pub async fn is_fully_removed(&self, id: NodeId) -> bool {
        let replies = self.inner.membership_manager.fetch_replies().await;
        is_fully_removed(id, self.inner.local_status.mirrored_groups(&replies), &replies)
    }

    /// Replaces the set of revoked keys ([`hanse_crypto::pki::cert_key_sha256`]). Peers with one of these keys are
    /// rejected even if their certificates are valid.
    pub fn revoke(&self, keys: BTreeSet<String>) {
        self.inner.peers.revoke(keys);
    }

    /// Replaces the set of servers, by name, with which this server exchanges no data. Their open connections fail at
    /// the next read or write. It has no effect unless certificates carry names ([`crate::Trust::Names`]).
    pub fn block_peers(&self, names: BTreeSet<String>) {
        self.inner.peers.revoked().block(names);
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
        Ok(self.replica(GroupId::MANAGEMENT)?.reader.linearize().await?)
    }

    /// Like [`Node::catch_up`], but for both built-in groups.
    ///
    /// # Errors
    ///
    /// Returns an error if no leader confirms the read index in time, or if Raft has stopped.
    pub async fn catch_up_all(&self) -> Result<(), ConsensusError> {
        self.catch_up().await?;
        Ok(self.replica(GroupId::TENANTS)?.reader.linearize().await?)
    }

    fn replica(&self, group: GroupId) -> Result<Arc<Replica>, ConsensusError> {
        let found = self.inner.replicas.get(group);
        found.ok_or_else(|| raft_error(group, "find the group")("this server has no replica of it"))
    }

    /// Starts a leadership transfer to `to`. Has no effect unless this server leads the group.
    ///
    /// # Errors
    ///
    /// Returns an error if the group does not exist or Raft has stopped.
    pub async fn transfer_leadership(&self, group: GroupId, to: NodeId) -> Result<(), ConsensusError> {
        self.replica(group)?
            .group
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
        let mut lifecycle = self.inner.lifecycle.lock().await;
        if lifecycle.stopped {
            return Ok(());
        }
        lifecycle.stopped = true;

        let replicas = self.inner.replicas.all();
        let transfers = replicas
            .iter()
            .map(|replica| self.transfer_before_shutdown(&replica.group));
        futures::future::join_all(transfers).await;

        for replica in &replicas {
            let group = &replica.group;
            group.raft.shutdown().await.map_err(raft_error(group.id, "stop"))?;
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
        transfer_leadership_to(group, &alive.collect()).await;
    }
}
