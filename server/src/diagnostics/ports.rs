//! Tests whether a server's ports can be reached.

use hanse_api::fleet::diagnostics::facts::Port;
use hanse_base::clock::{Clock, timeout};
use std::io;
use std::time::Duration;
use tokio::net::{TcpStream, UdpSocket, lookup_host};

/// Time limit for one port, including the DNS lookup.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a datagram is sent again.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// A QUIC long header with a reserved version and two connection IDs. A server responds with a Version Negotiation
/// packet, and keeps no state (RFC 9000, sections 6 and 15).
const QUIC_PROBE: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08hanse-dr\x08hanse-dr";
/// Size below which a QUIC server may ignore a datagram.
const MIN_DATAGRAM_BYTES: usize = 1200;

/// Opens a TCP connection to `address`.
pub async fn tcp(address: &str, clock: &dyn Clock) -> Port {
    finish(address, clock, async { TcpStream::connect(address).await.map(drop) }).await
}

/// Waits for a response from a QUIC server at any IP address of `address`.
pub async fn quic(address: &str, clock: &dyn Clock) -> Port {
    let exchange = |remote: std::net::SocketAddr| async move {
        let socket = UdpSocket::bind(if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        socket.connect(remote).await?;
        let mut datagram = QUIC_PROBE.to_vec();
        datagram.resize(MIN_DATAGRAM_BYTES, 0);
        loop {
            socket.send(&datagram).await?;
            if let Ok(received) = timeout(clock, RESEND_INTERVAL, socket.recv(&mut [0; 1])).await {
                return received;
            }
        }
    };
    let any = async {
        let exchanges: Vec<_> = lookup_host(address).await?.map(exchange).map(Box::pin).collect();
        if exchanges.is_empty() {
            return Err(io::Error::other("the name has no address"));
        }
        futures::future::select_ok(exchanges).await.map(drop)
    };
    finish(address, clock, any).await
}

async fn finish(address: &str, clock: &dyn Clock, attempt: impl Future<Output = io::Result<()>>) -> Port {
    let outcome = timeout(clock, TIMEOUT, attempt).await;
    let outcome = outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    Port {
        address: address.to_owned(),
        error: outcome.err().map(|error| error.to_string()),
    }
}
