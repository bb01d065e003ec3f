//! Errors of `hanse node`.

use hanse_api::nodes::credential::POST_JOIN_FAILED;
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki::PkiError;
use hanse_net::download::DownloadError;
use hanse_tunnel::TunnelError;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The field of the commands that run after the node has joined.
pub(crate) const POST_JOIN: &str = "postJoinCommands";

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
    #[error("{0} is not an executable on PATH; use an image that has it, or install it first")]
    MissingProgram(String),
    /// Nothing can be installed.
    #[error(
        "the machine has no kubelet, and programs are installed only under systemd; use an image with systemd, or one \
         with kubelet and a running containerd"
    )]
    NoSystemd,
    /// A setting of the kernel cannot be changed.
    #[error("cannot turn on the kernel setting {0}: {1}; run as root, on an image with modprobe and br_netfilter")]
    Kernel(&'static str, io::ErrorKind),
    /// containerd cannot be executed.
    #[error("{0:.400}; use an image with glibc 2.35 or later, or one that has containerd")]
    Containerd(String),
    /// There is no source for a program.
    #[error(
        "the machine has no {name} for Kubernetes {version}, and the catalog does not have that version; ask an \
         administrator to create the KubernetesVersion {version}"
    )]
    NotInCatalog {
        /// Name of the program.
        name: &'static str,
        /// Version of the tenant cluster.
        version: String,
    },
    /// A program cannot be downloaded or verified.
    #[error(transparent)]
    Download(#[from] DownloadError),
    /// The commands in this field of `vcluster.yaml` failed. Their output may contain secrets, so it is not repeated.
    #[error("privateNodes.joinNode.{0} failed ({1}); see the output of the join script, and correct the commands")]
    UserCommands(&'static str, String),
    /// The kubelet keeps exiting, with this message.
    #[error("the kubelet keeps exiting: {0:.400}; check privateNodes.kubelet.config, kubeletExtraArgs and the image")]
    Kubelet(String),
    /// A program failed.
    #[error("`{command}` failed: {reason}")]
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
    #[error("cannot listen on {address}; run as root, and stop the process that uses this port")]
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
    pub fn retryable(&self) -> bool {
        match self {
            Self::Enrolment(error) | Self::Tunnel(error) => error.retryable(),
            Self::Download(error) => error.retryable(),
            Self::Locked(_) | Self::Listen { .. } | Self::NotStarted(_) => true,
            Self::File { .. }
            | Self::MissingProgram(_)
            | Self::Containerd(_)
            | Self::NoSystemd
            | Self::Kernel(..)
            | Self::NotInCatalog { .. }
            | Self::UserCommands(..)
            | Self::Kubelet(_)
            | Self::Command { .. }
            | Self::NotJoined(_)
            | Self::AlreadyJoined { .. }
            | Self::Key(_)
            | Self::Revoked(_)
            | Self::Json(_) => false,
        }
    }

    /// Returns what the node's claim is to show, as `Reason: message`. It returns `None` if another machine or process
    /// may be joining with the same token, or if the servers have seen the cause themselves.
    pub fn report(&self) -> Option<String> {
        let message = error_chain(self);
        let reason = match self {
            Self::Enrolment(_) | Self::Locked(_) => return None,
            Self::MissingProgram(_) | Self::NoSystemd | Self::Kernel(..) | Self::Containerd(_) => "UnsupportedOS",
            Self::NotInCatalog { .. } => "VersionNotInCatalog",
            Self::Download(error) => error.reason(),
            Self::UserCommands(POST_JOIN, _) => POST_JOIN_FAILED,
            Self::UserCommands(..) => "CommandFailed",
            Self::Kubelet(_) => "KubeletFailed",
            _ => {
                return Some(format!(
                    "SetupFailed: {message}; check the image and its free space, and run as root"
                ));
            }
        };
        Some(format!("{reason}: {message}"))
    }

    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::File { action, path, source }
    }
}
