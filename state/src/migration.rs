//! Moves a key space to another group while it serves, with its revisions, history, leases, fence, limits and alarms.
//!
//! 1. The source pins its history, and the target imports it page by page.
//! 2. Both hash their keys and values at the revision that the copy has reached.
//! 3. The target catches up, and the source is sealed.
//! 4. The last page activates the target, if the number and size of the keys agree. This is the commit point.
//! 5. The source erases its data.
//!
//! Calls pause for steps 3 and 4: usually two commits and one read. A sealed source serves again only after the target
//! has aborted, or after the caller has shut it out, so at most one group ever serves. All progress is in the two
//! groups, and they ignore stale steps, so any number of servers may drive the same migration.
//!
//! Only a sealed source exports the last page, so before the seal the source aborts on its own. A migration does not
//! wait for a group whose copy can no longer serve. That copy is erased later, with [`erase_leftover`].
//!
//! A key space that awaits a restore is never pinned or exported, and no target accepts it as a source. Its migration
//! is aborted, unless the target was activated before the source lost the data.

use crate::error::StoreError;
use crate::key_spaces::KeySpaces;
use crate::mvcc::MAX_PAGE_BYTES;
use crate::pb::command::change_space::Action;
use crate::pb::command::cursor::Phase;
use crate::pb::command::{ChangeSpace, ClosedCopy, Cursor, ExportPage, ExportRequest, Ownership, SpaceState, Step};
use futures::future::try_join;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;

/// Maximum number of pages in one step, unless the source is sealed.
const PAGES_PER_STEP: usize = 8;
/// A copy that has not caught up is aborted at this multiple of the initial size, plus [`GROWTH_BYTES`].
const GROWTH_FACTOR: u64 = 4;
const GROWTH_BYTES: u64 = 256 << 20;
const ABORTED: &str = "the move was aborted";
const ABANDONED: &str = "the new store group was lost, so the data is as it was before the move";

/// State of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More steps are needed.
    Copying {
        /// Number of bytes in the target.
        copied: u64,
        /// Number of bytes in the source.
        total: u64,
    },
    /// The target serves the key space.
    Activated,
    /// The key space stays in the source.
    Aborted {
        /// The cause, for users.
        reason: String,
    },
}

/// Drives one migration.
pub struct Migration<'a> {
    source: &'a dyn KeySpaces,
    target: &'a dyn KeySpaces,
    tenant: &'a str,
    number: u64,
    page_bytes: u32,
}

fn rejected(reason: &str) -> StoreError {
    StoreError::MigrationRejected(reason.to_owned())
}

/// Erases a copy that a migration has left in `group`, unless a later migration has replaced it. The caller must know
/// that the migration has ended since it listed `copy`, and that another group owns the key space.
///
/// # Errors
///
/// Returns an error if the group is unavailable.
pub async fn erase_leftover(group: &dyn KeySpaces, copy: &ClosedCopy) -> Result<(), StoreError> {
    let action = match copy.ownership() {
        Ownership::Sealed => Action::Release(Step {}),
        _ => Action::Abort(Step {}),
    };
    let change = ChangeSpace {
        number: copy.number,
        action: Some(action),
    };
    group.change_space(&copy.tenant, change).await.map(drop)
}

/// Erases the copy in the target of the abandoned migration `number`, even if it was activated, unless a later
/// migration has replaced it. The caller must know that another group owns the key space.
///
/// # Errors
///
/// Returns an error if the group is unavailable.
pub async fn discard_abandoned(target: &dyn KeySpaces, tenant: &str, number: u64) -> Result<(), StoreError> {
    let action = Some(Action::Discard(Step {}));
    target
        .change_space(tenant, ChangeSpace { number, action })
        .await
        .map(drop)
}

impl<'a> Migration<'a> {
    /// Returns a driver between two different groups (see [`KeySpaces::in_group`]). `number` must exceed those of the
    /// key space's earlier migrations.
    pub fn new(source: &'a dyn KeySpaces, target: &'a dyn KeySpaces, tenant: &'a str, number: u64) -> Self {
        Self {
            source,
            target,
            tenant,
            number,
            page_bytes: MAX_PAGE_BYTES,
        }
    }

    /// Uses smaller pages.
    #[must_use]
    pub fn with_page_bytes(self, page_bytes: u32) -> Self {
        Self { page_bytes, ..self }
    }

    /// Advances the migration by a few pages, or aborts it if it cannot succeed.
    ///
    /// # Errors
    ///
    /// Returns an error if a group is unavailable, or a later migration has begun. Retry soon, because the source may
    /// be sealed.
    pub async fn step(&self) -> Result<Progress, StoreError> {
        let reason = match self.advance().await {
            Err(StoreError::MigrationRejected(reason)) => reason,
            Err(StoreError::NoSpace) => "the target group has no space; free disk space or choose another".to_owned(),
            result => return result,
        };
        self.abort_because(reason).await
    }

    /// Aborts the migration, unless the target has been activated.
    ///
    /// # Errors
    ///
    /// Returns an error if the source is unavailable, if it is sealed and the target is unavailable, or if a later
    /// migration has begun.
    pub async fn abort(&self) -> Result<Progress, StoreError> {
        self.abort_because(ABORTED.to_owned()).await
    }

    /// Lets the source serve again without asking the target, unless the source has erased its data. No call for the
    /// key space may reach the target until [`discard_abandoned`] has succeeded. This uses up the next number too.
    ///
    /// # Errors
    ///
    /// Returns an error if the source is unavailable.
    pub async fn abandon(&self) -> Result<Progress, StoreError> {
        // In this order, so that no other driver can seal it afterwards.
        self.change(self.source, Action::Unpin(Step {})).await?;
        let source = self.change(self.source, Action::Unseal(Step {})).await?;
        if self.is(&source, Ownership::Moved) {
            return Ok(Progress::Activated);
        }

        // A recovery that finds two active copies keeps the one with the higher number.
        let supersede = ChangeSpace {
            number: self.number + 1,
            action: Some(Action::Unpin(Step {})),
        };
        self.source.change_space(self.tenant, supersede).await?;
        Ok(Progress::Aborted {
            reason: ABANDONED.to_owned(),
        })
    }

