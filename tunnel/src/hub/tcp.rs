//! Tunnel connections that arrive over TCP on the gateway's port.
//!
//! TLS authenticates only the server. The client authenticates in the QUIC handshake inside, exactly as over UDP. A TCP
//! connection stays open only while a QUIC connection that the hub has accepted is using it.

use super::{Hub, Inner};
use crate::identity::Protocol;
use crate::interface::{TcpHandshake, Transport};
use crate::quic::Conn;
use hanse_base::clock::timeout;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Number of times per handshake timeout that a QUIC connection marks its TCP connection as used.
const MARKS_PER_TIMEOUT: u32 = 5;

impl Hub {
    /// Returns the current transport of each connected agent, by cluster. Its oldest session counts.
    pub fn agent_transports(&self) -> BTreeMap<String, Transport> {
        self.inner
            .by_cluster(|agent| Some(agent.of(Protocol::Control).next()?.conn.transport()))
    }
}

impl Inner {
    /// Implements [`crate::AgentHub::accept_tcp`].
    pub(super) async fn accept_tcp(self: &Arc<Self>, handshake: TcpHandshake, client: IpAddr) -> io::Result<()> {
        let clock = &*self.deps.clock;
        let limit = self.settings.handshake_timeout;
        let accepting = handshake.into_stream(Arc::clone(&self.listener.tcp_tls));
        let stream = timeout(clock, limit, accepting).await.map_err(io::Error::other)??;

        let (tcp, _) = stream.get_ref();
        let remote = SocketAddr::new(client, tcp.peer_addr()?.port());
        let peer = self.listener.socket.new_peer(remote, tcp.local_addr()?.ip());
        let closed = peer.stream.closed.clone();
        let closes = closed.clone().drop_guard();
        // It is cancelled when the client has been accepted, or the connection has ended.
        let decided = closed.child_token();

        let hub = Arc::clone(self);
        let accepted = decided.clone();
        self.deps
            .supervisor
            .spawn(TaskKind::Session, "tunnel over TCP", async move {
                let close_when_unused = closed.run_until_cancelled(async {
                    while timeout(&*hub.deps.clock, limit, peer.used.notified()).await.is_ok() {
                        peer.stream.set_authenticated();
                        accepted.cancel();
                    }
                    closed.cancel();
                });
                tokio::join!(hub.listener.socket.serve(&peer, stream), close_when_unused);
                Ok(())
            });

        // The gateway stops before the hub does, and must neither wait for this connection nor close it.
        let stopping = self.deps.supervisor.shutdown_token().phase(Phase::Refuse);
        stopping.run_until_cancelled(decided.cancelled()).await;
        closes.disarm();
        Ok(())
    }

    /// Keeps the TCP connection open that `conn` uses at the time. A rejected connection ends before the first mark.
    pub(super) async fn keep_tcp_open(&self, conn: &Conn) -> Infallible {
        loop {
            self.deps
                .clock
                .sleep(self.settings.handshake_timeout / MARKS_PER_TIMEOUT)
                .await;
            self.listener.mark_used(conn);
        }
    }
}
