//! Copies the deprecated APIs in use from the metrics of a tenant's API server to its key space, which outlives that
//! process. The servers read it before an upgrade ([`hanse_api::tenants::deprecated_apis`]).

use crate::error::AgentError;
use crate::store::key_space::KeySpace;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::deprecated_apis::{DeprecatedApis, RECORD_KEY};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_k8s::ApiClient;
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between copies. An API server that crashes or loses its host forgets the first uses in that time.
const INTERVAL: Duration = Duration::from_secs(300);
/// Timeout of one copy. A slow API server delays its own stop by that much.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the APIs in use to the record. A failure is only logged, because it must not keep an API server from stopping.
pub(super) async fn record(keys: &KeySpace, api: &ApiClient) {
    let outcome = timeout(&*api.clock, TIMEOUT, Box::pin(copy(keys, api))).await;
    if let Err(error) = outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        let error = error_chain(&*error);
        tracing::info!(tenant = keys.tenant, error, "cannot record the deprecated APIs in use");
    }
}

async fn copy(keys: &KeySpace, api: &ApiClient) -> Result<(), BoxError> {
    let mut used = api.deprecated_apis().await?;
    if used.is_empty() {
        return Ok(());
    }

    let stored = keys.get(RECORD_KEY.into()).await?;
    let recorded = DeprecatedApis::from_record(&stored.unwrap_or_default());
    used.extend(&recorded);
    if used != recorded {
        keys.put(RECORD_KEY.into(), json!(used).to_string().into()).await?;
    }
    Ok(())
}

/// Returns what makes a runtime replace the API server when it changes.
fn configuration(intent: Option<&TenantIntent>) -> Option<(String, u64)> {
    intent.map(|intent| (intent.config_digest(), intent.key_generation))
}

/// Records the APIs periodically, and when the API server is about to be replaced, until the future is dropped.
pub(super) async fn run(
    keys: KeySpace,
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
        record(&keys, &api).await;
    }
}
