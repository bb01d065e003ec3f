//! Client transports: TCP or Unix sockets, with or without TLS.

use super::AccessPolicy;
use futures::StreamExt;
use futures::stream::BoxStream;
use hanse_base::clock::{SharedClock, timeout};
use hanse_crypto::revocation::{RevocationCheck, RevocationList};
use hanse_state::store::Access;
use rustls::pki_types::CertificateDer;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::Status;

/// Timeout of a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent TLS handshakes. Further clients wait in the kernel's backlog.
const MAX_CONCURRENT_HANDSHAKES: usize = 256;
/// Delay before accepting again after an error, such as too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A socket that accepts client connections.
#[derive(Debug)]
pub enum ListenSocket {
    /// A TCP socket.
    Tcp(TcpListener),
    /// A Unix socket. Its file permissions control access.
    Unix(UnixListener),
}

impl From<TcpListener> for ListenSocket {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl From<UnixListener> for ListenSocket {
    fn from(listener: UnixListener) -> Self {
        Self::Unix(listener)
    }
}

/// A client connection. Dynamic dispatch costs an indirect call per read and write, but avoids compiling the server
/// once per transport.
pub(super) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A connection of any transport.
pub(super) type BoxedConnection = Box<dyn Connection>;

/// A connection with its access, or with the reason for denying access, which is returned to the client.
pub(super) type AcceptedClient = (BoxedConnection, Result<Access, Status>);

impl ListenSocket {
    /// Returns the local address for display.
    pub fn address(&self) -> String {
        let address = match self {
            Self::Tcp(listener) => listener.local_addr().map(|address| address.to_string()),
            Self::Unix(listener) => listener.local_addr().map(|address| {
                let path = address.as_pathname().unwrap_or(Path::new("unnamed socket"));
                path.display().to_string()
            }),
        };
        address.unwrap_or_else(|error| format!("unknown address ({error})"))
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<BoxedConnection>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(context).map(|accepted| {
                let (stream, _) = accepted?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream) as BoxedConnection)
            }),
            Self::Unix(listener) => {
                let accepted = listener.poll_accept(context);
                accepted.map(|accepted| accepted.map(|(stream, _)| Box::new(stream) as BoxedConnection))
            }
        }
    }
}

/// Returns an endless stream of accepted connections. Errors are logged and retried.
pub(super) fn accept_connections(listener: ListenSocket, clock: SharedClock) -> BoxStream<'static, BoxedConnection> {
    futures::stream::unfold((listener, clock), |(listener, clock)| async move {
        loop {
            match std::future::poll_fn(|context| listener.poll_accept(context)).await {
                Ok(conn) => return Some((conn, (listener, clock))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept client connection");
                    clock.sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    })
    .boxed()
}

/// Performs TLS handshakes concurrently, and yields the connections that complete one with a certificate that is not
/// revoked.
pub(super) fn accept_tls(
    plain: BoxStream<'static, BoxedConnection>,
    acceptor: TlsAcceptor,
    revoked: Option<RevocationList>,
    policy: AccessPolicy,
    clock: SharedClock,
) -> BoxStream<'static, AcceptedClient> {
    let handshake = move |conn: BoxedConnection| {
        let acceptor = acceptor.clone();
        let clock = Arc::clone(&clock);
        let revoked = revoked.clone();
        let policy = policy.clone();
        async move {
            let done = timeout(clock.as_ref(), HANDSHAKE_TIMEOUT, acceptor.accept(conn)).await;
            match done {
                Ok(Ok(stream)) => {
                    let (_, session) = stream.get_ref();
                    let certificates = session.peer_certificates();
                    let leaf = certificates.and_then(<[_]>::first).cloned();
                    let access = authorize_client(policy, leaf).await;
                    Some((enforce_revocation(stream, revoked.as_ref())?, access))
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "client TLS handshake failed");
                    None
                }
                Err(elapsed) => {
                    tracing::debug!(%elapsed, "client TLS handshake timed out");
                    None
                }
            }
        }
    };

    plain
        .map(handshake)
        .buffer_unordered(MAX_CONCURRENT_HANDSHAKES)
        .filter_map(std::future::ready)
        .boxed()
}

/// Returns the access that the policy grants to a client with this certificate.
async fn authorize_client(
    policy: AccessPolicy,
    certificate: Option<CertificateDer<'static>>,
) -> Result<Access, Status> {
    let authorizer = match policy {
        AccessPolicy::Fixed(access) => return Ok(access),
        AccessPolicy::ByCertificate(authorizer) => authorizer,
    };
    let result = match certificate {
        Some(certificate) => authorizer.authorize(&certificate).await,
        None => Err("a client certificate is required".into()),
    };
    result.map_err(|error| {
        tracing::warn!(%error, "rejected client");
        Status::permission_denied(format!("hanse: {error}"))
    })
}

fn enforce_revocation(stream: TlsStream<BoxedConnection>, revoked: Option<&RevocationList>) -> Option<BoxedConnection> {
    let Some(list) = revoked else {
        return Some(Box::new(stream));
    };
    let revocation = list.check_for(stream.get_ref().1.peer_certificates().unwrap_or_default());
    if revocation.is_revoked() {
        tracing::warn!(certificate = %revocation, "rejected client: its certificate is revoked");
        return None;
    }
    Some(Box::new(RevocableStream { stream, revocation }))
}

/// A TLS connection that fails as soon as the client's certificate is revoked.
struct RevocableStream {
    stream: TlsStream<BoxedConnection>,
    revocation: RevocationCheck,
}

impl RevocableStream {
    fn checked_stream(self: Pin<&mut Self>) -> io::Result<Pin<&mut TlsStream<BoxedConnection>>> {
        let this = self.get_mut();
        if this.revocation.is_revoked() {
            let revocation = &this.revocation;
            tracing::warn!(certificate = %revocation, "closing client connection: its certificate was revoked");
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the client's certificate was revoked",
            ));
        }
        Ok(Pin::new(&mut this.stream))
    }
}

impl AsyncRead for RevocableStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.checked_stream()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for RevocableStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.checked_stream()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked_stream()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
