//! The `helm` runtime: each control plane is a release of the vCluster chart in the connected cluster
//! (docs/design/control-planes.md#the-helm-runtime).
//!
//! These modules decide:
//!
//! - `values`: the chart and the values of a tenant.
//! - `record`: the stored rollout of a tenant, and the state of its release.
//! - `plan`: the next step.
//!
//! These modules act:
//!
//! - `worker`: the task that executes the steps of one tenant, and reports its state.
//! - `shared`: the state of all workers.
//! - `cluster`: requests to the connected cluster.
//! - `host_content`: applies the `spaceTemplate` in the host namespace.
//! - `traffic`: switches requests from one control plane pod to the next.
//! - `controllers`: checks the controller manager of a new pod.
//! - `own_store`: keeps the objects of a tenant whose state is in its host from blocking a start.
//! - `deployed`: protects what vCluster itself has installed in the tenant.

mod cluster;
mod controllers;
mod deployed;
mod host_content;
mod own_store;
mod plan;
mod record;
mod shared;
mod traffic;
mod values;
mod worker;

pub use shared::HelmRuntime;

use super::hosted::error::Error;
use super::{KubernetesVersions, TenantRuntime, log_request};
use crate::connected_cluster::host_limits::NamespaceLimits;
use crate::connected_cluster::host_namespace::{Owner, OwnerKind};
use crate::error::AgentError;
use crate::proxy::api_proxy::{tenant_display_name, unavailable};
use crate::tenant::component::Component;
use async_trait::async_trait;
use cluster::Cluster;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::{ApiResult, Reason, Status};
use hanse_tunnel::{Body, RequestHead, TunnelError};
use host_content::HostContent;
use http::Response;
use http_body_util::BodyExt;
use record::Record;
use shared::{desired_limits, desired_namespace};
use tokio::sync::watch;
use worker::Worker;

#[async_trait]
impl TenantRuntime for HelmRuntime {
    fn versions(&self) -> Option<KubernetesVersions> {
        Some(self.defaults.versions.clone())
    }

    fn default_chart_version(&self) -> Option<&str> {
        Some(&self.defaults.chart.version)
    }

    async fn list(&self) -> Result<Vec<String>, AgentError> {
        Ok(self.connected.host.releases.list().await?.into_keys().collect())
    }

    async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        let shutdown = self.connected.host.supervisor.shutdown_token();
        let owner = Owner {
            kind: OwnerKind::Tenant,
            uid: tenant,
            cluster: &self.connected.name,
        };
        let limits = NamespaceLimits::new(&self.connected.host, owner);
        let content = HostContent::new(self, tenant);
        let (wanted_sender, wanted_content) = watch::channel(None);
        // Any step may be interrupted. The next agent continues from the record.
        tokio::select! {
            () = shutdown.cancelled() => {}
            never = limits.meter(desired.clone(), |intent| desired_namespace(intent.as_ref()?)) => match never {},
            never = limits.maintain(desired.clone(), |intent| desired_limits(intent.as_ref()?)) => match never {},
            never = Box::pin(content.maintain(wanted_content, desired.clone())) => match never {},
            () = Box::pin(Worker::new(self, tenant, &limits, desired).run(wanted_sender)) => {}
        }
    }

    async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
        let (options, permit) = log_request::admit(tenant, head)?;
        if matches!(options.component, None | Some(Component::Kwok)) {
            let message = "container: Invalid value: a vCluster has no simulated nodes and no audit log, and the pod \
                           runtime keeps no log of a tenant cluster that sleeps";
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }

        let open = async {
            let record = Record::load(&self.connected.host.releases, tenant).await?;
            let record = record.ok_or(Error::NoPod)?;
            let cluster = Cluster::connect(self, tenant, &record).await?;
            cluster.stream_log(options).await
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
