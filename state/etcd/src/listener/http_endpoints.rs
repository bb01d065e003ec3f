//! etcd's HTTP endpoints: `/health`, `/livez`, `/readyz`, `/version` and `/metrics`. They are served on the gRPC port,
//! over HTTP/1.1 and HTTP/2.

use super::metrics;
use crate::rpc::{STORAGE_VERSION, Service, Services, VERSION, probe_request};
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_base::clock::timeout;
use hanse_state::pb::{self, AlarmType};
use hanse_state::store::{Access, Role};
use http::{HeaderValue, Method, StatusCode, header};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;

/// Timeout of a health check's read. It equals etcd's request timeout at the default election timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(7);

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const METRICS: HeaderValue = HeaderValue::from_static(hanse_telemetry::metrics::CONTENT_TYPE);

type Response = http::Response<Body>;

/// The HTTP endpoints for one client's key space.
pub(super) struct HttpEndpoints {
    pub(super) service: Service,
    pub(super) access: Access,
}

/// Routes an authorized client's requests to the HTTP endpoints or the gRPC services.
#[derive(Clone)]
pub(super) struct EtcdRouter {
    endpoints: Arc<HttpEndpoints>,
    grpc: Services,
}

impl EtcdRouter {
    pub(super) fn new(grpc: Services, endpoints: HttpEndpoints) -> Self {
        let endpoints = Arc::new(endpoints);
        Self { endpoints, grpc }
    }
}

impl tower::Service<http::Request<Body>> for EtcdRouter {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let metrics_only = self.endpoints.service.settings.metrics_only;
        // Like etcd's metrics listener, a metrics-only listener has no `/version`.
        let endpoint = Endpoint::from_path(request.uri().path())
            .filter(|endpoint| !metrics_only || *endpoint != Endpoint::Version);

        // gRPC calls always use POST. Their paths contain a dot, so they never match an endpoint.
        if request.method() == Method::POST && endpoint.is_none() && !metrics_only {
            request.extensions_mut().insert(self.endpoints.access.clone());
            return self.grpc.call(request);
        }

        let endpoints = Arc::clone(&self.endpoints);
        let method = request.method().clone();
        let query = request.uri().query().unwrap_or_default().to_owned();
        let work = async move {
            Ok(match endpoint {
                None => text_response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n".to_owned()),
                Some(_) if method != Method::GET && method != Method::HEAD => method_not_allowed(),
                Some(endpoint) => endpoints.serve(endpoint, &query).await,
            })
        };
        work.boxed()
    }
}

fn text_response(status: StatusCode, content_type: HeaderValue, text: String) -> Response {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

fn method_not_allowed() -> Response {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n".to_owned());
    response
        .headers_mut()
        .insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Health,
    Version,
    Metrics,
    /// `/livez`, `/readyz` or one of their subpaths, with the checks to run.
    Checks(&'static [Check]),
}

/// An individual check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVENESS_CHECKS: &[Check] = &[Check::SerializableRead];
const READINESS_CHECKS: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
];

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }
}

impl Endpoint {
    fn from_path(path: &str) -> Option<Self> {
        match path {
            "/health" => return Some(Self::Health),
            "/version" => return Some(Self::Version),
            "/metrics" => return Some(Self::Metrics),
            "/livez" => return Some(Self::Checks(LIVENESS_CHECKS)),
            "/readyz" => return Some(Self::Checks(READINESS_CHECKS)),
            _ => {}
        }
        let (checks, name) = match path.split_once("z/")? {
            ("/live", name) => (LIVENESS_CHECKS, name),
            ("/ready", name) => (READINESS_CHECKS, name),
            _ => return None,
        };
        let at = checks.iter().position(|check| check.name() == name)?;
        checks.get(at..=at).map(Self::Checks)
    }
}

/// Returns the values of a query parameter. They are plain words, so percent-decoding is not needed.
fn query_values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> + 'a {
    query.split('&').filter_map(move |pair| match pair.split_once('=') {
        Some((key, value)) => (key == name).then_some(value),
        None => (pair == name).then_some(""),
    })
}

impl HttpEndpoints {
    async fn serve(&self, endpoint: Endpoint, query: &str) -> Response {
        match endpoint {
            Endpoint::Health => self.health(query).await,
            Endpoint::Version => {
                let text = format!(
                    "{{\"etcdserver\":\"{VERSION}\",\"etcdcluster\":\"{STORAGE_VERSION}\",\"storage\":\"{STORAGE_VERSION}\"}}"
                );
                text_response(StatusCode::OK, JSON, text)
            }
            Endpoint::Metrics => text_response(StatusCode::OK, METRICS, metrics::render(&self.service, &self.access)),
            Endpoint::Checks(checks) => self.run_checks(checks, query).await,
        }
    }

