//! TCP proxy: accepts connections and copies bytes in both directions.

use super::backends::{Backend, Backends, Health};
use hanse_runtime::BoxError;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::supervisor::{Supervisor, TaskKind};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Maximum number of concurrent connections. Further ones wait in the listen backlog.
const MAX_CONNECTIONS: usize = 4096;
/// Timeout for connecting to one gateway. It is short because the gateways are local.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of the copy buffer for each direction.
const BUFFER_SIZE: usize = 16 * 1024;
/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub(super) async fn accept(
    listener: TcpListener,
    backends: Backends,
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
        match accepted {
            Ok((client, _)) => {
                let (backends, clock, shutdown) = (backends.clone(), clock.clone(), shutdown.clone());
                supervisor.spawn(TaskKind::Request, "connection", async move {
                    let _permit = permit;
                    tokio::select! {
                        () = proxy_connection(client, &backends, &clock) => {}
                        () = shutdown.cancelled() => {}
                    }
                    Ok(())
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                clock.sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Connects `client` to a gateway and copies bytes until both sides close or the gateway dies. If no gateway accepts,
/// the client's connection is closed.
async fn proxy_connection(mut client: TcpStream, backends: &Backends, clock: &SharedClock) {
    for backend in backends.order() {
        let Some(mut server) = connect(&backend, clock).await else {
            continue;
        };
        for stream in [&client, &server] {
            // Disable Nagle's algorithm for small messages. The socket still works if this fails.
            let _nodelay = stream.set_nodelay(true).is_ok();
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

async fn connect(backend: &Backend, clock: &SharedClock) -> Option<TcpStream> {
    match timeout(&**clock, CONNECT_TIMEOUT, TcpStream::connect(&backend.address)).await {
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
