//! On-disk encoding of the state machine's records: a format byte, fixed-size big-endian fields, and a variable-length
//! tail.
//!
//! Fixed fields are used instead of protobuf because a range request decodes one record per key.

use crate::error::StoreError;
use crate::mvcc::index::Version;
use crate::pb;
use crate::pb::command::Owner;
use bytes::Bytes;
use hanse_meta::{HostFence, StoreLimits};
use prost::Message;
use std::collections::BTreeSet;

/// Format of all records. Unknown formats are rejected.
const FORMAT: u8 = 1;
const VERSION_HEADER_SIZE: usize = 26;
const EVENT_HEADER_SIZE: usize = 34;
const PUT: u8 = 0;
const DELETE: u8 = 1;

struct FieldReader<'a> {
    record_name: &'static str,
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    fn new(record_name: &'static str, raw: &'a [u8]) -> Result<Self, StoreError> {
        match raw.split_first() {
            Some((&FORMAT, rest)) => Ok(Self { record_name, rest }),
            Some((format, _)) => Err(StoreError::Corrupt(format!(
                "{record_name} record has unknown format {format}"
            ))),
            None => Err(StoreError::Corrupt(format!("empty {record_name} record"))),
        }
    }

    fn read_u8(&mut self) -> Result<u8, StoreError> {
        let (byte, rest) = self.rest.split_first().ok_or_else(|| self.truncated())?;
        self.rest = rest;
        Ok(*byte)
    }

    fn read_i64(&mut self) -> Result<i64, StoreError> {
        let (number, rest) = self.rest.split_first_chunk().ok_or_else(|| self.truncated())?;
        self.rest = rest;
        Ok(i64::from_be_bytes(*number))
    }

    fn truncated(&self) -> StoreError {
        StoreError::Corrupt(format!("{} record is truncated", self.record_name))
    }
}

fn encode_header(kind: Option<u8>, numbers: &[i64], tail: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 + numbers.len() * 8 + tail);
    out.push(FORMAT);
    out.extend(kind);
    for number in numbers {
        out.extend_from_slice(&number.to_be_bytes());
    }
    out
}

/// Encodes one version of a key for the `key` column family.
pub(crate) fn encode_version(version: &Version, value: &[u8]) -> Vec<u8> {
    let kind = if version.is_tombstone() { DELETE } else { PUT };
    let mut out = encode_header(
        Some(kind),
        &[version.created, version.version, version.lease],
        value.len(),
    );
    out.extend_from_slice(value);
    out
}

/// Decodes the metadata of a version, without its value.
pub(crate) fn decode_version(raw: &[u8], modified: i64) -> Result<Version, StoreError> {
    let mut fields = FieldReader::new("version", raw)?;
    let tombstone = fields.read_u8()? == DELETE;
    let created = fields.read_i64()?;
    let version = fields.read_i64()?;
    let lease = fields.read_i64()?;

    if tombstone != (version == 0) {
        return Err(StoreError::Corrupt(format!(
            "version record at revision {modified} is inconsistent"
        )));
    }

    let size = u32::try_from(fields.rest.len()).unwrap_or(u32::MAX);
    Ok(Version {
        modified,
        created,
        version,
        lease,
        size,
    })
}

/// Returns the value of a version record.
pub(crate) fn version_value(raw: &Bytes) -> Result<Bytes, StoreError> {
    if raw.len() < VERSION_HEADER_SIZE {
        return Err(StoreError::Corrupt("version record is truncated".to_owned()));
    }
    Ok(raw.slice(VERSION_HEADER_SIZE..))
}

/// Builds an etcd `KeyValue` from a version and its value.
pub(crate) fn key_value(key: Bytes, version: &Version, value: Bytes) -> pb::KeyValue {
    pb::KeyValue {
        key,
        create_revision: version.created,
        mod_revision: version.modified,
        version: version.version,
        value,
        lease: version.lease,
    }
}

/// An event in the `rev` column family. Values are stored only in version records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventRecord {
    pub(crate) version: Version,
    /// Revision of the previous version, or 0 if there is none.
    pub(crate) previous: i64,
    pub(crate) key: Bytes,
}

