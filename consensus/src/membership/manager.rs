//! Executes membership changes on the group leaders.
//!
//! The management group's membership is the source of truth. Its leader validates and applies one change at a time, and
//! the leader of every other group reconciles its group with the result. A change that is interrupted by a crash is
//! therefore completed by the next leader, and repeating a change is harmless. A change starts only after all groups
//! have converged on the previous one, and completes when they have converged on it. Otherwise two consecutive removals
//! could cost a lagging group its quorum.
//!
//! No change waits for a group with named members, so that its failure affects only itself. Instead, a server cannot be
//! removed while such a group needs its vote, unless it is down and the group is written off.

use crate::codec::{self, pb};
use crate::election::transfer::transfer_leadership_to;
use crate::error::ConsensusError;
use crate::group::Group;
use crate::membership::cluster_view::{ClusterView, build_view};
use crate::membership::replace::{RejoinCandidate, replace, successor};
use crate::membership::steps::{MembershipStep, has_converged, next_step};
use crate::membership::validation::{MAX_PROMOTION_LAG, ObservedState, count_reachable, reconcile, validate_change};
use crate::read::read_index::Reader;
use crate::replica::Replica;
use crate::status::{LocalStatus, group_statuses};
use crate::transport::peers::{Peers, TrafficClass, failed_before_send};
use crate::transport::status::fetch_statuses;
use crate::types::{
    ClusterMembership, GroupId, GroupMembers, LogId, Member, MembershipChange, MembershipRejection, NodeId, TypeConfig,
    quorum,
};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay before a step is retried, and between convergence checks.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Number of status checks before a member is considered unreachable.
const MAX_STATUS_CHECKS: usize = 3;
/// Delay between these status checks.
const STATUS_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a change, as a multiple of the request timeout. A change takes several writes and may need a leadership
/// transfer.
const CHANGE_TIMEOUT_FACTOR: u32 = 4;
/// Interval at which a leader reconciles the membership.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);

/// Error from a membership change on one server.
#[derive(Debug)]
pub(crate) enum MembershipError {
    /// The change is not allowed.
    Rejected(MembershipRejection),
    /// The change may be retried later or on another server. `maybe_applied` is true if part of it may have taken
    /// effect.
    Retryable { reason: String, maybe_applied: bool },
}

fn retryable(reason: impl Into<String>) -> MembershipError {
    MembershipError::Retryable {
        reason: reason.into(),
        maybe_applied: false,
    }
}

impl MembershipError {
    fn mark_maybe_applied(self) -> Self {
        match self {
            Self::Retryable { reason, .. } => Self::Retryable {
                reason,
                maybe_applied: true,
            },
            rejected @ Self::Rejected(_) => rejected,
        }
    }
}

/// A request to the leader to change the membership.
#[derive(Clone, Copy, Debug)]
enum MembershipRequest<'a> {
    /// A regular change. `is_retry` is true if an earlier attempt may have taken effect.
    Change {
        change: &'a MembershipChange,
        is_retry: bool,
    },
    /// A member that lost log entries rejoins under a new ID.
    Rejoin(RejoinCandidate<'a>),
}

impl MembershipRequest<'_> {
    /// Returns the member that the request removes.
    fn removed_member(&self) -> Option<NodeId> {
        match self {
            Self::Change {
                change: MembershipChange::Remove(id),
                ..
            } => Some(*id),
            Self::Change { .. } | Self::Rejoin(_) => None,
        }
    }

    fn decide(
        &self,
        current: &ClusterMembership,
        observed: &ObservedState,
        me: NodeId,
    ) -> Result<ClusterMembership, MembershipRejection> {
        match self {
            Self::Change { change, is_retry } => validate_change(current, observed, me, change, *is_retry),
            Self::Rejoin(rejoin) => replace(current, observed, *rejoin),
        }
    }
}

type RaftChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Returns true if the step can be retried shortly: the previous step is uncommitted, or a concurrent change won.
fn is_transient(rejection: &RaftChangeError) -> bool {
    use openraft::errors::ChangeMembershipError as E;
    match rejection {
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            !matches!(error, E::EmptyMembership(_) | E::LearnerNotFound(_))
        }
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => true,
        RaftError::APIError(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)) => false,
        RaftError::Fatal(_) => false,
    }
}

