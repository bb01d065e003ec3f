//! The receive half of an exchange: reads messages, bodies, and the raw bytes of upgraded streams.

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::frame::{Decoder, Grammar, Item, Kind};
use crate::stream::{RecvHalf, classify};
use crate::wire;
use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::ReadBuf;
use tokio_util::sync::DropGuard;

/// Initial read size, in bytes.
const MIN_READ_BYTES: usize = 8 << 10;
/// Read size while a large body is streaming, in bytes.
const BULK_READ_BYTES: usize = 64 << 10;

/// Reads frames from a stream. Dropping it before the end of the stream makes the peer stop sending.
pub(crate) struct FrameReader<R: RecvHalf> {
    // `None` once the stream has ended or been taken out.
    recv: Option<R>,
    buffer: BytesMut,
    decoder: Decoder,
    bulk: bool,
    peer: String,
    on_drop: Code,
}

impl<R: RecvHalf> FrameReader<R> {
    /// Creates a reader at the start of a stream from `peer`.
    pub(crate) fn new(recv: R, grammar: Grammar, peer: &str, on_drop: Code) -> Self {
        let decoder = Decoder::new(grammar);
        Self {
            recv: Some(recv),
            buffer: BytesMut::new(),
            decoder,
            bulk: false,
            peer: peer.to_owned(),
            on_drop,
        }
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Item>, TunnelError>> {
        loop {
            match self.decoder.next(&mut self.buffer) {
                Ok(Some(item)) => return Poll::Ready(Ok(Some(item))),
                Ok(None) => {}
                Err(error) => {
                    self.stop(error.code());
                    return Poll::Ready(Err(error));
                }
            }

            let Some(recv) = &mut self.recv else {
                return Poll::Ready(Ok(None));
            };
            // A body that fills the buffer gets larger reads, while an idle stream uses little memory.
            let wanted = if self.bulk { BULK_READ_BYTES } else { MIN_READ_BYTES };
            // Earlier items still share the buffer, so reserving allocates a new one. Avoid that if only the end of the
            // stream remains.
            if self.buffer.capacity() - self.buffer.len() < wanted / 4 {
                self.buffer.reserve(wanted);
            }

            match ready!(tokio_util::io::poll_read_buf(Pin::new(recv), cx, &mut self.buffer)) {
                Ok(0) => {
                    self.recv = None;
                    if !self.decoder.at_boundary(&self.buffer) {
                        return Poll::Ready(Err(TunnelError::Truncated));
                    }
                }
                Ok(len) => self.bulk = len >= MIN_READ_BYTES,
                Err(error) => {
                    self.recv = None;
                    return Poll::Ready(Err(classify(error, &self.peer)));
                }
            }
        }
    }

    /// Returns the next item, or `None` at the clean end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Item>, TunnelError> {
        std::future::poll_fn(|cx| self.poll_item(cx)).await
    }

    /// Returns the next item, which must be a message of one of `kinds`.
    pub(crate) async fn message(&mut self, kinds: &[Kind]) -> Result<(Kind, Bytes), TunnelError> {
        match self.next().await? {
            Some(Item::Message(kind, bytes)) if kinds.contains(&kind) => Ok((kind, bytes)),
            Some(Item::Message(kind, _)) => Err(self.unexpected(kind)),
            Some(Item::Data(_)) => Err(self.unexpected(Kind::Data)),
            None => Err(TunnelError::Truncated),
        }
    }

    /// Returns true if the stream begins with a frame of type `kind`. It consumes nothing, and buffers little.
    pub(crate) async fn begins_with(&mut self, kind: Kind) -> Result<bool, TunnelError> {
        if let (true, Some(recv)) = (self.buffer.is_empty(), &mut self.recv) {
            let first = tokio::io::AsyncReadExt::read_u8(recv).await;
            let first = first.map_err(|error| classify(error, &self.peer))?;
            self.buffer.extend_from_slice(&[first]);
        }
        Ok(self.buffer.first() == Some(&(kind as u8)))
    }

    /// Reads a response head.
    pub(crate) async fn response(&mut self) -> Result<http::Response<()>, TunnelError> {
        let (_, bytes) = self.message(&[Kind::ResponseHead]).await?;
        wire::read_response(bytes).inspect_err(|error| self.stop(error.code()))
    }

