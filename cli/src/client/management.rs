//! Management API client: JSON requests to any path, with user-facing errors.

use super::http::{HttpClient, HttpRequest, HttpResponse};
use super::retry;
use ::http::Method;
use bytes::Bytes;
use hanse_api::kinds::{self, KindName};
use hanse_api::tenants::loss::Refusal;
use hanse_api::{Cause, Status, json};
use hanse_local::error::{Error, ErrorClass, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response of a review or a subresource.
#[derive(Deserialize)]
pub(crate) struct Reply<T> {
    pub(crate) status: T,
}

/// Client for the management API.
#[derive(Clone)]
pub(crate) struct ManagementClient {
    http: HttpClient,
}

/// Returns the URL path of a collection, or of one object if `name` is given.
pub(crate) fn path(kind: &KindName, namespace: Option<&str>, name: Option<&str>) -> String {
    let mut path = match kind.group {
        "" => format!("/kubernetes/management/api/{}", kind.version),
        group => format!("/kubernetes/management/apis/{group}/{}", kind.version),
    };

    if let Some(namespace) = namespace {
        path.push_str(&format!("/namespaces/{namespace}"));
    }
    path.push('/');
    path.push_str(kind.plural);

    if let Some(name) = name {
        path.push('/');
        path.push_str(name);
    }
    path
}

impl ManagementClient {
    /// Creates a client that sends its requests through `http`.
    pub(crate) const fn new(http: HttpClient) -> Self {
        Self { http }
    }

    /// Returns the underlying HTTP client.
    pub(crate) const fn http(&self) -> &HttpClient {
        &self.http
    }

    /// Gets `path` and deserializes the response.
    pub(crate) async fn fetch<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let reply = self.send(&HttpRequest::get(path)).await?;
        self.parse(&self.check_status(reply)?)
    }

    /// Posts `body` to `path` and deserializes the response.
    pub(crate) async fn call<T: DeserializeOwned>(&self, path: String, body: &impl Serialize) -> Result<T> {
        self.parse(&self.post(path, body).await?)
    }

    /// Posts `body` to `path`, for example to a subresource.
    pub(crate) async fn post(&self, path: String, body: &impl Serialize) -> Result<HttpResponse> {
        let body = serde_json::to_vec(body).map_err(|e| Error::failed(format!("cannot serialize the request: {e}")))?;
        let request = HttpRequest {
            method: Method::POST,
            path,
            body: Some(Bytes::from(body)),
        };
        let (outcome, _retried) = retry::send(&self.http, &request).await;
        let reply = outcome.map_err(|failure| {
            let error = self.http.to_user_error(&failure);
            if failure.stage.is_before_request() {
                error
            } else {
                error.with_hint("the request may or may not have been applied: check with `hanse list` before retrying")
            }
        })?;
        self.check_status(reply)
    }

    /// Replaces an object that was read earlier. Fails with a conflict if it has changed since.
    pub(crate) async fn put(&self, path: String, object: &impl Serialize) -> Result<HttpResponse> {
        let body =
            serde_json::to_vec(object).map_err(|e| Error::failed(format!("cannot serialize the request: {e}")))?;
        let request = HttpRequest {
            method: Method::PUT,
            path,
            body: Some(Bytes::from(body)),
        };
        let reply = self.send(&request).await?;
        self.check_status(reply)
    }

    /// Deletes the object, and returns the server's warnings. Returns `None` if it did not exist.
    pub(super) async fn delete(&self, path: String) -> Result<Option<Vec<String>>> {
        let request = HttpRequest {
            method: Method::DELETE,
            path,
            body: None,
        };
        let (outcome, retried) = retry::send(&self.http, &request).await;
        let reply = outcome.map_err(|failure| self.http.to_user_error(&failure))?;
        if reply.status.as_u16() == 404 {
            // An earlier attempt may have deleted the object and lost only the response.
            return Ok(retried.then(Vec::new));
        }
        self.check_status(reply).map(|reply| Some(reply.warnings))
    }

    /// Sends a request, and retries it when that is safe.
    pub(crate) async fn send(&self, request: &HttpRequest) -> Result<HttpResponse> {
        let (outcome, _retried) = retry::send(&self.http, request).await;
        outcome.map_err(|failure| self.http.to_user_error(&failure))
    }

    /// Returns the response if its status is a success, and the corresponding error otherwise.
    pub(crate) fn check_status(&self, reply: HttpResponse) -> Result<HttpResponse> {
        if reply.status.is_success() {
            Ok(reply)
        } else {
            Err(status_error(&self.http.base().to_string(), &reply))
        }
    }

    /// Deserializes the response body.
    pub(crate) fn parse<T: DeserializeOwned>(&self, reply: &HttpResponse) -> Result<T> {
        let document = json::parse(&reply.body).map_err(|e| self.decode_error(&e))?;
        json::decode(&document).map_err(|e| self.decode_error(&e))
    }

    /// Returns the error for a response that does not match its type.
    pub(crate) fn decode_error(&self, error: &dyn std::error::Error) -> Error {
        Error::failed(format!("cannot decode the response from {}: {error}", self.http.base()))
            .with_hint("compare the client and server versions with `hanse version`")
    }
}

