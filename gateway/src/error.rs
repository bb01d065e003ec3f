//! Errors that stop the whole gateway. A failed request produces a `Status` instead.

use std::io;

/// An error that prevents the gateway from running.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The gateway's TLS certificate or key is invalid.
    #[error("invalid gateway certificate or key; check that they match")]
    Certificate(#[source] rustls::Error),
    /// The listener can no longer accept connections.
    #[error("the gateway's listener failed")]
    Listener(#[source] io::Error),
}

impl GatewayError {
    /// Returns true if a retry may succeed without a configuration change.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Certificate(_) => false,
            Self::Listener(_) => true,
        }
    }
}
