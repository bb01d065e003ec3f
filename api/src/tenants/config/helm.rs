//! The chart and the values of a tenant cluster under the `helm` runtime, and who may set them.
//!
//! Administrators write templates, so a template may have any values and chart. An inline definition is limited to the
//! allow-list in `helm_policy`, to the agent's own chart source, and to versions that are not downgrades.

#[cfg(test)]
mod tests;
mod unavailable;

use super::helm_policy::privileged;
use super::reader::{Reader, field, printable};
use super::{MAX_FINDINGS, TenantConfig, arguments, control_plane, host_content, network, unsupported};
use crate::compatibility::{Finding, Impact};
use crate::fleet::intent::{ChartRef, HelmConfig};
use crate::name::check_label;
use crate::quantity::format_bytes;
use crate::status::Cause;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::definition::{Definition, HelmChart};
use crate::tenants::virtual_cluster_instance::{definition_path, template_name};
use serde_json::{Map, Value};

/// Maximum size in bytes, as JSON, of the values that only the chart interprets. They are part of the host's intent.
pub const MAX_CHART_VALUES_BYTES: usize = 16 << 10;
/// Version of the chart that an agent installs unless it is configured otherwise.
pub const DEFAULT_CHART_VERSION: &str = "0.36.1";
/// The Kubernetes version of vClusters that an agent offers unless it is configured otherwise.
pub const DEFAULT_KUBERNETES_VERSION: &str = "1.36.0";
/// The oldest chart whose schema has the values that the agent adds, such as `policies.networkPolicy.workload`.
const OLDEST_CHART: [u32; 3] = [0, 31, 0];
/// The first chart that may have settings that Hanse does not know.
const FIRST_UNKNOWN_CHART: [u32; 3] = [0, 37, 0];
/// Maximum length of a chart's version in bytes.
const MAX_VERSION_BYTES: usize = 64;
/// Maximum length of a repository's URL in bytes.
const MAX_REPO_BYTES: usize = 512;

const CHART_NAME: &str = "helmRelease.chart.name";
const CHART_REPO: &str = "helmRelease.chart.repo";
pub(super) const CHART_VERSION: &str = "helmRelease.chart.version";
/// Sections that never reach the chart, because Hanse implements them or the open-source vCluster cannot.
const WITHHELD: [&str; 8] = [
    "deletion",
    "external",
    "policies.limitRange",
    "policies.resourceQuota",
    "privateNodes",
    "serviceCIDR",
    "sleep",
    "sleepMode",
];

/// The part of a definition that only the `helm` runtime uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HelmSettings {
    chart: ChartRef,
    /// Values that only the chart interprets. Empty if they are too large.
    values: Map<String, Value>,
    is_too_large: bool,
    unsupported: Vec<Finding>,
    /// The settings that the open-source vCluster does not have.
    pub(super) unavailable: Vec<Finding>,
}

impl HelmSettings {
    /// Reads what remains in `values` after the sections of `config` have taken their settings.
    pub(super) fn read(definition: &Definition, values: &Reader, config: &TenantConfig) -> Self {
        let mut rest = Reader::new(values.remaining.clone());
        for path in unsupported::WITHOUT_REQUEST {
            rest.take(path);
        }
        let mut withheld = Reader::new(Value::Null);
        for path in WITHHELD {
            unsupported::report(&mut withheld, path, &rest.take(path).unwrap_or_default());
        }

        let unavailable = unavailable::take(&mut rest);

        let settings = &config.control_plane;
        let has_scheduler = rest.peek("controlPlane.distro.k8s.scheduler.enabled").as_bool() == Some(true);
        for (is_ignored, path) in [
            (config.private_nodes.is_some(), "privateNodes"),
            (!settings.audit_level.is_empty(), control_plane::AUDIT_LEVEL),
            (settings.public_issuer == Some(true), control_plane::PUBLIC_ISSUER),
            (!settings.service_cidr.is_empty(), network::SERVICE_CIDR),
            (!settings.pod_cidr.is_empty(), network::POD_CIDR),
            (
                !settings.scheduler_args.is_empty() && !has_scheduler,
                arguments::SCHEDULER.path,
            ),
        ] {
            if is_ignored {
                let finding = Finding::new(field(path), Impact::Lost, "the helm runtime does not support it");
                withheld.unsupported.push(finding);
            }
        }

        let mut own = unsupported::in_definition(definition, &config.sleep);
        own.retain(|finding| ![CHART_NAME, CHART_REPO, CHART_VERSION].contains(&finding.field.as_str()));
        own.retain(|finding| !finding.field.starts_with(host_content::FIELD));
        for finding in &mut own {
            if finding.field.starts_with("helmRelease.chart.") {
                *finding = Finding::new(
                    &finding.field,
                    Impact::Lost,
                    "the chart is fetched with the agent's settings",
                );
            }
        }

        let chart = read_chart(&definition.helm_release.chart);
        own.extend(installation_failures(&chart, &rest.remaining));
        let unsupported = unsupported::most_serious([own, withheld.unsupported, values.unsupported.clone()].concat());

        remove_empty_sections(&mut rest.remaining);
        let is_too_large = rest.remaining.to_string().len() > MAX_CHART_VALUES_BYTES;
        Self {
            chart,
            values: match rest.remaining {
                Value::Object(values) if !is_too_large => values,
                _ => Map::new(),
            },
            is_too_large,
            unsupported,
            unavailable,
        }
    }

