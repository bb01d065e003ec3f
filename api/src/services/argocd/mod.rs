//! The fields of a project that register its tenant clusters with Argo CD (docs/guides/gitops.md).

mod settings;

pub use settings::{ArgoProject, ArgoProjectMetadata, ArgoRole, ArgoRule, ArgoSso};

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
    /// If false, all keys are revoked, and the cluster Secrets, the login and the AppProject are removed.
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
    /// Login to Argo CD through Hanse. Enabling it also requires `create` on `oidcclients`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sso: Option<Box<ArgoSso>>,
    /// An AppProject that can deploy only to the project's tenant clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<Box<ArgoProject>>,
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

    /// Returns the settings of the login if it is enabled.
    pub fn enabled_sso(&self) -> Option<&ArgoSso> {
        self.sso.as_deref().filter(|sso| sso.enabled)
    }

    /// Returns the settings of the AppProject if it is enabled.
    pub fn enabled_project(&self) -> Option<&ArgoProject> {
        self.project.as_deref().filter(|project| project.enabled)
    }

    /// Returns only the fields that say where Argo CD runs.
    #[must_use]
    pub fn location(&self) -> Self {
        Self {
            sso: None,
            project: None,
            ..self.clone()
        }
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

        errors.extend(self.enabled_sso().map(ArgoSso::validate).unwrap_or_default());
        errors.extend(self.enabled_project().map(ArgoProject::validate).unwrap_or_default());
        errors
    }
}
