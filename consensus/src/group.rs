//! The handle to one Raft group on this server: its openraft instance, applied state, leadership and membership.
//!
//! The write path, the read path and the background tasks are built on this handle. `replica` combines them.

use crate::config::Settings;
use crate::flow_control::FlowController;
use crate::snapshot::receiver::SnapshotReceiver;
use crate::state_machine::pending::PendingWrites;
use crate::state_machine::{AppliedMembership, StateMachine};
use crate::transport::peers::Peers;
use crate::types::{ClusterMembership, GroupId, Leadership, LogId, NodeId, StoredMembership, TypeConfig, Vote};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::opaque::Opaque;
use hanse_state::mvcc::Machine;
use hanse_state::{KeySpace, Role, StoreStatus};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant as _, Raft, RaftState, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Minimum time without a response after which a member counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// The openraft instance of one group.
pub(crate) type GroupRaft = Raft<TypeConfig, StateMachine>;

/// A Raft group on this server.
pub(crate) struct Group {
    /// ID of the group.
    pub(crate) id: GroupId,
    /// This server's member ID.
    pub(crate) me: NodeId,
    /// Generation in which this replica started. Only that of a mirrored group can go on to a later one.
    pub(crate) generation: u16,
    /// The entry that a log needs to get this server's vote. See [`crate::log::erase`].
    pub(crate) erased_at: Option<LogId>,
    /// The Raft instance.
    pub(crate) raft: Opaque<GroupRaft>,
    /// The replicated state.
    pub(crate) machine: Arc<Machine>,
    /// Writes from this server that await their outcome.
    pub(crate) pending: Arc<PendingWrites>,
    /// Flow control for writes.
    pub(crate) flow_control: FlowController<KeySpace>,
    /// Receiver for snapshots.
    pub(crate) snapshot_receiver: SnapshotReceiver,
    /// Connections to the other servers.
    pub(crate) peers: Peers,
    /// The membership as applied on this server.
    pub(crate) applied_membership: watch::Receiver<Arc<AppliedMembership>>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// Monotonic time of the last contact with the leader, in milliseconds.
    pub(crate) last_contact_millis: AtomicU64,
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
    pub(crate) fn cluster_id(&self) -> u64 {
        u64::from(self.id.0) + 1
    }

    /// Returns this server's clock.
    pub(crate) fn clock(&self) -> &SharedClock {
        self.peers.clock()
    }

    /// Returns this server's consensus settings.
    pub(crate) fn settings(&self) -> &Settings {
        self.peers.settings()
    }

    /// Records a contact with the leader.
    pub(crate) fn record_contact(&self) {
        self.last_contact_millis
            .store(millis(self.clock().mono()), Ordering::Relaxed);
    }

    /// Returns the time since the last contact with a leader. On the leader, returns the time since a quorum last
    /// responded.
    pub(crate) fn time_since_contact(&self) -> Duration {
        let now = millis(self.clock().mono());
        let since_recorded =
            Duration::from_millis(now.saturating_sub(self.last_contact_millis.load(Ordering::Relaxed)));
        if !self.leadership.borrow().is_local {
            return since_recorded;
        }

        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        // With a single voter, openraft updates this time only on writes.
        if observed.membership_config.voter_ids().all(|id| id == self.me) {
            return Duration::ZERO;
        }
        // A leader that is cut off right after its election never gets an acknowledgement.
        observed.last_quorum_acked.map_or(since_recorded, |at| at.elapsed())
    }

    /// Returns true if a leader is known and has been in contact recently. The leader may be this server.
    pub(crate) fn has_leader(&self) -> bool {
        let known = Some(self.leadership.borrow()).is_some_and(|current| current.is_local || current.leader.is_some());
        let silence = self.time_since_contact();
        let minimum = self.settings().election_max * 2;
        known && (silence <= minimum || silence <= self.peers.round_trips().timeout(None, minimum))
    }

    /// Returns the names of the members that have stopped responding while a quorum still did. The set is empty unless
    /// this server is the leader.
    pub(crate) fn lost_members(&self) -> BTreeSet<String> {
        let is_leader = self.is_leader();
        let elected = Duration::from_millis(self.last_contact_millis.load(Ordering::Relaxed));
        let since_election = self.clock().mono().saturating_sub(elected);

        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let Some(quorum) = observed.last_quorum_acked.filter(|_| is_leader) else {
            return BTreeSet::new();
        };

        let mut lost = BTreeSet::new();
        for (id, acked) in observed.heartbeat.iter().flatten() {
            let silence = acked.as_ref().map_or(since_election, |at| at.elapsed());
            let limit = self.peers.round_trips().timeout(Some(*id), LOST_AFTER);
            if *id != self.me
                && silence > quorum.elapsed() + limit
                && let Some(info) = observed.membership_config.get_node(id)
            {
                lost.insert(info.member.name.clone());
            }
        }
        lost
    }

