//! Lifecycle of one agent connection at the server.

use super::renewal::AgentCertificate;
use super::session::Session;
use super::{Inner, PRIORITY_CONTROL, RELAY_INITIAL_STREAMS, REPLICAS_MAX, nodes};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::server::{self, Head};
use crate::exchange::writer::FrameWriter;
use crate::frame::{self, Grammar, Kind};
use crate::identity::Protocol;
use crate::interface::SessionInfo;
use crate::quic::{CloseReason, Conn, QuicRecv, QuicSend, StreamGuard};
use crate::wire::{self, Drain, Hello, Regional, Welcome};
use bytes::Bytes;
use futures::future::BoxFuture;
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

type ControlStream = (FrameWriter<QuicSend>, FrameReader<QuicRecv>);

/// Performs the hello exchange, and serves the agent until the connection ends.
pub(super) async fn run(hub: &Arc<Inner>, conn: Conn, protocol: Protocol, cluster: String) -> Result<(), TunnelError> {
    let clock = &*hub.deps.clock;
    let key = conn.peer_key().unwrap_or_default();
    let certificate = admit(hub, &conn, &cluster, &key).await?;

    let greeted = timeout(clock, hub.settings.handshake_timeout, exchange_hello(hub, &conn)).await;
    let (hello, control) = match greeted.map_err(TunnelError::deadline("an agent's greeting")) {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(error)) | Err(error) => {
            conn.close(error.code(), &error.to_string());
            return Err(error);
        }
    };

    let info = SessionInfo {
        cluster,
        connected_at: hub.deps.clock.wall(),
        remote: conn.remote(),
        version: hello.version,
        boot_id: hello.boot_id,
    };
    let id = hub.next_session.fetch_add(1, Ordering::Relaxed);
    let session = Arc::new(Session::new(id, protocol, hello.replica, conn, info, key, certificate));
    hub.register(&session)?;

    tracing::info!(
        cluster = session.info.cluster,
        replica = session.replica,
        protocol = protocol.name(),
        transport = session.conn.transport().name(),
        remote = %session.info.remote,
        "agent connected"
    );

    let ended = serve(hub, &session, control).await;
    hub.unregister(&session, &ended);
    tracing::info!(
        cluster = session.info.cluster,
        replica = session.replica,
        protocol = protocol.name(),
        reason = ended.message,
        "agent disconnected"
    );
    Ok(())
}

/// Checks the agent's key and the expiry of its certificate. Closes the connection if either is rejected.
async fn admit(hub: &Inner, conn: &Conn, cluster: &str, key: &str) -> Result<AgentCertificate, TunnelError> {
    hub.check_unblocked(cluster, conn)?;
    if !hub.accepts_key(cluster, key) {
        let is_listed = hub.agent_keys.read().contains_key(cluster);
        if is_listed || hub.events.has_no_agent(cluster).await {
            return Err(reject_revoked(conn, cluster));
        }
        conn.close(Code::Busy, "this server does not know the agent's key yet");
        return Err(TunnelError::Busy {
            peer: format!("server {}", hub.name),
        });
    }

    let certificate = AgentCertificate::of(conn)?;
    let expired_for = hub.deps.clock.wall().since(certificate.expires());
    if let Some(authority) = &hub.authority
        && expired_for > authority.grace
    {
        conn.close(Code::Revoked, "the certificate expired too long ago to be renewed");
        return Err(TunnelError::Identity {
            reason: format!(
                "the certificate of the agent of cluster {cluster} expired at {}",
                certificate.expires()
            ),
        });
    }
    Ok(certificate)
}

/// Waits for the agent's next certificate. Never returns if this session is not the one to deliver it.
async fn next_certificate(hub: &Inner, session: &Session) -> String {
    let is_control = session.protocol == Protocol::Control;
    if is_control && let Some(authority) = &hub.authority {
        match session.certificate.next(authority, &*hub.deps.clock).await {
            Ok(renewed) => return renewed,
            Err(error) => {
                tracing::error!(cluster = session.info.cluster, %error, "cannot renew an agent's certificate")
            }
        }
    }
    std::future::pending().await
}

/// Closes the connection of an agent whose key is no longer accepted.
fn reject_revoked(conn: &Conn, cluster: &str) -> TunnelError {
    conn.close(
        Code::Revoked,
        "this agent was revoked, or another one of its cluster enrolled since",
    );
    TunnelError::Identity {
        reason: format!("the agent of cluster {cluster} presented a key that is no longer accepted"),
    }
}

