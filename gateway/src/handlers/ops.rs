//! `/healthz`, `/livez`, `/readyz`, `/version` and `/metrics`.

use crate::middleware::{ApiError, Authenticated};
use crate::state::GatewayState;
use axum::extract::State;
use hanse_api::access::Target;
use hanse_apiserver::body::Response;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_telemetry::metrics;
use http::{Method, StatusCode, Uri};
use serde_json::{Value, json};
use std::sync::Arc;

/// Kubernetes version whose API conventions the management API follows. Clients check the minor version.
const KUBERNETES_VERSION: KubernetesVersion = KubernetesVersion {
    major: "1",
    minor: "36",
    git: "v1.36.3",
};
/// vCluster Platform version whose wire format the API follows. The `vcluster` CLI rejects older versions.
const PLATFORM_VERSION: &str = "v4.12.0";

/// A version of Kubernetes, in the parts that `/version` reports.
struct KubernetesVersion {
    major: &'static str,
    minor: &'static str,
    git: &'static str,
}

/// Kind of a health probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// `/healthz` and `/livez`: the process is alive.
    Live,
    /// `/readyz`: the server can handle requests.
    Ready,
    /// `/readyz/regional`: the server can handle requests to its regional tenant clusters.
    Regional,
}

/// A health check and its result.
struct Check {
    name: &'static str,
    failure: Option<&'static str>,
}

/// Handles `/healthz` and `/livez`.
pub(crate) async fn live(State(state): State<Arc<GatewayState>>, uri: Uri) -> Response {
    health(Probe::Live, &state, state.is_draining(), &lenient_query(&uri))
}

/// Handles `/readyz`.
pub(crate) async fn ready(State(state): State<Arc<GatewayState>>, uri: Uri) -> Response {
    health(Probe::Ready, &state, state.is_draining(), &lenient_query(&uri))
}

/// Handles `/readyz/regional`.
pub(crate) async fn regional(State(state): State<Arc<GatewayState>>, uri: Uri) -> Response {
    health(Probe::Regional, &state, state.is_draining(), &lenient_query(&uri))
}

/// Handles `/version`.
pub(crate) async fn version() -> Response {
    response::json(StatusCode::OK, &version_info())
}

/// Parses the query, and ignores it if it is malformed.
fn lenient_query(uri: &Uri) -> Query {
    Query::parse(uri.query().unwrap_or_default()).unwrap_or_default()
}

fn checks(probe: Probe, state: &GatewayState, draining: bool) -> Vec<Check> {
    let deps = &state.deps;
    let freshness = state.context.authenticator.freshness();
    let store = deps.objects.store();
    let status = &deps.cluster_status;

    let mut checks = Vec::new();
    let mut fail_if = |name, failed: bool, reason| {
        let failure = failed.then_some(reason);
        checks.push(Check { name, failure });
    };

    let unconfirmed = "no quorum has recently confirmed this server's replica";
    fail_if("ping", false, "");
    match probe {
        Probe::Live => return checks,
        Probe::Ready => {
            let reason = "this server knows of no leader of the management group";
            fail_if("store-leader", !store.has_leader(), reason);
            let reason = "this server has not applied any log entry yet";
            fail_if("store-applied", store.revision() <= 0, reason);
            fail_if("store-fresh", freshness.is_expired(), unconfirmed);
            let reason = "some agents that are connected to other servers have not connected to this one yet";
            fail_if("agents", status.is_awaiting_agents(), reason);
            fail_if("drill", status.is_isolated(), "a drill isolates this region");
        }
        Probe::Regional => {
            let has_leader = deps.registries.all().iter().any(|(_, one)| one.store().has_leader());
            let reason = "this server votes in no regional store group that has a leader";
            fail_if("store-leader", !has_leader, reason);
            fail_if("store-fresh", !freshness.serves_region(), unconfirmed);
            fail_if("agents", deps.hub.reachable().is_empty(), "no agent can be reached");
        }
    }

    fail_if("shutdown", draining, "this server is shutting down");
    checks
}

/// Handles a health probe. As in kube-apiserver, `?verbose` lists the checks and `?exclude=NAME` skips one.
pub(super) fn health(probe: Probe, state: &GatewayState, draining: bool, query: &Query) -> Response {
    let checks = checks(probe, state, draining);
    let is_included = |check: &&Check| !query.all("exclude").any(|name| name == check.name);
    let healthy = checks.iter().filter(is_included).all(|c| c.failure.is_none());

    let code = if healthy {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let text = if healthy && !query.flag("verbose") {
        "ok".to_owned()
    } else {
        report(probe, &checks, is_included, healthy)
    };
    response::text_response(code, "text/plain; charset=utf-8", text)
}

fn report(probe: Probe, checks: &[Check], is_included: impl Fn(&&Check) -> bool, healthy: bool) -> String {
    let mut text = String::new();
    for check in checks {
        text.push_str(&match check.failure {
            _ if !is_included(&check) => format!("[+]{} excluded: ok\n", check.name),
            None => format!("[+]{} ok\n", check.name),
            Some(reason) => format!("[-]{} failed: {reason}\n", check.name),
        });
    }
    let name = match probe {
        Probe::Live => "livez",
        Probe::Ready | Probe::Regional => "readyz",
    };
    text.push_str(&format!("{name} check {}\n", if healthy { "passed" } else { "failed" }));
    text
}

/// Returns Kubernetes' `version.Info`, extended with the fields of vCluster Platform.
pub(super) fn version_info() -> Value {
    let KubernetesVersion { major, minor, git } = KUBERNETES_VERSION;
    let hanse_version = hanse_base::version();
    json!({
        "major": major,
        "minor": minor,
        "gitVersion": format!("{git}+hanse.{hanse_version}"),
        "gitCommit": "",
        "gitTreeState": "",
        "buildDate": "",
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
        "version": PLATFORM_VERSION,
        "kubeVersion": git,
        "hanseVersion": hanse_version,
    })
}

/// Returns all metrics of the process in the Prometheus text format.
pub(crate) async fn metrics(
    State(state): State<Arc<GatewayState>>,
    caller: Authenticated,
    method: Method,
) -> Result<Response, ApiError> {
    let path = Target::Path("/metrics");
    state
        .context
        .authorizer
        .authorize(&caller.principal, &["get"], &path)
        .await?;
    if method != Method::GET {
        return Err(method_not_allowed().into());
    }
    let text = metrics::encode(&state.deps.metrics.gather());
    Ok(response::text_response(StatusCode::OK, metrics::CONTENT_TYPE, text))
}
