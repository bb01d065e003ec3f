//! The settings that change the processes of a control plane.

use super::arguments::{self, API_SERVER, CONTROLLER_MANAGER, SCHEDULER};
use super::reader::{Reader, field};
use crate::compatibility::{Finding, Impact};
use crate::fleet::intent::ControlPlaneConfig;
use crate::tenants::kubernetes_version;

const VERSION: &str = "controlPlane.distro.k8s.version";
pub(super) const IMAGE_TAG: &str = "controlPlane.distro.k8s.image.tag";
pub(super) const POD_SECURITY: &str = "policies.podSecurityStandard";
pub(super) const AUDIT_LEVEL: &str = "controlPlane.audit.level";
pub(super) const PUBLIC_ISSUER: &str = "controlPlane.publicIssuer.enabled";

/// Reads the Kubernetes version. As in vCluster, `version` takes precedence over the tag of the image.
pub(super) fn version(values: &mut Reader) -> Option<String> {
    let version = read_version(values, VERSION);
    let tag = read_version(values, IMAGE_TAG);
    if version.is_some() && tag.is_some() && version != tag {
        let finding = Finding::new(field(IMAGE_TAG), Impact::Harmless, "version takes precedence");
        values.unsupported.push(finding);
    }
    version.or(tag)
}

fn read_version(values: &mut Reader, path: &str) -> Option<String> {
    let is_number = values.peek(path).is_number();
    let text = values.string(path)?;
    // YAML reads an unquoted 1.40 as the number 1.4.
    if is_number && text.len() < "1.10".len() {
        return values.reject(path, "must be a string; put the version in quotes");
    }
    let version = text.strip_suffix("-full").unwrap_or(&text);
    match kubernetes_version::validate(&field(path), version) {
        None => Some(version.to_owned()),
        Some(error) => {
            values.errors.push(error);
            None
        }
    }
}

/// Reads the settings of the processes.
pub(super) fn settings(values: &mut Reader) -> ControlPlaneConfig {
    let mut config = ControlPlaneConfig {
        api_server_args: arguments::read(values, &API_SERVER),
        controller_manager_args: arguments::read(values, &CONTROLLER_MANAGER),
        scheduler_args: arguments::read(values, &SCHEDULER),
        pod_security: pod_security(values).unwrap_or_default(),
        audit_level: audit_level(values).unwrap_or_default(),
        public_issuer: values.boolean(PUBLIC_ISSUER),
        ..ControlPlaneConfig::default()
    };
    super::network::read(values, &mut config);
    config
}

fn audit_level(values: &mut Reader) -> Option<String> {
    let level = values.string(AUDIT_LEVEL)?;
    match level.as_str() {
        "None" => None,
        "Metadata" | "Request" | "RequestResponse" => Some(level),
        _ => values.reject(AUDIT_LEVEL, "must be None, Metadata, Request or RequestResponse"),
    }
}

fn pod_security(values: &mut Reader) -> Option<String> {
    let level = values.string(POD_SECURITY)?;
    match level.as_str() {
        "privileged" => None,
        "baseline" | "restricted" => Some(level),
        _ => values.reject(POD_SECURITY, "must be privileged, baseline or restricted"),
    }
}
