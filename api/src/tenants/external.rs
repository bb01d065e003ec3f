//! External tenant clusters: vClusters that were installed by other means, and registered for access and visibility
//! (docs/design/control-planes.md#external-tenants).
//!
//! The owner of an instance puts its registration token into the vCluster's namespace, where an agent finds it. The
//! token names the instance's UID, so no other instance can claim that vCluster. It also has a secret part, so no other
//! vCluster can pose as that instance.

use super::VirtualClusterInstance;
use super::sleep::annotations as sleep;
use super::virtual_cluster_instance::definition;
use crate::name::check_label;
use crate::status::Cause;
use data_encoding::HEXLOWER;
use serde_json::Value;
use sha2::{Digest, Sha256};

pub use crate::fleet::intent::{ExternalRelease, Registration, TokenProof};

/// Name of the Secret that the `vcluster` CLI writes into the namespace of a vCluster.
pub const TOKEN_SECRET: &str = "vcluster-platform-api-key";
/// Maximum number of registrations in an agent's report.
pub const MAX_REGISTRATIONS: usize = 2000;
const TOKEN_PREFIX: &str = "hanse-external.";
/// Version in the inline definition. The `vcluster` CLI sends its own, whatever is installed.
const CHART_VERSION: &str = "/helmRelease/chart/version";
/// Settings that only a control plane of Hanse can honour.
const MANAGED_SETTINGS: [&str; 5] = [
    "chartVersion",
    "kubernetesVersion",
    "simulatedGpusPerNode",
    "simulatedNodes",
    "standby",
];
const NOT_MANAGED: &str = "Hanse does not configure, upgrade or stop an external tenant cluster; use the tool that \
     installed it";

impl TokenProof {
    /// Returns the proof of `token`, or `None` if it is not a registration token.
    pub fn of(token: &str) -> Option<Self> {
        let token = token.trim();
        let (tenant, _secret) = token.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        check_label(tenant).is_ok().then(|| Self {
            tenant: tenant.to_owned(),
            digest: sha256(token),
        })
    }
}

impl Registration {
    /// Returns true if this is well formed, and has the latest token of `vci`.
    pub fn is_for(&self, vci: &VirtualClusterInstance) -> bool {
        let names = [&self.release.namespace, &self.release.name, &self.release.service_uid];
        self.proof.tenant == vci.metadata.uid
            && sha256(&self.proof.digest) == vci.status.registration_hash
            && names.iter().all(|name| check_label(name).is_ok())
    }
}

/// Returns a registration token for the instance `uid`, and the value of its `status.registrationHash`. The token is
/// hashed twice, so that a reader of the status cannot make a [`TokenProof`].
pub fn new_token(uid: &str, secret: &str) -> (String, String) {
    let token = format!("{TOKEN_PREFIX}{uid}.{secret}");
    let hash = sha256(&sha256(&token));
    (token, hash)
}

fn sha256(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

/// Returns true if `vci` is an external tenant cluster.
pub const fn is_external(vci: &VirtualClusterInstance) -> bool {
    vci.spec.external
}

/// Returns the vCluster of an external tenant cluster, once an agent has found it.
pub fn release(vci: &VirtualClusterInstance) -> Option<ExternalRelease> {
    (is_external(vci) && !vci.status.service_uid.is_empty()).then(|| ExternalRelease {
        namespace: vci.spec.cluster_ref.namespace.clone(),
        name: vci.spec.cluster_ref.virtual_cluster.clone(),
        service_uid: vci.status.service_uid.clone(),
    })
}

/// Returns an error for each field of an external tenant cluster that asks Hanse to manage its control plane.
pub fn validate(vci: &VirtualClusterInstance) -> Vec<Cause> {
    if !is_external(vci) {
        return Vec::new();
    }

    let is_managed = |key: &&String| match key.as_str() {
        // Clients send these without being asked.
        sleep::LAST_ACTIVITY | sleep::TIMEZONE => false,
        key => key.starts_with(sleep::PREFIX),
    };
    let annotations = vci.metadata.annotations.keys().filter(is_managed);
    let mut fields: Vec<String> = annotations.map(|key| format!("metadata.annotations[{key}]")).collect();

    let settings = vci.spec.settings.to_map();
    let managed = MANAGED_SETTINGS.into_iter().filter(|name| settings.contains_key(*name));
    fields.extend(managed.map(|name| format!("spec.{name}")));
    if vci.spec.maintenance_window.is_some() {
        fields.push("spec.maintenanceWindow".to_owned());
    }

    if vci.spec.template_ref.is_some() {
        fields.push("spec.templateRef".to_owned());
    } else if configures(&definition(vci).to_value(), "") {
        fields.push("spec.template".to_owned());
    }
    if vci.status.is_asleep() && fields.is_empty() {
        fields.push("status.sleep".to_owned());
    }
    fields.iter().map(|field| forbidden(field, NOT_MANAGED)).collect()
}

/// Returns true if `value`, at `pointer` in a definition, sets anything but access rules.
fn configures(value: &Value, pointer: &str) -> bool {
    match value {
        _ if matches!(pointer, "/access" | CHART_VERSION) => false,
        Value::Object(fields) => fields
            .iter()
            .any(|(key, field)| configures(field, &format!("{pointer}/{key}"))),
        Value::Null | Value::Bool(false) => false,
        _ => true,
    }
}

/// Returns an error for each change of what ties a tenant cluster to a vCluster. The `vcluster` CLI writes the token of
/// any instance that has the Service's UID, so that field is protected on all tenant clusters.
pub fn validate_change(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Vec<Cause> {
    let before = &old.status;
    let after = &new.status;
    let [old_version, new_version] = [old, new].map(|vci| &definition(vci).helm_release.chart.version);
    let read_only = "only the server writes it";

    let checks = [
        (
            is_external(old) != is_external(new),
            "spec.external",
            "it cannot change; to manage an external vCluster, delete this tenant cluster, which leaves it running, \
             and run `hanse tenant adopt`",
        ),
        (before.service_uid != after.service_uid, "status.serviceUID", read_only),
        (
            before.registration_hash != after.registration_hash,
            "status.registrationHash",
            read_only,
        ),
        (
            is_external(old) && !new_version.is_empty() && new_version != old_version,
            "spec.template.helmRelease.chart.version",
            NOT_MANAGED,
        ),
    ];
    let failed = checks.into_iter().filter(|(fails, ..)| *fails);
    failed.map(|(_, field, reason)| forbidden(field, reason)).collect()
}

fn forbidden(field: &str, reason: &str) -> Cause {
    Cause::forbidden(field, format!("Forbidden: {reason}"))
}
