//! The audit state of one request, and the events that describe it.

mod changes;
pub mod event;
mod proxy_event;
mod throttling;
pub mod writer;

use crate::policy::{AuditLevel, AuditPolicy, AuditStage, AuditTarget, RequestAttributes, RuleMatch};
use event::{Body, RecordedBody};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::audit_event::{AuditEvent, ResponseStatus};
use hanse_api::kinds::{HANSE_GROUP, LOFT_GROUP, STORAGE_GROUP};
use hanse_api::status::Status;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::{self, RequestInfo};
use hanse_apiserver::served_kinds::ServedKinds;
use hanse_state::objects::ObjectKey;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL, USER_AGENT};
use http::{HeaderName, Method, Request, Uri};
use serde_json::json;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Header that carries the audit ID. An API server adopts the ID and echoes it.
pub const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// The API or endpoint that a request is addressed to. `path` is the raw path below the root of that API.
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Destination {
    /// The management API.
    Management { path: String },
    /// The API of the tenant cluster `name` in `project`.
    Tenant {
        project: String,
        name: String,
        path: String,
    },
    /// The API of the connected cluster `name`.
    Cluster { name: String, path: String },
    /// The namespace of a space. `path` is below the root of its API server.
    Space {
        project: String,
        name: String,
        path: String,
    },
    /// A login endpoint. `verb` is `login` or `logout`.
    Login { verb: &'static str },
    /// Any other endpoint of the server.
    Server,
}

/// Audit state of one request. It is created for every request, so it holds cheap handles instead of copies.
#[derive(Debug)]
pub struct AuditContext {
    /// The `Audit-Id` of the request.
    pub id: String,
    destination: Destination,
    /// The kinds of the management API, which tell what is secret.
    served_kinds: &'static ServedKinds,
    pub(crate) received: Timestamp,
    /// The HTTP method.
    pub method: Method,
    pub(crate) uri: Uri,
    pub(crate) user_agent: Option<HeaderValue>,
    /// IP address of the client.
    pub source: IpAddr,
    /// True if the request carried any credentials.
    has_credentials: AtomicBool,
    user_info: OnceLock<UserInfo>,
    /// Request body, if a rule asks for it.
    request_body: OnceLock<RecordedBody>,
    /// True once events were created for a transaction.
    has_change_events: AtomicBool,
    /// True if [`crate::proxied`] records the response.
    has_proxy_event: AtomicBool,
    /// Number of failed logins that this request represents.
    failed_logins: AtomicU64,
    /// User who logged in or out, if that is known only from the changed objects.
    login_user: OnceLock<String>,
    /// Status returned to the caller, if the request failed.
    error_status: OnceLock<ResponseStatus>,
    /// Budget that pays for the events, unless the caller has no limit.
    payer: OnceLock<throttling::Payer>,
    /// Store group whose regional registry serves the request and stores its events, if one does.
    pub group: OnceLock<u32>,
}

/// An authenticated caller.
#[derive(Debug)]
pub(crate) struct UserInfo {
    pub(crate) user: Principal,
    /// ID of the caller's access key.
    pub(crate) key: String,
    /// Impersonated user, if any.
    pub(crate) impersonated: Option<Principal>,
}

impl AuditContext {
    /// Creates the state for a request from the address `source`.
    pub fn new<B>(
        id: String,
        request: &Request<B>,
        destination: Destination,
        served_kinds: &'static ServedKinds,
        source: IpAddr,
        received: Timestamp,
    ) -> Self {
        let headers = request.headers();
        let has_token = headers.contains_key(AUTHORIZATION) || headers.contains_key(SEC_WEBSOCKET_PROTOCOL);
        Self {
            id,
            destination,
            served_kinds,
            received,
            method: request.method().clone(),
            uri: request.uri().clone(),
            user_agent: headers.get(USER_AGENT).cloned(),
            source,
            has_credentials: AtomicBool::new(has_token),
            user_info: OnceLock::new(),
            request_body: OnceLock::new(),
            has_change_events: AtomicBool::new(false),
            has_proxy_event: AtomicBool::new(false),
            failed_logins: AtomicU64::new(0),
            login_user: OnceLock::new(),
            error_status: OnceLock::new(),
            payer: OnceLock::new(),
            group: OnceLock::new(),
        }
    }

    /// Records the authenticated user, the ID of its access key, and the principal that the request runs as.
    pub fn set_user(&self, user: &Principal, key: &str, effective: &Principal) {
        self.user_info.get_or_init(|| UserInfo {
            user: user.clone(),
            key: key.to_owned(),
            impersonated: (effective != user).then(|| effective.clone()),
        });
    }

    /// Records that the request has a client certificate, which its headers do not show.
    pub fn set_has_certificate(&self) {
        self.has_credentials.store(true, Ordering::Relaxed);
    }

    /// Records the error status returned to the caller.
    pub fn set_error_status(&self, status: &Status) {
        self.error_status.get_or_init(|| event::response_status(status));
    }

    /// Records that this request represents `count` failed logins.
    pub fn set_failed_logins(&self, count: u64) {
        self.failed_logins.store(count, Ordering::Relaxed);
    }

    /// Returns the project and the name of the tenant cluster that the request is addressed to, if any.
    pub fn tenant(&self) -> Option<(&str, &str)> {
        match &self.destination {
            Destination::Tenant { project, name, .. } => Some((project.as_str(), name.as_str())),
            _ => None,
        }
    }

    /// Returns the name of the authenticated user, once that is known.
    pub fn user_name(&self) -> Option<&str> {
        Some(self.user_info()?.user.user.as_str())
    }

    /// Returns the `User-Agent`, or an empty text if it is missing or not ASCII.
    pub fn user_agent_text(&self) -> &str {
        let text = self.user_agent.as_ref().and_then(|value| value.to_str().ok());
        text.unwrap_or_default()
    }

    pub(crate) fn user_info(&self) -> Option<&UserInfo> {
        self.user_info.get()
    }

    /// Parses the request's target API, verb and resource.
    fn parse_request(&self) -> ParsedRequest {
        let (target, path) = match &self.destination {
            Destination::Management { path } => ("management".to_owned(), Some(path)),
            Destination::Tenant { project, name, path } => (format!("tenant/{project}/{name}"), Some(path)),
            Destination::Space { project, name, path } => (format!("space/{project}/{name}"), Some(path)),
            Destination::Cluster { name, path } => (format!("cluster/{name}"), Some(path)),
            Destination::Login { .. } => ("login".to_owned(), None),
            Destination::Server => ("server".to_owned(), None),
        };
        let query = Query::parse(self.uri.query().unwrap_or_default()).unwrap_or_default();
        let info = path.and_then(|path| request_info::parse(path, &self.method, &query).ok());
        let verb = match (&info, &self.destination) {
            (Some(info), _) => info.verb.clone(),
            (None, Destination::Login { verb }) => (*verb).to_owned(),
            (None, _) => self.method.as_str().to_ascii_lowercase(),
        };
        ParsedRequest { target, verb, info }
    }

    /// Returns the result of the first matching audit rule, if any.
    fn match_rule<'p>(&self, policy: &'p AuditPolicy, parsed: &ParsedRequest) -> Option<RuleMatch<'p>> {
        if policy.is_empty() {
            return None;
        }

        let (user, groups) = match self.user_info() {
            Some(user_info) => (user_info.user.user.as_str(), user_info.user.groups.as_slice()),
            None => ("system:anonymous", [].as_slice()),
        };
        let (target, cluster) = match parsed.target.split_once('/') {
            Some(("tenant", _)) => (Some(AuditTarget::ProjectVCluster), ""),
            Some(("space", _)) => (Some(AuditTarget::ProjectSpace), ""),
            Some((_, cluster)) => (Some(AuditTarget::Cluster), cluster),
            None if parsed.target == "management" => (Some(AuditTarget::Management), ""),
            None => (None, ""),
        };

        policy.match_request(&RequestAttributes {
            served_kinds: self.served_kinds,
            user,
            groups,
            verb: &parsed.verb,
            target,
            cluster,
            info: parsed.info.as_ref(),
            path: parsed.info.as_ref().map_or(self.uri.path(), |info| info.path.as_str()),
        })
    }

    /// Returns the maximum number of request body bytes to record, or `None` if the body is not audited.
    pub fn body_limit(&self, policy: &AuditPolicy) -> Option<usize> {
        let includes_body = |rule_match: RuleMatch<'_>| rule_match.level >= AuditLevel::Request;
        let is_read = matches!(self.method, Method::GET | Method::HEAD);
        (!is_read
            && self
                .match_rule(policy, &self.parse_request())
                .is_some_and(includes_body))
        .then_some(policy.max_body)
    }

    /// Records the request body, or the reason why it is omitted.
    pub fn set_request_body(&self, body: RecordedBody, max_bytes: usize) {
        self.request_body
            .get_or_init(|| body.and_then(|object| event::check_body(object, max_bytes)));
    }

    /// Returns the event to write before an allowed request runs, or `None` if a rule omits it.
    pub fn request_received_event(&self, policy: &AuditPolicy, now: Timestamp) -> Option<String> {
        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed);
        if rule_match.is_some_and(|rule_match| !rule_match.records_stage(AuditStage::RequestReceived)) {
            return None;
        }
        self.spend();
        Some(event::serialize_bounded(event::build(self, &parsed, now)))
    }

    /// Returns the event for a restore of the tenant `object`: before its upload, or after that ended with `code`.
    pub fn restore_event(&self, target: &str, object: &ObjectKey, code: Option<u16>, now: Timestamp) -> String {
        let request = ParsedRequest {
            target: target.to_owned(),
            verb: "restore".to_owned(),
            info: None,
        };
        let mut event = event::build(self, &request, now);
        event.object_ref = Some(event::stored_object(object));
        if let Some(code) = code {
            event = event.completed(code);
        }
        event::serialize_bounded(event)
    }

    /// Returns the event for a long request that changes no stored object, with `details` as annotations: before it
    /// runs, or after it has ended with `code`. No rule omits it, and none records the response again.
    pub fn detailed_event(&self, details: &[(&str, String)], code: Option<u16>, now: Timestamp) -> String {
        let mut event = event::build(self, &self.parse_request(), now);
        for (key, value) in details {
            event.annotate(key, event::bounded(value));
        }
        if let Some(code) = code {
            event = event.completed(code);
            self.set_has_proxy_event();
        }

        self.spend();
        event::serialize_bounded(event)
    }

    /// Returns the event for a completed request, if a rule asks for one and no change has already recorded it.
    pub fn response_event(&self, policy: &AuditPolicy, code: u16, now: Timestamp) -> Option<String> {
        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed)?;

        let long_running = parsed.info.as_ref().is_some_and(RequestInfo::long_running) || code == 101;
        let stage = if long_running {
            AuditStage::ResponseStarted
        } else {
            AuditStage::ResponseComplete
        };

        let changed = self.has_change_events.load(Ordering::Relaxed) && code < 300;
        let is_recorded = changed || self.has_proxy_event.load(Ordering::Relaxed);
        if is_recorded || self.omits_response(code) || !rule_match.records_stage(stage) {
            return None;
        }

        let mut event = event::build(self, &parsed, now).completed(code);
        // A response object is available only for changes and for failures, where it is the error status.
        event.stage = stage;
        event.level = rule_match.level.min(AuditLevel::Request);
        if let Some(object) = &mut event.object_ref
            && parsed.verb == "create"
            && object.name.is_empty()
        {
            object.name = event::bounded(self.created_name().unwrap_or_default());
        }

        if let Some(error_status) = self.error_status.get() {
            event.level = rule_match.level;
            event.response_status = Some(error_status.clone());
            if rule_match.level == AuditLevel::RequestResponse {
                Body::Response.set(&mut event, Ok(json!(error_status)));
            }
        }
        if let Some(sent) = self.request_body.get() {
            Body::Request.set(&mut event, sent.clone());
        }

        self.spend();
        Some(event::serialize_bounded(event))
    }

    /// Returns the name in the body or in the error of a create request, whose URL has none.
    fn created_name(&self) -> Option<&str> {
        let sent = self.request_body.get().and_then(|sent| sent.as_ref().ok());
        sent.and_then(|sent| sent["metadata"]["name"].as_str())
            .or_else(|| Some(self.error_status.get()?.details.as_ref()?.name.as_str()))
    }

    /// Returns the event and aggregation key for a denied request, or `None` if a rule omits it.
    pub fn denial_event(&self, policy: &AuditPolicy, code: u16, reason: &str, now: Timestamp) -> Option<Denial> {
        let login = matches!(self.destination, Destination::Login { .. });
        // A request without credentials is only a prompt to log in, not a denial.
        if self.user_info().is_none() && !login && !self.has_credentials.load(Ordering::Relaxed) {
            return None;
        }

        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed);
        if rule_match.is_some_and(|rule_match| !rule_match.records_stage(AuditStage::ResponseComplete)) {
            return None;
        }

        let key = match self.user_info() {
            Some(user_info) => DenialKey {
                target: self.uri.path().to_owned(),
                verb: parsed.verb.clone(),
                user: user_info.user.user.clone(),
                source: self.source,
                code,
            },
            // An unauthenticated client can request any number of paths, so they all share one key.
            None => DenialKey {
                target: parsed.target.clone(),
                verb: String::new(),
                user: String::new(),
                source: self.source,
                code,
            },
        };

        let event = event::denied(event::build(self, &parsed, now), code, reason);
        let count = self.failed_logins.load(Ordering::Relaxed).max(1);
        Some(self.pay_for_denial(Denial { key, event, count }))
    }
}

