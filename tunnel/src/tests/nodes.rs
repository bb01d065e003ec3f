//! Tests of the sessions of nodes, most of them with a node that ignores the protocol.

use super::relay::Relay;
use super::*;
use crate::error::DialError;
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::writer::FrameWriter;
use crate::frame::{self, Grammar, Kind};
use crate::hub::{NODE_STREAMS_MAX, NodeEvents};
use crate::identity::Protocol;
use crate::interface::{EnrolledNode, NodeEnrolments, NodeGrant, NodeRejection, Uplink, Upstream};
use crate::quic::{Conn, Connector, QuicRecv, QuicSend};
use crate::relay::dial;
use crate::wire::{self, DialHead, Hello};
use hanse_base::BoxError;
use hanse_base::format::VERSION;
use hanse_crypto::pki::cert_key_sha256;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Accepts the registered keys as nodes of tenant `t1`, and connects everything to an echo service.
#[derive(Default)]
struct Nodes {
    keys: Mutex<BTreeMap<String, String>>,
}

fn grant(claim: &str) -> NodeGrant {
    NodeGrant {
        tenant: "t1".into(),
        name: claim.into(),
    }
}

fn echo_upstream() -> Upstream {
    let (near, far) = tokio::io::duplex(1024);
    tokio::spawn(async move {
        let (mut read, mut write) = tokio::io::split(far);
        let _ended = tokio::io::copy(&mut read, &mut write).await.is_ok() && write.shutdown().await.is_ok();
    });
    Upstream {
        io: TunnelIo::new(near),
        until: Box::pin(std::future::pending()),
    }
}

#[async_trait]
impl NodeEnrolments for Nodes {
    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledNode, NodeRejection> {
        Err(NodeRejection {
            message: "not here".into(),
            retryable: false,
        })
    }
}

#[async_trait]
impl NodeEvents for Nodes {
    async fn authorize(&self, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        let is_registered = self.keys.lock().get(claim).is_some_and(|key| key == key_sha256);
        Ok(is_registered.then(|| grant(claim)))
    }

    async fn node_dial(&self, _hub: &Hub, _node: &NodeGrant) -> Result<Upstream, DialError> {
        Ok(echo_upstream())
    }

    async fn agent_dial(&self, _hub: &Hub, _cluster: &str, _head: DialHead) -> Result<Upstream, DialError> {
        Ok(echo_upstream())
    }
}

/// A server that accepts the node `eu`, which has the same name as the agent in these tests.
struct Setup {
    fixture: Fixture,
    server: ServerHandle,
    nodes: Arc<Nodes>,
    node: Credentials,
}

/// A connection after its hello, with the control stream that keeps it open.
struct RawPeer {
    conn: Conn,
    writer: FrameWriter<QuicSend>,
    reader: FrameReader<QuicRecv>,
}

impl Setup {
    fn new(transport: Transport) -> Self {
        let fixture = Fixture::over(transport);
        let server = fixture.server("s1");
        let nodes = Arc::new(Nodes::default());
        let node = fixture.pki.node("eu").unwrap();
        let key = cert_key_sha256(&node.chain[0]).unwrap();
        nodes.keys.lock().insert("eu".into(), key);
        server.hub.serve_nodes(nodes.clone());
        Self {
            fixture,
            server,
            nodes,
            node,
        }
    }

    /// Connects and greets. Fails with the code with which the server closed the connection.
    async fn greet(&self, credentials: &Credentials, protocol: Protocol, format: u32) -> Result<RawPeer, Option<Code>> {
        let connector = Connector::new(credentials, &self.fixture.settings, None).unwrap();
        let address = self.server.dial_address.clone();
        let conn = soon("connect", connector.connect("s1", &address, protocol)).await;
        let conn = conn.unwrap();
        let exchange = async {
            let (send, recv) = conn.open(0).await?;
            let mut writer = FrameWriter::new(send, "s1");
            let mut reader = FrameReader::new(recv, Grammar::Control, "s1", Code::None);
            let hello = Hello {
                format,
                ..Hello::default()
            };
            wire::put(Kind::Hello, &hello, writer.buffer())?;
            writer.flush().await?;
            reader.message(&[Kind::Welcome]).await?;
            Ok::<_, TunnelError>((writer, reader))
        };
        let Ok((writer, reader)) = soon("hello", exchange).await else {
            return Err(soon("close", conn.closed()).await.code);
        };
        Ok(RawPeer { conn, writer, reader })
    }

    async fn raw_node(&self) -> RawPeer {
        self.greet(&self.node, Protocol::Node, VERSION).await.unwrap()
    }
}

impl RawPeer {
    async fn dial(&self, head: &DialHead) -> Result<TunnelIo, DialError> {
        dial(&self.conn, head, TIMEOUT, &SystemClock::new()).await
    }
}

