//! The sessions of nodes.
//!
//! Nodes are hostile, so they share no state with agents. They have their own protocol and their own table, and their
//! streams have grammars in which a report, a store call or an intent is a protocol violation.

use super::renewal::AgentCertificate;
use super::replicas::Recipient;
use super::{Hub, Inner, PRIORITY_CONTROL, RELAY_INITIAL_STREAMS};
use crate::backlog::holder_of;
use crate::error::{DialError, TunnelError, printable};
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::server;
use crate::exchange::writer::FrameWriter;
use crate::frame::{self, Grammar, Kind};
use crate::interface::{NodeEnrolments, NodeGrant, Transport, TunnelIo, Upstream};
use crate::quic::{Conn, QuicBacklog, QuicRecv, QuicSend};
use crate::relay;
use crate::wire::{self, DialHead, Drain, Hello, Welcome};
use async_trait::async_trait;
use bytes::BytesMut;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::opaque::Opaque;
use hanse_base::supervisor::TaskKind;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, Semaphore};

/// Maximum number of connections that one node has open through one server. Each pod that uses the API needs one.
pub const NODE_STREAMS_MAX: u32 = 256;
/// Maximum number of nodes that are connected to one server. Agents have a limit of their own.
const SESSIONS_MAX: usize = 32_768;

/// Callbacks through which a server decides what nodes may do.
#[async_trait]
pub trait NodeEvents: NodeEnrolments + 'static {
    /// Returns what the holder of the key with this hash may reach as the node of the claim with the UID `claim`, or
    /// `None` if it is certain that the key is not accepted.
    ///
    /// # Errors
    ///
    /// Returns a message for the node's operator if this server cannot decide now.
    async fn authorize(&self, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError>;
    /// Like [`Self::authorize`], for a node that keeps its connection until this returns.
    ///
    /// # Errors
    ///
    /// Returns an error rather than wait for certainty. The node then connects again.
    async fn reauthorize(&self, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        self.authorize(claim, key_sha256).await
    }
    /// Connects a node to the API server of its tenant cluster.
    ///
    /// # Errors
    ///
    /// Returns the reason that the node receives.
    async fn node_dial(&self, hub: &Hub, node: &NodeGrant) -> Result<Upstream, DialError>;
    /// Connects the agent of `cluster` to an address as a node sees it.
    ///
    /// # Errors
    ///
    /// Returns the reason that the agent receives.
    async fn agent_dial(&self, hub: &Hub, cluster: &str, head: DialHead) -> Result<Upstream, DialError>;
}

/// The hub's state for nodes.
#[derive(Default)]
pub(super) struct Nodes {
    pub(super) events: OnceLock<Arc<dyn NodeEvents>>,
    sessions: RwLock<BTreeMap<NodeGrant, Arc<Session>>>,
}

struct Session {
    /// UID of the node's claim.
    claim: String,
    grant: NodeGrant,
    conn: Conn,
    certificate: AgentCertificate,
    /// Asks the session to authorize its key again.
    recheck: Notify,
}

impl Hub {
    /// Starts to accept nodes. Only the first call has an effect.
    pub fn serve_nodes(&self, events: Arc<dyn NodeEvents>) {
        if self.inner.nodes.events.set(events).is_err() {
            tracing::warn!("the hub already serves nodes");
        }
    }

    /// Authorizes the node of the claim with this UID again, or all nodes, and disconnects those that are rejected.
    pub fn recheck_nodes(&self, claim: Option<&str>) {
        for session in self.inner.nodes.sessions.read().values() {
            if claim.is_none_or(|claim| claim == session.claim) {
                session.recheck.notify_one();
            }
        }
    }

    /// Returns the claim UIDs of the connected nodes that have stored the CA bundle of this generation.
    pub fn nodes_with_ca_generation(&self, generation: u64) -> Vec<String> {
        let sessions = self.inner.nodes.sessions.read();
        sessions
            .values()
            .filter(|session| session.certificate.has_ca_generation(generation))
            .map(|session| session.claim.clone())
            .collect()
    }

    /// Returns the current transport of each connected node.
    pub fn node_transports(&self) -> Vec<Transport> {
        let sessions = self.inner.nodes.sessions.read();
        sessions.values().map(|session| session.conn.transport()).collect()
    }

    /// Returns the number of connected nodes.
    pub fn node_count(&self) -> usize {
        self.inner.nodes.sessions.read().len()
    }

