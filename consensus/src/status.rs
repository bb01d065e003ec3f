//! Member status. Each server reports its own over the Raft port, and the caller combines the responses.

use crate::codec::pb;
use crate::config::NodeConfig;
use crate::disk::DiskMonitor;
use crate::group::Group;
use crate::recovery::startup_check::StartupGate;
use crate::transport::peers::{Peers, TrafficClass};
use crate::types::{GroupId, Member, NodeId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_meta::GroupProgress;
use hanse_runtime::clock::timeout;
use hanse_state::machine::level::MAX_LEVEL;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

type ExtraStatusFn = Box<dyn Fn() -> Vec<u8> + Send + Sync>;

/// Produces this server's status responses.
pub struct LocalStatus {
    id: NodeId,
    name: String,
    version: String,
    pub(crate) groups: Arc<BTreeMap<GroupId, Arc<Group>>>,
    /// Open once this server participates in Raft.
    pub(crate) gate: StartupGate,
    extra: OnceLock<ExtraStatusFn>,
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
        groups: Arc<BTreeMap<GroupId, Arc<Group>>>,
        gate: StartupGate,
        disk_monitor: Arc<DiskMonitor>,
    ) -> Self {
        Self {
            id: config.id,
            name: config.name.clone(),
            version: config.version.clone(),
            groups,
            gate,
            extra: OnceLock::new(),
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

    /// Returns the IDs removed from the management group, as applied on this server.
    pub(crate) fn removed(&self) -> BTreeSet<NodeId> {
        let management = self.groups.get(&GroupId::MANAGEMENT);
        management
            .map(|group| group.applied_membership.borrow().removed.clone())
            .unwrap_or_default()
    }

    /// Returns this server's current status.
    pub fn reply(&self) -> pb::StatusReply {
        pb::StatusReply {
            id: self.id,
            name: self.name.clone(),
            version: self.version.clone(),
            groups: self.groups.values().map(|group| group.status_message()).collect(),
            extra: self.extra.get().map(|extra| extra().into()).unwrap_or_default(),
            removed: self.removed().into_iter().collect(),
            level: MAX_LEVEL,
            free_bytes: self.disk_monitor.reported_free(),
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
    /// Opaque status of the server's other components. See [`crate::Node::set_status_extra`].
    pub extra: Vec<u8>,
}

/// Error from a status request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusError {
    /// The connection was refused: nothing is listening at the address.
    ConnectionRefused,
    /// The connection failed or closed before a response. A load balancer without a backend also behaves this way.
    ConnectionClosed,
    /// The request timed out, or there was no usable response from this member.
    NoResponse,
}

/// Requests the status of one member.
pub(crate) async fn fetch_status(
    peers: &Peers,
    id: NodeId,
    member: &Member,
    class: TrafficClass,
) -> Result<pb::StatusReply, StatusError> {
    let mut client = peers.client(id, member, class).map_err(|_| StatusError::NoResponse)?;
    let call = client.status(pb::StatusRequest {});
    match timeout(peers.clock().as_ref(), peers.settings().status_timeout, call).await {
        Ok(Ok(reply)) if reply.get_ref().id == id => Ok(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(id, %status, "status request failed");
            Err(classify_error(&status))
        }
        Ok(Ok(_)) | Err(_) => Err(StatusError::NoResponse),
    }
}

fn classify_error(status: &tonic::Status) -> StatusError {
    // An error that the peer itself returned has no source.
    let Some(first) = std::error::Error::source(status) else {
        return StatusError::NoResponse;
    };
    let mut causes = std::iter::successors(Some(first), |error| error.source());
    let classified = causes.find_map(|error| match error.downcast_ref::<io::Error>()?.kind() {
        io::ErrorKind::ConnectionRefused => Some(StatusError::ConnectionRefused),
        io::ErrorKind::TimedOut => Some(StatusError::NoResponse),
        _ => None,
    });
    classified.unwrap_or(StatusError::ConnectionClosed)
}

/// Requests the status of all `members` except this server, concurrently.
pub(crate) async fn fetch_all_statuses(
    peers: &Peers,
    members: &BTreeMap<NodeId, Member>,
) -> Vec<(NodeId, Option<pb::StatusReply>)> {
    let calls: FuturesUnordered<_> = members
        .iter()
        .filter(|(id, _)| **id != peers.me())
        .map(|(id, member)| async move { (*id, fetch_status(peers, *id, member, TrafficClass::Control).await.ok()) })
        .collect();
    calls.collect().await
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
