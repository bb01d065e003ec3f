//! Reads the pages of a [migration](crate::migration) at its source. They contain the engine's records unchanged.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys;
use crate::mvcc::Machine;
use crate::mvcc::export::load_record;
use crate::mvcc::hash::Fnv;
use crate::mvcc::index::{KeyRange, stored_bytes};
use crate::mvcc::record::EventRecord;
use crate::mvcc::space::Space;
use crate::pb::command::cursor::Phase;
use crate::pb::command::{CopiedLease, Cursor, ExportPage, ExportRequest, ExportRow, Owner, Ownership, SpaceState};
use bytes::Bytes;
use std::ops::Bound;

/// Size in bytes after which a page ends.
pub(crate) const MAX_PAGE_BYTES: u32 = 1 << 20;
/// Number of pages of data that one hash covers.
const PAGES_PER_HASH: u64 = 8;
/// Number of bytes that a lease counts in a page.
const LEASE_BYTES: u64 = 32;

impl Machine {
    /// Reads one page. Fails with [`StoreError::NotOwner`] unless the migration is in progress, and with
    /// [`StoreError::MigrationRejected`] if a repair or a recovery has left this group without the data to continue it.
    pub(crate) fn export_page(&self, tenant: &str, request: ExportRequest) -> Result<ExportPage, StoreError> {
        let space = self.shared.tenant_space(tenant)?;
        let _guard = self.shared.install_lock.read();
        let state = self.shared.describe(&space);
        let floor = state.floor(request.number).ok_or_else(|| space.not_owner())?;
        state.check_movable()?;

        // A repair or a recovery raises the floor, so the changes since the cursor may have been pruned.
        let next = request.cursor.unwrap_or_default();
        if next.revision < floor {
            let reason = "its store group was repaired or recovered during the move; try again";
            return Err(StoreError::MigrationRejected(reason.to_owned()));
        }

        let reader = PageReader {
            engine: self.shared.engine.as_ref(),
            space: &space,
            remaining: request.max_bytes.clamp(1, MAX_PAGE_BYTES).into(),
            next,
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
                self.next.revision = revision;
                self.next.sub = sub;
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

        self.next.revision = up_to + 1;
        self.next.sub = 0;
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
