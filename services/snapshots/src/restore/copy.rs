//! Fills a key space from a snapshot's file or from another key space, with bounded memory.

use super::Failure;
use super::external::detach;
use super::rules::{MACHINE_PREFIXES, Mode, Treatment, treatment};
use crate::contents::Contents;
use bytes::Bytes;
use futures::future::{BoxFuture, try_join, try_join_all};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use hanse_api::fleet::{HostFence, TenantStoreSpec};
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_controller::secret_cipher::SecretCipher;
use hanse_controller::{StepCtx, StepError};
use hanse_crypto::seal::Sealer;
use hanse_state::mvcc::RESTORE_COPY_BYTES;
use hanse_state::pb::command::restore_space::Action;
use hanse_state::pb::command::{RestoreBegin, RestoreCopy, RestoreEnd, RestoreRows, RestoreSpace, SpaceState};
use hanse_state::pb::{self, KeyValue, request_op::Request};
use hanse_state::{Access, KeySpaces, StoreError, keys};
use prost::Message as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum size of the keys and values in one log entry, unless it has only one key.
const STEP_BYTES: usize = 1 << 20;
/// Maximum number of log entries in flight.
const MAX_WINDOW: usize = 8;
/// Duration of a step beyond which fewer are sent at once. On a slow link, a full window would delay the other tenants
/// of the group, and steps would time out and be sent twice.
const SLOW_STEP: Duration = Duration::from_secs(1);
/// Number of keys in one read. Each value may be about a megabyte.
const PAGE_KEYS: usize = 64;
/// Number of keys in one read without values.
const LISTED_KEYS: i64 = 8192;
/// Maximum time to retry one log entry while the store has no leader or is overloaded.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between these retries.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Number of bytes that have been copied.
pub(super) type Progress = Arc<AtomicU64>;

/// The dependencies of a copy. It needs no lease, because the fences of the key spaces order its writes.
pub(super) struct CopyCtx {
    /// The key spaces of the tenant's store group.
    pub(super) tenants: Arc<dyn KeySpaces>,
    pub(super) sealer: Sealer,
    pub(super) clock: SharedClock,
    pub(super) rng: SharedRng,
}

impl From<&StepCtx> for CopyCtx {
    fn from(ctx: &StepCtx) -> Self {
        Self {
            tenants: Arc::clone(&ctx.tenants),
            sealer: ctx.sealer.clone(),
            clock: Arc::clone(&ctx.clock),
            rng: Arc::clone(&ctx.rng),
        }
    }
}

/// Replaces the contents of a key space, which is closed until [`Self::finish`].
struct Writer<'a> {
    ctx: &'a CopyCtx,
    target: Access,
    /// Random ID by which the store tells the steps of this writer from those of another.
    id: u64,
}

impl<'a> Writer<'a> {
    /// Fences the epochs before that of `target`, and empties its key space.
    async fn begin(ctx: &'a CopyCtx, target: &Access) -> Result<Self, StoreError> {
        let epoch = target.epoch.unwrap_or_default();
        ctx.tenants
            .set_fence(target.space.tenant(), HostFence::at(epoch))
            .await?;

        let mut id = [0; 8];
        ctx.rng.fill(&mut id);
        let writer = Self {
            ctx,
            target: target.clone(),
            id: u64::from_be_bytes(id).max(1),
        };
        writer.execute(Action::Begin(RestoreBegin {})).await?;
        Ok(writer)
    }

    /// Executes a step, and returns the time that it took. Steps can be repeated, so it is retried until its outcome is
    /// known.
    async fn execute(&self, action: Action) -> Result<Duration, StoreError> {
        let step = RestoreSpace {
            id: self.id,
            action: Some(action),
        };

        let clock = &self.ctx.clock;
        let started = clock.mono();
        while let Err(error) = self.ctx.tenants.restore(&self.target, step.clone()).await {
            if !error.retryable() || clock.mono() >= started + RETRY_TIMEOUT {
                return Err(error);
            }
            tracing::debug!(tenant = self.target.space.tenant(), %error, "retrying restore step");
            clock.sleep(RETRY_DELAY).await;
        }
        Ok(clock.mono().saturating_sub(started))
    }

    /// Executes `steps`, several at a time. The store accepts them in any order.
    async fn fill(&self, steps: BoxStream<'_, Action>) -> Result<(), StoreError> {
        let mut steps = steps.fuse();
        let mut in_flight = FuturesUnordered::<BoxFuture<'_, Result<Duration, StoreError>>>::new();
        let mut window = 1;
        loop {
            let may_send = in_flight.len() < window;
            tokio::select! {
                biased;
                Some(duration) = in_flight.next() => window = next_window(window, duration?),
                Some(step) = steps.next(), if may_send => in_flight.push(Box::pin(self.execute(step))),
                else => return Ok(()),
            }
        }
    }