/// Returns true if the voter that leaves the configuration with `step` stays as a learner.
fn is_demotion(group: &Group, step: &MembershipStep) -> bool {
    let stored = Arc::clone(&group.raft.metrics().borrow_watched().membership_config);
    let leaving = match (step, &stored.get_joint_config()[..]) {
        (MembershipStep::RemoveVoters(ids), _) => ids.clone(),
        (MembershipStep::LeaveJoint, [old, new]) => old - new,
        _ => return false,
    };
    stored.nodes().any(|(id, info)| info.demoting && leaving.contains(id))
}

/// Applies `step`, provided that the latest membership entry is still `at`.
async fn apply_step(group: &Group, step: MembershipStep, at: Option<LogId>) -> Result<(), RaftChangeError> {
    tracing::info!(group = %group.id, ?step, "applying a membership change step");
    let retain = is_demotion(group, &step);
    let change = match step {
        MembershipStep::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
        MembershipStep::SetMembers(infos) => ChangeMembers::SetNodes(infos),
        MembershipStep::Replace {
            id,
            info,
            old,
            was_voter,
        } => {
            let new = BTreeMap::from([(id, info)]);
            let old = BTreeSet::from([old]);
            let removal = if was_voter {
                ChangeMembers::RemoveVoters(old)
            } else {
                ChangeMembers::RemoveNodes(old)
            };
            ChangeMembers::Batch(vec![ChangeMembers::SetNodes(new), removal])
        }
        MembershipStep::AddVoters(ids) => ChangeMembers::AddVoterIds(ids),
        MembershipStep::RemoveVoters(ids) => ChangeMembers::RemoveVoters(ids),
        MembershipStep::RemoveLearners(ids) => ChangeMembers::RemoveNodes(ids),
        MembershipStep::TransferLeadership | MembershipStep::AwaitCatchUp(_) => return Ok(()),
    };

    let unchanged = Precondition::LastMembershipLogId {
        last_membership_log_id: at,
    };
    group
        .raft
        .change_membership_if(change, retain, [unchanged])
        .await
        .map(|_| ())
}

/// Returns this leader and the members that lag at most [`MAX_PROMOTION_LAG`] entries behind it.
fn caught_up_members(group: &Group) -> BTreeSet<NodeId> {
    let metrics = group.raft.metrics();
    let observed = metrics.borrow_watched();
    let last = observed.last_log_index.unwrap_or(0);
    let near = |matched: &Option<LogId>| matched.is_some_and(|id| last.saturating_sub(id.index) <= MAX_PROMOTION_LAG);
    let ready = observed
        .replication
        .iter()
        .flatten()
        .filter(|(_, matched)| near(matched));
    ready.map(|(id, _)| *id).chain([group.me]).collect()
}

/// Coordinates membership changes on this server.
pub(crate) struct MembershipManager {
    local_status: Arc<LocalStatus>,
    peers: Peers,
    management: Arc<Group>,
    management_reader: Arc<Reader>,
    /// Serializes changes.
    change_lock: tokio::sync::Mutex<()>,
}

impl MembershipManager {
    pub(crate) fn new(local_status: Arc<LocalStatus>, peers: Peers, management: &Replica) -> Self {
        let change_lock = tokio::sync::Mutex::new(());
        Self {
            local_status,
            peers,
            management: Arc::clone(&management.group),
            management_reader: Arc::clone(&management.reader),
            change_lock,
        }
    }

    /// Returns the status of this server and of the other members that respond.
    pub(crate) async fn fetch_replies(&self) -> Vec<pb::StatusReply> {
        let membership = self.management.membership();
        let members = membership.members.into_iter().map(|(id, info)| (id, info.member));
        let members: BTreeMap<NodeId, Member> = members.collect();
        let mut replies = fetch_statuses(&self.peers, &members).await;
        replies.push(self.local_status.reply());
        replies
    }

    async fn fetch_view(&self) -> ClusterView {
        let mut replies = self.fetch_replies().await;
        let mirrored = self.local_status.mirrored_groups(&replies);
        for reply in &mut replies {
            reply.groups.retain(|status| mirrored.contains(&GroupId(status.group)));
        }
        let mut view = build_view(&replies);
        view.observed.max_learners = self.peers.settings().max_learners;
        view.mirrored = mirrored;
        view
    }

