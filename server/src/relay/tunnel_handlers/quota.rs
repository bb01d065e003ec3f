//! Serves the store calls in which an agent reports what a vCluster or a space uses, and receives its limits.

use super::TunnelHandlers;
use bytes::Bytes;
use futures::{StreamExt, stream};
use hanse_api::access::quota::host::{HostUsage, MAX_CALL_BYTES, REQUESTS_PATH};
use hanse_api::tenants::InstanceKind;
use hanse_base::clock::timeout;
use hanse_quota::Hosted;
use hanse_tunnel::{Body, StoreHead};
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use std::time::Duration;

/// Maximum time for which a response stays open.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Answers a call. The caller has checked that it comes from the host.
pub(super) async fn serve(
    handlers: &TunnelHandlers,
    cluster: &str,
    head: StoreHead,
    body: Body,
) -> Result<Response<Body>, StatusCode> {
    let hosts = handlers.regions.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?.hosts();
    // A vCluster needs its allotment before its first etcd call, so its agent may not know the voters yet.
    if head.path != REQUESTS_PATH && hosts.is_delegated_elsewhere(&head.tenant) {
        return Ok(super::no_leader());
    }

    let permit = handlers
        .budgets
        .tenant_call(&head.tenant, &head.path)
        .ok_or(StatusCode::TOO_MANY_REQUESTS)?;
    let collected = Limited::new(body, MAX_CALL_BYTES).collect().await;
    let bytes = collected.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?.to_bytes();

    let space = hosts.space_on(cluster, &head.tenant);
    let uid = head.tenant;
    let kind = if space.is_some() {
        InstanceKind::Space
    } else {
        InstanceKind::Tenant
    };
    let (namespace, name) = space
        .or_else(|| hosts.namespaced_name(&uid))
        .ok_or(StatusCode::NOT_FOUND)?;
    let hosted = Hosted {
        kind,
        namespace,
        name,
        uid,
    };

    let regional = hosts.registry_of(&hosted.uid).and_then(|id| handlers.regional.get(id));
    let objects = regional.map_or_else(|| handlers.objects.clone(), |regions| regions.objects().clone());
    let clock = handlers.clock.clone();

    if head.path == REQUESTS_PATH {
        let requests = hanse_api::json::from_slice(&bytes).map_err(|_| StatusCode::BAD_REQUEST)?;
        hosted.record(&objects, requests).await.map_err(|error| {
            tracing::debug!(?hosted, %error, "cannot record the requests of pods");
            StatusCode::SERVICE_UNAVAILABLE
        })?;
        return Ok(Response::new(hanse_tunnel::empty_body()));
    }

    let usage: HostUsage = hanse_api::json::from_slice(&bytes).map_err(|_| StatusCode::BAD_REQUEST)?;
    let allotted = hosted.allotment(&objects, handlers.tenants.as_ref(), &usage).await;
    let (allotment, revision) = allotted.map_err(|error| {
        // The agent controls how often this happens.
        tracing::debug!(?hosted, %error, "cannot allot a quota");
        StatusCode::SERVICE_UNAVAILABLE
    })?;

    // The response stays open until the quota changes, for at most `MAX_WAIT`.
    let end = async move {
        let _permit = permit;
        if let Ok(Err(error)) = timeout(&*clock, MAX_WAIT, hosted.changed(&objects, revision)).await {
            tracing::debug!(?hosted, %error, "cannot watch a quota");
        }
        "\n".to_owned()
    };
    let lines = stream::iter([format!("{}\n", serde_json::json!(allotment))]).chain(stream::once(end));
    let frames = lines.map(|line| Ok(Frame::data(Bytes::from(line))));
    Ok(Response::new(StreamBody::new(frames).boxed_unsync()))
}
