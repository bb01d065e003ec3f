//! The cluster and the identity of a helm run.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::fmt;

/// A kubeconfig with one context. It is on disk only while helm runs.
#[derive(Clone, PartialEq, Eq)]
pub struct Kubeconfig {
    cluster: Value,
    user: Value,
}

impl Kubeconfig {
    /// Returns a kubeconfig with the server and the credentials of `config`.
    pub fn from_config(config: &kube::Config) -> Self {
        let pem = |der| {
            format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                STANDARD.encode(der)
            )
        };
        let roots: String = config.root_cert.iter().flatten().map(pem).collect();
        let cluster = json!({
            "server": config.cluster_url.to_string().trim_end_matches('/'),
            "certificate-authority-data": STANDARD.encode(roots),
            "tls-server-name": config.tls_server_name,
            "proxy-url": config.proxy_url.as_ref().map(ToString::to_string),
        });
        Self {
            cluster,
            user: json!(config.auth_info),
        }
    }

    /// Makes every request impersonate `user` with exactly these groups.
    #[must_use]
    pub fn impersonate(mut self, user: &str, groups: &[String]) -> Self {
        // An empty name would turn impersonation off.
        self.user["as"] = json!(if user.is_empty() { "system:anonymous" } else { user });
        self.user["as-groups"] = json!(groups);
        self
    }

    pub(super) fn to_json(&self) -> String {
        let document = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "target", "cluster": self.cluster}],
            "users": [{"name": "target", "user": self.user}],
            "contexts": [{"name": "target", "context": {"cluster": "target", "user": "target"}}],
            "current-context": "target",
        });
        document.to_string()
    }
}

impl fmt::Debug for Kubeconfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kubeconfig")
            .field("server", &self.cluster["server"])
            .finish_non_exhaustive()
    }
}
