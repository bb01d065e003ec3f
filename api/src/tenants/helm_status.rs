//! The part of a tenant cluster's status that describes its release of the vCluster chart.

use super::host_namespace::usual_name;
use crate::access::{GROUP_AUTHENTICATED, Principal};
use crate::fleet::intent::{BackingStore, HelmConfig};
use crate::meta::ObjectMeta;
use crate::name::{check_label, project_of_namespace};
use data_encoding::HEXLOWER;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Label of every object that a vCluster copies to its host. Its tenant cannot remove it.
pub const LABEL_SYNCED: &str = "vcluster.loft.sh/managed-by";
/// Prefix of the users as which helm works in the host namespaces of vClusters.
pub const INSTALLER_PREFIX: &str = "hanse:vcluster-installer:";
/// Maximum length of a release's name. The chart and Kubernetes add suffixes to it, within 63 characters.
const MAX_RELEASE_LENGTH: usize = 40;
/// Names that the chart cannot use. It writes the name into YAML without quotes, and a Service named `kubernetes` would
/// replace the address of the host's API server in the environment of pods.
const UNUSABLE_RELEASES: [&str; 10] = [
    "false",
    "kubernetes",
    "n",
    "no",
    "null",
    "off",
    "on",
    "true",
    "y",
    "yes",
];

/// The release of a tenant cluster under the `helm` runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HelmStatus {
    /// Namespace in the connected cluster.
    pub namespace: String,
    /// Name of the release.
    pub release: String,
    /// Place of the tenant cluster's state. The placement policy sets it once.
    pub backing_store: BackingStore,
    /// Version of the chart that runs. Empty until the control plane is first ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chart_version: String,
    /// Version of the chart that is requested, if it is not the one that runs.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target_chart_version: String,
    /// Chart and values with which the control plane last ran successfully. A new host starts with them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "serde_json::Value", extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub applied: Option<HelmConfig>,
}

/// Returns the default host namespace of a tenant cluster. It has a suffix if the usual name is too long or `is_taken`.
pub fn host_namespace(tenant: &ObjectMeta, is_taken: impl Fn(&str) -> bool) -> String {
    let project = tenant.namespace.as_deref().and_then(project_of_namespace);
    let usual = usual_name(project.unwrap_or_default(), &tenant.name);
    if check_label(&usual).is_ok() && !is_taken(&usual) {
        return usual;
    }
    let digest = HEXLOWER.encode(&Sha256::digest(&tenant.uid));
    format!("{usual:.54}-{digest:.8}")
}

/// Returns the user that has all rights in the host namespace of the tenant cluster with the UID `tenant`.
pub fn installer(tenant: &str) -> String {
    format!("{INSTALLER_PREFIX}{tenant}")
}

/// Returns the identity that applies a `spaceTemplate`: the [`installer`], without the group of all installers, which
/// may have rights beyond the namespace.
pub fn confined_installer(tenant: &str) -> Principal {
    Principal {
        user: installer(tenant),
        groups: vec![GROUP_AUTHENTICATED.to_owned()],
        ..Principal::default()
    }
}

/// Returns the name of the release for a tenant cluster: its own `name`, if the chart can use that.
pub fn release_name(name: &str) -> &str {
    let is_service_name = name.starts_with(|c: char| c.is_ascii_lowercase()) && name.len() <= MAX_RELEASE_LENGTH;
    if is_service_name && !UNUSABLE_RELEASES.contains(&name) {
        name
    } else {
        "vcluster"
    }
}
