//! Searches of the audit log: the filter, and what the administrator of a project sees of an event.

use crate::audit_event::{ACTION, AuditEvent, AuditUser, CHANGES, COUNT, DECISION, ResponseStatus, TARGET};
use crate::kinds::{INTENT_RECORDS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use crate::meta::Object;
use crate::name::project_of_namespace;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Subresource of a project on which `get` permits searching the project's events.
pub const PROJECT_SUBRESOURCE: &str = "auditevents";
/// Maximum number of events in one response.
pub const MAX_RESULTS: usize = 500;
/// The values of [`AuditFilter::result`].
pub const RESULTS: [&str; 4] = ["Succeeded", "Denied", "Failed", "Recorded"];

/// An event with its place in the log.
pub type AuditRecord = Object<Position, AuditEvent>;

/// The fields of a [`crate::audit::Link`] that order the events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    /// Time at which the event was stored, in milliseconds. It never decreases.
    pub at: i64,
    /// Number of the event, from 1.
    pub sequence: u64,
}

/// The conditions that an event must meet. An empty one matches every event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditFilter {
    /// The project that the event concerns.
    pub project: String,
    /// The name of the tenant cluster that a request was sent to, or whose object it concerns.
    pub tenant: String,
    /// The authenticated or the impersonated user.
    pub user: String,
    /// The verb of the request, or the [`ACTION`].
    pub verb: String,
    /// The resource, with or without its subresource.
    pub resource: String,
    /// One of [`RESULTS`].
    pub result: String,
    /// The earliest time.
    pub since: Option<Timestamp>,
    /// The latest time.
    pub until: Option<Timestamp>,
}

impl AuditFilter {
    /// Reads the filter from the query parameters that `parameter` looks up.
    ///
    /// # Errors
    ///
    /// Returns the message for an invalid parameter.
    pub fn parse<'a>(parameter: impl Fn(&str) -> Option<&'a str>) -> Result<Self, String> {
        let text = |name| parameter(name).unwrap_or_default().to_owned();
        let time = |name| match parameter(name).map(str::parse::<jiff::Timestamp>) {
            Some(Ok(time)) => Ok(Some(Timestamp::from_millis(time.as_millisecond()))),
            Some(Err(_)) => Err(format!("{name} must be a time such as 2030-01-31T12:00:00Z")),
            None => Ok(None),
        };
        if parameter("result").is_some_and(|result| !RESULTS.contains(&result)) {
            return Err(format!("result must be one of {}", RESULTS.join(", ")));
        }
        Ok(Self {
            project: text("project"),
            tenant: text("tenant"),
            user: text("user"),
            verb: text("verb"),
            resource: text("resource"),
            result: text("result"),
            since: time("since")?,
            until: time("until")?,
        })
    }

    /// Returns all query parameters, with an empty value for those that are not set.
    pub fn parameters(&self) -> [(&'static str, String); 8] {
        let time = |time: Option<Timestamp>| time.map(Timestamp::to_micro_time).unwrap_or_default();
        [
            ("project", self.project.clone()),
            ("tenant", self.tenant.clone()),
            ("user", self.user.clone()),
            ("verb", self.verb.clone()),
            ("resource", self.resource.clone()),
            ("result", self.result.clone()),
            ("since", time(self.since)),
            ("until", time(self.until)),
        ]
    }

    /// Returns true if the event meets all conditions.
    pub fn matches(&self, record: &AuditRecord) -> bool {
        let event = &record.status;
        let at = Timestamp::from_millis(record.spec.at);
        let among = |wanted: &str, actual: &[&str]| wanted.is_empty() || actual.contains(&wanted);
        let object = event.object_ref.clone().unwrap_or_default();
        let with_subresource = format!("{}/{}", object.resource, object.subresource);
        let acting = event.impersonated_user.as_ref().unwrap_or(&event.user);

        self.since.is_none_or(|since| at >= since)
            && self.until.is_none_or(|until| at <= until)
            && among(&self.project, project_of(event).as_slice())
            && among(&self.tenant, tenant_of(event).as_slice())
            && among(&self.user, &[&event.user.username, &acting.username])
            && among(&self.verb, &[&event.verb, event.annotation(ACTION)])
            && among(&self.resource, &[&object.resource, &with_subresource])
            && among(&self.result, &[result_of(event)])
    }
}

/// Returns the one of [`RESULTS`] that describes the event.
pub fn result_of(event: &AuditEvent) -> &'static str {
    match &event.response_status {
        _ if event.annotation(DECISION) == "forbid" => "Denied",
        Some(status) if status.code < 400 => "Succeeded",
        Some(_) => "Failed",
        None => "Recorded",
    }
}

