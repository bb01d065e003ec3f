//! Connections to the other servers, shared by all groups.
//!
//! Each peer has two connections: one for latency-sensitive traffic (heartbeats, votes, reads and forwarded writes) and
//! one for log replication and snapshots. A third is opened to probe a leader that seems to have died.

use crate::codec::pb;
use crate::config::{NodeConfig, Settings};
use crate::error::ConsensusError;
use crate::transport::calls::{self, CallHandlers};
use crate::transport::format::user_agent;
use crate::transport::outgoing::{MemberConnector, MemberStream};
use crate::transport::relay::{self, RelayListener};
use crate::transport::revocation::Revocations;
use crate::transport::round_trips::RoundTrips;
use crate::transport::tls::Tls;
use crate::types::{Member, MemberInfo, NodeId};
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::simulation::simulator;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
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
use tonic::transport::{Channel, Endpoint, Uri};

/// Maximum size of a message between servers. It fits [`crate::log::store::MAX_READ_BYTES`] of entries plus one more.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
/// HTTP/2 window of a stream: at least bandwidth x round trip (1 Gbit/s x 80 ms = 10 MB).
pub(crate) const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
/// HTTP/2 window of a connection.
pub(crate) const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// Interval between pings on an idle connection, to detect a dead path.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Initial and maximum backoff between attempts to reach a peer that is down.
pub(crate) const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// Kind of traffic, which selects the connection to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TrafficClass {
    /// Small, latency-sensitive requests.
    Control,
    /// Large transfers.
    Bulk,
    /// Liveness probes. Calls on a broken connection reconnect one after another, at one round trip each, so a probe
    /// must not queue behind the reads and writes for a dead leader.
    Probe,
    /// The [`calls`] of one service, in one lane.
    Calls(&'static str, usize),
}

struct Peer {
    member: Member,
    channels: HashMap<TrafficClass, Channel>,
}

/// Connections to the other servers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeId,
    tls: Tls,
    clock: SharedClock,
    settings: Settings,
    /// Members from this server's configuration.
    configured: BTreeMap<NodeId, Member>,
    addresses: BTreeMap<NodeId, String>,
    /// Members whose address was updated by a membership change. Replication streams outlive such a change and look the
    /// address up here.
    updated: Mutex<BTreeMap<NodeId, Member>>,
    peers: Mutex<HashMap<NodeId, Peer>>,
    /// Number of incoming peer connections that have closed.
    disconnects: watch::Sender<u64>,
    round_trips: RoundTrips,
    relays: RelayListener,
    handlers: CallHandlers,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("me", &self.inner.me)
            .finish_non_exhaustive()
    }
}

/// A client on one connection.
pub(crate) type Client = ConsensusClient<Channel>;
/// A client for Raft RPCs, which carry the ID of the target member.
pub(crate) type RaftClient = ConsensusClient<InterceptedService<Channel, TargetIdInterceptor>>;

/// Metadata key for the target member's ID. A server may rejoin under a new ID at the same address, and must not
/// respond for the old ID.
pub(crate) const TARGET_ID_HEADER: &str = "hanse-to";

/// Interceptor that adds the target member's ID to each request.
#[derive(Clone, Debug)]
pub(crate) struct TargetIdInterceptor(MetadataValue<Ascii>);

impl Interceptor for TargetIdInterceptor {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        request.metadata_mut().insert(TARGET_ID_HEADER, self.0.clone());
        Ok(request)
    }
}

impl Peers {
    /// Creates the connection pool. Connections are opened on first use.
    pub(crate) fn new(config: &NodeConfig, tls: Tls, clock: SharedClock) -> Self {
        Self {
            inner: Arc::new(Inner {
                me: config.id,
                tls,
                clock,
                settings: config.settings.clone(),
                configured: config.members.clone(),
                addresses: config.addresses.clone(),
                updated: Mutex::default(),
                peers: Mutex::default(),
                disconnects: watch::Sender::new(0),
                round_trips: RoundTrips::default(),
                relays: RelayListener::default(),
                handlers: CallHandlers::default(),
            }),
        }
    }

