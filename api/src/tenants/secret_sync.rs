//! Protocol that syncs project secrets into tenant clusters.
//!
//! An agent makes a store call that lists the project secrets named by the labels of Secrets in the tenant cluster. The
//! response is a stream with one JSON line per secret, and another line whenever a secret changes. It stays open until
//! either side closes it.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Path of the store call.
pub const FOLLOW_SECRETS_PATH: &str = "/hanse.dev.ProjectSecrets/Follow";
/// Label on a Secret in a tenant cluster that names the project secret to copy values from.
pub const LABEL_PROJECT_SECRET: &str = "loft.sh/project-secret-name";
/// Label on a Secret in a space, or on a project secret, that names the shared secret to copy values from.
pub const LABEL_SHARED_SECRET: &str = "loft.sh/sharedsecret-name";
/// Maximum number of distinct project secrets per tenant cluster.
pub const MAX_REQUESTED_SECRETS: usize = 100;
/// Maximum request size in bytes, enough for [`MAX_REQUESTED_SECRETS`] names.
pub const MAX_REQUEST_BYTES: usize = MAX_REQUESTED_SECRETS * 300;
/// Maximum size of one response line in bytes: the keys and base64 values of one secret.
pub const MAX_LINE_BYTES: usize = 4 << 20;

/// An agent's request to sync project secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretSyncRequest {
    /// Names of secrets in the tenant cluster's project.
    pub secrets: BTreeSet<String>,
    /// True if the names are those of shared secrets instead. Only a space may request them.
    #[serde(default)]
    pub shared: bool,
}

/// Current state of one project secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretUpdate {
    /// Name of the secret.
    pub secret: String,
    /// Base64 values, or `None` if the secret does not exist or is not available to this tenant cluster.
    pub data: Option<BTreeMap<String, String>>,
}

impl fmt::Debug for SecretUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretUpdate")
            .field("secret", &self.secret)
            .field("exists", &self.data.is_some())
            .finish()
    }
}
