//! Reads and imports the pages of a [migration](crate::migration).
//!
//! Pages contain the engine's records unchanged. An import publishes no events and only ever raises the group's
//! revision, so other key spaces do not notice it.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys;
use crate::mvcc::export::load_record;
use crate::mvcc::hash::Fnv;
use crate::mvcc::index::{KeyRange, stored_bytes};
use crate::mvcc::record::{self, Alarm, EventRecord};
use crate::mvcc::space::{Lease, Space};
use crate::mvcc::stage::Stage;
use crate::mvcc::{Machine, Shared};
use crate::pb::command::cursor::Phase;
use crate::pb::command::{
    CopiedLease, Cursor, ExportPage, ExportRequest, ExportRow, Owner, Ownership, SetAlarm, SpaceState,
};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// Size in bytes after which a page ends.
pub(crate) const MAX_PAGE_BYTES: u32 = 1 << 20;
/// Number of pages of data that one hash covers.
const PAGES_PER_HASH: u64 = 8;
/// Number of bytes that a lease counts in a page.
const LEASE_BYTES: u64 = 32;

impl Machine {
    /// Reads one page. Fails with [`StoreError::NotOwner`] unless the migration is in progress.
    pub(crate) fn export_page(&self, tenant: &str, request: ExportRequest) -> Result<ExportPage, StoreError> {
        let space = self.shared.tenant_space(tenant)?;
        let _guard = self.shared.install_lock.read();
        let state = self.shared.describe(&space);
        state.floor(request.number).ok_or_else(|| space.not_owner())?;
        let reader = PageReader {
            engine: self.shared.engine.as_ref(),
            space: &space,
            remaining: request.max_bytes.clamp(1, MAX_PAGE_BYTES).into(),
            next: request.cursor.unwrap_or_default(),
            page: ExportPage::default(),
        };
        let page = reader.read(state);
        // If the migration ended during the read, data may have been pruned or erased.
        self.shared
            .describe(&space)
            .floor(request.number)
            .ok_or_else(|| space.not_owner())?;
        page
    }
}

/// Fills one page. The `read_*` methods return true if they reach the end of their data.
struct PageReader<'a> {
    engine: &'a dyn Reader,
    space: &'a Space,
    remaining: u64,
    next: Cursor,
    page: ExportPage,
}

impl PageReader<'_> {
    fn read(mut self, state: SpaceState) -> Result<ExportPage, StoreError> {
        let phase = self.next.phase();
        let (done, following) = match phase {
            Phase::Base => (self.read_keys()?, Phase::History),
            Phase::History => (self.read_changes(state.revision)?, Phase::Verify),
            Phase::Verify => (self.read_hash()?, Phase::Tail),
            Phase::Tail => (self.read_changes(state.revision)?, Phase::Tail),
        };
        if done {
            self.next.set_phase(following);
        }
        self.page.caught_up = done && phase == Phase::Tail;
        let is_final = |owner: &Owner| owner.ownership() == Ownership::Sealed && owner.sealed_at <= state.revision;
        if self.page.caught_up && state.owner.as_ref().is_some_and(is_final) && self.read_leases() {
            self.page.sealed = Some(state);
        }
        self.next.page += 1;
        self.page.next = Some(self.next);
        Ok(self.page)
    }

    fn read_keys(&mut self) -> Result<bool, StoreError> {
        let range = KeyRange::From(std::mem::take(&mut self.next.key));
        for (key, version) in self.space.index.read().range(&range, self.next.revision - 1) {
            let key = Bytes::copy_from_slice(key);
            if self.remaining == 0 {
                self.next.key = key;
                break;
            }
            self.remaining = self.remaining.saturating_sub(version.stored_bytes(&key));
            self.page.rows.push(ExportRow {
                key,
                revision: version.modified,
                ..ExportRow::default()
            });
        }
        for row in &mut self.page.rows {
            row.version = load_record(self.engine, self.space, &row.key, row.revision)?;
        }
        Ok(self.next.key.is_empty())
    }

    fn read_hash(&mut self) -> Result<bool, StoreError> {
        self.remaining *= PAGES_PER_HASH;
        let done = self.read_keys()?;
        let mut hasher = Fnv::new();
        for row in std::mem::take(&mut self.page.rows) {
            hasher.add(&keys::version_key(&[], &row.key, row.revision));
            hasher.add(&crc32c::crc32c(&row.version).to_be_bytes());
        }
        self.page.hash = hasher.value();
        Ok(done)
    }

    fn read_changes(&mut self, up_to: i64) -> Result<bool, StoreError> {
        if self.next.revision > up_to {
            return Ok(true);
        }
        let prefix = &self.space.prefix;
        let start = keys::event_key(prefix, self.next.revision, self.next.sub);
        let mut events = self
            .engine
            .cursor(Cf::Rev, &start, &keys::event_key(prefix, up_to + 1, 0))?;
        while let Some((key, event)) = events.current() {
            let split = key.get(prefix.len()..).and_then(keys::split_event_key);
            let (revision, sub) =
                split.ok_or_else(|| StoreError::Corrupt("an event has a malformed key".to_owned()))?;
            if self.remaining == 0 {
                (self.next.revision, self.next.sub) = (revision, sub);
                return Ok(false);
            }
            let key = EventRecord::decode(event, revision)?.key;
            let event = Bytes::copy_from_slice(event);
            let version = load_record(self.engine, self.space, &key, revision)?;
            self.remaining = self.remaining.saturating_sub(stored_bytes(key.len(), version.len()));
            self.page.rows.push(ExportRow {
                key,
                revision,
                sub,
                version,
                event,
            });
            events.advance()?;
        }
        (self.next.revision, self.next.sub) = (up_to + 1, 0);
        Ok(true)
    }

    fn read_leases(&mut self) -> bool {
        let start = self.next.lease.map_or(Bound::Unbounded, Bound::Excluded);
        for (&id, lease) in self.space.leases.lock().range((start, Bound::Unbounded)) {
            if self.remaining == 0 {
                return false;
            }
            self.remaining = self.remaining.saturating_sub(LEASE_BYTES);
            self.page.leases.push(CopiedLease {
                id,
                ttl_seconds: lease.record.ttl,
                deadline_millis: lease.record.deadline,
            });
            self.next.lease = Some(id);
        }
        true
    }
}

