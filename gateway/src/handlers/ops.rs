//! `/healthz`, `/livez`, `/readyz`, `/version` and `/metrics`.

use crate::answer;
use crate::apiserver::backend::Backend;
use crate::body::Response;
use crate::query::Query;
use crate::router::Probe;
use hanse_runtime::metrics::{self, Registry};
use http::StatusCode;
use serde_json::{Value, json};

/// Kubernetes version whose API conventions the management API follows. Clients check the minor version.
const KUBERNETES_VERSION: (&str, &str, &str) = ("1", "36", "v1.36.3");
/// vCluster Platform version whose wire format the API follows. The `vcluster` CLI rejects older versions.
const PLATFORM_VERSION: &str = "v4.12.0";

/// A health check and its result.
struct Check {
    name: &'static str,
    failure: Option<&'static str>,
}

/// Handles a health probe. As in kube-apiserver, `?verbose` lists the checks and `?exclude=NAME` skips one.
pub(crate) fn health(probe: Probe, backend: &Backend, draining: bool, query: &Query) -> Response {
    let store = backend.objects.store();
    let fail_if = |failed: bool, reason| if failed { Some(reason) } else { None };
    let checks = match probe {
        Probe::Live => vec![Check {
            name: "ping",
            failure: None,
        }],
        Probe::Ready => vec![
            Check {
                name: "ping",
                failure: None,
            },
            Check {
                name: "store-leader",
                failure: fail_if(
                    !store.has_leader(),
                    "this server knows of no leader of the management group",
                ),
            },
            Check {
                name: "store-applied",
                failure: fail_if(store.revision() <= 0, "this server has not applied any log entry yet"),
            },
            Check {
                name: "agents",
                failure: fail_if(
                    backend.cluster_status.is_awaiting_agents(),
                    "some agents that are connected to other servers have not connected to this one yet",
                ),
            },
            Check {
                name: "shutdown",
                failure: fail_if(draining, "this server is shutting down"),
            },
        ],
    };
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
    answer::text_response(code, "text/plain; charset=utf-8", text)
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
        Probe::Ready => "readyz",
    };
    text.push_str(&format!("{name} check {}\n", if healthy { "passed" } else { "failed" }));
    text
}

/// Returns Kubernetes' `version.Info`, extended with the fields of vCluster Platform.
pub(crate) fn version() -> Value {
    let (major, minor, git) = KUBERNETES_VERSION;
    let hanse_version = env!("CARGO_PKG_VERSION");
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
pub(crate) fn metrics(registry: &Registry) -> Response {
    answer::text_response(
        StatusCode::OK,
        metrics::CONTENT_TYPE,
        metrics::encode(&registry.gather()),
    )
}
