//! Kubernetes events (`core/v1`), with the fields that Hanse writes and reads.

use crate::kinds::EVENTS;
use crate::meta::is_default;
use hanse_meta::condition::clip;
use hanse_meta::{ObjectMeta, Timestamp};
use serde::{Deserialize, Serialize};

/// Severity of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventType {
    /// Something may need attention.
    Warning,
    /// Information. Any other text is also read as this.
    #[default]
    #[serde(other)]
    Normal,
}

impl EventType {
    /// Returns the type as the API spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "Warning",
            Self::Normal => "Normal",
        }
    }
}

/// What an event says, before it has an object and a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Severity.
    pub event_type: EventType,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Description for users.
    pub message: String,
}

impl Notice {
    /// Creates a notice. The message is cut after 1024 bytes.
    pub fn new(is_warning: bool, reason: &str, message: impl AsRef<str>) -> Self {
        Self {
            event_type: if is_warning {
                EventType::Warning
            } else {
                EventType::Normal
            },
            reason: reason.to_owned(),
            message: clip(message.as_ref()),
        }
    }

    /// Creates a notice of type `Normal`.
    pub fn normal(reason: &str, message: impl AsRef<str>) -> Self {
        Self::new(false, reason, message)
    }

    /// Creates a notice of type `Warning`.
    pub fn warning(reason: &str, message: impl AsRef<str>) -> Self {
        Self::new(true, reason, message)
    }
}

/// The object that an event is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InvolvedObject {
    /// Group and version.
    pub api_version: String,
    /// Kind.
    pub kind: String,
    /// Empty for cluster-scoped kinds.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// Name.
    pub name: String,
    /// UID.
    pub uid: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Source {
    component: String,
}

/// An event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Event {
    api_version: String,
    kind: String,
    /// Standard object metadata.
    pub metadata: ObjectMeta,
    /// The object that the event is about.
    pub involved_object: InvolvedObject,
    /// Severity.
    #[serde(rename = "type")]
    pub event_type: EventType,
    /// Machine-readable reason, in CamelCase.
    pub reason: String,
    /// Description of the latest occurrence.
    pub message: String,
    /// Time of the first occurrence.
    pub first_timestamp: Option<Timestamp>,
    /// Time of the latest occurrence.
    pub last_timestamp: Option<Timestamp>,
    /// Number of occurrences.
    pub count: i64,
    source: Source,
    reporting_component: String,
    reporting_instance: String,
}

impl Event {
    /// Creates the first occurrence of an event that `component` reports. The caller fills in the metadata.
    pub fn new(component: &str, involved_object: InvolvedObject, notice: &Notice, now: Timestamp) -> Self {
        let component = component.to_owned();
        Self {
            api_version: EVENTS.version.to_owned(),
            kind: EVENTS.kind.to_owned(),
            involved_object,
            event_type: notice.event_type,
            reason: notice.reason.clone(),
            message: notice.message.clone(),
            first_timestamp: Some(now),
            last_timestamp: Some(now),
            count: 1,
            reporting_component: component.clone(),
            source: Source { component },
            ..Self::default()
        }
    }

    /// Makes this event the next version of `previous`, after `occurrences` more. Users can write `previous`, so only
    /// fields of a fixed size are taken from it.
    pub fn repeat(&mut self, previous: Self, occurrences: i64) {
        self.metadata.uid = previous.metadata.uid;
        self.metadata.creation_timestamp = previous.metadata.creation_timestamp;
        self.first_timestamp = previous.first_timestamp;
        self.count = previous.count.saturating_add(occurrences).clamp(1, i32::MAX.into());
    }
}
