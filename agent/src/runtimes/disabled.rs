//! The runtime of an agent that only gives access to its connected cluster.
//!
//! It reports no Kubernetes versions, so placement skips it. It has tenants only if the previous agent had some.

use super::{KubernetesVersions, TenantRuntime};
use crate::error::AgentError;
use crate::tenant::Host;
use async_trait::async_trait;
use hanse_api::fleet::intent::{TenantIntent, TenantReport, TenantState};
use hanse_api::{ApiResult, Reason, Status};
use hanse_tunnel::{Body, RequestHead};
use http::Response;
use std::sync::Arc;
use tokio::sync::watch;

const MESSAGE: &str = "the agent runs in a pod without the helm runtime; use `hanse move` to choose another host";

/// Runtime that reports every tenant as failed.
#[derive(Debug)]
pub(crate) struct DisabledRuntime(pub(crate) Arc<Host>);

#[async_trait]
impl TenantRuntime for DisabledRuntime {
    fn versions(&self) -> Option<KubernetesVersions> {
        None
    }

    async fn list(&self) -> Result<Vec<String>, AgentError> {
        Ok(Vec::new())
    }

    async fn run(&self, tenant: &str, mut desired: watch::Receiver<Option<TenantIntent>>) {
        let shutdown = self.0.supervisor.shutdown_token();
        self.0.data_paths.set_up(tenant);
        loop {
            let Some(epoch) = desired.borrow_and_update().as_ref().map(|intent| intent.epoch) else {
                break;
            };
            self.0.status_cache.set(TenantReport {
                tenant: tenant.to_owned(),
                epoch,
                state: TenantState::Failed,
                message: MESSAGE.to_owned(),
                ..TenantReport::default()
            });
            tokio::select! {
                () = shutdown.cancelled() => break,
                Ok(()) = desired.changed() => {}
            }
        }
        self.0.status_cache.remove(tenant);
    }

    async fn logs(&self, _tenant: &str, _head: &RequestHead) -> ApiResult<Response<Body>> {
        Err(Box::new(Status::new(Reason::NotFound, MESSAGE)))
    }
}
