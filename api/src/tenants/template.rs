//! `management.loft.sh/v1` VirtualClusterTemplate: a reusable definition of tenant clusters.

use super::definition::Definition;
use super::parameter::Parameter;
use super::rollout::{RolloutSettings, RolloutStatus};
use crate::access::{AccessEntry, Owner};
use crate::meta::{Condition, Object, is_default};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A template of tenant clusters.
pub type VirtualClusterTemplate = Object<TemplateSpec, TemplateStatus>;

/// Desired state of a template.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TemplateSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Definition of an unversioned template.
    #[serde(skip_serializing_if = "is_default")]
    pub template: Definition,
    /// Parameters of an unversioned template.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<Parameter>,
    /// Versions of the template. If there are any, tenant clusters use one of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<TemplateVersion>,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// How changes reach the tenant clusters that use the template.
    #[serde(skip_serializing_if = "is_default")]
    pub rollout: RolloutSettings,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// One version of a template.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TemplateVersion {
    /// Semantic version, such as `1.2.0`.
    pub version: String,
    /// Definition of this version.
    #[serde(skip_serializing_if = "is_default")]
    pub template: Definition,
    /// Parameters of this version.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<Parameter>,
}

impl TemplateSpec {
    /// Returns the unversioned definition, which may be empty, and those of all versions.
    pub fn definitions(&self) -> impl Iterator<Item = &Definition> {
        std::iter::once(&self.template).chain(self.versions.iter().map(|version| &version.template))
    }
}

/// Observed state of a template.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TemplateStatus {
    /// Progress of the latest rollout. Absent until a change of the template has affected a tenant cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// Number of the latest request to the subresource `resumerollout`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_resume: u64,
}

/// A tenant cluster's reference to its template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TemplateRef {
    /// Name of the template.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Version, or a pattern such as `1.x.x`. If it is empty at creation, it is set to the latest version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// If true, the current content of an unversioned template is applied once, and the field is reset.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sync_once: bool,
}

/// The template from which a tenant cluster's definition was rendered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppliedTemplate {
    /// Name of the template.
    pub name: String,
    /// Version of the template. Empty if it is unversioned.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Digests of the inputs from which the definition was rendered.
    pub inputs: RenderInputs,
}

/// Digests of the inputs of one rendering. A template is rendered again only if one of them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RenderInputs {
    /// Digest of the selected version of the template.
    pub template: String,
    /// Digest of the tenant cluster's `templateRef` and `parameters`.
    pub request: String,
    /// Digest of its owner, its host and the host's annotations.
    pub context: String,
}
