//! Moves records from a regional registry to the management group, exactly once and in the order of their keys.
//!
//! A batch commits together with a receipt that lists it, and is then deleted in the region. A receipt is replaced only
//! after that deletion, and only by a server that has read it, so neither a crash nor a second server repeats a record.

use crate::error::{StepError, chain};
use crate::manager::{Manager, Regional};
use crate::reconciler::{COMMIT_TIMEOUT, StepCtx};
use hanse_api::kinds::{KindName, SPOOL_RECEIPTS};
use hanse_base::clock::timeout;
use hanse_crypto::pki::sha256_hex;
use hanse_shares::{Holder, excess};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Page, Stored, StoredObject};
use hanse_telemetry::metrics::{self, Registry};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of records per transaction. None is larger than an audit event, of which 64 fit.
const BATCH_SIZE: usize = 63;
/// Number of records per read. It exceeds a batch, because each read counts the whole backlog.
const PAGE_SIZE: i64 = 630;
/// Number of records per read while trimming.
const TRIM_PAGE_SIZE: i64 = 4 * PAGE_SIZE;
/// Trimming reads all records, so it frees one in this many places at once.
const TRIM_DIVISOR: i64 = 10;
/// Delay after an error, and when there is nothing to move.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the backlog is measured and trimmed.
const TRIM_INTERVAL: Duration = Duration::from_secs(15);

/// A kind of record that waits in a regional registry. Records never change.
pub trait Spool: Clone + Send + Sync + 'static {
    /// Kind of the records.
    const KIND: KindName;
    /// True if a holder that is over its share loses its last records instead of its first.
    const KEEPS_FIRST: bool = false;

    /// Returns how many records may wait before some are discarded.
    fn limit(&self) -> i64;

    /// Returns the holder of a record. By default, that is the project of its namespace.
    fn holder(&self, record: &StoredObject) -> Holder {
        Holder::of_namespace(&record.namespace)
    }

    /// Returns how many of the first `records` may share a transaction. The first is always sent.
    fn batch_len(&self, records: &[StoredObject]) -> usize {
        records.len()
    }

    /// Returns the handle and the operations that store `batch`, which follows the record with the name `_previous`.
    fn store(&self, management: &Objects, batch: &[StoredObject], _previous: &str) -> (Objects, Vec<Op>) {
        let create = |record: &StoredObject| Op::Create {
            key: ObjectKey::new(&Self::KIND, &record.namespace, &record.name),
            value: record.value.clone(),
        };
        (management.clone(), batch.iter().map(create).collect())
    }
}

/// Moves the records of `spool` while this server holds the lease. Does nothing unless `manager` is a regional one.
pub fn register<S: Spool>(manager: &mut Manager, spool: S, registry: &Registry) {
    let Some(regional) = manager.registry().cloned() else {
        return;
    };
    let counts = Arc::<Mutex<Counts>>::default();
    let exported = Arc::clone(&counts);
    metrics::register_callback(registry, S::KIND.plural, move || {
        let Counts { unsent, discarded } = *exported.lock();
        let help = "Records that wait to be moved to the management group.";
        let unsent = metrics::gauge_value("hanse_registry_unsent_records", help, unsent);
        let help = "Records that were discarded because too many waited.";
        let discarded = metrics::counter_value("hanse_registry_discarded_records_total", help, discarded);
        Vec::from([unsent, discarded].map(|family| metrics::with_label(family, "resource", S::KIND.plural)))
    });
    manager.on_fleet_lease(move |tenure| {
        let mut forwarder = Forwarder::new(spool.clone(), tenure.ctx.clone(), &regional);
        forwarder.counts = Arc::clone(&counts);
        let cancel = tenure.cancel.clone();
        tenure.spawn(S::KIND.plural, async move {
            cancel.run_until_cancelled(Box::pin(forwarder.run())).await;
            forwarder.counts.lock().unsent = 0;
        });
    });
}

