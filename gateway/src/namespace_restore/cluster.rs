//! Calls the API server of a tenant cluster on behalf of the caller.
//!
//! Each request has the caller's credentials, and passes through the middleware and the proxy like one from kubectl.
//! It is therefore authenticated, authorized, limited and audited by itself.

use super::object::{Format, Object, group_of, text};
use crate::layers::{Access, with_middleware};
use crate::middleware::{ClientAddress, request_body};
use crate::proxy;
use crate::route::{Resolver, Route};
use crate::state::GatewayState;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use hanse_api::status::{Reason, Status};
use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC, RawMessage};
use hanse_apiserver::body;
use hanse_base::backoff::Backoff;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, Method, Request, StatusCode};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

/// Maximum size of a response in bytes. JSON needs more space than the stored object.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Maximum number of characters that are kept of an error message of the API server.
const MAX_MESSAGE_CHARS: usize = 500;
/// Number of times that a request is repeated after 429. It is enough to wait for a limit per minute.
const MAX_RETRIES: u32 = 20;
/// Field of `message` in a `Status` in protobuf.
const STATUS_MESSAGE: u32 = 3;
/// Characters that are escaped in a segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');

/// The failure of a request, with its message.
#[derive(Debug)]
pub(super) enum Failure {
    /// It concerns one object, and the others can still be restored.
    Object { code: StatusCode, message: String },
    /// The tenant cluster does not serve the caller's requests.
    Unavailable(String),
}

impl Failure {
    /// Returns the failure for an object or a response that cannot be decoded.
    pub(super) fn malformed() -> Self {
        Self::Object {
            code: StatusCode::BAD_GATEWAY,
            message: "the tenant cluster has returned or stored data that cannot be decoded".to_owned(),
        }
    }

    /// Returns true if the API server has rejected the request with `expected`.
    pub(super) fn is(&self, expected: StatusCode) -> bool {
        matches!(self, Self::Object { code, .. } if *code == expected)
    }
}

impl From<Failure> for Box<Status> {
    fn from(failure: Failure) -> Self {
        let status = match failure {
            Failure::Object { code, message } if code == StatusCode::FORBIDDEN => {
                Status::new(Reason::Forbidden, message)
            }
            Failure::Object { message, .. } | Failure::Unavailable(message) => Status::new(
                Reason::ServiceUnavailable,
                format!("the restore was interrupted, and continues if you repeat it: {message}"),
            ),
        };
        Self::new(status)
    }
}

/// A resource that the API server serves.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub(super) api_version: String,
    pub(super) plural: String,
    pub(super) is_namespaced: bool,
    pub(super) has_status: bool,
}

impl Resource {
    /// Returns a cluster-scoped resource of the core group that has a status.
    pub(super) fn core(plural: &str) -> Self {
        Self {
            api_version: "v1".to_owned(),
            plural: plural.to_owned(),
            is_namespaced: false,
            has_status: true,
        }
    }

    fn collection(&self, namespace: &str) -> String {
        let root = group_version_path(&self.api_version);
        if self.is_namespaced {
            format!("{root}/namespaces/{}/{}", escape(namespace), escape(&self.plural))
        } else {
            format!("{root}/{}", escape(&self.plural))
        }
    }

    /// Returns the path of an object. `namespace` is ignored if the resource is cluster-scoped.
    pub(super) fn path(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), escape(name))
    }
}

/// An `APIResourceList`.
#[derive(Deserialize)]
struct Discovery {
    #[serde(default)]
    resources: Vec<DiscoveredResource>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DiscoveredResource {
    name: String,
    kind: String,
    namespaced: bool,
}

impl Discovery {
    fn find(&self, api_version: &str, kind: &str) -> Option<Resource> {
        let mut resources = self.resources.iter().filter(|resource| !resource.name.contains('/'));
        let found = resources.find(|resource| resource.kind == kind)?;
        let status = format!("{}/status", found.name);
        Some(Resource {
            api_version: api_version.to_owned(),
            plural: found.name.clone(),
            is_namespaced: found.namespaced,
            has_status: self.resources.iter().any(|resource| resource.name == status),
        })
    }
}

/// An action for which the caller may have the permission. An empty namespace or name stands for all.
pub(super) struct Action<'a> {
    pub(super) verb: &'a str,
    pub(super) api_version: &'a str,
    pub(super) resource: &'a str,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
}

