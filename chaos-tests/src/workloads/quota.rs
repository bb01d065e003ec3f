//! Requests through all regions that race to create tenant clusters in a project with a small quota.

use super::context::Context;
use super::endpoint::{Call, collection, items, name, revision};
use crate::history::{Action, QuotaUsage};
use crate::lab::Access;
use anyhow::Result;
use futures::future::join_all;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use http::Method;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const PROJECT: &str = "quota-race";
/// The project's quota of tenant clusters. Each region sends one request, so two still race while the third is down.
const LIMIT: usize = 1;
/// Pause between races.
const INTERVAL: Duration = Duration::from_secs(3);

/// Creates the project and its quota.
pub(super) async fn prepare(access: &Access) -> Result<()> {
    access.hanse(&["project", "create", PROJECT]).await?;
    let limit = format!("virtualclusterinstances={LIMIT}");
    access.hanse(&["quota", "set", &limit, "--project", PROJECT]).await?;
    Ok(())
}

/// Races, records the usage, and frees the quota again.
pub(super) async fn run(context: Arc<Context>) {
    let path = collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT);
    while context.pause(INTERVAL).await {
        let mut race = Vec::new();
        for endpoint in &context.management {
            // The cluster does not exist, so that no control plane starts.
            let tenant = json!({
                "metadata": { "name": format!("racer-{}", context.unique_number()) },
                "spec": { "clusterRef": { "cluster": "none" } },
            });
            race.push(endpoint.record("quota", Action::Other, Call::with_body(Method::POST, &path, tenant)));
        }
        join_all(race).await;

        let endpoint = context.pick(&context.management);
        // If the list fails, the objects remain for the next one.
        let Ok(list) = endpoint.fetch(Call::get(&path)).await else {
            continue;
        };
        let mut objects = Vec::new();
        for tenant in items(&list) {
            if tenant["metadata"]["deletionTimestamp"].is_null() {
                objects.push(name(tenant).to_owned());
            }
        }

        for name in &objects {
            endpoint
                .record("quota", Action::Other, Call::delete(format!("{path}/{name}")))
                .await;
        }

        let usage = QuotaUsage {
            revision: revision(&list),
            limit: LIMIT,
            objects,
        };
        context.recorder.with(|history| history.quota_usage.push(usage));
    }
}
