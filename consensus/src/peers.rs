//! Connections to the other servers, shared by all groups.
//!
//! Two go to every server: one for what must never wait (heartbeats, votes, reads, forwarded writes), one for log replication and
//! snapshots. A third is made when a leader seems gone.

use crate::codec::pb;
use crate::config::{NodeConfig, Settings};
use crate::error::ConsensusError;
use crate::revoked::Revoked;
use crate::tls::Tls;
use crate::types::{Member, NodeId, Seat};
use hanse_runtime::clock::SharedClock;
use parking_lot::Mutex;
use pb::consensus_client::ConsensusClient;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

/// Largest message between servers: a full append of [`crate::log_store::MAX_READ_BYTES`] and one more entry.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
/// HTTP/2 window of a stream: at least bandwidth x round trip (1 Gbit/s x 80 ms = 10 MB).
pub const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
/// HTTP/2 window of a connection.
pub const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// Pings on an idle connection, so that a dead path is noticed.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A ping without answer for so long closes the connection.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Waits between tries to reach a server that is down: first, and longest.
pub(crate) const RECONNECT: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Small and urgent.
    Control,
    /// Large, may be slow.
    Bulk,
    /// To find out whether the server is there. Calls on a lost connection dial one after the other, a round trip each, so this
    /// question must not queue behind the writes and reads that want a dead leader.
    Probe,
}

struct Peer {
    member: Member,
    control: Channel,
    bulk: Channel,
    probe: Channel,
}

/// Connections to the other servers. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeId,
    tls: Tls,
    clock: SharedClock,
    settings: Settings,
    /// Members as this server's own configuration has them.
    configured: BTreeMap<NodeId, Member>,
    addresses: BTreeMap<NodeId, String>,
    /// Members that were moved through the log. Raft's replication streams outlive such a change, and look here.
    moved: Mutex<BTreeMap<NodeId, Member>>,
    peers: Mutex<HashMap<NodeId, Peer>>,
    /// Counts connections from other servers that are gone.
    losses: watch::Sender<u64>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("me", &self.inner.me)
            .finish_non_exhaustive()
    }
}

/// A client on one connection.
pub type Client = ConsensusClient<Channel>;
/// The same for calls of Raft, which say which member they are for.
pub(crate) type RaftClient = ConsensusClient<InterceptedService<Channel, To>>;

/// Who a call is for, in its metadata: a server may come back under another id at the same address, and must not answer for the old one.
pub(crate) const TO: &str = "hanse-to";

/// Writes on calls who they are for.
#[derive(Clone, Debug)]
pub(crate) struct To(MetadataValue<Ascii>);

impl Interceptor for To {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        request.metadata_mut().insert(TO, self.0.clone());
        Ok(request)
    }
}

impl Peers {
    /// No connection yet; they are made when used.
    pub fn new(config: &NodeConfig, tls: Tls, clock: SharedClock) -> Self {
        Self {
            inner: Arc::new(Inner {
                me: config.id,
                tls,
                clock,
                settings: config.settings.clone(),
                configured: config.members.clone(),
                addresses: config.addresses.clone(),
                moved: Mutex::default(),
                peers: Mutex::default(),
                losses: watch::Sender::new(0),
            }),
        }
    }

