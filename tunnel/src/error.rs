//! Tunnel errors, classified by whether the request may have been delivered.

use crate::error_code::Code;
use hanse_base::BoxError;
use hanse_base::clock::Elapsed;
use hanse_base::format::OtherFormat;
use std::io;

/// Maximum number of characters in the message of a [`DialError`].
const MESSAGE_MAX: usize = 400;

/// Failure of an exchange, a session or a handshake.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// The agent has no session, or there is no live connection to any server.
    #[error("{peer} is not connected; check that it is running and can reach this network")]
    NotConnected {
        /// The peer that was to be reached.
        peer: String,
    },
    /// The request was rejected before its body was read.
    #[error("{peer} did not accept the request: {reason}; it is safe to retry")]
    NotDialed {
        /// The peer that rejected the request.
        peer: String,
        /// Reason for the rejection.
        reason: String,
    },
    /// All streams of the connection are in use.
    #[error("{peer} has no free stream; try again later")]
    Busy {
        /// The busy peer.
        peer: String,
    },
    /// The peer is shutting down and rejected the request without reading it.
    #[error("{peer} is shutting down; send the request to another server")]
    Draining {
        /// The draining peer.
        peer: String,
    },
    /// The peer knows of no leader for the store: it is partitioned from the other servers, or no leader exists.
    #[error("{peer} knows of no store leader and did not accept the call; try another server")]
    NoLeader {
        /// The peer that knows of no leader.
        peer: String,
    },
    /// The agent was revoked.
    #[error(
        "{peer} refuses this agent: it was revoked, or another agent of its cluster has enrolled since; enrol it anew with a new token"
    )]
    Revoked {
        /// The peer that rejected the agent.
        peer: String,
    },
    /// The peer has another format version.
    #[error("{peer} runs {other}; run the same build on both sides")]
    UnsupportedFormat {
        /// The peer that is refused.
        peer: String,
        /// Its version.
        other: OtherFormat,
    },
    /// A policy of the peer denied the request.
    #[error("{peer} refused the request by its policy: {reason}")]
    PolicyDenied {
        /// The peer that denied the request.
        peer: String,
        /// Reason for the denial.
        reason: String,
    },
    /// The peer's own upstream failed during the exchange.
    #[error("{peer} lost its upstream in the middle of the exchange")]
    UpstreamReset {
        /// The peer whose upstream failed.
        peer: String,
    },
    /// The peer cancelled the exchange.
    #[error("{peer} cancelled the exchange")]
    Cancelled {
        /// The peer that cancelled.
        peer: String,
    },
    /// An operation timed out.
    #[error("timed out waiting for {what}")]
    Deadline {
        /// Description of the operation.
        what: String,
    },
    /// The connection was lost during the exchange.
    #[error("the connection to {peer} was lost: {reason}")]
    Lost {
        /// The peer of the connection.
        peer: String,
        /// The transport's error message.
        reason: String,
    },
    /// A newer session of the same agent replaced this one.
    #[error("{peer} has a newer session; only one agent may run with the same certificate")]
    Superseded {
        /// The peer whose session ended.
        peer: String,
    },
    /// A message body ended without its last frame.
    #[error("a message ended before its last frame")]
    Truncated,
    /// The peer violated the protocol.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// Name of the message.
        what: &'static str,
        /// Description of the violation.
        reason: String,
    },
    /// A message exceeds its size limit.
    #[error("{what} is larger than {limit} bytes; reduce its size")]
    TooLarge {
        /// Name of the message.
        what: &'static str,
        /// The limit in bytes.
        limit: usize,
    },
    /// The local source of a body failed.
    #[error("the body's source failed")]
    Body(#[source] BoxError),
    /// A local stream failed.
    #[error("copying between a stream and its upstream failed")]
    Io(#[source] io::Error),
    /// The tunnel's UDP port cannot be bound.
    #[error("cannot listen on {address} (udp); free the port or configure another")]
    Bind {
        /// The address.
        address: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A connection to a server could not be established.
    #[error("cannot connect to {server}: {reason}")]
    Connect {
        /// Name or address of the server.
        server: String,
        /// Reason for the failure.
        reason: String,
    },
    /// Keys or certificates are unusable.
    #[error("{what}: {reason}")]
    Credentials {
        /// The operation that failed.
        what: &'static str,
        /// Reason for the failure.
        reason: String,
    },
    /// A certificate does not have the required identity.
    #[error("certificate identity check failed: {reason}")]
    Identity {
        /// Description of the mismatch.
        reason: String,
    },
    /// An identity assertion is invalid.
    #[error("the identity assertion is invalid: {reason}")]
    Assertion {
        /// Reason why it is invalid.
        reason: String,
    },
    /// The text is not an enrolment token.
    #[error("not an enrolment token: {reason}; copy the whole token, `het1.<id>.<secret>.<checksum>`")]
    Token {
        /// Reason why it is invalid.
        reason: &'static str,
    },
    /// The server rejected the enrolment.
    #[error("the server refused the enrolment: {reason}")]
    EnrolmentRefused {
        /// The server's message.
        reason: String,
    },
}

/// Delivery status of the request of a failed exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The peer's upstream has certainly not received the request.
    NotDelivered,
    /// The request may or may not have been applied.
    Unknown,
}

impl TunnelError {
    /// Returns true if either end of a TLS handshake did not know the CA of the other. The transports report this only
    /// as text.
    pub fn is_unknown_ca(&self) -> bool {
        let text = self.to_string();
        text.contains("UnknownIssuer") || text.contains("UnknownCA")
    }

    /// Returns true if the same request may succeed later. This does not mean that it is safe to repeat: see
    /// [`TunnelError::certainly_not_delivered`].
    pub const fn retryable(&self) -> bool {
        match self {
            Self::NotConnected { .. }
            | Self::NotDialed { .. }
            | Self::Busy { .. }
            | Self::Draining { .. }
            | Self::NoLeader { .. }
            | Self::UpstreamReset { .. }
            | Self::Cancelled { .. }
            | Self::Deadline { .. }
            | Self::Lost { .. }
            | Self::Superseded { .. }
            | Self::Truncated
            | Self::Io(_)
            | Self::Connect { .. } => true,
            Self::PolicyDenied { .. }
            | Self::Revoked { .. }
            | Self::UnsupportedFormat { .. }
            | Self::Malformed { .. }
            | Self::TooLarge { .. }
            | Self::Body(_)
            | Self::Bind { .. }
            | Self::Credentials { .. }
            | Self::Identity { .. }
            | Self::Assertion { .. }
            | Self::Token { .. }
            | Self::EnrolmentRefused { .. } => false,
        }
    }

    /// Returns the delivery status of the request.
    pub const fn delivery(&self) -> Delivery {
        match self {
            Self::NotConnected { .. }
            | Self::NotDialed { .. }
            | Self::Busy { .. }
            | Self::Draining { .. }
            | Self::NoLeader { .. }
            | Self::Revoked { .. }
            | Self::UnsupportedFormat { .. }
            | Self::PolicyDenied { .. }
            | Self::Bind { .. }
            | Self::Connect { .. }
            | Self::Credentials { .. }
            | Self::Identity { .. }
            | Self::Assertion { .. }
            | Self::Token { .. } => Delivery::NotDelivered,
            Self::UpstreamReset { .. }
            | Self::Cancelled { .. }
            | Self::Deadline { .. }
            | Self::Lost { .. }
            | Self::Superseded { .. }
            | Self::Truncated
            | Self::Malformed { .. }
            | Self::TooLarge { .. }
            | Self::Body(_)
            | Self::Io(_)
            | Self::EnrolmentRefused { .. } => Delivery::Unknown,
        }
    }

    /// Returns true if the request, even a mutating one, can be retried without being applied twice.
    pub const fn certainly_not_delivered(&self) -> bool {
        matches!(self.delivery(), Delivery::NotDelivered)
    }

    /// Returns the gRPC status code and message that make etcd clients react correctly.
    ///
    /// etcd's client retries a Txn automatically only on "there is no connection available", so that message is used
    /// only if the request was certainly not delivered.
    pub const fn grpc_status(&self) -> (u32, &'static str) {
        const UNAVAILABLE: u32 = 14;
        match self {
            Self::PolicyDenied { .. } => (7, "the store refused the call by its policy"),
            Self::TooLarge { .. } => (3, "etcdserver: request is too large"),
            Self::Malformed { .. } => (13, "protocol error in the tunnel to the store"),
            Self::Cancelled { .. } | Self::Body(_) => (1, "the call was cancelled"),
            _ if self.certainly_not_delivered() => (UNAVAILABLE, "there is no connection available"),
            _ => (
                UNAVAILABLE,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
        }
    }

    /// Returns the code that reports this error to the peer.
    pub(crate) const fn code(&self) -> Code {
        match self {
            Self::NotConnected { .. } | Self::NotDialed { .. } | Self::Connect { .. } => Code::NotDialed,
            Self::Busy { .. } => Code::Busy,
            Self::Draining { .. } => Code::Draining,
            Self::NoLeader { .. } => Code::NoLeader,
            Self::Revoked { .. } => Code::Revoked,
            Self::PolicyDenied { .. } | Self::Identity { .. } | Self::Assertion { .. } => Code::PolicyDenied,
            Self::Cancelled { .. } => Code::Cancelled,
            Self::Deadline { .. } => Code::Deadline,
            Self::Malformed { .. } => Code::Malformed,
            Self::UnsupportedFormat { .. } => Code::PolicyDenied,
            Self::TooLarge { .. } => Code::TooLarge,
            Self::Superseded { .. } => Code::Superseded,
            Self::UpstreamReset { .. }
            | Self::Lost { .. }
            | Self::Truncated
            | Self::Body(_)
            | Self::Io(_)
            | Self::Bind { .. }
            | Self::Credentials { .. }
            | Self::Token { .. }
            | Self::EnrolmentRefused { .. } => Code::UpstreamReset,
        }
    }

    pub(crate) fn deadline(what: &str) -> impl FnOnce(Elapsed) -> Self {
        let what = what.to_owned();
        move |_elapsed| Self::Deadline { what }
    }

    pub(crate) fn connect(server: &str, reason: impl ToString) -> Self {
        Self::Connect {
            server: server.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// Returns true if the server refused the handshake, because it has too many in progress.
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, Self::Connect { reason, .. } if reason == Self::OVERLOADED)
    }

    /// Reason of a handshake that ends with `CONNECTION_REFUSED` (RFC 9000, section 5.2.2).
    pub(crate) const OVERLOADED: &str = "too many clients are connecting to it; try again";

    pub(crate) fn lost(peer: &str, reason: impl ToString) -> Self {
        Self::Lost {
            peer: peer.to_owned(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn malformed(what: &'static str, reason: impl ToString) -> Self {
        Self::Malformed {
            what,
            reason: reason.to_string(),
        }
    }

    pub(crate) fn credentials(what: &'static str) -> impl Fn(String) -> Self {
        move |reason| Self::Credentials { what, reason }
    }
}

/// Reason why a connection is not relayed. A peer's message is reduced to one line of printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// This path is unavailable. Another server may have one.
    #[error("{0}")]
    Unavailable(String),
    /// The request was denied, or the destination does not accept connections. Another server would not help.
    #[error("{0}")]
    Failed(String),
}

impl DialError {
    /// Returns true if the same request may succeed through another server.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Unavailable(_) => true,
            Self::Failed(_) => false,
        }
    }
}

impl From<TunnelError> for DialError {
    fn from(error: TunnelError) -> Self {
        // The error may contain the reason with which the peer closed its connection.
        Self::Unavailable(printable(&error.to_string()))
    }
}

/// Bounds a message, and removes what could forge a line in a log or an HTTP response.
pub(crate) fn printable(text: &str) -> String {
    let visible = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    text.chars().take(MESSAGE_MAX).map(visible).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_undelivered_calls_let_etcd_clients_retry_a_txn() {
        let peer = || "eu".to_owned();
        let undelivered = [
            TunnelError::NotConnected { peer: peer() },
            TunnelError::Draining { peer: peer() },
            TunnelError::Busy { peer: peer() },
            TunnelError::NoLeader { peer: peer() },
            TunnelError::NotDialed {
                peer: peer(),
                reason: String::new(),
            },
        ];
        for error in undelivered {
            assert!(error.certainly_not_delivered() && error.retryable(), "{error}");
            assert_eq!(error.grpc_status(), (14, "there is no connection available"));
        }
        let unknown = [
            TunnelError::lost("eu", "gone"),
            TunnelError::UpstreamReset { peer: peer() },
            TunnelError::Truncated,
            TunnelError::Deadline { what: "x".into() },
        ];
        for error in unknown {
            assert!(!error.certainly_not_delivered() && error.retryable(), "{error}");
            assert_eq!(error.grpc_status().0, 14);
            assert_ne!(error.grpc_status().1, "there is no connection available");
        }
    }
}