    /// Opens the key space, provided that it has this number of `keys`.
    async fn finish(self, keys: u64) -> Result<(), StoreError> {
        self.execute(Action::End(RestoreEnd { keys })).await.map(drop)
    }
}

/// Returns the number of steps that may be in flight, after one has taken `duration`.
fn next_window(window: usize, duration: Duration) -> usize {
    if duration > SLOW_STEP {
        window.div_ceil(2)
    } else {
        MAX_WINDOW.min(window + 1)
    }
}

/// Groups keys into the steps of a [`Writer`].
struct Batcher {
    steps: mpsc::Sender<Action>,
    pending: RestoreRows,
    pending_bytes: usize,
    keys: u64,
}

impl Batcher {
    /// Returns a batcher and its steps, which end when it is dropped.
    fn new() -> (Self, BoxStream<'static, Action>) {
        let (steps, mut receiver) = mpsc::channel(1);
        let batcher = Self {
            steps,
            pending: RestoreRows::default(),
            pending_bytes: 0,
            keys: 0,
        };
        (
            batcher,
            stream::poll_fn(move |context| receiver.poll_recv(context)).boxed(),
        )
    }

    /// Adds a key. Keys must be in ascending order.
    async fn push(&mut self, stored: KeyValue) -> Result<(), StoreError> {
        let bytes = stored.encoded_len();
        if self.pending_bytes + bytes > STEP_BYTES {
            self.flush().await?;
        }
        self.pending.keys.push(stored);
        self.pending_bytes += bytes;
        self.keys += 1;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        self.pending_bytes = 0;
        let step = Action::Rows(std::mem::take(&mut self.pending));
        self.steps.send(step).await.map_err(|_| StoreError::Stopped)
    }

    /// Ends the steps, and returns the number of their keys.
    async fn finish(mut self) -> Result<u64, StoreError> {
        self.flush().await?;
        Ok(self.keys)
    }
}

/// The tenant that a file was taken of, and how the file is restored.
pub(super) struct Origin<'a> {
    pub(super) tenant: &'a str,
    pub(super) mode: Mode,
}

/// Fills `staging` with what `tenant` gets of `contents`. The key space opens only if all files are intact.
///
/// Secrets are converted from the keys that the tenant with the UID `origin` had to the active one in `store`.
pub(super) async fn stage(
    ctx: &CopyCtx,
    mut contents: Contents,
    staging: &Access,
    tenant: &Access,
    store: &TenantStoreSpec,
    origin: Origin<'_>,
    progress: &Progress,
) -> Result<(), Failure> {
    let (cipher, key_copies) = SecretCipher::of(&ctx.sealer, ctx.rng.as_ref(), store)?;
    let writer = Writer::begin(ctx, staging).await?;
    let (mut batcher, steps) = Batcher::new();

    let reading = async move {
        let mut source = SecretCipher::default();
        while let Some(mut chunk) = contents.next_keys().await? {
            let bytes: usize = chunk.iter().map(KeyValue::encoded_len).sum();
            progress.fetch_add(bytes as u64, Ordering::Relaxed);
            if origin.mode == Mode::Clone {
                chunk = chunk
                    .into_iter()
                    .filter_map(|stored| detach(stored, ctx.rng.as_ref()))
                    .collect();
            }
            for stored in chunk {
                let read = source.read(&ctx.sealer, origin.tenant, stored);
                let Some(mut stored) = read.map_err(|error| Failure::Fatal(error.to_string()))? else {
                    continue;
                };
                match treatment(&stored, origin.mode) {
                    Treatment::Restore => {}
                    Treatment::Skip => continue,
                    Treatment::KeepOr(empty) => {
                        let current = none_if_closed(get(ctx, tenant, &stored.key).await)?;
                        stored.value = current.unwrap_or(empty);
                    }
                }

                let encrypted = cipher.encrypt(ctx.rng.as_ref(), stored).map_err(StepError::Seal)?;
                batcher.push(encrypted).await?;
            }
        }
        Ok::<u64, Failure>(batcher.finish().await?)
    };
    let writing = async { writer.fill(steps).await.map_err(Failure::from) };
    let (keys, ()) = try_join(Box::pin(reading), Box::pin(writing)).await?;

    writer.finish(keys).await?;
    for copy in key_copies {
        put(ctx, staging, copy.key, copy.value).await?;
    }
    Ok(())
}

/// Reads one value. Afterwards, the local replica has every earlier write.
pub(super) async fn get(ctx: &CopyCtx, access: &Access, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let request = pb::RangeRequest {
        key: Bytes::copy_from_slice(key),
        ..Default::default()
    };
    let mut response = ctx.tenants.range(access, request).await?;
    Ok(response.kvs.pop().map(|stored| stored.value))
}