    /// Resolves `members` with the applied membership of the management group.
    pub(crate) fn desired_membership(&self, members: &GroupMembers) -> Option<ClusterMembership> {
        let applied = Arc::clone(&self.management.applied_membership.borrow());
        members.resolve(ClusterMembership::from_raft(applied.membership.membership()))
    }

    /// Fails if a group with named members needs the vote of `id`, even if only to remove it.
    async fn check_removal(&self, id: NodeId) -> Result<(), MembershipRejection> {
        let mut specs = self.local_status.replicas.desired.borrow().specs.clone();
        specs.retain(|_, spec| spec.members != GroupMembers::Mirror);
        if specs.is_empty() || !self.management.membership().members.contains_key(&id) {
            return Ok(());
        }

        let replies = self.fetch_replies().await;
        // Otherwise a lost voter would keep its address from the new server that the group's repair needs.
        if replies.iter().all(|reply| reply.id != id) {
            let written_off = self.local_status.replicas.written_off.read();
            specs.retain(|group, _| !written_off.contains(group));
        }

        let statuses = group_statuses(&replies);
        for spec in specs.into_values() {
            let voters: BTreeSet<NodeId> = match statuses.get(&spec.id) {
                Some(status) => status.members.iter().filter(|m| m.voter).map(|m| m.id).collect(),
                None => self.desired_membership(&spec.members).unwrap_or_default().voters,
            };
            let others = replies
                .iter()
                .filter(|reply| reply.id != id && voters.contains(&reply.id));
            if voters.contains(&id) && others.count() < quorum(voters.len()) {
                return Err(MembershipRejection::NeededByGroup { id, group: spec.name });
            }
        }
        Ok(())
    }

    /// Applies a change, forwarding it to the leader if necessary. Returns when all groups have converged.
    pub(crate) async fn change(&self, change: &MembershipChange) -> Result<(), ConsensusError> {
        let management = &self.management;
        let limit = management.settings().request_timeout * CHANGE_TIMEOUT_FACTOR;
        let deadline = management.clock().mono() + limit;

        let mut leadership = management.leadership.subscribe();
        let mut is_retry = false;
        loop {
            let leader = leadership.borrow_and_update().clone();
            let done = match (leader.leader, &leader.member) {
                _ if leader.is_local => {
                    self.change_as_leader(MembershipRequest::Change { change, is_retry }, deadline)
                        .await
                }
                (Some(id), Some(member)) => self.forward(id, member, change, is_retry, deadline).await,
                _ => Err(retryable("no leader")),
            };

            match done {
                Ok(()) => return Ok(()),
                Err(MembershipError::Rejected(rejection)) => return Err(ConsensusError::ChangeRejected(rejection)),
                Err(MembershipError::Retryable { reason, maybe_applied }) => {
                    is_retry |= maybe_applied;
                    tracing::info!(reason, is_retry, "retrying the membership change");
                    if !management.wait_before_retry(&mut leadership, deadline).await {
                        return Err(ConsensusError::Timeout {
                            group: management.id,
                            operation: "the membership change",
                            seconds: limit.as_secs(),
                        });
                    }
                }
            }
        }
    }

    async fn forward(
        &self,
        id: NodeId,
        member: &Member,
        change: &MembershipChange,
        is_retry: bool,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        use pb::change_reply::Result as R;

        let client = self.peers.client(id, member, TrafficClass::Control);
        let mut client = client.map_err(|error| retryable(error.to_string()))?;

        let remaining = deadline.saturating_sub(self.management.clock().mono());
        let call = client.change(codec::change_to_pb(change, is_retry));
        match timeout(self.management.clock().as_ref(), remaining, call).await {
            Err(elapsed) => Err(retryable(elapsed.to_string()).mark_maybe_applied()),
            Ok(Err(status)) if failed_before_send(&status) => Err(retryable(status.message())),
            Ok(Err(status)) => Err(retryable(status.message()).mark_maybe_applied()),
            Ok(Ok(reply)) => match reply.into_inner().result {
                Some(R::Done(_)) => Ok(()),
                Some(R::Rejected(rejected)) => Err(MembershipError::Rejected(codec::rejection_from_pb(rejected))),
                Some(R::Retryable(retry)) => Err(MembershipError::Retryable {
                    reason: retry.reason,
                    maybe_applied: retry.maybe_applied,
                }),
                None => Err(retryable("empty response").mark_maybe_applied()),
            },
        }
    }

