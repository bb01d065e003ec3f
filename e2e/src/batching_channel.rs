//! gRPC channels for load generators that batch the frames of a request into one write.
//!
//! Like Go's gRPC library, they yield to other ready tasks before writing. By default, tonic writes each part of a
//! request as soon as it is available, which takes CPU time away from the system under test.

use anyhow::{Context as _, Result};
use http::Uri;
use hyper_util::rt::TokioIo;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};

/// Returns a channel to `url` that connects on first use.
pub(crate) fn channel(url: &str, timeout: Duration) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned()).context("parse the URL")?;
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| connect(uri, timeout))))
}

async fn connect(uri: Uri, timeout: Duration) -> io::Result<TokioIo<BatchingStream>> {
    let address = uri.authority().ok_or(io::ErrorKind::InvalidInput)?.as_str();
    let stream = tokio::time::timeout(timeout, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(BatchingStream { stream, yielded: false }))
}

struct BatchingStream {
    stream: TcpStream,
    /// True if the stream has yielded since the last flush.
    yielded: bool,
}

impl AsyncRead for BatchingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for BatchingStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !std::mem::replace(&mut self.yielded, true) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.yielded = false;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
