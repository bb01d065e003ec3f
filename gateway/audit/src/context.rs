//! The gateway's side of the audit log: records who did what, and from where.
//!
//! - [`event`] builds `audit.k8s.io/v1` events that contain no secrets.
//! - [`AuditWriter`] adds the event of a change to the transaction that makes the change. It is attached to the
//!   request's registry, so handlers cannot forget to audit a write.
//! - [`recorder`] records requests that change nothing: denials, failed logins, sessions and sensitive reads.
//! - [`retention`] removes the oldest events by count and age.
//! - [`policy`] holds the rules that raise or lower the default level of detail.
//! - [`sinks`] export the log to files, syslog and webhooks.
//! - [`settings`] is the configuration.
//!
//! The store chains the events (`hanse_api::audit`). See docs/design/0014-audit-log.md for the design.

pub(crate) mod event;
mod folded;
pub(crate) mod policy;
pub(crate) mod recorder;
pub(crate) mod retention;
pub(crate) mod settings;
pub(crate) mod sinks;
#[cfg(test)]
pub(crate) mod testing;

use crate::authn::Identity;
use crate::kinds::native::LEASES;
use crate::proxy::path::{self, RequestInfo};
use crate::query::Query;
use crate::router::{Route, route};
use event::{EventDetails, ObjectReference, RecordedBody};
use hanse_api::access::Principal;
use hanse_api::kinds::{
    ACCESS_KEYS, EVENTS, HANSE_GROUP, KindName, LOFT_GROUP, LOGIN_GRANTS, LOGIN_SESSIONS, OIDC_GRANTS, PASSWORDS,
    REVOKED_KEYS, SPENT_LOGINS, STORAGE_GROUP,
};
use hanse_api::status::Status;
use hanse_api::{ObjectMeta, Timestamp};
use hanse_runtime::clock::SharedClock;
use hanse_state::objects::{AuditAuthor, ObjectKey, Op};
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL, USER_AGENT};
use http::{Method, Request, Uri};
use policy::{AuditLevel, AuditPolicy, AuditStage, AuditTarget, RequestAttributes, RuleMatch};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Resources whose changes are not audited. Most are internal bookkeeping that no user requested.
const UNAUDITED_RESOURCES: [&str; 6] = [
    // Events and leases change constantly and grant no permissions.
    EVENTS.plural,
    LEASES.plural,
    LOGIN_GRANTS.plural,
    REVOKED_KEYS.plural,
    SPENT_LOGINS.plural,
    "projectguards",
];

/// Kinds that a login creates and a logout changes. Their owner is the user who logged in or out.
const LOGIN_KINDS: [KindName; 3] = [ACCESS_KEYS, OIDC_GRANTS, LOGIN_SESSIONS];