impl EventRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Version {
            created,
            version,
            lease,
            ..
        } = self.version;
        let kind = if self.version.is_tombstone() { DELETE } else { PUT };
        let mut out = encode_header(Some(kind), &[created, version, lease, self.previous], self.key.len());
        out.extend_from_slice(&self.key);
        out
    }

    pub(crate) fn decode(raw: &[u8], modified: i64) -> Result<Self, StoreError> {
        let mut fields = FieldReader::new("event", raw)?;
        fields.read_u8()?;
        let created = fields.read_i64()?;
        let version = fields.read_i64()?;
        let lease = fields.read_i64()?;
        let previous = fields.read_i64()?;

        let key = Bytes::copy_from_slice(&raw[EVENT_HEADER_SIZE..]);
        Ok(Self {
            version: Version {
                modified,
                created,
                version,
                lease,
                size: 0,
            },
            previous,
            key,
        })
    }
}

/// A lease in the `lease` column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRecord {
    pub(crate) ttl: i64,
    pub(crate) deadline: i64,
}

impl LeaseRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_header(None, &[self.ttl, self.deadline], 0)
    }

    pub(crate) fn decode(raw: &[u8]) -> Result<Self, StoreError> {
        let mut fields = FieldReader::new("lease", raw)?;
        Ok(Self {
            ttl: fields.read_i64()?,
            deadline: fields.read_i64()?,
        })
    }
}

/// The group's revision and clock, in the `meta` column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateRecord {
    pub(crate) revision: i64,
    pub(crate) clock_millis: i64,
}

impl StateRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_header(None, &[self.revision, self.clock_millis], 0)
    }

    pub(crate) fn decode(raw: &[u8]) -> Result<Self, StoreError> {
        let mut fields = FieldReader::new("state", raw)?;
        Ok(Self {
            revision: fields.read_i64()?,
            clock_millis: fields.read_i64()?,
        })
    }
}

/// An alarm of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Alarm {
    pub(crate) member: u64,
    /// The numeric [`pb::AlarmType`]. Types from newer versions are preserved and reported.
    pub(crate) kind: i32,
}

/// The group's feature level, in the `meta` column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LevelRecord {
    pub(crate) level: u32,
}

impl LevelRecord {
    pub(crate) fn encode(self) -> Vec<u8> {
        encode_header(None, &[i64::from(self.level)], 0)
    }

    pub(crate) fn decode(raw: &[u8]) -> Result<Self, StoreError> {
        let mut fields = FieldReader::new("level", raw)?;
        let level = u32::try_from(fields.read_i64()?).map_err(|_| fields.truncated())?;
        Ok(Self { level })
    }
}

/// ID of the unfinished restore that keeps a key space without data closed.
pub(crate) const AWAITING_RESTORE: u64 = u64::MAX;

/// State of the latest restore of a key space, as stored in its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoreState {
    pub(crate) id: u64,
    pub(crate) done: bool,
}

impl RestoreState {
    /// Returns the state of an unfinished restore.
    pub(crate) const fn in_progress(id: u64) -> Self {
        Self { id, done: false }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.done
    }
}

/// Metadata of a key space, in the `meta` column family. The owner, restore and alarms follow the fixed fields.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SpaceRecord {
    pub(crate) compact_revision: i64,
    pub(crate) fence: HostFence,
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) limits: StoreLimits,
    /// Bytes that a lowered limit has left above it. The reserve begins after them.
    pub(crate) excess_bytes: u64,
    /// The latest restore of the key space, which may still be in progress.
    pub(crate) restore: Option<RestoreState>,
    pub(crate) owner: Owner,
}

