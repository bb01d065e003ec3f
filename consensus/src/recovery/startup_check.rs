//! Startup check that keeps a server that has lost data from participating in Raft.
//!
//! A server that has lost its data must not vote. Its vote could elect a lagging member, and acknowledged writes would
//! be lost. A wiped server looks the same as a new one, so an empty server first queries its peers. It may participate
//! if a leader lists it as a member that has never acknowledged entries, or if a majority of the initial members is up
//! and none of them has data. Until then it serves only status requests. The log records whether a member has
//! acknowledged entries ([`crate::types::MemberInfo::has_acknowledged`]), so every later leader knows it.
//!
//! A server with data also queries its peers once, to check that its log is as long as they remember
//! ([`crate::recovery::peer_progress`]).

use crate::codec::{AppliedState, pb};
use crate::config::NodeConfig;
use crate::error::ConsensusError;
use crate::group::role_name;
use crate::identity::has_data;
use crate::log::store::LogStore;
use crate::recovery::peer_progress;
use crate::snapshot::spool::Spool;
use crate::transport::incoming::Listener;
use crate::transport::peers::Peers;
use crate::transport::status::fetch_statuses;
use crate::types::{GroupId, Member, NodeId};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_state::engine::{Cf, SharedEngine};
use hanse_state::keys::{META_MARKER, meta_key};
use hanse_state::{Role, StoreError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Interval at which an empty server polls its peers.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Result of the startup check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartupDecision {
    /// The responses are inconclusive so far.
    Wait,
    /// A majority of the initial members is up, and none of them has any data.
    NewCluster,
    /// A leader lists this server as a member that has never had data.
    KnownMember,
    /// This server once had data of this group and has lost it.
    DataLost(GroupId),
    /// This server was removed from the cluster.
    Removed,
}

fn management_status(reply: &pb::StatusReply) -> Option<&pb::GroupStatus> {
    reply.groups.iter().find(|status| status.group == GroupId::MANAGEMENT.0)
}

fn find_member(status: &pb::GroupStatus, id: NodeId) -> Option<&pb::Member> {
    status.membership.as_ref()?.members.get(&id)
}

/// Returns true if the server has never stored a write. Bootstrapping alone creates only entry 0.
fn has_no_writes(reply: &pb::StatusReply) -> bool {
    reply.groups.iter().all(|status| status.last_index == 0)
}

/// Decides from the peers' `replies` whether the server `me` may participate. `empty` lists the groups for which it has
/// no data.
pub(crate) fn decide_startup(
    me: NodeId,
    initial_members: usize,
    empty: &BTreeSet<GroupId>,
    replies: &[pb::StatusReply],
) -> StartupDecision {
    if replies.iter().any(|reply| reply.removed.contains(&me)) {
        return StartupDecision::Removed;
    }

    let statuses = || replies.iter().flat_map(|reply| &reply.groups);
    let acked = statuses().find(|status| empty.contains(&GroupId(status.group)) && status.matched.contains_key(&me));
    if let Some(status) = acked {
        return StartupDecision::DataLost(GroupId(status.group));
    }

    let management_statuses = || replies.iter().filter_map(management_status);
    if empty.contains(&GroupId::MANAGEMENT)
        && management_statuses().any(|status| find_member(status, me).is_some_and(|info| info.has_acknowledged))
    {
        return StartupDecision::DataLost(GroupId::MANAGEMENT);
    }

    let is_leader = |status: &pb::GroupStatus| status.role == role_name(Role::Leader);
    if management_statuses().any(|status| is_leader(status) && find_member(status, me).is_some()) {
        return StartupDecision::KnownMember;
    }

    if replies.len() + 1 > initial_members / 2 && replies.iter().all(has_no_writes) {
        return StartupDecision::NewCluster;
    }
    StartupDecision::Wait
}

/// Returns true if `me` was removed from the management group and no leader of `groups` lists it any longer.
///
/// A group without a known leader may still need its vote. `replies` must include the server's own status, because it
/// may be a leader itself.
pub(crate) fn is_fully_removed(
    me: NodeId,
    groups: impl IntoIterator<Item = GroupId>,
    replies: &[pb::StatusReply],
) -> bool {
    let removed = replies.iter().any(|reply| reply.removed.contains(&me));
    let leader = |group: GroupId| {
        let statuses = replies.iter().flat_map(|reply| &reply.groups);
        let leaders = statuses.filter(|status| status.group == group.0 && status.role == role_name(Role::Leader));
        leaders.max_by_key(|status| status.term)
    };
    let has_left = |group: GroupId| leader(group).is_some_and(|status| find_member(status, me).is_none());
    removed && groups.into_iter().all(has_left)
}

/// One-way latch that opens when this server may participate in Raft.
#[derive(Clone, Debug)]
pub(crate) struct StartupGate(Arc<watch::Sender<bool>>);

impl StartupGate {
    /// Creates the gate. For a server with data it is open from the start.
    pub(crate) fn new(open: bool) -> Self {
        Self(Arc::new(watch::Sender::new(open)))
    }

    /// Allows this server to participate.
    pub(crate) fn open(&self) {
        self.0.send_replace(true);
    }

    /// Returns true if this server may participate.
    pub(crate) fn is_open(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the gate is open.
    pub(crate) async fn opened(&self) {
        // The sender lives as long as this gate.
        let mut observed = self.0.subscribe();
        let _open = observed.wait_for(|open| *open).await.is_ok();
    }
}

/// Fails if a peer remembers a longer durable log than this server has. Peers that do not respond in time are ignored.
/// Returns the responses.
pub(crate) async fn verify_logs_with_peers(
    peers: &Peers,
    config: &NodeConfig,
    engine: &SharedEngine,
    logs: &BTreeMap<GroupId, LogStore>,
) -> Result<Vec<pb::StatusReply>, ConsensusError> {
    let applied = |id| -> Result<AppliedState, ConsensusError> {
        let marker = engine
            .get(Cf::Meta, &meta_key(id, META_MARKER))
            .map_err(StoreError::from)?;
        Ok(AppliedState::decode(marker)?)
    };

    let infos = applied(GroupId::MANAGEMENT)?.membership;
    let members = if infos.nodes().next().is_some() {
        peers.update_members(infos.nodes());
        infos.nodes().map(|(id, info)| (*id, info.member.clone())).collect()
    } else if has_data(engine)? {
        // The server has a log but has applied none of it. It can still vote, so it must be checked.
        config.members.clone()
    } else {
        return Ok(Vec::new());
    };

    let replies = fetch_statuses(peers, &members).await;
    for (id, log) in logs {
        if Spool::new(&config.data_dir, *id).interrupted_install()?.is_some() {
            // The log continues after a snapshot whose installation has not finished.
            continue;
        }
        for reported in peer_progress::reported_positions(config.id, *id, &replies) {
            log.verify_against_peer(applied(*id)?.last, reported)?;
        }
    }
    Ok(replies)
}

/// Closes every incoming connection, so that peers do not wait for a server that is not serving yet. Never returns.
pub(crate) async fn reject_connections(listener: &Listener, clock: &SharedClock) {
    loop {
        if listener.accept().await.is_err() {
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Queries the peers to find out whether this server may participate.
#[derive(Debug)]
pub(crate) struct StartupCheck {
    pub(crate) peers: Peers,
    pub(crate) members: BTreeMap<NodeId, Member>,
    pub(crate) empty: BTreeSet<GroupId>,
    pub(crate) gate: StartupGate,
    /// True once Raft is running. From then on, empty groups may have received data.
    pub(crate) started: AtomicBool,
}

impl StartupCheck {
    /// Runs the check once. Returns its result and the groups that may be bootstrapped, or an error if this server must
    /// not run.
    pub(crate) async fn evaluate(&self) -> Result<(StartupDecision, BTreeSet<GroupId>), ConsensusError> {
        let id = self.peers.me();
        let replies = fetch_statuses(&self.peers, &self.members).await;
        let initialized = replies.iter().flat_map(|reply| &reply.groups);
        let initialized = initialized.filter(|status| status.initialized);
        let initialized: BTreeSet<GroupId> = initialized.map(|status| GroupId(status.group)).collect();
        let uninitialized = self.empty.difference(&initialized).copied().collect();

        if self.started.load(Ordering::Relaxed) && self.gate.is_open() {
            // This server already participates, so its peers may rightly know it as having data.
            return Ok((StartupDecision::Wait, uninitialized));
        }

        match decide_startup(id, self.members.len(), &self.empty, &replies) {
            StartupDecision::DataLost(group) => Err(ConsensusError::DataGone { group, id }),
            StartupDecision::Removed => Err(ConsensusError::Removed { id }),
            decision => Ok((decision, uninitialized)),
        }
    }

    /// Waits until a leader lists this server as a member, then opens the gate.
    pub(crate) async fn wait_until_member(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        let clock = Arc::clone(self.peers.clock());
        while !self.gate.is_open() {
            let decision = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                result = self.evaluate() => result?.0,
            };
            match decision {
                StartupDecision::KnownMember => self.gate.open(),
                _ => clock.sleep(POLL_INTERVAL).await,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = 3;

    fn status(group: GroupId, role: Role, last_index: u64) -> pb::GroupStatus {
        pb::GroupStatus {
            group: group.0,
            role: role_name(role).to_owned(),
            last_index,
            initialized: true,
            ..pb::GroupStatus::default()
        }
    }

    fn uninitialized_status(group: GroupId) -> pb::GroupStatus {
        pb::GroupStatus {
            initialized: false,
            ..status(group, Role::Learner, 0)
        }
    }

    fn with_own_member(mut status: pb::GroupStatus, has_acknowledged: bool) -> pb::GroupStatus {
        let info = pb::Member {
            has_acknowledged,
            ..pb::Member::default()
        };
        let members = [(ME, info)].into_iter().collect();
        status.membership = Some(pb::Membership {
            members,
            ..pb::Membership::default()
        });
        status
    }

    fn reply(groups: Vec<pb::GroupStatus>) -> pb::StatusReply {
        pb::StatusReply {
            groups,
            ..pb::StatusReply::default()
        }
    }

    #[test]
    fn empty_server_participates_only_if_it_never_had_data() {
        let management = GroupId::MANAGEMENT;
        let tenants = GroupId::TENANTS;
        let leader = || status(management, Role::Leader, 9);
        let follower = || status(management, Role::Follower, 9);
        let uninitialized = uninitialized_status(management);
        let mut removed = reply(vec![leader()]);
        removed.removed = vec![ME];
        let mut acked = status(tenants, Role::Leader, 9);
        acked.matched.insert(ME, 5);
        let unknown = vec![reply(vec![leader()])];
        let cases: [(&str, Vec<pb::StatusReply>, StartupDecision); 12] = [
            ("no peer responds", vec![], StartupDecision::Wait),
            (
                "an empty peer",
                vec![reply(vec![uninitialized.clone()])],
                StartupDecision::NewCluster,
            ),
            (
                "a peer that has only bootstrapped",
                vec![reply(vec![status(management, Role::Candidate, 0)])],
                StartupDecision::NewCluster,
            ),
            (
                "one empty, one with entries",
                vec![reply(vec![uninitialized]), reply(vec![follower()])],
                StartupDecision::Wait,
            ),
            (
                "entries in the other group",
                vec![reply(vec![status(tenants, Role::Follower, 4)])],
                StartupDecision::Wait,
            ),
            (
                "a leader that knows it",
                vec![reply(vec![with_own_member(leader(), false)])],
                StartupDecision::KnownMember,
            ),
            ("unknown to the leader", unknown, StartupDecision::Wait),
            (
                "a follower that knows it",
                vec![reply(vec![with_own_member(follower(), false)])],
                StartupDecision::Wait,
            ),
            (
                "a leader that knows of its data",
                vec![reply(vec![with_own_member(leader(), true)])],
                StartupDecision::DataLost(management),
            ),
            (
                "a follower that knows of its data",
                vec![reply(vec![with_own_member(follower(), true)])],
                StartupDecision::DataLost(management),
            ),
            (
                "a leader that has its acknowledgement",
                vec![reply(vec![with_own_member(leader(), false), acked])],
                StartupDecision::DataLost(tenants),
            ),
            (
                "one that knows it as removed",
                vec![reply(vec![follower()]), removed],
                StartupDecision::Removed,
            ),
        ];
        let empty = BTreeSet::from([management, tenants]);
        for (case, replies, expected) in cases {
            assert_eq!(decide_startup(ME, 3, &empty, &replies), expected, "{case}");
        }
    }

    #[test]
    fn empty_server_without_peers_starts_a_new_cluster() {
        let empty = BTreeSet::from([GroupId::MANAGEMENT, GroupId::TENANTS]);
        assert_eq!(decide_startup(ME, 1, &empty, &[]), StartupDecision::NewCluster);
    }

    #[test]
    fn server_is_fully_removed_when_no_group_lists_it() {
        let groups = [GroupId::MANAGEMENT, GroupId::TENANTS];
        let is_removed = |replies: &[pb::StatusReply]| is_fully_removed(ME, groups, replies);
        let leader_status = |group: GroupId, term: u64| pb::GroupStatus {
            term,
            ..status(group, Role::Leader, 9)
        };
        let management_status = leader_status(GroupId::MANAGEMENT, 7);
        let tenants = leader_status(GroupId::TENANTS, 7);
        let mut other = reply(vec![management_status.clone(), tenants]);
        assert!(!is_removed(&[other.clone()]), "no peer reports the removal");
        assert!(!is_removed(&[]), "no peer responds");
        other.removed = vec![ME];
        assert!(is_removed(&[other.clone()]));
        let own = |term| reply(vec![with_own_member(leader_status(GroupId::TENANTS, term), false)]);
        assert!(
            is_removed(&[other.clone(), own(6)]),
            "this server has not yet learned of the new leader"
        );
        assert!(
            !is_removed(&[other.clone(), own(8)]),
            "not removed while this server leads the group"
        );
        other.groups = vec![
            management_status.clone(),
            with_own_member(leader_status(GroupId::TENANTS, 7), false),
        ];
        assert!(
            !is_removed(&[other.clone()]),
            "not removed while a group lists this server"
        );
        other.groups = vec![management_status, status(GroupId::TENANTS, Role::Candidate, 9)];
        assert!(
            !is_removed(&[other]),
            "not removed while a group may need this server's vote"
        );
    }
}