impl Stage {
    /// Adds a page, if it is the next one.
    pub(crate) fn import(
        &mut self,
        shared: &Shared,
        space: &Arc<Space>,
        mut owner: Owner,
        page: ExportPage,
    ) -> Result<(), StoreError> {
        if page.next.as_ref().map(|next| next.page) != owner.cursor.as_ref().map(|cursor| cursor.page + 1) {
            return Ok(());
        }
        let mut decoded = Vec::with_capacity(page.rows.len());
        for row in page.rows {
            let version = record::decode_version(&row.version, row.revision)?;
            decoded.push((version, record::version_value(&row.version)?, row));
        }
        for (version, value, row) in decoded {
            self.revision = self.revision.max(row.revision);
            let key = Bytes::from(space.version_key(&row.key, row.revision));
            self.pending.insert(key.clone(), value);
            self.batch.put(Cf::Key, key, row.version);
            if !row.event.is_empty() {
                self.batch.put(
                    Cf::Rev,
                    keys::event_key(&space.prefix, row.revision, row.sub),
                    row.event,
                );
            }
            space.update_index(|index| {
                // A transaction that changes a key twice has two events, but one version.
                if index.latest(&row.key).is_none_or(|last| last.modified < row.revision) {
                    index.push(&row.key, version);
                }
            });
        }
        self.advance_revision(space, self.revision);
        self.add_paused_leases(space, page.leases);
        // Copy the key, so that it does not keep the whole page alive.
        owner.cursor = page.next.map(|next| Cursor {
            key: Bytes::copy_from_slice(&next.key),
            ..next
        });
        let number = owner.number;
        self.set_owner(shared, space, owner);
        if let Some(source) = page.sealed {
            self.activate(space, source)?;
            self.set_owner(shared, space, Owner::settled(Ownership::Active, number));
        }
        Ok(())
    }

    fn activate(&mut self, space: &Arc<Space>, source: SpaceState) -> Result<(), StoreError> {
        let live = space.live();
        if (live.keys, live.bytes) != (source.live_keys, source.live_bytes) {
            let reason = "the copy has a different size than the original; try again";
            return Err(StoreError::MigrationRejected(reason.to_owned()));
        }
        space.raise_fence(source.fence);
        space.set_limits(&source.limits.unwrap_or_default());
        // Otherwise each move would refill the reserve.
        *space.excess_bytes.lock() = source.excess_bytes;
        let alarm = |SetAlarm { member, kind, .. }| Alarm { member, kind };
        *space.alarms.lock() = source.alarms.into_iter().map(alarm).collect();
        // A member that restarted during the import has attached some keys already.
        for lease in space.leases.lock().values_mut() {
            *lease = Lease::new(lease.record);
        }
        for (key, version) in space.index.read().range(&KeyRange::From(Bytes::new()), i64::MAX) {
            space.update_lease_attachment(key, None, version);
        }
        self.resume_leases(space);
        self.advance_revision(space, self.revision.max(source.revision) + 1);
        space.stage_compact_revision(source.compact_revision);
        self.compactions.push((Arc::clone(space), source.compact_revision));
        Ok(())
    }
}
