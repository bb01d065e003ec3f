//! Layout of the agent's data directory.
//!
//! ```text
//! agent.crt, agent.key      the agent's identity
//! agent.key.new             new key of a revoked agent that is re-enrolling
//! servers.json              latest server list
//! intent.json               latest intent, including tenant keys
//! ports.json                allocated ports
//! s/<hash>.sock             a tenant's store socket (the path is limited to 107 bytes)
//! tenants/<id>/pki          keys and certificates
//! tenants/<id>/conf         kubeconfigs and kwok configuration
//! tenants/<id>/log          process output
//! tenants/<id>/run          process records
//! tenants/<id>/home         empty HOME directory for processes
//! ```

use hanse_runtime::pki::sha256_hex;
use std::path::{Path, PathBuf};

/// Maximum length of a Unix socket path. `sun_path` has 108 bytes, including the terminating NUL (unix(7)).
pub const SOCKET_PATH_MAX: usize = 107;
/// Number of hex digits of the hash in a socket name. 48 bits are ample for the tenants of one host.
const SOCKET_HASH_LEN: usize = 12;

/// Paths within an agent's data directory.
#[derive(Clone, Debug)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    /// Creates the layout of the data directory `root`.
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    /// The data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The agent's certificate.
    pub fn cert(&self) -> PathBuf {
        self.root.join("agent.crt")
    }

    /// The agent's private key.
    pub fn key(&self) -> PathBuf {
        self.root.join("agent.key")
    }

    /// The new key with which a revoked agent re-enrols.
    pub fn next_key(&self) -> PathBuf {
        self.root.join("agent.key.new")
    }

    /// The server list.
    pub fn servers(&self) -> PathBuf {
        self.root.join("servers.json")
    }

    /// The latest intent.
    pub fn intent_store(&self) -> PathBuf {
        self.root.join("intent.json")
    }

    /// The allocated ports.
    pub fn ports(&self) -> PathBuf {
        self.root.join("ports.json")
    }

    /// Directory of the sockets.
    pub fn sockets(&self) -> PathBuf {
        self.root.join("s")
    }

    /// The store socket of `tenant`.
    pub fn socket(&self, tenant: &str) -> PathBuf {
        let mut name = sha256_hex(tenant.as_bytes());
        name.truncate(SOCKET_HASH_LEN);
        name.push_str(".sock");
        self.sockets().join(name)
    }

    /// Directory of all tenants.
    pub fn tenants(&self) -> PathBuf {
        self.root.join("tenants")
    }

    /// Directory of `tenant`. The caller must have validated the ID.
    pub fn tenant(&self, tenant: &str) -> TenantDir {
        TenantDir {
            root: self.tenants().join(tenant),
        }
    }
}

/// The directory of one tenant.
#[derive(Clone, Debug)]
pub struct TenantDir {
    root: PathBuf,
}

impl TenantDir {
    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Keys and certificates.
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// Kubeconfigs and other configuration.
    pub fn conf(&self) -> PathBuf {
        self.root.join("conf")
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
        self.root.join("home")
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
    fn socket_paths_are_short_and_unique() {
        let layout = Layout::new(Path::new("/d"));
        let (a, b) = (layout.socket("tenant-a"), layout.socket(&"b".repeat(200)));
        assert_ne!(a, b);
        assert_eq!(b.as_os_str().len(), "/d/s/".len() + 12 + ".sock".len());
    }
}
