//! Hash chain of the audit log: construction and verification.
//!
//! An event is an `audit.k8s.io/v1` Event in canonical JSON: sorted keys and no white space, as `jq -cS .` prints it.
//! Each event has a [`Link`] that contains the hash of the previous link, so changing, removing or inserting an event
//! invalidates all later ones. The hash input is plain text ([`Link::hash_input`]), so it can be checked with standard
//! tools.
//!
//! The state machine creates the links, because it knows the order of changes. Their format is therefore part of the
//! replicated state and may change only with a new feature level.

use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Format version, the first line of the hash input.
const FORMAT_VERSION: &str = "hanse-audit-1";
/// Previous hash of the first event in a chain.
pub const GENESIS: &str = "0000000000000000000000000000000000000000000000000000000000000000";
/// Name of the AuditChain object that records the end of the chain.
pub const HEAD: &str = "head";
/// Name of the AuditChain object that records the start of the chain, once retention has removed the oldest events.
pub const ANCHOR: &str = "anchor";
/// Width of the zero-padded sequence number in object names, so that names sort in event order.
const DIGITS: usize = 20;
/// Prefix of the annotations that carry the link of an exported event.
const EXPORT_ANNOTATION_PREFIX: &str = "audit.hanse.dev/";

/// Function that returns SHA-256 in lower-case hex. The caller supplies it, so this crate needs no crypto library.
pub type Digest = fn(&[u8]) -> String;

/// A position in a chain: the sequence number and hash of one event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Raft group that the chain belongs to.
    pub group: u32,
    /// Hash of the event.
    pub hash: String,
    /// Sequence number of the event, or 0 before the first event.
    pub sequence: u64,
}

/// Metadata that links one event into the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Time at which the change was applied, in milliseconds. It is the store's time, which never decreases.
    pub at: i64,
    /// Raft group that the chain belongs to.
    pub group: u32,
    /// Hash of the event and of all other fields of this link.
    pub hash: String,
    /// Hash of the previous event.
    pub previous: String,
    /// Revision of the change that the event was written with.
    pub revision: i64,
    /// Sequence number of the event. Numbers start at 1 and have no gaps.
    pub sequence: u64,
}

impl Head {
    /// Returns the position before the first event.
    pub fn start(group: u32) -> Self {
        Self {
            group,
            hash: GENESIS.to_owned(),
            sequence: 0,
        }
    }

    /// Returns the link that appends `event`, which must be canonical JSON.
    pub fn chain(&self, revision: i64, at: i64, event: &str, digest: Digest) -> Link {
        let mut link = Link {
            at,
            group: self.group,
            hash: String::new(),
            previous: self.hash.clone(),
            revision,
            sequence: self.sequence.saturating_add(1),
        };
        link.hash = digest(link.hash_input(event).as_bytes());
        link
    }

    /// Serializes this position as an AuditChain object.
    pub fn to_object(&self, name: &str) -> String {
        let Self { group, hash, sequence } = self;
        format!(
            r#"{{"apiVersion":"hanse.dev/v1","kind":"AuditChain","metadata":{{"name":"{name}"}},"spec":{{"group":{group},"hash":"{hash}","sequence":{sequence}}}}}"#
        )
    }

    /// Parses an AuditChain object.
    pub fn from_object(object: &[u8]) -> Option<Self> {
        let object: Value = serde_json::from_slice(object).ok()?;
        Self::deserialize(&object["spec"]).ok()
    }
}

impl Link {
    /// Returns the text that is hashed for this link.
    pub fn hash_input(&self, event: &str) -> String {
        let Self {
            at,
            group,
            previous,
            revision,
            sequence,
            ..
        } = self;
        format!("{FORMAT_VERSION}\n{group}\n{sequence}\n{revision}\n{at}\n{previous}\n{event}")
    }

    /// Returns the position of this event.
    pub fn head(&self) -> Head {
        Head {
            group: self.group,
            hash: self.hash.clone(),
            sequence: self.sequence,
        }
    }

    /// Returns the name of the event's object.
    pub fn name(&self) -> String {
        name(self.sequence)
    }

    /// Serializes the event as an Event object of the management API.
    pub fn to_object(&self, event: &str) -> String {
        let Self {
            at,
            group,
            hash,
            previous,
            revision,
            sequence,
        } = self;
        let name = self.name();
        let created = Timestamp::from_millis(*at);
        format!(
            r#"{{"apiVersion":"management.loft.sh/v1","kind":"Event","metadata":{{"creationTimestamp":"{created}","name":"{name}"}},"spec":{{"at":{at},"group":{group},"hash":"{hash}","previous":"{previous}","revision":{revision},"sequence":{sequence}}},"status":{event}}}"#
        )
    }
}