    /// Returns the field of a setting that only a template may have, and that `other` does not have with that value.
    pub fn privileged_beyond(&self, other: &Self) -> Option<String> {
        let own = &self.chart;
        let others = &other.chart;
        for (path, own, others) in [
            (CHART_REPO, &own.repo, &others.repo),
            (CHART_NAME, &own.name, &others.name),
            (CHART_VERSION, &own.version, &others.version),
        ] {
            if !own.is_empty() && own != others {
                return Some(path.to_owned());
            }
        }

        let known = privileged(&other.values);
        let added = privileged(&self.values)
            .into_iter()
            .find(|setting| !known.contains(setting));
        added.map(|setting| field(&setting.keys.join(".")))
    }

    /// Returns the errors of the chart's source and of the values, relative to the definition.
    fn errors(&self, vci: &VirtualClusterInstance) -> Vec<Cause> {
        let is_template = template_name(vci).is_some();
        let mut errors = Vec::new();
        if self.is_too_large {
            let message = format!(
                "Too long: the chart's values must have at most {} as JSON",
                format_bytes(MAX_CHART_VALUES_BYTES as u64)
            );
            errors.push(Cause::invalid("helmRelease.values", message));
        }

        let ChartRef { repo, name, .. } = &self.chart;
        for (path, text, is_valid, form) in [
            (
                CHART_REPO,
                repo,
                is_repository(repo),
                "an https, http or oci URL without credentials",
            ),
            (
                CHART_NAME,
                name,
                check_label(name).is_ok(),
                "the name of a chart, such as vcluster",
            ),
        ] {
            if !text.is_empty() && !is_template {
                errors.push(forbidden(
                    path,
                    "only a template may name another chart; remove the field",
                ));
            } else if !text.is_empty() && !is_valid {
                errors.push(Cause::invalid(path, format!("Invalid value: must be {form}")));
            }
        }

        if !is_template {
            let mut settings = privileged(&self.values);
            // With the tenant store, the chart does not receive this section.
            if !vci.status.has_state_in_cluster() {
                settings.retain(|setting| !setting.keys.starts_with(&["controlPlane", "backingStore"]));
            }
            let settings = settings.into_iter().take(MAX_FINDINGS);
            errors.extend(settings.map(|setting| forbidden(&field(&setting.keys.join(".")), &setting.reason())));
        }
        errors
    }
}

/// Reads the chart. The public chart, which clients name by default, stands for the agent's own source.
fn read_chart(chart: &HelmChart) -> ChartRef {
    let text = |text: &str, default: &str| if text == default { "" } else { text }.to_owned();
    ChartRef {
        repo: text(&chart.repo, "https://charts.loft.sh"),
        name: text(&chart.name, "vcluster"),
        version: chart.version.trim_start_matches('v').to_owned(),
    }
}

