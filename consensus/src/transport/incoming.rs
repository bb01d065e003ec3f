//! An incoming connection on the Raft port, with TLS or, if so configured, in plaintext.

use crate::config::Trust;
use crate::transport::peers::Peers;
use crate::transport::revocation::Caller;
use crate::transport::tls;
use hanse_base::BoxError;
use hanse_base::simulation::{Connection, Port, simulator};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

/// The listening socket of the Raft port.
pub(crate) enum Listener {
    Tcp(TcpListener),
    Simulated(Box<dyn Port>),
}

/// A connection that a [`Listener`] has accepted.
pub(crate) enum Accepted {
    Tcp(TcpStream),
    Simulated(Box<dyn Connection>),
}

impl Listener {
    /// Listens on `host:port`.
    pub(crate) async fn bind(address: &str) -> io::Result<Self> {
        match simulator() {
            Some(simulator) => simulator.listen(address).await.map(Self::Simulated),
            None => TcpListener::bind(address).await.map(Self::Tcp),
        }
    }

    /// Returns the next connection.
    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Self::Tcp(listener) => Ok(Accepted::Tcp(listener.accept().await?.0)),
            Self::Simulated(port) => port.accept().await.map(Accepted::Simulated),
        }
    }
}

/// A connection from a peer. Dropping it notifies the subscribers of [`Peers::disconnects`].
#[derive(Debug)]
pub(crate) struct PeerStream {
    transport: Transport,
    caller: Caller,
    peers: Peers,
}

#[derive(Debug)]
enum Transport {
    /// TLS. The caller is identified by its certificate.
    Tls(Box<TlsStream<TcpStream>>),
    /// Plaintext.
    Plaintext(Box<dyn Connection>),
}

impl PeerStream {
    /// Wraps a TLS connection. The handshake has verified the issuer. This verifies that the certificate belongs to a
    /// server.
    ///
    /// # Errors
    ///
    /// Returns an error if the client's certificate is missing, revoked, or does not name a server when `trust`
    /// requires it.
    pub(crate) fn from_tls(stream: TlsStream<TcpStream>, trust: Trust, peers: Peers) -> Result<Self, BoxError> {
        let certs = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let server_name = certs
            .first()
            .and_then(tls::server_name)
            .filter(|_| trust == Trust::Names);
        match (trust, certs.first()) {
            (Trust::Names, _) if server_name.is_none() => {
                Err("rejected a client on the Raft port: its certificate does not name a server".into())
            }
            (_, None) => Err("rejected a client on the Raft port: it presented no certificate".into()),
            (_, Some(_)) => {
                let caller = Caller::from_certs(certs, server_name, peers.revoked())?;
                if let Some(chain) = caller.revoked_chain() {
                    return Err(format!("rejected a member: its certificate was revoked ({chain})").into());
                }
                let transport = Transport::Tls(Box::new(stream));
                Ok(Self {
                    transport,
                    caller,
                    peers,
                })
            }
        }
    }

    /// Wraps a plaintext connection.
    pub(crate) fn from_plaintext(stream: Box<dyn Connection>, peers: Peers) -> Self {
        let transport = Transport::Plaintext(stream);
        let caller = Caller::anonymous();
        Self {
            transport,
            caller,
            peers,
        }
    }

    /// Returns the transport, or an error if the peer is blocked.
    fn unblocked(self: Pin<&mut Self>) -> io::Result<&mut Transport> {
        let this = self.get_mut();
        if let Some(name) = this.caller.name() {
            this.peers.revoked().check_unblocked(name)?;
        }
        Ok(&mut this.transport)
    }
}

impl Drop for PeerStream {
    fn drop(&mut self) {
        self.peers.record_disconnect();
    }
}

impl Connected for PeerStream {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.unblocked()? {
            Transport::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Transport::Plaintext(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.unblocked()? {
            Transport::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Transport::Plaintext(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.unblocked()? {
            Transport::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Transport::Plaintext(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Tls(stream) => stream.is_write_vectored(),
            Transport::Plaintext(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Transport::Plaintext(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Transport::Plaintext(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
