//! Timed status requests for diagnostics. They need no quorum, and can be sent by a process that does not run Raft.

use crate::codec::{self, pb};
use crate::config::{NodeConfig, Settings, TlsPem};
use crate::error::ConsensusError;
use crate::group::role_name;
use crate::transport::calls;
use crate::transport::peers::{Peers, TrafficClass};
use crate::transport::status::request_status;
use crate::transport::tls::Tls;
use crate::types::{ClusterMembership, GroupId, Member, NodeId, generation_of};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_meta::Timestamp;
use hanse_state::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

/// Number of requests to each server. The fastest one counts, which leaves out the handshake.
const ATTEMPTS: usize = 3;

/// A server's state in one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// True if the server considers itself the leader.
    pub is_leader: bool,
    /// Its current term.
    pub term: u64,
    /// The generation to which that term belongs.
    pub generation: u16,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Index of the last entry that it has applied.
    pub applied_index: u64,
    /// The latest membership in its log. Empty if it has no data.
    pub membership: ClusterMembership,
}

/// A server's response to a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResponse {
    /// The server's current member ID.
    pub id: NodeId,
    /// Version of its binary.
    pub version: String,
    /// Its state in each group.
    pub groups: BTreeMap<GroupId, GroupState>,
    /// IDs that it knows to be removed.
    pub removed: BTreeSet<NodeId>,
    /// See [`crate::Node::set_status_extra`].
    pub extra: Vec<u8>,
    /// Time of the caller's clock at which the request was sent.
    pub sent_at: Timestamp,
    /// Time until the response arrived.
    pub round_trip: Duration,
}

impl ProbeResponse {
    pub(crate) fn new(reply: pb::StatusReply, sent_at: Timestamp, round_trip: Duration) -> Self {
        let group = |status: pb::GroupStatus| {
            let membership = status.membership.and_then(|all| codec::membership_from_pb(all).ok());
            let state = GroupState {
                is_leader: status.role == role_name(Role::Leader),
                term: status.term,
                generation: generation_of(status.term),
                last_index: status.last_index,
                applied_index: status.applied_index,
                membership: membership
                    .as_ref()
                    .map(ClusterMembership::from_raft)
                    .unwrap_or_default(),
            };
            (GroupId(status.group), state)
        };
        Self {
            id: reply.id,
            version: reply.version,
            groups: reply.groups.into_iter().map(group).collect(),
            removed: reply.removed.into_iter().collect(),
            extra: reply.extra.to_vec(),
            sent_at,
            round_trip,
        }
    }
}

/// The response of each server, or the reason why there was none.
pub type Probes = BTreeMap<NodeId, Result<ProbeResponse, BoxError>>;

/// Sends probes with a server's credentials.
#[derive(Debug)]
pub struct Prober(pub(crate) Peers);

impl Prober {
    /// Creates a prober that authenticates as the server `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if the TLS configuration is invalid.
    pub fn new(name: &str, pem: &TlsPem, settings: &Settings, clock: &SharedClock) -> Result<Self, ConsensusError> {
        let tls = Tls::from_settings(settings, pem, name)?;
        let config = NodeConfig::for_non_member(name, pem, settings);
        Ok(Self(Peers::new(&config, tls, Arc::clone(clock))))
    }

    /// Probes all `members` concurrently.
    pub async fn probe(&self, members: &BTreeMap<NodeId, Member>) -> Probes {
        let calls = members.iter().map(|(id, member)| async move {
            let mut best = self.request(*id, member).await;
            for _ in 1..ATTEMPTS {
                best = std::cmp::min_by_key(best, self.request(*id, member).await, |outcome| {
                    outcome.as_ref().map_or(Duration::MAX, |response| response.round_trip)
                });
            }
            (*id, best)
        });
        futures::future::join_all(calls).await.into_iter().collect()
    }

    /// Calls the service `name` of a member, as [`crate::Node::call_member`] does.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no response.
    pub async fn call(
        &self,
        id: NodeId,
        member: &Member,
        name: &'static str,
        body: Body,
    ) -> Result<http::Response<Body>, BoxError> {
        let channel = self.0.channel(id, member, TrafficClass::Calls(name, 0))?;
        let response = calls::call(channel, name, http::HeaderMap::new(), body).await;
        Ok(response.map_err(|status| root_cause(&status))?)
    }

    async fn request(&self, id: NodeId, member: &Member) -> Result<ProbeResponse, BoxError> {
        let peers = &self.0;
        let clock = peers.clock();
        let mut client = peers.client(id, member, TrafficClass::Control)?;

        let sent_at = clock.wall();
        let start = clock.mono();
        let call = request_status(&mut client);
        let reply = timeout(clock.as_ref(), peers.settings().status_timeout, call).await?;
        let reply = reply.map_err(|status| root_cause(&status))?.into_inner();

        peers.learn_keys(&member.name, &reply);
        Ok(ProbeResponse::new(reply, sent_at, clock.mono().saturating_sub(start)))
    }
}

fn root_cause(status: &tonic::Status) -> String {
    let causes = std::iter::successors(status.source(), |&error| error.source());
    causes
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}
