//! Lifecycle of one connection from the agent to one server.

use super::link::Link;
use super::{Inner, transport, watchdog};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::server::{self, Head};
use crate::exchange::writer::FrameWriter;
use crate::frame::{self, Grammar, Item, Kind};
use crate::hub::PRIORITY_CONTROL;
use crate::identity::Protocol;
use crate::interface::UpgradeOutcome;
use crate::quic::{Conn, QuicRecv, QuicSend, StreamGuard, VerifiedPath};
use crate::relay;
use crate::wire::{self, CaGeneration, Drain, Hello, Regional, ReplicaAck, Welcome};
use bytes::Bytes;
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Reason for the end of a connection.
pub(super) struct LinkEnd {
    /// Human-readable description.
    pub(super) message: String,
    /// Delay that the server requested before a reconnect.
    pub(super) reconnect_delay: Duration,
    /// True if another agent with the same identity took over.
    pub(super) superseded: bool,
    /// True if the agent was revoked.
    pub(super) revoked: bool,
}

/// The control stream.
pub(super) type ControlStream = (FrameWriter<QuicSend>, FrameReader<QuicRecv>);

/// Connects to a server, over the `offered` path if there is one, and performs the hello exchange.
pub(super) async fn connect(
    dialer: &Inner,
    server: &str,
    protocol: Protocol,
    offered: Option<VerifiedPath>,
) -> Result<(Arc<Link>, ControlStream), TunnelError> {
    let conn = match offered {
        Some(path) => transport::open_over(dialer, path, protocol).await?,
        None => tokio::select! {
            opened = transport::open(dialer, server, protocol) => opened?,
            path = dialer.waiters.wait(server, protocol) => transport::open_over(dialer, path, protocol).await?,
        },
    };

    let greeted = async {
        check_server_key(dialer, server, &conn)?;
        match exchange_hello(dialer, &conn).await {
            Ok((welcome, control)) => Ok((conn, welcome, control)),
            Err(_) if closed_with(&conn, Code::Revoked) => Err(TunnelError::Revoked {
                peer: conn.peer().to_owned(),
            }),
            Err(error) => Err(error),
        }
    };
    let (conn, welcome, control) = timeout(&*dialer.deps.clock, dialer.settings.dial_timeout, greeted)
        .await
        .map_err(TunnelError::deadline("the server's greeting"))??;

    let link = Link {
        id: dialer.next_link.fetch_add(1, Ordering::Relaxed),
        server: server.to_owned(),
        key: conn.peer_key().unwrap_or_default(),
        protocol,
        conn,
        suspect: AtomicBool::new(false),
        check_path: AtomicBool::new(false),
        draining: AtomicBool::new(false),
        reconnect_delay_millis: AtomicU32::new(0),
        stores: Default::default(),
        connected_at: dialer.deps.clock.wall(),
        version: welcome.version,
        acknowledges_state: !dialer.replica.is_empty() && protocol == Protocol::Control,
        knows_of_drain: AtomicBool::new(false),
        probe: Notify::new(),
        keep_alive: Notify::new(),
    };
    Ok((Arc::new(link), control))
}

fn closed_with(conn: &Conn, code: Code) -> bool {
    conn.close_reason().is_some_and(|ended| ended.code == Some(code))
}

/// Closes the connection if the server's key was revoked or is not the one that the agent knows for its name.
fn check_server_key(dialer: &Inner, server: &str, conn: &Conn) -> Result<(), TunnelError> {
    let key = conn.peer_key().unwrap_or_default();
    let servers = dialer.servers.read();
    let problem = if servers.revoked_keys.contains(&key) {
        "was permanently removed"
    } else if servers.has_other_key(server, &key) {
        "does not have the key that is registered for its name; if every server has a new key, stop the agent and \
         delete servers.json in its data_dir"
    } else {
        return Ok(());
    };
    conn.close(Code::PolicyDenied, "this key is not accepted");
    let reason = format!("server {server} {problem}");
    Err(TunnelError::Identity { reason })
}

async fn exchange_hello(dialer: &Inner, conn: &Conn) -> Result<(Welcome, ControlStream), TunnelError> {
    let (send, recv) = conn.open(PRIORITY_CONTROL).await?;
    let mut writer = FrameWriter::new(send, conn.peer());
    let mut reader = FrameReader::new(recv, Grammar::Control, conn.peer(), Code::None);

    let hello = Hello {
        version: dialer.version.clone(),
        boot_id: dialer.boot_id.clone(),
        format: hanse_base::format::VERSION,
        replica: dialer.replica.clone(),
    };
    wire::put(Kind::Hello, &hello, writer.buffer())?;
    writer.flush().await?;

    let (_, bytes) = reader.message(&[Kind::Welcome]).await?;
    let welcome: Welcome = wire::read(Kind::Welcome, bytes)?;
    wire::check_format(conn.peer(), welcome.format)?;
    Ok((welcome, (writer, reader)))
}

