//! A user's requests to a gateway.

use super::network;
use super::state::{OPERATOR, Slot, fleet};
use crate::world::HOSTS;
use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::timeout;
use tower::ServiceExt as _;

/// The prefixes of the two API groups.
pub(super) const LOFT: &str = "/kubernetes/management/apis/management.loft.sh/v1";
pub(super) const HANSE: &str = "/kubernetes/management/apis/hanse.dev/v1";
/// Time after which a user gives up. It outlasts the server's own limit.
const TIMEOUT: Duration = Duration::from_secs(70);

/// A response. Its code is 0 if none has arrived.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) code: u16,
    pub(super) body: Value,
    /// The body as it was sent.
    bytes: Bytes,
}

impl Response {
    pub(super) const fn is_success(&self) -> bool {
        matches!(self.code, 200..300)
    }

    /// Returns true if it is certain that the request had no effect.
    pub(super) const fn is_rejection(&self) -> bool {
        matches!(self.code, 400..500)
    }

    /// Returns the body of a success.
    pub(super) fn ok(self) -> Result<Value> {
        ensure!(self.is_success(), "status {}: {}", self.code, self.body["message"]);
        Ok(self.body)
    }

    /// Returns the code with which the request can be repeated to accept a loss.
    pub(super) fn confirmation_code(&self) -> Option<&str> {
        let causes = self.body["details"]["causes"].as_array()?;
        causes.iter().find(|cause| cause["reason"] == "ConfirmationRequired")?["message"].as_str()
    }
}

/// A user next to one server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub(super) server: usize,
    pub(super) user: &'static str,
}

impl Client {
    pub(super) const fn operator(server: usize) -> Self {
        Self { server, user: OPERATOR }
    }

    /// Returns a request with the user's credentials. A body of `Null` is left out.
    pub(super) fn request(self, method: &Method, path: &str, body: &Value) -> http::Result<http::Request<Full<Bytes>>> {
        let key = fleet(|fleet| fleet.keys.get(self.user).cloned()).unwrap_or_default();
        let content_type = match *method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        http::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "hanse.example")
            .header("authorization", format!("Bearer {key}"))
            .header("content-type", content_type)
            .body(Full::from(body))
    }

    async fn exchange(self, method: &Method, path: &str, body: &Value) -> Option<Response> {
        self.call(self.request(method, path, body).ok()?).await
    }

    async fn call(self, request: http::Request<Full<Bytes>>) -> Option<Response> {
        let serve = async move |endpoints: hanse_server::simulated::Endpoints| {
            let service = endpoints.gateway.service(Ipv4Addr::LOCALHOST.into());
            let Ok(response) = service.oneshot(request).await;
            let code = response.status().as_u16();
            let bytes = response.into_body().collect().await.ok()?.to_bytes();
            let body = serde_json::from_slice(&bytes).unwrap_or_default();
            Some(Response { code, body, bytes })
        };
        let calling = network::call(self.server, self.server, serve);
        timeout(TIMEOUT, calling).await.ok()??
    }

    /// Sends a request that may change something, and traces it.
    pub(super) async fn send(self, method: Method, path: &str, body: &Value) -> Response {
        let response = self.exchange(&method, path, body).await.unwrap_or_default();
        self.trace(&method, path, body, response)
    }

    /// Posts a file, and traces that.
    pub(super) async fn upload(self, path: &str, file: Bytes) -> Result<Value> {
        let request = self.request(&Method::POST, path, &Value::Null)?;
        let response = self.call(request.map(|_| Full::new(file))).await.unwrap_or_default();
        self.trace(&Method::POST, path, &Value::Null, response).ok()
    }

    pub(super) async fn download(self, path: &str) -> Result<Bytes> {
        let response = self
            .exchange(&Method::GET, path, &Value::Null)
            .await
            .unwrap_or_default();
        let file = response.bytes.clone();
        response.ok().map(|_| file)
    }

    fn trace(self, method: &Method, path: &str, body: &Value, response: Response) -> Response {
        let object = path.rsplit_once("/v1/").map_or(path, |(_, object)| object);
        let server = HOSTS[self.server];
        let message = response.body["message"].as_str().unwrap_or_default();
        tracing::info!(
            "{} at {server}: {method} {object} {body}: {} {message}",
            self.user,
            response.code
        );

        fleet(|fleet| {
            if response.is_success() {
                fleet.accepted_requests += 1;
            } else {
                fleet.other_requests += 1;
            }
        });
        response
    }

    pub(super) async fn post(self, path: &str, body: &Value) -> Response {
        self.send(Method::POST, path, body).await
    }

    /// Posts `request`, and again with `confirmLoss` if it needs that.
    pub(super) async fn post_and_confirm(self, path: &str, mut request: Value) -> Response {
        let response = self.post(path, &request).await;
        let Some(code) = response.confirmation_code() else {
            return response;
        };

        request["confirmLoss"] = json!(code);
        self.post(path, &request).await
    }

    pub(super) async fn patch(self, path: &str, body: &Value) -> Response {
        self.send(Method::PATCH, path, body).await
    }

    pub(super) async fn get(self, path: &str) -> Result<Value> {
        let response = self.exchange(&Method::GET, path, &Value::Null).await;
        response.unwrap_or_default().ok()
    }

    pub(super) async fn list(self, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(path).await?["items"].take())?)
    }
}

/// Returns the path of the objects of `resource` in the project of `slot`.
pub(super) fn collection(group: &str, slot: Slot, resource: &str) -> String {
    format!("{group}/namespaces/p-{}/{resource}", slot.project.name)
}

/// Returns the path of a tenant cluster in the management API.
pub(super) fn instance(slot: Slot) -> String {
    format!("{}/{}", collection(LOFT, slot, "virtualclusterinstances"), slot.name)
}

/// Returns the path of the pods inside a tenant cluster.
pub(super) fn pods(project: &str, name: &str) -> String {
    format!("/kubernetes/project/{project}/virtualcluster/{name}/api/v1/namespaces/default/pods")
}

/// Returns the text at `pointer` (RFC 6901), which is empty if there is none.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
