//! The fields of a project that register its tenant clusters with Argo CD (docs/guides/gitops.md).

use crate::access::{Grantor, Target};
use crate::name;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Label of a tenant cluster: `true` registers it.
pub const LABEL_IMPORT: &str = "loft.sh/import-argocd";
/// Project condition: all tenant clusters with [`LABEL_IMPORT`] are registered.
pub const CONDITION_SYNCED: &str = "ArgoCDSynced";

/// Registers the tenant clusters that have the label `loft.sh/import-argocd: "true"` with Argo CD.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoCdSpec {
    /// If false, all keys are revoked and the cluster Secrets are removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enabled: bool,
    /// Connected cluster in which Argo CD runs. Set either this or `virtualClusterInstance`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// Tenant cluster of this project in which Argo CD runs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub virtual_cluster_instance: String,
    /// Namespace in which Argo CD runs. The default is `argocd`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
}

/// What the server records when `spec.argoCD` changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoCdStatus {
    /// The user or team that last changed `spec.argoCD`. The cluster Secrets are written with its permissions.
    pub enabled_by: Grantor,
}

impl ArgoCdSpec {
    /// Returns the settings if the integration is enabled.
    pub fn if_enabled(&self) -> Option<&Self> {
        self.enabled.then_some(self)
    }

    /// Returns the namespace of the cluster Secrets.
    pub fn namespace(&self) -> &str {
        match self.namespace.as_str() {
            "" => "argocd",
            namespace => namespace,
        }
    }

    /// Returns the connected cluster in which Argo CD runs, unless it runs in a tenant cluster. The default is that of
    /// vCluster Platform.
    pub fn cluster(&self) -> &str {
        match self.cluster.as_str() {
            "" => "loft-cluster",
            cluster => cluster,
        }
    }

    /// Returns the cluster in which Argo CD runs.
    pub fn target<'a>(&'a self, project: &'a str) -> Target<'a> {
        match self.virtual_cluster_instance.as_str() {
            "" => Target::Cluster { name: self.cluster() },
            name => Target::Tenant { project, name },
        }
    }

    /// Returns the errors of an enabled integration.
    pub fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        if !self.cluster.is_empty() && !self.virtual_cluster_instance.is_empty() {
            let message = "Invalid value: set either cluster or virtualClusterInstance to where Argo CD runs";
            errors.push(Cause::invalid("spec.argoCD", message));
        }
        let tenant = &self.virtual_cluster_instance;
        for (field, value, checked) in [
            ("cluster", &self.cluster, name::check_subdomain(&self.cluster)),
            ("virtualClusterInstance", tenant, name::check_subdomain(tenant)),
            ("namespace", &self.namespace, name::check_label(&self.namespace)),
        ] {
            if let (false, Err(reason)) = (value.is_empty(), checked) {
                let message = format!("Invalid value: {value:?}: {reason}");
                errors.push(Cause::invalid(format!("spec.argoCD.{field}"), message));
            }
        }
        errors
    }
}