/// Serves the connection until it ends, or until `removed` is cancelled.
pub(super) async fn serve(
    dialer: &Arc<Inner>,
    link: &Arc<Link>,
    (writer, reader): ControlStream,
    removed: &CancellationToken,
) -> LinkEnd {
    let work = async {
        let outcome = tokio::select! {
            outcome = read_control(dialer, link, reader) => outcome,
            outcome = accept(dialer, link) => outcome,
            outcome = write_control(dialer, link, writer) => outcome,
            never = transport::maintain(dialer, link) => match never {},
            () = run_watchdog(dialer, link) => Ok(()),
            () = drain_when_removed(dialer, link, removed) => Ok(()),
        };

        match outcome {
            Ok(()) => link.conn.close(Code::None, "session closed"),
            Err(error) => link.conn.close(error.code(), &error.to_string()),
        }
        // Report the connection's close reason, not the error that a stream saw.
        std::future::pending::<()>().await;
    };

    let ended = tokio::select! {
        biased;
        ended = link.conn.closed() => Some(ended),
        () = work => None,
    };

    let is_dead = ended.as_ref().is_some_and(|ended| ended.unresponsive) || link.is_suspect();
    if is_dead && link.protocol == Protocol::Store {
        // The control connection has rare keep-alives, and would notice much later.
        for control in dialer.links_of(Protocol::Control) {
            if control.server == link.server {
                control.probe.notify_one();
            }
        }
    }

    let code = ended.as_ref().and_then(|ended| ended.code);
    let message = if link.is_suspect() {
        "the peer stopped responding".into()
    } else {
        ended.map_or(String::new(), |ended| ended.message)
    };
    LinkEnd {
        message,
        reconnect_delay: Duration::from_millis(link.reconnect_delay_millis.load(Ordering::Relaxed).into()),
        superseded: code == Some(Code::Superseded),
        revoked: code == Some(Code::Revoked),
    }
}

/// Waits until the server is removed, then stops sending it new calls and gives those in flight time to finish.
async fn drain_when_removed(dialer: &Inner, link: &Link, removed: &CancellationToken) {
    removed.cancelled().await;
    link.draining.store(true, Ordering::Relaxed);
    dialer.notify_changed();
    dialer.deps.clock.sleep(dialer.settings.drain_grace).await;
}

async fn run_watchdog(dialer: &Inner, link: &Link) {
    match link.protocol {
        Protocol::Store => watchdog::watch(dialer, link).await,
        Protocol::Node => {
            link.conn.limit_backlogs(&dialer.backlogs);
            watchdog::watch(dialer, link).await;
        }
        Protocol::Control => {
            link.conn.limit_backlogs(&dialer.backlogs);
            std::future::pending().await
        }
        Protocol::Enrol => std::future::pending().await,
    }
}

/// Reads the control stream.
async fn read_control(dialer: &Inner, link: &Link, mut reader: FrameReader<QuicRecv>) -> Result<(), TunnelError> {
    loop {
        let item = reader.next().await?;
        // A removed server may finish the calls in flight, but can no longer instruct the agent.
        let is_current = dialer.servers.read().is_current(link);
        match item {
            Some(_) if !is_current => {}
            Some(Item::Message(Kind::Certificate, pem)) if link.protocol != Protocol::Store => {
                dialer.certificates.send_replace(pem);
            }
            Some(Item::Message(Kind::Intent, intent)) if link.protocol == Protocol::Control => {
                dialer.events.intent(&link.server, intent);
            }
            Some(Item::Message(Kind::RegionalIntent, bytes)) if link.protocol == Protocol::Control => {
                let Regional { group, content } = wire::read(Kind::RegionalIntent, bytes)?;
                dialer.events.intent(&format!("{}/{group}", link.server), content);
            }
            Some(Item::Message(Kind::Members, members)) if link.protocol != Protocol::Store => {
                dialer.events.members(&link.server, members);
            }
            Some(Item::Message(Kind::Drain, bytes)) => record_drain(dialer, link, &wire::read(Kind::Drain, bytes)?),
            Some(Item::Message(Kind::ReplicaAck, bytes)) if link.acknowledges_state => {
                let ack: ReplicaAck = wire::read(Kind::ReplicaAck, bytes)?;
                link.knows_of_drain.store(ack.is_draining, Ordering::Relaxed);
                dialer.highest_term.fetch_max(ack.highest_term, Ordering::Relaxed);
                dialer.notify_changed();
            }
            Some(Item::Message(Kind::Ping, _)) => {}
            Some(_) => return Err(TunnelError::malformed("control stream", "an unexpected message")),
            None => return Ok(()),
        }
    }
}

/// Marks `link` as draining, and keeps the delay that its server requests before a reconnect.
fn record_drain(dialer: &Inner, link: &Link, drain: &Drain) {
    let (_, max_backoff) = dialer.settings.backoff;
    let max_delay = u32::try_from(max_backoff.as_millis()).unwrap_or(u32::MAX);
    let delay = drain.reconnect_after_millis.min(max_delay);
    link.reconnect_delay_millis.store(delay, Ordering::Relaxed);
    link.draining.store(true, Ordering::Relaxed);

    tracing::info!(
        server = link.server,
        close_in_millis = drain.close_in_millis,
        "the server is draining"
    );
    dialer.notify_changed();
}