async fn exchange_hello(hub: &Inner, conn: &Conn) -> Result<(Hello, ControlStream), TunnelError> {
    let ((send, recv), guard) = conn.accept(0).await?;
    // The control stream does not count towards stream usage.
    drop(guard);
    send.set_stream_priority(PRIORITY_CONTROL);
    let mut reader = FrameReader::new(recv, Grammar::AgentHello, conn.peer(), Code::None);
    let mut writer = FrameWriter::new(send, conn.peer());

    let (_, bytes) = reader.message(&[Kind::Hello]).await?;
    let hello: Hello = wire::read(Kind::Hello, bytes)?;
    wire::check_format(conn.peer(), hello.format)?;
    wire::check_name(Kind::Hello, "the replica's name", &hello.replica)?;

    let welcome = Welcome {
        version: hub.version.clone(),
        format: hanse_base::format::VERSION,
    };
    wire::put(Kind::Welcome, &welcome, writer.buffer())?;
    writer.flush().await?;
    Ok((hello, (writer, reader)))
}

impl Inner {
    /// Queues an intent for every replica. Returns false if the agent has no session.
    pub(super) fn queue_intent(&self, cluster: &str, group: Option<u32>, intent: &Bytes) -> bool {
        let sessions = self.sessions.read();
        let Some(agent) = sessions.get(cluster) else {
            return false;
        };
        if self.draining.is_cancelled() {
            return false;
        }

        let mut is_connected = false;
        for session in agent.of(Protocol::Control) {
            session.intents.lock().insert(group, intent.clone());
            session.has_intents.notify_one();
            is_connected = true;
        }
        is_connected
    }

    /// Registers `session` as its replica's current one, and closes any older session. An agent that is a single
    /// process takes part in no election, so it and replicas replace each other.
    fn register(&self, session: &Arc<Session>) -> Result<(), TunnelError> {
        let mut sessions = self.sessions.write();
        // The agent may have been blocked or revoked during the hello exchange.
        self.check_unblocked(&session.info.cluster, &session.conn)?;
        if !self.accepts_key(&session.info.cluster, &session.key) {
            return Err(reject_revoked(&session.conn, &session.info.cluster));
        }

        let reject = |reason: &str| {
            session.conn.close(Code::Busy, reason);
            TunnelError::Busy {
                peer: format!("server {}", self.name),
            }
        };
        if !sessions.contains_key(&session.info.cluster) && sessions.len() >= self.settings.sessions_max {
            return Err(reject("this server has reached its limit of agents"));
        }

        let slots = sessions.entry(session.info.cluster.clone()).or_default();
        let replaced = slots.remove(|older| {
            older.protocol == session.protocol
                && (older.replica == session.replica || older.replica.is_empty() || session.replica.is_empty())
        });
        if slots.of(session.protocol).count() >= REPLICAS_MAX {
            return Err(reject(&format!("an agent can have at most {REPLICAS_MAX} replicas")));
        }
        slots.all.push(Arc::clone(session));

        for older in replaced.iter().filter(|older| !older.conn.is_closed()) {
            if older.info.boot_id != session.info.boot_id {
                let last_superseded = slots.superseded_boot_id.replace(older.info.boot_id.clone());
                if last_superseded.as_ref() == Some(&session.info.boot_id) {
                    tracing::error!(
                        cluster = session.info.cluster,
                        "two agents are using this cluster's certificate and displacing each other; stop one of them"
                    );
                }
            }
            older
                .conn
                .close(Code::Superseded, "a newer session of this agent took over");
        }

        drop(sessions);

        if session.protocol == Protocol::Store {
            session.conn.set_stream_limit(self.settings.store_streams);
        } else {
            session.conn.set_stream_limit(RELAY_INITIAL_STREAMS);
            self.changes.send_modify(|n| *n += 1);
        }
        Ok(())
    }

    /// Returns true if the agent of `cluster` has three times as many streams as are left, so the largest agent is
    /// rejected first and cannot lock out the others.
    fn is_full_for(&self, cluster: &str) -> bool {
        let sessions = self.sessions.read();
        let own = sessions.get(cluster).into_iter().flat_map(|slots| &slots.all);
        let held: usize = own.map(|session| session.conn.streams_in_use() as usize).sum();
        self.exchanges.len() + held / 3 >= self.settings.exchanges_max
    }

