//! A pod that comes and goes, so that a node pool of the simulated provider scales between zero and one node.

use super::context::{Context, PROJECT};
use super::endpoint::{Call, Endpoint, collection, items, revision};
use crate::history::{Action, Claims, Outcome};
use crate::lab::Access;
use anyhow::{Context as _, Result, ensure};
use hanse_api::kinds::{NODE_CLAIMS, NODE_PROVIDERS};
use hanse_testkit::eventually_within;
use http::Method;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The name of the node provider.
pub(super) const PROVIDER: &str = "chaos";
/// Values of the tenant cluster. The pool allows more nodes than the pod needs.
const VALUES: &str = "
privateNodes:
  enabled: true
  autoNodes:
    - provider: chaos
      dynamic:
        - {name: gpu, limits: {nodes: 3}, disruption: {consolidateAfter: 5s}}
";
pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";
const POD: &str = "/api/v1/namespaces/default/pods/job";
/// Interval at which the pod and the claims are read.
const INTERVAL: Duration = Duration::from_secs(2);

/// Creates the provider, and returns a file with [`VALUES`]. Provisioning takes long enough for a fault to hit it.
pub(super) async fn prepare(access: &Access, management: &Endpoint) -> Result<String> {
    let node_type = json!({
        "name": "l4", "properties": { "hanse.dev/gpu-model": "l4" },
        "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "1" },
    });
    let provider = json!({
        "metadata": { "name": PROVIDER },
        "spec": { "simulated": { "provisioningSeconds": 3, "gpuStartupSeconds": 0, "nodeTypes": [node_type] } },
    });
    let call = Call::with_body(Method::POST, collection(&NODE_PROVIDERS, PROJECT), provider);
    management.fetch(call).await?;
    let allow = format!("--allow-node-types={PROVIDER}.*");
    access.hanse(&["project", "update", PROJECT, &allow]).await?;

    let values = access.home().join("node-pool.yaml").display().to_string();
    std::fs::write(&values, VALUES).with_context(|| format!("write {values}"))?;
    Ok(values)
}

pub(super) fn create_pod(name: &str) -> Call {
    let container = json!({ "name": "main", "image": "nginx", "resources": { "limits": { "nvidia.com/gpu": "1" } } });
    let spec = json!({ "nodeSelector": { "hanse.dev/gpu-model": "l4" }, "containers": [container] });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
    Call::with_body(Method::POST, PODS, pod)
}

/// Creates the pod or deletes it, unless that has been done. Returns true if it then runs, or no longer exists.
pub(super) async fn reconcile_pod(tenant: &Endpoint, is_wanted: bool) -> Result<bool> {
    let pods = tenant.fetch(Call::get(PODS)).await?;
    let call = match (items(&pods).first(), is_wanted) {
        (Some(pod), true) => return Ok(pod["status"]["phase"] == "Running"),
        (None, false) => return Ok(true),
        (None, true) => create_pod("job"),
        (Some(_), false) => Call::delete(format!("{POD}?gracePeriodSeconds=0")),
    };
    let outcome = tenant.record("nodes", Action::Other, call).await;
    ensure!(
        matches!(outcome, Outcome::Ok { .. }),
        "cannot change the pod: {outcome:?}"
    );
    Ok(false)
}

/// Lists the claims, and records them if they have changed.
pub(super) async fn list_claims(management: &Endpoint) -> Result<Claims> {
    let list = management.fetch(Call::get(collection(&NODE_CLAIMS, PROJECT))).await?;
    let mut claims = Claims {
        revision: revision(&list),
        ..Claims::default()
    };
    for claim in items(&list) {
        let uids = if is_releasing(claim) {
            &mut claims.releasing
        } else {
            &mut claims.active
        };
        uids.push(claim["metadata"]["uid"].as_str().unwrap_or_default().to_owned());
    }
    management.recorder.with(|history| {
        if history.claims.last().is_none_or(|last| last.active != claims.active) {
            history.claims.push(claims.clone());
        }
    });
    Ok(claims)
}

fn is_releasing(claim: &Value) -> bool {
    !claim["metadata"]["deletionTimestamp"].is_null() || !claim["status"]["release"].is_null()
}

/// Waits until the pod runs for the first time, so that even a short run has a machine.
pub(super) async fn scale_up(tenant: &Endpoint, timeout: Duration) -> Result<()> {
    eventually_within("a node", timeout, || async move {
        ensure!(
            reconcile_pod(tenant, true).await?,
            "the pod of the node pool does not run"
        );
        Ok(())
    })
    .await
}

/// Deletes the pod when it runs, and creates it when no claim is left. A step that fails is repeated.
pub(super) async fn run(context: Arc<Context>) {
    let mut is_wanted = true;
    while context.pause(INTERVAL).await {
        let is_done = reconcile_pod(context.pick(&context.tenant), is_wanted)
            .await
            .unwrap_or(false);
        let claims = list_claims(context.pick(&context.management)).await;
        let is_empty = claims.is_ok_and(|claims| claims.active.is_empty() && claims.releasing.is_empty());
        if is_done && (is_wanted || is_empty) {
            is_wanted = !is_wanted;
        }
    }
}