/// Returns the message of the `Status` in an error response, or else its code and the beginning of its body.
fn error_message(reply: &HttpResponse) -> String {
    /// Maximum number of characters shown from a body that is not a `Status`.
    const MAX_EXCERPT_CHARS: usize = 200;

    let status: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    if let Some(message) = status["message"].as_str()
        && !message.is_empty()
    {
        return message.to_owned();
    }

    let code = reply.status.as_u16();
    let excerpt: String = String::from_utf8_lossy(&reply.body)
        .trim()
        .chars()
        .filter(|c| !c.is_control())
        .take(MAX_EXCERPT_CHARS)
        .collect();
    if excerpt.is_empty() {
        format!("HTTP {code}")
    } else {
        format!("HTTP {code}: {excerpt}")
    }
}

/// Converts an error response into a user-facing error, using the message of its `Status` if it has one.
pub(crate) fn status_error(server: &str, reply: &HttpResponse) -> Error {
    let message = error_message(reply);
    match reply.status.as_u16() {
        401 => Error::new(
            ErrorClass::Denied,
            format!("{server} rejected the access key: {message}"),
        )
        .with_hint("log in again with `hanse login URL`"),
        403 => {
            let error = Error::new(ErrorClass::Denied, format!("{server}: {message}"));
            // The message already names a remedy, or explains why no permission would allow this action.
            if message.contains("`hanse ") || (message.contains(" is forbidden: ") && !message.contains(" cannot ")) {
                error
            } else {
                error.with_hint("ask an administrator to grant you the permission")
            }
        }
        404 => Error::not_found(format!("{server}: {message}")),
        409 => Error::new(ErrorClass::Conflict, message),
        400 | 413 | 415 | 422 => {
            let status = serde_json::from_slice::<Status>(&reply.body).ok();
            let problems = status.as_ref().and_then(request_problems);
            let message = problems.unwrap_or_else(|| with_plain_kind(message));
            Error::usage(message).with_refusal(status.as_ref().and_then(Refusal::from_status))
        }
        429 => Error::new(ErrorClass::Unreachable, format!("{server}: {message}")),
        502..=504 => Error::new(
            ErrorClass::Unreachable,
            format!("{server} is temporarily unavailable: {message}"),
        )
        .with_hint("try again, or ask an administrator to check `hanse status`"),
        _ => Error::failed(format!("{server}: {message}")),
    }
}

/// Returns the problems of an invalid request to a subresource. Unlike the kind of an object, the kind of such a
/// request means nothing to the user of a command.
fn request_problems(status: &Status) -> Option<String> {
    let details = status.details.as_ref()?;
    let is_object = kinds::with(|_| true).iter().any(|known| known.kind == details.kind);
    if is_object || details.causes.is_empty() {
        return None;
    }

    let describe = |cause: &Cause| {
        let problem = cause.message.strip_prefix("Invalid value: ")?;
        let subject = if cause.field == "at" {
            "time"
        } else {
            cause.field.as_str()
        };
        Some(format!("invalid {subject}: {problem}"))
    };
    let problems: Option<Vec<String>> = details.causes.iter().map(describe).collect();
    Some(problems?.join("; "))
}

