//! Keeps agents away from this server for the duration of a drill.

use super::{Hub, Inner};
use crate::error::TunnelError;
use crate::error_code::Code;
use crate::quic::Conn;
use std::collections::BTreeSet;

/// Reason that a blocked agent receives. It redials with backoff, as after any lost connection.
const REASON: &str = "a drill separates this agent from this server";

/// The agents that may have no session with a hub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BlockedAgents {
    /// Every agent may connect.
    #[default]
    None,
    /// The agents of these connected clusters are blocked.
    Clusters(BTreeSet<String>),
    /// Every agent is blocked, except those of these connected clusters.
    AllExcept(BTreeSet<String>),
    /// Every agent is blocked.
    All,
}

impl BlockedAgents {
    pub(super) fn contains(&self, cluster: &str) -> bool {
        match self {
            Self::None => false,
            Self::Clusters(clusters) => clusters.contains(cluster),
            Self::AllExcept(clusters) => !clusters.contains(cluster),
            Self::All => true,
        }
    }
}

impl Hub {
    /// Replaces the set of blocked agents, and closes their sessions.
    pub fn block_agents(&self, blocked: BlockedAgents) {
        *self.inner.blocked.write() = blocked.clone();
        let sessions = self.inner.sessions.read();
        for (_, slots) in sessions.iter().filter(|(cluster, _)| blocked.contains(cluster)) {
            for session in &slots.all {
                session.conn.close(Code::Busy, REASON);
            }
        }
    }

    /// Returns true if agents are blocked by default, as they are inside an isolated region.
    pub fn is_isolated(&self) -> bool {
        matches!(
            *self.inner.blocked.read(),
            BlockedAgents::All | BlockedAgents::AllExcept(_)
        )
    }
}

impl Inner {
    /// Closes `conn` and fails if the agent of `cluster` is blocked.
    pub(super) fn check_unblocked(&self, cluster: &str, conn: &Conn) -> Result<(), TunnelError> {
        if !self.blocked.read().contains(cluster) {
            return Ok(());
        }
        conn.close(Code::Busy, REASON);
        Err(TunnelError::NotDialed {
            peer: format!("server {}", self.name),
            reason: REASON.to_owned(),
        })
    }
}
