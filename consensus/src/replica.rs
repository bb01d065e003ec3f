//! This server's replica of one Raft group: the group, and the components that are built on it.

use crate::election::pre_vote::PreVoteTracker;
use crate::group::Group;
use crate::propose::Proposer;
use crate::read::read_index::Reader;
use crate::recovery::peer_progress::PeerProgress;
use std::sync::Arc;

/// A group with its write path, its read path and what it remembers about its peers.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reader: Arc<Reader>,
    /// The last pre-vote granted to another server.
    pub(crate) pre_votes: Arc<PreVoteTracker>,
    /// Durable log positions that leaders have reported to this server.
    pub(crate) peer_progress: PeerProgress,
}
