//! The settings that Hanse reads from the definition of a tenant cluster, most of them from its `vcluster.yaml`.
//!
//! Each section takes the settings that it understands out of the document. Whatever remains is reported as
//! unsupported, so no setting can be ignored silently.
//!
//! - `reader`: typed access to settings. `shared`: parses each definition once per process.
//! - `control_plane`, `arguments`, `policies`, `lifecycle`, `private_nodes`, `size`, `snapshots`: one section each.
//! - `host_name`: whether it has a host name, and which addresses may connect to it.
//! - `network`, `addons`: the address ranges and the domain, and what is installed for real nodes.
//! - [`objects`]: the manifests that are applied inside the tenant cluster, and the call that delivers them.
//! - [`helm`], `helm_policy`: the chart and the values under the `helm` runtime, and who may set them.
//! - [`deploy`]: the manifests and charts of `experimental.deploy`, which join the definition's own.
//! - `host_content`: what a template adds to the host namespace of a vCluster.
//! - `unsupported`, `settings`, [`admission`]: what has no effect, and the errors and warnings of the API.

mod addons;
pub mod admission;
mod arguments;
mod control_plane;
pub mod deploy;
pub mod helm;
mod helm_policy;
mod host_content;
mod host_name;
mod lifecycle;
mod network;
pub mod objects;
mod policies;
mod private_nodes;
mod reader;
mod settings;
mod shared;
mod size;
mod snapshots;
mod unsupported;

#[cfg(test)]
mod tests;

pub use crate::duration::parse_duration;
pub use host_content::HostContent;
pub use settings::is_values;
pub use shared::SharedConfig;

use self::objects::ObjectBundle;
use self::reader::Reader;
use super::sleep::AutoSleep;
use super::virtual_cluster_instance::{definition, definition_path, template_name};
use super::{Definition, VirtualClusterInstance};
use crate::apps::embedded;
use crate::compatibility::{Finding, Impact};
use crate::fleet::intent::{ControlPlaneConfig, ControlPlaneSize, Runtime};
use crate::status::Cause;
use crate::yaml;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of `vcluster.yaml` in bytes.
pub const MAX_VALUES_BYTES: usize = 256 << 10;
/// Maximum number of errors, and of unsupported settings, that are kept of one definition.
pub const MAX_FINDINGS: usize = 32;

/// Parsed definition of a tenant cluster. A setting that is invalid has its default, and is named in `errors`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TenantConfig {
    /// Kubernetes version that `vcluster.yaml` requests, as it is written there.
    pub kubernetes_version: Option<String>,
    /// Settings of the control plane's processes.
    pub control_plane: ControlPlaneConfig,
    /// Replicas and resources, as they are written. [`Self::size_of`] returns those that apply.
    pub size: ControlPlaneSize,
    /// SHA-256 of everything that is applied inside the tenant cluster. Empty if there is nothing.
    pub objects_digest: String,
    /// JSON manifest of the LimitRange that every namespace has. Empty if there is none.
    pub limit_range: String,
    /// Limits of `policies.resourceQuota`, by resource name. They apply to the whole tenant cluster.
    pub resource_quota: BTreeMap<String, String>,
    /// Private nodes and their pools. `None` unless `privateNodes.enabled` is true.
    pub private_nodes: Option<crate::nodes::pool::PrivateNodes>,
    /// Settings of its host name. `None` unless `controlPlane.hostName` or `accessPoint` enables it, and it is valid.
    pub host_name: Option<super::host_name::HostNameSettings>,
    /// Automatic sleep.
    pub sleep: AutoSleep,
    /// Schedule and storage of snapshots.
    pub snapshots: crate::services::snapshot_rules::SnapshotSettings,
    /// True if `deletion.prevent` protects the tenant cluster from deletion.
    pub prevent_deletion: bool,
    /// Time without activity after which the tenant cluster is deleted (`deletion.auto.afterInactivity`).
    pub delete_after: Option<Duration>,
    /// Chart and values, for the `helm` runtime.
    pub helm: helm::HelmSettings,
    /// The `spaceTemplate`, as it is written. [`Self::host_content_of`] returns it if it applies.
    pub host_content: Arc<HostContent>,
    /// The content of `experimental.deploy.vcluster`. Its manifests are left out if they are invalid.
    pub deploy: Arc<deploy::Deploy>,
    /// The entries of `charts` and `apps`, and the charts of `deploy`.
    pub apps: Arc<embedded::Entries>,
    /// True if one of those entries is invalid. `apps` is then empty.
    pub has_invalid_apps: bool,
    /// Invalid settings. The fields are relative to the definition, such as `helmRelease.values[sleep.auto.schedule]`.
    pub errors: Vec<Cause>,
    /// The settings that `process` and `pod` cannot honour, in the same form. The most serious ones come first.
    pub unsupported: Vec<Finding>,
}

