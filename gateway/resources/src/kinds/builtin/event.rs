//! Events, served as both `v1` and `events.k8s.io/v1` and stored as `v1`. They are deleted an hour after they were last
//! observed, by the `expiry` controller.

use super::{BuiltinKind, Validate, invalid, required};
use crate::columns::{Column, cell, column, wide_column};
use hanse_api::kinds::{EVENTS, KindName};
use hanse_api::name::qualified_name_errors;
use hanse_api::status::Cause;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo};
use hanse_apiserver::object::{as_map, meta_str};
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, atomic, embedded, field, message};
use serde_json::{Value, json};

const EVENTS_API_NAMES: KindName = KindName {
    group: "events.k8s.io",
    ..EVENTS
};

/// Maximum lengths of the text fields of an event that has an `eventTime`.
const MAX_TEXT: usize = 128;
const MAX_NOTE: usize = 1024;

pub(super) static OBJECT_REFERENCE: Message = atomic(&[
    field(1, "kind", FieldType::String, "Kind of the object."),
    field(2, "namespace", FieldType::String, "Namespace of the object."),
    field(3, "name", FieldType::String, "Name of the object."),
    field(4, "uid", FieldType::String, "UID of the object."),
    field(
        5,
        "apiVersion",
        FieldType::String,
        "API group and version of the object.",
    ),
    field(
        6,
        "resourceVersion",
        FieldType::String,
        "Resource version that the reference is to.",
    ),
    field(
        7,
        "fieldPath",
        FieldType::String,
        "Path of the field that the reference is to.",
    ),
]);

static SOURCE: Message = message(&[
    field(1, "component", FieldType::String, "Component that reported the event."),
    field(2, "host", FieldType::String, "Host on which the event was reported."),
]);

static SERIES: Message = message(&[
    field(1, "count", FieldType::Int32, "Number of occurrences."),
    field(
        2,
        "lastObservedTime",
        FieldType::MicroTime,
        "Time of the last occurrence.",
    ),
]);

const REGARDING: &str = "The object that the event is about.";
const RELATED: &str = "A secondary object that is involved.";
const REASON: &str = "Short, machine-readable reason for the event.";
const NOTE: &str = "Human-readable description of the event.";
const TYPE: &str = "`Normal` or `Warning`.";
const ACTION: &str = "Action that was taken.";
const REPORTER: &str = "Controller that reported the event.";
const INSTANCE: &str = "ID of the controller instance.";
const TIME: &str = "Time of the first occurrence.";
const REPEATED: &str = "Set if the event occurred more than once.";
const FIRST: &str = "Time of the first occurrence, set by older clients.";
const LAST: &str = "Time of the last occurrence, set by older clients.";
const COUNT: &str = "Number of occurrences, set by older clients.";
const FROM: &str = "Source of the event, set by older clients.";

static MESSAGE: Message = message(&[
    METADATA,
    embedded(2, "involvedObject", &OBJECT_REFERENCE, REGARDING),
    field(3, "reason", FieldType::String, REASON),
    field(4, "message", FieldType::String, NOTE),
    embedded(5, "source", &SOURCE, FROM),
    field(6, "firstTimestamp", FieldType::Time, FIRST),
    field(7, "lastTimestamp", FieldType::Time, LAST),
    field(8, "count", FieldType::Int32, COUNT),
    field(9, "type", FieldType::String, TYPE),
    field(10, "eventTime", FieldType::MicroTime, TIME),
    field(11, "series", FieldType::Message(&SERIES), REPEATED),
    field(12, "action", FieldType::String, ACTION),
    field(13, "related", FieldType::Message(&OBJECT_REFERENCE), RELATED),
    field(14, "reportingComponent", FieldType::String, REPORTER),
    field(15, "reportingInstance", FieldType::String, INSTANCE),
]);

