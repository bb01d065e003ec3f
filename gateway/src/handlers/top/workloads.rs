//! Reads the pods of a tenant cluster and their measurements from its API server.
//!
//! It reads as the caller, because the names of workloads are for the tenant's own RBAC to reveal.

use super::pods::{MAX_PODS, Pod, PodMetrics, Tally};
use crate::state::GatewayState;
use hanse_api::access::{Principal, Target};
use hanse_api::fleet::Routes;
use hanse_api::services::top::Workloads;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{NodeKind, VirtualClusterInstance};
use hanse_base::clock::timeout;
use hanse_k8s::{ApiClient, ApiError, Recipient, Selection, TunnelClusterApi};
use hanse_tunnel::routing::choose_host;
use serde::de::DeserializeOwned;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const RUNNING_PODS: &str = "/api/v1/pods?fieldSelector=status.phase%3DRunning";
const POD_METRICS: &str = "/apis/metrics.k8s.io/v1beta1/pods";
/// Time for reading the pods, and again for reading their measurements.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response. The metrics API does not divide its list into pages.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

fn unknown(reason: &str) -> Workloads {
    Workloads {
        note: Some(format!("Its workloads are not shown, because {reason}.")),
        ..Workloads::default()
    }
}

/// Returns the workloads that `principal` may see, or the reason why there are none.
pub(super) async fn read(
    state: &GatewayState,
    principal: &Principal,
    project: &str,
    instance: &VirtualClusterInstance,
) -> Workloads {
    if instance.status.is_asleep() {
        return unknown("it is asleep");
    }

    let name = instance.metadata.name.as_str();
    let target = Target::Tenant { project, name };
    let identity = match state.context.authorizer.identity_in(principal, &target).await {
        Ok(identity) => identity,
        Err(status) if status.code == 403 => return unknown("you may not connect to it"),
        Err(status) => return unknown(&format!("your access to it cannot be checked: {}", status.message)),
    };

    let recipient = Recipient {
        cluster: serving_host(state, project, instance).await,
        target: hanse_tunnel::Target::Tenant {
            id: instance.metadata.uid.clone(),
        },
        principal: identity,
        max_response_bytes: MAX_RESPONSE_BYTES,
    };
    let api = client(state, recipient);

    let mut tally = Tally::default();
    match list(&api, RUNNING_PODS, |pod: Pod| tally.add_pod(&pod)).await {
        Ok(()) => {}
        Err(ApiError::Rejected { code: 403, .. }) => return unknown("you may not list the pods of all namespaces"),
        Err(error) => return unknown(&format!("its pods cannot be listed: {error}")),
    }
    let measuring = list(&api, POD_METRICS, |metrics: PodMetrics| tally.add_metrics(&metrics)).await;

    let mut notes = Vec::new();
    if tally.is_full() {
        notes.push(format!("Only the first {MAX_PODS} pods are counted."));
    }
    if tally.has_unmeasured_pods() {
        let reason = why_unmeasured(instance.status.nodes, measuring.err());
        notes.push(format!("Some or all pods are not measured, because {reason}."));
    }

    Workloads {
        note: (!notes.is_empty()).then(|| notes.join(" ")),
        ..tally.finish()
    }
}

/// Returns the host to which the proxy would send a request now.
async fn serving_host(state: &GatewayState, project: &str, instance: &VirtualClusterInstance) -> String {
    let home = state.delegations().home(project, &instance.metadata.name).await;
    let routes = Routes {
        primary: home.map_or_else(|| host(instance).to_owned(), |home| home.cluster),
        ..Routes::of(&instance.status.placement)
    };
    choose_host(&*state.deps.hub, &routes, None).to_owned()
}

fn client(state: &GatewayState, recipient: Recipient) -> ApiClient {
    let deps = &state.deps;
    let clusters = TunnelClusterApi {
        hub: Arc::clone(&deps.hub),
        signer: Arc::clone(&deps.signer),
        clock: deps.clock.clone(),
        rng: deps.rng.clone(),
    };
    recipient.client(Arc::new(clusters), deps.clock.clone())
}

/// Passes the objects at `path` to `visit` until it breaks.
async fn list<T: DeserializeOwned>(
    api: &ApiClient,
    path: &str,
    visit: impl FnMut(T) -> ControlFlow<()>,
) -> Result<(), ApiError> {
    let selection = Selection::<T>::at(path);
    let listed = timeout(api.clock.as_ref(), READ_TIMEOUT, api.for_each(&selection, visit)).await;
    listed.unwrap_or(Err(ApiError::Timeout))
}

/// Returns why pods lack a measurement, given the `failure` of the request for them.
fn why_unmeasured(nodes: Option<NodeKind>, failure: Option<ApiError>) -> String {
    let reason = match (nodes, failure) {
        (Some(NodeKind::Simulated), _) => "its nodes are simulated, so no container runs",
        (Some(NodeKind::Shared), Some(ApiError::Rejected { code: 404, .. })) => {
            "it has no metrics API; set integrations.metricsServer.enabled in its vcluster.yaml"
        }
        (_, Some(ApiError::Rejected { code: 404, .. })) => {
            "it has no metrics API; set deploy.metricsServer.enabled in its vcluster.yaml"
        }
        (_, Some(ApiError::Rejected { code: 403, .. })) => "you may not list pods.metrics.k8s.io in all namespaces",
        (_, Some(error)) => return format!("its metrics API cannot be read: {error}"),
        (Some(NodeKind::PartlySimulated), None) => "they are new, or run on simulated nodes",
        (_, None) => "they are new, or their nodes do not report",
    };
    reason.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_for_missing_measurements_fits_the_nodes() {
        let rejected = |code| {
            Some(ApiError::Rejected {
                code,
                reason: String::new(),
                message: "no".to_owned(),
            })
        };
        for (nodes, failure, expected) in [
            (NodeKind::Simulated, rejected(404), "simulated"),
            (NodeKind::Shared, rejected(404), "integrations.metricsServer"),
            (NodeKind::Private, rejected(404), "deploy.metricsServer"),
            (NodeKind::Private, rejected(403), "you may not"),
            (NodeKind::Private, rejected(503), "no (status 503)"),
            (NodeKind::Private, None, "do not report"),
        ] {
            let reason = why_unmeasured(Some(nodes), failure);
            assert!(reason.contains(expected), "{nodes:?}: {reason}");
        }
    }
}
