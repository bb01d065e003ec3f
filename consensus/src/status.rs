//! Member status. Each server reports its own over the Raft port, and the caller combines the responses.

use crate::codec::{self, pb};
use crate::config::NodeConfig;
use crate::disk::DiskMonitor;
use crate::group::{role, role_name};
use crate::recovery::startup_check::StartupGate;
use crate::replica::{Replica, Replicas};
use crate::types::{GROUPS, GroupId, Member, NodeId, generation_of};
use hanse_meta::GroupProgress;
use hanse_state::mvcc::feature_level::supported_level;
use openraft::async_runtime::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

type ExtraStatusFn = Box<dyn Fn() -> Vec<u8> + Send + Sync>;

/// Produces this server's status responses.
pub(crate) struct LocalStatus {
    id: NodeId,
    name: String,
    version: String,
    pub(crate) replicas: Arc<Replicas>,
    /// Open once this server participates in Raft.
    pub(crate) gate: StartupGate,
    extra: OnceLock<ExtraStatusFn>,
    ping_extra: OnceLock<ExtraStatusFn>,
    pub(crate) disk_monitor: Arc<DiskMonitor>,
}

impl fmt::Debug for LocalStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalStatus")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl LocalStatus {
    pub(crate) fn new(
        config: &NodeConfig,
        replicas: Arc<Replicas>,
        gate: StartupGate,
        disk_monitor: Arc<DiskMonitor>,
    ) -> Self {
        Self {
            id: config.id,
            name: config.name.clone(),
            version: config.version.clone(),
            replicas,
            gate,
            extra: OnceLock::new(),
            ping_extra: OnceLock::new(),
            disk_monitor,
        }
    }

    /// Returns this server's member ID.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn set_extra(&self, extra: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.extra.get_or_init(|| Box::new(extra));
    }

    pub(crate) fn set_ping_extra(&self, extra: impl Fn() -> Vec<u8> + Send + Sync + 'static) {
        self.ping_extra.get_or_init(|| Box::new(extra));
    }

    /// Returns the IDs removed from the management group, as applied on this server.
    pub(crate) fn removed(&self) -> BTreeSet<NodeId> {
        let management = self.replicas.get(GroupId::MANAGEMENT);
        management
            .map(|replica| replica.group.applied_membership.borrow().removed.clone())
            .unwrap_or_default()
    }

    /// Returns the groups that follow the management group's membership. A group that has not been initialized
    /// according to `replies` is left out, because its founder may have died.
    pub(crate) fn mirrored_groups(&self, replies: &[pb::StatusReply]) -> BTreeSet<GroupId> {
        let mut groups: BTreeSet<GroupId> = self.replicas.desired.borrow().specs.keys().copied().collect();
        groups.retain(|id| self.replicas.is_mirror(*id) && initialized_replicas(*id, replies).next().is_some());
        groups.extend(GROUPS);
        groups
    }

    /// Returns this server's full status.
    pub(crate) fn reply(&self) -> pb::StatusReply {
        pb::StatusReply {
            extra: self.extra.get().map(|extra| extra().into()).unwrap_or_default(),
            ..self.reply_without_extra()
        }
    }

    /// Returns the response to a ping. Of each group, it has only this server's own role and progress.
    pub(crate) fn ping_reply(&self) -> pb::StatusReply {
        let mut reply = self.reply_without_extra();
        reply.extra = self.ping_extra.get().map(|extra| extra().into()).unwrap_or_default();

        for status in &mut reply.groups {
            status.membership = None;
            status.membership_committed_at = None;
            status.matched.clear();
            status.peer_positions.clear();
        }
        reply
    }

    /// Returns the status of the consensus layer, without asking the server's other components for theirs.
    pub(crate) fn reply_without_extra(&self) -> pb::StatusReply {
        pb::StatusReply {
            id: self.id,
            format: hanse_base::format::VERSION,
            name: self.name.clone(),
            version: self.version.clone(),
            groups: self
                .replicas
                .all()
                .iter()
                .map(|replica| group_status(replica))
                .collect(),
            removed: self.removed().into_iter().collect(),
            feature_level: supported_level(),
            free_bytes: self.disk_monitor.reported_free(),
            ..pb::StatusReply::default()
        }
    }

    /// Returns only as much of the status as a removed server needs to learn of its removal.
    pub(crate) fn reply_to_removed(&self) -> pb::StatusReply {
        let reduce = |mut status: pb::GroupStatus| {
            let members = status.membership.iter_mut().flat_map(|all| all.members.values_mut());
            members.for_each(|member| *member = pb::Member::default());
            pb::GroupStatus {
                group: status.group,
                role: status.role,
                term: status.term,
                leader: status.leader,
                has_leader: status.has_leader,
                membership: status.membership,
                membership_committed_at: status.membership_committed_at,
                ..pb::GroupStatus::default()
            }
        };
        let groups = self
            .replicas
            .all()
            .into_iter()
            .map(|replica| reduce(group_status(&replica)));
        pb::StatusReply {
            id: self.id,
            format: hanse_base::format::VERSION,
            groups: groups.collect(),
            removed: self.removed().into_iter().collect(),
            ..pb::StatusReply::default()
        }
    }
}