    fn unexpected(&mut self, kind: Kind) -> TunnelError {
        self.stop(Code::Malformed);
        TunnelError::malformed("stream", format!("unexpected {}", kind.name()))
    }

    /// Notifies the peer that nothing more will be read.
    pub(crate) fn stop(&mut self, code: Code) {
        if let Some(mut recv) = self.recv.take() {
            recv.stop(code);
        }
    }

    /// Returns the underlying stream, or `None` if it has ended, and the bytes that were already buffered.
    pub(crate) fn into_raw(mut self) -> (Option<R>, Bytes) {
        (self.recv.take(), std::mem::take(&mut self.buffer).freeze())
    }
}

impl<R: RecvHalf> Drop for FrameReader<R> {
    fn drop(&mut self) {
        self.stop(self.on_drop);
    }
}

/// The body of an incoming message.
pub(crate) struct IncomingBody<R: RecvHalf> {
    reader: FrameReader<R>,
    done: bool,
    // Cancels the exchange's upload when the response is dropped.
    _upload: Option<DropGuard>,
}

impl<R: RecvHalf> IncomingBody<R> {
    /// Creates the body that follows a head on `reader`.
    pub(crate) fn new(reader: FrameReader<R>, upload: Option<DropGuard>) -> Self {
        Self {
            reader,
            done: false,
            _upload: upload,
        }
    }

    fn end(&mut self, cx: &mut Context<'_>, bytes: Bytes) -> Option<Result<Frame<Bytes>, TunnelError>> {
        self.done = true;
        self.reader.on_drop = Code::None;
        // The end of the stream usually arrives with the trailers. Reading it now avoids sending STOP_SENDING.
        if let Poll::Ready(Ok(Some(_))) = self.reader.poll_item(cx) {
            return Some(Err(TunnelError::malformed("body", "data follows its trailers")));
        }
        match wire::read_trailers(bytes) {
            Ok(trailers) if trailers.is_empty() => None,
            Ok(trailers) => Some(Ok(Frame::trailers(trailers))),
            Err(error) => Some(Err(error)),
        }
    }
}

impl<R: RecvHalf> HttpBody for IncomingBody<R> {
    type Data = Bytes;
    type Error = TunnelError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, TunnelError>>> {
        if self.done {
            return Poll::Ready(None);
        }
        let failed = match ready!(self.reader.poll_item(cx)) {
            Ok(Some(Item::Data(bytes))) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Ok(Some(Item::Message(Kind::Trailers, bytes))) => return Poll::Ready(self.end(cx, bytes)),
            Ok(Some(Item::Message(kind, _))) => self.reader.unexpected(kind),
            Ok(None) => TunnelError::Truncated,
            Err(error) => error,
        };
        self.done = true;
        Poll::Ready(Some(Err(failed)))
    }

    fn is_end_stream(&self) -> bool {
        self.done
    }
}

/// Raw reader for an upgraded stream. It returns the buffered bytes first.
pub(crate) struct RawReader<R: RecvHalf> {
    buffered: Bytes,
    recv: Option<R>,
    ended: bool,
}

impl<R: RecvHalf> RawReader<R> {
    /// Takes over the rest of `reader`'s stream.
    pub(crate) fn new(reader: FrameReader<R>) -> Self {
        let (recv, buffered) = reader.into_raw();
        Self {
            buffered,
            recv,
            ended: false,
        }
    }
}

impl<R: RecvHalf> tokio::io::AsyncRead for RawReader<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if !self.buffered.is_empty() {
            let len = buf.remaining().min(self.buffered.len());
            buf.put_slice(&self.buffered.split_to(len));
            return Poll::Ready(Ok(()));
        }

        let before = buf.filled().len();
        let Some(recv) = &mut self.recv else {
            return Poll::Ready(Ok(()));
        };
        let outcome = ready!(Pin::new(recv).poll_read(cx, buf));
        self.ended = outcome.is_err() || (buf.filled().len() == before && buf.remaining() > 0);
        Poll::Ready(outcome)
    }
}

impl<R: RecvHalf> Drop for RawReader<R> {
    fn drop(&mut self) {
        if let (false, Some(recv)) = (self.ended, &mut self.recv) {
            recv.stop(Code::Cancelled);
        }
    }
}
