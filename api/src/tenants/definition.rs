//! The definition of a tenant cluster or a space, in the format of vCluster Platform.
//!
//! In a template, each string may contain Go template actions.

use super::settings::{SettingsMap, template_schema};
use crate::access::InstanceRoles;
use crate::apps::app::AppChart;
use crate::meta::{add_preserved_fields, is_default};
use crate::name::{label_value_errors, qualified_name_errors};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Maximum size of the labels and annotations of a namespace, in bytes. They are part of the intent.
const MAX_METADATA_BYTES: usize = 1024;

/// Configuration and content of a tenant cluster or a space.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_schema)]
pub struct Definition {
    /// Labels and annotations of the instance and, for a space, of its namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// Settings of the instance.
    #[serde(skip_serializing_if = "is_default")]
    pub instance_template: InstanceTemplate,
    /// Configuration of the control plane.
    #[serde(skip_serializing_if = "is_default")]
    pub helm_release: HelmRelease,
    /// Manifests that are applied inside the tenant cluster, as YAML.
    #[serde(skip_serializing_if = "is_default")]
    pub objects: String,
    /// Helm charts that are installed inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub charts: Vec<ChartEntry>,
    /// Apps from the catalog that are installed inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub apps: Vec<AppEntry>,
    /// Content of the host namespace, under the `helm` runtime. Only a template may set it.
    #[serde(skip_serializing_if = "is_default")]
    pub space_template: Box<HostNamespaceTemplate>,
    /// Roles inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub access: InstanceRoles,
    /// Access to the tenant cluster at a host name of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub access_point: AccessPoint,
    /// Fields that Hanse does not implement. They are reported as unsupported.
    #[serde(flatten, deserialize_with = "without_empty_objects")]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

impl Definition {
    /// Returns the definition that sets nothing.
    pub fn empty() -> &'static Self {
        static EMPTY: LazyLock<Definition> = LazyLock::new(Definition::default);
        &EMPTY
    }

    /// Creates a definition that has only a `vcluster.yaml`.
    pub fn with_values(values: impl Into<String>) -> Self {
        let mut definition = Self::default();
        definition.helm_release.values = values.into();
        definition
    }

    /// Returns true if it sets nothing.
    pub fn is_empty(&self) -> bool {
        self == Self::empty()
    }

    /// Returns false if it certainly lists no chart and no app. It parses no YAML.
    pub fn may_have_apps(&self) -> bool {
        let host = &self.space_template;
        let entries = self.charts.len() + self.apps.len() + host.charts.len() + host.apps.len();
        entries > 0 || self.helm_release.values.contains("experimental")
    }

    /// Returns it as a document, for code that treats all fields alike.
    pub fn to_value(&self) -> Value {
        json!(self)
    }
}

/// Access to a tenant cluster at a host name of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AccessPoint {
    /// The host name. The gateway serves it, so no Ingress is created.
    #[serde(skip_serializing_if = "is_default")]
    pub ingress: AccessPointIngress,
}

/// The host name of a tenant cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AccessPointIngress {
    /// If true, it has a host name, as with `controlPlane.hostName.enabled` in `vcluster.yaml`.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
}

/// Labels and annotations for another object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    /// Labels.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    /// Annotations.
    #[serde(skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
}

impl Metadata {
    /// Checks that a namespace of a connected cluster may have them. The error describes the first problem.
    pub(crate) fn check_for_namespace(&self) -> Result<(), String> {
        if json!(self).to_string().len() > MAX_METADATA_BYTES {
            return Err(format!("must have at most {MAX_METADATA_BYTES} bytes"));
        }
        for (key, value) in &self.labels {
            let is_enforcement = key.starts_with("pod-security.kubernetes.io/enforce");
            if is_enforcement && !matches!(value.as_str(), "baseline" | "restricted" | "latest") {
                return Err(format!(
                    "label {key}: the namespace enforces the latest baseline or restricted standard"
                ));
            }
            if key.starts_with("hanse.dev/") {
                return Err(format!("label {key} is reserved"));
            }
            if let Some(error) = [qualified_name_errors(key), label_value_errors(value)].concat().first() {
                return Err(format!("label {key:?}: {error}"));
            }
        }
        Ok(())
    }
}

