//! The `process` runtime: each control plane is a set of processes on the agent's host.
//!
//! - `releases`: the Kubernetes versions of the host.
//! - `downloads`: the task that downloads and removes them.
//! - `plan`: the pure planner, which computes the next steps for one tenant.
//! - `worker`: the task that executes them.
//! - `record`, `observation`: the stored rollout of a tenant, and its view of the processes.
//! - `logs`: the logs of the processes.

mod downloads;
mod logs;
mod observation;
mod plan;
mod record;
mod releases;
#[cfg(test)]
mod upgrade_tests;
mod worker;

pub use releases::Releases;

use super::{KubernetesVersions, TenantRuntime};
use crate::error::AgentError;
use crate::files;
use crate::tenant::Host;
use async_trait::async_trait;
use hanse_api::ApiResult;
use hanse_api::fleet::intent::{Intent, TenantIntent};
use hanse_tunnel::{Body, RequestHead};
use http::Response;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use worker::Worker;

/// Runtime that runs control planes as processes.
#[derive(Debug)]
pub struct ProcessRuntime {
    host: Arc<Host>,
    releases: watch::Sender<Arc<Releases>>,
    /// Limit on the API servers that start for an upgrade. It is separate from the limit on other starts, so that
    /// upgrades cannot delay a tenant that wakes.
    upgrade_permits: Arc<Semaphore>,
}

impl ProcessRuntime {
    /// Creates the runtime of `host`.
    pub fn new(host: Arc<Host>, releases: Releases) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let releases = watch::Sender::new(Arc::new(releases));
        downloads::start(&host, releases.clone());
        Self {
            host,
            releases,
            upgrade_permits: Arc::new(Semaphore::new(cpus)),
        }
    }
}

#[async_trait]
impl TenantRuntime for ProcessRuntime {
    fn versions(&self) -> Option<KubernetesVersions> {
        self.releases.borrow().versions()
    }

    fn prepare(&self, intent: &Intent) {
        self.releases.send_if_modified(|releases| {
            let Some(next) = releases.with_intent(intent) else {
                return false;
            };
            *releases = Arc::new(next);
            true
        });
    }

    async fn list(&self) -> Result<Vec<String>, AgentError> {
        files::list_names(&self.host.info.layout.tenants())
    }

    async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        Worker::new(self, tenant, desired).run().await;
    }

    async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
        logs::read(&self.host, tenant, head).await
    }
}