    /// Handles a change that another member has forwarded.
    pub(crate) async fn handle_change(&self, request: pb::ChangeRequest) -> Result<pb::ChangeReply, tonic::Status> {
        use pb::change_reply::{Done, Result as R, Retryable};

        let (change, is_retry) = codec::change_from_pb(request)?;
        let deadline =
            self.management.clock().mono() + self.management.settings().request_timeout * (CHANGE_TIMEOUT_FACTOR - 1);

        let membership_request = MembershipRequest::Change {
            change: &change,
            is_retry,
        };
        let result = match self.change_as_leader(membership_request, deadline).await {
            Ok(()) => R::Done(Done {}),
            Err(MembershipError::Rejected(rejection)) => R::Rejected(codec::rejection_to_pb(&rejection)),
            Err(MembershipError::Retryable { reason, maybe_applied }) => {
                R::Retryable(Retryable { reason, maybe_applied })
            }
        };
        Ok(pb::ChangeReply { result: Some(result) })
    }

    /// Handles a rejoin request from the member whose certificate names `name`.
    ///
    /// The response is sent after all groups have converged. The member can then start under its new ID, and its first
    /// vote cannot be mistaken for one from the old ID.
    pub(crate) async fn handle_rejoin(&self, name: &str, old: NodeId) -> pb::RejoinReply {
        use pb::change_reply::Retryable;
        use pb::rejoin_reply::{Done, Result as R};

        let deadline =
            self.management.clock().mono() + self.management.settings().request_timeout * (CHANGE_TIMEOUT_FACTOR - 1);

        tracing::warn!(
            name,
            old_id = old,
            "a member lost log entries and requests to rejoin under a new ID"
        );

        let info = self.management.membership().members.get(&old).cloned();
        let address = info.map(|info| self.management.peers.public_address(old, &info));
        let rejoin = RejoinCandidate {
            old,
            name,
            address: address.as_deref(),
        };
        let done = self.change_as_leader(MembershipRequest::Rejoin(rejoin), deadline).await;

        let result = match done {
            Ok(()) => match successor(&self.management.membership(), old) {
                Some(id) => {
                    tracing::warn!(
                        name,
                        old_id = old,
                        new_id = id,
                        "a member that lost log entries rejoins under a new ID"
                    );
                    R::Done(Done { id })
                }
                None => R::Rejected(codec::rejection_to_pb(&MembershipRejection::Gone { id: old })),
            },
            Err(MembershipError::Rejected(rejection)) => {
                tracing::warn!(
                    name,
                    old_id = old,
                    reason = %rejection,
                    "rejected the rejoin request of a member that lost log entries"
                );
                R::Rejected(codec::rejection_to_pb(&rejection))
            }
            Err(MembershipError::Retryable { reason, maybe_applied }) => {
                R::Retryable(Retryable { reason, maybe_applied })
            }
        };
        pb::RejoinReply { result: Some(result) }
    }

    /// Applies a change if this server leads the management group.
    async fn change_as_leader(
        &self,
        request: MembershipRequest<'_>,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        let management = &self.management;
        let remaining = deadline.saturating_sub(management.clock().mono());
        let Ok(_guard) = timeout(management.clock().as_ref(), remaining, self.change_lock.lock()).await else {
            return Err(retryable("another membership change is in progress"));
        };

        self.wait_for_convergence(request.removed_member(), deadline).await?;

        // Confirm leadership and apply all committed entries first. A deposed or newly elected leader could otherwise
        // decide on stale state, and for example reuse an ID that was just removed.
        let is_leader = timeout(
            management.clock().as_ref(),
            remaining,
            self.management_reader.confirm_leader_and_catch_up(),
        )
        .await;
        if !management.is_leader() || !is_leader.unwrap_or(false) {
            return Err(retryable("this server is not the leader"));
        }

        let (desired, live) = self
            .validate_request(request)
            .await
            .map_err(MembershipError::Rejected)?;

        tracing::info!(?request, "starting a membership change");
        self.drive_to(&desired, &live, deadline)
            .await
            .map_err(MembershipError::mark_maybe_applied)?;
        self.wait_for_convergence(None, deadline)
            .await
            .map_err(MembershipError::mark_maybe_applied)
    }

