//! Errors of `hanse node`.

use hanse_runtime::pki::PkiError;
use hanse_tunnel::TunnelError;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Error of joining or running a node.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A file cannot be used.
    #[error("cannot {action} {}", .path.display())]
    File {
        /// The operation that failed.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A required program is missing.
    #[error("{0} is not an executable on PATH; a node needs kubelet, containerd and ip (iproute2)")]
    MissingProgram(String),
    /// A program failed.
    #[error("`{command}` failed: {reason}; check that this runs as root")]
    Command {
        /// The command line.
        command: String,
        /// Its error output, or why it did not run.
        reason: String,
    },
    /// The machine has no identity.
    #[error("{} belongs to no node; run the command that `hanse node token` prints", .0.display())]
    NotJoined(PathBuf),
    /// The machine has the identity of another claim.
    #[error(
        "this machine has already joined as node {name}; to join again, delete that node's claim, stop `hanse node \
         run` and the kubelet, and remove {}", .data_dir.display()
    )]
    AlreadyJoined {
        /// Name of the node.
        name: String,
        /// The data directory.
        data_dir: PathBuf,
    },
    /// Another process holds a lock in the data directory.
    #[error("another `hanse node` process has locked {}; stop it first", .0.display())]
    Locked(PathBuf),
    /// The node's key cannot be generated.
    #[error("cannot generate the key of this node")]
    Key(#[source] PkiError),
    /// The enrolment failed.
    #[error("cannot join")]
    Enrolment(#[source] TunnelError),
    /// The tunnel cannot be started with the stored credentials and servers.
    #[error("cannot start the tunnel")]
    Tunnel(#[from] TunnelError),
    /// The servers reject the node.
    #[error(
        "the credential of this node is no longer valid: its claim was deleted, or its certificate expired long ago; \
         to join again, remove {} and create a token with `hanse node token`", .0.display()
    )]
    Revoked(PathBuf),
    /// The node-local address of the API server cannot be bound.
    #[error("cannot listen on {address}; stop the process that uses this port")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The long-running process did not start.
    #[error("`hanse node run` did not start; see {0}")]
    NotStarted(String),
    /// A message or a file is not valid JSON.
    #[error("cannot encode or decode the settings of this node; check that hanse is as new as the servers")]
    Json(#[from] serde_json::Error),
}

impl NodeError {
    /// Returns true if the same command may succeed later.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Enrolment(error) | Self::Tunnel(error) => error.retryable(),
            Self::Locked(_) | Self::Listen { .. } | Self::NotStarted(_) => true,
            Self::File { .. }
            | Self::MissingProgram(_)
            | Self::Command { .. }
            | Self::NotJoined(_)
            | Self::AlreadyJoined { .. }
            | Self::Key(_)
            | Self::Revoked(_)
            | Self::Json(_) => false,
        }
    }

    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::File { action, path, source }
    }
}