async fn assert_echoes(io: &mut TunnelIo) {
    let mut reply = [0; 4];
    io.write_all(b"ping").await.unwrap();
    soon("echo", io.read_exact(&mut reply)).await.unwrap();
    assert_eq!(&reply, b"ping");
}

async fn each_protocol_accepts_only_its_own_identity_and_key(transport: Transport) {
    let setup = Setup::new(transport);
    let agent = setup.fixture.pki.agent("eu");
    let forged = setup.fixture.pki.node("eu");
    for (credentials, protocol, want) in [
        (&setup.node, Protocol::Control, Code::PolicyDenied),
        (&setup.node, Protocol::Store, Code::PolicyDenied),
        (&agent.unwrap(), Protocol::Node, Code::PolicyDenied),
        (&forged.unwrap(), Protocol::Node, Code::Revoked),
    ] {
        let outcome = setup.greet(credentials, protocol, VERSION).await;
        assert_eq!(outcome.err(), Some(Some(want)), "{credentials:?} {protocol:?}");
    }
    assert_eq!(
        (setup.server.hub.node_count(), setup.server.hub.sessions()),
        (0, vec![])
    );
}

async fn node_cannot_call_the_store_report_or_pose_as_an_agent(transport: Transport) {
    let mut setup = Setup::new(transport);
    let mut node = setup.raw_node().await;
    let mut frames = [(); 3].map(|()| bytes::BytesMut::new());
    store_call("KV/Range").put(&mut frames[0]).unwrap();
    frame::put(Kind::Report, b"{}", &mut frames[1]).unwrap();
    request("/").put(&mut frames[2]).unwrap();
    for frame in frames {
        let (mut send, mut recv) = node.conn.open(0).await.unwrap();
        send.write_all(&frame).await.unwrap();
        assert!(soon("reset", recv.read_u8()).await.is_err(), "{frame:?}");
    }
    assert!(setup.fixture.reports.try_recv().is_err());
    assert_eq!(setup.server.hub.sessions(), []);
    assert!(!setup.server.hub.send_intent("eu", Bytes::from_static(b"keys")));
    // The list of servers is the only thing that a node is sent.
    setup.server.hub.set_members(Bytes::from_static(b"list"));
    let (_, members) = soon("members", node.reader.message(&[Kind::Members])).await.unwrap();
    assert_eq!(members, "list");
    // A large frame is rejected at its header.
    frame::put_header(Kind::Intent, frame::STATE_MAX, node.writer.buffer()).unwrap();
    node.writer.flush().await.unwrap();
    assert_eq!(soon("close", node.conn.closed()).await.code, Some(Code::Malformed));
}

async fn node_cannot_choose_its_destination(transport: Transport) {
    let setup = Setup::new(transport);
    let node = setup.raw_node().await;
    let head = DialHead {
        tenant: "t2".into(),
        ..DialHead::default()
    };
    let want = DialError::Failed("a node cannot choose a destination".into());
    assert_eq!(node.dial(&head).await.unwrap_err(), want);
    assert_echoes(&mut node.dial(&DialHead::default()).await.unwrap()).await;
}

async fn connections_of_a_node_are_limited(transport: Transport) {
    let setup = Setup::new(transport);
    let node = setup.raw_node().await;
    let head = DialHead::default();
    let mut open = Vec::new();
    for _ in 0..NODE_STREAMS_MAX {
        open.push(node.dial(&head).await.unwrap());
    }
    let error = node.dial(&head).await.unwrap_err();
    assert!(error.to_string().contains("no free stream"), "{error}");
    open.pop();
    eventually("a free stream", async || node.dial(&head).await)
        .await
        .unwrap();
}

async fn session_and_its_connections_end_with_the_credential(transport: Transport) {
    let setup = Setup::new(transport);
    let node = setup.raw_node().await;
    let mut io = node.dial(&DialHead::default()).await.unwrap();
    setup.server.hub.recheck_nodes(None);
    assert_echoes(&mut io).await;
    setup.nodes.keys.lock().clear();
    setup.server.hub.recheck_nodes(Some("eu"));
    assert_eq!(soon("close", node.conn.closed()).await.code, Some(Code::Revoked));
    assert!(io.read_u8().await.is_err());
    assert_eq!(setup.server.hub.node_count(), 0);
}

async fn newest_session_of_a_node_wins(transport: Transport) {
    let setup = Setup::new(transport);
    let older = setup.raw_node().await;
    let newer = setup.raw_node().await;
    assert_eq!(soon("close", older.conn.closed()).await.code, Some(Code::Superseded));
    assert_echoes(&mut newer.dial(&DialHead::default()).await.unwrap()).await;
    assert_eq!(setup.server.hub.node_count(), 1);
}