/// Reports the generation of the CA bundle and the agent's state, and sends keep-alives. Also probes the server on
/// demand: sends a ping, and closes the connection if nothing is received in time.
async fn write_control(dialer: &Inner, link: &Link, mut writer: FrameWriter<QuicSend>) -> Result<(), TunnelError> {
    let mut trusted = dialer.trusted.subscribe();
    let mut states = dialer.state.subscribe();
    trusted.mark_changed();
    states.mark_changed();

    loop {
        tokio::select! {
            () = link.probe.notified() => {}
            () = link.keep_alive.notified() => {
                frame::put(Kind::Ping, &[], writer.buffer())?;
                writer.flush().await?;
                continue;
            }
            Ok(()) = states.changed(), if link.protocol == Protocol::Control => {
                let state = *states.borrow_and_update();
                wire::put(Kind::ReplicaState, &state, writer.buffer())?;
                writer.flush().await?;
                continue;
            }
            Ok(()) = trusted.changed(), if link.protocol != Protocol::Store => {
                let generation = trusted.borrow_and_update().generation;
                wire::put(Kind::CaGeneration, &CaGeneration { generation }, writer.buffer())?;
                writer.flush().await?;
                continue;
            }
        }

        frame::put(Kind::Ping, &[], writer.buffer())?;
        writer.flush().await?;

        let before = link.conn.received();
        dialer.deps.clock.sleep(dialer.settings.liveness_timeout).await;
        if link.conn.received() == before {
            link.suspect.store(true, Ordering::Relaxed);
            link.conn.close(Code::Unresponsive, "liveness check failed");
        }
    }
}

/// Accepts the requests that the server forwards. The stream limit bounds their concurrency.
async fn accept(dialer: &Arc<Inner>, link: &Arc<Link>) -> Result<(), TunnelError> {
    loop {
        let (streams, guard) = link.conn.accept(dialer.settings.streams_max).await?;
        if !dialer.servers.read().is_current(link) {
            server::reject(streams, Code::Draining);
            continue;
        }

        let dialer = Arc::clone(dialer);
        let link = Arc::clone(link);
        let supervisor = dialer.deps.supervisor.clone();
        let in_flight = dialer.exchanges.token();
        supervisor.spawn(TaskKind::Session, "tunnel exchange", async move {
            let _in_flight = in_flight;
            if let Err(error) = serve_request(&dialer, &link, streams, guard).await {
                tracing::debug!(server = link.server, %error, "an exchange with a server failed");
            }
            Ok(())
        });
    }
}

async fn serve_request(
    dialer: &Inner,
    link: &Link,
    (send, recv): (QuicSend, QuicRecv),
    _guard: StreamGuard,
) -> Result<(), TunnelError> {
    let clock = &*dialer.deps.clock;
    let backlog = recv.backlog();
    let accepting = server::accept((send, recv), link.conn.peer());
    let (head, exchange) = timeout(clock, dialer.settings.handshake_timeout, accepting)
        .await
        .map_err(TunnelError::deadline("the head of a request"))??;
    backlog.charge_to(head.holder());

    match head {
        Head::Request(head) if head.upgrade => {
            let handler: futures::future::BoxFuture<'_, UpgradeOutcome> = dialer.events.upgrade(&link.server, head);
            exchange.serve_upgrade(clock, handler).await
        }
        Head::Request(head) => {
            exchange
                .serve(|body| dialer.events.request(&link.server, head, body))
                .await
        }
        Head::Dial(head) => {
            let (writer, reader) = exchange.into_parts();
            relay::serve(writer, reader, clock, dialer.events.dial(head)).await
        }
        Head::Store(_) => Err(TunnelError::malformed(
            "stream",
            "expected a request, but got a store call",
        )),
    }
}

/// Sends a report and waits for its acknowledgement.
pub(super) async fn send_report(
    dialer: &Inner,
    link: &Link,
    group: Option<u32>,
    content: Bytes,
) -> Result<(), TunnelError> {
    let exchange = async {
        let (send, recv) = link.conn.open(0).await?;
        let mut writer = FrameWriter::new(send, link.conn.peer());
        let mut reader = FrameReader::new(recv, Grammar::Report, link.conn.peer(), Code::None);
        match group {
            Some(group) => wire::put(Kind::RegionalReport, &Regional { group, content }, writer.buffer())?,
            None => frame::put(Kind::Report, &content, writer.buffer())?,
        }
        writer.finish().await?;
        reader.message(&[Kind::Ack]).await.map(|_ack| ())
    };

    timeout(&*dialer.deps.clock, dialer.settings.liveness_timeout, exchange)
        .await
        .map_err(TunnelError::deadline("a report's acknowledgement"))?
}
