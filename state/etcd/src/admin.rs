//! The interface for administrative etcd calls: membership changes and leadership transfer. Tenant connections have no
//! [`ClusterAdmin`] and see only one member, the server that handles their request.

use async_trait::async_trait;
use hanse_state::StoreError;
use hanse_state::pb;
use hanse_telemetry::metrics::MetricFamily;
use std::fmt;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};

/// Response metadata key that gives a detailed reason for a rejected membership change, in addition to etcd's fixed
/// message.
const REASON_HEADER: &str = "hanse-reason";

/// Error from a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveLeaderError {
    /// This member is not the leader.
    #[error("this member is not the leader; send the request to the leader")]
    NotLeader,
    /// The target is not a voting member.
    #[error("no voting member has that ID")]
    BadTransferee,
    /// The target did not become the leader in time.
    #[error("the leadership transfer timed out; check which member is the leader and try again")]
    Timeout,
}

impl MoveLeaderError {
    /// Returns true if retrying the same call later may succeed.
    pub const fn retryable(self) -> bool {
        match self {
            Self::Timeout => true,
            Self::NotLeader | Self::BadTransferee => false,
        }
    }

    /// Converts the error to etcd's gRPC status.
    pub(crate) fn status(self) -> Status {
        match self {
            Self::NotLeader => Status::failed_precondition("etcdserver: not leader"),
            Self::BadTransferee => Status::failed_precondition("etcdserver: bad leader transferee"),
            Self::Timeout => Status::unavailable("etcdserver: request timed out, leader transfer took too long"),
        }
    }
}

/// The reasons for rejecting a membership change that etcd defines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberErrorKind {
    /// The member does not exist.
    NotFound,
    /// The member ID is already in use.
    IdExists,
    /// Another member already has the peer URL.
    UrlExists,
    /// The peer URLs are invalid.
    BadUrls,
    /// Only a learner can be promoted.
    NotLearner,
    /// The learner has not caught up with the leader.
    NotReady,
    /// The maximum number of learners has been reached.
    TooManyLearners,
    /// Too few voters of the new configuration have been started.
    NotEnoughStarted,
    /// Too few voters of the new configuration are reachable.
    Unhealthy,
}

/// Error from a membership change.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MemberChangeError {
    /// The change is not allowed, either temporarily or permanently.
    #[error("{reason}")]
    Rejected {
        /// The corresponding etcd error.
        kind: MemberErrorKind,
        /// Details of the problem and its remedy.
        reason: String,
    },
    /// The store failed to apply the change.
    #[error("cannot change the membership")]
    Store(#[from] StoreError),
}

impl MemberChangeError {
    /// Creates a [`MemberChangeError::Rejected`].
    pub fn rejected(kind: MemberErrorKind, reason: impl fmt::Display) -> Self {
        let reason = reason.to_string();
        Self::Rejected { kind, reason }
    }

    /// Returns true if retrying the same call later may succeed.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Rejected { kind, .. } => match kind {
                MemberErrorKind::NotReady | MemberErrorKind::NotEnoughStarted | MemberErrorKind::Unhealthy => true,
                MemberErrorKind::NotFound
                | MemberErrorKind::IdExists
                | MemberErrorKind::UrlExists
                | MemberErrorKind::BadUrls => false,
                MemberErrorKind::NotLearner | MemberErrorKind::TooManyLearners => false,
            },
            Self::Store(error) => error.retryable(),
        }
    }

    /// Converts the error to etcd's gRPC status, which clients match on. The detailed reason is attached as metadata.
    pub(crate) fn status(self) -> Status {
        let (kind, reason) = match self {
            Self::Rejected { kind, reason } => (kind, reason),
            Self::Store(error) => return error.status(),
        };

        let mut status = match kind {
            MemberErrorKind::NotFound => Status::not_found("etcdserver: member not found"),
            MemberErrorKind::IdExists => Status::failed_precondition("etcdserver: member ID already exist"),
            MemberErrorKind::UrlExists => Status::failed_precondition("etcdserver: Peer URLs already exists"),
            MemberErrorKind::BadUrls => Status::invalid_argument("etcdserver: given member URLs are invalid"),
            MemberErrorKind::NotLearner => Status::failed_precondition("etcdserver: can only promote a learner member"),
            MemberErrorKind::NotReady => Status::failed_precondition(
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            MemberErrorKind::TooManyLearners => {
                Status::failed_precondition("etcdserver: too many learner members in cluster")
            }
            MemberErrorKind::NotEnoughStarted => {
                Status::failed_precondition("etcdserver: re-configuration failed due to not enough started members")
            }
            MemberErrorKind::Unhealthy => Status::unavailable("etcdserver: unhealthy cluster"),
        };

        if let Ok(reason) = reason.parse::<MetadataValue<Ascii>>() {
            status.metadata_mut().insert(REASON_HEADER, reason);
        }
        status
    }
}

/// A membership change requested through the etcd API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a member.
    Add {
        /// URLs at which peers reach the member.
        peer_urls: Vec<String>,
        /// If true, the member joins as a learner.
        learner: bool,
    },
    /// Permanently removes a member.
    Remove(u64),
    /// Changes a member's peer URLs.
    Update {
        /// ID of the member.
        id: u64,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Promotes a learner to a voter.
    Promote(u64),
}

/// Administrative operations on the Raft cluster behind a store.
#[async_trait]
pub trait ClusterAdmin: fmt::Debug + Send + Sync + 'static {
    /// Returns all members with their URLs, ordered by ID. If `linearizable` is true, the list is as current as the
    /// leader's.
    ///
    /// # Errors
    ///
    /// Returns an error if the membership cannot be read, for example because there is no leader.
    async fn members(&self, linearizable: bool) -> Result<Vec<pb::Member>, StoreError>;
    /// Applies a membership change. Returns the affected member, if it still exists, and the new member list.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is rejected or cannot be committed.
    async fn change_members(
        &self,
        change: MemberChange,
    ) -> Result<(Option<pb::Member>, Vec<pb::Member>), MemberChangeError>;
    /// Transfers leadership from this member to the member `to`.
    ///
    /// # Errors
    ///
    /// Returns an error if this member is not the leader, the target is not a voter, or the transfer times out.
    async fn move_leader(&self, to: u64) -> Result<(), MoveLeaderError>;
    /// Returns additional metrics of the member, beyond those of the store.
    fn metric_families(&self) -> Vec<MetricFamily> {
        Vec::new()
    }
}
