//! Client side of a rejoin: a server that has lost log entries requests a new ID from the cluster.
//!
//! The leader of the management group decides ([`crate::membership::replace`]). If certificates carry server names, the
//! server is identified by its own. It does not participate in Raft until it has the new ID.

use crate::codec::{self, pb};
use crate::config::{NodeConfig, Settings, TlsPem};
use crate::error::ConsensusError;
use crate::group::role_name;
use crate::identity::JoinInfo;
use crate::transport::peers::{Peers, TrafficClass};
use crate::transport::status::request_status;
use crate::transport::tls::Tls;
use crate::types::{ClusterMembership, GroupId, Member, NodeId, quorum};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_state::Role;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a rejoin request, as a multiple of the request timeout. A rejoin takes several writes in every group.
const REJOIN_TIMEOUT_FACTOR: u32 = 4;
/// Maximum number of servers to contact, including those learned from responses.
const MAX_CONTACTS: usize = 64;

/// Parameters for rejoining the cluster as a new member.
#[derive(Debug)]
pub struct Rejoin {
    /// The server's old ID.
    pub old: NodeId,
    /// The server's name, as in its certificate.
    pub name: String,
    /// The server's Raft address.
    pub address: String,
    /// Known members. Their IDs may be out of date.
    pub members: BTreeMap<NodeId, Member>,
    /// Certificates and key.
    pub tls: TlsPem,
    /// Timeouts and peer authentication mode.
    pub settings: Settings,
}

/// Result of looking for a leader that can process the rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LeaderSearch {
    /// The contact with this index leads the management group.
    Leader(usize),
    /// No leader can process the rejoin yet, for the given reason.
    Wait(String),
}

fn management_status(reply: &pb::StatusReply) -> Option<&pb::GroupStatus> {
    reply.groups.iter().find(|status| status.group == GroupId::MANAGEMENT.0)
}

fn membership_of(status: &pb::GroupStatus) -> Option<ClusterMembership> {
    let raft_membership = codec::membership_from_pb(status.membership.clone()?).ok()?;
    Some(ClusterMembership::from_raft(&raft_membership)).filter(|membership| !membership.members.is_empty())
}

/// Finds the leader among the responses, which are keyed by contact index, or explains why there is none.
fn find_leader(old: NodeId, contacted: usize, replies: &[(usize, pb::StatusReply)]) -> LeaderSearch {
    let management_statuses = || {
        replies
            .iter()
            .filter_map(|(n, reply)| Some((*n, management_status(reply)?)))
    };
    let is_leader = |(_, status): &(usize, &pb::GroupStatus)| status.role == role_name(Role::Leader);
    let leader = management_statuses()
        .filter(is_leader)
        .max_by_key(|(_, status)| status.term);
    let newest = || management_statuses().max_by_key(|(_, status)| status.last_index);
    let Some(known) = leader.or_else(newest).and_then(|(_, status)| membership_of(status)) else {
        return LeaderSearch::Wait(format!("none of the {contacted} other servers that are known responds"));
    };

    let votes = |id: &NodeId| *id != old && known.voters.contains(id);
    let present = replies.iter().filter(|(_, reply)| votes(&reply.id)).count();
    let voters = known.voters.len();
    let needed = quorum(known.voters.len());

    // A leader may not have noticed yet that it has lost its quorum.
    match (needed.saturating_sub(present), leader) {
        (0, Some((n, _))) => LeaderSearch::Leader(n),
        (0, None) => LeaderSearch::Wait(format!(
            "{present} of {voters} voters respond, but none of them leads yet"
        )),
        (missing, _) => LeaderSearch::Wait(format!(
            "of {voters} voters {needed} must respond besides this server, whose vote is lost, and {present} do: \
             {missing} too few. Start the other servers. If they have also lost their data, restore a backup"
        )),
    }
}

/// Adds the members listed in `replies` to `contacts`.
fn add_contacts(contacts: &mut Vec<Member>, own_address: &str, replies: &[(usize, pb::StatusReply)]) {
    let reported = replies
        .iter()
        .filter_map(|(_, reply)| membership_of(management_status(reply)?));
    for member in reported
        .flat_map(|membership| membership.members.into_values())
        .map(|info| info.member)
    {
        let known = member.address == own_address || contacts.contains(&member);
        if !known && !member.name.is_empty() && contacts.len() < MAX_CONTACTS {
            contacts.push(member);
        }
    }
}