/// Treats a closed key space as empty. Its data was lost, or was deleted by a restore that has not completed, and only
/// another restore opens it.
pub(super) fn none_if_closed<T>(read: Result<Option<T>, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Restoring(_)) => Ok(None),
        other => other,
    }
}

/// Writes one value.
pub(super) async fn put(ctx: &CopyCtx, access: &Access, key: Bytes, value: Bytes) -> Result<(), StoreError> {
    let request = Some(Request::RequestPut(pb::PutRequest {
        key,
        value,
        ..Default::default()
    }));
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request }],
        ..Default::default()
    };
    ctx.tenants.txn(access, txn).await.map(drop)
}

/// Reads a range of keys in pages. A read counts all keys of its range, so the keys are listed first, in large batches,
/// and each page is then read with an exact range.
struct Pages {
    remaining: pb::RangeRequest,
    listed: std::vec::IntoIter<KeyValue>,
}

impl Pages {
    fn new(start: &'static str, end: Vec<u8>) -> Self {
        let remaining = pb::RangeRequest {
            key: start.into(),
            range_end: end.into(),
            limit: LISTED_KEYS,
            keys_only: true,
            ..Default::default()
        };
        let listed = Vec::new().into_iter();
        Self { remaining, listed }
    }

    async fn next(&mut self, ctx: &CopyCtx, access: &Access) -> Result<Option<Vec<KeyValue>>, StoreError> {
        if self.listed.len() == 0 {
            self.listed = ctx.tenants.range(access, self.remaining.clone()).await?.kvs.into_iter();
        }
        let Some(last) = self.listed.by_ref().take(PAGE_KEYS).last() else {
            return Ok(None);
        };
        let range_end = Bytes::from([&last.key[..], b"\0"].concat());
        let request = pb::RangeRequest {
            key: std::mem::replace(&mut self.remaining.key, range_end.clone()),
            range_end,
            serializable: true,
            ..Default::default()
        };
        Ok(Some(ctx.tenants.range(access, request).await?.kvs))
    }
}

/// Adds the current objects of the tenant's machines to `staging`.
pub(super) async fn keep_machines(ctx: &CopyCtx, staging: &Access, tenant: &Access) -> Result<(), StoreError> {
    let copies = MACHINE_PREFIXES.map(|prefix| keep_prefix(ctx, staging, tenant, prefix));
    try_join_all(copies).await.map(drop)
}

async fn keep_prefix(ctx: &CopyCtx, staging: &Access, tenant: &Access, prefix: &'static str) -> Result<(), StoreError> {
    let mut pages = Pages::new(prefix, keys::prefix_end(prefix.as_bytes()));
    while let Some(page) = none_if_closed(pages.next(ctx, tenant).await)? {
        let writes = page
            .into_iter()
            .map(|stored| put(ctx, staging, stored.key, stored.value));
        try_join_all(writes).await?;
    }
    Ok(())
}

/// Empties the key space of `tenant`, and closes it until [`replace`] has filled it.
pub(super) async fn close(ctx: &CopyCtx, tenant: &Access) -> Result<(), StoreError> {
    Writer::begin(ctx, tenant).await.map(drop)
}

/// Replaces the contents of `tenant` with those of `staging`, which is complete and has the state `staged`. Each member
/// copies the keys by itself, so they do not pass through the log again.
pub(super) async fn replace(
    ctx: &CopyCtx,
    staging: &Access,
    staged: &SpaceState,
    tenant: &Access,
    progress: &Progress,
) -> Result<(), StoreError> {
    let writer = Writer::begin(ctx, tenant).await?;

    // Each step copies at least this many bytes, unless it reaches the last key.
    let count = staged.live_bytes.div_ceil(RESTORE_COPY_BYTES);
    let steps = stream::iter(0..count).map(|_| {
        progress.fetch_add(RESTORE_COPY_BYTES, Ordering::Relaxed);
        let source = staging.space.tenant().to_owned();
        Action::Copy(RestoreCopy { source })
    });
    writer.fill(steps.boxed()).await?;

    writer.finish(staged.live_keys).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_grows_to_its_limit_and_shrinks_to_one_step_on_a_slow_link() {
        for (window, duration, expected) in [
            (1, SLOW_STEP, 2),
            (MAX_WINDOW, Duration::ZERO, MAX_WINDOW),
            (8, 2 * SLOW_STEP, 4),
            (1, 2 * SLOW_STEP, 1),
        ] {
            assert_eq!(next_window(window, duration), expected, "{window}, {duration:?}");
        }
    }
}
