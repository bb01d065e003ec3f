//! A Deployment without pods that keeps changing, to see when the controllers of the main tenant cluster work.

use super::context::Context;
use super::endpoint::{Call, Endpoint};
use crate::history::{Action, CONTROLLERS, Outcome, Request, Sample};
use anyhow::Result;
use http::Method;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/probe";
/// Pause after each request. A change and the read that finds it done take two.
const INTERVAL: Duration = Duration::from_millis(400);

/// Creates the Deployment, unless an earlier attempt has.
pub(super) async fn prepare(tenant: &Endpoint) -> Result<()> {
    if tenant.fetch(Call::get(DEPLOYMENT)).await.is_ok() {
        return Ok(());
    }

    let labels = json!({ "app": "probe" });
    let container = json!({ "name": "main", "image": "nginx" });
    let template = json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "probe" },
        "spec": { "replicas": 0, "selector": { "matchLabels": labels }, "template": template },
    });
    let call = Call::with_body(Method::POST, DEPLOYMENTS, deployment);
    tenant.fetch(call).await.map(drop)
}

/// Changes the Deployment, and reads it until its controller has acted. After an error, it uses the next region.
pub(super) async fn run(context: Arc<Context>) {
    // The start of the last request that found the change not yet done.
    let mut pending_at: Option<Duration> = None;
    let mut region = 0;

    while context.pause(INTERVAL).await {
        let endpoint = &context.tenant[region];
        let call = match pending_at {
            Some(_) => Call::get(DEPLOYMENT),
            None => change(context.unique_number()),
        };

        let sent_at = context.recorder.now();
        let Ok(deployment) = endpoint.fetch(call).await else {
            region = (region + 1) % context.tenant.len();
            continue;
        };

        if deployment["status"]["observedGeneration"] != deployment["metadata"]["generation"] {
            pending_at = Some(sent_at);
        } else if let Some(start) = pending_at.take() {
            record_work(endpoint, start);
        }
    }
}

/// Returns true if the controller has written after `since`.
pub(super) fn have_worked(context: &Context, since: Duration) -> bool {
    context.recorder.with(|history| {
        let mut samples = history.requests.iter().rev().map(|request| &request.sample);
        let latest = samples.find(|sample| sample.workload == CONTROLLERS);
        latest.is_some_and(|sample| sample.start >= since)
    })
}

/// Returns a change that raises the generation. The controller copies it to the ReplicaSet.
fn change(number: u64) -> Call {
    let patch = json!({ "metadata": { "annotations": { "number": number.to_string() } } });
    Call::with_body(Method::PATCH, DEPLOYMENT, patch)
}

/// Records that the controller has written between `start` and now.
fn record_work(endpoint: &Endpoint, start: Duration) {
    let request = Request {
        sample: Sample {
            workload: CONTROLLERS.to_owned(),
            target: endpoint.target.to_owned(),
            region: String::new(),
            start,
            end: endpoint.recorder.now(),
            ok: true,
        },
        action: Action::Other,
        outcome: Outcome::Ok { revision: 0, value: 0 },
    };
    endpoint.recorder.with(|history| history.requests.push(request));
}
