//! Audit events, the ends of their hash chain, and the progress of audit sinks. Only the server writes them. Only
//! administrators can read them, unless a role grants access. The administrators of a project can
//! [`search`] its events.

pub(crate) mod search;

use crate::admission::TypedKind;
use crate::columns::{Column, cell, column, wide_column};
use hanse_api::audit_event::{AuditEvent, TARGET};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, AUDIT_SINKS};
use hanse_api::meta::Object;
use hanse_apiserver::kind::{KindInfo, READ_VERBS};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) struct Events;

impl TypedKind for Events {
    type Object = Object<Value, AuditEvent>;

    const INFO: KindInfo = KindInfo {
        description: "An audit event: who performed which action, and with what result.",
        verbs: READ_VERBS,
        has_extra_fields: true,
        ..KindInfo::new(&AUDIT_EVENTS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("User", "User who made the request", |event| {
            cell(&event.status.user.username)
        }),
        column("Verb", "Verb of the request", |event| cell(&event.status.verb)),
        column("Resource", "Resource and subresource", |event| {
            cell(
                event
                    .status
                    .object_ref
                    .as_ref()
                    .map(|object| joined(&object.resource, &object.subresource)),
            )
        }),
        column("Object", "Namespace and name of the object", |event| {
            cell(
                event
                    .status
                    .object_ref
                    .as_ref()
                    .map(|object| joined(&object.namespace, &object.name)),
            )
        }),
        column("Code", "HTTP status code of the response", |event| {
            cell(event.status.response_status.as_ref().map(|status| status.code))
        }),
        wide_column("Source", "IP address of the client", |event| {
            cell(event.status.source_ips.first())
        }),
        wide_column("Target", "API that the request was for", |event| {
            cell(event.status.annotations.get(TARGET))
        }),
    ];
}

/// The event that the `spec` of a chain or a sink points to.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    sequence: Option<u64>,
    hash: Option<String>,
}

pub(crate) struct Chains;

impl TypedKind for Chains {
    type Object = Object<Position, Value>;

    const INFO: KindInfo = KindInfo {
        description: "The first or last position of the audit log's hash chain.",
        verbs: READ_VERBS,
        has_extra_fields: true,
        ..KindInfo::new(&AUDIT_CHAINS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Sequence", "Sequence number of the event", |chain| {
            cell(chain.spec.sequence)
        }),
        column("Hash", "Hash of the event", |chain| cell(&chain.spec.hash)),
    ];
}

pub(crate) struct Sinks;

impl TypedKind for Sinks {
    type Object = Object<Position, Value>;

    const INFO: KindInfo = KindInfo {
        description: "The delivery progress of an audit sink.",
        verbs: READ_VERBS,
        has_extra_fields: true,
        ..KindInfo::new(&AUDIT_SINKS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[column(
        "Sequence",
        "Sequence number of the last delivered event",
        |sink| cell(sink.spec.sequence),
    )];
}

fn joined(first: &str, second: &str) -> String {
    match (first, second) {
        ("", text) | (text, "") => text.to_owned(),
        (first, second) => format!("{first}/{second}"),
    }
}
