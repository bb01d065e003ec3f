//! Errors of the HTTPS client. They tell whether a failed request may have reached the server.

use hanse_base::clock::Elapsed;
use hanse_base::supervisor::error_chain;
use std::error::Error;
use std::io;

/// Error from creating a client.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The pinned CA certificates cannot be used.
    #[error("CA certificates: {0}")]
    InvalidCa(String),
    /// The system trust store is missing or empty.
    #[error("no system CA bundle found")]
    NoSystemCa,
    /// The proxy URL is invalid. It is not shown, because it may contain a password.
    #[error("HTTPS_PROXY is not a valid URL")]
    InvalidProxy,
    /// The TLS library rejected the configuration.
    #[error("cannot configure TLS: {0}")]
    Tls(String),
}

/// Stage at which a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureStage {
    /// The URL is invalid or not allowed, or its host name could not be resolved.
    Resolve,
    /// The connection was refused.
    Refused,
    /// Connecting failed for another reason, such as a timeout or an error at the proxy.
    Connect,
    /// The server's certificate is untrusted or does not match the host name.
    Untrusted,
    /// The TLS handshake failed for another reason.
    Handshake,
    /// The request may have reached the server.
    Exchange,
}

impl FailureStage {
    /// Returns true if the request certainly did not reach the server.
    pub const fn is_before_request(self) -> bool {
        match self {
            Self::Resolve | Self::Refused | Self::Connect | Self::Untrusted | Self::Handshake => true,
            Self::Exchange => false,
        }
    }

    /// Returns true if a retry within seconds may succeed.
    pub const fn is_transient(self) -> bool {
        match self {
            Self::Connect | Self::Handshake | Self::Exchange => true,
            Self::Resolve | Self::Refused | Self::Untrusted => false,
        }
    }
}

/// Error of a request that got no complete response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct TransportError {
    /// How far the request got.
    pub stage: FailureStage,
    /// Description of the cause, without the URL.
    pub reason: String,
}

impl TransportError {
    /// Creates an error at `stage`.
    pub fn new(stage: FailureStage, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { stage, reason }
    }

    pub(super) fn from_reqwest(error: reqwest::Error) -> Self {
        let error = error.without_url();
        // The two outermost errors, from reqwest and from hyper's pool, only say that the request failed.
        let outer = error.source().unwrap_or(&error);
        let cause = outer.source().unwrap_or(outer);
        if !error.is_connect() {
            return Self::new(FailureStage::Exchange, error_chain(cause));
        }
        // The type of hyper's proxy errors is private, so they can be recognized only by their text.
        if let Some(reason) = error_chain(cause).strip_prefix("tunnel error: ") {
            return Self::new(FailureStage::Connect, format!("proxy error: {reason}"));
        }

        let root = root_cause(cause);
        let io_kind = root.downcast_ref::<io::Error>().map(io::Error::kind);
        let stage = if error.is_dns() {
            FailureStage::Resolve
        } else if io_kind == Some(io::ErrorKind::ConnectionRefused) {
            return Self::new(FailureStage::Refused, "connection refused");
        } else if error.is_timeout() {
            return Self::new(FailureStage::Connect, "connection timed out");
        } else if matches!(root.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))) {
            FailureStage::Untrusted
        } else if cause.is::<io::Error>() {
            // Errors of the TCP connector have their own type. Only the TLS handshake returns plain I/O errors.
            FailureStage::Handshake
        } else {
            FailureStage::Connect
        };
        Self::new(stage, root.to_string())
    }
}

impl From<Elapsed> for TransportError {
    /// Converts the timeout of a request, which may have been sent by then.
    fn from(elapsed: Elapsed) -> Self {
        Self::new(FailureStage::Exchange, elapsed.to_string())
    }
}

/// Returns the innermost cause of `error`.
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    // `io::Error::source` skips the error that it wraps.
    match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => root_cause(wrapped),
        None => error.source().map_or(error, root_cause),
    }
}
