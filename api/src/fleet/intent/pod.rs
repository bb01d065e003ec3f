//! The parts of intents and reports that concern the `pod` runtime.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a connected cluster offers under the `pod` runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PodOffer {
    /// Kubernetes versions that tenant clusters can run.
    pub kubernetes_versions: Vec<String>,
    /// Kubernetes version of new tenant clusters that request none.
    pub default_kubernetes_version: String,
}

/// Replicas and resources of a control plane. Each amount is that of one replica, with all its containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ControlPlaneSize {
    /// Number of replicas, at least 1.
    pub replicas: u32,
    /// Requested CPU time, in thousandths of a core.
    pub cpu_request: u64,
    /// Maximum CPU time, in thousandths of a core.
    pub cpu_limit: u64,
    /// Requested memory, in bytes.
    pub memory_request: u64,
    /// Maximum memory, in bytes.
    pub memory_limit: u64,
}

impl Default for ControlPlaneSize {
    fn default() -> Self {
        Self {
            replicas: 1,
            cpu_request: 200,
            cpu_limit: 4000,
            memory_request: 512 << 20,
            memory_limit: 4 << 30,
        }
    }
}

impl ControlPlaneSize {
    /// Returns the number of control planes of the default size that this one counts as, against a host's capacity.
    pub fn slots(&self) -> usize {
        let unit = Self::default();
        let cpu = self.cpu_request.div_ceil(unit.cpu_request);
        let each = cpu.max(self.memory_request.div_ceil(unit.memory_request));
        usize::try_from(each.saturating_mul(self.replicas.into())).unwrap_or(usize::MAX)
    }
}