/// Status of one member, as reported over the Raft port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Member ID.
    pub id: NodeId,
    /// Server name.
    pub name: String,
    /// `host:port` of its Raft port.
    pub address: String,
    /// True if the member responded.
    pub online: bool,
    /// Version of its binary.
    pub version: String,
    /// Its progress in each group. Empty if it did not respond.
    pub groups: Vec<GroupProgress>,
    /// Opaque status of the server's other components. See [`crate::Node::set_status_extra`] and
    /// [`crate::Node::set_ping_extra`].
    pub extra: Vec<u8>,
}

/// Status of a group, according to its most advanced replica that responded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// Name of the leader, if it has a quorum.
    pub leader: Option<String>,
    /// The voters and learners, in the order of their IDs.
    pub members: Vec<ReplicaStatus>,
}

/// A member of a group. [`MemberStatus`] has its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Member ID.
    pub id: NodeId,
    /// Server name.
    pub name: String,
    /// False for a learner.
    pub voter: bool,
}

/// Returns the servers that run a replica of `group`, each with the replica's status.
pub(crate) fn replicas_of(
    group: GroupId,
    replies: &[pb::StatusReply],
) -> impl Iterator<Item = (&pb::StatusReply, &pb::GroupStatus)> {
    replies
        .iter()
        .filter_map(move |reply| Some((reply, reply.groups.iter().find(|status| status.group == group.0)?)))
}

/// Like [`replicas_of`], but only the replicas that know a membership.
pub(crate) fn initialized_replicas(
    group: GroupId,
    replies: &[pb::StatusReply],
) -> impl Iterator<Item = (&pb::StatusReply, &pb::GroupStatus)> {
    replicas_of(group, replies).filter(|(_, status)| status.membership.iter().any(|all| !all.members.is_empty()))
}

/// Combines the responses into one status per group.
pub(crate) fn group_statuses(replies: &[pb::StatusReply]) -> BTreeMap<GroupId, GroupStatus> {
    let combine = |group: GroupId| {
        let rank = |of: &pb::GroupStatus| (generation_of(of.term), of.leads_quorum, of.term, of.last_index);
        let (server, best) = initialized_replicas(group, replies).max_by_key(|(_, status)| rank(status))?;
        let membership = best.membership.as_ref()?;
        let member = |(id, member): (&NodeId, &pb::Member)| ReplicaStatus {
            id: *id,
            name: member.name.clone(),
            voter: membership.configs.iter().any(|voters| voters.ids.contains(id)),
        };
        let status = GroupStatus {
            leader: best.leads_quorum.then(|| server.name.clone()),
            members: BTreeMap::from_iter(&membership.members)
                .into_iter()
                .map(member)
                .collect(),
        };
        Some((group, status))
    };
    let statuses = replies.iter().flat_map(|reply| &reply.groups);
    let groups: BTreeSet<GroupId> = statuses.map(|status| GroupId(status.group)).collect();
    groups.into_iter().filter_map(combine).collect()
}

