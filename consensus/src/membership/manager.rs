//! Executes membership changes on the group leaders.
//!
//! The management group's membership is the source of truth. Its leader validates and applies one change at a time, and
//! the leader of every other group reconciles its group with the result. A change that is interrupted by a crash is
//! therefore completed by the next leader, and repeating a change is harmless. A change starts only after all groups
//! have converged on the previous one, and completes when they have converged on it. Otherwise two consecutive removals
//! could cost a lagging group its quorum.

use crate::codec::{self, pb};
use crate::error::ConsensusError;
use crate::group::{Group, role_name};
use crate::membership::replace::{RejoinCandidate, replace, successor};
use crate::membership::validation::{
    ClusterMembership, MAX_PROMOTION_LAG, MembershipChange, MembershipRejection, MembershipStep, ObservedState,
    next_step, reconcile, validate_change,
};
use crate::status::{LocalStatus, fetch_all_statuses};
use crate::transport::peers::{Peers, TrafficClass, failed_before_send};
use crate::types::{GroupId, LogId, Member, NodeId, TypeConfig};
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use hanse_state::Role;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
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
/// Timeout for a leadership transfer.
pub(crate) const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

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
            refused @ Self::Rejected(_) => refused,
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

/// The state of the cluster, assembled from status responses.
#[derive(Debug, Default)]
struct ClusterView {
    observed: ObservedState,
    /// The name that each member reports.
    names: BTreeMap<NodeId, String>,
    /// Status of each group, as reported by its leader.
    groups: BTreeMap<GroupId, pb::GroupStatus>,
}