/// A request, with the path below the root of the API server.
struct Call {
    method: Method,
    path: String,
    accept: Format,
    content_type: &'static str,
    body: Bytes,
}

impl Call {
    fn json(method: Method, path: String, body: Bytes) -> Self {
        Self {
            method,
            path,
            accept: Format::Json,
            content_type: Format::Json.media_type(),
            body,
        }
    }
}

/// The API server of a tenant cluster, as the caller sees it.
pub(super) struct Cluster {
    state: Arc<GatewayState>,
    service: MethodRouter,
    /// Path at which the gateway serves the tenant cluster.
    prefix: String,
    /// The headers that identify the caller.
    headers: HeaderMap,
    source: IpAddr,
    /// Results of discovery, by API version and kind. The objects of the past bound their number.
    resources: Mutex<BTreeMap<(String, String), Option<Resource>>>,
}

impl Cluster {
    /// Creates a client for the tenant cluster `name` in `project`, for the sender of a request with `headers`.
    pub(super) fn new(
        state: &Arc<GatewayState>,
        project: &str,
        name: &str,
        headers: &HeaderMap,
        source: IpAddr,
    ) -> Self {
        let mut identifying = HeaderMap::new();
        for (header, value) in headers {
            if *header == AUTHORIZATION || *header == USER_AGENT || header.as_str().starts_with("impersonate-") {
                identifying.append(header.clone(), value.clone());
            }
        }

        let resolver = Resolver::Parsed(Route::instance);
        Self {
            state: Arc::clone(state),
            service: with_middleware(state, Access::Tenant, resolver, any(proxy::serve)),
            prefix: format!(
                "/kubernetes/project/{}/virtualcluster/{}",
                escape(project),
                escape(name)
            ),
            headers: identifying,
            source,
            resources: Mutex::default(),
        }
    }

    /// Returns the resource of a kind, or `None` if the API server does not serve it in `api_version`.
    pub(super) async fn discover(&self, api_version: &str, kind: &str) -> Result<Option<Resource>, Failure> {
        let key = (api_version.to_owned(), kind.to_owned());
        let known = self.resources.lock().get(&key).cloned();
        if let Some(resource) = known {
            return Ok(resource);
        }

        let discovery: Option<Discovery> = self.get_json(group_version_path(api_version)).await?;
        let resource = discovery.and_then(|discovery| discovery.find(api_version, kind));
        self.resources.lock().insert(key, resource.clone());
        Ok(resource)
    }