static EVENTS_API_MESSAGE: Message = message(&[
    METADATA,
    field(2, "eventTime", FieldType::MicroTime, TIME),
    field(3, "series", FieldType::Message(&SERIES), REPEATED),
    field(4, "reportingController", FieldType::String, REPORTER),
    field(5, "reportingInstance", FieldType::String, INSTANCE),
    field(6, "action", FieldType::String, ACTION),
    field(7, "reason", FieldType::String, REASON),
    embedded(8, "regarding", &OBJECT_REFERENCE, REGARDING),
    field(9, "related", FieldType::Message(&OBJECT_REFERENCE), RELATED),
    field(10, "note", FieldType::String, NOTE),
    field(11, "type", FieldType::String, TYPE),
    embedded(12, "deprecatedSource", &SOURCE, FROM),
    field(13, "deprecatedFirstTimestamp", FieldType::Time, FIRST),
    field(14, "deprecatedLastTimestamp", FieldType::Time, LAST),
    field(15, "deprecatedCount", FieldType::Int32, COUNT),
]);

/// Fields whose names differ between the versions: the stored `v1` name, and the `events.k8s.io/v1` name.
const RENAMED_FIELDS: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
    ("reportingComponent", "reportingController"),
];

const COLUMNS: &[Column<Value>] = &[
    column("Last Seen", "Time of the last occurrence", |event| {
        first(
            event,
            &[
                "/series/lastObservedTime",
                "/lastTimestamp",
                "/eventTime",
                "/firstTimestamp",
            ],
        )
    }),
    column("Type", "Normal or Warning", |event| first(event, &["/type"])),
    column("Reason", "Reason for the event", |event| first(event, &["/reason"])),
    column("Object", "Object that the event is about", |event| {
        let kind = first(event, &["/involvedObject/kind"]).to_lowercase();
        format!("{kind}/{}", first(event, &["/involvedObject/name"]))
    }),
    wide_column("Source", "Component that reported the event", |event| {
        first(event, &["/source/component", "/reportingComponent"])
    }),
    column("Message", "Description of the event", |event| {
        first(event, &["/message"])
    }),
    wide_column("Count", "Number of occurrences", |event| {
        first(event, &["/series/count", "/count"])
    }),
];

pub(crate) struct CoreEvents;

impl BuiltinKind for CoreEvents {
    const KIND: KindInfo = KindInfo {
        description: "A report by a controller about an object (`kubectl events`, `kubectl describe`). It is kept for \
            an hour.",
        example: || {
            json!({
                "metadata": { "name": "web.1", "namespace": "p-default" },
                "involvedObject": { "kind": "VirtualClusterInstance", "namespace": "p-default", "name": "web" },
                "reason": "Synced", "message": "The instance matches its template.", "type": "Normal",
            })
        },
        short_names: &["ev"],
        native: Some(BuiltinTraits {
            message: &MESSAGE,
            allows_unconditional_update: true,
            allows_create_on_update: true,
            selectable_fields: &[
                "involvedObject.kind",
                "involvedObject.namespace",
                "involvedObject.name",
                "involvedObject.uid",
                "involvedObject.apiVersion",
                "involvedObject.resourceVersion",
                "involvedObject.fieldPath",
                "reason",
                "reportingComponent",
                "source",
                "type",
            ],
        }),
        ..KindInfo::new(&EVENTS)
    };
    const TABLE: &[Column<Value>] = COLUMNS;
    const VALIDATE: Validate = |_, event| validate_event(event, "reportingComponent");
}

pub(crate) struct EventsApiEvents;

