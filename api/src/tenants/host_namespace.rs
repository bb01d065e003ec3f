//! The names that a project or an administrator chooses for the host namespaces of tenant clusters and spaces.
//!
//! A name can carry privileges, because a role binding or an exemption from admission may name a namespace that does
//! not exist yet. Members therefore never choose one.

use super::InstanceKind;
use crate::meta::is_default;
use crate::name::check_label;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Namespaces of Kubernetes, of Hanse and of vCluster Platform.
const SYSTEM_NAMES: [&str; 5] = ["default", "hanse", "loft", "openshift", "vcluster-platform"];
/// Prefixes of further ones.
const SYSTEM_PREFIXES: [&str; 3] = ["hanse-", "kube-", "openshift-"];

/// Go templates for the names of host namespaces, such as `{{ .Values.loft.project }}-v-{{ .Values.loft.name }}`. A
/// pattern is rendered once, when an instance is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NamespacePattern {
    /// Pattern for spaces.
    #[serde(skip_serializing_if = "is_default")]
    pub space: String,
    /// Pattern for tenant clusters. Only the `helm` runtime creates that namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub virtual_cluster: String,
}

impl NamespacePattern {
    /// Returns the pattern for instances of `kind`, which is empty if there is none.
    pub fn of(&self, kind: InstanceKind) -> &str {
        match kind {
            InstanceKind::Tenant => self.virtual_cluster.trim(),
            InstanceKind::Space => self.space.trim(),
        }
    }
}

/// Returns the name of a tenant cluster's namespace, unless another one is chosen or this one cannot be used.
pub fn usual_name(project: &str, tenant: &str) -> String {
    format!("loft-{project}-v-{tenant}")
}

/// Returns true if `name` is reserved for the cluster's own components.
pub fn is_system_namespace(name: &str) -> bool {
    SYSTEM_NAMES.contains(&name) || SYSTEM_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Checks that an instance may have the namespace `name`.
///
/// # Errors
///
/// Returns the reason if it is no DNS label, or belongs to the system.
pub fn check_name(name: &str) -> Result<(), String> {
    check_label(name).map_err(|reason| reason.to_string())?;
    if is_system_namespace(name) {
        return Err("it is reserved for the system".to_owned());
    }
    Ok(())
}
