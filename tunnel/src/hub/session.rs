//! The state of one agent connection at the server.

use super::renewal::AgentCertificate;
use crate::identity::Protocol;
use crate::interface::SessionInfo;
use crate::quic::Conn;
use crate::wire::ReplicaState;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::{Notify, Semaphore};

/// Maximum number of reports of one agent that are read at once. Each may be large.
const REPORTS_MAX: usize = 4;

/// An agent's connection that has completed the hello exchange.
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) protocol: Protocol,
    /// Name of the replica, or empty if the agent is a single process.
    pub(super) replica: String,
    pub(super) state: Mutex<ReplicaState>,
    /// Triggers a [`crate::wire::ReplicaAck`].
    pub(super) ack: Notify,
    /// True while the keep-alives on a replica's store connection are missing.
    pub(super) is_silent: AtomicBool,
    /// Sequence number of the latest request that was sent on this session.
    pub(super) last_use: AtomicU64,
    pub(super) conn: Conn,
    pub(super) info: SessionInfo,
    /// Hash of the agent's public key.
    pub(super) key: String,
    pub(super) certificate: AgentCertificate,
    /// The unsent intent of each registry. `None` is the management group.
    pub(super) intents: Mutex<BTreeMap<Option<u32>, Bytes>>,
    pub(super) has_intents: Notify,
    /// Triggers a liveness probe.
    pub(super) probe: Notify,
    /// Permits of the reports for the management group.
    pub(super) reports: Semaphore,
    /// Permits of the reports for regional registries.
    pub(super) regional_reports: Semaphore,
}

impl Session {
    pub(super) fn new(
        id: u64,
        protocol: Protocol,
        replica: String,
        conn: Conn,
        info: SessionInfo,
        key: String,
        certificate: AgentCertificate,
    ) -> Self {
        Self {
            id,
            protocol,
            replica,
            state: Mutex::default(),
            ack: Notify::new(),
            is_silent: AtomicBool::new(false),
            last_use: AtomicU64::new(0),
            conn,
            info,
            key,
            certificate,
            intents: Mutex::default(),
            has_intents: Notify::new(),
            probe: Notify::new(),
            reports: Semaphore::new(REPORTS_MAX),
            regional_reports: Semaphore::new(REPORTS_MAX),
        }
    }
}
