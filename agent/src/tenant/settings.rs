//! The effect of a tenant's `vcluster.yaml` on its processes. The servers have validated the settings.

use crate::paths::TenantDir;
use hanse_api::fleet::intent::{ControlPlaneConfig, TenantIntent};
use hanse_api::tenants::cut_off::{DEFAULT_MAX_TOKEN_LIFETIME, MAX_TOKEN_LIFETIME_FLAG};
use hanse_api::tenants::encryption::PROVIDER_CONFIG_FLAG;
use hanse_api::tenants::issuer::{self, IN_CLUSTER, KEYS_PATH};
use hanse_crypto::pki::sha256_hex;
use hanse_tenant_nodes::ClusterRanges;
use ipnet::IpNet;
use serde_json::json;
use std::net::IpAddr;
use std::path::PathBuf;

/// Number of hexadecimal digits of the digest in the name of a configuration file.
const NAME_DIGEST_LENGTH: usize = 16;

/// Returns the address range of a tenant's Services.
pub(super) fn service_cidr(config: &ControlPlaneConfig) -> IpNet {
    ClusterRanges::of(config).services
}

/// Returns the address of the `kubernetes` Service, which is the first one of the range.
pub(super) fn kubernetes_service_ip(config: &ControlPlaneConfig) -> IpAddr {
    let range = service_cidr(config);
    range.hosts().next().unwrap_or(range.addr())
}

/// Returns the path and content of the API server's admission configuration, if the tenant needs one.
pub(super) fn admission_file(config: &ControlPlaneConfig, dir: &TenantDir) -> Option<(PathBuf, String)> {
    let level = Some(&config.pod_security).filter(|level| !level.is_empty())?;
    let pod_security = json!({
        "apiVersion": "pod-security.admission.config.k8s.io/v1",
        "kind": "PodSecurityConfiguration",
        // The warning tells the author of a Deployment why its pods will be rejected.
        "defaults": { "enforce": level, "warn": level },
    });
    let admission = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [{ "name": "PodSecurity", "configuration": pod_security }],
    });
    Some(config_file(dir, "admission", &admission))
}

/// Returns the path and content of the API server's audit policy, if the tenant has an audit log.
pub(super) fn audit_policy_file(intent: &TenantIntent, dir: &TenantDir) -> Option<(PathBuf, String)> {
    let level = Some(&intent.control_plane.audit_level).filter(|level| !level.is_empty())?;
    let policy = super::audit::policy(level, &intent.kubernetes_version);
    Some(config_file(dir, "audit", &policy))
}

/// The name contains the digest of the content, so that API servers with different configurations can run side by side.
fn config_file(dir: &TenantDir, name: &str, config: &serde_json::Value) -> (PathBuf, String) {
    let content = format!("{config:#}\n");
    let mut digest = sha256_hex(content.as_bytes());
    digest.truncate(NAME_DIGEST_LENGTH);
    (dir.conf().join(format!("{name}-{digest}.json")), content)
}

/// Returns the path and content of the API server's encryption configuration, if the tenant has keys.
pub(super) fn encryption_file(intent: &TenantIntent, dir: &TenantDir) -> Option<(PathBuf, String)> {
    Some((
        dir.conf().join("encryption.json"),
        intent.encryption_keys().configuration()?,
    ))
}

/// Returns the arguments for service account tokens. The first issuer signs, and the other one is still accepted.
fn issuer_args(intent: &TenantIntent) -> Vec<String> {
    let signing = issuer::signing(&intent.issuer, &intent.control_plane, intent.private_nodes);
    let mut issuers = vec![IN_CLUSTER, intent.issuer.as_str()];
    issuers.retain(|url| !url.is_empty());
    issuers.sort_by_key(|url| *url != signing);

    let mut args = Vec::from_iter(issuers.iter().map(|url| format!("--service-account-issuer={url}")));
    args.push(format!("--api-audiences={IN_CLUSTER}"));
    // The default is the port on the host, which pods cannot reach.
    args.push(format!("--service-account-jwks-uri={IN_CLUSTER}{KEYS_PATH}"));
    // The tenant's own argument follows, and replaces this one.
    args.push(format!(
        "{MAX_TOKEN_LIFETIME_FLAG}={}s",
        DEFAULT_MAX_TOKEN_LIFETIME.as_secs()
    ));
    args
}

/// Returns the arguments that follow the agent's own. Kubernetes merges repeated lists, such as `--feature-gates`.
pub(super) fn api_server_args(intent: &TenantIntent, dir: &TenantDir) -> Vec<String> {
    let config = &intent.control_plane;

    let mut args = Vec::new();
    if let Some((path, _)) = admission_file(config, dir) {
        args.push(format!("--admission-control-config-file={}", path.display()));
    }
    if let Some((path, _)) = audit_policy_file(intent, dir) {
        args.push(format!("--audit-policy-file={}", path.display()));
        args.push("--audit-log-path=-".to_owned());
    }
    args.extend(issuer_args(intent));
    args.extend_from_slice(&config.api_server_args);
    if let Some((path, _)) = encryption_file(intent, dir) {
        args.push(format!("{PROVIDER_CONFIG_FLAG}={}", path.display()));
    }
    args
}