/// Returns the object name for a sequence number.
pub fn name(sequence: u64) -> String {
    format!("{sequence:0DIGITS$}")
}

/// Converts a management API event to an `audit.k8s.io/v1` event with its link in annotations.
pub fn export(object: &Value) -> Value {
    let mut event = object["status"].clone();
    let link = object["spec"].as_object().cloned().unwrap_or_default();
    let mut annotations = event["annotations"].as_object().cloned().unwrap_or_default();
    for (field, value) in link {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        annotations.insert(format!("{EXPORT_ANNOTATION_PREFIX}{field}"), text.into());
    }

    if let Some(event) = event.as_object_mut() {
        event.insert("annotations".into(), annotations.into());
    }
    event
}

/// Reverses [`export`]. Returns the link and the event in canonical form.
pub fn import(mut exported: Value) -> Option<(Link, String)> {
    let annotations = exported.get_mut("annotations")?.as_object_mut()?;
    let mut link = Map::new();
    annotations.retain(|name, value| match name.strip_prefix(EXPORT_ANNOTATION_PREFIX) {
        Some(field) => {
            let text = value.as_str().unwrap_or_default();
            let number = text
                .parse::<i64>()
                .ok()
                .filter(|_| !matches!(field, "hash" | "previous"));
            link.insert(field.to_owned(), number.map_or_else(|| text.into(), Value::from));
            false
        }
        None => true,
    });
    let link = Link::deserialize(Value::Object(link)).ok()?;
    Some((link, exported.to_string()))
}

/// Error from verifying a chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// A range of events is missing.
    #[error("events {from} to {to} are missing")]
    Missing {
        /// First missing sequence number.
        from: u64,
        /// Last missing sequence number.
        to: u64,
    },
    /// An event does not match its hash.
    #[error("event {0} was changed: its content does not match its hash")]
    Changed(u64),
    /// An event was replaced and its hash recomputed.
    #[error("event {0} was replaced: the next event or the chain head records a different hash")]
    Replaced(u64),
    /// An event is out of order or was inserted.
    #[error("event {0} is out of order or was inserted")]
    OutOfOrder(u64),
    /// An object is not an audit event.
    #[error("{0:?} is not an audit event")]
    NotAnEvent(String),
}

/// Verifies a chain from its start, one event at a time.
#[derive(Clone, Debug)]
pub struct Verifier {
    digest: Digest,
    last: Option<Head>,
    revision: i64,
    at: i64,
    count: u64,
}

impl Verifier {
    /// Creates a verifier that starts after `anchor`. Without an anchor, the first event is trusted as the start.
    pub fn new(anchor: Option<Head>, digest: Digest) -> Self {
        Self {
            digest,
            last: anchor,
            revision: i64::MIN,
            at: i64::MIN,
            count: 0,
        }
    }

    /// Returns the number of events verified so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the position of the last verified event.
    pub fn last(&self) -> Option<&Head> {
        self.last.as_ref()
    }

    /// Verifies the next event, given as a management API object.
    ///
    /// # Errors
    ///
    /// Returns an error if the object is malformed or does not continue the chain.
    pub fn verify_object(&mut self, object: &Value) -> Result<(), ChainError> {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let not_an_event = || ChainError::NotAnEvent(name.to_owned());
        let link = Link::deserialize(&object["spec"]).map_err(|_| not_an_event())?;
        if link.name() != name {
            return Err(ChainError::OutOfOrder(link.sequence));
        }

        let version = object["metadata"]["resourceVersion"].as_str();
        if version.is_some_and(|version| version != link.revision.to_string()) {
            return Err(ChainError::Changed(link.sequence));
        }
        self.verify_event(&link, &object["status"].to_string())
    }

    /// Verifies the next event.
    ///
    /// # Errors
    ///
    /// Returns an error if the event does not match its hash or does not continue the chain.
    pub fn verify_event(&mut self, link: &Link, event: &str) -> Result<(), ChainError> {
        if let Some(last) = &self.last {
            let next = last.sequence.saturating_add(1);
            if link.sequence > next {
                let to = link.sequence.saturating_sub(1);
                return Err(ChainError::Missing { from: next, to });
            }
            if link.sequence < next || link.group != last.group {
                return Err(ChainError::OutOfOrder(link.sequence));
            }
        }

        if (self.digest)(link.hash_input(event).as_bytes()) != link.hash {
            return Err(ChainError::Changed(link.sequence));
        }
        if let Some(last) = self.last.as_ref().filter(|last| last.hash != link.previous) {
            return Err(ChainError::Replaced(last.sequence));
        }
        if link.revision < self.revision || link.at < self.at {
            return Err(ChainError::OutOfOrder(link.sequence));
        }

        self.revision = link.revision;
        self.at = link.at;
        self.last = Some(link.head());
        self.count += 1;
        Ok(())
    }

