//! Layout of the agent's data directory and shared directory.
//!
//! ```text
//! agent.crt, agent.key      the agent's identity
//! format                    the format version of this directory
//! agent.key.new             new key of a revoked agent that is re-enrolling
//! servers.json              latest server list
//! intent.json               latest intent, including tenant keys
//! regional-intents.json     the same from each regional registry
//! forgotten-<hash>          marks a vCluster that a restore has lost, until it is stopped
//! kubernetes/<version>/     the downloaded programs of a Kubernetes version
//! ports.json                allocated ports
//! audit/<id>.log            the audit log of a tenant's API server
//! s/<hash>.sock             a tenant's store socket (the path is limited to 107 bytes)
//! tenants/<id>/pki          keys and certificates
//! tenants/<id>/conf         kubeconfigs and kwok configuration
//! tenants/<id>/conf-b       the same, for the other [`Slot`]
//! tenants/<id>/config.json  the active configuration and its slot
//! tenants/<id>/epoch        the host epoch at which the processes were started
//! tenants/<id>/log          process output
//! tenants/<id>/run          process records
//! tenants/<id>/home         empty HOME directory for processes
//! tenants/<id>/cgroup.json  the tenant's cgroup
//! shared                    link to the shared directory, if there is one
//! ```
//!
//! Only the agent's user can enter the data directory. If tenants have their own users, everything that their processes
//! open is in the agent's shared directory instead, and `pki`, `conf` and `home` above are links to it:
//!
//! ```text
//! owner                     path of the data directory
//! programs/<hash>/          a Kubernetes program or kwok stage
//! tenants/<hash>/           pki, conf, home and the sockets of one tenant, readable by its group
//! ```

use hanse_crypto::pki::sha256_hex;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Maximum length of a Unix socket path. `sun_path` has 108 bytes, including the terminating NUL (unix(7)).
pub const SOCKET_PATH_MAX: usize = 107;
/// Number of hex digits of the hash in a file name. 48 bits are ample for the tenants of one host.
const SHORT_HASH_LEN: usize = 12;
/// Maximum length of `isolation.directory`. The rest of [`SOCKET_PATH_MAX`] is needed for the paths below it.
pub const ISOLATION_DIR_MAX: usize = 40;

/// The agent's certificate.
pub const CERT_FILE: &str = "agent.crt";
/// The agent's private key.
pub const KEY_FILE: &str = "agent.key";

/// Returns a hash of `text` that is short enough for socket paths.
pub(crate) fn short_hash(text: &str) -> String {
    let mut hash = sha256_hex(text.as_bytes());
    hash.truncate(SHORT_HASH_LEN);
    hash
}

/// One of the two places for a tenant's API server. Each has its own port, process record, log and configuration files,
/// so that a new API server can start beside the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slot {
    /// The slot in which a tenant starts.
    #[default]
    A,
    /// The slot after an odd number of upgrades.
    B,
}

impl Slot {
    /// Returns the other slot.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }

    /// Returns the name of the API server's process, port and log.
    pub const fn api_server_name(self) -> &'static str {
        match self {
            Self::A => "kube-apiserver",
            Self::B => "kube-apiserver-b",
        }
    }
}

/// Paths within an agent's data directory.
#[derive(Clone, Debug)]
pub struct Layout {
    root: PathBuf,
    shared: Option<PathBuf>,
    slot: Slot,
}

