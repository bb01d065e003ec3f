//! Datagrams on a byte stream. Each has a two-byte length prefix, as in RFC 4571.
//!
//! This is all that the TCP transport adds to QUIC, which still provides streams, flow control and authentication.

use bytes::BytesMut;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc};
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::sync::CancellationToken;

/// ALPN identifier of the TLS connections that carry the tunnel on a gateway's port.
pub const TCP_ALPN: &[u8] = b"hanse-tunnel/1";
/// Maximum size of a datagram in bytes, which is the size that QUIC endpoints advertise. A larger one ends the stream.
const DATAGRAM_MAX: usize = 1472;
/// Maximum number of bytes that wait to be written. Further datagrams are dropped, and QUIC retransmits their data.
const QUEUE_MAX: usize = 1 << 20;
/// The same limit until the peer is authenticated.
const UNAUTHENTICATED_QUEUE_MAX: usize = 64 << 10;

/// A received datagram and its sender.
pub(crate) type Datagram = (SocketAddr, BytesMut);

/// The state of one byte stream. [`PacketStream::run`] performs its I/O.
#[derive(Debug)]
pub(crate) struct PacketStream {
    queue: Mutex<Vec<u8>>,
    queue_max: AtomicUsize,
    queued: Notify,
    /// Cancelled when the stream has ended. Cancelling it ends the stream.
    pub(crate) closed: CancellationToken,
}

impl PacketStream {
    pub(crate) fn new(closed: CancellationToken) -> Self {
        Self {
            queue: Mutex::default(),
            queue_max: AtomicUsize::new(UNAUTHENTICATED_QUEUE_MAX),
            queued: Notify::new(),
            closed,
        }
    }

    /// Raises the limit of the queue to that of an authenticated peer.
    pub(crate) fn set_authenticated(&self) {
        self.queue_max.store(QUEUE_MAX, Ordering::Relaxed);
    }

    /// Queues datagrams. It never waits, because one slow peer must not delay the others on the same endpoint.
    pub(crate) fn send<'a>(&self, datagrams: impl Iterator<Item = &'a [u8]>) {
        let mut queue = self.queue.lock();
        let limit = self.queue_max.load(Ordering::Relaxed);
        for datagram in datagrams {
            if let Ok(length) = u16::try_from(datagram.len())
                && queue.len() + 2 + datagram.len() <= limit
            {
                queue.extend_from_slice(&length.to_be_bytes());
                queue.extend_from_slice(datagram);
            }
        }
        self.queued.notify_one();
    }

    /// Writes queued datagrams to `io`, and delivers those from `peer` to `inbox`, until the stream ends.
    pub(crate) async fn run(&self, io: impl AsyncRead + AsyncWrite, peer: SocketAddr, inbox: &mpsc::Sender<Datagram>) {
        let _closes = self.closed.clone().drop_guard();
        let (reader, writer) = tokio::io::split(io);
        let outcome = tokio::select! {
            // The last datagram usually tells the peer why the connection was closed, so writing comes first.
            biased;
            outcome = self.write(writer) => outcome,
            () = self.closed.cancelled() => Ok(()),
            outcome = read(reader, peer, inbox) => outcome,
        };
        if let Err(error) = outcome {
            tracing::debug!(%error, "a TCP connection of the tunnel ended");
        }
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.queued.notified().await;
            let batch = std::mem::take(&mut *self.queue.lock());
            writer.write_all(&batch).await?;
            writer.flush().await?;
        }
    }
}

async fn read(reader: impl AsyncRead + Unpin, peer: SocketAddr, inbox: &mpsc::Sender<Datagram>) -> io::Result<()> {
    let mut datagrams = LengthDelimitedCodec::builder()
        .length_field_length(2)
        .max_frame_length(DATAGRAM_MAX)
        .new_read(reader);
    while let Some(datagram) = datagrams.next().await {
        if inbox.send((peer, datagram?)).await.is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_whole_datagrams() {
        let stream = PacketStream::new(CancellationToken::new());
        let flood = vec![0; 2_000_000];
        for limit in [UNAUTHENTICATED_QUEUE_MAX, QUEUE_MAX] {
            stream.send(flood.chunks(1000));
            assert_eq!(stream.queue.lock().len(), limit / 1002 * 1002);
            stream.set_authenticated();
        }
    }

    #[tokio::test]
    async fn oversized_datagram_ends_the_stream() {
        let stream = PacketStream::new(CancellationToken::new());
        let (mut far, near) = tokio::io::duplex(64);
        far.write_all(b"\x00\x02hi\xff\xff").await.unwrap();
        let (inbox, mut received) = mpsc::channel(4);
        stream.run(near, "127.0.0.1:1".parse().unwrap(), &inbox).await;
        assert_eq!(received.try_recv().unwrap().1, "hi");
        assert!(received.is_empty() && stream.closed.is_cancelled());
    }
}