    fn unregister(&self, session: &Arc<Session>, ended: &CloseReason) {
        let mut sessions = self.sessions.write();
        let Some(slots) = sessions.get_mut(&session.info.cluster) else {
            return;
        };
        if slots.remove(|current| current.id == session.id).is_empty() {
            return;
        }

        if ended.unresponsive
            && let Some(control) = slots.sibling(session, Protocol::Control)
        {
            // The network path or the agent is dead. Probe the control connection now, so that users' requests do not
            // have to discover it.
            control.probe.notify_one();
        }

        if slots.all.is_empty() && slots.superseded_boot_id.is_none() {
            sessions.remove(&session.info.cluster);
        }
        drop(sessions);

        if session.protocol == Protocol::Control {
            self.changes.send_modify(|n| *n += 1);
        }
    }
}

async fn serve(hub: &Arc<Inner>, session: &Arc<Session>, (writer, reader): ControlStream) -> CloseReason {
    if session.protocol == Protocol::Control {
        session.conn.limit_backlogs(&hub.backlogs);
    }

    let is_watched = session.protocol == Protocol::Store && !session.replica.is_empty();
    let work = async {
        let outcome = tokio::select! {
            outcome = write_control(hub, session, writer) => outcome,
            outcome = read_control(hub, session, reader) => outcome,
            () = hub.watch_replica(session), if is_watched => Ok(()),
            outcome = accept(hub, session) => outcome,
        };
        if let Err(error) = outcome {
            session.conn.close(error.code(), &error.to_string());
        } else {
            session.conn.close(Code::None, "session closed");
        }
        // Report the connection's close reason, not the error that a stream saw.
        std::future::pending::<()>().await;
    };

    tokio::select! {
        biased;
        ended = session.conn.closed() => ended,
        () = work => CloseReason { code: None, unresponsive: false, message: String::new() },
    }
}

/// Writes the control stream.
async fn write_control(hub: &Inner, session: &Session, mut writer: FrameWriter<QuicSend>) -> Result<(), TunnelError> {
    let mut members = hub.members.subscribe();
    // They may have been set before this task subscribed.
    members.mark_changed();
    let wants_members = session.protocol == Protocol::Control;

    let mut drain_sent = false;
    let mut probe_timer = None;
    let mut received_at_probe = 0;
    loop {
        tokio::select! {
            () = session.has_intents.notified() => {
                let intents = std::mem::take(&mut *session.intents.lock());
                for (group, content) in intents {
                    let put = match group {
                        Some(group) => wire::put(Kind::RegionalIntent, &Regional { group, content }, writer.buffer()),
                        None => frame::put(Kind::Intent, &content, writer.buffer()),
                    };
                    if let Err(error) = put {
                        tracing::error!(cluster = session.info.cluster, %error, "an intent cannot be sent");
                    }
                }
            }
            changed = members.changed(), if wants_members => {
                if changed.is_err() {
                    return Ok(());
                }
                let members = members.borrow_and_update().clone();
                if let Some(members) = members
                    && let Err(error) = frame::put(Kind::Members, &members, writer.buffer())
                {
                    tracing::error!(cluster = session.info.cluster, %error, "the list of servers cannot be sent");
                }
            }
            () = session.ack.notified(), if !session.replica.is_empty() => {
                wire::put(Kind::ReplicaAck, &hub.replica_ack(session), writer.buffer())?;
            }
            renewed = next_certificate(hub, session) => {
                frame::put(Kind::Certificate, renewed.as_bytes(), writer.buffer())?;
            }
            () = hub.draining.cancelled(), if !drain_sent => {
                drain_sent = true;
                wire::put(Kind::Drain, &Drain::after(hub.settings.drain_grace), writer.buffer())?;
            }
            () = session.probe.notified(), if probe_timer.is_none() => {
                frame::put(Kind::Ping, &[], writer.buffer())?;
                received_at_probe = session.conn.received();
                probe_timer = Some(hub.deps.clock.sleep(hub.settings.liveness_timeout));
            }
            () = expired(&mut probe_timer) => {
                probe_timer = None;
                if session.conn.received() == received_at_probe {
                    session.conn.close(Code::Unresponsive, "liveness check failed");
                }
            }
        }
        writer.flush().await?;
    }
}

/// Waits for the timer, or forever if there is none.
async fn expired(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(timer) => timer.await,
        None => std::future::pending().await,
    }
}

/// Reads the control stream. The agent sends only pings, the generation of its CA bundle and its replica's state.
async fn read_control(hub: &Inner, session: &Session, mut reader: FrameReader<QuicRecv>) -> Result<(), TunnelError> {
    loop {
        match reader.next().await? {
            Some(frame::Item::Message(Kind::Ping, _)) => {}
            Some(frame::Item::Message(Kind::CaGeneration, bytes)) => session.certificate.record_ca_generation(bytes)?,
            Some(frame::Item::Message(Kind::ReplicaState, bytes)) => {
                hub.set_replica_state(session, wire::read(Kind::ReplicaState, bytes)?);
                // A flood of these messages must not keep other tasks from running.
                tokio::task::yield_now().await;
            }
            Some(_) => return Err(TunnelError::malformed("control stream", "an unexpected message")),
            None => return Ok(()),
        }
    }
}

