//! The `audit.k8s.io/v1` Event. [`crate::audit`] chains and verifies events as text.

use crate::kinds::KindName;
use crate::status::{Details, Reason};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Annotation: `allow` or `forbid`.
pub const DECISION: &str = "authorization.k8s.io/decision";
/// Annotation: the API that the request was addressed to, such as `management` or `tenant/PROJECT/NAME`.
pub const TARGET: &str = "hanse.dev/target";
/// Annotation: the number of requests that the event stands for, if it is more than one.
pub const COUNT: &str = "hanse.dev/count";
/// Annotation: what an update of a tenant cluster or a space amounts to, such as `sleep` or `upgrade`.
pub const ACTION: &str = "hanse.dev/action";
/// Annotation: the [`FieldChange`]s of an update, as a JSON array.
pub const CHANGES: &str = "hanse.dev/changes";

/// A field that an update has changed. It has values only if those cannot be secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FieldChange {
    /// Path of the field, or `...` for the fields that are not listed.
    pub path: String,
    /// The previous value, or the items that were removed from a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<String>,
    /// The new value, or the items that were added to a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<String>,
}

impl std::fmt::Display for FieldChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let path = &self.path;
        match (&self.old, &self.new) {
            (Some(old), Some(new)) => write!(f, "{path}: {old} -> {new}"),
            (Some(old), None) => write!(f, "{path}: removed {old}"),
            (None, Some(new)) => write!(f, "{path}: added {new}"),
            (None, None) => write!(f, "{path}"),
        }
    }
}

/// Level of detail of an event. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum AuditLevel {
    /// No event is recorded.
    None,
    /// Records the user, action, source and outcome.
    #[default]
    Metadata,
    /// Also records the request body.
    Request,
    /// Also records the resulting object.
    RequestResponse,
}

/// Stage of a request at which an event is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AuditStage {
    /// The request was allowed and has not run yet.
    RequestReceived,
    /// A long-running response has started.
    ResponseStarted,
    /// The response is complete.
    #[default]
    ResponseComplete,
}

/// An event of the audit log. `to_string` returns the canonical JSON that is stored and hashed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditEvent {
    /// Level of detail.
    pub level: AuditLevel,
    /// ID of the request, which all its events share.
    #[serde(rename = "auditID")]
    pub audit_id: String,
    /// Stage of the request.
    pub stage: AuditStage,
    /// Path and redacted query. Empty if no request caused the event.
    #[serde(rename = "requestURI")]
    pub request_uri: String,
    /// The action.
    pub verb: String,
    /// The authenticated user.
    pub user: AuditUser,
    /// The user that the action ran as.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impersonated_user: Option<AuditUser>,
    /// Address of the client.
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<String>,
    /// The client's `User-Agent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<String>,
    /// The object of the action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_ref: Option<ObjectReference>,
    /// The outcome, once it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status: Option<ResponseStatus>,
    /// The request body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_object: Option<Value>,
    /// The resulting object, or the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_object: Option<Value>,
    /// Start of the request, in RFC 3339 with microseconds.
    pub request_received_timestamp: String,
    /// Time at which the stage was reached, in the same format.
    pub stage_timestamp: String,
    /// Further facts, such as [`DECISION`].
    pub annotations: BTreeMap<String, String>,
}

/// A user in an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AuditUser {
    /// Name of the user.
    pub username: String,
    /// UID of the user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Groups, if they are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Facts about the credential.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

/// The object that an event refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectReference {
    /// API group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_group: String,
    /// API version, without the group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_version: String,
    /// Plural name of the kind.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource: String,
    /// Subresource.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    /// Namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// UID.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Revision.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
}

/// The outcome of a request, as a `metav1.Status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResponseStatus {
    /// Always empty.
    pub metadata: Map<String, Value>,
    /// HTTP status code.
    pub code: u16,
    /// `Success` or `Failure`, if the response was a `Status`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// Class of the failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// Message of the failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The object that the response names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
}

impl AuditEvent {
    /// Returns the event for an allowed action on a management object, before it runs.
    pub fn new(audit_id: String, user: AuditUser, verb: &str, object: ObjectReference, now: Timestamp) -> Self {
        let mut event = Self {
            audit_id,
            stage: AuditStage::RequestReceived,
            verb: verb.to_owned(),
            user,
            object_ref: Some(object),
            request_received_timestamp: now.to_micro_time(),
            stage_timestamp: now.to_micro_time(),
            ..Self::default()
        };
        event.annotate(DECISION, "allow").annotate(TARGET, "management");
        event
    }

    /// Returns the event for the same action, after it has ended with `code`.
    #[must_use]
    pub fn completed(mut self, code: u16) -> Self {
        self.stage = AuditStage::ResponseComplete;
        self.response_status.get_or_insert_default().code = code;
        self
    }

    /// Returns an annotation, or the empty string.
    pub fn annotation(&self, key: &str) -> &str {
        self.annotations.get(key).map_or("", String::as_str)
    }

    /// Returns the fields that the update has changed.
    pub fn changes(&self) -> Vec<FieldChange> {
        serde_json::from_str(self.annotation(CHANGES)).unwrap_or_default()
    }

    /// Sets an annotation.
    pub fn annotate(&mut self, key: &str, value: impl Into<String>) -> &mut Self {
        self.annotations.insert(key.to_owned(), value.into());
        self
    }
}

impl std::fmt::Display for AuditEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // A `Value` sorts its keys.
        let mut event = json!(self);
        event["apiVersion"] = "audit.k8s.io/v1".into();
        event["kind"] = "Event".into();
        write!(f, "{event}")
    }
}

impl AuditUser {
    /// Returns a user whose groups are unknown.
    pub fn named(username: &str) -> Self {
        Self {
            username: username.to_owned(),
            ..Self::default()
        }
    }

    /// Returns a user with its groups.
    pub fn in_groups(username: &str, groups: Vec<String>) -> Self {
        Self {
            groups: Some(groups),
            ..Self::named(username)
        }
    }

    /// Returns the agent of the connected cluster `cluster`.
    pub fn agent(cluster: &str) -> Self {
        Self::in_groups(
            &format!("system:hanse:agent:{cluster}"),
            vec!["system:hanse:agents".into()],
        )
    }
}

impl ObjectReference {
    /// Returns the reference to a management object.
    pub fn new(kind: &KindName, namespace: &str, name: &str) -> Self {
        Self {
            api_group: kind.group.to_owned(),
            api_version: kind.version.to_owned(),
            resource: kind.plural.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..Self::default()
        }
    }
}