/// Combines status responses. A member's lag is its maximum over all groups, as measured by each group's leader.
fn build_view(replies: &[pb::StatusReply]) -> ClusterView {
    let mut view = ClusterView::default();
    for reply in replies {
        view.observed.live.insert(reply.id);
        view.observed.removed.extend(&reply.removed);
        view.names.insert(reply.id, reply.name.clone());
    }
    let statuses = replies
        .iter()
        .flat_map(|reply| reply.groups.iter().map(|status| (reply.id, status)));
    let groups: BTreeSet<GroupId> = statuses.clone().map(|(_, status)| GroupId(status.group)).collect();
    let mut behind: BTreeMap<NodeId, Option<u64>> = view.observed.live.iter().map(|id| (*id, Some(0))).collect();
    for group in groups {
        let leaders = statuses.clone().filter(|(_, status)| GroupId(status.group) == group);
        let leaders = leaders.filter(|(_, status)| status.role == role_name(Role::Leader));
        let leader = leaders.max_by_key(|(_, status)| status.term);
        for (id, worst) in &mut behind {
            let lag = leader.and_then(|(leader_id, status)| match status.matched.get(id) {
                _ if leader_id == *id => Some(0),
                matched => matched.map(|matched| status.last_index.saturating_sub(*matched)),
            });
            *worst = worst.zip(lag).map(|(worst, lag)| worst.max(lag));
        }
        if let Some((_, status)) = leader {
            view.groups.insert(group, status.clone());
        }
    }
    view.observed.behind = behind.into_iter().filter_map(|(id, n)| Some((id, n?))).collect();
    view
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

impl Group {
    /// Returns the latest membership in the local log, and the ID of its entry.
    pub(crate) fn membership(&self) -> (ClusterMembership, Option<LogId>) {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let stored = &observed.membership_config;
        (ClusterMembership::from_raft(stored.membership()), *stored.log_id())
    }

    /// Returns true if the latest membership entry is not committed yet.
    fn is_changing(&self) -> bool {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        observed.membership_config.log_id() != observed.committed_membership_config.log_id()
    }

    fn is_leader(&self) -> bool {
        self.leadership.borrow().is_local
    }

    /// Applies `step`, provided that the latest membership entry is still `at`.
    async fn apply_step(&self, step: MembershipStep, at: Option<LogId>) -> Result<(), RaftChangeError> {
        tracing::info!(group = %self.id, ?step, "applying a membership change step");
        // Removed voters are not retained as learners.
        let change = match step {
            MembershipStep::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            MembershipStep::SetMembers(infos) => ChangeMembers::SetNodes(infos),
            MembershipStep::Replace {
                id,
                info,
                old,
                was_voter: voted,
            } => {
                let (new, old) = (BTreeMap::from([(id, info)]), BTreeSet::from([old]));
                let removal = if voted {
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
        self.raft
            .change_membership_if(change, false, [unchanged])
            .await
            .map(|_| ())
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
    fn acknowledging_members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let acknowledging_members = observed
            .replication
            .iter()
            .flatten()
            .filter(|(_, matched)| matched.is_some());
        acknowledging_members.map(|(id, _)| *id).chain([self.me]).collect()
    }

    /// Returns this leader and the members that lag at most [`MAX_PROMOTION_LAG`] entries behind it.
    fn caught_up_members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let observed = metrics.borrow_watched();
        let last = observed.last_log_index.unwrap_or(0);
        let near =
            |matched: &Option<LogId>| matched.is_some_and(|id| last.saturating_sub(id.index) <= MAX_PROMOTION_LAG);
        let ready = observed
            .replication
            .iter()
            .flatten()
            .filter(|(_, matched)| near(matched));
        ready.map(|(id, _)| *id).chain([self.me]).collect()
    }

    /// Transfers leadership to the most up-to-date voter in `candidates`. Returns true if another server is now the
    /// leader.
    pub(crate) async fn transfer_leadership_to(&self, candidates: &BTreeSet<NodeId>) -> bool {
        let Some(to) = most_up_to_date(&self.follower_progress(), candidates.iter().copied()) else {
            tracing::warn!(group = %self.id, "cannot transfer leadership: no other voter is available");
            return false;
        };
        if let Err(error) = self.raft.trigger().transfer_leader(to).await {
            tracing::warn!(group = %self.id, %error, "cannot transfer leadership");
            return false;
        }
        let mut leadership = self.leadership.subscribe();
        let transferred = leadership.wait_for(|current| !current.is_local && current.leader.is_some());
        let succeeded = timeout(self.clock().as_ref(), LEADERSHIP_TRANSFER_TIMEOUT, transferred)
            .await
            .is_ok();
        if !succeeded {
            tracing::warn!(group = %self.id, to, "leadership transfer timed out");
        }
        succeeded
    }
}

/// Returns the live voter with the longest log.
pub(crate) fn most_up_to_date(
    matched: &BTreeMap<NodeId, Option<u64>>,
    alive: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    alive
        .filter_map(|id| matched.get(&id).map(|index| (*index, id)))
        .max()
        .map(|(_, id)| id)
}

/// Coordinates membership changes on this server.
#[derive(Debug)]
pub struct MembershipManager {
    local_status: Arc<LocalStatus>,
    peers: Peers,
    management: Arc<Group>,
    /// Serializes changes.
    change_lock: tokio::sync::Mutex<()>,
}

impl MembershipManager {
    pub(crate) fn new(local_status: Arc<LocalStatus>, peers: Peers, management: Arc<Group>) -> Self {
        let change_lock = tokio::sync::Mutex::new(());
        Self {
            local_status,
            peers,
            management,
            change_lock,
        }
    }

    async fn fetch_view(&self) -> ClusterView {
        let (membership, _) = self.management.membership();
        let members = membership.members.into_iter().map(|(id, info)| (id, info.member));
        let members: BTreeMap<NodeId, Member> = members.collect();
        let responses = fetch_all_statuses(&self.peers, &members).await.into_iter();
        let mut replies: Vec<_> = responses.filter_map(|(_, reply)| reply).collect();
        replies.push(self.local_status.reply());
        build_view(&replies)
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
                (Some(id), Some(member)) => self.forward((id, member), change, is_retry, deadline).await,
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
        (id, member): (NodeId, &Member),
        change: &MembershipChange,
        is_retry: bool,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        let client = self.peers.client(id, member, TrafficClass::Control);
        let mut client = client.map_err(|error| retryable(error.to_string()))?;
        let remaining = deadline.saturating_sub(self.management.clock().mono());
        let call = client.change(codec::change_to_pb(change, is_retry));
        use pb::change_reply::Result as R;
        match timeout(self.management.clock().as_ref(), remaining, call).await {
            Err(elapsed) => Err(retryable(elapsed.to_string()).mark_maybe_applied()),
            Ok(Err(status)) if failed_before_send(&status) => Err(retryable(status.message())),
            Ok(Err(status)) => Err(retryable(status.message()).mark_maybe_applied()),
            Ok(Ok(reply)) => match reply.into_inner().result {
                Some(R::Done(_)) => Ok(()),
                Some(R::Refused(refused)) => Err(MembershipError::Rejected(codec::rejection_from_pb(refused))),
                Some(R::Elsewhere(retry)) => Err(MembershipError::Retryable {
                    reason: retry.reason,
                    maybe_applied: retry.begun,
                }),
                None => Err(retryable("empty response").mark_maybe_applied()),
            },
        }
    }

    /// Handles a change that another member has forwarded.
    pub(crate) async fn handle_change(&self, request: pb::ChangeRequest) -> Result<pb::ChangeReply, tonic::Status> {
        use pb::change_reply::{Done, Elsewhere, Result as R};
        let (change, is_retry) = codec::change_from_pb(request)?;
        let deadline =
            self.management.clock().mono() + self.management.settings().request_timeout * (CHANGE_TIMEOUT_FACTOR - 1);
        let membership_request = MembershipRequest::Change {
            change: &change,
            is_retry,
        };
        let result = match self.change_as_leader(membership_request, deadline).await {
            Ok(()) => R::Done(Done {}),
            Err(MembershipError::Rejected(rejection)) => R::Refused(codec::rejection_to_pb(&rejection)),
            Err(MembershipError::Retryable { reason, maybe_applied }) => R::Elsewhere(Elsewhere {
                reason,
                begun: maybe_applied,
            }),
        };
        Ok(pb::ChangeReply { result: Some(result) })
    }

    /// Handles a rejoin request from the member whose certificate names `name`.
    ///
    /// The response is sent after all groups have converged. The member can then start under its new ID, and its first
    /// vote cannot be mistaken for one from the old ID.
    pub(crate) async fn handle_rejoin(&self, name: &str, old: NodeId) -> pb::RejoinReply {
        use pb::change_reply::Elsewhere;
        use pb::rejoin_reply::{Done, Result as R};
        let deadline =
            self.management.clock().mono() + self.management.settings().request_timeout * (CHANGE_TIMEOUT_FACTOR - 1);
        tracing::warn!(
            name,
            old,
            "a member lost log entries and requests to rejoin under a new ID"
        );
        let info = self.management.membership().0.members.get(&old).cloned();
        let address = info.map(|info| self.management.peers.public_address(old, &info));
        let rejoin = RejoinCandidate {
            old,
            name,
            address: address.as_deref(),
        };
        let done = self.change_as_leader(MembershipRequest::Rejoin(rejoin), deadline).await;
        let result = match done {
            Ok(()) => match successor(&self.management.membership().0, old) {
                Some(id) => {
                    tracing::warn!(name, old, id, "a member that lost log entries rejoins under a new ID");
                    R::Done(Done { id })
                }
                None => R::Refused(codec::rejection_to_pb(&MembershipRejection::Gone { id: old })),
            },
            Err(MembershipError::Rejected(rejection)) => {
                tracing::warn!(name, old, %rejection, "rejected the rejoin request of a member that lost log entries");
                R::Refused(codec::rejection_to_pb(&rejection))
            }
            Err(MembershipError::Retryable { reason, maybe_applied }) => R::Elsewhere(Elsewhere {
                reason,
                begun: maybe_applied,
            }),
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
        self.wait_for_convergence(deadline).await?;
        // Confirm leadership and apply all committed entries first. A deposed or newly elected leader could otherwise
        // decide on stale state, and for example reuse an ID that was just removed.
        let is_leader = timeout(
            management.clock().as_ref(),
            remaining,
            management.confirm_leader_and_catch_up(),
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
        self.wait_for_convergence(deadline)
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
        let mut checks = 0;
        loop {
            checks += 1;
            let observed = self.fetch_view().await.observed;
            let (current, _) = management.membership();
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
            let (current, at) = management.membership();
            let Some(step) = next_step(&current, desired, management.me, &ready) else {
                return Ok(());
            };
            if step == MembershipStep::TransferLeadership {
                let candidates = desired.voters.intersection(live).copied().collect();
                management.transfer_leadership_to(&candidates).await;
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
        match timeout(group.clock().as_ref(), remaining, group.apply_step(step, at)).await {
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
    async fn wait_for_convergence(&self, deadline: Duration) -> Result<(), MembershipError> {
        loop {
            if !self.management.is_leader() {
                return Err(retryable("this server is not the leader"));
            }
            let (current, at) = self.management.membership();
            let lagging_group = if current.joint {
                self.try_step(&self.management, MembershipStep::LeaveJoint, at, deadline)
                    .await?;
                Some(self.management.id)
            } else {
                self.lagging_group(&current).await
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
    async fn lagging_group(&self, desired: &ClusterMembership) -> Option<GroupId> {
        let view = self.fetch_view().await;
        let others = self.local_status.groups.keys().filter(|id| **id != self.management.id);
        let has = |id: &GroupId| {
            let membership = view.groups.get(id).and_then(|status| status.membership.clone());
            let membership = membership.and_then(|record| codec::membership_from_pb(record).ok());
            membership.is_some_and(|membership| ClusterMembership::from_raft(&membership).has_same_members(desired))
        };
        others.copied().find(|id| !has(id))
    }

    /// Reconciles the membership of `group` whenever this server leads it, until `stop` is cancelled.
    pub(crate) async fn run_reconciler(
        self: Arc<Self>,
        group: Arc<Group>,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let (mut leadership, mut applied_membership) =
            (group.leadership.subscribe(), self.management.applied_membership.clone());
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
        let (current, at) = self.management.membership();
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

    /// Moves `group` one step toward the management group's membership. Returns true if it attempted a step.
    async fn reconcile_group(&self, group: &Group) -> Result<bool, MembershipError> {
        let desired = || {
            let stored = self.management.applied_membership.borrow().membership.clone();
            Some(ClusterMembership::from_raft(stored.membership()).without_management_flags())
                .filter(|membership| !membership.joint && !membership.voters.is_empty())
        };
        if !self.management.has_leader() {
            let observed = self.fetch_view().await.observed;
            // This server may have been removed from the management group, which then no longer replicates to it.
            return Ok(observed.removed.contains(&group.me) && group.transfer_leadership_to(&observed.live).await);
        }
        let (current, at) = group.membership();
        if !current.joint && desired().is_none_or(|desired| current == desired) {
            return Ok(false);
        }
        // This member may lag in the management group, and must not restore an outdated membership.
        let linearized = self.management.linearize().await;
        linearized.map_err(|error| retryable(error.to_string()))?;
        let Some(desired) = desired() else { return Ok(false) };
        let deadline = group.clock().mono() + group.settings().request_timeout;
        match next_step(&current, &desired, group.me, &group.caught_up_members()) {
            None | Some(MembershipStep::AwaitCatchUp(_)) => Ok(false),
            Some(MembershipStep::TransferLeadership) => {
                let live = self.fetch_view().await.observed.live;
                Ok(group
                    .transfer_leadership_to(&desired.voters.intersection(&live).copied().collect())
                    .await)
            }
            Some(step) => self.try_step(group, step, at, deadline).await.map(|()| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_goes_to_the_most_up_to_date_live_voter() {
        let matched = BTreeMap::from([(2, Some(9)), (3, Some(7)), (4, None)]);
        assert_eq!(most_up_to_date(&matched, [2, 3, 4].into_iter()), Some(2));
        assert_eq!(most_up_to_date(&matched, [3, 4].into_iter()), Some(3));
        assert_eq!(most_up_to_date(&matched, [4].into_iter()), Some(4));
        // Server 5 is reachable but is not a voter.
        assert_eq!(most_up_to_date(&matched, [5].into_iter()), None);
        assert_eq!(most_up_to_date(&matched, std::iter::empty()), None);
    }

    /// Group, role, term, last index, and the followers' matched indexes.
    type GroupFixture<'a> = (u32, Role, u64, u64, &'a [(NodeId, u64)]);

    fn reply(id: NodeId, groups: &[GroupFixture<'_>]) -> pb::StatusReply {
        let status = |(group, role, term, last_index, matched): &GroupFixture<'_>| pb::GroupStatus {
            group: *group,
            role: role_name(*role).to_owned(),
            term: *term,
            last_index: *last_index,
            matched: matched.iter().copied().collect(),
            ..pb::GroupStatus::default()
        };
        pb::StatusReply {
            id,
            name: format!("s{id}"),
            groups: groups.iter().map(status).collect(),
            ..pb::StatusReply::default()
        }
    }

    #[test]
    fn member_lag_is_the_maximum_over_all_groups() {
        let replies = [
            // Leads the management group, and is a stale leader of the other group.
            reply(
                1,
                &[
                    (0, Role::Leader, 5, 100, &[(2, 90), (3, 99)]),
                    (1, Role::Leader, 2, 9, &[(2, 9), (3, 9)]),
                ],
            ),
            reply(
                2,
                &[
                    (0, Role::Follower, 5, 90, &[]),
                    (1, Role::Leader, 3, 500, &[(1, 499), (3, 450)]),
                ],
            ),
            reply(3, &[]),
            // Has acknowledged nothing yet.
            reply(4, &[(0, Role::Learner, 0, 0, &[])]),
        ];
        let view = build_view(&replies);
        assert_eq!(view.observed.live, BTreeSet::from([1, 2, 3, 4]));
        assert_eq!(view.observed.behind, BTreeMap::from([(1, 1), (2, 10), (3, 50)]));
        assert_eq!(view.groups[&GroupId(1)].term, 3);
        assert_eq!(view.names[&4], "s4");
    }
}