    /// Returns true if the caller has the permission for `action`.
    pub(super) async fn allows(&self, action: Action<'_>) -> Result<bool, Failure> {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": { "resourceAttributes": {
                "verb": action.verb,
                "group": group_of(action.api_version),
                "resource": action.resource,
                "namespace": action.namespace,
                "name": action.name,
            } },
        });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews".to_owned();
        let call = Call::json(Method::POST, path, review.to_string().into());

        let review: Value = parse(&self.send(call).await?)?;
        Ok(review["status"]["allowed"] == true)
    }

    /// Returns the object at `path` in `format`, or `None` if it does not exist.
    pub(super) async fn get(&self, path: String, format: Format) -> Result<Option<Object>, Failure> {
        let Some(body) = self.get_bytes(path, format).await? else {
            return Ok(None);
        };
        Object::decode(&body).map(Some).ok_or_else(Failure::malformed)
    }

    /// Returns the JSON document at `path`, or `None` if it does not exist.
    pub(super) async fn get_json<T: DeserializeOwned>(&self, path: String) -> Result<Option<T>, Failure> {
        match self.get_bytes(path, Format::Json).await? {
            Some(body) => parse(&body).map(Some),
            None => Ok(None),
        }
    }

    async fn get_bytes(&self, path: String, accept: Format) -> Result<Option<Bytes>, Failure> {
        let call = Call {
            accept,
            ..Call::json(Method::GET, path, Bytes::new())
        };
        match self.send(call).await {
            Err(failure) if failure.is(StatusCode::NOT_FOUND) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Creates `object`, or replaces it if it has a resource version.
    pub(super) async fn write(&self, resource: &Resource, object: &Object) -> Result<(), Failure> {
        let metadata = &object.metadata;
        let (method, path) = if metadata.resource_version.is_empty() {
            (Method::POST, resource.collection(&metadata.namespace))
        } else {
            (Method::PUT, resource.path(&metadata.namespace, &metadata.name))
        };

        let path = format!("{path}?fieldManager=hanse-restore");
        let call = Call {
            content_type: object.format.media_type(),
            ..Call::json(method, path, object.encode().ok_or_else(Failure::malformed)?)
        };
        self.send(call).await.map(drop)
    }

    /// Applies a JSON merge patch to the object at `path`.
    pub(super) async fn patch(&self, path: String, patch: &Value) -> Result<(), Failure> {
        let call = Call {
            content_type: "application/merge-patch+json",
            ..Call::json(Method::PATCH, path, patch.to_string().into())
        };
        self.send(call).await.map(drop)
    }

    /// Sends a request, and returns the body of a successful response.
    async fn send(&self, call: Call) -> Result<Bytes, Failure> {
        let deps = &self.state.deps;
        let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
        let (code, body) = loop {
            let (code, body) = Box::pin(self.send_once(&call)).await?;
            if code != StatusCode::TOO_MANY_REQUESTS || backoff.attempts() >= MAX_RETRIES {
                break (code, body);
            }
            let delay = backoff.next(deps.rng.as_ref());
            deps.clock.sleep(delay).await;
        };
        if code.is_success() {
            return Ok(body);
        }

        let message = error_message(code, &body);
        match code.as_u16() {
            401 | 429 | 502..=504 => Err(Failure::Unavailable(message)),
            _ => Err(Failure::Object { code, message }),
        }
    }

    async fn send_once(&self, call: &Call) -> Result<(StatusCode, Bytes), Failure> {
        let request = self.request(call).map_err(|_| Failure::malformed())?;
        let Ok(response) = self.service.clone().oneshot(request).await;

        let (head, content) = response.into_parts();
        let content = body::read(&head.headers, request_body(content), MAX_RESPONSE_BYTES).await;
        let content = content.map_err(|_| {
            Failure::Unavailable("a response of the tenant cluster was incomplete or too large".to_owned())
        })?;
        Ok((head.status, content))
    }

    fn request(&self, call: &Call) -> Result<axum::extract::Request, http::Error> {
        let mut builder = Request::builder()
            .method(call.method.clone())
            .uri(format!("{}{}", self.prefix, call.path))
            .extension(ClientAddress(self.source))
            .header(ACCEPT, call.accept.media_type())
            .header(CONTENT_TYPE, call.content_type);
        for (name, value) in &self.headers {
            builder = builder.header(name, value);
        }
        builder.body(axum::body::Body::from(call.body.clone()))
    }
}

fn escape(segment: &str) -> String {
    utf8_percent_encode(segment, ESCAPED).to_string()
}

fn group_version_path(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", escape(group), escape(version)),
        None => format!("/api/{}", escape(api_version)),
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|_| Failure::malformed())
}

/// Returns the message of the `Status` in an error response. The tenant cluster chooses it, so it is bounded.
fn error_message(code: StatusCode, body: &[u8]) -> String {
    let message = match body.strip_prefix(MAGIC) {
        Some(envelope) => {
            let status = RawMessage::parse(envelope).and_then(|envelope| envelope.child(ENVELOPE_OBJECT));
            status.map(|status| text(&status, STATUS_MESSAGE))
        }
        None => {
            let status: Value = serde_json::from_slice(body).unwrap_or_default();
            status["message"].as_str().map(str::to_owned)
        }
    };

    let message = message.unwrap_or_else(|| format!("the tenant cluster has responded with {code}"));
    let bounded: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
    bounded.replace(char::is_control, " ")
}
