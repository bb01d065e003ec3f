//! The format of a file of changes: length-delimited [`Revision`]s in ascending order. It has no header, so files are
//! merged by joining them. The storage authenticates it, and its snapshot has the format version. No I/O.

use bytes::{Buf as _, Bytes, BytesMut};
use hanse_api::Timestamp;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_state::pb::event::EventType;
use hanse_state::pb::{Event, KeyValue};
use prost::Message;
use std::collections::BTreeMap;

/// The archived changes of one revision.
#[derive(Message)]
pub(crate) struct Revision {
    /// Time at which they were received, in milliseconds since the Unix epoch. It never decreases within a chain.
    #[prost(int64, tag = "1")]
    pub(crate) time_millis: i64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) events: Vec<Event>,
}

/// The last value of each key that has changed. It is `None` for a deleted key.
pub(crate) type LastValues = BTreeMap<Bytes, Option<KeyValue>>;

/// Folds the files of a chain into the last value that each key had at one time.
pub(crate) struct Fold {
    at: Timestamp,
    /// The start of a revision whose rest is in the next chunk.
    buffer: BytesMut,
    values: LastValues,
    is_complete: bool,
}

impl Fold {
    pub(crate) fn new(at: Timestamp) -> Self {
        Self {
            at,
            buffer: BytesMut::new(),
            values: LastValues::new(),
            is_complete: false,
        }
    }

    /// Returns true once a later revision has been seen, so that no further file is needed.
    pub(crate) const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Adds the next bytes of the files.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), prost::DecodeError> {
        if self.is_complete {
            return Ok(());
        }

        self.buffer.extend_from_slice(chunk);
        while let Some(revision) = self.next_revision()? {
            if revision.time_millis > self.at.as_millis() && !is_planted(Bug::LaterChanges) {
                self.is_complete = true;
                break;
            }
            for event in revision.events {
                let is_put = event.r#type() == EventType::Put;
                if let Some(stored) = event.kv {
                    self.values.insert(stored.key.clone(), is_put.then_some(stored));
                }
            }
        }
        Ok(())
    }

    fn next_revision(&mut self) -> Result<Option<Revision>, prost::DecodeError> {
        let mut rest = &self.buffer[..];
        let length = prost::decode_length_delimiter(&mut rest).ok();
        let Some(body) = length.and_then(|length| rest.get(..length)) else {
            return Ok(None);
        };

        // Decoding from a slice copies the values, so that none keeps a whole chunk alive.
        let revision = Revision::decode(body)?;
        let consumed = self.buffer.len() - rest.len() + body.len();
        self.buffer.advance(consumed);
        Ok(Some(revision))
    }

    /// Returns the result, or `None` if the files have ended within a revision.
    pub(crate) fn finish(self) -> Option<LastValues> {
        (self.is_complete || self.buffer.is_empty()).then_some(self.values)
    }
}
