//! An object of a tenant cluster, in the encoding in which its API server stores it: protobuf for the built-in kinds,
//! and JSON for custom resources.
//!
//! Only the metadata is decoded. The API server accepts both encodings, so the rest is sent back as it is.

use bytes::Bytes;
use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC, METADATA, RawMessage, STATUS, encode, encode_bool};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

// Field numbers of `runtime.Unknown` and its `TypeMeta`, from the `generated.proto` files of k8s.io/apimachinery.
const ENVELOPE_TYPE: u32 = 1;
const API_VERSION: u32 = 1;
const KIND: u32 = 2;

// Those of `ObjectMeta`.
const NAME: u32 = 1;
const NAMESPACE: u32 = 3;
const UID: u32 = 5;
const RESOURCE_VERSION: u32 = 6;
const DELETION_TIMESTAMP: u32 = 9;
const LABELS: u32 = 11;
const ANNOTATIONS: u32 = 12;
const OWNER_REFERENCES: u32 = 13;
const FINALIZERS: u32 = 14;

// Those of `OwnerReference`.
const OWNER_KIND: u32 = 1;
const OWNER_NAME: u32 = 3;
const OWNER_UID: u32 = 4;
const OWNER_API_VERSION: u32 = 5;
const OWNER_CONTROLLER: u32 = 6;
const OWNER_BLOCKS_DELETION: u32 = 7;

// Those of an entry of a map.
const MAP_KEY: u32 = 1;
const MAP_VALUE: u32 = 2;

/// The encoding of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Protobuf,
    Json,
}

impl Format {
    pub(super) const fn media_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
            Self::Json => "application/json",
        }
    }
}

/// The part of `ObjectMeta` that a restore reads or writes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Metadata {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) uid: String,
    pub(super) resource_version: String,
    #[serde(rename = "deletionTimestamp", deserialize_with = "is_set", skip_serializing)]
    pub(super) is_deleting: bool,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) owner_references: Vec<Owner>,
    pub(super) finalizers: Vec<String>,
}

/// An owner reference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Owner {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) controller: bool,
    pub(super) block_owner_deletion: bool,
}

/// An object. It may be a Secret in clear text, so it has no `Debug`.
#[derive(Clone)]
pub(super) struct Object {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) metadata: Metadata,
    pub(super) format: Format,
    /// The JSON document, or the protobuf message without its envelope. [`Self::metadata`] replaces its metadata.
    pub(super) body: Bytes,
}

/// The fields of a JSON document that are decoded.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    api_version: String,
    kind: String,
    metadata: Metadata,
}

impl Object {
    /// Decodes a stored value or a response. Returns `None` if it is malformed, or in another encoding.
    pub(super) fn decode(value: &Bytes) -> Option<Self> {
        let Some(envelope) = value.strip_prefix(MAGIC) else {
            let head: Head = serde_json::from_slice(value).ok()?;
            return Some(Self {
                api_version: head.api_version,
                kind: head.kind,
                metadata: head.metadata,
                format: Format::Json,
                body: value.clone(),
            });
        };

        let envelope = RawMessage::parse(envelope)?;
        let type_meta = envelope.child(ENVELOPE_TYPE)?;
        let message = envelope.get(ENVELOPE_OBJECT)?;
        Some(Self {
            api_version: text(&type_meta, API_VERSION),
            kind: text(&type_meta, KIND),
            metadata: Metadata::decode(&RawMessage::parse(message)?.child(METADATA)?)?,
            format: Format::Protobuf,
            body: value.slice_ref(message),
        })
    }

    /// Returns the body of a request that writes this object, or `None` if the object is malformed.
    pub(super) fn encode(&self) -> Option<Bytes> {
        let encoded = match self.format {
            Format::Protobuf => {
                let type_meta = encode(&[(API_VERSION, self.api_version.as_bytes()), (KIND, self.kind.as_bytes())]);
                let message = self.message()?.with(&[(METADATA, &self.metadata.encode())]);
                let envelope = encode(&[(ENVELOPE_TYPE, &type_meta), (ENVELOPE_OBJECT, &message)]);
                [MAGIC, &envelope].concat()
            }
            Format::Json => {
                let mut fields = self.document()?;
                fields.insert("metadata".to_owned(), json!(self.metadata));
                serde_json::to_vec(&fields).ok()?
            }
        };
        Some(encoded.into())
    }

    /// Returns the API group, which is empty for the core group.
    pub(super) fn group(&self) -> &str {
        group_of(&self.api_version)
    }

    /// Returns the group and the kind.
    pub(super) fn group_kind(&self) -> (&str, &str) {
        (self.group(), &self.kind)
    }