/// Audit state of one request. It is created for every request, so it holds cheap handles instead of copies.
#[derive(Debug)]
pub(crate) struct AuditContext {
    pub(crate) id: String,
    pub(crate) received: Timestamp,
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) user_agent: Option<HeaderValue>,
    pub(crate) source: IpAddr,
    /// True if the request carried any credentials.
    has_credentials: bool,
    user_info: OnceLock<UserInfo>,
    /// Request body, if a rule asks for it.
    request_body: OnceLock<RecordedBody>,
    /// True once events were created for a transaction.
    has_change_events: AtomicBool,
    /// Number of failed logins that this request represents.
    failed_logins: AtomicU64,
    /// User who logged in or out, if that is known only from the changed objects.
    login_user: OnceLock<String>,
    /// Status returned to the caller, if the request failed.
    error_status: OnceLock<Value>,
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
    pub(crate) fn new<B>(id: String, request: &Request<B>, source: IpAddr, received: Timestamp) -> Self {
        let headers = request.headers();
        Self {
            id,
            received,
            method: request.method().clone(),
            uri: request.uri().clone(),
            user_agent: headers.get(USER_AGENT).cloned(),
            source,
            has_credentials: headers.contains_key(AUTHORIZATION) || headers.contains_key(SEC_WEBSOCKET_PROTOCOL),
            user_info: OnceLock::new(),
            request_body: OnceLock::new(),
            has_change_events: AtomicBool::new(false),
            failed_logins: AtomicU64::new(0),
            login_user: OnceLock::new(),
            error_status: OnceLock::new(),
        }
    }

    /// Records the authenticated identity and the principal that the request runs as.
    pub(crate) fn set_user(&self, identity: &Identity, principal: &Principal) {
        self.user_info.get_or_init(|| UserInfo {
            user: identity.principal.clone(),
            key: identity.key.clone(),
            impersonated: (*principal != identity.principal).then(|| principal.clone()),
        });
    }

    /// Records the error status returned to the caller.
    pub(crate) fn set_error_status(&self, status: &Status) {
        self.error_status.get_or_init(|| event::response_status(status));
    }

    /// Records that this request represents `count` failed logins.
    pub(crate) fn set_failed_logins(&self, count: u64) {
        self.failed_logins.store(count, Ordering::Relaxed);
    }

    pub(crate) fn user_info(&self) -> Option<&UserInfo> {
        self.user_info.get()
    }

    /// Parses the request's target API, verb and resource.
    fn parse_request(&self) -> ParsedRequest {
        let route = route(self.uri.path());
        let login = match &route {
            Route::Login(login_route) => Some(login_route.verb().to_owned()),
            _ => None,
        };
        let (target, rest) = match route {
            Route::Management { rest } => ("management".to_owned(), Some(rest)),
            Route::Tenant { project, name, rest } => (format!("tenant/{project}/{name}"), Some(rest)),
            Route::Cluster { name, rest } => (format!("cluster/{name}"), Some(rest)),
            Route::Login(_) => ("login".to_owned(), None),
            _ => ("server".to_owned(), None),
        };
        let query = Query::parse(self.uri.query().unwrap_or_default()).unwrap_or_default();
        let info = rest.and_then(|rest| path::parse(&rest, &self.method, &query).ok());
        let verb = match (&info, login) {
            (Some(info), _) => info.verb.clone(),
            (None, Some(login)) => login,
            (None, None) => self.method.as_str().to_ascii_lowercase(),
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
            Some((_, cluster)) => (Some(AuditTarget::Cluster), cluster),
            None => (
                Some(AuditTarget::Management).filter(|_| parsed.target == "management"),
                "",
            ),
        };
        policy.match_request(&RequestAttributes {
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
    pub(crate) fn body_limit(&self, policy: &AuditPolicy) -> Option<usize> {
        let includes_body = |rule_match: RuleMatch<'_>| rule_match.level >= AuditLevel::Request;
        let is_read = matches!(self.method, Method::GET | Method::HEAD);
        (!is_read
            && self
                .match_rule(policy, &self.parse_request())
                .is_some_and(includes_body))
        .then_some(policy.max_body)
    }

    /// Records the request body, or the reason why it is omitted.
    pub(crate) fn set_request_body(&self, body: RecordedBody, max_bytes: usize) {
        self.request_body
            .get_or_init(|| body.and_then(|object| event::check_body(object, max_bytes)));
    }

    /// Returns the event to write before an allowed request runs, or `None` if a rule omits it.
    pub(crate) fn request_received_event(&self, policy: &AuditPolicy, now: Timestamp) -> Option<String> {
        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed);
        if rule_match.is_some_and(|rule_match| !rule_match.records_stage(AuditStage::RequestReceived)) {
            return None;
        }
        let details = EventDetails {
            target: &parsed.target,
            verb: &parsed.verb,
            reference: parsed.info.as_ref().and_then(ObjectReference::from_request),
            stage: AuditStage::RequestReceived,
            level: AuditLevel::Metadata,
            code: None,
            denial_reason: None,
            user: None,
        };
        Some(event::build_text(self, &details, now))
    }

    /// Returns the event for a restore of the tenant `object`: before it starts, or after it has ended with `code`.
    pub(crate) fn restore_event(&self, target: &str, object: &ObjectKey, code: Option<u16>, now: Timestamp) -> String {
        let details = EventDetails {
            target,
            verb: "restore",
            reference: Some(ObjectReference::from_object_key(object, None)),
            stage: code.map_or(AuditStage::RequestReceived, |_| AuditStage::ResponseComplete),
            level: AuditLevel::Metadata,
            code,
            denial_reason: None,
            user: None,
        };
        event::build_text(self, &details, now)
    }

    /// Returns the event for a completed request, if a rule asks for one and no change has already recorded it.
    pub(crate) fn response_event(&self, policy: &AuditPolicy, code: u16, now: Timestamp) -> Option<String> {
        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed)?;
        let long_running = parsed.info.as_ref().is_some_and(RequestInfo::long_running) || code == 101;
        let stage = if long_running {
            AuditStage::ResponseStarted
        } else {
            AuditStage::ResponseComplete
        };
        let changed = self.has_change_events.load(Ordering::Relaxed) && code < 300;
        if changed || !rule_match.records_stage(stage) {
            return None;
        }
        let details = EventDetails {
            target: &parsed.target,
            verb: &parsed.verb,
            reference: self.reference(&parsed),
            stage,
            // A response object is available only for changes and for failures, where it is the error status.
            level: match self.error_status.get() {
                Some(_) => rule_match.level,
                None => rule_match.level.min(AuditLevel::Request),
            },
            code: Some(code),
            denial_reason: None,
            user: None,
        };
        let mut event = event::build(self, &details, now);
        if let Some(error_status) = self.error_status.get() {
            event["responseStatus"] = error_status.clone();
            if rule_match.level == AuditLevel::RequestResponse {
                event::attach_body(&mut event, event::RESPONSE_FIELD, Ok(error_status.clone()));
            }
        }
        if let Some(sent) = self.request_body.get() {
            event::attach_body(&mut event, event::REQUEST_FIELD, sent.clone());
        }
        Some(event::serialize_bounded(event))
    }

    /// Returns the object that the request refers to. The URL of a create request has no name, so it is taken from the
    /// request body or the error status.
    fn reference(&self, parsed: &ParsedRequest) -> Option<ObjectReference> {
        let mut reference = parsed.info.as_ref().and_then(ObjectReference::from_request)?;
        if parsed.verb == "create" && reference.name.is_empty() {
            let sent = self.request_body.get().and_then(|sent| sent.as_ref().ok());
            let body_name = sent.and_then(|sent| sent["metadata"]["name"].as_str());
            let error_status = || {
                self.error_status
                    .get()
                    .and_then(|error_status| error_status["details"]["name"].as_str())
            };
            body_name
                .or_else(error_status)
                .unwrap_or_default()
                .clone_into(&mut reference.name);
        }
        Some(reference)
    }

    /// Returns the event and aggregation key for a denied request, or `None` if a rule omits it.
    pub(crate) fn denial_event(
        &self,
        policy: &AuditPolicy,
        code: u16,
        reason: &str,
        now: Timestamp,
    ) -> Option<folded::Denial> {
        let login = matches!(route(self.uri.path()), Route::Login(_));
        // A request without credentials is only a prompt to log in, not a denial.
        if self.user_info().is_none() && !login && !self.has_credentials {
            return None;
        }
        let parsed = self.parse_request();
        let rule_match = self.match_rule(policy, &parsed);
        if rule_match.is_some_and(|rule_match| !rule_match.records_stage(AuditStage::ResponseComplete)) {
            return None;
        }
        let details = EventDetails {
            target: &parsed.target,
            verb: &parsed.verb,
            reference: parsed.info.as_ref().and_then(ObjectReference::from_request),
            stage: AuditStage::ResponseComplete,
            level: AuditLevel::Metadata,
            code: Some(code),
            denial_reason: Some(reason),
            user: None,
        };
        let user = self.user_info().map(|user_info| user_info.user.user.clone());
        let key = folded::DenialKey {
            // An unauthenticated client can request any number of paths, so they all share one key.
            target: if user.is_some() {
                self.uri.path().to_owned()
            } else {
                parsed.target.clone()
            },
            verb: if user.is_some() {
                parsed.verb.clone()
            } else {
                String::new()
            },
            user: user.unwrap_or_default(),
            source: self.source,
            code,
        };
        let event = event::build(self, &details, now);
        let count = self.failed_logins.load(Ordering::Relaxed).max(1);
        Some(folded::Denial { key, event, count })
    }
}