impl SpaceRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let fixed = [
            self.compact_revision,
            self.fence.epoch.cast_signed(),
            self.fence.revoked_through.cast_signed(),
            self.limits.bytes.cast_signed(),
            self.limits.keys.cast_signed(),
            i64::from(self.limits.writes_per_second),
            self.excess_bytes.cast_signed(),
        ];
        let mut out = encode_header(None, &fixed, 0);
        out.extend(self.owner.encode_length_delimited_to_vec());

        out.push(u8::from(self.restore.is_some()));
        if let Some(restore) = self.restore {
            out.extend(restore.id.to_be_bytes());
            out.push(u8::from(restore.done));
        }

        for alarm in &self.alarms {
            out.extend(alarm.member.to_be_bytes());
            out.extend(i64::from(alarm.kind).to_be_bytes());
        }
        out
    }

    pub(crate) fn decode(raw: &[u8]) -> Result<Self, StoreError> {
        let mut fields = FieldReader::new("space", raw)?;
        let compact_revision = fields.read_i64()?;
        let fence = HostFence {
            epoch: fields.read_i64()?.cast_unsigned(),
            revoked_through: fields.read_i64()?.cast_unsigned(),
        };
        let limits = StoreLimits {
            bytes: fields.read_i64()?.cast_unsigned(),
            keys: fields.read_i64()?.cast_unsigned(),
            writes_per_second: u32::try_from(fields.read_i64()?).map_err(|_| fields.truncated())?,
        };
        let excess_bytes = fields.read_i64()?.cast_unsigned();
        let owner = Owner::decode_length_delimited(&mut fields.rest)
            .map_err(|error| StoreError::Corrupt(format!("space record has a malformed owner: {error}")))?;

        let mut restore = None;
        if fields.read_u8()? != 0 {
            restore = Some(RestoreState {
                id: fields.read_i64()?.cast_unsigned(),
                done: fields.read_u8()? != 0,
            });
        }

        let mut alarms = BTreeSet::new();
        while !fields.rest.is_empty() {
            let member = fields.read_i64()?.cast_unsigned();
            let kind = fields.read_i64()?;
            let kind = i32::try_from(kind).map_err(|_| fields.truncated())?;
            alarms.insert(Alarm { member, kind });
        }

        Ok(Self {
            compact_revision,
            fence,
            alarms,
            limits,
            excess_bytes,
            restore,
            owner,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn records_round_trip(
            modified in 1i64.., created in 1i64.., version in 1i64.., lease: i64, previous: i64,
            key: Vec<u8>, value: Vec<u8>,
        ) {
            let size = u32::try_from(value.len()).unwrap();
            let original = Version { modified, created, version, lease, size };
            let raw = Bytes::from(encode_version(&original, &value));
            prop_assert_eq!(decode_version(&raw, modified).unwrap(), original);
            prop_assert_eq!(version_value(&raw).unwrap(), value);
            let event = EventRecord { version: Version { size: 0, ..original }, previous, key: key.into() };
            prop_assert_eq!(EventRecord::decode(&event.encode(), modified).unwrap(), event);
        }

        #[test]
        fn space_record_round_trips(
            compact_revision: i64, fence: (u64, u64), alarms: BTreeSet<(u64, i32)>, limits: (u64, u64, u32),
            restore: Option<(u64, bool)>, floor: Option<i64>, excess_bytes: Option<u64>,
        ) {
            let restore = restore.map(|(id, done)| RestoreState { id, done });
            let limits = StoreLimits { bytes: limits.0, keys: limits.1, writes_per_second: limits.2 };
            let alarms = alarms.into_iter().map(|(member, kind)| Alarm { member, kind }).collect();
            let fence = HostFence { epoch: fence.0, revoked_through: fence.1 };
            let owner = Owner { floor, ..Owner::default() };
            let excess_bytes = excess_bytes.unwrap_or(0);
            let original = SpaceRecord { compact_revision, fence, alarms, limits, excess_bytes, restore, owner };
            let raw = original.encode();
            prop_assert_eq!(SpaceRecord::decode(&raw).unwrap(), original);
            prop_assert!(SpaceRecord::decode(&raw[..raw.len() - 1]).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(raw: Vec<u8>) {
            let _errors = (
                decode_version(&raw, 1).is_err(),
                EventRecord::decode(&raw, 1).is_err(),
                LeaseRecord::decode(&raw).is_err(),
                StateRecord::decode(&raw).is_err(),
                SpaceRecord::decode(&raw).is_err(),
                LevelRecord::decode(&raw).is_err(),
            );
        }
    }
}
