//! The errors and warnings with which the API answers a change of a tenant cluster's definition.

pub use crate::tenants::virtual_cluster_instance::definition_path;

use super::helm::{self, CHART_VERSION};
use super::{MAX_FINDINGS, TenantConfig, arguments, network, reader, size, unsupported};
use crate::compatibility::{self, Finding, Impact};
use crate::nodes::{NodeProvider, properties};
use crate::status::Cause;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::virtual_cluster_instance::{definition, template_name};

const INLINE: &str = "spec.template";
/// Fields that the `vcluster` CLI sets in every definition. Its user cannot remove them, so a warning would not help.
const ALWAYS_SENT: [&str; 3] = ["forwardToken", CHART_VERSION, "pro.enabled"];

/// Validates the inline definition of `new`. Errors that `old` already has are left out, so that they do not block
/// other changes. A template's definition is validated when it is rendered.
pub fn validate(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    let is_unchanged = |old| template_name(old).is_none() && definition(old) == definition(new);
    if template_name(new).is_some() || old.is_some_and(is_unchanged) {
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
            let mut changes = check_network(old, &config);
            changes.retain(|error| !known.contains(error));
            errors.extend(changes);
        }
        errors.retain(|error| !before.errors.contains(error));
    }

    let switches = arguments::privileged_switches(&config.control_plane).into_iter();
    errors.extend(switches.take(MAX_FINDINGS).map(|(field, switch)| {
        let message = format!("Forbidden: only a template may set {switch}; ask an administrator for one that does");
        Cause::forbidden(field, message)
    }));
    if new.status.helm.is_none() && size::is_privileged(&config.size) {
        let message = format!("Forbidden: {}", size::NEEDS_TEMPLATE);
        errors.push(Cause::forbidden(reader::field(size::SECTION), message));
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

/// Returns the fields of a tenant cluster that have no effect. If its runtime is not known yet, the result says which
/// of them depend on that.
pub fn findings(vci: &VirtualClusterInstance) -> Vec<Finding> {
    let config = TenantConfig::of(vci);
    let mut findings = config.unsupported_fields(vci);
    if vci.status.runtime.is_some() || helm::resolve(vci, &config, "").is_err() {
        return findings;
    }

    let always = [unsupported::in_spec(vci), helm::unsupported_fields(vci, &config)].concat();
    for finding in &mut findings {
        if always.iter().any(|other| other.field == finding.field) {
            continue;
        }
        let verb = match finding.impact {
            Impact::Harmless => "is needed",
            Impact::Lost => "has an effect",
            Impact::Unknown | Impact::Rejected => continue,
        };
        finding.message = format!("{verb} only on a connected cluster with the helm runtime");
    }

    // Without private nodes, it will be a vCluster wherever that is possible.
    if config.private_nodes.is_none() {
        for finding in &config.helm.unavailable {
            let finding = finding.below(definition_path(vci));
            findings.retain(|other| other.field != finding.field);
            findings.push(finding);
        }
    }
    findings
}

/// Returns the properties of the pools of `vci` that are not passed on, given the `providers` that exist.
pub fn property_findings(vci: &VirtualClusterInstance, providers: &[NodeProvider]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for pool in TenantConfig::of(vci).private_nodes.unwrap_or_default().pools {
        let provider = providers.iter().find(|provider| provider.name() == pool.provider);
        for (key, value) in &pool.properties {
            let is_permitted = match provider {
                Some(provider) => properties::is_permitted(provider, key, value),
                None => !properties::is_reserved(key),
            };
            if is_permitted {
                continue;
            }

            let field = reader::field(&format!("privateNodes.autoNodes[].properties[{key}]"));
            let reason = properties::not_permitted(&pool.provider, provider, key);
            let finding = Finding::new(field, Impact::Lost, &reason).below(definition_path(vci));
            if !findings.contains(&finding) && findings.len() < MAX_FINDINGS {
                findings.push(finding);
            }
        }
    }
    findings
}

/// Returns a warning for each field without effect that `new` has and `old` does not have, and for a change of the
/// chart's version.
pub fn warnings(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<String> {
    if old.is_some_and(|old| old.spec == new.spec) || crate::tenants::external::is_external(new) {
        return Vec::new();
    }

    let prefix = definition_path(new);
    let before = old.map(findings).unwrap_or_default();
    let mut known = Vec::from_iter(before.into_iter().map(|finding| finding.field));
    known.extend(ALWAYS_SENT.map(|path| format!("{prefix}.{path}")));
    let mut added = findings(new);
    added.retain(|finding| !known.contains(&finding.field));
    let mut warnings = compatibility::warnings(added);

    let version = chart_version(new);
    let old_version = old.map_or("", chart_version);
    let is_changed = !version.is_empty() && !old_version.is_empty() && old_version != version;
    if is_changed && new.status.helm.is_none() {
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