    /// Checks that the target has been activated, so that the data in the source is no longer needed.
    ///
    /// # Errors
    ///
    /// Returns an error if the target is unavailable or has not been activated.
    pub async fn confirm(&self) -> Result<(), StoreError> {
        let target = self.target.describe(self.tenant).await?;
        // A later migration begins only after this one has ended. If it was aborted, the source ignores a release.
        if !self.is(&target, Ownership::Active) && target.migration() <= self.number {
            return Err(rejected("the target group has not taken over"));
        }
        Ok(())
    }

    /// Erases the data in the source.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::confirm`], and if the source is unavailable.
    pub async fn finish(&self) -> Result<(), StoreError> {
        self.confirm().await?;
        self.change(self.source, Action::Release(Step {})).await.map(|_| ())
    }

    fn is(&self, state: &SpaceState, ownership: Ownership) -> bool {
        state.migration() == self.number && state.ownership() == ownership
    }

    async fn change(&self, group: &dyn KeySpaces, action: Action) -> Result<SpaceState, StoreError> {
        let number = self.number;
        let action = Some(action);
        group.change_space(self.tenant, ChangeSpace { number, action }).await
    }

    async fn advance(&self) -> Result<Progress, StoreError> {
        let tenant = self.tenant;
        let number = self.number;
        let (mut source, mut target) = try_join(self.source.describe(tenant), self.target.describe(tenant)).await?;

        if source.migration() < number {
            source = self.change(self.source, Action::Pin(Step {})).await?;
        }
        if target.migration() < number && source.floor(number).is_some() {
            tracing::info!(tenant, number, bytes = source.bytes, "copying the key space");
            target = self.change(self.target, Action::Prepare(source.clone())).await?;
        }

        let mut pages = 0;
        while !self.is(&target, Ownership::Active) {
            let cursor = self.cursor(&source, &target)?;
            let sealed = self.is(&source, Ownership::Sealed);
            if !sealed && pages >= PAGES_PER_STEP {
                let copied = target.bytes;
                let total = source.bytes.max(target.bytes);
                return Ok(Progress::Copying { copied, total });
            }
            if !sealed && target.bytes > cursor.initial_bytes * GROWTH_FACTOR + GROWTH_BYTES {
                return Err(rejected(
                    "the data changes faster than it is copied; try again under less load",
                ));
            }

            let page = self.read_page(cursor).await?;
            let caught_up = page.caught_up;
            target = self.change(self.target, Action::AddPage(page)).await?;
            pages += 1;

            // The target has just committed, so it is unlikely to keep the sealed source waiting.
            if caught_up && !sealed && target.floor(number).is_some() {
                source = self.change(self.source, Action::Seal(Step {})).await?;
                tracing::info!(tenant, number, revision = source.revision, "sealed the key space");
            }
        }

        tracing::info!(tenant, number, "the target group serves the key space");
        Ok(Progress::Activated)
    }

    /// Returns the position of the copy, or the reason why it cannot continue.
    fn cursor(&self, source: &SpaceState, target: &SpaceState) -> Result<Cursor, StoreError> {
        if source.is_dropped() || target.is_dropped() {
            return Err(rejected("the data was deleted"));
        }
        source.floor(self.number).ok_or_else(|| rejected(ABORTED))?;
        if target.migration() < self.number {
            return Err(rejected(
                "the target group has other data of this tenant; choose another group",
            ));
        }
        let owner = target.owner.as_ref().filter(|owner| owner.number == self.number);
        owner
            .and_then(|owner| owner.cursor.clone())
            .ok_or_else(|| rejected(ABORTED))
    }

    async fn read_page(&self, cursor: Cursor) -> Result<ExportPage, StoreError> {
        let phase = cursor.phase();
        let request = ExportRequest {
            number: self.number,
            cursor: Some(cursor),
            max_bytes: self.page_bytes,
        };

        let original = self.source.export(self.tenant, request.clone());
        if phase != Phase::Verify {
            return original.await;
        }

        let (original, copy) = try_join(original, self.target.export(self.tenant, request)).await?;
        if original != copy {
            return Err(rejected("the copy has a different hash than the original; try again"));
        }
        Ok(original)
    }

    async fn abort_because(&self, reason: String) -> Result<Progress, StoreError> {
        let superseded = || rejected("another move has begun, or the source group does not have the data");
        let source = self.change(self.source, Action::Unpin(Step {})).await?;
        if source.migration() != self.number && !source.is_dropped() {
            return Err(superseded());
        }
        if self.is(&source, Ownership::Moved) {
            return Ok(Progress::Activated);
        }

        if is_planted(Bug::AbortNeedsTarget) {
            self.change(self.target, Action::Abort(Step {})).await?;
        }
        // Any other source can no longer be sealed, so its target can never be activated.
        if self.is(&source, Ownership::Sealed) {
            let target = self.change(self.target, Action::Abort(Step {})).await?;
            if self.is(&target, Ownership::Active) {
                return Ok(Progress::Activated);
            }
            // The target may have been activated and have passed the key space on.
            if target.migration() > self.number {
                return Err(superseded());
            }
            self.change(self.source, Action::Unseal(Step {})).await?;
        }

        tracing::info!(tenant = self.tenant, number = self.number, %reason, "aborted the migration");
        Ok(Progress::Aborted { reason })
    }
}
