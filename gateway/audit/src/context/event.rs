//! Builds `audit.k8s.io/v1` events: user, action, source and outcome, and bodies if a rule asks for them.
//!
//! Every value that a caller controls is truncated. Query values are redacted, except for parameters that are known to
//! contain no secrets.

use super::{AuditContext, ParsedRequest, UserInfo};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::audit_event::{
    AuditEvent, AuditStage, AuditUser, CHANGES, DECISION, ObjectReference, ResponseStatus, TARGET,
};
use hanse_api::status::{Details, Reason, Status};
use hanse_apiserver::negotiation::Omitted;
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::mvcc::MAX_EVENT_BYTES;
use hanse_state::objects::ObjectKey;
use serde_json::{Map, Value};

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

/// A request or response body, or the reason why it is omitted.
pub type RecordedBody = Result<Value, Omitted>;

/// Maximum nesting depth of a recorded body. JSON parsers accept 128 levels, and the body is nested in other objects.
const MAX_DEPTH: usize = 64;

/// Checks that a body can be recorded: it is small enough, and it survives a JSON round trip, so that its hash stays
/// valid.
pub(crate) fn check_body(object: Value, max_bytes: usize) -> RecordedBody {
    if depth(&object) > MAX_DEPTH {
        return Err(Omitted(format!("nested deeper than {MAX_DEPTH} levels")));
    }
    let text = object.to_string();
    if text.len() > max_bytes {
        return Err(Omitted(format!("more than {max_bytes} bytes")));
    }
    // Numbers with many digits change in a round trip.
    let reparsed = serde_json::from_str(&text).map(|reparsed: Value| reparsed.to_string());
    if reparsed.is_ok_and(|reparsed| reparsed == text) {
        Ok(object)
    } else {
        Err(Omitted("contains numbers that cannot be stored exactly".to_owned()))
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or_default(),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or_default(),
        _ => 0,
    }
}

/// One of the two bodies of an event.
#[derive(Clone, Copy)]
pub(crate) enum Body {
    Request,
    Response,
}

impl Body {
    /// Sets the body, or replaces it by an annotation with the reason why it is omitted.
    pub(crate) fn set(self, event: &mut AuditEvent, body: RecordedBody) {
        let (field, omitted) = match self {
            Self::Request => (&mut event.request_object, "hanse.dev/requestObject-omitted"),
            Self::Response => (&mut event.response_object, "hanse.dev/responseObject-omitted"),
        };
        *field = body
            .map_err(|Omitted(reason)| event.annotations.insert(omitted.to_owned(), reason))
            .ok();
    }
}

/// Returns the stored form of an event: canonical JSON within the store's size limit. If it is too large, the bodies
/// are dropped first, and then the groups.
pub(crate) fn serialize_bounded(mut event: AuditEvent) -> String {
    loop {
        let text = event.to_string();
        if text.len() <= MAX_EVENT_BYTES {
            return text;
        }

        let body = match (&event.response_object, &event.request_object) {
            (Some(_), _) => Body::Response,
            (None, Some(_)) => Body::Request,
            (None, None) => break,
        };
        body.set(&mut event, Err(Omitted("the event would be too long".to_owned())));
    }

    event.user.groups = Some(Vec::new());
    if let Some(user) = &mut event.impersonated_user {
        user.groups = Some(Vec::new());
    }
    event.annotate("hanse.dev/omitted", "groups");

    // Escaping can double the length of every field. The store would reject the event together with its whole batch.
    if event.to_string().len() > MAX_EVENT_BYTES {
        event.request_uri = bounded(&event.request_uri);
    }
    if event.to_string().len() > MAX_EVENT_BYTES {
        event.annotations.remove(CHANGES);
    }
    event.to_string()
}

/// Builds the event of an allowed request at the `Metadata` level, before it runs.
pub(super) fn build(context: &AuditContext, request: &ParsedRequest, now: Timestamp) -> AuditEvent {
    let caller = context.user_info();
    let anonymous = || AuditUser::in_groups("system:anonymous", vec!["system:unauthenticated".into()]);
    let user_agent = context.user_agent.as_ref().and_then(|agent| agent.to_str().ok());

    let mut event = AuditEvent {
        audit_id: context.id.clone(),
        stage: AuditStage::RequestReceived,
        request_uri: redacted_uri(context),
        verb: request.verb.clone(),
        user: caller.map_or_else(anonymous, authenticated_user),
        impersonated_user: caller.and_then(|caller| caller.impersonated.as_ref()).map(user),
        source_ips: vec![context.source.to_string()],
        user_agent: user_agent.map(bounded),
        object_ref: request.info.as_ref().and_then(requested_object),
        request_received_timestamp: context.received.to_micro_time(),
        stage_timestamp: now.to_micro_time(),
        ..AuditEvent::default()
    };
    event.annotate(DECISION, "allow").annotate(TARGET, &request.target);
    event
}

