//! The send half of an exchange: writes messages and bodies.

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::frame::{self, DATA_MAX, Kind};
use crate::interface::Body;
use crate::stream::{SendHalf, StreamError, classify, is_clean_stop};
use crate::wire;
use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt as _;
use http::HeaderMap;
use http_body_util::BodyExt;
use std::io;
use tokio::io::AsyncWriteExt;

/// Maximum size of a chunk that is copied behind its frame header, so that both are sent in one write.
const COPY_MAX: usize = 16 << 10;
/// Number of buffered bytes at which the buffer is flushed.
const FLUSH_THRESHOLD: usize = 64 << 10;

/// Writes frames to a stream. Dropping it before [`FrameWriter::finish`] resets the stream.
pub(crate) struct FrameWriter<S: SendHalf> {
    send: S,
    buffer: BytesMut,
    peer: String,
}

/// Outcome of sending a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The whole body was sent.
    Complete,
    /// The peer did not need the rest.
    StoppedByPeer,
}

impl<S: SendHalf> FrameWriter<S> {
    /// Creates a writer at the start of a stream to `peer`.
    pub(crate) fn new(send: S, peer: &str) -> Self {
        Self {
            send,
            buffer: BytesMut::new(),
            peer: peer.to_owned(),
        }
    }

    /// Returns the buffer to which frames are appended before [`FrameWriter::flush`].
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Sends the buffered frames.
    pub(crate) async fn flush(&mut self) -> Result<(), TunnelError> {
        self.flush_io().await.map_err(|error| classify(error, &self.peer))
    }

    async fn flush_io(&mut self) -> io::Result<()> {
        while self.buffer.has_remaining() {
            self.send.write_buf(&mut self.buffer).await?;
        }
        self.send.flush().await
    }

    /// Flushes the buffer and finishes the stream cleanly.
    pub(crate) async fn finish(&mut self) -> Result<(), TunnelError> {
        self.finish_io().await.map_err(|error| classify(error, &self.peer))
    }

    async fn finish_io(&mut self) -> io::Result<()> {
        self.flush_io().await?;
        self.send.shutdown().await
    }

    /// Aborts the stream with `code`.
    pub(crate) fn reset(&mut self, code: Code) {
        self.send.reset(code);
    }

    /// Returns the underlying stream. The buffer must have been flushed.
    pub(crate) fn into_inner(self) -> S {
        self.send
    }

    /// See `SendHalf::stopped`.
    pub(crate) fn stopped(&self) -> futures::future::BoxFuture<'static, StreamError> {
        self.send.stopped()
    }

    /// Sends `body` and its trailers. Afterwards the stream is either finished or reset.
    pub(crate) async fn send_body(&mut self, mut body: Body) -> Result<SendOutcome, TunnelError> {
        match self.pump(&mut body).await {
            Ok(()) => Ok(SendOutcome::Complete),
            Err(SendError::Stream(error)) if is_clean_stop(&error) => {
                self.reset(Code::None);
                Ok(SendOutcome::StoppedByPeer)
            }
            Err(SendError::Stream(error)) => {
                self.reset(Code::Cancelled);
                Err(classify(error, &self.peer))
            }
            Err(SendError::Source(error)) => {
                self.reset(error.code());
                Err(error)
            }
        }
    }

    async fn pump(&mut self, body: &mut Body) -> Result<(), SendError> {
        // Created lazily: most bodies are available at once, and never need to watch for the peer stopping.
        let mut stopped = None;
        while !http_body::Body::is_end_stream(body) {
            let frame = match ready_frame(body).await {
                Some(frame) => frame,
                None => {
                    self.flush_io().await.map_err(SendError::Stream)?;
                    let stopped = stopped.get_or_insert_with(|| self.send.stopped());
                    tokio::select! {
                        biased;
                        frame = body.frame() => frame,
                        error = stopped => return Err(SendError::Stream(error.into())),
                    }
                }
            };
            let Some(frame) = frame else { break };

            match frame.map_err(SendError::Source)?.into_data() {
                Ok(data) => self.data(data).await?,
                Err(other) => {
                    let trailers = other.into_trailers().unwrap_or_default();
                    return self.end(&trailers).await;
                }
            }
        }
        self.end(&HeaderMap::new()).await
    }

    async fn data(&mut self, mut data: Bytes) -> Result<(), SendError> {
        while data.has_remaining() {
            let chunk = data.split_to(data.len().min(DATA_MAX));
            if chunk.len() <= COPY_MAX {
                frame::put(Kind::Data, &chunk, &mut self.buffer).map_err(SendError::Source)?;
                if self.buffer.len() >= FLUSH_THRESHOLD {
                    self.flush_io().await.map_err(SendError::Stream)?;
                }
                continue;
            }
            frame::put_header(Kind::Data, chunk.len(), &mut self.buffer).map_err(SendError::Source)?;
            self.flush_io().await.map_err(SendError::Stream)?;
            self.send.write_all(&chunk).await.map_err(SendError::Stream)?;
        }
        Ok(())
    }

    async fn end(&mut self, trailers: &HeaderMap) -> Result<(), SendError> {
        wire::put_trailers(trailers, &mut self.buffer).map_err(SendError::Source)?;
        self.finish_io().await.map_err(SendError::Stream)
    }
}

/// Returns the next frame of `body` if it is ready now or after one yield to the scheduler, and `None` otherwise.
///
/// Producers usually supply one chunk at a time. Sending each chunk separately would wake every task on the path to the
/// caller, so writers use this to batch them.
pub async fn ready_frame(body: &mut Body) -> Option<Option<Result<http_body::Frame<Bytes>, TunnelError>>> {
    if let Some(frame) = body.frame().now_or_never() {
        return Some(frame);
    }
    tokio::task::yield_now().await;
    body.frame().now_or_never()
}

enum SendError {
    Stream(io::Error),
    Source(TunnelError),
}
