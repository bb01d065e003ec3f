//! Commits the changes of [`Metering`] in bounded transactions. Each one is fenced, and replaces the cursor that the
//! previous one wrote, so no change can be committed twice.

use crate::calendar::Resolution;
use crate::meter::Meter;
use crate::metering::{Change, Metering};
use crate::record::Records;
use crate::storage::{View, cursor_key, decode, put, record_key};
use hanse_api::kinds::{USAGE_ENTRIES, USAGE_METERS, USAGE_RECORDS};
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};

/// Number of pending writes at which a transaction is committed. Two changes add at most 32, so a transaction stays
/// below the store's limit of 128 operations.
const BATCH_WRITES: usize = 80;
/// Number of records that one transaction rolls up. Each takes two operations.
const ROLLUP_PAGE: i64 = 40;
/// Maximum number of rollup transactions per partition and pass.
const MAX_ROLLUP_PAGES: usize = 25;

/// The state of metering, and its uncommitted changes. After any error, it must be dropped and loaded again.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) metering: Metering,
    /// Revision of the stored cursor.
    stored: Option<i64>,
    /// Deletions of the entries and the records that the pending changes replace.
    pub(crate) deletions: Vec<Op>,
    /// Usage to add to the stored records.
    additions: Records,
    /// Time before which there is nothing to roll up.
    next_rollup: i64,
}

impl Writer {
    /// Reads the cursor and the meters.
    pub(crate) async fn load(objects: &Objects) -> Result<Self, ObjectError> {
        let view = View::latest(objects).await?;
        let mut writer = Self::default();
        if let Some(stored) = view.get(&cursor_key()).await? {
            writer.metering.cursor = decode(&stored)?;
            writer.stored = Some(stored.revision);
        }

        let mut scan = view.scan(USAGE_METERS, "");
        while let Some(page) = scan.next().await? {
            for stored in page {
                let meter: Meter = decode(&stored)?;
                let meters = match meter.regional {
                    Some(_) => &mut writer.metering.regional,
                    None => &mut writer.metering.meters,
                };
                meters.insert(ObjectRef::new(stored.namespace, stored.name), meter);
            }
        }
        Ok(writer)
    }

    /// Applies changes, and commits whenever a transaction is full. It never commits between the first two.
    pub(crate) async fn apply(&mut self, ctx: &StepCtx, changes: Vec<Change>) -> Result<(), StepError> {
        for (index, change) in changes.into_iter().enumerate() {
            if index != 1 {
                self.commit_if_full(ctx).await?;
            }
            self.metering.apply(change, &mut self.additions);
        }
        Ok(())
    }

    /// Applies changes of regional meters. The last one stays pending.
    pub(crate) async fn apply_regional(&mut self, ctx: &StepCtx, changes: Vec<Change>) -> Result<(), StepError> {
        for change in changes {
            self.commit_if_full(ctx).await?;
            self.metering.apply_regional(change, &mut self.additions);
        }
        Ok(())
    }

    pub(crate) async fn commit_if_full(&mut self, ctx: &StepCtx) -> Result<(), StepError> {
        let pending = self.metering.changed.len() + self.metering.journal.len();
        if pending + self.additions.0.len() + self.deletions.len() >= BATCH_WRITES {
            self.commit(ctx).await?;
        }
        Ok(())
    }

    /// Commits the cursor and all pending changes.
    pub(crate) async fn commit(&mut self, ctx: &StepCtx) -> Result<(), StepError> {
        let ops = self.take_ops(&ctx.objects).await?;
        if let StepOutcome::Committed(commit) = ctx.commit(ops).await? {
            self.stored = Some(commit.revision);
        }
        Ok(())
    }

    async fn take_ops(&mut self, objects: &Objects) -> Result<Vec<Op>, ObjectError> {
        let view = View::latest(objects).await?;
        let mut ops = std::mem::take(&mut self.deletions);
        for entry in std::mem::take(&mut self.metering.journal) {
            self.metering.cursor.entries += 1;
            let group = self.metering.group.unwrap_or_default();
            let number = self.metering.cursor.entries;
            let key = ObjectKey::new(&USAGE_ENTRIES, group.to_string(), format!("{number:020}"));
            ops.push(put(key, &entry, None)?);
        }
        ops.push(put(cursor_key(), &self.metering.cursor, self.stored)?);

        for name in std::mem::take(&mut self.metering.changed) {
            let key = name.key(USAGE_METERS);
            let revision = view.get(&key).await?.map(|stored| stored.revision);
            let meter = self
                .metering
                .meters
                .get(&name)
                .or_else(|| self.metering.regional.get(&name));
            match meter {
                Some(meter) => ops.push(put(key, meter, revision)?),
                None => ops.extend(revision.map(|expected| Op::Delete { key, expected })),
            }
        }

        for ((partition, labels), mut record) in std::mem::take(&mut self.additions).0 {
            let key = record_key(partition, &labels);
            let stored = view.get(&key).await?;
            if let Some(stored) = &stored {
                record.merge(&decode(stored)?, partition.resolution);
            }
            ops.push(put(key, &record, stored.map(|stored| stored.revision))?);
        }
        Ok(ops)
    }

    /// Moves old records to a coarser resolution, and deletes expired ones. No changes may be pending.
    pub(crate) async fn roll_up(&mut self, ctx: &StepCtx) -> Result<(), StepError> {
        let now = self.metering.cursor.now;
        if now < self.next_rollup {
            return Ok(());
        }

        let view = View::latest(&ctx.objects).await?;
        let mut partitions = view.partitions().await?;
        partitions.retain(|partition| partition.start < partition.resolution.oldest(now));
        if partitions.is_empty() {
            self.next_rollup = Resolution::Day.end(now);
        }

        for partition in partitions {
            let mut scan = view
                .scan(USAGE_RECORDS, &format!("{}/", partition.namespace()))
                .page_size(ROLLUP_PAGE);
            for _ in 0..MAX_ROLLUP_PAGES {
                let Some(page) = scan.next().await? else {
                    break;
                };
                for stored in page {
                    let record = decode(&stored)?;
                    self.additions.roll_up(partition, &record, now);
                    let key = ObjectKey::new(&USAGE_RECORDS, stored.namespace, stored.name);
                    self.deletions.push(Op::Delete {
                        key,
                        expected: stored.revision,
                    });
                }
                self.commit(ctx).await?;
            }
        }
        Ok(())
    }
}