    /// Connects to `address` (`host:port`) as `node` sees it. The caller has checked that this is allowed.
    ///
    /// # Errors
    ///
    /// Returns an error if the node is not connected to any server, or cannot connect to the address.
    pub async fn dial_from_node(&self, node: &NodeGrant, address: &str) -> Result<TunnelIo, DialError> {
        let is_local = self.inner.nodes.sessions.read().contains_key(node);
        let head = DialHead {
            tenant: node.tenant.clone(),
            node: node.name.clone(),
            address: address.to_owned(),
            project: self.inner.project_of(&node.tenant),
            ..DialHead::default()
        };
        if !is_local && let Some(outcome) = self.dial_from_remote_node(&head).await {
            return outcome;
        }
        self.dial_from_local_node(node, address).await
    }

    pub(super) async fn dial_from_local_node(&self, node: &NodeGrant, address: &str) -> Result<TunnelIo, DialError> {
        let session = self.inner.nodes.sessions.read().get(node).cloned();
        let session = session.ok_or_else(|| {
            DialError::Unavailable(format!(
                "node {} is not connected; check that `hanse node run` is running on it",
                node.name
            ))
        })?;

        let head = DialHead {
            address: address.to_owned(),
            ..DialHead::default()
        };
        let holder = holder_of(&self.inner.project_of(&node.tenant), &node.tenant);
        let clock = &*self.inner.deps.clock;
        relay::dial_after(
            BytesMut::new(),
            &session.conn,
            &head,
            holder,
            relay::SERVER_TIMEOUT,
            clock,
        )
        .await
    }

    /// Connects to the API server of `tenant` through the agent of `cluster`.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent is not connected, or does not run the API server.
    pub async fn dial_api_server(&self, cluster: &str, tenant: &str) -> Result<TunnelIo, DialError> {
        let head = DialHead {
            tenant: tenant.to_owned(),
            project: self.inner.project_of(tenant),
            ..DialHead::default()
        };
        match self.relay_for(cluster, Recipient::Any).await {
            Some(relay) => relay.dial(&head).await,
            None => self.dial_local_agent(cluster, &head).await,
        }
    }

    pub(super) async fn dial_local_agent(&self, cluster: &str, head: &DialHead) -> Result<TunnelIo, DialError> {
        let session = self.session(cluster, Recipient::Any)?;
        relay::dial(&session.conn, head, relay::SERVER_TIMEOUT, &*self.inner.deps.clock).await
    }
}

/// Serves an agent's request for a connection from a node.
pub(super) async fn serve_agent_dial(
    inner: &Arc<Inner>,
    cluster: &str,
    writer: FrameWriter<QuicSend>,
    mut reader: FrameReader<QuicRecv>,
    backlog: QuicBacklog,
) -> Result<(), TunnelError> {
    let clock = &*inner.deps.clock;
    let head = relay::read_head(&mut reader, inner.settings.handshake_timeout, clock).await?;
    backlog.charge_to(holder_of(&inner.project_of(&head.tenant), &head.tenant));

    let hub = Hub {
        inner: Opaque::new(Arc::clone(inner)),
    };
    let connect = async {
        match inner.nodes.events.get() {
            Some(events) => events.agent_dial(&hub, cluster, head).await,
            None => Err(DialError::Unavailable("the server is starting".to_owned())),
        }
    };
    relay::serve(writer, reader, clock, connect).await
}

/// Serves the node of `claim` until its connection ends.
pub(super) async fn run(inner: &Arc<Inner>, conn: Conn, claim: String) -> Result<(), TunnelError> {
    let outcome = tokio::select! {
        outcome = serve(inner, &conn, claim) => outcome,
        _ended = conn.closed() => Ok(()),
    };
    match &outcome {
        Ok(()) => conn.close(Code::None, "session closed"),
        Err(TunnelError::Revoked { .. }) => conn.close(Code::Revoked, "the node's credential is no longer valid"),
        Err(error) => conn.close(error.code(), &error.to_string()),
    }
    if let Err(error) = outcome {
        // The node chooses a part of this text.
        let reason = printable(&error.to_string());
        tracing::debug!(peer = conn.peer(), reason, "the session of a node ended");
    }
    Ok(())
}

