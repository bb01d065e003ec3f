//! Requests to one API through one region's gateway, and the classification of their outcomes.

use crate::history::{Action, MANAGEMENT, Outcome, Recorder, Request, Sample};
use anyhow::{Context as _, Result, ensure};
use hanse_api::kinds::KindName;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Method, StatusCode};
use kube::client::Body;
use serde_json::{Value, json};
use std::io;
use std::time::Duration;

/// Time after which the outcome of a request is indeterminate.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Response header of a server that has no quorum.
const STALE_HEADER: &str = "hanse-stale-seconds";

/// The management API or a tenant cluster's API, through the gateway of one region.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) target: &'static str,
    pub(super) region: String,
    pub(super) client: kube::Client,
    pub(super) recorder: Recorder,
}

/// A request to send.
pub(super) struct Call {
    method: Method,
    path: String,
    body: Option<Value>,
}

impl Call {
    pub(super) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            body: None,
        }
    }

    pub(super) fn delete(path: impl Into<String>) -> Self {
        Self {
            method: Method::DELETE,
            path: path.into(),
            body: None,
        }
    }

    pub(super) fn with_body(method: Method, path: impl Into<String>, body: Value) -> Self {
        Self {
            method,
            path: path.into(),
            body: Some(body),
        }
    }
}

/// A complete response.
struct Response {
    status: StatusCode,
    is_stale: bool,
    has_retry_after: bool,
    body: Value,
}

impl Response {
    fn outcome(&self, call: &Call) -> Outcome {
        // The gateway also responds with 404 if it does not know the tenant cluster.
        let names_object = self.body["details"]["name"].as_str() == call.path.rsplit('/').next();
        let message = self.body["message"].as_str().unwrap_or_default();

        match self.status.as_u16() {
            200..300 | 404 if self.is_stale && call.method == Method::GET => Outcome::Stale,
            200..300 => Outcome::Ok {
                revision: revision(&self.body),
                value: self.body["data"]["value"]
                    .as_str()
                    .and_then(|text| text.parse().ok())
                    .unwrap_or(0),
            },
            404 if names_object && !self.is_stale => Outcome::NotFound,
            403 if message.contains("exceeded quota") => Outcome::Rejected,
            409 => Outcome::Rejected,
            408 => Outcome::Indeterminate,
            400..500 => Outcome::Failed,
            503 if self.has_retry_after => Outcome::Failed,
            _ => Outcome::Indeterminate,
        }
    }
}

