//! Audit events, the ends of their hash chain, and the progress of audit sinks. Only the server writes them. Only
//! administrators can read them, unless a role grants access.

use super::read_only::ReadOnly;
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, AUDIT_SINKS};
use hanse_apiserver::kind::{cell, column, wide_column};
use serde_json::Value;

pub(super) static EVENTS: ReadOnly = ReadOnly {
    names: &AUDIT_EVENTS,
    singular: "event",
    short_names: &[],
    description: "An audit event: who performed which action, and with what result.",
    columns: &[
        column("User", "User who made the request"),
        column("Verb", "Verb of the request"),
        column("Resource", "Resource and subresource"),
        column("Object", "Namespace and name of the object"),
        column("Code", "HTTP status code of the response"),
        wide_column("Source", "IP address of the client"),
        wide_column("Target", "API that the request was for"),
    ],
    cells: event_cells,
};

pub(super) static CHAINS: ReadOnly = ReadOnly {
    names: &AUDIT_CHAINS,
    singular: "auditchain",
    short_names: &[],
    description: "The first or last position of the audit log's hash chain.",
    columns: &[
        column("Sequence", "Sequence number of the event"),
        column("Hash", "Hash of the event"),
    ],
    cells: |object| vec![cell(object, "/spec/sequence"), cell(object, "/spec/hash")],
};

pub(super) static SINKS: ReadOnly = ReadOnly {
    names: &AUDIT_SINKS,
    singular: "auditsink",
    short_names: &[],
    description: "The delivery progress of an audit sink.",
    columns: &[column("Sequence", "Sequence number of the last delivered event")],
    cells: |object| vec![cell(object, "/spec/sequence")],
};

fn event_cells(object: &Value) -> Vec<Value> {
    let event = &object["status"];
    let part = |name: &str| event["objectRef"][name].as_str().unwrap_or_default();
    let joined = |first: &str, second: &str| match (first, second) {
        ("", text) | (text, "") => text.to_owned(),
        (first, second) => format!("{first}/{second}"),
    };
    vec![
        cell(event, "/user/username"),
        cell(event, "/verb"),
        joined(part("resource"), part("subresource")).into(),
        joined(part("namespace"), part("name")).into(),
        cell(event, "/responseStatus/code"),
        cell(event, "/sourceIPs/0"),
        cell(event, "/annotations/hanse.dev~1target"),
    ]
}
