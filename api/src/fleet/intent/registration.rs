//! What servers and agents exchange about external tenant clusters.

use serde::{Deserialize, Serialize};

/// A vCluster on a connected cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExternalRelease {
    /// Host namespace.
    pub namespace: String,
    /// Name of the release and of its Service.
    pub name: String,
    /// UID of that Service. A later release of the same name has another.
    pub service_uid: String,
}

/// What a registration token says, without the token itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenProof {
    /// UID of the instance.
    pub tenant: String,
    /// SHA-256 of the token.
    pub digest: String,
}

/// A vCluster in whose namespace an agent has found a registration token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Registration {
    /// The token.
    pub proof: TokenProof,
    /// The vCluster.
    pub release: ExternalRelease,
}