    /// Returns the fields of a protobuf object.
    pub(super) fn message(&self) -> Option<RawMessage<'_>> {
        match self.format {
            Format::Protobuf => RawMessage::parse(&self.body),
            Format::Json => None,
        }
    }

    /// Returns the fields of a JSON object.
    pub(super) fn document(&self) -> Option<Map<String, Value>> {
        match self.format {
            Format::Protobuf => None,
            Format::Json => serde_json::from_slice(&self.body).ok(),
        }
    }

    /// Returns true if both have the same labels, annotations and fields. With `has_status`, the status does not count.
    pub(super) fn is_equivalent(&self, other: &Self, has_status: bool) -> bool {
        let content = self.content(has_status);
        self.metadata.labels == other.metadata.labels
            && self.metadata.annotations == other.metadata.annotations
            && content.is_some()
            && content == other.content(has_status)
    }

    fn content(&self, has_status: bool) -> Option<Content> {
        match self.format {
            // In kinds without a status, such as ConfigMap, its number is that of another field.
            Format::Protobuf if has_status => Some(Content::Protobuf(self.message()?.without(&[METADATA, STATUS]))),
            Format::Protobuf => Some(Content::Protobuf(self.message()?.without(&[METADATA]))),
            Format::Json => {
                let mut fields = self.document()?;
                fields.remove("metadata");
                if has_status {
                    fields.remove("status");
                }
                Some(Content::Json(fields))
            }
        }
    }
}

/// The fields of an object that its user has set. The API server encodes equal protobuf messages as equal bytes.
#[derive(PartialEq)]
enum Content {
    Protobuf(Vec<u8>),
    Json(Map<String, Value>),
}

impl Metadata {
    /// Decodes an `ObjectMeta` in protobuf.
    pub(super) fn decode(message: &RawMessage<'_>) -> Option<Self> {
        let mut owner_references = Vec::new();
        for owner in message.all(OWNER_REFERENCES) {
            let owner = RawMessage::parse(owner)?;
            owner_references.push(Owner {
                api_version: text(&owner, OWNER_API_VERSION),
                kind: text(&owner, OWNER_KIND),
                name: text(&owner, OWNER_NAME),
                uid: text(&owner, OWNER_UID),
                controller: is_true(&owner, OWNER_CONTROLLER),
                block_owner_deletion: is_true(&owner, OWNER_BLOCKS_DELETION),
            });
        }

        let finalizers = message.all(FINALIZERS).map(String::from_utf8_lossy);
        Some(Self {
            name: text(message, NAME),
            namespace: text(message, NAMESPACE),
            uid: text(message, UID),
            resource_version: text(message, RESOURCE_VERSION),
            is_deleting: message.get(DELETION_TIMESTAMP).is_some(),
            labels: decode_map(message, LABELS)?,
            annotations: decode_map(message, ANNOTATIONS)?,
            owner_references,
            finalizers: finalizers.map(String::from).collect(),
        })
    }

    /// Encodes an `ObjectMeta` in protobuf.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut message = encode(&[
            (NAME, self.name.as_bytes()),
            (NAMESPACE, self.namespace.as_bytes()),
            (UID, self.uid.as_bytes()),
            (RESOURCE_VERSION, self.resource_version.as_bytes()),
        ]);

        for (number, map) in [(LABELS, &self.labels), (ANNOTATIONS, &self.annotations)] {
            for (key, value) in map {
                let entry = encode(&[(MAP_KEY, key.as_bytes()), (MAP_VALUE, value.as_bytes())]);
                message.extend(encode(&[(number, &entry)]));
            }
        }
        for owner in &self.owner_references {
            message.extend(encode(&[(OWNER_REFERENCES, &owner.encode())]));
        }
        for finalizer in &self.finalizers {
            message.extend(encode(&[(FINALIZERS, finalizer.as_bytes())]));
        }
        message
    }
}

impl Owner {
    fn encode(&self) -> Vec<u8> {
        let mut message = encode(&[
            (OWNER_KIND, self.kind.as_bytes()),
            (OWNER_NAME, self.name.as_bytes()),
            (OWNER_UID, self.uid.as_bytes()),
            (OWNER_API_VERSION, self.api_version.as_bytes()),
        ]);
        message.extend(encode_bool(OWNER_CONTROLLER, self.controller));
        message.extend(encode_bool(OWNER_BLOCKS_DELETION, self.block_owner_deletion));
        message
    }
}

/// Returns the group in an API version.
pub(super) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _version)| group)
}

/// Returns a string field. It is empty if it is absent.
pub(super) fn text(message: &RawMessage<'_>, number: u32) -> String {
    String::from_utf8_lossy(message.get(number).unwrap_or_default()).into_owned()
}

/// Returns a boolean field. It is false if it is absent.
pub(super) fn is_true(message: &RawMessage<'_>, number: u32) -> bool {
    matches!(message.get(number), Some([1]))
}

fn decode_map(message: &RawMessage<'_>, number: u32) -> Option<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    for entry in message.all(number) {
        let entry = RawMessage::parse(entry)?;
        map.insert(text(&entry, MAP_KEY), text(&entry, MAP_VALUE));
    }
    Some(map)
}

fn is_set<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Option::<IgnoredAny>::deserialize(deserializer).map(|value| value.is_some())
}