/// Content of the namespace in which a vCluster runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HostNamespaceTemplate {
    /// Labels and annotations of the namespace, up to 1 KiB.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// Manifests that are applied in the namespace, as YAML.
    #[serde(skip_serializing_if = "is_default")]
    pub objects: String,
    /// Helm charts that are installed in the namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub charts: Vec<ChartEntry>,
    /// Apps from the catalog that are installed in the namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub apps: Vec<AppEntry>,
}

/// Settings of a VirtualClusterInstance or a SpaceInstance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InstanceTemplate {
    /// Labels and annotations of the instance. They take precedence over the definition's `metadata`.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// Settings in the `spec` of the instance. A number may be written as a string, so that it can be a parameter.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(schema_with = "template_schema")]
    pub spec: SettingsMap,
}

/// Configuration of a control plane.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HelmRelease {
    /// The vCluster chart, under the `helm` runtime.
    #[serde(skip_serializing_if = "is_default")]
    pub chart: HelmChart,
    /// The `vcluster.yaml`.
    #[serde(skip_serializing_if = "is_default")]
    pub values: String,
    /// Fields that Hanse does not implement. They are reported as unsupported.
    #[serde(flatten, deserialize_with = "without_empty_objects")]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// Source of the vCluster chart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_chart_schema)]
pub struct HelmChart {
    /// Name of the chart.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// URL of the repository.
    #[serde(skip_serializing_if = "is_default")]
    pub repo: String,
    /// Version of the chart.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
    /// User name for the repository. It has no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub username: String,
    /// Password for the repository. It has no effect.
    #[serde(skip_serializing_if = "is_default")]
    pub password: String,
    /// Fields that Hanse does not implement. They are reported as unsupported.
    #[serde(flatten, deserialize_with = "without_empty_objects")]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// A Helm chart in a definition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ChartEntry {
    /// Source of the chart.
    #[serde(flatten)]
    pub chart: AppChart,
    /// Name of the release. The default is the name of the chart.
    #[serde(skip_serializing_if = "is_default")]
    pub release_name: String,
    /// Namespace of the release.
    #[serde(skip_serializing_if = "is_default")]
    pub release_namespace: String,
    /// Helm values, as YAML.
    #[serde(skip_serializing_if = "is_default")]
    pub values: String,
    /// If true, a deployment waits until the workloads are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub wait: bool,
    /// Release names of other charts and apps of the definition. A deployment waits until they are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on: Vec<String>,
    /// Time limit of a deployment, such as `5m`.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: String,
    /// Unknown fields, which validation rejects.
    #[serde(flatten, deserialize_with = "without_empty_objects")]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// An app from the catalog in a definition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppEntry {
    /// Name of the app.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Namespace of the release.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// Name of the release. The default is the name of the app.
    #[serde(skip_serializing_if = "is_default")]
    pub release_name: String,
    /// Version of the app, or a pattern such as `1.x.x`.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
    /// Values of the app's parameters, as YAML.
    #[serde(skip_serializing_if = "is_default")]
    pub parameters: String,
    /// Release names of other charts and apps of the definition. A deployment waits until they are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on: Vec<String>,
    /// Bookkeeping of vCluster Platform, which exported definitions contain.
    #[serde(skip_serializing_if = "is_default")]
    pub hash: String,
    /// Unknown fields, which validation rejects.
    #[serde(flatten, deserialize_with = "without_empty_objects")]
    #[schemars(skip)]
    pub other: Map<String, Value>,
}

/// Drops the empty objects that Go clients add when they write back what they have read, which is not a change.
fn without_empty_objects<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map<String, Value>, D::Error> {
    fn prune(fields: &mut Map<String, Value>) {
        fields.values_mut().filter_map(Value::as_object_mut).for_each(prune);
        fields.retain(|_, field| !field.is_null() && !field.as_object().is_some_and(Map::is_empty));
    }
    let mut fields = Map::deserialize(deserializer)?;
    prune(&mut fields);
    Ok(fields)
}

/// The fields are not marked as ignored, because [`super::config`] gives more precise warnings.
fn extend_schema(schema: &mut Schema) {
    add_preserved_fields(
        schema,
        &[
            ("forwardToken", "boolean", "Forwards tokens. It has no effect."),
            ("forwardTokenMode", "string", "Only `Off` is supported."),
            ("pro", "object", "Licensed features. It has no effect."),
        ],
    );
}

fn extend_chart_schema(schema: &mut Schema) {
    add_preserved_fields(schema, &[("insecureSkipTlsVerify", "boolean", "It has no effect.")]);
}
