//! The definition of a tenant cluster or a space, in the format of vCluster Platform.
//!
//! In a template, each string may contain Go template actions.

use super::settings::{SettingsMap, template_schema};
use crate::access::InstanceRoles;
use crate::apps::app::AppChart;
use crate::meta::{add_preserved_fields, is_default};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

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
    /// Roles inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub access: InstanceRoles,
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
        !self.charts.is_empty() || !self.apps.is_empty() || self.helm_release.values.contains("experimental")
    }

    /// Returns it as a document, for code that treats all fields alike.
    pub fn to_value(&self) -> Value {
        json!(self)
    }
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
            ("accessPoint", "object", "Access through an ingress. It has no effect."),
            ("forwardToken", "boolean", "Forwards tokens. It has no effect."),
            ("forwardTokenMode", "string", "Only `Off` is supported."),
            ("pro", "object", "Licensed features. It has no effect."),
            ("spaceTemplate", "object", "The host namespace. It has no effect."),
        ],
    );
}

fn extend_chart_schema(schema: &mut Schema) {
    add_preserved_fields(schema, &[("insecureSkipTlsVerify", "boolean", "It has no effect.")]);
}
