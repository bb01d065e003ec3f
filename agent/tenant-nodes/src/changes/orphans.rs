//! Removes the pods of nodes whose machines a provider has released, such as during a sleep.
//!
//! The pod garbage collector does the same after about a minute, because it cannot know that a node will not return.
//! It also removes whatever is missed here.

use crate::observed::pod::Pod;
use crate::observed::table::Summary;
use crate::session::{CONCURRENCY, Session, ignore_race};
use futures::{StreamExt, TryStreamExt};
use hanse_api::Timestamp;
use hanse_k8s::{ApiClient, ApiError, Metadata, Resource};
use serde_json::json;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum number of pods that are removed per node.
const MAX_PODS: usize = 256;
/// Pause before each node, in which the scheduler learns that it is gone.
const NODE_PAUSE: Duration = Duration::from_millis(100);

/// Removes the pods of each node that `deleted` names.
pub(crate) async fn run(session: &Session, mut deleted: mpsc::Receiver<String>) {
    while let Some(node) = deleted.recv().await {
        session.clock.sleep(NODE_PAUSE).await;
        if let Err(error) = remove_all(&session.api, &node, session.clock.wall()).await {
            tracing::debug!(tenant = session.tenant, node, %error, "failed to remove the pods of a deleted node");
        }
    }
}

async fn remove_all(api: &ApiClient, node: &str, now: Timestamp) -> Result<(), ApiError> {
    let fields = format!("spec.nodeName={node},{}", Pod::FIELDS).replace('=', "%3D");
    let pods = api
        .list(&format!("{}?fieldSelector={fields}", Pod::PATH), MAX_PODS)
        .await?;
    // The deletion may have failed, or another node may have got the name.
    match api.get_metadata(&Resource::core("nodes", false).path("", node)).await {
        Err(ApiError::Rejected { code: 404, .. }) => {}
        other => return other.map(drop),
    }
    let requests = futures::stream::iter(pods).map(|pod| remove(api.clone(), pod, now));
    requests.buffer_unordered(CONCURRENCY).try_collect().await
}

/// Marks a pod as disrupted, which the failure policy of a Job may depend on, and deletes it.
async fn remove(api: ApiClient, pod: Metadata, now: Timestamp) -> Result<(), ApiError> {
    let path = Resource::core("pods", true).path(&pod.namespace, &pod.name);
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "lastTransitionTime": now,
        "reason": "NodeReleased", "message": "the machine of the node has been released",
    });
    let patch = json!({ "metadata": { "uid": pod.uid }, "status": { "phase": "Failed", "conditions": [condition] } });
    ignore_race(api.merge_lists(&format!("{path}/status"), &patch).await)?;
    let options = json!({ "preconditions": { "uid": pod.uid }, "gracePeriodSeconds": 0 });
    ignore_race(api.delete_with(&path, &options).await)
}
