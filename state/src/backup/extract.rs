//! Extracts one key space from a backup, so that restoring one tenant does not upload the data of others.

use super::format::{BackupEntry, BackupReader, FrameEncoder};
use super::take::Emit;
use super::{BackupError, Header};
use crate::keys::KeySpace;
use crate::pb::backup::{SpaceEnd, frame::Frame};
use std::io::Read;

/// Reads a backup from `input` and passes a backup of only `space` to `emit`. The input is read to its end, because
/// only then is it known to be intact, so an error can occur after data has been emitted.
///
/// # Errors
///
/// Returns an error if the input is damaged, the key space is missing or incomplete, or `emit` fails.
pub fn extract(input: impl Read, space: &KeySpace, emit: &mut Emit<'_>) -> Result<(), BackupError> {
    let mut reader = BackupReader::new(input)?;
    let mut encoder = FrameEncoder::new();
    let header = Header {
        tenant: space.tenant().to_owned(),
        ..reader.header().clone()
    };
    emit(encoder.frame(Frame::Header(header)))?;
    let mut inside = false;
    let mut found = false;
    let mut available = Vec::new();
    let mut head = None;
    while let Some(entry) = reader.next_entry()? {
        let frame = match entry {
            BackupEntry::Group(group) => {
                head = Some(Frame::Group(group));
                None
            }
            BackupEntry::Space(name, header) => {
                inside = name == *space;
                found |= inside;
                if !name.tenant().is_empty() {
                    available.push(name.tenant().to_owned());
                }
                if inside && header.restore_id != 0 {
                    return Err(BackupError::IncompleteSpace(header.tenant));
                }
                inside.then_some(Frame::Space(header))
            }
            BackupEntry::Rows(rows) => inside.then_some(Frame::Rows(rows)),
            BackupEntry::SpaceEnd(end) => inside.then_some(Frame::SpaceEnd(SpaceEnd {
                keys: end.keys,
                leases: end.leases,
                bytes: end.bytes,
                hash: end.hash,
            })),
        };
        for frame in head.take_if(|_| frame.is_some()).into_iter().chain(frame) {
            emit(encoder.frame(frame))?;
        }
    }
    if !found {
        let expected = space.tenant().to_owned();
        return Err(BackupError::TenantNotFound { expected, available });
    }
    emit(encoder.trailer())
}
