//! The `helm` and `pod` runtimes in one agent. A tenant without a release belongs to `pod`.

use super::pod::{Collector, PodRuntime};
use super::vcluster::HelmRuntime;
use super::{KubernetesVersions, TenantRuntime};
use crate::config::PodConfig;
use crate::error::AgentError;
use async_trait::async_trait;
use hanse_api::ApiResult;
use hanse_api::fleet::intent::{Intent, PodOffer, TenantIntent};
use hanse_tunnel::{Body, RequestHead};
use http::Response;
use std::sync::Arc;
use tokio::sync::watch;

/// Runtime that passes each tenant to its own runtime.
#[derive(Debug)]
pub(crate) struct CombinedRuntime {
    helm: HelmRuntime,
    pod: Option<PodRuntime>,
    collector: Arc<Collector>,
}

impl CombinedRuntime {
    pub(crate) fn new(helm: HelmRuntime, settings: Option<&PodConfig>) -> Self {
        let pod = settings.map(|settings| PodRuntime::new(helm.connected.clone(), settings.clone()));
        let collector = Collector::start(helm.connected.clone());
        Self { helm, pod, collector }
    }
}

#[async_trait]
impl TenantRuntime for CombinedRuntime {
    fn versions(&self) -> Option<KubernetesVersions> {
        self.helm.versions()
    }

    fn prepare(&self, intent: &Intent) {
        self.collector.prepare(intent);
        if let Some(pod) = &self.pod {
            pod.prepare(intent);
        }
    }

    fn default_chart_version(&self) -> Option<&str> {
        self.helm.default_chart_version()
    }

    fn pod_offer(&self) -> Option<PodOffer> {
        self.pod.as_ref()?.versions().map(|versions| PodOffer {
            kubernetes_versions: versions.available.iter().map(ToString::to_string).collect(),
            default_kubernetes_version: versions.default.to_string(),
        })
    }

    /// The `pod` runtime finds its orphans in the background, so that the agent starts without the cluster's API.
    async fn list(&self) -> Result<Vec<String>, AgentError> {
        self.helm.list().await
    }

    async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        let is_pod = desired.borrow().as_ref().is_some_and(|intent| intent.helm.is_none());
        match self.pod.as_ref().filter(|_| is_pod) {
            Some(pod) => pod.run(tenant, desired).await,
            None => self.helm.run(tenant, desired).await,
        }
    }

    async fn drain(&self) {
        self.helm.connected.drain().await;
    }

    async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
        match self.pod.as_ref().filter(|_| self.collector.hosts(tenant)) {
            Some(pod) => pod.logs(tenant, head).await,
            None => self.helm.logs(tenant, head).await,
        }
    }
}
