//! The read-only Config resource that vCluster Platform clients expect. The real configuration, including its secrets,
//! is in each server's `server.toml`, which operators can keep under version control.

use crate::context::Context;
use hanse_api::name::PROJECT_NAMESPACE_PREFIX;
use serde_json::{Value, json};

/// Returns the single Config object.
pub(crate) fn all(context: &Context) -> Vec<Value> {
    let (host, auth) = match &context.oidc {
        Some(oidc) => (oidc.external_url(), oidc.summary()),
        None => ("", json!({ "password": { "disabled": true } })),
    };
    vec![json!({
        "metadata": { "name": "loft-config" },
        "spec": {},
        "status": {
            "auth": auth,
            "loftHost": host,
            "projectNamespacePrefix": PROJECT_NAMESPACE_PREFIX,
            "disableConfigEndpoint": true,
            "audit": { "enabled": true },
        },
    })]
}
