//! A file of a release, which an agent or a node downloads.

use serde::{Deserialize, Serialize};

/// The location of a file, and the means to verify it. It contains no credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Artifact {
    /// Name of the file in the catalog, such as `kubelet`.
    pub name: String,
    /// HTTP or HTTPS URL of the file.
    pub url: String,
    /// Pinned SHA-256 of the file in hexadecimal, or empty.
    pub sha256: String,
    /// URL of the published checksum. It is used if none is pinned, and only over HTTPS.
    pub checksum_url: String,
}