    /// Validates the request. Returns the desired membership and the reachable members.
    ///
    /// The check is repeated before concluding that too few members are reachable, or that the old ID of a rejoining
    /// member is down. A busy member may be slow, and a connection may have to be reopened.
    async fn validate_request(
        &self,
        request: MembershipRequest<'_>,
    ) -> Result<(ClusterMembership, BTreeSet<NodeId>), MembershipRejection> {
        let management = &self.management;
        if let Some(id) = request.removed_member() {
            self.check_removal(id).await?;
        }
        let mut checks = 0;
        loop {
            checks += 1;
            let observed = self.fetch_view().await.observed;
            let current = management.membership();
            match request.decide(&current, &observed, management.me) {
                Ok(_) if matches!(request, MembershipRequest::Rejoin(_)) && checks < MAX_STATUS_CHECKS => {}
                Ok(desired) => return Ok((desired, observed.live)),
                Err(MembershipRejection::TooFewReachable { .. } | MembershipRejection::TooFewStarted { .. })
                    if checks < MAX_STATUS_CHECKS => {}
                Err(rejection) => return Err(rejection),
            }
            management.clock().sleep(STATUS_CHECK_INTERVAL).await;
        }
    }

    /// Moves the management group to the `desired` membership, one step at a time.
    async fn drive_to(
        &self,
        desired: &ClusterMembership,
        live: &BTreeSet<NodeId>,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        let management = &self.management;
        let ready = desired.voters.clone();
        loop {
            let (current, at) = management.membership_with_log_id();
            let Some(step) = next_step(&current, desired, management.me, &ready) else {
                return Ok(());
            };
            if step == MembershipStep::TransferLeadership {
                let candidates = desired.voters.intersection(live).copied().collect();
                transfer_leadership_to(management, &candidates).await;
                return Err(retryable("the leader is being removed and is transferring leadership"));
            }
            self.try_step(management, step, at, deadline).await?;
        }
    }

