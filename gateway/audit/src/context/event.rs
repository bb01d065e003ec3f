//! Builds `audit.k8s.io/v1` events: user, action, source and outcome, and bodies if a rule asks for them.
//!
//! Every value that a caller controls is truncated. Query values are redacted, except for parameters that are known to
//! contain no secrets.

use super::{AuditContext, UserInfo};
use crate::policy::{AuditLevel, AuditStage};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::status::Status;
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::mvcc::MAX_EVENT_BYTES;
use hanse_state::objects::ObjectKey;
use serde_json::{Map, Value, json};

/// Maximum length of a caller-controlled field.
const MAX_TEXT: usize = 512;
/// Maximum length of the request URI, including the query.
const MAX_URI: usize = 2048;
/// Maximum number of groups recorded per user.
const MAX_GROUPS: usize = 64;
/// Query parameters whose values are not redacted.
const UNREDACTED_PARAMS: &[&str] = &[
    "allowWatchBookmarks",
    "container",
    "dryRun",
    "extended",
    "fieldManager",
    "fieldSelector",
    "fieldValidation",
    "follow",
    "force",
    "gracePeriodSeconds",
    "labelSelector",
    "limit",
    "name",
    "orphanDependents",
    "ports",
    "pretty",
    "previous",
    "project",
    "propagationPolicy",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "sinceSeconds",
    "stderr",
    "stdin",
    "stdout",
    "tailLines",
    "timeout",
    "timeoutSeconds",
    "timestamps",
    "tty",
    "watch",
    "step",
    "generation",
];

/// Event fields that do not come from the request's [`AuditContext`].
pub(crate) struct EventDetails<'a> {
    /// Target API of the request.
    pub(crate) target: &'a str,
    pub(crate) verb: &'a str,
    pub(crate) reference: Option<ObjectReference>,
    pub(crate) stage: AuditStage,
    pub(crate) level: AuditLevel,
    pub(crate) code: Option<u16>,
    /// Reason for the denial, if the request was denied.
    pub(crate) denial_reason: Option<&'a str>,
    /// User name, if it is known only from the outcome, as for a login.
    pub(crate) user: Option<&'a str>,
}

/// The object that a request refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectReference {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

impl ObjectReference {
    pub(crate) fn from_request(info: &RequestInfo) -> Option<Self> {
        info.is_resource.then(|| Self {
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
            subresource: info.subresource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            uid: String::new(),
        })
    }