/// Target API, verb and resource of a request.
struct ParsedRequest {
    target: String,
    verb: String,
    info: Option<RequestInfo>,
}

/// Returns true if the request must be audited before it runs, because it opens a session, reads secrets or creates
/// credentials. This applies to the management API and to proxied cluster requests.
pub(crate) fn is_sensitive(info: &RequestInfo) -> bool {
    let is_read = matches!(info.verb.as_str(), "get" | "list" | "watch");
    info.is_resource
        && match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            ("", "pods", "exec" | "attach" | "portforward") | ("", "serviceaccounts", "token") => true,
            (LOFT_GROUP, "virtualclusterinstances", "accesskey" | "kubeconfig")
            | (LOFT_GROUP, "clusters", "accesskey")
            | (HANSE_GROUP, "scopedtokens", "") => true,
            ("", "secrets", _)
            | (LOFT_GROUP, "projectsecrets" | "sharedsecrets" | "ownedaccesskeys", _)
            | (STORAGE_GROUP, "sharedsecrets", _) => is_read,
            _ => false,
        }
}

/// Creates the audit events for the changes that a request makes.
pub(crate) struct AuditWriter {
    context: Arc<AuditContext>,
    clock: SharedClock,
    policy: AuditPolicy,
}

impl AuditWriter {
    pub(crate) fn new(context: Arc<AuditContext>, clock: SharedClock, policy: AuditPolicy) -> Arc<Self> {
        Arc::new(Self { context, clock, policy })
    }