/// Key by which identical denials are aggregated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DenialKey {
    pub(crate) user: String,
    pub(crate) source: IpAddr,
    pub(crate) verb: String,
    pub(crate) target: String,
    pub(crate) code: u16,
}

/// A denied request.
pub struct Denial {
    pub(crate) key: DenialKey,
    pub(crate) event: AuditEvent,
    /// Number of denials that this represents.
    pub(crate) count: u64,
}

/// Target API, verb and resource of a request.
struct ParsedRequest {
    target: String,
    verb: String,
    info: Option<RequestInfo>,
}

/// Returns true if the request must be audited before it runs, because it opens a session, reads secrets or creates
/// credentials. This applies to the management API and to proxied cluster requests.
pub fn is_sensitive(info: &RequestInfo) -> bool {
    let is_read = matches!(info.verb.as_str(), "get" | "list" | "watch");
    info.is_resource
        && match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            ("", "pods", "exec" | "attach" | "portforward") | ("", "serviceaccounts", "token") => true,
            (LOFT_GROUP, "virtualclusterinstances", "accesskey" | "kubeconfig" | "nodetoken")
            | (LOFT_GROUP, "clusters", "accesskey")
            | (HANSE_GROUP, "scopedtokens", "") => true,
            ("", "secrets", _)
            | (LOFT_GROUP, "projectsecrets" | "sharedsecrets" | "ownedaccesskeys", _)
            | (STORAGE_GROUP, "sharedsecrets", _) => is_read,
            _ => false,
        }
}