    pub(crate) fn from_object_key(key: &ObjectKey, uid: Option<String>) -> Self {
        Self {
            group: key.kind.group.to_owned(),
            version: key.kind.version.to_owned(),
            resource: key.kind.plural.to_owned(),
            subresource: String::new(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            uid: uid.unwrap_or_default(),
        }
    }

    fn to_json(&self) -> Value {
        let mut out = Map::new();
        for (field, text) in [
            ("apiGroup", &self.group),
            ("apiVersion", &self.version),
            ("resource", &self.resource),
            ("subresource", &self.subresource),
            ("namespace", &self.namespace),
            ("name", &self.name),
            ("uid", &self.uid),
        ] {
            if !text.is_empty() {
                out.insert(field.to_owned(), truncate(text, MAX_TEXT).into());
            }
        }
        out.into()
    }
}

/// Builds an event in its stored form: canonical JSON within the store's size limit.
pub(crate) fn build_text(context: &AuditContext, details: &EventDetails<'_>, now: Timestamp) -> String {
    serialize_bounded(build(context, details, now))
}

/// A request or response body, or the reason why it is omitted.
pub type RecordedBody = Result<Value, String>;

/// Event field for the request body.
pub(crate) const REQUEST_FIELD: &str = "requestObject";
/// Event field for the resulting object.
pub(crate) const RESPONSE_FIELD: &str = "responseObject";
/// Maximum nesting depth of a recorded body. JSON parsers accept 128 levels, and the body is nested in other objects.
const MAX_DEPTH: usize = 64;

/// Checks that a body can be recorded: it is small enough, and it survives a JSON round trip, so that its hash stays
/// valid.
pub(crate) fn check_body(object: Value, max_bytes: usize) -> RecordedBody {
    if depth(&object) > MAX_DEPTH {
        return Err(format!("nested deeper than {MAX_DEPTH} levels"));
    }
    let text = object.to_string();
    if text.len() > max_bytes {
        return Err(format!("more than {max_bytes} bytes"));
    }
    // Numbers with many digits change in a round trip.
    let reparsed = serde_json::from_str(&text).map(|reparsed: Value| reparsed.to_string());
    if reparsed.is_ok_and(|reparsed| reparsed == text) {
        Ok(object)
    } else {
        Err("contains numbers that cannot be stored exactly".to_owned())
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or_default(),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or_default(),
        _ => 0,
    }
}

/// Adds a body to an event, or an annotation with the reason why it is omitted.
pub(crate) fn attach_body(event: &mut Value, field: &str, object: RecordedBody) {
    match object {
        Ok(object) => event[field] = object,
        Err(reason) => event["annotations"][format!("hanse.dev/{field}-omitted")] = reason.into(),
    }
}

/// Serializes an event. If it is too large, the bodies are dropped first, and then the groups.
pub(crate) fn serialize_bounded(mut event: Value) -> String {
    let text = event.to_string();
    if text.len() <= MAX_EVENT_BYTES {
        return text;
    }
    for field in [RESPONSE_FIELD, REQUEST_FIELD] {
        let removed = event.as_object_mut().and_then(|event| event.remove(field));
        if removed.is_some() {
            attach_body(&mut event, field, Err("the event would be too long".to_owned()));
            let text = event.to_string();
            if text.len() <= MAX_EVENT_BYTES {
                return text;
            }
        }
    }
    for field in ["user", "impersonatedUser"] {
        if event[field].is_object() {
            event[field]["groups"] = json!([]);
        }
    }
    event["annotations"]["hanse.dev/omitted"] = "groups".into();
    // Escaping can double the length of every field. The store would reject the event together with its whole batch.
    if event.to_string().len() > MAX_EVENT_BYTES {
        event["requestURI"] = truncate(event["requestURI"].as_str().unwrap_or_default(), MAX_TEXT).into();
    }
    event.to_string()
}

/// Builds an event.
pub(crate) fn build(context: &AuditContext, details: &EventDetails<'_>, now: Timestamp) -> Value {
    let mut event = json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Event",
        "level": details.level.name(),
        "auditID": context.id,
        "stage": details.stage.name(),
        "requestURI": redacted_uri(context),
        "verb": details.verb,
        "sourceIPs": [context.source.to_string()],
        "requestReceivedTimestamp": context.received.to_micro_time(),
        "stageTimestamp": now.to_micro_time(),
    });
    event["user"] = match (context.user_info(), details.user) {
        (Some(user_info), _) => caller_json(user_info),
        (None, Some(user)) => json!({ "username": truncate(user, MAX_TEXT) }),
        (None, None) => json!({ "username": "system:anonymous", "groups": ["system:unauthenticated"] }),
    };
    if let Some(other) = context
        .user_info()
        .and_then(|user_info| user_info.impersonated.as_ref())
    {
        event["impersonatedUser"] = user_json(other);
    }
    if let Some(agent) = context.user_agent.as_ref().and_then(|agent| agent.to_str().ok()) {
        event["userAgent"] = truncate(agent, MAX_TEXT).into();
    }
    if let Some(reference) = &details.reference {
        event["objectRef"] = reference.to_json();
    }
    let mut annotations = json!({
        "authorization.k8s.io/decision": if details.denial_reason.is_some() { "forbid" } else { "allow" },
        "hanse.dev/target": details.target,
    });
    if let Some(code) = details.code {
        event["responseStatus"] = json!({ "metadata": {}, "code": code });
        if let Some(reason) = details.denial_reason {
            event["responseStatus"]["status"] = "Failure".into();
            event["responseStatus"]["reason"] = if code == 401 { "Unauthorized" } else { "Forbidden" }.into();
            event["responseStatus"]["message"] = truncate(reason, MAX_TEXT).into();
            annotations["authorization.k8s.io/reason"] = truncate(reason, MAX_TEXT).into();
        }
    }
    event["annotations"] = annotations;
    event
}

/// Converts an error status to the form used in `responseStatus`.
pub(crate) fn response_status(status: &Status) -> Value {
    let mut value = serde_json::to_value(status).unwrap_or_default();
    if let Some(value) = value.as_object_mut() {
        value.remove("apiVersion");
        value.remove("kind");
        value.insert("message".into(), truncate(&status.message, MAX_TEXT).into());
        // Causes quote the request body and can be numerous.
        if let Some(details) = value.get_mut("details").and_then(Value::as_object_mut) {
            details.remove("causes");
        }
    }
    value
}

fn caller_json(user_info: &UserInfo) -> Value {
    let mut user = user_json(&user_info.user);
    if !user_info.key.is_empty() {
        user["extra"] =
            json!({ "authentication.kubernetes.io/credential-id": [format!("accesskey={}", user_info.key)] });
    }
    user
}

fn user_json(principal: &Principal) -> Value {
    let groups: Vec<String> = principal
        .groups
        .iter()
        .take(MAX_GROUPS)
        .map(|group| truncate(group, MAX_TEXT))
        .collect();
    let mut user = json!({ "username": truncate(&principal.user, MAX_TEXT), "groups": groups });
    if !principal.uid.is_empty() {
        user["uid"] = truncate(&principal.uid, MAX_TEXT).into();
    }
    user
}

/// Returns the request URI with the values of unknown query parameters redacted. This covers all parameters of a login.
fn redacted_uri(context: &AuditContext) -> String {
    let mut out = truncate(context.uri.path(), MAX_URI);
    let mut separator = '?';
    for pair in context
        .uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.is_empty())
    {
        let name = pair.split('=').next().unwrap_or_default();
        let param = if UNREDACTED_PARAMS.contains(&name) {
            pair.to_owned()
        } else {
            format!("{name}=...")
        };
        if out.len() + 1 + param.len() > MAX_URI {
            break;
        }
        out.push(separator);
        out.push_str(&param);
        separator = '&';
    }
    out
}