impl TenantConfig {
    /// Parses a definition.
    pub fn parse(definition: &Definition) -> Self {
        let mut errors = Vec::new();
        let mut values = Reader::new(parse_values(definition).unwrap_or_else(|reason| {
            errors.push(Cause::invalid("helmRelease.values", format!("Invalid value: {reason}")));
            Value::Null
        }));

        // A `vcluster.yaml` that cannot be read may restrict the addresses of the host name.
        let has_access_point = definition.access_point.ingress.enabled && errors.is_empty();
        let mut config = Self {
            kubernetes_version: control_plane::version(&mut values),
            control_plane: control_plane::settings(&mut values),
            host_name: host_name::read(&mut values, has_access_point),
            sleep: lifecycle::sleep(&mut values),
            snapshots: snapshots::read(&mut values),
            prevent_deletion: values.boolean("deletion.prevent").unwrap_or_default(),
            delete_after: lifecycle::delete_after(&mut values),
            private_nodes: private_nodes::read(&mut values),
            host_content: Arc::new(HostContent::parse(definition)),
            ..Self::default()
        };
        if let Some(nodes) = &mut config.private_nodes {
            nodes.addons = addons::read(&mut values, &config.control_plane);
            nodes.setup = private_nodes::setup::read(&mut values, &nodes.addons.registry);
        }
        let (resource_quota, limit_range) = policies::quota_and_limit_range(&mut values);
        config.resource_quota = resource_quota;
        config.limit_range = limit_range;

        let mut deploy = deploy::read(&mut values);
        if let Err(reason) = objects::parse_manifests(&definition.objects) {
            errors.push(Cause::invalid("objects", format!("Invalid value: {reason}")));
            deploy.manifests.clear();
        }
        errors.extend(deploy.check_manifests(definition));
        match deploy.apps(definition) {
            Ok(entries) => config.apps = Arc::new(entries),
            Err(causes) => {
                errors.extend(causes);
                config.has_invalid_apps = true;
            }
        }
        config.deploy = Arc::new(deploy);

        unsupported::reject_unenforced(&mut values);
        config.helm = helm::HelmSettings::read(definition, &values, &config);
        // The chart interprets the same settings, with other bounds.
        if config.private_nodes.is_some() {
            config.size = size::read(&mut values);
        }

        let in_definition = unsupported::in_definition(definition, &config.sleep);
        config.unsupported = unsupported::most_serious([in_definition, unsupported::in_values(&mut values)].concat());
        errors.append(&mut values.errors);
        errors.truncate(MAX_FINDINGS);
        config.errors = errors;
        config.objects_digest = config.bundle(definition).digest();
        config
    }

    /// Returns what is applied inside the tenant cluster. `definition` is the one that was parsed.
    pub fn bundle(&self, definition: &Definition) -> ObjectBundle {
        let is_valid = self.errors.iter().all(|error| error.field != "objects");
        let manifests = is_valid.then_some(definition.objects.as_str());
        ObjectBundle {
            manifests: self.deploy.after(manifests.unwrap_or_default()),
            limit_range: self.limit_range.clone(),
        }
    }

    /// Returns the content of the host namespace of `vci`, if it is a vCluster from a template and that is valid.
    /// An adopted namespace gets none, so that its release leaves it as it was.
    pub fn host_content_of(&self, vci: &VirtualClusterInstance) -> Option<&HostContent> {
        let may_have = vci.status.helm.is_some() && template_name(vci).is_some() && vci.spec.adoption.is_none();
        (may_have && self.host_content.errors.is_empty()).then_some(&*self.host_content)
    }

