//! Tenant runtimes: the ways in which an agent runs tenant control planes (docs/design/control-planes.md).
//!
//! - [`TenantRuntime`]: the interface that the executor uses. `tests/it/conformance` checks its contract.
//! - [`process`]: control planes as processes on the agent's host.
//! - [`vcluster`]: the `helm` runtime, with control planes as vClusters in the connected cluster.
//! - `pod`: control planes as Deployments of the upstream images in the connected cluster.
//! - `hosted`: what those two runtimes share; `combined`: both of them in one agent.
//! - `rollout`: the state machine that decides which configuration of a tenant is active, and which one to try.
//! - `config`: a configuration under `process` and `pod`.
//! - `disabled`: no control planes, for an agent in a pod that lacks the rights for vClusters.
//! - `traffic`: connections to control plane pods; `canary`: whether their NetworkPolicy is enforced.
//! - `log_request`: the log options, which runtimes share.

mod canary;
pub(crate) mod combined;
mod config;
pub(crate) mod disabled;
mod hosted;
mod log_request;
mod pod;
pub mod process;
mod rollout;
mod traffic;
pub mod vcluster;

use crate::error::AgentError;
use async_trait::async_trait;
use hanse_api::ApiResult;
use hanse_api::fleet::intent::{Intent, PodOffer, TenantIntent};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::Download;
use hanse_tunnel::{Body, RequestHead};
use http::Response;
use tokio::sync::watch;

/// The Kubernetes versions that a runtime offers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesVersions {
    /// All versions, newest first.
    pub available: Vec<Version>,
    /// Version of a new tenant that requests none.
    pub default: Version,
    /// The available versions that are not on the host yet.
    pub downloads: Vec<Download>,
}

/// A way to run tenant control planes.
///
/// A runtime publishes the state of each tenant in the [`StatusCache`](crate::tenant::StatusCache) of its host, and its
/// API server in the host's [`Targets`](crate::proxy::api_proxy::Targets). It must keep these rules:
///
/// - An intent that it has already applied changes nothing.
/// - Control planes outlive the agent, and the next agent adopts them without a restart.
/// - Removal leaves nothing on the host. The tenant's data is in the store, so the tenant can return with it.
/// - New requests do not fail while the version or the configuration changes.
/// - A configuration that does not become ready never receives requests. The previous one keeps running.
/// - A change of the host's role restarts no API server (docs/design/control-planes.md#roles-of-a-host).
#[async_trait]
pub trait TenantRuntime: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the Kubernetes versions that tenants can run, or `None` if the runtime takes no tenants.
    fn versions(&self) -> Option<KubernetesVersions>;

    /// Takes note of the Kubernetes versions that `intent` offers and needs, before its tenants receive it.
    fn prepare(&self, _intent: &Intent) {}

    /// Returns the chart version of tenants that request none, if the runtime installs the vCluster chart.
    fn default_chart_version(&self) -> Option<&str> {
        None
    }

    /// Returns the versions of the `pod` runtime, if the agent has it besides `helm`.
    fn pod_offer(&self) -> Option<PodOffer> {
        None
    }

    /// Returns the IDs of the tenants that have anything on the host, including those of earlier agents.
    ///
    /// # Errors
    ///
    /// Returns an error if they cannot be listed.
    async fn list(&self) -> Result<Vec<String>, AgentError>;

    /// Keeps the control plane of `tenant`, which must be a valid ID, in line with `desired`, where `None` asks for its
    /// removal. Failures are reported and retried. Returns once the tenant and its report are gone, or when the agent
    /// shuts down. There is at most one call per tenant at a time.
    async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>);

    /// Moves the store connections of control planes to the agent's other replicas. It takes a few seconds.
    async fn drain(&self) {}

    /// Serves a request for the logs of the control plane of `tenant`. The caller must already be authorized.
    ///
    /// # Errors
    ///
    /// Returns the status for the client if the request is invalid or the log cannot be read.
    async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>>;
}
