//! The `[helm]` section, which makes the agent run tenants as vClusters in its connected cluster.

use hanse_api::name::check_subdomain;
use hanse_api::tenants::config::helm::{DEFAULT_CHART_VERSION, DEFAULT_KUBERNETES_VERSION};
use hanse_api::tenants::kubernetes_version::{MAX_VERSIONS, Version};
use hanse_base::config::ConfigErrors;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Settings of the `helm` runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HelmConfig {
    /// Source of the chart for tenants that name none: the URL of a chart repository or an `oci://` registry, or a
    /// directory with packaged charts (`NAME-VERSION.tgz`) or the default version unpacked (`NAME/`).
    pub chart_repository: String,
    /// Name of the chart.
    pub chart_name: String,
    /// Chart version of a new tenant that requests none.
    pub chart_version: String,
    /// Kubernetes versions that tenants can run, the default first. Each needs a Kubernetes image with the tag
    /// `vVERSION`, and is written without the `v`.
    pub kubernetes_versions: Vec<String>,
    /// Path of a YAML file with default values for all tenants. It is read when the agent starts. A change upgrades
    /// every running tenant cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values_file: Option<PathBuf>,
    /// Time in seconds that a control plane has to become ready, from 10 to 3600. An upgrade that takes longer is
    /// rolled back.
    pub ready_timeout_seconds: u64,
}

impl Default for HelmConfig {
    fn default() -> Self {
        Self {
            chart_repository: "https://charts.loft.sh".into(),
            chart_name: "vcluster".into(),
            chart_version: DEFAULT_CHART_VERSION.into(),
            kubernetes_versions: vec![DEFAULT_KUBERNETES_VERSION.into()],
            values_file: None,
            ready_timeout_seconds: 300,
        }
    }
}

impl HelmConfig {
    pub(super) fn validate(&self, errors: &mut ConfigErrors) {
        let prefixes = ["https://", "http://", "oci://", "/"];
        errors.require(
            prefixes.iter().any(|prefix| self.chart_repository.starts_with(prefix)),
            "helm.chart_repository",
            "must be an https://, http:// or oci:// URL, or the absolute path of a directory",
        );
        if let Err(error) = check_subdomain(&self.chart_name) {
            errors.add("helm.chart_name", error.to_string());
        }
        errors.require(
            Version::parse(&self.chart_version).is_some(),
            "helm.chart_version",
            "must be a complete version such as 0.36.1",
        );
        validate_hosted("helm", &self.kubernetes_versions, 1, self.ready_timeout_seconds, errors);
    }
}

/// Checks the settings that the sections `helm` and `pod` share. `min` is the minimum number of versions.
pub(super) fn validate_hosted(section: &str, versions: &[String], min: usize, timeout: u64, errors: &mut ConfigErrors) {
    if !(min..=MAX_VERSIONS).contains(&versions.len()) || Version::parse_all(versions).len() != versions.len() {
        let message = format!("must list between {min} and {MAX_VERSIONS} different, complete versions such as 1.36.0");
        errors.add(format!("{section}.kubernetes_versions"), message);
    }
    if !(10..=3600).contains(&timeout) {
        errors.add(
            format!("{section}.ready_timeout_seconds"),
            "must be between 10 and 3600",
        );
    }
}
