//! Error types of the consensus layer.

use crate::types::{GroupId, MembershipRejection, NodeId};
use hanse_state::StoreError;
use std::path::Path;

/// Error from decoding a stored record or a message.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The bytes are not a valid protobuf message of the expected type.
    #[error("cannot decode {item}: the record is damaged")]
    Malformed {
        /// Name of the item that was being decoded.
        item: &'static str,
        /// The decoder's error.
        source: prost::DecodeError,
    },
    /// The record was written by a newer version.
    #[error(
        "{item} has format {format}, which this version does not know: run the version that wrote it, or a newer one"
    )]
    UnknownFormat {
        /// Name of the item that was being decoded.
        item: &'static str,
        /// Format version found in the record.
        format: u32,
    },
    /// A required field is missing.
    #[error("{item} is missing from a record")]
    Missing {
        /// Name of the missing field.
        item: &'static str,
    },
    /// The record is well-formed, but its content is invalid.
    #[error("invalid {item}: {reason}")]
    Invalid {
        /// Name of the item that was being decoded.
        item: &'static str,
        /// Description of the problem.
        reason: String,
    },
}

/// Error from starting or operating a consensus node.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The configuration is invalid.
    #[error("consensus configuration, field {field}: {reason}")]
    Config {
        /// Name of the invalid field.
        field: &'static str,
        /// Description of the problem and its remedy.
        reason: String,
    },
    /// A certificate or key cannot be used.
    #[error("cannot set up TLS for the Raft port: {operation}")]
    Tls {
        /// The part of the TLS setup that failed.
        operation: String,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The Raft port cannot be opened.
    #[error(
        "cannot listen on {address} for other servers: is another process using it, or is the address not of this machine?"
    )]
    Listen {
        /// The listen address.
        address: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// Log entries that were durable are missing.
    #[error(
        "Raft group {group}: the log on disk ends at entry {found}, but this server had written entry {expected}: its data is damaged. \
         Do not start it on this data again: remove this server from the cluster, wipe its data directory, \
         and add it back under a new id"
    )]
    LogLost {
        /// The affected group.
        group: GroupId,
        /// Index that the log is known to have reached.
        expected: u64,
        /// Index of the last entry found.
        found: u64,
    },
    /// A vote that was durable is missing.
    #[error(
        "Raft group {group}: the vote on disk is of term {found}, but this server had voted in term {expected}: its data is damaged. \
         Do not start it on this data again: remove this server from the cluster, wipe its data directory, \
         and add it back under a new id"
    )]
    VoteLost {
        /// The affected group.
        group: GroupId,
        /// Term in which this server is known to have voted.
        expected: u64,
        /// Term of the vote found.
        found: u64,
    },
    /// A file outside the engine is corrupt.
    #[error(
        "{path} is damaged ({reason}), so this server's data cannot be verified. Remove this server from the \
         cluster, wipe its data directory, and add it back under a new id"
    )]
    Damaged {
        /// Path of the file.
        path: String,
        /// Description of the corruption.
        reason: String,
    },
    /// An operation on a file outside the engine failed.
    #[error("cannot {operation} {path}")]
    File {
        /// The operation that failed.
        operation: &'static str,
        /// Path of the file.
        path: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The store returned an error.
    #[error("the store failed")]
    Store(#[from] StoreError),
    /// A stored record cannot be decoded.
    #[error("a stored record cannot be read")]
    Codec(#[from] CodecError),
    /// openraft rejected an operation or has stopped.
    #[error("Raft group {group}: failed to {operation}: {reason}")]
    Raft {
        /// The affected group.
        group: GroupId,
        /// The operation that failed.
        operation: &'static str,
        /// openraft's error message.
        reason: String,
    },
    /// This server has no data, but the cluster knows that it once had some.
    #[error(
        "Raft group {group}: this server (id {id}) has no data, but the running cluster lists it as a member that \
         already held data. A server that lost its data must rejoin under a new id: remove it from the cluster, \
         and add it as a new server. In an installation of Hanse, run `hanse region replace REGION`, delete this \
         server's directory, and run `hanse server join`"
    )]
    DataGone {
        /// The affected group.
        group: GroupId,
        /// This server's ID.
        id: NodeId,
    },
    /// This server was removed from the cluster.
    #[error(
        "this server (id {id:x}) was removed from the cluster permanently: wipe its data directory and, to use it \
         again, add it under a new id"
    )]
    Removed {
        /// This server's ID.
        id: NodeId,
    },
    /// The data directory belongs to another server.
    #[error(
        "the data directory {path} belongs to the server with id {found:x}, and this one has id {id:x}: start it on its own data"
    )]
    ForeignData {
        /// Path of the directory.
        path: String,
        /// ID stored in the directory.
        found: NodeId,
        /// This server's ID.
        id: NodeId,
    },
    /// The running cluster has no member with this server's address.
    #[error(
        "no member of the running cluster has the address {address}: add this server first (member add), with this address"
    )]
    NotAdded {
        /// This server's address.
        address: String,
    },
    /// A membership change was rejected.
    #[error("the membership change was rejected")]
    ChangeRejected(#[source] MembershipRejection),
    /// A member that lost log entries could not rejoin under a new ID.
    #[error("this server (id {id:x}) could not rejoin the cluster under a new id: {reason}")]
    RejoinFailed {
        /// The member's old ID.
        id: NodeId,
        /// The peers' response, or the reason why there was none.
        reason: String,
    },
    /// An operation timed out.
    #[error("Raft group {group}: timed out after {seconds} s waiting for {operation}")]
    Timeout {
        /// The affected group.
        group: GroupId,
        /// The event that was awaited.
        operation: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
}

impl ConsensusError {
    /// Returns a mapper for errors from reading a file at startup. It distinguishes corruption from I/O failures.
    pub(crate) fn from_file_error(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |source| match source.kind() {
            std::io::ErrorKind::InvalidData => Self::Damaged {
                path,
                reason: source.to_string(),
            },
            _ => Self::File {
                operation,
                path,
                source,
            },
        }
    }

    /// Returns true if this server's data is lost or corrupt, so that it can only rejoin as a new member.
    pub const fn is_data_loss(&self) -> bool {
        matches!(
            self,
            Self::LogLost { .. } | Self::VoteLost { .. } | Self::Damaged { .. }
        )
    }

    /// Returns true if a retry may succeed without manual intervention.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Config { .. } | Self::Tls { .. } | Self::LogLost { .. } | Self::Codec(_) => false,
            Self::VoteLost { .. } | Self::Damaged { .. } => false,
            Self::DataGone { .. } | Self::Removed { .. } | Self::ForeignData { .. } | Self::NotAdded { .. } => false,
            // These conditions clear when a server recovers or a learner catches up.
            Self::ChangeRejected(rejection) => match rejection {
                MembershipRejection::NotCaughtUp { .. }
                | MembershipRejection::TooFewStarted { .. }
                | MembershipRejection::TooFewReachable { .. } => true,
                MembershipRejection::NoSuchMember { .. }
                | MembershipRejection::IdUsed { .. }
                | MembershipRejection::AddressTaken { .. } => false,
                MembershipRejection::NotLearner { .. } | MembershipRejection::TooManyLearners => false,
                MembershipRejection::Gone { .. } | MembershipRejection::WrongIdentity { .. } => false,
                MembershipRejection::StillRunning { .. } | MembershipRejection::NeededByGroup { .. } => true,
            },
            Self::Listen { .. } | Self::File { .. } | Self::Raft { .. } | Self::Timeout { .. } => true,
            Self::RejoinFailed { .. } => true,
            Self::Store(error) => error.retryable(),
        }
    }
}