/// Replaces the API's name of a tenant cluster or space at the start of a validation error.
fn with_plain_kind(message: String) -> String {
    match message.split_once(".management.loft.sh ") {
        Some(("VirtualClusterInstance", rest)) => format!("tenant cluster {rest}"),
        Some(("SpaceInstance", rest)) => format!("space {rest}"),
        _ => message,
    }
}

/// Percent-encodes `text` for a query string. Only the unreserved characters of RFC 3986 are left as they are.
pub(crate) fn percent_encode(text: &str) -> String {
    const ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPES).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(code: u16, body: &str) -> HttpResponse {
        HttpResponse {
            warnings: Vec::new(),
            status: ::http::StatusCode::from_u16(code).unwrap(),
            body: Bytes::from(body.to_owned()),
        }
    }

    #[test]
    fn builds_resource_paths() {
        assert_eq!(
            path(&kinds::VIRTUAL_CLUSTER_INSTANCES, Some("p-default"), Some("demo")),
            "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/demo"
        );
        assert_eq!(
            path(&kinds::SERVERS, None, None),
            "/kubernetes/management/apis/hanse.dev/v1/servers"
        );
    }

    #[test]
    fn errors_keep_the_status_message() {
        let status = Status::not_found("management.loft.sh", "projects", "x");
        let body = serde_json::to_string(&status).unwrap();
        let error = status_error("https://a", &reply(404, &body));
        assert_eq!(error.kind(), ErrorClass::NotFound);
        assert!(
            error
                .to_string()
                .contains("projects.management.loft.sh \"x\" not found")
        );
        for (code, kind) in [
            (401, ErrorClass::Denied),
            (403, ErrorClass::Denied),
            (409, ErrorClass::Conflict),
            (422, ErrorClass::Usage),
            (500, ErrorClass::Failed),
            (503, ErrorClass::Unreachable),
        ] {
            assert_eq!(status_error("https://a", &reply(code, "")).kind(), kind, "{code}");
        }
        assert!(
            status_error("https://a", &reply(401, ""))
                .hint()
                .unwrap()
                .contains("hanse login")
        );
        assert_eq!(
            status_error("https://a", &reply(500, "<b>\u{1b}x")).to_string(),
            "https://a: HTTP 500: <b>x"
        );
    }

    #[test]
    fn denial_that_names_a_remedy_gets_no_other_hint() {
        let has_hint = |body: &str| status_error("https://a", &reply(403, body)).hint().is_some();
        assert!(has_hint("ann cannot list users"));
        assert!(!has_hint("use `hanse member invite`"));
    }

    #[test]
    fn invalid_tenant_cluster_is_named_as_in_commands() {
        let body = r#"{"message": "VirtualClusterInstance.management.loft.sh \"a\" is invalid: b"}"#;
        let error = status_error("https://a", &reply(422, body));
        assert_eq!(error.to_string(), "tenant cluster \"a\" is invalid: b");
    }

    #[test]
    fn invalid_request_is_described_without_its_kind() {
        for (kind, field, expected) in [
            ("RestoreRequest", "at", "invalid time: why"),
            ("NamespaceRestore", "namespace", "invalid namespace: why"),
            (
                "SpaceInstance",
                "spec",
                "space \"a\" is invalid: spec: Invalid value: why",
            ),
        ] {
            let causes = vec![Cause::invalid(field, "Invalid value: why")];
            let body = serde_json::to_string(&Status::invalid("management.loft.sh", kind, "a", causes)).unwrap();
            assert_eq!(status_error("https://a", &reply(422, &body)).to_string(), expected);
        }
    }

    #[test]
    fn continue_tokens_are_percent_encoded() {
        assert_eq!(percent_encode("a+/=&b"), "a%2B%2F%3D%26b");
    }
}