/// Returns the fields for which the public chart would refuse to be installed. Admission only warns of them, because
/// the agent may have another source of charts.
fn installation_failures(chart: &ChartRef, values: &Value) -> Vec<Finding> {
    let version = parse_chart_version(&chart.version);
    let is_public = chart.repo.is_empty() && chart.name.is_empty();
    if !is_public || version.is_some_and(|version| version >= FIRST_UNKNOWN_CHART) {
        return Vec::new();
    }

    let mut findings = unsupported::findings_of("", values);
    findings.retain(|finding| finding.impact == Impact::Unknown);
    for finding in &mut findings {
        let (_, remedy) = finding.message.split_once("; ").unwrap_or_default();
        let reason = format!(
            "is unknown, so the chart cannot be installed; {remedy} (values from before vCluster 0.20 need `vcluster \
             convert config`)"
        );
        *finding = Finding::new(&finding.field, Impact::Rejected, &reason);
    }

    if version.is_some_and(|version| version < OLDEST_CHART) {
        let [major, minor, _] = OLDEST_CHART;
        let reason = format!(
            "is older than {major}.{minor}, so the chart cannot be installed; set it to {DEFAULT_CHART_VERSION}"
        );
        findings.push(Finding::new(CHART_VERSION, Impact::Rejected, &reason));
    }
    findings
}

fn remove_empty_sections(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.values_mut().for_each(remove_empty_sections);
        fields.retain(|_, field| !field.as_object().is_some_and(Map::is_empty));
    }
}

fn is_repository(url: &str) -> bool {
    matches!(url.split_once("://"), Some(("https" | "http" | "oci", _)))
        && url.len() <= MAX_REPO_BYTES
        && url.chars().all(|c| c.is_ascii_graphic() && c != '@')
}

fn forbidden(field: &str, reason: &str) -> Cause {
    Cause::forbidden(field, format!("Forbidden: {reason}"))
}

/// Returns the three numbers of an exact chart version, such as `0.36.1` or `0.37.0-rc.1`.
pub fn parse_chart_version(text: &str) -> Option<[u32; 3]> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    if !is_plain || text.len() > MAX_VERSION_BYTES {
        return None;
    }

    // Only the numbers are parsed. The name of a pre-release may be any plain text.
    let release = semver::Version::parse(text.split('-').next()?).ok()?;
    let number = |number: u64| u32::try_from(number).ok();
    Some([number(release.major)?, number(release.minor)?, number(release.patch)?])
}

/// Returns the requested chart version, or else the one that runs, or else the host's `default`.
fn chart_version<'a>(vci: &'a VirtualClusterInstance, defined: &'a str, default: &'a str) -> Result<&'a str, Cause> {
    let running = vci.status.helm.as_ref().map(|helm| helm.chart_version.as_str());
    let running = running.filter(|version| !version.is_empty());
    let current = running.unwrap_or(default);

    let setting = vci.spec.settings.chart_version.as_deref();
    let defined_in = format!("{}.{CHART_VERSION}", definition_path(vci));
    let (path, requested) = match setting.map(|text| text.trim_start_matches('v')) {
        None if defined.is_empty() => return Ok(current),
        Some(setting) if setting != defined => ("spec.chartVersion".to_owned(), setting),
        _ => (defined_in, defined),
    };

    let problem = match parse_chart_version(requested) {
        None => "must be an exact chart version, such as 0.36.1".to_owned(),
        Some(_) if !defined.is_empty() && requested != defined => {
            let source = if template_name(vci).is_some() {
                "the template"
            } else {
                "spec.template"
            };
            format!(
                "{source} sets the chart version to {}; change it there",
                printable(defined)
            )
        }
        Some(_) if requested == current || requested == defined && template_name(vci).is_some() => {
            return Ok(requested);
        }
        Some(_) if requested.contains('-') => "only a template may choose a pre-release".to_owned(),
        numbers if numbers >= parse_chart_version(current) => return Ok(requested),
        Some(_) => {
            let which = if running.is_some() {
                "the version that runs"
            } else {
                "the default of the connected cluster"
            };
            format!("must not be older than {current}, {which}, unless a template sets it")
        }
    };
    Err(Cause::invalid(
        &path,
        format!("Invalid value: {:?}: {problem}", printable(requested)),
    ))
}