/// Accepts the streams that the agent opens: reports, relayed connections or store calls. The stream limit bounds their
/// concurrency.
async fn accept(hub: &Arc<Inner>, session: &Arc<Session>) -> Result<(), TunnelError> {
    let stream_limit = if session.protocol == Protocol::Store {
        hub.settings.store_streams_max
    } else {
        hub.settings.streams_max
    };
    loop {
        let (streams, guard) = session.conn.accept(stream_limit).await?;
        if hub.draining.is_cancelled() {
            server::reject(streams, Code::Draining);
            continue;
        }
        if hub.is_full_for(&session.info.cluster) {
            server::reject(streams, Code::Busy);
            continue;
        }

        let hub = Arc::clone(hub);
        let session = Arc::clone(session);
        let tracker = hub.exchanges.clone();
        let supervisor = hub.deps.supervisor.clone();
        let task = async move {
            let outcome = match session.protocol {
                Protocol::Store => Box::pin(store_call(&hub, &session, streams, guard)).await,
                Protocol::Control | Protocol::Enrol | Protocol::Node => {
                    report_or_dial(&hub, &session, streams, guard).await
                }
            };
            if let Err(error) = outcome {
                tracing::debug!(cluster = session.info.cluster, %error, "an exchange with an agent failed");
            }
            Ok(())
        };
        supervisor.spawn(TaskKind::Session, "tunnel exchange", tracker.track_future(task));
    }
}

/// Serves one store call.
async fn store_call(
    hub: &Inner,
    session: &Session,
    streams: (QuicSend, QuicRecv),
    _guard: StreamGuard,
) -> Result<(), TunnelError> {
    let accepting = server::accept(streams, session.conn.peer());
    let (head, exchange) = timeout(&*hub.deps.clock, hub.settings.handshake_timeout, accepting)
        .await
        .map_err(TunnelError::deadline("the head of a store call"))??;
    match head {
        Head::Store(head) => {
            exchange
                .serve(|body| hub.events.store_call(&session.info.cluster, head, body))
                .await
        }
        Head::Request(_) | Head::Dial(_) => Err(TunnelError::malformed(
            "stream",
            "expected a store call, but got a request",
        )),
    }
}

async fn report_or_dial(
    hub: &Arc<Inner>,
    session: &Session,
    (send, recv): (QuicSend, QuicRecv),
    _guard: StreamGuard,
) -> Result<(), TunnelError> {
    let peer = session.conn.peer();
    let backlog = recv.backlog();
    let mut reader = FrameReader::new(recv, Grammar::Report, peer, Code::None);
    let mut writer = FrameWriter::new(send, peer);

    let peeking = timeout(
        &*hub.deps.clock,
        hub.settings.handshake_timeout,
        reader.begins_with(Kind::Dial),
    );
    if peeking.await.map_err(TunnelError::deadline("a report"))?? {
        return nodes::serve_agent_dial(hub, &session.info.cluster, writer, reader, backlog).await;
    }

    let is_regional = reader.begins_with(Kind::RegionalReport).await?;
    let permits = if is_regional {
        &session.regional_reports
    } else {
        &session.reports
    };
    let Ok(_permit) = permits.try_acquire() else {
        writer.reset(Code::Busy);
        return Err(TunnelError::Busy {
            peer: format!("server {}", hub.name),
        });
    };

    let reading = timeout(
        &*hub.deps.clock,
        hub.settings.handshake_timeout,
        reader.message(&[Kind::Report, Kind::RegionalReport]),
    );
    let (_, report) = reading.await.map_err(TunnelError::deadline("a report"))??;
    if !hub.may_report(session) {
        // A new leader's first report can overtake its term. It sends the report again.
        writer.reset(Code::PolicyDenied);
        return Ok(());
    }

    if is_regional {
        let Regional { group, content } = wire::read(Kind::RegionalReport, report)?;
        if !hub.events.regional_report(&session.info.cluster, group, content).await {
            writer.reset(Code::Busy);
            return Ok(());
        }
    } else {
        hub.events.report(&session.info.cluster, report).await;
    }

    frame::put(Kind::Ack, &[], writer.buffer())?;
    writer.finish().await
}
