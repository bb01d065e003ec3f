//! Transport abstraction: a pair of byte streams, one per direction, that can be aborted with a code. It is implemented
//! by QUIC streams and by the in-memory streams of the tests.

use crate::error::TunnelError;
use crate::error_code::Code;
use futures::future::BoxFuture;
use std::fmt;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

/// The two halves of a bidirectional stream, as a connection opens or accepts them.
pub(crate) type BiStream<S, R> = (S, R);

/// The half of a stream that this end writes.
///
/// `poll_shutdown` finishes it cleanly. Dropping it before that resets it with [`Code::Cancelled`], so that a truncated
/// message is never mistaken for a complete one.
pub trait SendHalf: AsyncWrite + Send + Unpin + 'static {
    /// Aborts this half with `code`.
    fn reset(&mut self, code: Code);
    /// Returns a future that resolves when the peer will read no more. Its result is the peer's code, `Lost` if the
    /// connection is gone, or `Code::None` if everything was received.
    fn stopped(&self) -> BoxFuture<'static, StreamError>;
}

/// The half of a stream that this end reads.
pub trait RecvHalf: AsyncRead + Send + Unpin + 'static {
    /// Notifies the peer that nothing more will be read.
    fn stop(&mut self, code: Code);
}

/// Reason why a stream ended early. It is wrapped in an [`io::Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamError {
    /// The peer aborted its send half.
    Reset(Code),
    /// The peer stopped reading.
    Stopped(Code),
    /// The connection was lost.
    Lost(String),
}

impl fmt::Display for StreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reset(code) => write!(f, "stream reset by the other end: {code}"),
            Self::Stopped(code) => write!(f, "the other end stopped reading: {code}"),
            Self::Lost(reason) => write!(f, "connection lost: {reason}"),
        }
    }
}

impl std::error::Error for StreamError {}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        Self::new(io::ErrorKind::ConnectionReset, error)
    }
}

impl StreamError {
    /// Converts this error into the error of an exchange with `peer`.
    pub(crate) fn into_error(self, peer: &str) -> TunnelError {
        match self {
            Self::Reset(code) | Self::Stopped(code) => error_for_code(code, peer),
            Self::Lost(reason) => TunnelError::lost(peer, reason),
        }
    }
}

/// Converts a stream's I/O error into the error of an exchange with `peer`.
pub(crate) fn classify(error: io::Error, peer: &str) -> TunnelError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<StreamError>()) {
        Some(stream_error) => stream_error.clone().into_error(peer),
        None => TunnelError::lost(peer, error),
    }
}

/// Returns true if the peer stopped reading only because it does not need the remaining data.
pub(crate) fn is_clean_stop(error: &io::Error) -> bool {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<StreamError>())
        .is_some_and(|stream_error| *stream_error == StreamError::Stopped(Code::None))
}

/// Returns the error for a stream that `peer` ended with `code`.
fn error_for_code(code: Code, peer: &str) -> TunnelError {
    let peer = peer.to_owned();
    match code {
        Code::NotDialed => TunnelError::NotDialed {
            peer,
            reason: "its upstream cannot be reached".into(),
        },
        Code::PolicyDenied => TunnelError::PolicyDenied {
            peer,
            reason: "no reason given".into(),
        },
        Code::Draining => TunnelError::Draining { peer },
        Code::Busy => TunnelError::Busy { peer },
        Code::NoLeader => TunnelError::NoLeader { peer },
        Code::Deadline => TunnelError::Deadline {
            what: format!("{peer}'s upstream"),
        },
        Code::None | Code::Cancelled => TunnelError::Cancelled { peer },
        Code::Malformed => TunnelError::malformed("message", format!("{peer} could not decode it")),
        Code::TooLarge => TunnelError::TooLarge {
            what: "the message",
            limit: crate::frame::HEAD_MAX,
        },
        Code::Superseded => TunnelError::Superseded { peer },
        Code::UpstreamReset | Code::Unresponsive | Code::Revoked | Code::Other(_) => {
            TunnelError::UpstreamReset { peer }
        }
    }
}
