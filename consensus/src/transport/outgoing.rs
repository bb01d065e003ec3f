//! An outgoing connection to a server that is authenticated by its name and key.
//!
//! tonic's own TLS connector does not fit: it fixes the client certificate when the channel is created, and cannot end
//! a connection whose peer has been removed.

use crate::transport::revocation::Revocations;
use hanse_base::BoxError;
use hanse_crypto::pki::cert_key_sha256;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};
use tonic::transport::Uri;
use tower::ServiceExt as _;

/// SNI value that clients send. The server ignores it.
const SNI: &str = "hanse-server";

/// Opens connections to one member.
#[derive(Clone)]
pub(super) struct MemberConnector {
    tcp: HttpConnector,
    tls: TlsConnector,
    name: String,
    revoked: Revocations,
}

impl MemberConnector {
    /// Creates the connector. `tls` must verify that the peer is the server `name`.
    pub(super) fn new(tcp: HttpConnector, tls: ClientConfig, name: &str, revoked: &Revocations) -> Self {
        Self {
            tcp,
            tls: TlsConnector::from(Arc::new(tls)),
            name: name.to_owned(),
            revoked: revoked.clone(),
        }
    }

    /// Connects to `uri` and completes the handshake.
    pub(super) async fn connect(self, uri: Uri) -> Result<TokioIo<MemberStream>, BoxError> {
        self.revoked.check_unblocked(&self.name)?;
        let tcp = self.tcp.oneshot(uri).await?.into_inner();
        let stream = self.tls.connect(ServerName::try_from(SNI)?, tcp).await?;
        Ok(TokioIo::new(MemberStream::new(stream.into(), self.name, self.revoked)?))
    }
}

/// A connection that fails as soon as the key of its peer is no longer accepted, or the peer is blocked.
#[derive(Debug)]
pub struct MemberStream {
    stream: TlsStream<TcpStream>,
    name: String,
    key: String,
    revoked: Revocations,
}

impl MemberStream {
    /// Wraps a connection whose peer has presented a certificate for the server `name`.
    pub(super) fn new(stream: TlsStream<TcpStream>, name: String, revoked: Revocations) -> Result<Self, BoxError> {
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let key = cert_key_sha256(leaf.ok_or("the server presented no certificate")?)?;
        Ok(Self {
            stream,
            name,
            key,
            revoked,
        })
    }

    /// Returns the name of the server at the other end.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn checked(self: Pin<&mut Self>) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        let this = self.get_mut();
        this.revoked.check_unblocked(&this.name)?;
        if this.revoked.accepts(&this.name, &this.key) {
            return Ok(Pin::new(&mut this.stream));
        }
        let reason = format!("the key of server {} is no longer accepted", this.name);
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

impl AsyncRead for MemberStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.checked()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for MemberStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write_vectored(cx, bufs)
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
