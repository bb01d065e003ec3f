//! The data directory of a node. Removing it removes the node's whole identity, including the kubelet's.

use crate::error::NodeError;
use hanse_os::fs::{FileMode, write_atomic};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// The default data directory.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/hanse-node";

/// The [`State`]. It is written last, so a machine that has it has all other files.
pub(crate) const STATE: &str = "node.json";
/// The node's private key, which never leaves the machine.
pub(crate) const KEY: &str = "node.key";
/// The node's certificate.
pub(crate) const CERT: &str = "node.crt";
/// The installation's CA certificate.
pub(crate) const CA: &str = "ca.crt";
/// The latest list of servers.
pub(crate) const SERVERS: &str = "servers.json";
/// The output of a node that runs detached.
pub(crate) const LOG: &str = "node.log";
/// The lock of the long-running process.
pub(crate) const RUN_LOCK: &str = "run.lock";

/// What a machine has joined as.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct State {
    /// UID of the claim.
    pub(crate) claim: String,
    /// Name of the node.
    pub(crate) name: String,
    /// Absolute path of the kubelet.
    pub(crate) kubelet: PathBuf,
    /// Generated arguments of the kubelet.
    pub(crate) kubelet_args: Vec<String>,
    /// The operator's arguments of the kubelet.
    pub(crate) extra_args: Vec<String>,
    /// Commands that run once the kubelet has its certificate.
    pub(crate) post_join_commands: Vec<String>,
    /// True if systemd runs the kubelet. Otherwise `hanse node run` does.
    pub(crate) systemd: bool,
    /// The first URL that the machine joined with. It may be the only address that the machine can reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) url: Option<String>,
}

impl State {
    /// Returns the arguments of the kubelet. The operator's come last, so they take precedence.
    pub(crate) fn all_kubelet_args(&self) -> Vec<String> {
        [self.kubelet_args.as_slice(), self.extra_args.as_slice()].concat()
    }
}

/// The absolute path of a data directory.
#[derive(Clone, Debug)]
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    pub(crate) fn new(path: &Path) -> Result<Self, NodeError> {
        let absolute = std::path::absolute(path);
        absolute.map(Self).map_err(NodeError::file("resolve", path))
    }

    pub(crate) fn root(&self) -> &Path {
        &self.0
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Creates the directory and the subdirectory `name`, which only the owner can access.
    pub(crate) fn create(&self, name: &str) -> Result<(), NodeError> {
        let path = self.path(name);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.map_err(NodeError::file("create", &path))
    }

    pub(crate) fn read(&self, name: &str) -> Result<String, NodeError> {
        let path = self.path(name);
        fs::read_to_string(&path).map_err(NodeError::file("read", &path))
    }

    pub(crate) fn read_optional(&self, name: &str) -> Result<Option<String>, NodeError> {
        match self.read(name) {
            Err(NodeError::File { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    /// Replaces a file, with mode 0600.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), NodeError> {
        let path = self.path(name);
        write_atomic(&path, content.as_ref(), FileMode::Exact(0o600)).map_err(NodeError::file("write", &path))
    }

    /// Removes a file or a link, if it exists.
    pub(crate) fn remove(&self, name: &str) -> Result<(), NodeError> {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(NodeError::file("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn state(&self) -> Result<State, NodeError> {
        let text = self.read_optional(STATE)?;
        let text = text.ok_or_else(|| NodeError::NotJoined(self.0.clone()))?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Takes the lock `name` until the file is dropped.
    pub(crate) fn lock(&self, name: &str) -> Result<File, NodeError> {
        let path = self.path(name);
        let file = File::create(&path).map_err(NodeError::file("create", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(NodeError::Locked(path)),
            Err(TryLockError::Error(source)) => Err(NodeError::file("lock", &path)(source)),
        }
    }
}