#[derive(Clone, Copy, Default)]
struct Counts {
    unsent: i64,
    discarded: u64,
}

/// The last batch that the management group has stored.
#[derive(Default, Serialize, Deserialize)]
struct Receipt {
    /// Namespace, name and digest of each record. A registry that was lost reuses names.
    records: Vec<[String; 3]>,
}

fn identify(record: &StoredObject) -> [String; 3] {
    let digest = sha256_hex(&record.value)[..16].to_owned();
    [record.namespace.clone(), record.name.clone(), digest]
}

/// Moves the records of one [`Spool`].
pub struct Forwarder<S> {
    spool: S,
    ctx: StepCtx,
    management: Objects,
    key: ObjectKey,
    /// The receipt and its revision, if its records are known to be deleted.
    settled: Option<(Receipt, Option<i64>)>,
    counts: Arc<Mutex<Counts>>,
}

impl<S: Spool> Forwarder<S> {
    /// Creates a forwarder for the regional registry of `ctx`.
    pub fn new(spool: S, ctx: StepCtx, regional: &Regional) -> Self {
        Self {
            spool,
            ctx,
            management: regional.management.clone(),
            key: ObjectKey::new(&SPOOL_RECEIPTS, "", format!("{}.{}", regional.group, S::KIND.plural)),
            settled: None,
            counts: Arc::default(),
        }
    }