    /// Serves the legacy `/health` endpoint. As in etcd, the JSON body has a plain text content type.
    async fn health(&self, query: &str) -> Response {
        let serializable = query_values(query, "serializable").any(|value| value == "true");
        let excluded: Vec<&str> = query_values(query, "exclude").collect();
        let error = match self.find_alarm(|kind| !excluded.contains(&kind.as_str_name())) {
            Some(kind) => Some(format!("ALARM {}", kind.as_str_name())),
            None if !serializable && !self.service.store.has_leader() => Some("RAFT NO LEADER".to_owned()),
            None => self
                .check_read(serializable)
                .await
                .err()
                .map(|error| format!("RANGE ERROR:{error}")),
        };
        match error {
            None => text_response(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#.to_owned()),
            Some(error) => {
                // Quotes and backslashes are the only characters in our error messages that JSON must escape.
                let error = error.replace('\\', "\\\\").replace('"', "\\\"");
                let text = format!("{{\"health\":\"false\",\"reason\":\"{error}\"}}\n");
                text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text)
            }
        }
    }

    async fn run_checks(&self, checks: &[Check], query: &str) -> Response {
        let mut text = String::new();
        let mut failed = false;
        for check in checks {
            let name = check.name();
            // A request for a single check ignores `exclude`.
            if checks.len() > 1 && query_values(query, "exclude").any(|value| value == name) {
                continue;
            }

            match self.run_check(*check).await {
                Ok(()) => text.push_str(&format!("[+]{name} ok\n")),
                Err(error) => {
                    failed = true;
                    text.push_str(&format!("[-]{name} failed: {error}\n"));
                }
            }
        }

        if failed {
            return text_response(StatusCode::SERVICE_UNAVAILABLE, TEXT, text + "\n");
        }
        let shown = if query_values(query, "verbose").next().is_some() {
            text
        } else {
            String::new()
        };
        text_response(StatusCode::OK, TEXT, shown + "ok\n")
    }

    async fn run_check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption => match self.find_alarm(|kind| kind == AlarmType::Corrupt) {
                Some(_) => Err("alarm activated: CORRUPT".to_owned()),
                None => Ok(()),
            },
            Check::SerializableRead => self.check_read(true).await,
            Check::LinearizableRead => self.check_read(false).await,
            Check::NonLearner if self.service.store.status().role == Role::Learner => {
                Err("not supported for learner".to_owned())
            }
            Check::NonLearner => Ok(()),
        }
    }

    fn find_alarm(&self, predicate: impl Fn(AlarmType) -> bool) -> Option<AlarmType> {
        let alarms = self.service.store.machine().alarms(&self.access).unwrap_or_default();
        let kinds = alarms.iter().filter_map(|alarm| AlarmType::try_from(alarm.alarm).ok());
        kinds.into_iter().find(|kind| predicate(*kind))
    }

    /// Checks that a read succeeds. The result of the read is irrelevant.
    async fn check_read(&self, serializable: bool) -> Result<(), String> {
        let request = pb::RangeRequest {
            serializable,
            ..probe_request()
        };
        let read = self.service.store.range(&self.access, request);
        match timeout(self.service.clock.as_ref(), CHECK_TIMEOUT, read).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.status().message().to_owned()),
            Err(elapsed) => Err(elapsed.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_queries_match_etcd() {
        assert_eq!(Endpoint::from_path("/health"), Some(Endpoint::Health));
        assert_eq!(Endpoint::from_path("/readyz"), Some(Endpoint::Checks(READINESS_CHECKS)));
        let one = &[Check::LinearizableRead];
        assert_eq!(
            Endpoint::from_path("/readyz/linearizable_read"),
            Some(Endpoint::Checks(one))
        );
        for path in [
            "/",
            "/livez/linearizable_read",
            "/readyz/",
            "/healthz",
            "/etcdserverpb.KV/Range",
        ] {
            assert_eq!(Endpoint::from_path(path), None, "{path}");
        }
        let query = "verbose&exclude=NOSPACE&exclude=CORRUPT";
        assert_eq!(
            query_values(query, "exclude").collect::<Vec<_>>(),
            ["NOSPACE", "CORRUPT"]
        );
        assert_eq!(query_values(query, "verbose").count(), 1);
        assert_eq!(query_values(query, "serializable").count(), 0);
    }
}
