//! Serves the streams that another server relays. Only local sessions are used, so a request takes at most one hop.
//!
//! The other server has authorized the request, and the agent verifies that server's assertion as usual.

use super::{Route, STREAMS_MAX};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::server::{self, Head};
use crate::exchange::writer::FrameWriter;
use crate::frame::{Grammar, Kind};
use crate::hub::{Hub, PRIORITY_INTERACTIVE};
use crate::interface::{NodeGrant, UpgradeOutcome, Upstream, refuse};
use crate::quic::{Conn, QuicRecv, QuicSend};
use crate::{relay, wire};
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use hanse_telemetry::metrics::GaugeGuard;
use std::convert::Infallible;

/// Accepts streams until the connection fails.
pub(super) async fn accept(hub: &Hub, conn: &Conn) -> Result<Infallible, TunnelError> {
    let inner = &hub.inner;
    loop {
        let (streams, guard) = conn.accept(STREAMS_MAX).await?;
        if inner.draining.is_cancelled() {
            server::reject(streams, Code::Draining);
            continue;
        }
        if inner.exchanges.len() >= inner.settings.exchanges_max {
            server::reject(streams, Code::Busy);
            continue;
        }

        let hub = hub.clone();
        let conn = conn.clone();
        let task = inner.exchanges.track_future(async move {
            let _held = (guard, GaugeGuard::new(&hub.inner.peers.served));
            tokio::select! {
                outcome = serve(&hub, conn.peer(), streams) => if let Err(error) = outcome {
                    tracing::debug!(peer = conn.peer(), %error, "a relayed exchange failed");
                },
                // An exchange that is blocked on its agent would not notice.
                _ended = conn.closed() => {}
            }
            Ok(())
        });
        inner.deps.supervisor.spawn(TaskKind::Session, "relayed exchange", task);
    }
}

async fn serve(hub: &Hub, peer: &str, (send, recv): (QuicSend, QuicRecv)) -> Result<(), TunnelError> {
    let clock = &*hub.inner.deps.clock;
    let backlog = recv.backlog();
    let reading = async {
        let mut reader = FrameReader::new(recv, Grammar::Peer, peer, Code::None);
        let (_, bytes) = reader.message(&[Kind::Route]).await?;
        let route: Route = wire::read(Kind::Route, bytes)?;
        if route.is_interactive {
            send.set_stream_priority(PRIORITY_INTERACTIVE);
        }
        let accepted = server::read_head(FrameWriter::new(send, peer), reader).await?;
        Ok::<_, TunnelError>((route.cluster, accepted))
    };
    let (cluster, (head, exchange)) = timeout(clock, hub.inner.settings.handshake_timeout, reading)
        .await
        .map_err(TunnelError::deadline("the head of a relayed request"))??;
    backlog.charge_to(head.holder());

    match head {
        Head::Request(head) if head.upgrade => {
            let upgrade = async {
                let outcome = hub.upgrade_locally(&cluster, head).await;
                outcome.unwrap_or_else(|error| UpgradeOutcome::NotSwitched(refuse(error)))
            };
            exchange.serve_upgrade(clock, upgrade).await
        }
        Head::Request(head) => {
            let request = |body| async move { hub.request_locally(&cluster, head, body).await.unwrap_or_else(refuse) };
            exchange.serve(request).await
        }
        Head::Dial(head) => {
            let connect = async {
                let io = if cluster.is_empty() {
                    let node = NodeGrant {
                        tenant: head.tenant,
                        name: head.node,
                    };
                    hub.dial_from_local_node(&node, &head.address).await?
                } else {
                    hub.dial_local_agent(&cluster, &head).await?
                };
                // The other server ends the connection if the tenant moves.
                let until = Box::pin(std::future::pending());
                Ok(Upstream { io, until })
            };
            let (writer, reader) = exchange.into_parts();
            relay::serve(writer, reader, clock, connect).await
        }
        Head::Store(_) => Err(TunnelError::malformed("stream", "store calls are not relayed")),
    }
}
