//! TCP proxy: accepts connections and copies bytes in both directions.

use super::backends::{Backend, Backends, Health};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::{Supervisor, TaskKind};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::sync::Semaphore;

/// Maximum number of concurrent connections. Further ones wait in the listen backlog.
const MAX_CONNECTIONS: usize = 4096;
/// Timeout for connecting to one gateway. It is short because the gateways are local.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of the copy buffer for each direction.
const BUFFER_SIZE: usize = 16 * 1024;
/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Settings for the connections to the gateways. See [`super::config::LoadBalancerConfig`].
#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) proxy_protocol: bool,
    pub(super) source_address: Option<IpAddr>,
}

pub(super) async fn accept(
    listener: TcpListener,
    backends: Backends,
    options: Options,
    supervisor: Supervisor,
    clock: SharedClock,
) -> Result<(), BoxError> {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let shutdown = supervisor.shutdown_token();

    loop {
        let permit = permits.clone().acquire_owned().await?;
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => return Ok(()),
        };

        let client = match accepted {
            Ok((client, _)) => client,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                clock.sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };

        let backends = backends.clone();
        let clock = clock.clone();
        let shutdown = shutdown.clone();
        supervisor.spawn(TaskKind::Request, "connection", async move {
            let _permit = permit;
            tokio::select! {
            () = proxy_connection(client, &backends, options, &clock) => {}
            () = shutdown.cancelled() => {}
            }
            Ok(())
        });
    }
}

/// Connects `client` to a gateway and copies bytes until both sides close or the gateway dies. If no gateway accepts,
/// the client's connection is closed.
async fn proxy_connection(mut client: TcpStream, backends: &Backends, options: Options, clock: &SharedClock) {
    let (Ok(source), Ok(destination)) = (client.peer_addr(), client.local_addr()) else {
        return;
    };

    for backend in backends.order() {
        let Some(mut server) = connect(&backend, options.source_address, clock).await else {
            continue;
        };

        for stream in [&client, &server] {
            // Disable Nagle's algorithm for small messages. The socket still works if this fails.
            let _nodelay = stream.set_nodelay(true).is_ok();
        }

        if options.proxy_protocol {
            let header = proxy_header(source, destination);
            // A gateway must never see the client's bytes first, because they could be a forged header.
            if server.write_all(header.as_bytes()).await.is_err() {
                continue;
            }
        }

        tokio::select! {
            // A half-close is forwarded, and the other direction stays open.
            _ended = copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_SIZE, BUFFER_SIZE) => {}
            () = backend.died() => {
                tracing::info!(backend = %backend.name, "closed a connection to a dead gateway");
            }
        }
        return;
    }

    tracing::warn!("no gateway is accepting connections");
}

/// Returns the header of version 1 of the PROXY protocol.
fn proxy_header(source: SocketAddr, destination: SocketAddr) -> String {
    let v6 = |address: IpAddr| -> Ipv6Addr {
        match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        }
    };
    let addresses = match (source.ip(), destination.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => format!("TCP4 {from} {to}"),
        (from, to) => format!("TCP6 {} {}", v6(from), v6(to)),
    };
    format!("PROXY {addresses} {} {}\r\n", source.port(), destination.port())
}

/// Connects to `address`, from `source` if that can reach it. A loopback address cannot reach another host.
async fn dial(address: &str, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(source) = source else {
        return TcpStream::connect(address).await;
    };

    let is_reachable =
        |to: &SocketAddr| to.is_ipv4() == source.is_ipv4() && (to.ip().is_loopback() || !source.is_loopback());
    let Some(destination) = lookup_host(address).await?.find(is_reachable) else {
        return TcpStream::connect(address).await;
    };

    let socket = if source.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(destination).await
}

async fn connect(backend: &Backend, source: Option<IpAddr>, clock: &SharedClock) -> Option<TcpStream> {
    match timeout(&**clock, CONNECT_TIMEOUT, dial(&backend.address, source)).await {
        Ok(Ok(stream)) => {
            if backend.health() == Health::Dead {
                // The gateway recovered before the probe noticed. Reset its health, or this connection would be closed
                // at once.
                backend.set_health(Health::Unknown);
            }
            Some(stream)
        }
        Ok(Err(error)) => {
            if error.kind() == ErrorKind::ConnectionRefused {
                backend.set_health(Health::Dead);
            }
            None
        }
        Err(_elapsed) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::server_list::ServerEndpoint;
    use hanse_base::clock::SystemClock;
    use tokio::io::AsyncReadExt as _;

    #[tokio::test]
    async fn gateway_gets_the_clients_address_first_and_from_the_source_address() {
        let gateway = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let backends = Backends::new(&[ServerEndpoint {
            gateway: gateway.local_addr().unwrap().to_string(),
            ..ServerEndpoint::default()
        }]);
        let options = Options {
            proxy_protocol: true,
            source_address: "127.0.0.2".parse().ok(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(accept(
            listener,
            backends,
            options,
            Supervisor::default(),
            SystemClock::shared(),
        ));
        let mut client = dial(&address.to_string(), "127.0.0.9".parse().ok()).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        client.shutdown().await.unwrap();
        let (mut server, peer) = gateway.accept().await.unwrap();
        let mut received = String::new();
        server.read_to_string(&mut received).await.unwrap();
        let from = client.local_addr().unwrap().port();
        let to = address.port();
        assert_eq!(received, format!("PROXY TCP4 127.0.0.9 127.0.0.1 {from} {to}\r\nhello"));
        assert_eq!(Some(peer.ip()), options.source_address);
    }
}
