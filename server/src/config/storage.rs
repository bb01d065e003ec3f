//! The `[storage]` and `[regional_storage]` sections of `server.toml`.

use hanse_api::services::storage::BucketUrl;
use hanse_base::config::ConfigErrors;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Storage for snapshots and scheduled backups, of the installation or of one region.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StorageSection {
    /// URL of a bucket, or the absolute path of a directory that all servers share.
    pub url: String,
    /// File with mode 0600 that contains the bucket's [credentials](docs/guides/snapshots.md#storage-services). Without
    /// it, the server uses its host's cloud identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// CA certificates of the bucket's endpoint, instead of the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

impl StorageSection {
    pub(super) fn validate(&self, section: &str, data_dir: &Path, errors: &mut ConfigErrors) {
        let url = format!("{section}.url");
        if self.url.starts_with('/') {
            errors.require(
                !Path::new(&self.url).starts_with(data_dir),
                url.as_str(),
                "must be outside data_dir",
            );
            for (key, file) in [("credentials_file", &self.credentials_file), ("ca_file", &self.ca_file)] {
                errors.require(
                    file.is_none(),
                    format!("{section}.{key}").as_str(),
                    "applies only to a bucket",
                );
            }
        } else if let Err(reason) = BucketUrl::parse(&self.url) {
            errors.add(url.as_str(), format!("is not an absolute path, so it {reason}"));
        }
    }
}