async fn serve(inner: &Arc<Inner>, conn: &Conn, claim: String) -> Result<(), TunnelError> {
    let server = || format!("server {}", inner.name);
    let events = inner.nodes.events.get();
    let events = events.ok_or_else(|| TunnelError::Busy { peer: server() })?;

    let certificate = AgentCertificate::of(conn)?;
    let expired_for = inner.deps.clock.wall().since(certificate.expires());
    let authority = inner.authority.as_ref();
    if authority.is_some_and(|authority| expired_for > authority.grace) {
        return Err(TunnelError::Revoked { peer: server() });
    }

    let key = conn.peer_key().unwrap_or_default();
    let grant = authorize(inner, events.authorize(&claim, &key)).await?;
    let session = Arc::new(Session {
        grant,
        claim,
        conn: conn.clone(),
        certificate,
        recheck: Notify::new(),
    });
    let _registration = Registration::new(inner, &session)?;
    conn.limit_backlogs(&inner.backlogs);

    let clock = &*inner.deps.clock;
    let limit = inner.settings.handshake_timeout;
    let (writer, reader) = timeout(clock, limit, exchange_hello(inner, conn))
        .await
        .map_err(TunnelError::deadline("a node's greeting"))??;

    tokio::select! {
        outcome = follow_authorization(inner, &**events, &session) => outcome,
        outcome = write_control(inner, &session.certificate, writer) => outcome,
        outcome = read_control(&session.certificate, reader) => outcome,
        outcome = accept(inner, events, &session) => outcome,
    }
}

async fn authorize(
    inner: &Inner,
    decision: impl Future<Output = Result<Option<NodeGrant>, BoxError>>,
) -> Result<NodeGrant, TunnelError> {
    let peer = format!("server {}", inner.name);
    let clock = &*inner.deps.clock;
    let limit = inner.settings.handshake_timeout;
    let decided = timeout(clock, limit, decision).await;
    match decided.map_err(TunnelError::deadline("the node's credential"))? {
        Ok(Some(grant)) => Ok(grant),
        Ok(None) => Err(TunnelError::Revoked { peer }),
        Err(error) => Err(TunnelError::NotDialed {
            peer,
            reason: error.to_string(),
        }),
    }
}

/// Returns an error once the session's key is no longer accepted.
async fn follow_authorization(inner: &Inner, events: &dyn NodeEvents, session: &Session) -> Result<(), TunnelError> {
    let key = session.conn.peer_key().unwrap_or_default();
    // The first round covers a deletion between the first check and the registration.
    while authorize(inner, events.reauthorize(&session.claim, &key)).await? == session.grant {
        session.recheck.notified().await;
    }
    Ok(())
}

/// Keeps a session in the table until it is dropped.
struct Registration<'a> {
    nodes: &'a Nodes,
    session: &'a Arc<Session>,
}

impl<'a> Registration<'a> {
    /// Registers `session`, and closes an older one of the same node.
    fn new(inner: &'a Inner, session: &'a Arc<Session>) -> Result<Self, TunnelError> {
        let mut sessions = inner.nodes.sessions.write();
        if sessions.len() >= SESSIONS_MAX && !sessions.contains_key(&session.grant) {
            return Err(TunnelError::Busy {
                peer: format!("server {}", inner.name),
            });
        }
        if let Some(older) = sessions.insert(session.grant.clone(), Arc::clone(session)) {
            older
                .conn
                .close(Code::Superseded, "a newer session of this node took over");
        }
        Ok(Self {
            nodes: &inner.nodes,
            session,
        })
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut sessions = self.nodes.sessions.write();
        let current = sessions.get(&self.session.grant);
        if current.is_some_and(|current| Arc::ptr_eq(current, self.session)) {
            sessions.remove(&self.session.grant);
        }
    }
}

async fn exchange_hello(
    inner: &Inner,
    conn: &Conn,
) -> Result<(FrameWriter<QuicSend>, FrameReader<QuicRecv>), TunnelError> {
    let ((send, recv), _guard) = conn.accept(0).await?;
    send.set_stream_priority(PRIORITY_CONTROL);
    let mut reader = FrameReader::new(recv, Grammar::NodeHello, conn.peer(), Code::None);
    let mut writer = FrameWriter::new(send, conn.peer());
    let (_, bytes) = reader.message(&[Kind::Hello]).await?;
    let hello: Hello = wire::read(Kind::Hello, bytes)?;
    wire::check_format(conn.peer(), hello.format)?;

    let welcome = Welcome {
        version: inner.version.clone(),
        format: hanse_base::format::VERSION,
    };
    wire::put(Kind::Welcome, &welcome, writer.buffer())?;
    writer.flush().await?;
    Ok((writer, reader))
}

