//! Where the installation keeps its snapshots and scheduled backups (docs/guides/storage.md).

use crate::meta::{Object, is_default};
use crate::services::storage::{BucketUrl, InvalidUrl, is_valid_path};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Path at which a `GET` returns the [`StorageStatus`], and a `POST` makes a [`StorageChange`] and returns it too.
pub const STORAGE_PATH: &str = "/storage";
/// Name of the only [`StorageSettingsObject`].
pub const STORAGE_SETTINGS_NAME: &str = "default";
/// The name that stands for the built-in storage in place of a URL.
pub const BUILT_IN: &str = "built-in";

/// The stored settings. The whole object is sealed, and never served.
pub type StorageSettingsObject = Object<StorageSettings, ()>;

/// All storages of an installation. With its keys, this suffices to read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StorageSettings {
    /// The storages that replace the built-in one, by region. That of the installation has an empty name.
    pub external: BTreeMap<String, ExternalStorage>,
    /// Bytes that the built-in storage may use on each server, instead of a quarter of its disk.
    #[serde(skip_serializing_if = "is_default")]
    pub built_in_limit_bytes: Option<u64>,
}

/// A bucket or a shared directory. Debug output has only its URL.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExternalStorage {
    /// URL of a bucket, or the absolute path of a directory.
    pub url: String,
    /// Lines of the form `KEY=VALUE`, or the key of a Google service account. Without them, each server uses its
    /// host's cloud identity.
    #[serde(skip_serializing_if = "is_default")]
    pub credentials: String,
    /// CA certificates of the bucket's endpoint in PEM format, instead of the system's.
    #[serde(skip_serializing_if = "is_default")]
    pub ca: String,
    /// ID that the servers found in the directory when it was set. It tells them whether it is mounted.
    #[serde(skip_serializing_if = "is_default")]
    pub directory_id: String,
}

impl fmt::Debug for ExternalStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ExternalStorage").field(&self.url).finish()
    }
}

impl ExternalStorage {
    /// Returns true for a directory, and false for a bucket.
    pub fn is_directory(&self) -> bool {
        self.url.starts_with('/')
    }

    /// Checks what can be checked without accessing the storage.
    ///
    /// # Errors
    ///
    /// Returns what is wrong with the URL, without repeating it.
    pub fn validate(&self) -> Result<(), InvalidUrl> {
        let reject = |rule: &str| Err(InvalidUrl(rule.to_owned()));
        if let Some(path) = self.url.strip_prefix('/') {
            if !is_valid_path(path.trim_end_matches('/')) {
                return reject("must be a path of letters, digits, '.', '_', '-' and '/'");
            }
            if !self.credentials.is_empty() || !self.ca.is_empty() {
                return reject("is a directory, which takes neither credentials nor a CA");
            }
            return Ok(());
        }

        // The servers would otherwise send the tokens of their cloud identity to that endpoint.
        if BucketUrl::parse(&self.url)?.endpoint.is_some() && self.credentials.is_empty() {
            return reject("has an endpoint, so it needs credentials of its own");
        }
        Ok(())
    }
}

/// A request to change the [`StorageSettings`], or what a storage has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum StorageChange {
    /// Chooses the storage of the installation or of a region.
    Location {
        /// The region, or empty for the installation.
        #[serde(default)]
        region: String,
        /// The new storage. `None` stands for the built-in one.
        #[serde(default)]
        storage: Option<ExternalStorage>,
        /// Makes the change even if the new storage lacks files of the current one.
        #[serde(default)]
        force: bool,
    },
    /// Sets [`StorageSettings::built_in_limit_bytes`].
    BuiltInLimit {
        /// The new limit. `None` stands for the default.
        #[serde(default)]
        bytes: Option<u64>,
    },
    /// Deletes a scheduled backup, unless it is the only complete and readable one of its series.
    #[serde(rename_all = "camelCase")]
    DeleteBackup {
        /// Name of the backup.
        name: String,
        /// Its regional store group. `None` stands for the installation.
        #[serde(default)]
        store_group: Option<String>,
    },
}

/// The storages, without their credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StorageStatus {
    /// URL of the installation's storage, or [`BUILT_IN`].
    pub url: String,
    /// The same for the regional store groups of each region.
    pub regions: BTreeMap<String, String>,
    /// The built-in storage of each server.
    pub servers: Vec<ServerStorageStatus>,
}

/// The built-in storage of one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerStorageStatus {
    /// Name of the server.
    pub name: String,
    /// Its region.
    pub region: String,
    /// What it has reported. Absent if it has not responded.
    #[serde(skip_serializing_if = "is_default")]
    pub usage: Option<StorageUsage>,
}

/// What a server reports about its built-in storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StorageUsage {
    /// Size of its files.
    pub used_bytes: u64,
    /// Size that they may have. It is below the setting while the disk is nearly full.
    pub limit_bytes: u64,
    /// The limit that applies without a setting.
    pub default_limit_bytes: u64,
    /// The result of its latest check of their copies. Absent if that is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub copies: Option<CopyCounts>,
}

/// Numbers of files whose copies need attention. Of the servers that have a file, only one counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopyCounts {
    /// Files that only one responding server has, for any reason.
    pub single: u64,
    /// Files that lack a copy because a server is down or full.
    pub lacking: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cloud_identity_reaches_no_other_endpoint_and_a_directory_takes_no_credentials() {
        for (url, credentials, is_valid) in [
            ("s3://b", "", true),
            ("s3://b?endpoint=https://a", "KEY=hunter2", true),
            ("s3://b?endpoint=https://a", "", false),
            ("/mnt/hanse/", "", true),
            ("/mnt/hanse", "KEY=hunter2", false),
            ("/mnt/../var", "", false),
            ("/", "", false),
            ("mnt", "", false),
        ] {
            let storage = ExternalStorage {
                url: url.to_owned(),
                credentials: credentials.to_owned(),
                ..ExternalStorage::default()
            };
            assert_eq!(storage.validate().is_ok(), is_valid, "{url}");
            assert!(!format!("{storage:?}").contains("hunter2"));
        }
    }
}
