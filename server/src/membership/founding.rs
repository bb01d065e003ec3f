//! The first server of an installation (`docs/design/servers.md#installation-on-machines`).
//!
//! Its configuration never allows it to bootstrap a cluster. It does so only with a one-time permit in its data
//! directory, so after losing that directory it cannot start a second, empty cluster with the same keys.

use super::join::{ServerAssignment, ServerDescription};
use crate::config::{HEARTBEATS_PER_ELECTION, InitialClusterState, MemberConfig, ServerConfig};
use crate::error::ServerError;
use crate::files::{self, RESTORE_MARKER};
use hanse_api::Timestamp;
use hanse_crypto::pki::{Ca, csr_for_key};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic};
use serde_json::json;
use std::io;
use std::path::Path;

/// Name of the permit in the data directory.
const PERMIT_FILE: &str = "bootstrap-permit";
/// Raft member ID of the first server.
const FIRST_ID: u64 = 1;
/// Time for a load balancer to notice that a server is stopping, in seconds.
const SHUTDOWN_DELAY_SECONDS: u64 = 10;

/// The first server, and the settings that later servers inherit from it.
#[derive(Clone, Debug)]
pub struct Founder {
    /// Its name, region and addresses.
    pub server: ServerDescription,
    /// HTTPS base URL that clients use.
    pub external_url: String,
    /// Raft election timeout in milliseconds.
    pub election_ms: u64,
}

impl Founder {
    /// Returns its identity and settings, in the form in which a joining server receives them.
    pub fn assignment(&self) -> ServerAssignment {
        ServerAssignment {
            id: FIRST_ID,
            region: self.server.region.clone(),
            members: vec![MemberConfig {
                id: FIRST_ID,
                name: self.server.name.clone(),
                region: self.server.region.clone(),
                gateway: self.server.gateway.clone(),
                raft: self.server.raft.clone(),
                tunnel: self.server.tunnel.clone(),
                key_sha256: None,
            }],
            settings: json!({
                "gateway": { "external_url": self.external_url, "shutdown_delay_seconds": SHUTDOWN_DELAY_SECONDS },
                "raft": { "election_ms": self.election_ms, "heartbeat_ms": self.election_ms / HEARTBEATS_PER_ELECTION },
            }),
        }
    }

    /// Issues its certificate for the private key `key_pem`.
    ///
    /// # Errors
    ///
    /// Returns an error if the key or an address is invalid.
    pub fn certificate(&self, ca: &Ca, key_pem: &str, now: Timestamp) -> Result<String, ServerError> {
        let step = "issuing the server's certificate";
        let csr = csr_for_key(&self.server.name, key_pem).map_err(|error| ServerError::component(step, error))?;
        let issued = self.server.certificate(ca, &csr, &self.external_url, now);
        issued.map_err(|reason| ServerError::component(step, reason))
    }
}

/// Returns true if a server has run in `data_dir`, or a restore has begun there.
pub fn has_data(data_dir: &Path) -> bool {
    files::store_dir(data_dir).exists() || data_dir.join("raft").exists() || data_dir.join(RESTORE_MARKER).exists()
}

/// Returns true if `data_dir` has a permit that has not been used.
pub fn has_permit(data_dir: &Path) -> bool {
    data_dir.join(PERMIT_FILE).exists()
}

/// Allows the server in the existing directory `data_dir` to bootstrap a cluster once.
///
/// # Errors
///
/// Returns an error if the permit cannot be written.
pub fn grant_permit(data_dir: &Path) -> Result<(), ServerError> {
    let written = write_atomic(&data_dir.join(PERMIT_FILE), b"", FileMode::Umask);
    written.map_err(|error| data_dir_error(data_dir, format!("cannot write {PERMIT_FILE}: {error}")))
}

/// Durably removes the permit, if there is one.
pub(crate) fn consume_permit(data_dir: &Path) -> Result<(), ServerError> {
    let path = data_dir.join(PERMIT_FILE);
    match std::fs::remove_file(&path).and_then(|()| sync_parent_dir(&path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(data_dir_error(
            data_dir,
            format!("cannot remove {PERMIT_FILE}: {error}"),
        )),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns true if this server may bootstrap a cluster.
pub(crate) fn may_bootstrap(config: &ServerConfig) -> bool {
    config.raft.initial_cluster_state == InitialClusterState::New || has_permit(&config.data_dir)
}

/// Fails if this server has no data, may not bootstrap a cluster, and knows no other server to join.
pub(crate) fn check_can_start(config: &ServerConfig) -> Result<(), ServerError> {
    if may_bootstrap(config) || has_data(&config.data_dir) || config.members.len() > 1 {
        return Ok(());
    }
    let reason = format!(
        "this server's data is gone, and starting without it would create a second installation. Check that its \
         disk is mounted. Otherwise run `hanse server remove {}`, and `hanse server join` with an empty directory. If \
         there is no other server, restore a backup with `hanse server restore`",
        config.name
    );
    Err(data_dir_error(&config.data_dir, reason))
}

fn data_dir_error(data_dir: &Path, reason: String) -> ServerError {
    ServerError::File {
        description: "the data directory",
        path: data_dir.to_owned(),
        reason,
    }
}