fn truncate(text: &str, limit: usize) -> String {
    let mut end = text.len().min(limit);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Destination;
    use hanse_apiserver::registry::KindRegistry;
    use http::Request;

    static REGISTRY: KindRegistry = KindRegistry {
        kinds: Vec::new(),
        special: &[],
    };

    fn test_context(uri: &str) -> AuditContext {
        let request = Request::builder()
            .uri(uri)
            .header("user-agent", "x".repeat(5000))
            .body(())
            .unwrap();
        AuditContext::new(
            "id".into(),
            &request,
            Destination::Server,
            &REGISTRY,
            "127.0.0.1".parse().unwrap(),
            Timestamp::from_millis(1_700_000_000_123),
        )
    }

    fn test_details(code: u16) -> EventDetails<'static> {
        EventDetails {
            target: "management",
            verb: "get",
            reference: None,
            stage: AuditStage::ResponseComplete,
            level: AuditLevel::Metadata,
            code: Some(code),
            denial_reason: Some("no"),
            user: None,
        }
    }

    #[test]
    fn uri_is_redacted_and_truncated() {
        let redacted =
            |uri: &str| build(&test_context(uri), &test_details(403), Timestamp::default())["requestURI"].clone();
        assert_eq!(
            redacted("/auth/corp/callback?code=c4n4ry&state=s"),
            "/auth/corp/callback?code=...&state=..."
        );
        assert_eq!(
            redacted("/x?limit=5&command=psql&command=-pc4n4ry&token"),
            "/x?limit=5&command=...&command=...&token=..."
        );
        let rotation = "/keyring?step=retire&generation=2&force=true";
        assert_eq!(redacted(rotation), rotation);
        assert!(redacted(&format!("/{}", "a".repeat(5000))).as_str().unwrap().len() <= MAX_URI);
    }

    #[test]
    fn bodies_are_recorded_only_if_small_and_stable() {
        let object = json!({ "spec": { "n": 1, "x": 0.5 } });
        assert_eq!(check_body(object.clone(), 100), Ok(object.clone()));
        assert!(check_body(object.clone(), 10).unwrap_err().contains("10 bytes"));
        let deep = (0..70).fold(json!(1), |inner, _| json!([inner]));
        assert!(check_body(deep, 1000).unwrap_err().contains("64 levels"));
        // A chain that contained these numbers might not verify.
        for number in [
            "0.1234567890123456789",
            "123456789012345678901234567890",
            "1e300",
            "-0.0",
        ] {
            let object: Value = serde_json::from_str(&format!("{{\"n\":{number}}}")).unwrap();
            let text = object.to_string();
            if let Ok(recorded) = check_body(object, 100) {
                let reparsed: Value = serde_json::from_str(&recorded.to_string()).unwrap();
                assert_eq!(reparsed.to_string(), text, "{number}");
            }
        }
        let mut event = build(&test_context("/x"), &test_details(403), Timestamp::default());
        attach_body(&mut event, REQUEST_FIELD, Ok(json!({ "a": "x".repeat(9000) })));
        attach_body(&mut event, RESPONSE_FIELD, Ok(json!({ "b": "x".repeat(9000) })));
        let text = serialize_bounded(event);
        assert!(text.len() <= MAX_EVENT_BYTES, "{}", text.len());
        let event: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event[REQUEST_FIELD]["a"].as_str().unwrap().len(), 9000);
        assert!(
            event["annotations"]["hanse.dev/responseObject-omitted"].is_string() && event[RESPONSE_FIELD].is_null()
        );
    }

    #[test]
    fn events_match_kubernetes_format_and_are_bounded() {
        let event = build(
            &test_context("/x"),
            &test_details(401),
            Timestamp::from_millis(1_700_000_000_500),
        );
        assert_eq!(event["requestReceivedTimestamp"], "2023-11-14T22:13:20.123000Z");
        assert_eq!(event["stageTimestamp"], "2023-11-14T22:13:20.500000Z");
        assert_eq!(event["user"]["username"], "system:anonymous");
        assert_eq!(event["responseStatus"]["reason"], "Unauthorized");
        assert_eq!(event["userAgent"].as_str().unwrap().len(), MAX_TEXT);
        let context = test_context("/x");
        let group = "\u{1}".repeat(600);
        let user = Principal {
            user: "u".into(),
            groups: vec![group; 200],
            ..Principal::default()
        };
        let user_info = UserInfo {
            user,
            key: "k".into(),
            impersonated: None,
        };
        context.user_info.set(user_info).unwrap();
        let text = build_text(&context, &test_details(403), Timestamp::default());
        assert!(text.len() <= MAX_EVENT_BYTES, "{}", text.len());
        let event: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["annotations"]["hanse.dev/omitted"], "groups");
        assert_eq!(
            event["user"]["extra"]["authentication.kubernetes.io/credential-id"][0],
            "accesskey=k"
        );
        assert_eq!(event.to_string(), text, "the event must round-trip to the same text");
    }
}
