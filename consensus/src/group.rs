//! One Raft group on this server: its shared state, leadership and status.

use crate::codec::{self, pb};
use crate::config::Settings;
use crate::election::pre_vote::PreVoteTracker;
use crate::election::progress_hints::ProgressHints;
use crate::flow_control::FlowController;
use crate::log::watermark::LogWatermark;
use crate::metrics::ReadMetrics;
use crate::propose::forward::Forwarder;
use crate::read::confirm_leadership::ConfirmationRequest;
use crate::read::read_index::ReadWaiter;
use crate::recovery::peer_progress::PeerProgress;
use crate::snapshot::receiver::SnapshotReceiver;
use crate::state_machine::pending::PendingWrites;
use crate::state_machine::{AppliedMembership, StateMachine};
use crate::transport::peers::Peers;
use crate::types::{GroupId, Member, NodeId, StoredMembership, TypeConfig, Vote};
use hanse_runtime::clock::SharedClock;
use hanse_state::machine::Machine;
use hanse_state::{KeySpace, Role, StoreStatus};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant as _, Raft, RaftState, ServerState};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The openraft instance of one group.
pub type GroupRaft = Raft<TypeConfig, StateMachine>;

/// This server's view of a group's leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// Name and address of the leader.
    pub member: Option<Arc<Member>>,
    /// Another server that this one has voted for, and that is not yet known to have won.
    pub candidate: Option<(NodeId, Arc<Member>)>,
    /// The leader's term, or the latest term seen.
    pub term: u64,
    /// True if this server is the leader.
    pub is_local: bool,
}