/// Returns the status code and message if `status` is an authentication or authorization failure.
pub fn denial_reason(status: &Status) -> Option<(u16, &str)> {
    matches!(status.code, 401 | 403).then_some((status.code, status.message.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_and_secrets_are_sensitive() {
        let sensitive = |method: &str, path: &str| {
            let (path, query) = path.split_once('?').unwrap_or((path, ""));
            let query = Query::parse(query).unwrap();
            is_sensitive(&request_info::parse(path, &method.parse().unwrap(), &query).unwrap())
        };
        for (method, path) in [
            ("GET", "/api/v1/namespaces/a/pods/x/exec?command=sh"),
            ("POST", "/api/v1/namespaces/a/pods/x/attach"),
            ("GET", "/api/v1/namespaces/a/pods/x/portforward"),
            ("GET", "/api/v1/secrets"),
            ("GET", "/api/v1/namespaces/a/secrets/s"),
            ("GET", "/api/v1/namespaces/a/secrets?watch=1"),
            ("POST", "/api/v1/namespaces/a/serviceaccounts/s/token"),
            ("GET", "/apis/management.loft.sh/v1/namespaces/p-a/projectsecrets/s"),
            ("GET", "/apis/management.loft.sh/v1/sharedsecrets"),
            ("GET", "/apis/storage.loft.sh/v1/sharedsecrets"),
            ("GET", "/apis/management.loft.sh/v1/ownedaccesskeys"),
            ("GET", "/apis/management.loft.sh/v1/clusters/eu/accesskey"),
            (
                "GET",
                "/apis/management.loft.sh/v1/namespaces/p-a/virtualclusterinstances/v/accesskey",
            ),
            (
                "POST",
                "/apis/management.loft.sh/v1/namespaces/p-a/virtualclusterinstances/v/kubeconfig",
            ),
        ] {
            assert!(sensitive(method, path), "{method} {path}");
        }
        for (method, path) in [
            ("GET", "/api/v1/namespaces/a/pods/x/log"),
            ("POST", "/api/v1/namespaces/a/secrets"),
            ("PUT", "/apis/management.loft.sh/v1/namespaces/p-a/projectsecrets/s"),
            ("POST", "/apis/management.loft.sh/v1/ownedaccesskeys"),
            ("GET", "/apis/management.loft.sh/v1/clusters/eu/agentconfig"),
            ("GET", "/apis/x.io/v1/secrets"),
            ("GET", "/version"),
        ] {
            assert!(!sensitive(method, path), "{method} {path}");
        }
    }
}
