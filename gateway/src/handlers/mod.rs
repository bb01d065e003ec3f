//! Handlers of the endpoints that the gateway serves itself.
//!
//! - `ops`: health probes, version and metrics.
//! - `management`: the mount point of the management API.
//! - `backup`, `restore`: store backups and tenant restores, for administrators.
//! - `storage`: where snapshots and backups are kept, for administrators.
//! - `agent_values`: default values for the agent chart.
//! - `ca_bundle`: the certificates of the installation's CAs.
//! - `node_join`: the `hanse` binary for machines that join, and their reports of failures.
//! - `diagnostics`: the facts for `hanse doctor`.
//! - `keyring`: rotation of the CA and the encryption key, for administrators.
//! - `issuer`: the service account issuers of tenant clusters.
//! - `region`: the state of this server's region, which needs no quorum.
//! - `top`: the load on tenant clusters, summed over all servers.
//! - `ui`: the web UI.
//! - `session`, `heartbeat`: browser sessions, and the stream that tells the web UI whether its data is current.

pub(crate) mod agent_values;
pub(crate) mod backup;
pub(crate) mod ca_bundle;
pub(crate) mod diagnostics;
pub(crate) mod heartbeat;
pub(crate) mod issuer;
pub(crate) mod keyring;
pub(crate) mod management;
pub(crate) mod node_join;
pub(crate) mod ops;
pub(crate) mod region;
pub(crate) mod restore;
pub(crate) mod session;
pub(crate) mod storage;
pub(crate) mod top;
pub(crate) mod ui;