/// A Raft group on this server.
pub struct Group {
    /// ID of the group.
    pub id: GroupId,
    /// This server's member ID.
    pub me: NodeId,
    /// The Raft instance.
    pub raft: GroupRaft,
    /// The replicated state.
    pub machine: Arc<Machine>,
    /// Writes from this server that await their outcome.
    pub pending: Arc<PendingWrites>,
    /// Flow control for writes.
    pub flow_control: FlowController<KeySpace>,
    /// Receiver for snapshots.
    pub snapshot_receiver: SnapshotReceiver,
    /// Connections to the other servers.
    pub peers: Peers,
    /// Forwards writes to the leader.
    pub(crate) forwarder: Forwarder,
    /// The membership as applied on this server.
    pub applied_membership: watch::Receiver<Arc<AppliedMembership>>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) reads: mpsc::Sender<ReadWaiter>,
    pub(crate) confirmations: mpsc::Sender<ConfirmationRequest>,
    pub(crate) read_metrics: ReadMetrics,
    /// Durable position of this server's log.
    pub(crate) watermark: Arc<LogWatermark>,
    /// Log positions that voters reported when they elected this server.
    pub(crate) progress_hints: Arc<ProgressHints>,
    /// Durable log positions that leaders have reported to this server.
    pub(crate) peer_progress: PeerProgress,
    /// Monotonic time of the last contact with the leader, in milliseconds.
    pub(crate) last_contact_millis: AtomicU64,
    /// The last pre-vote granted to another server.
    pub(crate) pre_votes: PreVoteTracker,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("id", &self.id).finish_non_exhaustive()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Group {
    /// Returns the cluster ID for the etcd API. It is the same on all members and never changes.
    pub fn cluster_id(&self) -> u64 {
        u64::from(self.id.0) + 1
    }

    /// Returns this server's clock.
    pub fn clock(&self) -> &SharedClock {
        self.peers.clock()
    }

    /// Returns this server's consensus settings.
    pub fn settings(&self) -> &Settings {
        self.peers.settings()
    }

    /// Records a contact with the leader.
    pub fn record_contact(&self) {
        self.last_contact_millis
            .store(millis(self.clock().mono()), Ordering::Relaxed);
    }

    /// Returns the time since the last contact with a leader. On the leader, returns the time since a quorum last
    /// responded.
    pub fn time_since_contact(&self) -> Duration {
        if !self.leadership.borrow().is_local {
            let now = millis(self.clock().mono());
            return Duration::from_millis(now.saturating_sub(self.last_contact_millis.load(Ordering::Relaxed)));
        }
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        // With a single voter, openraft updates this time only on writes.
        let alone = observed.membership_config.voter_ids().all(|id| id == self.me);
        let acked = observed.last_quorum_acked.filter(|_| !alone);
        acked.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns true if a leader is known and has been in contact recently. The leader may be this server.
    pub fn has_leader(&self) -> bool {
        let known = Some(self.leadership.borrow()).is_some_and(|now| now.is_local || now.leader.is_some());
        known && self.time_since_contact() <= self.settings().election_max * 2
    }

    /// Publishes leadership changes until Raft stops.
    ///
    /// # Errors
    ///
    /// Returns an error if Raft has failed. The server must then shut down.
    pub async fn track_leadership(&self) -> Result<(), hanse_runtime::BoxError> {
        // Server metrics change only with the vote, role and membership. The full metrics would wake this task for
        // every entry.
        let mut changes = self.raft.server_metrics();
        loop {
            changes.borrow_and_update();
            let read_state = |state: &RaftState<TypeConfig>| {
                let members = Arc::clone(state.membership_state.effective());
                (*state.vote_ref(), state.server_state, members)
            };
            let (vote, role, members) = match self.raft.with_raft_state(read_state).await {
                Ok(observed) => observed,
                Err(fatal) => return self.stop_result(fatal),
            };
            if self.id == GroupId::MANAGEMENT {
                self.peers.update_members(members.nodes());
            }
            self.update_leadership(vote, role, &members);
            if changes.changed().await.is_err() {
                let state = self.raft.metrics().borrow_watched().running_state.clone();
                return state.or_else(|fatal| self.stop_result(fatal));
            }
        }
    }

    fn stop_result(&self, fatal: Fatal<TypeConfig>) -> Result<(), hanse_runtime::BoxError> {
        match fatal {
            Fatal::Stopped => Ok(()),
            fatal => Err(format!("Raft group {} failed: {fatal}", self.id).into()),
        }
    }

    fn update_leadership(&self, vote: Vote, role: ServerState, members: &StoredMembership) {
        let leader = vote.committed.then_some(vote.leader_id.voted_for);
        let is_local = leader == Some(self.me) && role == ServerState::Leader;
        // A committed vote for this server is not enough. It must also be in the leader state.
        let leader = leader.filter(|id| *id != self.me || is_local);
        let member = |id| Some(Arc::new(members.get_node(&id)?.member.clone()));
        let candidate = Some(vote.leader_id.voted_for).filter(|id| !vote.committed && *id != self.me);
        let latest = Leadership {
            leader,
            member: leader.and_then(member),
            candidate: candidate.and_then(|id| Some((id, member(id)?))),
            term: vote.leader_id.term,
            is_local,
        };
        self.leadership.send_if_modified(|published| {
            let changed = *published != latest;
            if changed {
                tracing::info!(group = %self.id, term = latest.term, leader = ?latest.leader, is_local, "leadership changed");
                *published = latest;
            }
            changed
        });
    }

    /// Returns this member's status.
    pub fn status(&self, db_size: u64) -> StoreStatus {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        StoreStatus {
            cluster_id: self.cluster_id(),
            member_id: self.me,
            role: role(observed.state),
            term: observed.current_term,
            leader: self.leadership.borrow().leader,
            last_index: observed.last_log_index.unwrap_or(0),
            applied_index: observed.last_applied.as_ref().map_or(0, |id| id.index),
            revision: self.machine.revision(),
            db_size,
        }
    }

    /// Returns this member's status as a message for peers. A leader includes its followers' progress.
    pub fn status_message(&self) -> pb::GroupStatus {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let matched: BTreeMap<u64, u64> = observed
            .replication
            .iter()
            .flatten()
            .filter_map(|(id, matched)| matched.as_ref().map(|matched| (*id, matched.index)))
            .collect();
        let leader = self.leadership.borrow().leader;
        pb::GroupStatus {
            group: self.id.0,
            role: role_name(role(observed.state)).to_owned(),
            term: observed.current_term,
            leader: leader.unwrap_or(0),
            has_leader: leader.is_some(),
            applied_index: observed.last_applied.as_ref().map_or(0, |id| id.index),
            revision: self.machine.revision(),
            last_index: observed.last_log_index.unwrap_or(0),
            initialized: observed.last_log_index.is_some() || observed.last_applied.is_some(),
            stored: self.peer_progress.report(observed.current_term, &matched),
            matched: matched.into_iter().collect(),
            membership: Some(codec::membership_to_pb(observed.membership_config.membership())),
        }
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Follower | ServerState::Shutdown => Role::Follower,
    }
}

/// Returns the display name of a role.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "Leader",
        Role::Follower => "Follower",
        Role::Learner => "Learner",
        Role::Candidate => "Candidate",
    }
}