    /// Returns the settings that the control plane of `vci` runs with. It keeps the address ranges and the domain that
    /// its Services and nodes use.
    pub fn control_plane_of(&self, vci: &VirtualClusterInstance) -> ControlPlaneConfig {
        let mut config = self.control_plane.clone();
        let status = &vci.status;
        network::set(
            &mut config,
            [&status.service_cidr, &status.pod_cidr, &status.cluster_domain],
        );
        // Admission rejects them, but an instance may have been stored before it did.
        if template_name(vci).is_none() {
            arguments::remove_privileged(&mut config);
        }
        config
    }

    /// Returns the size that the control plane of `vci` has under the `pod` runtime.
    pub fn size_of(&self, vci: &VirtualClusterInstance) -> ControlPlaneSize {
        match template_name(vci) {
            None if size::is_privileged(&self.size) => ControlPlaneSize::default(),
            _ => self.size,
        }
    }

    /// Returns how much of a host's capacity `vci` needs under `runtime`.
    pub fn slots(&self, vci: &VirtualClusterInstance, runtime: Runtime) -> usize {
        match runtime {
            Runtime::Process | Runtime::Pod if vci.status.is_asleep() => 0,
            Runtime::Process | Runtime::Helm => 1,
            Runtime::Pod => self.size_of(vci).slots(),
        }
    }

    /// Returns the field of a size, feature gate or API version that only a template may set, and that `other` does not
    /// set in the same way.
    pub fn switches_beyond(&self, other: &Self) -> Option<String> {
        if size::is_privileged(&self.size) && self.size != other.size {
            return Some(reader::field(size::SECTION));
        }
        let known = arguments::privileged_switches(&other.control_plane);
        let mut own = arguments::privileged_switches(&self.control_plane).into_iter();
        own.find(|switch| !known.contains(switch)).map(|(field, _)| field)
    }

    /// Returns the requested Kubernetes version: the one in `vcluster.yaml`, or else that in the `spec` of `vci`.
    pub fn requested_version<'a>(&'a self, vci: &'a VirtualClusterInstance) -> Option<&'a str> {
        let configured = self.kubernetes_version.as_deref();
        configured.or(vci.spec.settings.kubernetes_version.as_deref())
    }

    /// Returns all fields of `vci`, whose definition this is, that have no effect under its runtime.
    pub fn unsupported_fields(&self, vci: &VirtualClusterInstance) -> Vec<Finding> {
        let mut findings = unsupported::in_spec(vci);
        if vci.status.helm.is_some() {
            return [findings, helm::unsupported_fields(vci, self)].concat();
        }

        if vci.spec.settings.chart_version.is_some() {
            findings.push(unsupported::chart_finding("spec.chartVersion"));
        }

        let prefix = definition_path(vci);
        for [path, ..] in network::changes(&vci.status, &self.control_plane) {
            let reason = "it cannot change once it is in use";
            findings.push(Finding::new(reader::field(path), Impact::Lost, reason).below(prefix));
        }
        if vci.status.runtime == Some(Runtime::Process) {
            findings.extend(size::lost_under_process(self.size).map(|finding| finding.below(prefix)));
        } else if self.size_of(vci) != self.size {
            findings.push(Finding::new(reader::field(size::SECTION), Impact::Lost, size::NEEDS_TEMPLATE).below(prefix));
        }
        findings.extend(self.unsupported.iter().map(|finding| finding.below(prefix)));
        findings
    }

    /// Returns the configuration of a tenant cluster. It is parsed unless a [`SharedConfig`] has it.
    pub fn of(vci: &VirtualClusterInstance) -> Self {
        Self::clone(&Self::shared(definition(vci)))
    }
}

fn parse_values(definition: &Definition) -> Result<Value, String> {
    let mut documents = yaml::parse(&definition.helm_release.values, MAX_VALUES_BYTES).map_err(|error| error.0)?;
    match documents.pop() {
        None => Ok(Value::Null),
        Some(values) if values.is_object() && documents.is_empty() => Ok(values),
        Some(_) => Err("must be a single YAML mapping".to_owned()),
    }
}
