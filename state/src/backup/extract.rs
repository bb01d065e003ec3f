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
    let mut group_frame = None;
    while let Some(entry) = reader.next_entry()? {
        let frame = match entry {
            BackupEntry::Group(group) => {
                group_frame = Some(Frame::Group(group));
                continue;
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
                Frame::Space(header)
            }
            BackupEntry::Rows(rows) => Frame::Rows(rows),
            BackupEntry::SpaceEnd(end) => Frame::SpaceEnd(SpaceEnd {
                keys: end.keys,
                leases: end.leases,
                bytes: end.bytes,
                hash: end.hash,
            }),
        };
        if !inside {
            continue;
        }

        // A group is copied only once it turns out to contain the key space.
        if let Some(group_frame) = group_frame.take() {
            emit(encoder.frame(group_frame))?;
        }
        emit(encoder.frame(frame))?;
    }

    if !found {
        let expected = space.tenant().to_owned();
        return Err(BackupError::TenantNotFound { expected, available });
    }
    emit(encoder.trailer())
}