impl Rejoin {
    /// Requests a new ID until the leader assigns one. Returns the ID and all members.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is rejected permanently, `limit` elapses, or the TLS configuration is invalid.
    pub async fn run(&self, clock: &SharedClock, limit: Duration) -> Result<JoinInfo, ConsensusError> {
        let deadline = clock.mono() + limit;
        let tls = Tls::from_settings(&self.settings, &self.tls, &self.name)?;
        let peers = Peers::new(
            &NodeConfig::for_non_member(&self.name, &self.tls, &self.settings),
            tls,
            Arc::clone(clock),
        );

        let others = self.members.iter().filter(|(id, _)| **id != self.old);
        let others = others.map(|(_, member)| member.clone());
        let mut contacts: Vec<Member> = others.filter(|member| member.address != self.address).collect();

        let mut last_reason = String::new();
        loop {
            let replies = self.fetch_statuses(&peers, &contacts).await;
            add_contacts(&mut contacts, &self.address, &replies);
            let reason = match find_leader(self.old, contacts.len(), &replies) {
                LeaderSearch::Wait(reason) => reason,
                LeaderSearch::Leader(n) => match self.request_new_id(&peers, n, &contacts).await? {
                    Ok(id) => return Ok(self.join_info(id, n, &replies)),
                    Err(reason) => reason,
                },
            };

            if clock.mono() >= deadline {
                let reason = format!("{reason} (gave up after {} s)", limit.as_secs());
                return Err(ConsensusError::RejoinFailed { id: self.old, reason });
            }
            if reason != last_reason {
                tracing::warn!(reason, "this server cannot rejoin under a new id yet; retrying");
                last_reason = reason;
            }

            clock.sleep(RETRY_INTERVAL).await;
        }
    }

    async fn fetch_statuses(&self, peers: &Peers, contacts: &[Member]) -> Vec<(usize, pb::StatusReply)> {
        let fetch = |(n, member): (usize, &Member)| {
            let client = peers.client(temporary_id(n), member, TrafficClass::Control);
            let name = member.name.clone();
            async move {
                let mut client = client.ok()?;
                let call = request_status(&mut client);
                let reply = timeout(peers.clock().as_ref(), self.settings.status_timeout, call).await;
                let reply = reply.ok()?.ok()?.into_inner();
                peers.learn_keys(&name, &reply);
                Some((n, reply))
            }
        };
        let calls = contacts.iter().enumerate().map(fetch);
        futures::future::join_all(calls).await.into_iter().flatten().collect()
    }

    /// Sends the rejoin request. The inner error is retryable, and the outer one is permanent.
    async fn request_new_id(
        &self,
        peers: &Peers,
        n: usize,
        contacts: &[Member],
    ) -> Result<Result<NodeId, String>, ConsensusError> {
        use pb::rejoin_reply::Result as R;

        let Some(member) = contacts.get(n) else {
            return Ok(Err("the leader is not known".to_owned()));
        };

        let mut client = peers.client(temporary_id(n), member, TrafficClass::Control)?;
        let call = client.rejoin(pb::RejoinRequest {
            old_id: self.old,
            name: self.name.clone(),
        });

        let limit = self.settings.request_timeout * REJOIN_TIMEOUT_FACTOR;
        let reply = match timeout(peers.clock().as_ref(), limit, call).await {
            Err(elapsed) => return Ok(Err(format!("{}: {elapsed}", member.name))),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {
                let reason = format!("{} rejected the request: {}", member.name, status.message());
                return Err(ConsensusError::RejoinFailed { id: self.old, reason });
            }
            Ok(Err(status)) => return Ok(Err(format!("{}: {}", member.name, status.message()))),
            Ok(Ok(reply)) => reply.into_inner(),
        };

        match reply.result {
            Some(R::Done(done)) => Ok(Ok(done.id)),
            Some(R::Rejected(rejected)) => {
                let error = ConsensusError::ChangeRejected(codec::rejection_from_pb(rejected));
                let reason = error_chain(&error);
                if error.retryable() {
                    return Ok(Err(reason));
                }
                Err(ConsensusError::RejoinFailed { id: self.old, reason })
            }
            Some(R::Retryable(retry)) => Ok(Err(format!("{}: {}", member.name, retry.reason))),
            None => Ok(Err(format!("{} sent an empty response", member.name))),
        }
    }

