//! The record of the latest recovery kit (docs/design/backups.md#the-recovery-kit). It has no part of the kit itself.

use crate::meta::Object;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// The record of an export. Each export creates one, and deletes the earlier ones.
pub type KitRecord = Object<KitExport, ()>;

/// The export of a recovery kit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KitExport {
    /// Name of the server whose identity the kit has.
    pub server: String,
    /// Time of the export.
    pub time: Timestamp,
    /// Digests of what the kit has.
    pub digests: KitDigests,
}

/// A SHA-256 digest of each part of a kit that a restore depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KitDigests {
    /// The CAs and the encryption keys.
    pub keys: String,
    /// The external storages, with their credentials.
    pub storage: String,
    /// The settings that all servers share, with the files that they name.
    pub settings: String,
    /// The names of all servers.
    pub members: String,
    /// The key and the addresses by which agents know the kit's server.
    pub server: String,
}

impl KitExport {
    /// Describes each part in which the `current` installation differs from the kit.
    pub fn changes(&self, current: &KitDigests) -> Vec<String> {
        let own = &self.digests;
        let server = format!("server {} was removed, or has another key or address", self.server);
        let parts = [
            (own.keys != current.keys, "the keyring has changed"),
            (own.storage != current.storage, "the storage has changed"),
            (own.settings != current.settings, "the servers' settings have changed"),
            (own.members != current.members, "a server has joined or was removed"),
            (own.server != current.server, server.as_str()),
        ];

        let changed = parts.into_iter().filter(|(has_changed, _)| *has_changed);
        changed.map(|(_, change)| change.to_owned()).collect()
    }
}
