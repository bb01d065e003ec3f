//! The state that the workers of all tenants share.

use super::values::Defaults;
use crate::config::{AgentConfig, HelmConfig};
use crate::connected_cluster::host_limits::Desired;
use crate::error::AgentError;
use crate::runtimes::hosted::ConnectedCluster;
use crate::tenant::Host;
use hanse_api::fleet::intent::TenantIntent;
use std::sync::Arc;
use std::time::Duration;

/// Runtime that runs control planes as vClusters.
pub struct HelmRuntime {
    pub(crate) connected: Arc<ConnectedCluster>,
    pub(super) defaults: Defaults,
    pub(super) ready_timeout: Duration,
}

impl std::fmt::Debug for HelmRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HelmRuntime")
            .field("cluster", &self.connected.name)
            .finish_non_exhaustive()
    }
}

impl HelmRuntime {
    /// Creates the runtime of `host`. It does not contact the cluster until it has a tenant.
    ///
    /// # Errors
    ///
    /// Returns an error if the default values cannot be read, or the data directory is unusable.
    pub fn new(host: Arc<Host>, config: &AgentConfig, settings: &HelmConfig) -> Result<Self, AgentError> {
        crate::files::private_dir(&host.info.layout.releases())?;
        let defaults = Defaults::load(settings, host.limits.admission_policy)?;
        Ok(Self {
            connected: Arc::new(ConnectedCluster::new(host, config)),
            defaults,
            ready_timeout: Duration::from_secs(settings.ready_timeout_seconds),
        })
    }
}

pub(super) fn desired_limits(intent: &TenantIntent) -> Option<Desired> {
    // A deleted tenant sleeps without a quota, and must not gain from that while it stops.
    desired_namespace(intent).filter(|desired| desired.has_quota || !desired.sleeping)
}

pub(super) fn desired_namespace(intent: &TenantIntent) -> Option<Desired> {
    intent.helm.as_ref().map(|helm| Desired {
        namespace: helm.namespace.clone(),
        project: intent.project.clone(),
        epoch: intent.epoch,
        has_quota: helm.has_quota,
        sleeping: helm.sleeping,
    })
}
