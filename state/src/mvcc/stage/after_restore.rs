//! Moves the revision of a restored group beyond every revision that clients can have seen.
//!
//! Servers restore a backup independently, so the offline restore can only derive a revision from the file. A second
//! restore of that file would use the same revisions again, with different contents. The first command after a restore
//! therefore raises the revision to its timestamp in microseconds. No group writes a million revisions per second, so
//! this exceeds all earlier ones, and it stays below 2^53 for clients that use floating-point numbers.

use crate::engine::{Cf, Reader};
use crate::error::StoreError;
use crate::keys::{self, GroupId};
use crate::mvcc::Shared;
use crate::mvcc::space::NOT_COMPACTED;
use crate::mvcc::stage::Stage;
use std::sync::Arc;

pub(crate) const REVISIONS_PER_MILLISECOND: i64 = 1000;

/// Returns true if the group was restored and has not applied a command since.
pub(crate) fn is_pending(group: GroupId, engine: &dyn Reader) -> Result<bool, StoreError> {
    let record = engine.get(Cf::Meta, &keys::meta_key(group, keys::META_RESTORED))?;
    Ok(record.is_some())
}

impl Stage {
    /// Raises the revision, compacts the restored key spaces and ends their watches, so that clients list again.
    pub(crate) fn skip_used_revisions(&mut self, shared: &Shared) {
        self.restored = false;
        self.batch
            .delete(Cf::Meta, keys::meta_key(shared.group, keys::META_RESTORED));

        let from_clock = self.clock_millis.saturating_mul(REVISIONS_PER_MILLISECOND);
        let revision = from_clock.max(self.revision + 2);
        self.revision = revision;

        for space in shared.all_spaces() {
            // Every restored key space has a compact revision. The others exist only on members that were asked for
            // them.
            if space.staged_compact_revision() != NOT_COMPACTED {
                space.stage_compact_revision(revision);
                self.write_space_record(&space);
                self.advance_revision(&space, revision);
                self.compactions.push((Arc::clone(&space), revision));
                self.closed.push(space);
            }
        }
    }
}
