//! The state that the workers of all tenants share.

use super::error::{Error, REQUEST_TIMEOUT};
use super::values::Defaults;
use crate::config::{AgentConfig, HelmConfig};
use crate::error::AgentError;
use crate::host_limits::Desired;
use crate::store::service::StoreService;
use crate::tenant::Host;
use hanse_api::fleet::intent::TenantIntent;
use hanse_runtime::clock::timeout;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};

/// Maximum number of concurrent upgrades. Each one runs a second control plane pod.
const MAX_UPGRADES: usize = 4;

/// Runtime that runs control planes as vClusters.
pub struct HelmRuntime {
    pub(super) host: Arc<Host>,
    /// Name of the connected cluster.
    pub(super) cluster: String,
    pub(super) defaults: Defaults,
    pub(super) ready_timeout: Duration,
    /// Name of the Service through which vClusters reach the tenant store.
    pub(super) store_service: Option<String>,
    pub(super) store: OnceCell<StoreService>,
    pub(super) upgrade_permits: Semaphore,
}

impl std::fmt::Debug for HelmRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HelmRuntime")
            .field("cluster", &self.cluster)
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
        Ok(Self {
            host,
            cluster: config.cluster.clone(),
            defaults: Defaults::load(settings)?,
            ready_timeout: Duration::from_secs(settings.ready_timeout_seconds),
            store_service: config
                .kubernetes
                .as_ref()
                .and_then(|access| access.store_service.clone()),
            store: OnceCell::new(),
            upgrade_permits: Semaphore::new(MAX_UPGRADES),
        })
    }

    /// Returns the store service, which starts when the first tenant needs it.
    pub(super) async fn store(&self) -> Result<&StoreService, Error> {
        let name = self.store_service.as_deref().ok_or(Error::NoStoreService)?;
        let start = self.store.get_or_try_init(|| async {
            let client = self.host.cluster_client().await;
            StoreService::in_cluster(&client, name, &self.host).await
        });
        self.bounded("start the store service", start).await
    }

    /// Limits the time of requests to the connected cluster. `what` describes them with a verb phrase.
    pub(super) fn bounded<T, E: Into<Error>>(
        &self,
        what: &'static str,
        requests: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, Error>> {
        let requests = Box::pin(requests);
        async move {
            let result = timeout(&*self.host.clock, REQUEST_TIMEOUT, requests).await;
            result.map_err(|_elapsed| Error::Timeout(what))?.map_err(Into::into)
        }
    }
}

pub(super) fn desired_limits(intent: &TenantIntent) -> Option<Desired> {
    // A deleted tenant sleeps without a quota, and must not gain from that while it stops.
    desired_namespace(intent).filter(|desired| desired.has_quota || !desired.sleeping)
}

pub(super) fn desired_namespace(intent: &TenantIntent) -> Option<Desired> {
    intent.helm.as_ref().map(|helm| Desired {
        namespace: helm.namespace.clone(),
        epoch: intent.epoch,
        has_quota: helm.has_quota,
        sleeping: helm.sleeping,
    })
}