    /// Publishes leadership changes until Raft stops.
    ///
    /// # Errors
    ///
    /// Returns an error if Raft has failed. The server must then shut down.
    pub(crate) async fn track_leadership(&self) -> Result<(), hanse_base::BoxError> {
        // Server metrics change only with the vote, role and membership. The full metrics would wake this task for
        // every entry.
        let mut changes = self.raft.server_metrics();
        // openraft logs an error for each request after it has stopped.
        while changes.borrow_and_update().state != ServerState::Shutdown {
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
                break;
            }
        }

        // The full metrics have the reason, and are published last.
        let mut metrics = self.raft.metrics();
        while metrics.borrow_watched().running_state.is_ok() && metrics.changed().await.is_ok() {}
        let state = metrics.borrow_watched().running_state.clone();
        state.or_else(|fatal| self.stop_result(fatal))
    }

    fn stop_result(&self, fatal: Fatal<TypeConfig>) -> Result<(), hanse_base::BoxError> {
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
            if *published == latest {
                return false;
            }

            let term = latest.term;
            let leader = latest.leader;
            tracing::info!(group = %self.id, term, ?leader, is_local, "leadership changed");
            if is_local && !published.is_local {
                // A quorum has just voted for this server.
                self.record_contact();
            }

            *published = latest;
            true
        });
    }

    /// Returns the latest membership in the local log.
    pub(crate) fn membership(&self) -> ClusterMembership {
        let (membership, _) = self.membership_with_log_id();
        membership
    }

    /// Returns the latest membership in the local log, and the ID of its entry.
    pub(crate) fn membership_with_log_id(&self) -> (ClusterMembership, Option<LogId>) {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let stored = &observed.membership_config;
        (ClusterMembership::from_raft(stored.membership()), *stored.log_id())
    }

    /// Returns true if the latest membership entry is not committed yet.
    pub(crate) fn is_changing(&self) -> bool {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        observed.membership_config.log_id() != observed.committed_membership_config.log_id()
    }

    /// Returns true while this replica replays memberships from before it was erased. It must not campaign in them.
    pub(crate) fn is_replaying(&self) -> bool {
        let is_ahead = |at: LogId| *self.raft.metrics().borrow_watched().membership_config.log_id() < Some(at);
        self.erased_at.is_some_and(is_ahead)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.borrow().is_local
    }

    /// Returns the matched index of every other voter. The map is empty unless this server is the leader.
    pub(crate) fn follower_progress(&self) -> BTreeMap<NodeId, Option<u64>> {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        if observed.state != ServerState::Leader {
            return BTreeMap::new();
        }

        let voters: BTreeSet<NodeId> = observed
            .membership_config
            .voter_ids()
            .filter(|id| *id != self.me)
            .collect();
        let matched = observed
            .replication
            .iter()
            .flatten()
            .filter(|(id, _)| voters.contains(id));
        matched
            .map(|(id, matched)| (*id, matched.as_ref().map(|id| id.index)))
            .collect()
    }

    /// Returns this leader and the members that have acknowledged entries to it.
    pub(crate) fn acknowledging_members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let acknowledging_members = observed
            .replication
            .iter()
            .flatten()
            .filter(|(_, matched)| matched.is_some());
        acknowledging_members.map(|(id, _)| *id).chain([self.me]).collect()
    }

    /// Returns true if the group has at most one voter.
    pub(crate) fn is_single_voter(&self) -> bool {
        self.applied_membership.borrow().membership.voter_ids().nth(1).is_none()
    }

    /// Waits for a leadership change or for the retry delay. Returns false if the deadline has passed.
    pub(crate) async fn wait_before_retry(
        &self,
        leadership: &mut watch::Receiver<Leadership>,
        deadline: Duration,
    ) -> bool {
        let clock = self.clock();
        let remaining = deadline.saturating_sub(clock.mono());
        if remaining.is_zero() {
            return false;
        }
        // In both cases the next attempt reads the leadership again.
        let pause = remaining.min(self.settings().retry_pause);
        let _changed = timeout(clock.as_ref(), pause, leadership.changed()).await.is_ok();
        true
    }

    /// Returns this member's status.
    pub(crate) fn status(&self, db_size: u64) -> StoreStatus {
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
}

/// Converts openraft's server state to a role.
pub(crate) fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Follower | ServerState::Shutdown => Role::Follower,
    }
}

/// Returns the display name of a role.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "Leader",
        Role::Follower => "Follower",
        Role::Learner => "Learner",
        Role::Candidate => "Candidate",
    }
}
