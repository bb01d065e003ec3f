//! Relayed TCP connections between a node and the agent that hosts its tenant cluster.
//!
//! A connection takes one stream from its caller to a server, and one from that server to the other end. On each, the
//! caller sends a `Dial` frame and receives a `Dialed` frame. Unless that is an error, raw bytes follow.

use crate::error::{DialError, TunnelError, printable};
use crate::error_code::Code;
use crate::exchange::reader::{FrameReader, RawReader};
use crate::exchange::splice::splice;
use crate::exchange::writer::FrameWriter;
use crate::frame::{Grammar, Kind};
use crate::interface::{TunnelIo, Upstream};
use crate::quic::Conn;
use crate::stream::{RecvHalf, SendHalf};
use crate::wire::{self, DialHead};
use bytes::BytesMut;
use hanse_base::clock::{Clock, timeout};
use hanse_shares::Holder;
use prost::Message;
use std::time::Duration;

/// Timeout for the TCP connection at the far end. Each hop before it waits longer, so that the precise error arrives.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Time that a server waits for the far end.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that the caller waits for one server.
pub(crate) const CALLER_TIMEOUT: Duration = Duration::from_secs(6);

/// The response to a [`DialHead`].
#[derive(Clone, PartialEq, Message)]
struct Dialed {
    #[prost(bool, tag = "1")]
    connected: bool,
    #[prost(string, tag = "2")]
    message: String,
    /// True if another server may succeed.
    #[prost(bool, tag = "3")]
    unavailable: bool,
}

/// Requests a connection from the peer of `conn`, and waits for up to `limit`.
pub(crate) async fn dial(
    conn: &Conn,
    head: &DialHead,
    limit: Duration,
    clock: &dyn Clock,
) -> Result<TunnelIo, DialError> {
    dial_after(BytesMut::new(), conn, head, head.holder(), limit, clock).await
}

/// Like [`dial`], but sends the encoded `frames` before the request, and charges unread data to `holder`.
pub(crate) async fn dial_after(
    frames: BytesMut,
    conn: &Conn,
    head: &DialHead,
    holder: Holder,
    limit: Duration,
    clock: &dyn Clock,
) -> Result<TunnelIo, DialError> {
    let exchange = async {
        let (send, recv) = conn.open(0).await?;
        recv.backlog().charge_to(holder);
        let mut writer = FrameWriter::new(send, conn.peer());
        let mut reader = FrameReader::new(recv, Grammar::Dial, conn.peer(), Code::Cancelled);

        *writer.buffer() = frames;
        wire::put(Kind::Dial, head, writer.buffer())?;
        writer.flush().await?;

        let (_, bytes) = reader.message(&[Kind::Dialed]).await?;
        Ok::<_, TunnelError>((wire::read::<Dialed>(Kind::Dialed, bytes)?, writer, reader))
    };
    let (dialed, writer, reader) = timeout(clock, limit, exchange)
        .await
        .map_err(TunnelError::deadline(conn.peer()))??;

    if dialed.connected {
        Ok(raw(writer, reader))
    } else if dialed.unavailable {
        Err(DialError::Unavailable(printable(&dialed.message)))
    } else {
        Err(DialError::Failed(printable(&dialed.message)))
    }
}

/// Reads the request at the start of a stream.
pub(crate) async fn read_head<R: RecvHalf>(
    reader: &mut FrameReader<R>,
    limit: Duration,
    clock: &dyn Clock,
) -> Result<DialHead, TunnelError> {
    let reading = timeout(clock, limit, reader.message(&[Kind::Dial]));
    let (_, bytes) = reading.await.map_err(TunnelError::deadline("a dial request"))??;
    wire::read(Kind::Dial, bytes)
}

/// Sends the outcome of `connect` to the caller, and copies bytes until the connection ends.
pub(crate) async fn serve<S: SendHalf, R: RecvHalf>(
    mut writer: FrameWriter<S>,
    reader: FrameReader<R>,
    clock: &dyn Clock,
    connect: impl Future<Output = Result<Upstream, DialError>>,
) -> Result<(), TunnelError> {
    // This does not end early if the caller cancels. The stream then keeps counting against the caller's limit, which
    // bounds the work that the caller can start.
    let connected = connect.await;
    let error = connected.as_ref().err();
    let dialed = Dialed {
        connected: error.is_none(),
        message: error.map(|error| printable(&error.to_string())).unwrap_or_default(),
        unavailable: error.is_some_and(DialError::retryable),
    };
    wire::put(Kind::Dialed, &dialed, writer.buffer())?;

    let Ok(Upstream { io, until }) = connected else {
        return writer.finish().await;
    };
    let relay = async move {
        writer.flush().await?;
        splice(raw(writer, reader), io, clock).await
    };
    tokio::select! {
        outcome = relay => outcome,
        () = until => Ok(()),
    }
}

fn raw<S: SendHalf, R: RecvHalf>(writer: FrameWriter<S>, reader: FrameReader<R>) -> TunnelIo {
    TunnelIo::new(tokio::io::join(RawReader::new(reader), writer.into_inner()))
}