    /// Takes in who the members are, by the log.
    pub fn learn<'a>(&self, seats: impl Iterator<Item = (&'a NodeId, &'a Seat)>) {
        let seats: BTreeMap<&NodeId, &Seat> = seats.collect();
        let moved = seats.iter().filter(|(_, seat)| seat.moved);
        *self.inner.moved.lock() = moved.map(|(id, seat)| (**id, seat.member.clone())).collect();
        if !seats.is_empty() {
            let configured = &self.inner.configured;
            let mut peers = self.inner.peers.lock();
            peers.retain(|id, _| seats.contains_key(id) || configured.contains_key(id));
        }
    }

    /// How to reach a member that the log knows as `member`: as this server's configuration says, if it means the same server and
    /// that was not moved through the log.
    pub fn locate(&self, id: NodeId, member: &Member) -> Member {
        if let Some(moved) = self.inner.moved.lock().get(&id) {
            return moved.clone();
        }
        let mut found = self.configured(id, member);
        if let Some(address) = self.inner.addresses.get(&id) {
            found.address.clone_from(address);
        }
        found
    }

    /// The same without the addresses that only this server uses.
    fn configured(&self, id: NodeId, member: &Member) -> Member {
        let configured = self.inner.configured.get(&id);
        let same = configured.filter(|configured| configured.name == member.name);
        same.unwrap_or(member).clone()
    }

    /// Where everybody reaches a member that the log knows as `seat`.
    pub(crate) fn public_address(&self, id: NodeId, seat: &Seat) -> String {
        if seat.moved {
            return seat.member.address.clone();
        }
        self.configured(id, &seat.member).address
    }

    /// A connection from another server is gone.
    pub(crate) fn note_loss(&self) {
        self.inner.losses.send_modify(|count| *count += 1);
    }

    /// How many connections from other servers are gone, from now on.
    pub(crate) fn losses(&self) -> watch::Receiver<u64> {
        self.inner.losses.subscribe()
    }

    /// Refuses these keys from now on, on new connections and old ones.
    pub(crate) fn revoke(&self, keys: BTreeSet<String>) {
        self.revoked().set(keys);
    }

    /// The keys that are refused.
    pub(crate) fn revoked(&self) -> &Revoked {
        self.inner.tls.revoked()
    }

    /// This server.
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// The clock that deadlines go by.
    pub fn clock(&self) -> &SharedClock {
        &self.inner.clock
    }

    /// The timing of this server.
    pub fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// A client to `member`. Does not connect: the first call does, and every call after a loss again.
    pub fn client(&self, id: NodeId, member: &Member, lane: Lane) -> Result<Client, ConsensusError> {
        let client = ConsensusClient::new(self.channel(id, member, lane)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// The same for what only the member with this id may answer.
    pub(crate) fn raft_client(&self, id: NodeId, member: &Member, lane: Lane) -> Result<RaftClient, ConsensusError> {
        let channel = self.channel(id, member, lane)?;
        let client = ConsensusClient::with_interceptor(channel, To(MetadataValue::from(id)));
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    fn channel(&self, id: NodeId, member: &Member, lane: Lane) -> Result<Channel, ConsensusError> {
        let member = &self.locate(id, member);
        let mut peers = self.inner.peers.lock();
        let known = peers.get(&id).is_some_and(|peer| peer.member == *member);
        if !known {
            let connect = || self.endpoint(member).map(|endpoint| endpoint.connect_lazy());
            peers.insert(
                id,
                Peer {
                    member: member.clone(),
                    control: connect()?,
                    bulk: connect()?,
                    probe: connect()?,
                },
            );
        }
        let channel = peers.get(&id).map(|peer| match lane {
            Lane::Control => peer.control.clone(),
            Lane::Bulk => peer.bulk.clone(),
            Lane::Probe => peer.probe.clone(),
        });
        channel.ok_or_else(|| no_address(member, "was just added"))
    }

    fn endpoint(&self, member: &Member) -> Result<Endpoint, ConsensusError> {
        let url = format!("{}://{}", self.inner.tls.scheme(), member.address);
        let endpoint = Endpoint::from_shared(url)
            .map_err(|error| no_address(member, &error.to_string()))?
            .connect_timeout(self.inner.settings.connect_timeout)
            .tcp_nodelay(true)
            .tcp_keepalive(Some(KEEPALIVE_INTERVAL))
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_adaptive_window(false)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        self.inner.tls.secure(endpoint, &member.name)
    }
}

fn no_address(member: &Member, fault: &str) -> ConsensusError {
    let fault = format!(
        "address {:?} of server {} is not usable ({fault}): write host:port",
        member.address, member.name
    );
    ConsensusError::Config {
        field: "members",
        fault,
    }
}

/// Whether a call failed before anything of it was sent.
pub(crate) fn never_left(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_connection_is_known_not_to_have_sent() {
        assert!(!never_left(&tonic::Status::unavailable("connection reset")));
        let source: Box<dyn std::error::Error + Send + Sync> = Box::new(tonic::ConnectError("refused".into()));
        assert!(never_left(&tonic::Status::from_error(source)));
    }
}
