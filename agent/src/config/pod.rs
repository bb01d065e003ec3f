//! The `[pod]` section, which makes the agent run tenants as Deployments in its connected cluster.

use super::helm::validate_hosted;
use hanse_api::name::check_subdomain;
use hanse_base::config::ConfigErrors;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Settings of the `pod` runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PodConfig {
    /// Prefix of the images, as in `REPOSITORY/kube-apiserver:vVERSION`.
    pub image_repository: String,
    /// Name of a Secret in the agent's namespace with credentials for `image_repository`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_pull_secret: Option<String>,
    /// Kubernetes versions that tenants can run, the default first. Empty for those of the catalog.
    pub kubernetes_versions: Vec<String>,
    /// Time in seconds that a control plane has to become ready, from 10 to 3600. An upgrade that takes longer is
    /// rolled back.
    pub ready_timeout_seconds: u64,
    /// PriorityClass of the pods. Empty for the cluster's default.
    pub priority_class_name: String,
    /// Labels of the nodes on which the pods may run.
    pub node_selector: BTreeMap<String, String>,
}

impl Default for PodConfig {
    fn default() -> Self {
        Self {
            image_repository: "registry.k8s.io".into(),
            image_pull_secret: None,
            kubernetes_versions: Vec::new(),
            ready_timeout_seconds: 300,
            priority_class_name: String::new(),
            node_selector: BTreeMap::new(),
        }
    }
}

impl PodConfig {
    pub(super) fn validate(&self, errors: &mut ConfigErrors) {
        errors.require(
            !self.image_repository.split('/').any(str::is_empty),
            "pod.image_repository",
            "must be a registry with an optional path, such as registry.example.com/kubernetes",
        );
        if let Some(Err(error)) = self.image_pull_secret.as_deref().map(check_subdomain) {
            errors.add("pod.image_pull_secret", error.to_string());
        }
        validate_hosted("pod", &self.kubernetes_versions, 0, self.ready_timeout_seconds, errors);
    }
}
