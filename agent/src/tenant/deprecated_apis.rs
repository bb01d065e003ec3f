//! Copies the deprecated APIs in use from the metrics of a tenant's API server to a ConfigMap, which outlives that
//! process. The servers read it before an upgrade ([`hanse_api::tenants::deprecated_apis`]).

use crate::error::AgentError;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::deprecated_apis::{RECORD_NAME, RECORD_NAMESPACE};
use hanse_k8s::{ApiClient, ApiError, Resource};
use hanse_runtime::clock::timeout;
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between copies. An API server that crashes or loses its host forgets the first uses in that time.
const INTERVAL: Duration = Duration::from_secs(300);
/// Timeout of one copy. A tenant can delay its own sleep by that much.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the APIs in use to the ConfigMap. A failure is only logged, because nothing may wait for a tenant's consent.
pub(super) async fn record(tenant: &str, api: &ApiClient) {
    let outcome = timeout(&*api.clock, TIMEOUT, Box::pin(copy(api))).await;
    if let Err(error) = outcome.unwrap_or(Err(ApiError::Timeout)) {
        tracing::info!(tenant, %error, "cannot record the deprecated APIs in use");
    }
}

async fn copy(api: &ApiClient) -> Result<(), ApiError> {
    let used = api.deprecated_apis().await?;
    if used.is_empty() {
        return Ok(());
    }

    // A merge keeps the entries from earlier API servers, and stores nothing if there is no new one.
    let config_maps = Resource::core("configmaps", true);
    let body = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": RECORD_NAME }, "data": used });
    match api.merge(&config_maps.path(RECORD_NAMESPACE, RECORD_NAME), &body).await {
        Err(ApiError::Rejected { code: 404, .. }) => {
            api.create(&config_maps.collection(Some(RECORD_NAMESPACE)), &body).await
        }
        merged => merged,
    }
}

/// Returns what makes a runtime replace the API server when it changes.
fn configuration(intent: Option<&TenantIntent>) -> Option<(String, u64)> {
    intent.map(|intent| (intent.config_digest(), intent.key_generation))
}

/// Records the APIs periodically, and when the API server is about to be replaced, until the future is dropped.
pub(super) async fn run(
    tenant: String,
    api: ApiClient,
    mut desired: watch::Receiver<Option<TenantIntent>>,
) -> Result<(), AgentError> {
    loop {
        let current = configuration(desired.borrow_and_update().as_ref());
        let is_replaced = |intent: &Option<TenantIntent>| intent.is_some() && configuration(intent.as_ref()) != current;
        let changed = async { desired.wait_for(is_replaced).await.is_ok() };
        tokio::select! {
            () = api.clock.sleep(INTERVAL) => {}
            true = changed => {}
        }
        record(&tenant, &api).await;
    }
}