/// Reads the control stream. After its hello, a node sends only the generation of its CA bundle.
async fn read_control(certificate: &AgentCertificate, mut reader: FrameReader<QuicRecv>) -> Result<(), TunnelError> {
    loop {
        match reader.next().await? {
            Some(frame::Item::Message(Kind::CaGeneration, bytes)) => certificate.record_ca_generation(bytes)?,
            Some(_) => return Err(TunnelError::malformed("control stream", "an unexpected message")),
            None => return Ok(()),
        }
        // A flood of these messages must not keep other tasks from running.
        tokio::task::yield_now().await;
    }
}

/// Sends the list of servers, renewed certificates and the drain notice.
async fn write_control(
    inner: &Inner,
    certificate: &AgentCertificate,
    mut writer: FrameWriter<QuicSend>,
) -> Result<(), TunnelError> {
    let mut members = inner.members.subscribe();
    members.mark_changed();
    let mut drain_sent = false;
    loop {
        tokio::select! {
            changed = members.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let members = members.borrow_and_update().clone();
                if let Some(members) = members {
                    frame::put(Kind::Members, &members, writer.buffer())?;
                }
            }
            renewed = next_certificate(inner, certificate) => {
                frame::put(Kind::Certificate, renewed.as_bytes(), writer.buffer())?;
            }
            () = inner.draining.cancelled(), if !drain_sent => {
                drain_sent = true;
                wire::put(Kind::Drain, &Drain::after(inner.settings.drain_grace), writer.buffer())?;
            }
        }
        writer.flush().await?;
    }
}

/// Waits for the node's next certificate. Never returns if this server cannot issue it.
async fn next_certificate(inner: &Inner, certificate: &AgentCertificate) -> String {
    if let Some(authority) = &inner.authority {
        match certificate.next(authority, &*inner.deps.clock).await {
            Ok(renewed) => return renewed,
            Err(error) => tracing::error!(%error, "cannot renew a node's certificate"),
        }
    }
    std::future::pending().await
}

/// Accepts the node's requests for connections to its API server.
async fn accept(inner: &Arc<Inner>, events: &Arc<dyn NodeEvents>, session: &Arc<Session>) -> Result<(), TunnelError> {
    // QUIC's own limit does not bound the tasks: a stream that the node has reset no longer counts.
    let permits = Arc::new(Semaphore::new(NODE_STREAMS_MAX as usize));
    session.conn.set_stream_limit(RELAY_INITIAL_STREAMS);
    loop {
        let ((send, recv), guard) = session.conn.accept(2 * NODE_STREAMS_MAX).await?;
        let permit = Arc::clone(&permits).try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| !inner.draining.is_cancelled()) else {
            server::reject((send, recv), Code::Busy);
            continue;
        };

        let hub = Hub {
            inner: Opaque::new(Arc::clone(inner)),
        };
        let events = Arc::clone(events);
        let session = Arc::clone(session);
        let supervisor = &inner.deps.supervisor;
        supervisor.spawn(TaskKind::Session, "node connection", async move {
            let _held = (guard, permit);
            if let Err(error) = serve_node_dial(&hub, &*events, &session, (send, recv)).await {
                let reason = printable(&error.to_string());
                tracing::debug!(claim = session.claim, reason, "a connection of a node failed");
            }
            Ok(())
        });
    }
}

async fn serve_node_dial(
    hub: &Hub,
    events: &dyn NodeEvents,
    session: &Session,
    (send, recv): (QuicSend, QuicRecv),
) -> Result<(), TunnelError> {
    let tenant = &session.grant.tenant;
    recv.backlog()
        .charge_to(holder_of(&hub.inner.project_of(tenant), tenant));

    let peer = session.conn.peer();
    let clock = &*hub.inner.deps.clock;
    let mut reader = FrameReader::new(recv, Grammar::Dial, peer, Code::None);
    let writer = FrameWriter::new(send, peer);
    let head = relay::read_head(&mut reader, hub.inner.settings.handshake_timeout, clock).await?;

    let connect = async {
        if head != DialHead::default() {
            return Err(DialError::Failed("a node cannot choose a destination".to_owned()));
        }
        events.node_dial(hub, &session.grant).await
    };
    tokio::select! {
        outcome = relay::serve(writer, reader, clock, connect) => outcome,
        // A connection that is blocked on its upstream would not notice.
        _ended = session.conn.closed() => Ok(()),
    }
}