/// Returns the chart and the values to install for `vci`, whose parsed definition is `config`. `default_version` is the
/// host's default chart version. [`set_kubernetes_version`] completes the result.
///
/// # Errors
///
/// Returns the fields of `vci` that are invalid, or that only a template may set.
pub fn resolve(
    vci: &VirtualClusterInstance,
    config: &TenantConfig,
    default_version: &str,
) -> Result<HelmConfig, Vec<Cause>> {
    let settings = &config.helm;
    let mut errors = [config.errors.clone(), settings.errors(vci)].concat();
    errors.extend(config.host_content.refusals(template_name(vci).is_some()));
    for error in &mut errors {
        error.field = format!("{}.{}", definition_path(vci), error.field);
    }
    let version = match chart_version(vci, &settings.chart.version, default_version) {
        Ok(version) if errors.is_empty() => version.to_owned(),
        result => return Err(errors.into_iter().chain(result.err()).collect()),
    };

    let mut values = settings.values.clone();
    // An adopted vCluster keeps the store that its release has.
    let is_adopted = vci.spec.adoption.is_some();
    if (is_adopted || !vci.status.has_state_in_cluster())
        && let Some(Value::Object(section)) = values.get_mut("controlPlane")
    {
        section.remove("backingStore");
    }

    let shared = config.control_plane_of(vci);
    for (path, arguments) in [
        (arguments::API_SERVER.path, &shared.api_server_args),
        (arguments::CONTROLLER_MANAGER.path, &shared.controller_manager_args),
        (arguments::SCHEDULER.path, &shared.scheduler_args),
    ] {
        if !arguments.is_empty() {
            set_default(&mut values, path, arguments.clone().into());
        }
    }
    if !shared.pod_security.is_empty() {
        set_default(
            &mut values,
            control_plane::POD_SECURITY,
            shared.pod_security.as_str().into(),
        );
    }

    // Otherwise, a user could turn network policies off by not using a template. In an adopted vCluster, they would
    // cut connections that exist.
    if !is_adopted {
        set_default(&mut values, unsupported::NETWORK_POLICY, true.into());
    }

    let chart = ChartRef {
        version,
        ..settings.chart.clone()
    };
    let sync = values.get("sync");
    let ingresses = sync.and_then(|sync| sync.pointer("/toHost/ingresses/enabled"));
    let needs_ingress_policy = template_name(vci).is_none() && ingresses.and_then(Value::as_bool) == Some(true);
    Ok(HelmConfig {
        chart,
        values,
        needs_ingress_policy,
    })
}

/// Selects the image of a Kubernetes release, such as `1.36.0`.
pub fn set_kubernetes_version(config: &mut HelmConfig, version: &str) {
    set_default(
        &mut config.values,
        control_plane::IMAGE_TAG,
        format!("v{version}").into(),
    );
}

/// Sets the value at a path with dots, unless there is one. The chart's schema rejects a section that is no mapping.
fn set_default(values: &mut Map<String, Value>, path: &str, value: Value) {
    let Some((key, rest)) = path.split_once('.') else {
        values.entry(path).or_insert(value);
        return;
    };
    let section = values.entry(key).or_insert(Value::Null);
    if section.is_null() {
        *section = Map::new().into();
    }
    if let Value::Object(section) = section {
        set_default(section, rest, value);
    }
}

/// Returns the fields of the definition of `vci` that have no effect under the `helm` runtime.
pub(super) fn unsupported_fields(vci: &VirtualClusterInstance, config: &TenantConfig) -> Vec<Finding> {
    let mut findings = config.helm.unsupported.clone();
    findings.extend_from_slice(&config.helm.unavailable);

    let section = config.helm.values.get("controlPlane");
    let mut values = Reader::new(Value::Null);
    if !vci.status.has_state_in_cluster() {
        let store = section.map_or(&Value::Null, |section| &section["backingStore"]);
        unsupported::report(&mut values, "controlPlane.backingStore", store);
    } else if !config.resource_quota.is_empty() {
        let reason = "it is not enforced while the state is stored in the host cluster";
        findings.push(Finding::new(field("policies.resourceQuota"), Impact::Lost, reason));
    }
    let all = findings.iter().chain(&values.unsupported);
    all.map(|finding| finding.below(definition_path(vci))).collect()
}