    /// Adds the bodies that `level` includes to the event of a change: the request body if the request names this
    /// object, and the stored object.
    fn add_bodies(&self, event: &mut Value, level: AuditLevel, op: &Op, is_request_target: bool) {
        if level >= AuditLevel::Request
            && is_request_target
            && let Some(sent) = self.context.request_body.get()
        {
            event::attach_body(event, event::REQUEST_FIELD, sent.clone());
        }
        if level >= AuditLevel::RequestResponse
            && let Op::Create { value, .. } | Op::Update { value, .. } = op
        {
            let stored = serde_json::from_slice(value).map_err(|_| "not valid JSON".to_owned());
            let stored = stored.and_then(|object| event::check_body(object, self.policy.max_body));
            event::attach_body(event, event::RESPONSE_FIELD, stored);
        }
    }
}

/// The parts of a stored object that an event needs.
#[derive(Deserialize)]
struct StoredObject {
    #[serde(default)]
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

impl AuditAuthor for AuditWriter {
    fn events(&self, ops: &[Op]) -> Vec<String> {
        let now = self.clock.wall();
        let parsed = self.context.parse_request();
        let is_audited = |op: &&Op| op.is_write() && !UNAUDITED_RESOURCES.contains(&op.key().kind.plural);
        let login_user = ops.iter().find_map(|op| match op {
            Op::Create { key, value } | Op::Update { key, value, .. }
                if LOGIN_KINDS.contains(&key.kind) && self.context.user_info().is_none() =>
            {
                let key: StoredObject = serde_json::from_slice(value).ok()?;
                key.spec["user"]
                    .as_str()
                    .filter(|user| !user.is_empty())
                    .map(str::to_owned)
            }
            // A password that is set with a reset code is attributed to the password's user.
            Op::Create { key, .. } | Op::Update { key, .. }
                if key.kind == PASSWORDS && self.context.user_info().is_none() =>
            {
                Some(key.name.clone())
            }
            _ => None,
        });
        if let Some(login_user) = login_user {
            self.context.login_user.get_or_init(|| login_user);
        }
        let rule_level = self
            .context
            .match_rule(&self.policy, &parsed)
            .map(|rule_match| rule_match.level);
        let event = |op: &Op| {
            let object = match op {
                Op::Create { value, .. } | Op::Update { value, .. } => {
                    serde_json::from_slice::<StoredObject>(value).ok()
                }
                Op::Delete { .. } | Op::Require { .. } | Op::RequireNone { .. } => None,
            };
            let key = op.key();
            let mut reference =
                ObjectReference::from_object_key(key, object.map(|is_request_target| is_request_target.metadata.uid));
            let request_info = parsed.info.as_ref().filter(|info| info.resource == key.kind.plural);
            if let Some(info) = request_info {
                reference.subresource.clone_from(&info.subresource);
            }
            // A change always has an event, regardless of the rules. Otherwise the hash chain would not cover it.
            let level = match rule_level {
                Some(level) if !policy::is_hidden(&key.kind) => level.max(AuditLevel::Metadata),
                _ => AuditLevel::Metadata,
            };
            let details = EventDetails {
                target: &parsed.target,
                verb: &parsed.verb,
                reference: Some(reference),
                stage: AuditStage::ResponseComplete,
                level,
                code: Some(if matches!(op, Op::Create { .. }) { 201 } else { 200 }),
                denial_reason: None,
                user: self.context.login_user.get().map(String::as_str),
            };
            let mut event = event::build(&self.context, &details, now);
            let is_request_target = request_info.is_some_and(|info| info.name.is_empty() || info.name == key.name);
            if is_request_target && parsed.verb == "delete" && matches!(op, Op::Delete { .. }) {
                // The response to a delete request is a Status that names the deleted object.
                event["responseStatus"]["status"] = "Success".into();
                event["responseStatus"]["details"] =
                    json!({ "name": key.name, "group": key.kind.group, "kind": key.kind.plural });
            }
            self.add_bodies(&mut event, level, op, is_request_target);
            event::serialize_bounded(event)
        };
        let events: Vec<String> = ops.iter().filter(is_audited).map(event).collect();
        if !events.is_empty() {
            self.context.has_change_events.store(true, Ordering::Relaxed);
        }
        events
    }

    fn start_event(&self) -> Option<String> {
        self.context.request_received_event(&self.policy, self.clock.wall())
    }
}

/// Returns the status code and message if `status` is an authentication or authorization failure.
pub(crate) fn denial_reason(status: &Status) -> Option<(u16, &str)> {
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
            is_sensitive(&path::parse(path, &method.parse().unwrap(), &query).unwrap())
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