async fn error_of_a_node_cannot_forge_a_line(transport: Transport) {
    let setup = Setup::new(transport);
    let node = setup.raw_node().await;
    let respond = async {
        let ((mut send, recv), _guard) = node.conn.accept(0).await.unwrap();
        // Field 2 is the message.
        let mut frame = bytes::BytesMut::new();
        frame::put(Kind::Dialed, b"\x12\x04a\r\nb", &mut frame).unwrap();
        send.write_all(&frame).await.unwrap();
        (send, recv)
    };
    let grant = grant("eu");
    let (outcome, _streams) = tokio::join!(setup.server.hub.dial_from_node(&grant, "10.0.0.1:443"), respond);
    assert_eq!(outcome.unwrap_err(), DialError::Failed("a  b".into()));
}

async fn agents_and_nodes_of_another_format_are_refused(transport: Transport) {
    let setup = Setup::new(transport);
    let agent = setup.fixture.pki.agent("eu").unwrap();
    for (credentials, protocol) in [
        (&agent, Protocol::Control),
        (&agent, Protocol::Store),
        (&setup.node, Protocol::Node),
    ] {
        for format in [0, VERSION + 1] {
            let outcome = setup.greet(credentials, protocol, format).await;
            assert_eq!(outcome.err(), Some(Some(Code::PolicyDenied)), "{protocol:?} {format}");
        }
    }
    assert!(setup.server.hub.sessions().is_empty());
}

async fn agent_tries_the_next_server_and_still_reports_with_many_connections_open(transport: Transport) {
    let mut setup = Setup::new(transport);
    // The preferred server does not serve nodes.
    let starting = setup.fixture.server("s0");
    let servers = [("s0", starting.address), ("s1", setup.server.address)];
    let agent = setup.fixture.agent("eu", &servers, echo());
    agent.connected(4).await;
    let mut open = Vec::new();
    for _ in 0..20 {
        open.push(agent.dialer.dial(DialHead::default()).await.unwrap());
    }
    starting.hub.drain().await;
    agent.dialer.report(Bytes::from_static(b"alive"));
    let (server, _, report) = soon("report", setup.fixture.reports.recv()).await.unwrap();
    assert_eq!((server.as_str(), &report[..]), ("s1", &b"alive"[..]));
    for io in &mut open {
        assert_echoes(io).await;
    }
}

async fn node_leaves_a_silent_server(transport: Transport) {
    let mut setup = Setup::new(transport);
    setup.fixture.settings.suspect_after = Settings::default().suspect_after;
    let preferred = setup.fixture.server("s0");
    preferred.hub.serve_nodes(setup.nodes.clone());
    let relay = Relay::over(transport, preferred.address).await;
    let servers = [("s0", relay.address), ("s1", setup.server.address)];
    let node = setup.fixture.agent_with(setup.node.clone(), &servers, echo());
    node.connected(2).await;
    let mut open = node.dialer.dial(DialHead::default()).await.unwrap();

    relay.cut();

    let mut next = node.dialer.dial(DialHead::default()).await.unwrap();
    assert_echoes(&mut next).await;
    // QUIC's idle timeout would come much later, and has another message.
    let error = soon("the end", open.read_u8()).await.unwrap_err();
    assert!(error.to_string().contains("closed by this end"), "{error}");
}

async fn agent_does_not_dial_through_a_silent_server(transport: Transport) {
    let mut setup = Setup::new(transport);
    setup.fixture.settings.suspect_after = Settings::default().suspect_after;
    let starting = setup.fixture.server("s0");
    let relay = Relay::over(transport, setup.server.address).await;
    let servers = [("s0", starting.address), ("s1", relay.address)];
    let agent = setup.fixture.agent("eu", &servers, echo());
    agent.connected(4).await;

    relay.cut();

    // The error is that of the last server whose response was awaited.
    let error = agent.dialer.dial(DialHead::default()).await.unwrap_err();
    assert_eq!(error, DialError::Unavailable("the server is starting".into()));
}

over_both_transports! {
    node_leaves_a_silent_server,
    agent_does_not_dial_through_a_silent_server,
    each_protocol_accepts_only_its_own_identity_and_key,
    node_cannot_call_the_store_report_or_pose_as_an_agent,
    node_cannot_choose_its_destination,
    connections_of_a_node_are_limited,
    session_and_its_connections_end_with_the_credential,
    newest_session_of_a_node_wins,
    error_of_a_node_cannot_forge_a_line,
    agents_and_nodes_of_another_format_are_refused,
    agent_tries_the_next_server_and_still_reports_with_many_connections_open,
}
