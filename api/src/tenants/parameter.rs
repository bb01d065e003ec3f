//! The parameters of templates and apps.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A parameter of a template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Parameter {
    /// Path of the value below `.Values`, with dots between its parts.
    pub variable: String,
    /// Label in forms.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// `string` (the default), `multiline`, `boolean`, `number` or `password`.
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// Allowed values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Minimum of a number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<i64>,
    /// Maximum of a number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<i64>,
    /// True if a value must be given, unless there is a default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub required: bool,
    /// Value that is used if none is given, as text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_value: String,
    /// Example that forms show in an empty field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub placeholder: String,
    /// Regular expression that the value must match.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub validation: String,
    /// Regular expression that the value must not match.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub invalidation: String,
    /// Section of the form that contains the parameter.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub section: String,
}
