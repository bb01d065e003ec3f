//! The `helm` runtime: each control plane is a release of the vCluster chart in the connected cluster
//! (docs/design/0055-helm-runtime.md).
//!
//! These modules decide:
//!
//! - `values`: the chart and the values of a tenant.
//! - `record`: which configuration of a tenant is active, and which one is being tried.
//! - `observed`: a summary of the tenant's objects in the cluster.
//! - `plan`: the next step.
//!
//! These modules act:
//!
//! - `worker`: the task that executes the steps of one tenant, and reports its state.
//! - `cluster`: requests to the connected cluster, and watches.
//! - `traffic`: connections to control plane pods.
//! - `error`: failures and their remedies.

mod cluster;
mod error;
mod observed;
mod plan;
mod record;
mod traffic;
mod values;
mod worker;

use super::{KubernetesVersions, TenantRuntime, log_request};
use crate::api_proxy::{tenant_display_name, unavailable};
use crate::config::{AgentConfig, HelmConfig};
use crate::error::AgentError;
use crate::host_limits::{Desired, NamespaceLimits};
use crate::host_namespace::{Owner, OwnerKind};
use crate::plan::Component;
use crate::store_service::StoreService;
use crate::tenant::Host;
use async_trait::async_trait;
use cluster::Cluster;
use error::Error;
use hanse_api::intent::TenantIntent;
use hanse_api::{ApiResult, Reason, Status};
use hanse_runtime::clock::timeout;
use hanse_tunnel::{Body, RequestHead, TunnelError};
use http::Response;
use http_body_util::BodyExt;
use record::Record;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore, watch};
use values::Defaults;
use worker::Worker;

/// Maximum number of concurrent upgrades. Each one runs a second control plane pod.
const MAX_UPGRADES: usize = 4;

/// Runtime that runs control planes as vClusters.
pub struct HelmRuntime {
    host: Arc<Host>,
    /// Name of the connected cluster.
    cluster: String,
    defaults: Defaults,
    ready_timeout: Duration,
    /// Name of the Service through which vClusters reach the tenant store.
    store_service: Option<String>,
    store: OnceCell<StoreService>,
    upgrade_permits: Semaphore,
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
    async fn store(&self) -> Result<&StoreService, Error> {
        let name = self.store_service.as_deref().ok_or(Error::NoStoreService)?;
        let start = self.store.get_or_try_init(|| async {
            let client = self.host.cluster_client().await;
            StoreService::in_cluster(&client, name, &self.host).await
        });
        self.bounded("start the store service", start).await
    }

    /// Limits the time of requests to the connected cluster. `what` describes them with a verb phrase.
    fn bounded<T, E: Into<Error>>(
        &self,
        what: &'static str,
        requests: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, Error>> {
        let requests = Box::pin(requests);
        async move {
            let result = timeout(&*self.host.clock, cluster::REQUEST_TIMEOUT, requests).await;
            result.map_err(|_elapsed| Error::Timeout(what))?.map_err(Into::into)
        }
    }
}

fn desired_limits(intent: &TenantIntent) -> Option<Desired> {
    // A deleted tenant sleeps without a quota, and must not gain from that while it stops.
    desired_namespace(intent).filter(|desired| desired.has_quota || !desired.sleeping)
}

fn desired_namespace(intent: &TenantIntent) -> Option<Desired> {
    intent.helm.as_ref().map(|helm| Desired {
        namespace: helm.namespace.clone(),
        epoch: intent.epoch,
        has_quota: helm.has_quota,
        sleeping: helm.sleeping,
    })
}

#[async_trait]
impl TenantRuntime for HelmRuntime {
    fn versions(&self) -> Option<&KubernetesVersions> {
        Some(&self.defaults.versions)
    }

    fn default_chart_version(&self) -> Option<&str> {
        Some(&self.defaults.chart.version)
    }

    async fn list(&self) -> Result<Vec<String>, AgentError> {
        Record::list(&self.host.info.layout)
    }

    async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        let shutdown = self.host.supervisor.shutdown_token();
        let owner = Owner {
            kind: OwnerKind::Tenant,
            uid: tenant,
            cluster: &self.cluster,
        };
        let limits = NamespaceLimits::new(&self.host, owner);
        // Any step may be interrupted. The next agent continues from the record.
        tokio::select! {
            () = shutdown.cancelled() => {}
            never = limits.meter(desired.clone(), |intent| desired_namespace(intent.as_ref()?)) => match never {},
            never = limits.maintain(desired.clone(), |intent| desired_limits(intent.as_ref()?)) => match never {},
            () = Box::pin(Worker::new(self, tenant, &limits, desired).run()) => {}
        }
    }

    async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
        let (options, permit) = log_request::admit(tenant, head)?;
        if options.component == Component::Kwok {
            let message = "container: Invalid value: \"kwok\": a vCluster has no simulated nodes";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
        let open = async {
            let record = Record::load(&self.host.info.layout, tenant)?.ok_or(Error::NoPod)?;
            let cluster = Cluster::connect(self, tenant, &record).await?;
            cluster.stream_log(options.lines, options.follow).await
        };
        let log = open
            .await
            .map_err(|error: Error| unavailable(&tenant_display_name(tenant), &error.message()))?;
        let body = log.map_err(move |error| {
            let _held_until_the_body_is_dropped = &permit;
            TunnelError::Body(error.into())
        });
        Ok(log_request::response(body.boxed_unsync()))
    }
}