    /// Builds the new member list from the leader's status before the change.
    fn join_info(&self, id: NodeId, leader: usize, replies: &[(usize, pb::StatusReply)]) -> JoinInfo {
        let reported = replies.iter().find(|(n, _)| *n == leader);
        let membership = reported
            .and_then(|(_, reply)| membership_of(management_status(reply)?))
            .unwrap_or_default();

        let infos = membership.members.into_iter().filter(|(member, _)| *member != self.old);
        let mut members: BTreeMap<NodeId, Member> = infos.map(|(id, info)| (id, info.member)).collect();

        let own_member = Member {
            name: self.name.clone(),
            address: self.address.clone(),
        };
        members.insert(id, own_member);
        JoinInfo { id, members }
    }
}

/// Returns a temporary member ID for the contact at index `n`.
fn temporary_id(n: usize) -> NodeId {
    NodeId::try_from(n).unwrap_or(NodeId::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(id: NodeId, role: Role, term: u64, voters: &[NodeId]) -> pb::StatusReply {
        let member = |id: &NodeId| {
            let member = pb::Member {
                name: format!("s{id}"),
                address: format!("h{id}:1"),
                ..pb::Member::default()
            };
            (*id, member)
        };
        let ids = voters.to_vec();
        let status = pb::GroupStatus {
            group: GroupId::MANAGEMENT.0,
            role: role_name(role).to_owned(),
            term,
            membership: Some(pb::Membership {
                configs: vec![pb::membership::Voters { ids }],
                members: voters.iter().map(member).collect(),
            }),
            ..pb::GroupStatus::default()
        };
        pb::StatusReply {
            id,
            groups: vec![status],
            ..pb::StatusReply::default()
        }
    }

    #[test]
    fn newest_leader_is_chosen_or_the_missing_quorum_is_explained() {
        let three = &[1, 2, 3];
        let leader = |term| reply(2, Role::Leader, term, three);
        let follower = |id| reply(id, Role::Follower, 5, three);
        let assert_waits = |replies: &[(usize, pb::StatusReply)], part: &str| match find_leader(3, 2, replies) {
            LeaderSearch::Wait(reason) => assert!(reason.contains(part), "{part:?} is not in {reason:?}"),
            LeaderSearch::Leader(n) => panic!("got {n}, expected an error with {part:?}"),
        };
        assert_eq!(
            find_leader(3, 2, &[(0, follower(1)), (1, leader(5))]),
            LeaderSearch::Leader(1)
        );
        let old = reply(1, Role::Leader, 4, three);
        assert_eq!(
            find_leader(3, 2, &[(0, old), (1, leader(5))]),
            LeaderSearch::Leader(1),
            "a deposed leader is ignored"
        );
        assert_waits(&[], "none of the 2 other servers");
        assert_waits(&[(0, reply(1, Role::Leader, 5, three))], "1 too few");
        assert_waits(&[(0, follower(1))], "of 3 voters 2 must respond besides this server");
        assert_waits(&[(0, follower(1))], "1 do: 1 too few");
        assert_waits(&[(0, follower(1)), (1, follower(2))], "none of them leads yet");
        assert_waits(
            &[(0, reply(1, Role::Follower, 5, &[1, 3]))],
            "of 2 voters 2 must respond",
        );
        // A server that runs under the rejoining member's old ID does not count toward the quorum.
        assert_waits(&[(0, follower(1)), (1, follower(3))], "1 do: 1 too few");
    }

    #[test]
    fn listed_members_become_contacts_up_to_the_limit() {
        let mut contacts = vec![Member {
            name: "s1".into(),
            address: "h1:1".into(),
        }];
        let replies = [(0, reply(1, Role::Follower, 5, &[1, 2, 3]))];
        add_contacts(&mut contacts, "h3:1", &replies);
        add_contacts(&mut contacts, "h3:1", &replies);
        let addresses: Vec<&str> = contacts.iter().map(|member| member.address.as_str()).collect();
        assert_eq!(addresses, ["h1:1", "h2:1"]);
        let many: Vec<NodeId> = (1..200).collect();
        add_contacts(&mut contacts, "h3:1", &[(0, reply(1, Role::Follower, 5, &many))]);
        assert_eq!(contacts.len(), MAX_CONTACTS);
    }
}