    /// Applies a step. If that is not possible yet, waits briefly and returns, so that the caller retries.
    async fn try_step(
        &self,
        group: &Group,
        step: MembershipStep,
        at: Option<LogId>,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        let remaining = deadline.saturating_sub(group.clock().mono());
        // openraft would also reject the step, but it logs an error each time. With distant members this case is
        // common.
        if group.is_leader() && group.is_changing() && !remaining.is_zero() {
            group.clock().sleep(RETRY_INTERVAL).await;
            return Ok(());
        }
        match timeout(group.clock().as_ref(), remaining, apply_step(group, step, at)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(rejection)) if is_transient(&rejection) && !remaining.is_zero() => {
                group.clock().sleep(RETRY_INTERVAL).await;
                Ok(())
            }
            Ok(Err(rejection)) => Err(retryable(rejection.to_string())),
            Err(elapsed) => Err(retryable(elapsed.to_string())),
        }
    }

    /// Waits until the management group has no change in progress and all other groups have the same members.
    /// `leaving` is a member that is about to be removed.
    async fn wait_for_convergence(&self, leaving: Option<NodeId>, deadline: Duration) -> Result<(), MembershipError> {
        loop {
            if !self.management.is_leader() {
                return Err(retryable("this server is not the leader"));
            }
            let (current, at) = self.management.membership_with_log_id();
            let lagging_group = if current.joint {
                self.try_step(&self.management, MembershipStep::LeaveJoint, at, deadline)
                    .await?;
                Some(self.management.id)
            } else {
                self.lagging_group(&current, leaving).await
            };
            let Some(group) = lagging_group else { return Ok(()) };
            if self.management.clock().mono() >= deadline {
                return Err(retryable(format!(
                    "Raft group {group} has not applied the last membership change yet"
                )));
            }
            self.management.clock().sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns a group that has no leader or whose members differ from `desired`.
    async fn lagging_group(&self, desired: &ClusterMembership, leaving: Option<NodeId>) -> Option<GroupId> {
        let view = self.fetch_view().await;
        let others = view.mirrored.iter().filter(|id| **id != self.management.id);
        let has = |id: &GroupId| {
            let membership = view.groups.get(id).and_then(|status| status.membership.clone());
            let membership = membership.and_then(|record| codec::membership_from_pb(record).ok());
            membership
                .is_some_and(|membership| has_converged(ClusterMembership::from_raft(&membership), desired, leaving))
        };
        others.copied().find(|id| !has(id))
    }

    /// Reconciles the membership of `group` whenever this server leads it, until `stop` is cancelled.
    pub(crate) async fn run_reconciler(
        self: Arc<Self>,
        group: Arc<Group>,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut leadership = group.leadership.subscribe();
        let mut applied_membership = self.management.applied_membership.clone();
        loop {
            let round = async {
                if leadership.wait_for(|current| current.is_local).await.is_err() {
                    return false;
                }
                let done = if group.id == self.management.id {
                    self.reconcile_management().await
                } else {
                    self.reconcile_group(&group).await
                };
                match done {
                    Ok(true) => {}
                    Ok(false) => {
                        let changed =
                            timeout(group.clock().as_ref(), RECONCILE_INTERVAL, applied_membership.changed()).await;
                        return !matches!(changed, Ok(Err(_)));
                    }
                    Err(MembershipError::Rejected(_)) => group.clock().sleep(RECONCILE_INTERVAL).await,
                    Err(MembershipError::Retryable { reason, .. }) => {
                        tracing::debug!(group = %group.id, reason, "membership reconciliation failed; will retry");
                        group.clock().sleep(RETRY_INTERVAL).await;
                    }
                }
                true
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                keep_running = round => if !keep_running { return Ok(()) },
            }
        }
    }

    /// Records member updates and automatic promotions in the management group. Returns true if it attempted a step.
    async fn reconcile_management(&self) -> Result<bool, MembershipError> {
        let Ok(_guard) = self.change_lock.try_lock() else {
            return Ok(false);
        };

        let (current, at) = self.management.membership_with_log_id();
        let needs_update = |(id, info): (&NodeId, &crate::types::MemberInfo)| {
            info.member.name.is_empty() || (info.promoting && !current.voters.contains(id))
        };
        let view = if current.members.iter().any(needs_update) {
            self.fetch_view().await
        } else {
            ClusterView::default()
        };

        let desired = reconcile(
            &current,
            &view.observed,
            &self.management.acknowledging_members(),
            &view.names,
        );
        let Some(step) = next_step(&current, &desired, self.management.me, &desired.voters) else {
            return Ok(false);
        };

        let deadline = self.management.clock().mono() + self.management.settings().request_timeout;
        self.try_step(&self.management, step, at, deadline).await?;
        Ok(true)
    }

    /// Moves `group` one step toward its desired membership. Returns true if it attempted a step.
    async fn reconcile_group(&self, group: &Group) -> Result<bool, MembershipError> {
        let desired = || self.desired_membership(&self.local_status.replicas.members(group.id)?);
        if !self.management.has_leader() {
            let observed = self.fetch_view().await.observed;
            // This server may have been removed from the management group, which then no longer replicates to it.
            return Ok(observed.removed.contains(&group.me) && transfer_leadership_to(group, &observed.live).await);
        }

        let (current, at) = group.membership_with_log_id();
        if !current.joint && desired().is_none_or(|desired| current == desired) {
            return Ok(false);
        }

        // This member may lag in the management group, and must not restore an outdated membership.
        // If it has just been removed, it never catches up, and must get back to the check above.
        let limit = self
            .peers
            .round_trips()
            .timeout(None, self.peers.settings().election_max * 2);
        let read = self.management_reader.linearize();
        let Ok(linearized) = timeout(group.clock().as_ref(), limit, read).await else {
            return Ok(false);
        };
        linearized.map_err(|error| retryable(error.to_string()))?;

        let Some(desired) = desired() else { return Ok(false) };
        let deadline = group.clock().mono() + group.settings().request_timeout;
        let step = next_step(&current, &desired, group.me, &caught_up_members(group));

        let voters = match &step {
            Some(MembershipStep::AddVoters(added)) => Some(&current.voters | added),
            Some(MembershipStep::RemoveVoters(removed)) => Some(&current.voters - removed),
            _ => None,
        };
        // Named voters have not been validated, and a change to voters that are down could not be undone.
        if let Some(voters) = voters
            && !self.local_status.replicas.is_mirror(group.id)
            && count_reachable(&self.fetch_view().await.observed, &voters) < quorum(voters.len())
        {
            return Ok(false);
        }

        match step {
            None | Some(MembershipStep::AwaitCatchUp(_)) => Ok(false),
            Some(MembershipStep::TransferLeadership) => {
                let live = self.fetch_view().await.observed.live;
                Ok(transfer_leadership_to(group, &desired.voters.intersection(&live).copied().collect()).await)
            }
            Some(step) => self.try_step(group, step, at, deadline).await.map(|()| true),
        }
    }
}