impl BuiltinKind for EventsApiEvents {
    const KIND: KindInfo = KindInfo {
        description: "The same events as in `v1`, in the format of `events.k8s.io/v1`.",
        example: || {
            json!({
                "metadata": { "name": "web.2", "namespace": "p-default" },
                "regarding": { "kind": "VirtualClusterInstance", "namespace": "p-default", "name": "web" },
                "eventTime": "2026-01-02T03:04:05.000000Z", "reportingController": "example.com/sync",
                "reportingInstance": "sync-0",
                "action": "Sync", "reason": "Synced", "note": "The instance matches its template.", "type": "Normal",
            })
        },
        short_names: &["ev"],
        native: Some(BuiltinTraits {
            message: &EVENTS_API_MESSAGE,
            allows_unconditional_update: true,
            allows_create_on_update: true,
            selectable_fields: &[
                "regarding.kind",
                "regarding.namespace",
                "regarding.name",
                "regarding.uid",
                "regarding.apiVersion",
                "regarding.resourceVersion",
                "regarding.fieldPath",
                "reason",
                "reportingController",
                "type",
            ],
        }),
        stored_as: &EVENTS,
        to_stored,
        present: |event| rename_fields(event, &RENAMED_FIELDS),
        ..KindInfo::new(&EVENTS_API_NAMES)
    };
    const TABLE: &[Column<Value>] = COLUMNS;
    const VALIDATE: Validate = validate_events_api;
}

fn rename_fields(mut event: Value, names: &[(&str, &str)]) -> Value {
    let map = as_map(&mut event);
    for (from, to) in names {
        if let Some(value) = map.remove(*from) {
            map.insert((*to).to_owned(), value);
        }
    }
    event
}

/// Converts an `events.k8s.io/v1` event into its stored form.
fn to_stored(event: Value) -> Value {
    let mut event = rename_fields(event, &RENAMED_FIELDS.map(|(old, new)| (new, old)));
    if event.get("apiVersion").is_some() {
        event["apiVersion"] = EVENTS.version.into();
    }
    event
}

/// Returns the first of these fields of a core event that is not empty. `event` may have either format.
fn first(event: &Value, pointers: &[&str]) -> String {
    let read = |pointer: &&str| {
        let renamed = |(core, newer): &(&str, &str)| {
            let rest = pointer.strip_prefix('/')?.strip_prefix(core)?;
            event.get(newer)?.pointer(rest)
        };
        cell(
            event
                .pointer(pointer)
                .or_else(|| RENAMED_FIELDS.iter().find_map(renamed)),
        )
    };
    pointers
        .iter()
        .map(read)
        .find(|text| !text.is_empty())
        .unwrap_or_default()
}

/// Validates an event by Kubernetes' rules. One with an `eventTime` has more required fields.
fn validate_event(event: &Value, reporter: &str) -> Vec<Cause> {
    let mut errors = Vec::new();
    let text = |field: &str| event[field].as_str().unwrap_or_default();

    let object_namespace = event["involvedObject"]["namespace"].as_str().unwrap_or_default();
    let has_event_time = event.get("eventTime").is_some();
    let is_namespace_valid = if has_event_time {
        !object_namespace.is_empty()
    } else {
        object_namespace == meta_str(event, "namespace")
    };
    if !is_namespace_valid {
        errors.push(invalid(
            "involvedObject.namespace",
            object_namespace,
            "does not match event.namespace",
        ));
    }
    if !has_event_time {
        return errors;
    }

    let controller = text("reportingComponent");
    if controller.is_empty() {
        errors.push(required(reporter));
    }
    let unqualified = qualified_name_errors(controller).into_iter();
    errors.extend(unqualified.map(|reason| invalid(reporter, controller, &reason)));

    let too_long = |field: &str, max: usize| {
        (text(field).len() > max).then(|| invalid(field, "", &format!("can have at most {max} characters")))
    };
    for field in ["reportingInstance", "action", "reason"] {
        if text(field).is_empty() {
            errors.push(required(field));
        }
        errors.extend(too_long(field, MAX_TEXT));
    }
    errors.extend(too_long("message", MAX_NOTE));
    errors
}

