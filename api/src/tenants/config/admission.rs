//! The errors and warnings with which the API answers a change of a tenant cluster's definition.

use super::helm::{self, CHART_VERSION};
use super::{TenantConfig, network, reader, unsupported};
use crate::status::Cause;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::virtual_cluster_instance::{definition, template_name};

const INLINE: &str = "spec.template";
/// Fields that the `vcluster` CLI sets in every definition. Its user cannot remove them, so a warning would not help.
const ALWAYS_SENT: [&str; 3] = ["forwardToken", CHART_VERSION, "pro.enabled"];
/// Maximum number of fields that get a warning of their own.
const MAX_WARNINGS: usize = 10;

/// Returns the path of a tenant cluster's definition.
pub fn definition_path(vci: &VirtualClusterInstance) -> &'static str {
    match template_name(vci) {
        Some(_) => "status.virtualCluster",
        None => INLINE,
    }
}

/// Validates the inline definition of `new`. Errors that `old` already has are left out, so that they do not block
/// other changes. A template's definition is validated when it is rendered.
pub fn validate(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    if template_name(new).is_some() || old.is_some_and(|old| definition(old) == definition(new)) {
        return Vec::new();
    }
    let config = TenantConfig::of(new);
    let mut errors = config.errors.clone();
    if let Some(old) = old {
        let before = TenantConfig::of(old);
        // An invalid definition has the default network, which its author did not ask for.
        let is_readable = |error: &Cause| error.field != "helmRelease.values" && !error.field.contains("[networking.");
        if errors.iter().all(is_readable) {
            let known = check_network(old, &before);
            errors.extend(
                check_network(old, &config)
                    .into_iter()
                    .filter(|error| !known.contains(error)),
            );
        }
        errors.retain(|error| !before.errors.contains(error));
    }
    for error in &mut errors {
        error.field = format!("{INLINE}.{}", error.field);
    }
    errors
}

/// Returns an error, relative to the definition, for each address range or domain in use that `config` would change.
pub fn check_network(vci: &VirtualClusterInstance, config: &TenantConfig) -> Vec<Cause> {
    let error = |[path, current, requested]: [&str; 3]| {
        let message = format!(
            "Invalid value: {requested:?}: field is immutable, because the tenant cluster uses {current}; keep that \
             value, or create a new tenant cluster"
        );
        Cause::invalid(reader::field(path), message)
    };
    network::changes(&vci.status, &config.control_plane)
        .into_iter()
        .map(error)
        .collect()
}

/// Returns a warning for each field without effect that `new` has and `old` does not have, and for a change of the
/// chart's version.
pub fn warnings(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<String> {
    if old.is_some_and(|old| old.spec == new.spec) || crate::tenants::external::is_external(new) {
        return Vec::new();
    }
    let fields = |vci: &VirtualClusterInstance| TenantConfig::of(vci).unsupported_fields(vci);
    let prefix = definition_path(new);
    let mut known = old.map(fields).unwrap_or_default();
    // The API server warns about this itself, because the schema marks it.
    known.push("spec.standalone".to_owned());
    known.extend(ALWAYS_SENT.map(|path| format!("{prefix}.{path}")));
    let mut paths = fields(new);
    paths.retain(|path| !known.contains(path));
    // Before placement, the runtime is not known.
    let config = TenantConfig::of(new);
    let may_use_helm = new.status.runtime.is_none() && helm::resolve(new, &config, "").is_ok();
    let never_supported = [unsupported::in_spec(new), helm::unsupported_fields(new, &config)].concat();
    let warning = |path: &String| match may_use_helm && !never_supported.contains(path) {
        true => format!("{path} has an effect only on a connected cluster with the helm runtime"),
        false => format!("{path} is not supported and has no effect"),
    };
    let mut warnings: Vec<String> = paths.iter().take(MAX_WARNINGS).map(warning).collect();
    if paths.len() > MAX_WARNINGS {
        warnings.push("more fields have no effect; see the condition SpecSupported".to_owned());
    }
    let version = chart_version(new);
    if !version.is_empty()
        && new.status.helm.is_none()
        && old
            .map(chart_version)
            .is_some_and(|old| !old.is_empty() && old != version)
    {
        warnings.push(format!(
            "{prefix}.{CHART_VERSION} has no effect, because no chart is installed; to upgrade Kubernetes, set \
             controlPlane.distro.k8s.version"
        ));
    }
    warnings
}

fn chart_version(vci: &VirtualClusterInstance) -> &str {
    &definition(vci).helm_release.chart.version
}