impl Endpoint {
    /// Returns the path of the ConfigMaps that the workloads write.
    pub(super) fn config_maps(&self) -> &'static str {
        match self.target {
            MANAGEMENT => "/api/v1/namespaces/p-default/configmaps",
            _ => "/api/v1/namespaces/default/configmaps",
        }
    }

    async fn send(&self, call: &Call) -> Result<Response> {
        let content_type = if call.method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let body = call.body.as_ref().map(Value::to_string).unwrap_or_default();
        let request = http::Request::builder()
            .method(call.method.clone())
            .uri(call.path.as_str())
            .header(CONTENT_TYPE, content_type)
            .body(Body::from(body.into_bytes()))?;

        let exchange = async {
            let (head, body) = self.client.send(request).await?.into_parts();
            let bytes = body.collect_bytes().await?;
            let body = match serde_json::from_slice(&bytes) {
                Ok(body) => body,
                Err(_) if !head.status.is_success() => json!({ "message": String::from_utf8_lossy(&bytes) }),
                Err(error) => return Err(anyhow::Error::from(error)),
            };
            Ok(Response {
                status: head.status,
                is_stale: head.headers.contains_key(STALE_HEADER),
                has_retry_after: head.headers.contains_key(RETRY_AFTER),
                body,
            })
        };

        // Boxed, because every workload's future would otherwise contain this one several times.
        tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(exchange))
            .await
            .context("no response")?
    }

    /// Sends a request and records it.
    pub(super) async fn record(&self, workload: &str, action: Action, call: Call) -> Outcome {
        let start = self.recorder.now();
        let result = self.send(&call).await;
        let outcome = match &result {
            Ok(response) => response.outcome(&call),
            Err(error) if was_never_sent(error) => Outcome::Failed,
            Err(_) => Outcome::Indeterminate,
        };

        let sample = Sample {
            workload: workload.to_owned(),
            target: self.target.to_owned(),
            region: self.region.clone(),
            start,
            end: self.recorder.now(),
            ok: !matches!(outcome, Outcome::Failed | Outcome::Indeterminate),
        };

        self.recorder.with(|history| {
            if !sample.ok && history.autonomy.covers(&sample) {
                let reason = match result {
                    Ok(response) => format!("{}: {}", response.status, response.body["message"]),
                    Err(error) => format!("{error:#}"),
                };
                history.autonomy.failures.push((start, reason));
            }
            history.requests.push(Request {
                sample,
                action,
                outcome,
            })
        });
        outcome
    }

    /// Sends a request without recording it. Returns the body, or an error unless it succeeds and is not stale.
    pub(super) async fn fetch(&self, call: Call) -> Result<Value> {
        let describe = || {
            format!(
                "{} {} of {} through {}",
                call.method, call.path, self.target, self.region
            )
        };
        let Response {
            status, is_stale, body, ..
        } = self.send(&call).await.with_context(describe)?;
        ensure!(status.is_success(), "{}: {status}: {}", describe(), body["message"]);
        ensure!(!is_stale, "{}: the server has no quorum", describe());
        Ok(body)
    }

    /// Writes a ConfigMap that no checker expects, to test that writes are accepted.
    pub(super) async fn probe(&self) -> Result<()> {
        let name = format!("probe-{}", self.region);
        let value = u64::try_from(self.recorder.now().as_micros())?;
        let path = self.config_maps();
        let object = config_map(&name, value);

        let update = Call::with_body(Method::PUT, format!("{path}/{name}"), object.clone());
        let response = self.send(&update).await;
        let response = response.with_context(|| format!("write to {} through {}", self.target, self.region))?;

        let call = match response.status.as_u16() {
            200..300 => return Ok(()),
            404 => Call::with_body(Method::POST, path, object),
            _ => update,
        };
        self.fetch(call).await.map(drop)
    }
}

/// Returns true if the connection was refused.
fn was_never_sent(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

pub(super) fn config_map(name: &str, value: u64) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "value": value.to_string() } })
}

/// Returns the path of a collection of the management API. `project` is ignored for a cluster-scoped kind.
pub(super) fn collection(kind: &KindName, project: &str) -> String {
    if kind.namespaced {
        format!("/apis/{}/namespaces/p-{project}/{}", kind.api_version(), kind.plural)
    } else {
        format!("/apis/{}/{}", kind.api_version(), kind.plural)
    }
}

/// Returns the revision of an object or a list, or zero if it has none.
pub(super) fn revision(object: &Value) -> i64 {
    let text = object["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map(Vec::as_slice).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_promise_of_no_effect_makes_a_failure_certain() {
        let stored = Outcome::Ok { revision: 7, value: 0 };
        // The method, status, name in the details, and whether the response is stale and has Retry-After.
        let cases = [
            (Method::GET, 200, "", false, false, stored),
            (Method::GET, 200, "", true, false, Outcome::Stale),
            (Method::GET, 404, "a", true, false, Outcome::Stale),
            (Method::GET, 404, "a", false, false, Outcome::NotFound),
            (Method::GET, 404, "tenant", false, false, Outcome::Failed),
            (Method::DELETE, 404, "a", true, false, Outcome::Failed),
            (Method::PUT, 200, "", true, false, stored),
            (Method::PUT, 409, "a", false, false, Outcome::Rejected),
            (Method::PUT, 503, "", true, true, Outcome::Failed),
            (Method::PUT, 503, "", false, false, Outcome::Indeterminate),
            (Method::PUT, 500, "", false, true, Outcome::Indeterminate),
            (Method::PUT, 504, "", false, false, Outcome::Indeterminate),
        ];
        for (method, status, name, is_stale, has_retry_after, expected) in cases {
            let response = Response {
                status: StatusCode::from_u16(status).unwrap(),
                is_stale,
                has_retry_after,
                body: json!({ "metadata": { "resourceVersion": "7" }, "details": { "name": name } }),
            };
            let call = Call::with_body(method.clone(), "/configmaps/a", Value::Null);
            assert_eq!(response.outcome(&call), expected, "{method} {status} {name} {is_stale}");
        }
    }
}
