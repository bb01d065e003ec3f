//! Renders templates of tenant clusters. This crate has no I/O, clock or randomness.

use hanse_api::Cause;
use hanse_api::resources::{Cluster, Parameter, TemplateSpec, VirtualClusterInstance};
use serde_json::Value;

/// The version of a template that a reference selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Selected<'a> {
    /// The version. Empty if the template is unversioned.
    pub version: &'a str,
    /// Its definition, not yet rendered.
    pub definition: &'a Value,
    /// Its parameters.
    pub parameters: &'a [Parameter],
}

impl Selected<'_> {
    /// Returns a short digest of the version, the definition and the parameters.
    pub fn digest(&self) -> String {
        String::new() // PLACEHOLDER(engine)
    }
}

/// A failure to select or render a template.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct TemplateError {
    /// Reason for the `TemplateResolved` condition: `VersionError`, `VersionNotFound`, `ErrorSyncingParameters` or
    /// `ErrorRenderingTemplate`.
    pub reason: &'static str,
    /// Description of all causes, for that condition.
    pub message: String,
    /// Field errors of the tenant cluster, such as `spec.parameters[ha]` or `spec.templateRef.version`.
    pub causes: Vec<Cause>,
}

/// Selects the highest version that matches `pattern`. An empty pattern selects the latest version. An unversioned
/// template matches only the empty pattern and `x.x.x` in either case.
///
/// # Errors
///
/// Returns an error if the pattern is invalid or matches no version.
pub fn select<'a>(spec: &'a TemplateSpec, _pattern: &str) -> Result<Selected<'a>, TemplateError> {
    // PLACEHOLDER(engine)
    Ok(Selected {
        version: "",
        definition: &spec.template,
        parameters: &spec.parameters,
    })
}

/// Validates the parameters of `tenant`, and renders the definition for it. `cluster` is its host, if it has one yet.
/// The result has no [`hanse_api::tenant_config::TenantConfig::errors`].
///
/// # Errors
///
/// Returns an error if a parameter is invalid, or if rendering fails, exceeds a limit or gives an invalid definition.
pub fn render(
    selected: Selected<'_>,
    _tenant: &VirtualClusterInstance,
    _cluster: Option<&Cluster>,
) -> Result<Value, TemplateError> {
    Ok(selected.definition.clone()) // PLACEHOLDER(engine)
}

/// Validates the versions, parameter definitions and template syntax of a template. Fields start with `spec`.
pub fn validate(_spec: &TemplateSpec) -> Vec<Cause> {
    Vec::new() // PLACEHOLDER(engine)
}
