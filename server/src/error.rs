//! The server's error type.

use std::path::PathBuf;

/// Error that prevents a server from starting, or stops it. The messages are written for administrators.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] hanse_base::config::ConfigErrors),
    /// A key file, a certificate file or the data directory cannot be used.
    #[error("{description} {}: {reason}", path.display())]
    File {
        /// Description of the file.
        description: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// A listen address cannot be bound.
    #[error(
        "cannot listen on {address} ({description}): is another program using it? Change {key} or stop the other program"
    )]
    Listen {
        /// The listen address.
        address: std::net::SocketAddr,
        /// Purpose of the listener.
        description: &'static str,
        /// Configuration key that sets the address.
        key: &'static str,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// A component failed to start or failed while running.
    #[error("{component} failed")]
    Component {
        /// Name of the component.
        component: &'static str,
        /// The underlying error.
        #[source]
        source: hanse_base::BoxError,
    },
    /// Log entries are missing or the store is damaged, and the server could not rejoin.
    #[error("this server lost data and cannot rejoin under a new id: {reason}")]
    DataLost {
        /// Why it could not rejoin, and the remedy.
        reason: String,
        /// The error that revealed the data loss.
        #[source]
        source: Box<ServerError>,
    },
    /// A backup file is invalid or unreadable.
    #[error("{}", path.display())]
    Backup {
        /// Path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: hanse_state::backup::BackupError,
    },
    /// The key service cannot encrypt or decrypt the keyring.
    #[error("cannot use the KMS plugin at {}: {reason}", socket.display())]
    KeyService {
        /// Socket of the plugin.
        socket: PathBuf,
        /// The call that failed, and its error.
        reason: String,
    },
    /// A restore or a recovery was rejected.
    #[error("{0}")]
    Restore(String),
    /// A critical task failed while the server was running.
    #[error("the server stopped: {0}")]
    Task(String),
}

impl ServerError {
    /// Returns true if a restart without any change may succeed.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Config(_) | Self::File { .. } | Self::Backup { .. } | Self::Restore(_) => false,
            Self::Listen { .. }
            | Self::Component { .. }
            | Self::DataLost { .. }
            | Self::KeyService { .. }
            | Self::Task(_) => true,
        }
    }

    /// Creates the error for a failed component.
    pub fn component(component: &'static str, source: impl Into<hanse_base::BoxError>) -> Self {
        Self::Component {
            component,
            source: source.into(),
        }
    }
}
