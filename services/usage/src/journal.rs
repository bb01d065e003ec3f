//! Carries the changes that a regional registry has metered to the management group, and applies them there.

use crate::metering::regional::{Entry, registry_id};
use crate::storage::{View, decode};
use crate::writer::Writer;
use hanse_api::fleet::delegation::RegionalRegistry;
use hanse_api::kinds::{KindName, USAGE_ENTRIES};
use hanse_controller::spool::Spool;
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use std::collections::BTreeSet;

/// Number of unsent entries at which a region stops metering. It later estimates what it has missed.
pub(crate) const MAX_BACKLOG: i64 = 300_000;
/// Number of unsent entries from which a region adds none that only state its progress.
pub(crate) const MAX_IDLE_BACKLOG: i64 = 100;
/// Maximum number of pages of entries that one pass applies.
const MAX_PAGES: usize = 10;

/// The entries that wait in a region.
#[derive(Clone)]
pub(crate) struct Journal;

impl Spool for Journal {
    const KIND: KindName = USAGE_ENTRIES;

    /// None is discarded, because it could be the end of a machine. [`MAX_BACKLOG`] applies instead.
    fn limit(&self) -> i64 {
        i64::MAX
    }
}

/// Returns about how many entries wait.
pub(crate) async fn backlog(objects: &Objects) -> Result<i64, ObjectError> {
    let first = objects.pager(&USAGE_ENTRIES, None).local().page_size(1).next().await?;
    Ok(first.map_or(0, |page| page.remaining))
}

/// Adds an entry with the watermark of the registry of `group`, once the sync has filled that registry.
pub(crate) async fn add_progress(writer: &mut Writer, objects: &Objects, group: u32) -> Result<(), ObjectError> {
    let registries = objects.api::<RegionalRegistry>().local();
    if let Some(own) = registries.get_opt(&group.to_string()).await? {
        let cursor = &writer.metering.cursor;
        writer.metering.journal.push(Entry::Progress {
            registry: registry_id(group, own.spec.generation),
            until: cursor.until,
            gaps: cursor.gaps.clone(),
        });
    }
    Ok(())
}

/// Applies and deletes the entries that have arrived up to the cursor, so after the handovers that they refer to.
pub(crate) async fn consume(writer: &mut Writer, ctx: &StepCtx) -> Result<(), StepError> {
    let objects = &ctx.objects;
    let revision = writer.metering.cursor.revision;
    let registries = objects.api::<RegionalRegistry>().local().list().await?;
    let current = BTreeSet::from_iter(registries.iter().map(|r| registry_id(r.spec.group, r.spec.generation)));

    let mut scan = View { objects, revision }.scan(USAGE_ENTRIES, "");
    for _ in 0..MAX_PAGES {
        let Some(page) = scan.next().await? else {
            let changes = writer.metering.observe_registries(&current);
            return writer.apply_regional(ctx, changes).await;
        };
        for stored in page {
            let entry: Entry = decode(&stored)?;
            // A generation that has been replaced may have lost writes, so it could repeat changes or hide a gap.
            if current.contains(&entry.registry()) || registries.iter().all(|r| r.key.name != stored.namespace) {
                let changes = writer.metering.observe_entry(&entry);
                writer.apply_regional(ctx, changes).await?;
                writer.metering.note_progress(entry);
            }

            // The deletion commits with the last change. Those before it are not planned again.
            writer.deletions.push(Op::Delete {
                key: ObjectKey::new(&USAGE_ENTRIES, stored.namespace, stored.name),
                expected: stored.revision,
            });
            writer.commit_if_full(ctx).await?;
        }
    }
    Ok(())
}