/// Returns the name of the project that the event concerns.
pub fn project_of(event: &AuditEvent) -> Option<&str> {
    match event.annotation(TARGET).split_once('/') {
        Some(("tenant" | "space", instance)) => return Some(instance.split_once('/')?.0),
        // The namespaces of a connected cluster have nothing to do with projects, whatever they are called.
        Some(_) => return None,
        None => {}
    }
    let object = event.object_ref.as_ref()?;
    match object.resource.as_str() {
        resource if resource == PROJECTS.plural => Some(&object.name),
        // Its namespace is the name of a connected cluster.
        resource if resource == INTENT_RECORDS.plural => None,
        _ => project_of_namespace(&object.namespace),
    }
}

/// Returns the name of the tenant cluster that the event concerns.
fn tenant_of(event: &AuditEvent) -> Option<&str> {
    match event.annotation(TARGET).split_once('/') {
        Some(("tenant", instance)) => Some(instance.split_once('/')?.1),
        // Other clusters may have a resource of the same name.
        Some(_) => None,
        None => {
            let object = event.object_ref.as_ref()?;
            (object.resource == VIRTUAL_CLUSTER_INSTANCES.plural).then_some(object.name.as_str())
        }
    }
}

/// Returns the event as the administrator of its project sees it.
///
/// It is built from an allow-list. The address, groups and credential of a user are not the project's concern, and the
/// path, the bodies and the messages can name other projects: a request may concern two, or all of them.
pub fn project_view(event: &AuditEvent) -> AuditEvent {
    let named = |user: &AuditUser| AuditUser::named(&user.username);
    let mut annotations = event.annotations.clone();
    annotations.retain(|key, _| [ACTION, CHANGES, COUNT, DECISION, TARGET].contains(&key.as_str()));
    AuditEvent {
        audit_id: event.audit_id.clone(),
        stage: event.stage,
        verb: event.verb.clone(),
        user: named(&event.user),
        impersonated_user: event.impersonated_user.as_ref().map(named),
        object_ref: event.object_ref.clone(),
        response_status: event.response_status.as_ref().map(|status| ResponseStatus {
            code: status.code,
            reason: status.reason,
            ..ResponseStatus::default()
        }),
        request_received_timestamp: event.request_received_timestamp.clone(),
        stage_timestamp: event.stage_timestamp.clone(),
        annotations,
        ..AuditEvent::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn record(target: &str, object: Value) -> AuditRecord {
        let status = json!({
            "verb": "patch", "user": { "username": "ann" }, "impersonatedUser": { "username": "bob" },
            "objectRef": object, "responseStatus": { "code": 200 },
            "annotations": { TARGET: target, ACTION: "sleep" },
        });
        crate::json::decode(&json!({ "metadata": {}, "spec": { "at": 1500 }, "status": status })).unwrap()
    }

    #[test]
    fn each_parameter_selects_events() {
        let event = record("tenant/shop/dev", json!({ "resource": "pods", "subresource": "exec" }));
        for (name, matching, other) in [
            ("project", "shop", "sho"),
            ("tenant", "dev", "shop"),
            ("user", "ann", "eve"),
            ("user", "bob", "eve"),
            ("verb", "patch", "get"),
            ("verb", "sleep", "wake"),
            ("resource", "pods", "exec"),
            ("resource", "pods/exec", "pods/log"),
            ("result", "Succeeded", "Denied"),
            ("since", "1970-01-01T00:00:01.5Z", "1970-01-01T00:00:01.501Z"),
            ("until", "1970-01-01T00:00:01.5Z", "1970-01-01T00:00:01.499Z"),
        ] {
            let filter = |value: &'static str| AuditFilter::parse(|key| (key == name).then_some(value)).unwrap();
            assert!(filter(matching).matches(&event), "{name}={matching}");
            assert!(!filter(other).matches(&event), "{name}={other}");
        }
        assert!(AuditFilter::parse(|key| (key == "since").then_some("1h")).is_err());
    }

    #[test]
    fn tenant_has_its_requests_and_the_changes_of_its_object() {
        for (target, resource, tenant) in [
            ("management", "virtualclusterinstances", Some("x")),
            ("management", "spaceinstances", None),
            ("tenant/b/dev", "virtualclusterinstances", Some("dev")),
            ("space/b/dev", "pods", None),
            ("cluster/eu", "virtualclusterinstances", None),
        ] {
            let event = record(target, json!({ "resource": resource, "namespace": "p-a", "name": "x" }));
            assert_eq!(tenant_of(&event.status), tenant, "{target} {resource}");
        }
    }

    #[test]
    fn only_the_management_api_has_project_namespaces() {
        for (target, resource, project) in [
            ("management", "virtualclusterinstances", Some("a")),
            ("management", "projects", Some("x")),
            ("management", "intentrecords", None),
            ("tenant/b/dev", "pods", Some("b")),
            ("space/b/dev", "projects", Some("b")),
            ("cluster/eu", "pods", None),
        ] {
            let event = record(target, json!({ "resource": resource, "namespace": "p-a", "name": "x" }));
            assert_eq!(project_of(&event.status), project, "{target} {resource}");
        }
    }
}