/// Adds the rules of `events.k8s.io/v1`. As in Kubernetes, errors use the stored field names.
fn validate_events_api(old: Option<&Value>, event: &Value) -> Vec<Cause> {
    let event = to_stored(event.clone());
    let old = old.map(|old| to_stored(old.clone()));
    let mut all = validate_event(&event, "reportingController");

    if old.as_ref().is_none_or(|old| old["series"] != event["series"]) && event.get("series").is_some() {
        if event["series"]["count"].as_i64().is_none_or(|count| count < 2) {
            all.push(invalid("series.count", "", "should be at least 2"));
        }
        if event["series"].get("lastObservedTime").is_none() {
            all.push(required("series.lastObservedTime"));
        }
    }

    let Some(old) = old else {
        if event.get("eventTime").is_none() {
            all.push(required("eventTime"));
        }
        let event_type = event["type"].as_str().unwrap_or_default();
        if !matches!(event_type, "Normal" | "Warning") {
            all.push(invalid("type", "", &format!("has invalid value: {event_type}")));
        }

        for field in ["firstTimestamp", "lastTimestamp", "count", "source"] {
            if event.get(field).is_some_and(|value| *value != json!({})) {
                all.push(invalid(field, "", "needs to be unset"));
            }
        }
        return all;
    };

    for field in MESSAGE.fields {
        let name = field.name;
        if !matches!(name, "metadata" | "series") && old.get(name) != event.get(name) {
            let new_value = event.get(name).map_or_else(|| "null".to_owned(), Value::to_string);
            all.push(Cause::invalid(
                name,
                format!("Invalid value: {new_value}: field is immutable"),
            ));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;
    use crate::kinds::builtin::tests::create;

    #[test]
    fn both_versions_convert_to_the_same_event() {
        let (newer, errors) = create::<EventsApiEvents>((EventsApiEvents::KIND.example)());
        assert!(errors.is_empty(), "{errors:?}");
        let stored = (EventsApiEvents::KIND.to_stored)(newer.clone());
        assert_eq!(stored["involvedObject"], newer["regarding"]);
        assert_eq!(stored["reportingComponent"], "example.com/sync");
        assert!(served::<CoreEvents>().validate(None, &stored).is_empty(), "{stored}");
        assert_eq!((EventsApiEvents::KIND.present)(stored.clone()), newer);
        assert_eq!(
            served::<EventsApiEvents>().cells(&newer),
            served::<CoreEvents>().cells(&stored)
        );
        assert_eq!(served::<CoreEvents>().cells(&stored)[3], "virtualclusterinstance/web");
    }

    #[test]
    fn events_api_enforces_required_and_immutable_fields() {
        let fields = |event: Value| create::<EventsApiEvents>(event).1;
        let bare = json!({ "regarding": { "namespace": "p" }, "metadata": { "namespace": "p" } });
        assert_eq!(fields(bare), ["eventTime", "type"]);
        let mut late = (EventsApiEvents::KIND.example)();
        late["deprecatedCount"] = 2.into();
        late["series"] = json!({ "count": 1 });
        assert_eq!(fields(late), ["series.count", "series.lastObservedTime", "count"]);
        let old = create::<EventsApiEvents>((EventsApiEvents::KIND.example)()).0;
        let mut new = old.clone();
        new["note"] = "Other.".into();
        new["series"] = json!({ "count": 2, "lastObservedTime": "2026-01-02T03:04:05.000000Z" });
        let errors = served::<EventsApiEvents>().validate(Some(&old), &new);
        assert_eq!(errors[0].field, "message");
        assert_eq!(errors.len(), 1);
    }

    #[test]
    fn core_events_must_be_in_the_namespace_of_their_object() {
        let mut event = (CoreEvents::KIND.example)();
        assert!(create::<CoreEvents>(event.clone()).1.is_empty());
        event["involvedObject"]["namespace"] = "other".into();
        assert_eq!(create::<CoreEvents>(event).1, ["involvedObject.namespace"]);
    }
}
