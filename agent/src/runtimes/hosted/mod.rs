//! What the runtimes share whose control planes are pods of the connected cluster.
//!
//! - `reader`: reads and watches the objects of one control plane, and its logs.
//! - `observed`: a summary of those objects.
//! - `obstacle`: why the pods are not ready.
//! - `starts`: keeps the tenant's own objects from blocking a pod that starts.
//! - `error`: failures and their remedies.

pub(crate) mod error;
pub(crate) mod observed;
pub(crate) mod obstacle;
pub(crate) mod reader;
pub(crate) mod starts;

use crate::config::AgentConfig;
use crate::store::service::StoreService;
use crate::tenant::Host;
use error::{Error, REQUEST_TIMEOUT};
use hanse_base::clock::timeout;
use std::sync::Arc;
use tokio::sync::{OnceCell, Semaphore};

/// Maximum number of concurrent upgrades. Each one runs a second control plane pod.
const MAX_UPGRADES: usize = 4;

/// The state that the workers of all tenants in the connected cluster share.
#[derive(Debug)]
pub(crate) struct ConnectedCluster {
    pub(crate) host: Arc<Host>,
    pub(crate) name: String,
    /// Name of the Service through which control planes reach the tenant store.
    pub(crate) store_service: Option<String>,
    store: OnceCell<StoreService>,
    pub(crate) upgrade_permits: Arc<Semaphore>,
}

impl ConnectedCluster {
    pub(crate) fn new(host: Arc<Host>, config: &AgentConfig) -> Self {
        let access = config.kubernetes.as_ref();
        Self {
            host,
            name: config.cluster.clone(),
            store_service: access.and_then(|access| access.store_service.clone()),
            store: OnceCell::new(),
            upgrade_permits: Arc::new(Semaphore::new(MAX_UPGRADES)),
        }
    }

    /// Returns the agent's client.
    pub(crate) async fn client(&self) -> Result<kube::Client, Error> {
        let client = async { Ok::<_, Error>(self.host.cluster_client().await) };
        self.bounded("load the agent's credentials", client).await
    }

    /// Returns the store service, which starts when the first tenant needs it.
    pub(crate) async fn store(&self) -> Result<&StoreService, Error> {
        let name = self.store_service.as_deref().ok_or(Error::NoStoreService)?;
        let start = self.store.get_or_try_init(|| async {
            let client = self.host.cluster_client().await;
            StoreService::in_cluster(&client, name, &self.host).await
        });
        self.bounded("start the store service", start).await
    }

    /// Drains the store service, if it has started.
    pub(crate) async fn drain(&self) {
        if let Some(store) = self.store.get() {
            store.drain().await;
        }
    }

    /// Limits the time of requests to the connected cluster. `what` describes them with a verb phrase.
    pub(crate) fn bounded<T, E: Into<Error>>(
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