/// Combines the responses into one status per member. Lag is measured from the leader's last applied entry.
pub(crate) fn member_statuses(
    members: &BTreeMap<NodeId, Member>,
    responses: &BTreeMap<NodeId, Option<pb::StatusReply>>,
) -> Vec<MemberStatus> {
    let statuses = || responses.values().flatten().flat_map(|reply| &reply.groups);
    let leader_applied = |group: u32| {
        let leaders = statuses().filter(|status| status.group == group && status.role == "Leader");
        leaders
            .max_by_key(|status| status.term)
            .map(|status| status.applied_index)
    };

    let name = |id: u64| {
        members
            .get(&id)
            .map_or_else(|| id.to_string(), |member| member.name.clone())
    };

    let progress = |status: &pb::GroupStatus| GroupProgress {
        group: status.group,
        role: status.role.clone(),
        term: status.term,
        leader: if status.has_leader {
            name(status.leader)
        } else {
            String::new()
        },
        applied_index: status.applied_index,
        revision: status.revision,
        lag: leader_applied(status.group).map(|applied| applied.saturating_sub(status.applied_index)),
    };

    let status = |(id, member): (&NodeId, &Member)| {
        let response = responses.get(id).and_then(Option::as_ref);
        MemberStatus {
            id: *id,
            name: member.name.clone(),
            address: member.address.clone(),
            online: response.is_some(),
            version: response.map(|reply| reply.version.clone()).unwrap_or_default(),
            groups: response
                .map(|reply| reply.groups.iter().map(progress).collect())
                .unwrap_or_default(),
            extra: response.map(|reply| reply.extra.to_vec()).unwrap_or_default(),
        }
    };

    members.iter().map(status).collect()
}

/// Returns this member's status as a message for peers. A leader includes its followers' progress.
fn group_status(replica: &Replica) -> pb::GroupStatus {
    let group = &replica.group;
    let leads_quorum = group.is_leader() && group.has_leader();
    let metrics = group.raft.metrics();
    let observed = metrics.borrow_watched();

    let matched: BTreeMap<u64, u64> = observed
        .replication
        .iter()
        .flatten()
        .filter_map(|(id, matched)| matched.as_ref().map(|matched| (*id, matched.index)))
        .collect();

    let leader = group.leadership.borrow().leader;
    let changed_at = *observed.membership_config.log_id();
    let committed_at = changed_at.filter(|_| changed_at == *observed.committed_membership_config.log_id());

    pb::GroupStatus {
        group: group.id.0,
        role: role_name(role(observed.state)).to_owned(),
        term: observed.current_term,
        leader: leader.unwrap_or(0),
        has_leader: leader.is_some(),
        applied_index: observed.last_applied.as_ref().map_or(0, |id| id.index),
        revision: group.machine.revision(),
        last_index: observed.last_log_index.unwrap_or(0),
        initialized: observed.last_log_index.is_some() || observed.last_applied.is_some(),
        peer_positions: replica.peer_progress.report(observed.current_term, &matched),
        matched: matched.into_iter().collect(),
        membership: Some(codec::membership_to_pb(observed.membership_config.membership())),
        membership_committed_at: committed_at.as_ref().map(codec::log_id_to_pb),
        leads_quorum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_measured_from_the_newest_leader() {
        let member = |n: u64| {
            (
                n,
                Member {
                    name: format!("s{n}"),
                    address: format!("127.0.0.{n}:1"),
                },
            )
        };
        let members: BTreeMap<_, _> = (1..=3).map(member).collect();
        let reply = |id: u64, role: &str, term: u64, applied_index: u64| {
            let status = pb::GroupStatus {
                group: 0,
                role: role.to_owned(),
                term,
                leader: 2,
                has_leader: true,
                applied_index,
                ..pb::GroupStatus::default()
            };
            (
                id,
                Some(pb::StatusReply {
                    id,
                    groups: vec![status],
                    ..pb::StatusReply::default()
                }),
            )
        };
        // Server 1 is a stale leader of term 4.
        let responses = BTreeMap::from([reply(1, "Leader", 4, 90), reply(2, "Leader", 5, 100), (3, None)]);
        let statuses = member_statuses(&members, &responses);
        assert_eq!(statuses[0].groups[0].lag, Some(10));
        assert_eq!(statuses[1].groups[0].lag, Some(0));
        assert_eq!(statuses[1].groups[0].leader, "s2");
        assert!(!statuses[2].online && statuses[2].groups.is_empty());
        assert_eq!(statuses[2].name, "s3");
    }
}