impl Layout {
    /// Creates the layout of the data directory `root`.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            shared: None,
            slot: Slot::default(),
        }
    }

    /// Returns the layout that has the files and sockets of tenants' processes in the shared directory `shared`.
    #[must_use]
    pub fn with_shared_dir(self, shared: &Path) -> Self {
        Self {
            shared: Some(shared.to_owned()),
            ..self
        }
    }

    /// Returns the layout whose tenant directories have the configuration files of `slot`.
    #[must_use]
    pub fn with_slot(self, slot: Slot) -> Self {
        Self { slot, ..self }
    }

    /// The link to the shared directory.
    pub fn shared_link(&self) -> PathBuf {
        self.root.join("shared")
    }

    /// Directory of the programs in the shared directory.
    pub fn programs(&self) -> Option<PathBuf> {
        self.shared.as_ref().map(|shared| shared.join("programs"))
    }

    fn shared_tenant(&self, tenant: &str) -> Option<PathBuf> {
        let shared = self.shared.as_ref()?;
        Some(shared.join("tenants").join(short_hash(tenant)))
    }

    /// The data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Directory of the downloaded Kubernetes versions.
    pub fn downloads(&self) -> PathBuf {
        self.root.join("kubernetes")
    }

    /// Directory of the records of the `helm` runtime, one for each tenant.
    pub fn releases(&self) -> PathBuf {
        self.root.join("releases")
    }

    /// The latest intent.
    pub fn intent_store(&self) -> PathBuf {
        self.root.join("intent.json")
    }

    /// The allocated ports.
    pub fn ports(&self) -> PathBuf {
        self.root.join("ports.json")
    }

    /// Directory of the audit logs.
    pub fn audit_logs(&self) -> PathBuf {
        self.root.join("audit")
    }

    /// The audit log of `tenant`. The caller must have validated the ID.
    pub fn audit_log(&self, tenant: &str) -> PathBuf {
        self.audit_logs().join(format!("{tenant}.log"))
    }

    /// Directory of the sockets.
    pub fn sockets(&self) -> PathBuf {
        self.root.join("s")
    }

    /// The store socket of `tenant`.
    pub fn socket(&self, tenant: &str) -> PathBuf {
        let dir = self.shared_tenant(tenant).unwrap_or_else(|| self.sockets());
        dir.join(format!("{}.sock", short_hash(tenant)))
    }

    /// Directory of all tenants.
    pub fn tenants(&self) -> PathBuf {
        self.root.join("tenants")
    }

    /// Directory of `tenant`. The caller must have validated the ID.
    pub fn tenant(&self, tenant: &str) -> TenantDir {
        let root = self.tenants().join(tenant);
        TenantDir {
            readable: self.shared_tenant(tenant).unwrap_or_else(|| root.clone()),
            root,
            slot: self.slot,
        }
    }
}

/// The directory of one tenant.
#[derive(Clone, Debug)]
pub struct TenantDir {
    root: PathBuf,
    readable: PathBuf,
    slot: Slot,
}

impl TenantDir {
    /// Returns the directory as a container sees it at `root`.
    pub(crate) fn mounted(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            readable: root.to_owned(),
            slot: Slot::default(),
        }
    }

    /// Returns the directory with the configuration files of `slot`.
    #[must_use]
    pub fn with_slot(self, slot: Slot) -> Self {
        Self { slot, ..self }
    }

    /// The active configuration and its slot.
    pub fn configs(&self) -> PathBuf {
        self.root.join("config.json")
    }

    /// The host epoch at which the processes were started.
    pub fn epoch(&self) -> PathBuf {
        self.root.join("epoch")
    }

    /// The directory itself. The tenant's processes may be unable to reach it.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory for everything that the tenant's processes open.
    pub fn readable(&self) -> &Path {
        &self.readable
    }

    /// The links from [`Self::root`] to [`Self::readable`] with their targets, for when the two differ.
    pub fn links(&self) -> [(PathBuf, PathBuf); 3] {
        ["pki", "conf", "home"].map(|name| (self.root.join(name), self.readable.join(name)))
    }

    /// The record of the tenant's cgroup.
    pub fn cgroup_record(&self) -> PathBuf {
        self.root.join("cgroup.json")
    }

    /// Keys and certificates.
    pub fn pki(&self) -> PathBuf {
        self.readable.join("pki")
    }

    /// Kubeconfigs and other configuration.
    pub fn conf(&self) -> PathBuf {
        self.readable.join(match self.slot {
            Slot::A => "conf",
            Slot::B => "conf-b",
        })
    }

    /// Process output.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// Process records.
    pub fn run(&self) -> PathBuf {
        self.root.join("run")
    }

    /// `HOME` directory of the processes.
    pub fn home(&self) -> PathBuf {
        self.readable.join("home")
    }

    /// All directories that must exist, parents first.
    pub fn all(&self) -> [PathBuf; 6] {
        [
            self.root.clone(),
            self.pki(),
            self.conf(),
            self.log(),
            self.run(),
            self.home(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_fit_below_the_longest_isolation_directory() {
        let shared = format!("/{}/agent-{}", "x".repeat(ISOLATION_DIR_MAX - 1), short_hash(""));
        let layout = Layout::new(Path::new("/d")).with_shared_dir(Path::new(&shared));
        let socket = layout.socket("a");
        assert!(socket.as_os_str().len() <= SOCKET_PATH_MAX);
        assert_eq!(socket.parent(), Some(layout.tenant("a").readable()));
    }

    #[test]
    fn socket_paths_are_short_and_unique() {
        let layout = Layout::new(Path::new("/d"));
        let a = layout.socket("tenant-a");
        let b = layout.socket(&"b".repeat(200));
        assert_ne!(a, b);
        assert_eq!(b.as_os_str().len(), "/d/s/".len() + 12 + ".sock".len());
    }
}
