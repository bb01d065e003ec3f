//! Streams a backup from an engine snapshot, one chunk at a time.

use super::format::FrameEncoder;
use super::records::{group_head, list_spaces, malformed, space_record, visit_latest};
use super::{BackupError, Header, SpaceTotals, copies};
use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys::{self, GroupId, KeySpace};
use crate::mvcc::record::{LeaseRecord, SpaceRecord};
use crate::pb::backup::{Lease, Rows, Space as SpaceHead, frame::Frame};
use bytes::Bytes;
use std::collections::BTreeSet;

/// Target size of the rows in one frame, in bytes. A frame ends with the row that reaches it.
const CHUNK_SIZE: usize = 256 * 1024;

/// The data to back up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The newest complete copy of each key space in these groups.
    Groups(Vec<GroupId>),
    /// The key spaces of a group that have one of these tenant IDs, and no others.
    Tenants(GroupId, BTreeSet<String>),
    /// One key space of a group.
    Space(GroupId, KeySpace),
}

impl Scope {
    /// Returns the groups from which the data is read.
    pub fn groups(&self) -> &[GroupId] {
        match self {
            Self::Groups(groups) => groups,
            Self::Tenants(group, _) | Self::Space(group, _) => std::slice::from_ref(group),
        }
    }

    /// Returns true if it includes the key space with the ID `tenant`, provided that one of its groups has that.
    pub fn includes(&self, tenant: &str) -> bool {
        match self {
            Self::Groups(_) => true,
            Self::Tenants(_, ids) => ids.contains(tenant),
            Self::Space(_, space) => space.tenant() == tenant,
        }
    }
}

/// Callback that receives the next bytes of the file.
pub type Emit<'a> = dyn FnMut(Bytes) -> Result<(), BackupError> + 'a;

/// Passes a backup of `view`, which must be an engine snapshot, to `emit`. Only one chunk is in memory at a time. The
/// format and tenant of `header` are filled in here.
///
/// # Errors
///
/// Returns an error if the engine cannot be read, `emit` fails, or the single key space to back up is incomplete.
pub fn take(view: &dyn Reader, header: Header, scope: &Scope, emit: &mut Emit<'_>) -> Result<(), BackupError> {
    let mut encoder = FrameEncoder::new();
    let tenant = match scope {
        Scope::Groups(_) | Scope::Tenants(..) => String::new(),
        Scope::Space(_, space) => space.tenant().to_owned(),
    };
    let header = Header {
        format: hanse_base::format::VERSION,
        tenant,
        ..header
    };
    emit(encoder.frame(Frame::Header(header)))?;

    match scope {
        Scope::Groups(_) | Scope::Tenants(..) => {
            let groups = scope.groups();
            let newest = copies::newest(view, groups)?;
            for group in groups {
                emit(encoder.frame(Frame::Group(group_head(view, *group)?)))?;
                for (name, record) in list_spaces(view, *group)? {
                    let is_newest = matches!(newest.get(name.tenant()), Some(Some(copy)) if copy.group == *group);
                    if is_newest && scope.includes(name.tenant()) {
                        write_space(view, *group, &name, &record, &mut encoder, emit)?;
                    }
                }
            }
        }
        Scope::Space(group, name) => {
            emit(encoder.frame(Frame::Group(group_head(view, *group)?)))?;
            let record = space_record(view, *group, name)?;
            if !copies::is_complete(view, *group, &record)? {
                return Err(StoreError::NotOwner(name.tenant().to_owned()).into());
            }
            if record.restore.is_some_and(|restore| !restore.is_done()) {
                return Err(StoreError::Restoring(name.tenant().to_owned()).into());
            }
            write_space(view, *group, name, &record, &mut encoder, emit)?;
        }
    }

    emit(encoder.trailer())
}

/// Buffers the rows of a key space and emits them in chunks.
struct RowWriter<'a, 'b> {
    rows: Rows,
    bytes: usize,
    totals: SpaceTotals,
    encoder: &'a mut FrameEncoder,
    emit: &'a mut Emit<'b>,
}

impl RowWriter<'_, '_> {
    fn account(&mut self, bytes: usize) -> Result<(), BackupError> {
        self.bytes += bytes;
        if self.bytes >= CHUNK_SIZE { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        self.bytes = 0;
        let rows = std::mem::take(&mut self.rows);
        if rows == Rows::default() {
            return Ok(());
        }
        (self.emit)(self.encoder.frame(Frame::Rows(rows)))
    }
}

fn write_space(
    view: &dyn Reader,
    group: GroupId,
    name: &KeySpace,
    record: &SpaceRecord,
    encoder: &mut FrameEncoder,
    emit: &mut Emit<'_>,
) -> Result<(), BackupError> {
    let in_progress = record.restore.filter(|restore| !restore.is_done());
    let header = SpaceHead {
        tenant: name.tenant().to_owned(),
        fence: record.fence.epoch,
        revoked_through: record.fence.revoked_through,
        limit_bytes: record.limits.bytes,
        limit_keys: record.limits.keys,
        limit_writes_per_second: record.limits.writes_per_second,
        excess_bytes: record.excess_bytes,
        restore_id: in_progress.map_or(0, |restore| restore.id),
    };
    emit(encoder.frame(Frame::Space(header)))?;

    let mut writer = RowWriter {
        rows: Rows::default(),
        bytes: 0,
        totals: SpaceTotals::new(),
        encoder,
        emit,
    };
    let prefix = name.engine_prefix(group);
    visit_latest(view, &prefix, b"", &mut |kv| {
        writer.totals.add_key(&kv);
        let bytes = kv.key.len() + kv.value.len();
        writer.rows.keys.push(kv);
        writer.account(bytes)
    })?;
    write_leases(view, &prefix, &mut writer)?;
    writer.flush()?;

    let end = writer.totals.to_space_end();
    emit(encoder.frame(Frame::SpaceEnd(end)))
}

fn write_leases(view: &dyn Reader, prefix: &[u8], writer: &mut RowWriter<'_, '_>) -> Result<(), BackupError> {
    let mut cursor = view.cursor(Cf::Lease, prefix, &keys::prefix_end(prefix))?;
    while let Some((key, value)) = cursor.current() {
        let id = key.get(prefix.len()..).and_then(keys::split_lease_key);
        let LeaseRecord { ttl, deadline } = LeaseRecord::decode(value)?;
        writer.rows.leases.push(Lease {
            id: id.ok_or_else(|| malformed("a lease"))?,
            ttl_seconds: ttl,
            deadline_millis: deadline,
        });
        writer.totals.leases += 1;
        writer.account(std::mem::size_of::<Lease>())?;
        cursor.advance()?;
    }
    Ok(())
}