    async fn run(&mut self) {
        let mut trim_at = Duration::ZERO;
        let mut is_failing = false;
        loop {
            if self.ctx.clock.mono() >= trim_at {
                if let Err(error) = self.trim().await.map_err(chain) {
                    tracing::warn!(spool = self.key.name, error, "cannot trim unsent records");
                }
                trim_at = self.ctx.clock.mono() + TRIM_INTERVAL;
            }
            let result = self.forward().await.map_err(chain);
            let spool = self.key.name.as_str();
            match (&result, is_failing) {
                (Err(error), false) => tracing::warn!(spool, %error, "cannot send records; the region keeps them"),
                (Ok(_), true) => tracing::info!(spool, "sending records again"),
                (Err(_), true) | (Ok(_), false) => {}
            }
            is_failing = result.is_err();
            if result != Ok(true) {
                self.ctx.clock.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Moves one page of records, and returns true if there are more.
    ///
    /// # Errors
    ///
    /// Returns an error if either registry is unavailable, or another server has taken over. A retry is safe.
    pub async fn forward(&mut self) -> Result<bool, StepError> {
        let (mut receipt, mut revision) = match self.settled.take() {
            Some(settled) => settled,
            None => self.settle().await?,
        };

        let list = self.ctx.objects.list(&S::KIND, None, page(PAGE_SIZE, None)).await?;
        let mut rest = list.items.as_slice();
        while !rest.is_empty() {
            let length = self.spool.batch_len(&rest[..rest.len().min(BATCH_SIZE)]);
            let (batch, later) = rest.split_at(length.max(1));

            let previous = receipt.records.last().map_or("", |[_, name, _]| name.as_str());
            let (management, mut ops) = self.spool.store(&self.management, batch, previous);
            receipt.records = batch.iter().map(identify).collect();
            ops.push(Op::put(self.key.clone(), &receipt, revision)?);

            revision = Some(self.in_time(management.commit(ops)).await?);
            self.delete(batch).await?;
            rest = later;
        }

        self.settled = Some((receipt, revision));
        Ok(list.more)
    }

    /// Reads the receipt, and deletes those of its records that the region still has.
    async fn settle(&self) -> Result<(Receipt, Option<i64>), StepError> {
        let Some(stored) = self.in_time(self.management.get(&self.key)).await? else {
            return Ok((Receipt::default(), None));
        };
        let receipt = Stored::<Receipt>::decode(&SPOOL_RECEIPTS, stored)?;

        let mut sent = Vec::new();
        let revision = self.ctx.objects.revision().await?;
        for id in &receipt.object.records {
            let [namespace, name, _] = id;
            let key = ObjectKey::new(&S::KIND, namespace, name);
            if let Some(record) = self.ctx.objects.get_at(&key, revision).await?
                && identify(&record) == *id
            {
                sent.push(record);
            }
        }
        self.delete(&sent).await?;
        Ok((receipt.object, Some(receipt.revision)))
    }

    /// Discards records of the largest holders if there are too many. The last one always stays.
    ///
    /// # Errors
    ///
    /// Returns an error if the regional registry is unavailable, or another server has taken over.
    pub async fn trim(&self) -> Result<(), StepError> {
        let all = self.ctx.objects.list(&S::KIND, None, page(1, None)).await?;
        let unsent = if all.items.is_empty() {
            all.remaining
        } else {
            all.remaining + 1
        };
        self.counts.lock().unsent = unsent;

        let limit = self.spool.limit();
        if all.remaining <= limit {
            return Ok(());
        }

        let usage = self.usage().await?;
        let losses = excess(&usage, (limit - limit / TRIM_DIVISOR).unsigned_abs());
        let mut positions = BTreeMap::<Holder, u64>::new();
        let mut is_lost = |record: &StoredObject| {
            let holder = self.spool.holder(record);
            let used = usage.get(&holder).copied().unwrap_or(0);
            let lost = losses.get(&holder).copied().unwrap_or(0);
            let range = if S::KEEPS_FIRST { used - lost..used } else { 0..lost };

            let position = positions.entry(holder).or_default();
            *position += 1;
            range.contains(&(*position - 1))
        };

        let mut after = None;
        loop {
            let mut records = self.next_but_last(&mut after).await?;
            records.retain(&mut is_lost);
            self.delete(&records).await?;
            self.counts.lock().discarded += records.len() as u64;
            if after.is_none() {
                break;
            }
        }

        let count: u64 = losses.values().sum();
        tracing::warn!(spool = self.key.name, count, "discarded records, because too many wait");
        Ok(())
    }

    /// Returns the number of records of each holder, without the last record.
    async fn usage(&self) -> Result<BTreeMap<Holder, u64>, StepError> {
        let mut usage = BTreeMap::new();
        let mut after = None;
        loop {
            for record in self.next_but_last(&mut after).await? {
                *usage.entry(self.spool.holder(&record)).or_default() += 1;
            }
            if after.is_none() {
                return Ok(usage);
            }
        }
    }

    /// Returns the page of records behind `after`, and moves that on. At the end, it becomes `None`, and the last
    /// record is left out.
    async fn next_but_last(&self, after: &mut Option<(String, String)>) -> Result<Vec<StoredObject>, StepError> {
        let page = page(TRIM_PAGE_SIZE, after.take());
        let mut list = self.ctx.objects.list(&S::KIND, None, page).await?;
        if list.more {
            *after = list
                .items
                .last()
                .map(|last| (last.namespace.clone(), last.name.clone()));
        } else {
            list.items.pop();
        }
        Ok(list.items)
    }

    async fn delete(&self, records: &[StoredObject]) -> Result<(), StepError> {
        for batch in records.chunks(BATCH_SIZE) {
            let ops = Vec::from_iter(batch.iter().map(|record| Op::Delete {
                key: ObjectKey::new(&S::KIND, &record.namespace, &record.name),
                expected: record.revision,
            }));
            self.ctx.commit(ops).await?;
        }
        Ok(())
    }

    async fn in_time<T>(&self, call: impl Future<Output = Result<T, ObjectError>>) -> Result<T, StepError> {
        let result = timeout(self.ctx.clock.as_ref(), COMMIT_TIMEOUT, Box::pin(call)).await;
        Ok(result.map_err(|_| StepError::Timeout("calling the management group"))??)
    }
}

fn page(limit: i64, after: Option<(String, String)>) -> Page {
    Page {
        limit,
        after,
        ..Page::default()
    }
}