    /// Updates the address overrides from the membership in the log, and drops connections to former members.
    pub(crate) fn update_members<'a>(&self, infos: impl Iterator<Item = (&'a NodeId, &'a MemberInfo)>) {
        let infos: BTreeMap<&NodeId, &MemberInfo> = infos.collect();
        let updated = infos.iter().filter(|(_, info)| info.address_updated);
        *self.inner.updated.lock() = updated.map(|(id, info)| (**id, info.member.clone())).collect();

        if !infos.is_empty() {
            let configured = &self.inner.configured;
            let mut peers = self.inner.peers.lock();
            peers.retain(|id, _| infos.contains_key(id) || configured.contains_key(id));
            self.inner.round_trips.retain(|id| infos.contains_key(id));
        }
    }

    /// Resolves the address of `member`. An address that was updated by a membership change takes precedence. Otherwise
    /// this server's configuration applies, if it names the same server.
    pub(crate) fn resolve(&self, id: NodeId, member: &Member) -> Member {
        if let Some(updated) = self.inner.updated.lock().get(&id) {
            return updated.clone();
        }

        let mut found = self.configured(id, member);
        if let Some(address) = self.inner.addresses.get(&id) {
            found.address.clone_from(address);
        }
        found
    }

    /// Resolves `member` by the configured member list, ignoring this server's private address overrides.
    fn configured(&self, id: NodeId, member: &Member) -> Member {
        let configured = self.inner.configured.get(&id);
        let same = configured.filter(|configured| configured.name == member.name);
        same.unwrap_or(member).clone()
    }

    /// Returns the address at which all servers reach a member.
    pub(crate) fn public_address(&self, id: NodeId, info: &MemberInfo) -> String {
        if info.address_updated {
            return info.member.address.clone();
        }
        self.configured(id, &info.member).address
    }

    /// Returns the round-trip times to the peers.
    pub(crate) fn round_trips(&self) -> &RoundTrips {
        &self.inner.round_trips
    }

    /// Returns the queue of incoming relay connections.
    pub(crate) fn relays(&self) -> &RelayListener {
        &self.inner.relays
    }

    /// Returns the services that other members can call.
    pub(crate) fn handlers(&self) -> &CallHandlers {
        &self.inner.handlers
    }

    /// Opens a relay connection to `member`.
    pub(crate) async fn connect_relay(&self, id: NodeId, member: &Member) -> Result<MemberStream, BoxError> {
        let member = self.resolve(id, member);
        relay::connect(&self.inner.tls, &member, self.inner.settings.connect_timeout).await
    }

    /// Records that an incoming peer connection has closed.
    pub(crate) fn record_disconnect(&self) {
        self.inner.disconnects.send_modify(|count| *count += 1);
    }

    /// Subscribes to the closing of incoming peer connections.
    pub(crate) fn disconnects(&self) -> watch::Receiver<u64> {
        self.inner.disconnects.subscribe()
    }

    /// Replaces the set of revoked keys. It applies to both new and existing connections.
    pub(crate) fn revoke(&self, keys: BTreeSet<String>) {
        self.revoked().set(keys);
    }

    /// Records the member keys in a status response from the server `sender`.
    pub(crate) fn learn_keys(&self, sender: &str, reply: &pb::StatusReply) {
        if let Some(keys) = self.revoked().peer_keys() {
            keys.learn(
                sender,
                reply.member_keys_revision,
                reply.member_keys.clone().into_iter(),
            );
        }
    }

    /// Returns the revoked keys and certificates.
    pub(crate) fn revoked(&self) -> &Revocations {
        self.inner.tls.revoked()
    }

    /// Returns this server's member ID.
    pub(crate) fn me(&self) -> NodeId {
        self.inner.me
    }

    /// Returns the clock used for timeouts.
    pub(crate) fn clock(&self) -> &SharedClock {
        &self.inner.clock
    }

    /// Returns this server's consensus settings.
    pub(crate) fn settings(&self) -> &Settings {
        &self.inner.settings
    }

    /// Returns a client for `member`. It connects on the first call, and reconnects after a failure.
    ///
    /// # Errors
    ///
    /// Returns an error if the member's address or the TLS configuration is invalid.
    pub(crate) fn client(&self, id: NodeId, member: &Member, class: TrafficClass) -> Result<Client, ConsensusError> {
        let client = ConsensusClient::new(self.channel(id, member, class)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Returns a client whose requests are accepted only by the member with this ID.
    pub(crate) fn raft_client(
        &self,
        id: NodeId,
        member: &Member,
        class: TrafficClass,
    ) -> Result<RaftClient, ConsensusError> {
        let channel = self.channel(id, member, class)?;
        let client = ConsensusClient::with_interceptor(channel, TargetIdInterceptor(MetadataValue::from(id)));
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    pub(crate) fn channel(&self, id: NodeId, member: &Member, class: TrafficClass) -> Result<Channel, ConsensusError> {
        let member = &self.resolve(id, member);

        let mut peers = self.inner.peers.lock();
        let peer = peers.entry(id).or_insert_with(|| Peer {
            member: member.clone(),
            channels: HashMap::new(),
        });
        if peer.member != *member {
            // The member's address or name has changed, so its connections lead to the wrong place.
            peer.member = member.clone();
            peer.channels.clear();
        }

        if let Some(channel) = peer.channels.get(&class) {
            return Ok(channel.clone());
        }

        let channel = channel_for(class, &self.inner.tls, member, &self.inner.settings)?;
        peer.channels.insert(class, channel.clone());
        Ok(channel)
    }
}

/// Returns a channel to `member`. It connects on the first call, and reconnects after a failure.
///
/// # Errors
///
/// Returns an error if the member's address or the TLS configuration is invalid.
pub fn channel(tls: &Tls, member: &Member, connect_timeout: Duration) -> Result<Channel, ConsensusError> {
    let settings = Settings {
        connect_timeout,
        ..Settings::default()
    };
    channel_for(TrafficClass::Control, tls, member, &settings)
}

fn channel_for(
    class: TrafficClass,
    tls: &Tls,
    member: &Member,
    settings: &Settings,
) -> Result<Channel, ConsensusError> {
    let connect_timeout = settings.connect_timeout;
    let (stream_window, connection_window) = match class {
        TrafficClass::Calls(..) => calls::WINDOWS,
        _ => (STREAM_WINDOW, CONNECTION_WINDOW),
    };

    let endpoint = Endpoint::from_shared(format!("{}://{}", tls.scheme(), member.address))
        .and_then(|endpoint| endpoint.user_agent(user_agent()))
        .map_err(|error| invalid_address(member, &error.to_string()))?
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .http2_adaptive_window(false)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(settings.keepalive_timeout)
        .keep_alive_while_idle(true);

    if let Some(simulator) = simulator() {
        let address = member.address.clone();
        let connect = tower::service_fn(move |_: Uri| {
            let address = address.clone();
            async move {
                let connected = tokio::time::timeout(connect_timeout, simulator.connect(&address)).await?;
                connected.map(TokioIo::new)
            }
        });
        return Ok(endpoint.connect_with_connector_lazy(connect));
    }

    if let Some(config) = tls.client_for_name(&member.name)? {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(connect_timeout));
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        let connector = MemberConnector::new(tcp, config, &member.name, tls.revoked());
        let connect = tower::service_fn(move |uri| connector.clone().connect(uri));
        return Ok(endpoint.connect_with_connector_lazy(connect));
    }

    let endpoint = endpoint
        .connect_timeout(connect_timeout)
        .tcp_nodelay(true)
        .tcp_keepalive(Some(KEEPALIVE_INTERVAL));
    Ok(tls.configure_host_trust(endpoint)?.connect_lazy())
}

fn invalid_address(member: &Member, reason: &str) -> ConsensusError {
    let reason = format!(
        "address {:?} of server {} is not usable ({reason}): write host:port",
        member.address, member.name
    );
    ConsensusError::Config {
        field: "members",
        reason,
    }
}

/// Returns true if the call failed while connecting, so that no part of the request was sent.
pub fn failed_before_send(status: &tonic::Status) -> bool {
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
    fn only_connect_errors_count_as_not_sent() {
        assert!(!failed_before_send(&tonic::Status::unavailable("connection reset")));
        let source: Box<dyn std::error::Error + Send + Sync> = Box::new(tonic::ConnectError("refused".into()));
        assert!(failed_before_send(&tonic::Status::from_error(source)));
    }
}