    /// Checks that the chain ends at `head`.
    ///
    /// # Errors
    ///
    /// Returns an error if the last verified event is not `head`.
    pub fn finish(&self, head: &Head) -> Result<(), ChainError> {
        let (sequence, hash) = match &self.last {
            Some(last) => (last.sequence, last.hash.as_str()),
            None => (0, GENESIS),
        };
        if sequence < head.sequence {
            let from = sequence + 1;
            let to = head.sequence;
            return Err(ChainError::Missing { from, to });
        }
        if sequence > head.sequence {
            return Err(ChainError::OutOfOrder(sequence));
        }
        if hash != head.hash {
            return Err(ChainError::Replaced(sequence));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};

    /// Stand-in for SHA-256. Any deterministic hash works for these tests.
    fn digest(bytes: &[u8]) -> String {
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        format!("{:064x}", hasher.finish())
    }

    fn chain(events: u32) -> (Vec<Value>, Head) {
        let mut head = Head::start(0);
        let mut objects = Vec::new();
        for n in 0..events {
            let event = json!({ "verb": "create", "n": n, "annotations": { "a": "b" } }).to_string();
            let link = head.chain(10 + i64::from(n), 1000 + i64::from(n), &event, digest);
            let mut object: Value = serde_json::from_str(&link.to_object(&event)).unwrap();
            object["metadata"]["resourceVersion"] = link.revision.to_string().into();
            objects.push(object);
            head = link.head();
        }
        (objects, head)
    }

    fn verify(objects: &[Value], anchor: Option<Head>, head: &Head) -> Result<u64, ChainError> {
        let mut verifier = Verifier::new(anchor, digest);
        for object in objects {
            verifier.verify_object(object)?;
        }
        verifier.finish(head).map(|()| verifier.count())
    }

    #[test]
    fn intact_chain_verifies_from_start_and_from_anchor() {
        let (objects, head) = chain(5);
        assert_eq!(verify(&objects, Some(Head::start(0)), &head), Ok(5));
        let anchor = Link::deserialize(&objects[1]["spec"]).unwrap().head();
        assert_eq!(verify(&objects[2..], Some(anchor.clone()), &head), Ok(3));
        assert_eq!(Head::from_object(anchor.to_object(ANCHOR).as_bytes()), Some(anchor));
        assert_eq!(verify(&[], Some(Head::start(0)), &Head::start(0)), Ok(0));
    }

    #[test]
    fn tampering_is_detected() {
        let (objects, head) = chain(5);
        let start = || Some(Head::start(0));
        let mut changed = objects.clone();
        changed[2]["status"]["verb"] = "get".into();
        assert_eq!(verify(&changed, start(), &head), Err(ChainError::Changed(3)));
        let mut forged = changed.clone();
        let mut link = Link::deserialize(&forged[2]["spec"]).unwrap();
        link.hash = digest(link.hash_input(&forged[2]["status"].to_string()).as_bytes());
        forged[2]["spec"] = serde_json::to_value(&link).unwrap();
        assert_eq!(verify(&forged, start(), &head), Err(ChainError::Replaced(3)));
        let mut shorter = objects.clone();
        shorter.remove(2);
        assert_eq!(
            verify(&shorter, start(), &head),
            Err(ChainError::Missing { from: 3, to: 3 })
        );
        assert_eq!(
            verify(&objects[..3], start(), &head),
            Err(ChainError::Missing { from: 4, to: 5 })
        );
        assert_eq!(
            verify(&objects[1..], start(), &head),
            Err(ChainError::Missing { from: 1, to: 1 })
        );
        let mut swapped = objects.clone();
        swapped.swap(1, 2);
        assert!(verify(&swapped, start(), &head).is_err());
        let mut renamed = objects.clone();
        renamed[0]["metadata"]["name"] = name(9).into();
        assert_eq!(verify(&renamed, start(), &head), Err(ChainError::OutOfOrder(1)));
        let mut moved = objects;
        moved[4]["metadata"]["resourceVersion"] = "99".into();
        assert_eq!(verify(&moved, start(), &head), Err(ChainError::Changed(5)));
    }

    #[test]
    fn exported_events_verify_offline() {
        let (objects, head) = chain(3);
        let mut verifier = Verifier::new(None, digest);
        for object in &objects {
            let exported = export(object);
            assert_eq!(exported["verb"], "create");
            let (link, event) = import(exported).unwrap();
            verifier.verify_event(&link, &event).unwrap();
        }
        assert_eq!(verifier.finish(&head), Ok(()));
        assert_eq!(import(json!({ "annotations": {} })), None);
    }
}