fn requested_object(info: &RequestInfo) -> Option<ObjectReference> {
    info.is_resource.then(|| ObjectReference {
        api_group: bounded(&info.group),
        api_version: bounded(&info.version),
        resource: bounded(&info.resource),
        subresource: bounded(&info.subresource),
        namespace: bounded(&info.namespace),
        name: bounded(&info.name),
        ..ObjectReference::default()
    })
}

/// Returns the reference to a stored object.
pub(super) fn stored_object(key: &ObjectKey) -> ObjectReference {
    ObjectReference::new(&key.kind, &bounded(&key.namespace), &bounded(&key.name))
}

/// Returns `event` as that of a request that was denied with `code`.
pub(super) fn denied(event: AuditEvent, code: u16, message: &str) -> AuditEvent {
    let reason = if code == 401 {
        Reason::Unauthorized
    } else {
        Reason::Forbidden
    };
    let mut event = AuditEvent {
        response_status: Some(response_status(&Status::new(reason, message))),
        ..event
    };
    event.annotate(DECISION, "forbid");
    event.annotate("authorization.k8s.io/reason", bounded(message));
    event.completed(code)
}

/// Converts an error status to the form used in `responseStatus`.
pub(crate) fn response_status(status: &Status) -> ResponseStatus {
    // Causes quote the request body and can be numerous.
    let without_causes = |details| Details {
        causes: Vec::new(),
        ..details
    };
    ResponseStatus {
        metadata: Map::new(),
        code: status.code,
        status: "Failure".into(),
        reason: Some(status.reason),
        message: Some(bounded(&status.message)),
        details: status.details.clone().map(without_causes),
    }
}

fn authenticated_user(caller: &UserInfo) -> AuditUser {
    let mut user = user(&caller.user);
    if !caller.key.is_empty() {
        let id = vec![format!("accesskey={}", caller.key)];
        user.extra = [("authentication.kubernetes.io/credential-id".into(), id)].into();
    }
    user
}

fn user(principal: &Principal) -> AuditUser {
    let groups = principal.groups.iter().take(MAX_GROUPS).map(|group| bounded(group));
    AuditUser {
        uid: bounded(&principal.uid),
        ..AuditUser::in_groups(&bounded(&principal.user), groups.collect())
    }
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

/// Truncates a value that the caller controls.
pub(super) fn bounded(text: &str) -> String {
    truncate(text, MAX_TEXT)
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
    use hanse_apiserver::served_kinds::ServedKinds;
    use http::Request;
    use serde_json::json;

    static SERVED_KINDS: ServedKinds = ServedKinds {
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
            &SERVED_KINDS,
            "127.0.0.1".parse().unwrap(),
            Timestamp::from_millis(1_700_000_000_123),
        )
    }

    fn denial(context: &AuditContext, code: u16) -> AuditEvent {
        let now = Timestamp::from_millis(1_700_000_000_500);
        denied(build(context, &context.parse_request(), now), code, "no")
    }

    #[test]
    fn uri_is_redacted_and_truncated() {
        let redacted = |uri: &str| denial(&test_context(uri), 403).request_uri;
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
        assert!(redacted(&format!("/{}", "a".repeat(5000))).len() <= MAX_URI);
    }

    #[test]
    fn bodies_are_recorded_only_if_small_and_stable() {
        let object = json!({ "spec": { "n": 1, "x": 0.5 } });
        assert_eq!(check_body(object.clone(), 100), Ok(object.clone()));
        assert!(check_body(object.clone(), 10).unwrap_err().0.contains("10 bytes"));
        let deep = (0..70).fold(json!(1), |inner, _| json!([inner]));
        assert!(check_body(deep, 1000).unwrap_err().0.contains("64 levels"));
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
        let mut event = denial(&test_context("/x"), 403);
        Body::Request.set(&mut event, Ok(json!({ "a": "x".repeat(9000) })));
        Body::Response.set(&mut event, Ok(json!({ "b": "x".repeat(9000) })));
        let text = serialize_bounded(event);
        assert!(text.len() <= MAX_EVENT_BYTES, "{}", text.len());
        let event: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["requestObject"]["a"].as_str().unwrap().len(), 9000);
        assert!(
            event["annotations"]["hanse.dev/responseObject-omitted"].is_string() && event["responseObject"].is_null()
        );
    }

    #[test]
    fn events_match_kubernetes_format_and_are_bounded() {
        let event = json!(denial(&test_context("/x"), 401));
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
        let text = serialize_bounded(denial(&context, 403));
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
