//! The settings that Hanse reads from the definition of a tenant cluster, most of them from its `vcluster.yaml`.

use crate::intent::ControlPlaneConfig;
use crate::resources::VirtualClusterInstance;
use crate::resources::virtual_cluster_instance::definition;
use crate::sleep::AutoSleep;
use crate::status::Cause;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Parsed definition of a tenant cluster. A setting that is invalid has its default, and is named in `errors`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TenantConfig {
    /// Kubernetes version that `vcluster.yaml` requests, as it is written there.
    pub kubernetes_version: Option<String>,
    /// Settings of the control plane's processes.
    pub control_plane: ControlPlaneConfig,
    /// SHA-256 of everything that is applied inside the tenant cluster. Empty if there is nothing.
    pub objects_digest: String,
    /// Limits of `policies.resourceQuota`, by resource name. They apply to the whole tenant cluster.
    pub resource_quota: BTreeMap<String, String>,
    /// Automatic sleep.
    pub sleep: AutoSleep,
    /// True if `deletion.prevent` protects the tenant cluster from deletion.
    pub prevent_deletion: bool,
    /// Time without activity after which the tenant cluster is deleted (`deletion.auto.afterInactivity`).
    pub delete_after: Option<Duration>,
    /// Invalid settings. The fields are relative to the definition, such as `helmRelease.values[sleep.auto.schedule]`.
    pub errors: Vec<Cause>,
    /// Paths of the settings that the `process` runtime cannot honour, in the same form.
    pub unsupported: Vec<String>,
}

impl TenantConfig {
    /// Parses a definition, which may be null.
    pub fn parse(_definition: &Value) -> Self {
        Self::default() // PLACEHOLDER(config)
    }

    /// Parses the definition of a tenant cluster.
    pub fn of(vci: &VirtualClusterInstance) -> Self {
        Self::parse(definition(vci))
    }
}
