//! Fills a key space from a snapshot's file or from another key space, with bounded memory.

use super::Failure;
use super::external::detach;
use super::rules::{MACHINE_PREFIXES, Treatment, treatment};
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_api::fleet::TenantStoreSpec;
use hanse_controller::secret_cipher::SecretCipher;
use hanse_controller::{StepCtx, StepError};
use hanse_runtime::simulation::{block_on, spawn_blocking};
use hanse_state::backup::format::BackupEntry;
use hanse_state::backup::restore_tenant::StepRunner;
use hanse_state::backup::{BackupError, BackupReader};
use hanse_state::pb::command::restore_space::Action;
use hanse_state::pb::command::{RestoreBegin, RestoreEnd, RestoreRows};
use hanse_state::pb::{self, KeyValue, request_op::Request};
use hanse_state::{Access, StoreError, keys};
use hanse_storage::ByteStream;
use prost::Message as _;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

/// Maximum size of the keys and values in one log entry, unless it has only one key.
const STEP_BYTES: usize = 1 << 20;
/// Number of keys in one read. Each value may be about a megabyte.
const PAGE_KEYS: usize = 64;
/// Number of keys in one read without values.
const LISTED_KEYS: i64 = 8192;
/// Number of chunks of a file that are read ahead of the writes.
const READ_AHEAD_CHUNKS: usize = 8;

/// Number of bytes that have been copied.
pub(super) type Progress = Arc<AtomicU64>;

/// Replaces the contents of a key space, which is closed until [`Self::finish`].
struct Writer<'a> {
    steps: StepRunner<'a>,
    pending: RestoreRows,
    pending_bytes: usize,
    keys: u64,
}

impl<'a> Writer<'a> {
    /// Fences the epochs before that of `target`, and empties its key space.
    async fn begin(ctx: &'a StepCtx, target: &Access) -> Result<Self, StoreError> {
        let epoch = target.epoch.unwrap_or_default();
        ctx.tenants.set_fence(target.space.tenant(), epoch).await?;
        let mut id = [0; 8];
        ctx.rng.fill(&mut id);
        let id = u64::from_be_bytes(id).max(1);
        let mut steps = StepRunner::new(ctx.tenants.as_ref(), ctx.clock.as_ref(), target.clone(), id);
        steps.execute(Action::Begin(RestoreBegin {})).await?;
        Ok(Self {
            steps,
            pending: RestoreRows::default(),
            pending_bytes: 0,
            keys: 0,
        })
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
        let rows = std::mem::take(&mut self.pending);
        self.steps.execute(Action::Rows(rows)).await.map(drop)
    }

    async fn finish(mut self) -> Result<(), StoreError> {
        self.flush().await?;
        let end = Action::End(RestoreEnd { keys: self.keys });
        self.steps.execute(end).await.map(drop)
    }
}

/// A reader for the work of [`spawn_blocking`].
struct BlockingReader<R>(R);

impl<R: AsyncRead + Unpin> Read for BlockingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        block_on(self.0.read(buffer))
    }
}

/// Sends the keys of a backup, and verifies it to its end. It stops early if the receiver is dropped.
fn read_file(file: impl Read, chunks: &mpsc::Sender<Vec<KeyValue>>) -> Result<(), BackupError> {
    let mut reader = BackupReader::new(file)?;
    while let Some(entry) = reader.next_entry()? {
        if let BackupEntry::Rows(rows) = entry
            && block_on(chunks.send(rows.keys)).is_err()
        {
            break;
        }
    }
    Ok(())
}

/// The tenant that a snapshot was taken of.
pub(super) struct Origin<'a> {
    pub(super) tenant: &'a str,
    /// True if the snapshot is restored into another tenant.
    pub(super) is_clone: bool,
}

/// Fills `staging` with what `tenant` gets of `file`. The key space opens only if the whole file is intact.
///
/// Secrets are converted from the keys that the tenant with the UID `origin` had to the active one in `store`.
pub(super) async fn stage(
    ctx: &StepCtx,
    file: ByteStream,
    staging: &Access,
    tenant: &Access,
    store: &TenantStoreSpec,
    origin: Origin<'_>,
    progress: &Progress,
) -> Result<(), Failure> {
    let is_clone = origin.is_clone;
    let (cipher, key_copies) = SecretCipher::of(&ctx.sealer, ctx.rng.as_ref(), store)?;
    let mut source = SecretCipher::default();
    let mut writer = Writer::begin(ctx, staging).await?;
    let progress = Arc::clone(progress);
    let file = BlockingReader(StreamReader::new(file.map(move |chunk| {
        let chunk = chunk.map_err(io::Error::other)?;
        progress.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        Ok::<_, io::Error>(chunk)
    })));
    let (sender, mut chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
    let reading = spawn_blocking(move || read_file(file, &sender));
    while let Some(mut chunk) = chunks.recv().await {
        if is_clone {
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
            match treatment(&stored, is_clone) {
                Treatment::Restore => {}
                Treatment::Skip => continue,
                Treatment::KeepOr(empty) => stored.value = get(ctx, tenant, &stored.key).await?.unwrap_or(empty),
            }
            writer
                .push(cipher.encrypt(ctx.rng.as_ref(), stored).map_err(StepError::Seal)?)
                .await?;
        }
    }
    match reading.await.map_err(|_| StoreError::Stopped)? {
        Ok(()) => {
            writer.finish().await?;
            for copy in key_copies {
                put(ctx, staging, copy.key, copy.value).await?;
            }
            Ok(())
        }
        Err(BackupError::Io(error)) => Err(Failure::Fatal(error.to_string())),
        Err(error) => Err(Failure::Fatal(error.to_string())),
    }
}

/// Reads one value. Afterwards, the local replica has every earlier write.
pub(super) async fn get(ctx: &StepCtx, access: &Access, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
    let request = pb::RangeRequest {
        key: Bytes::copy_from_slice(key),
        ..Default::default()
    };
    let mut response = ctx.tenants.range(access, request).await?;
    Ok(response.kvs.pop().map(|stored| stored.value))
}

/// Writes one value.
pub(super) async fn put(ctx: &StepCtx, access: &Access, key: Bytes, value: Bytes) -> Result<(), StoreError> {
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

    async fn next(&mut self, ctx: &StepCtx, access: &Access) -> Result<Option<Vec<KeyValue>>, StoreError> {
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
pub(super) async fn keep_machines(ctx: &StepCtx, staging: &Access, tenant: &Access) -> Result<(), StoreError> {
    for prefix in MACHINE_PREFIXES {
        let mut pages = Pages::new(prefix, keys::prefix_end(prefix.as_bytes()));
        while let Some(page) = pages.next(ctx, tenant).await? {
            let writes = page
                .into_iter()
                .map(|stored| put(ctx, staging, stored.key, stored.value));
            futures::future::try_join_all(writes).await?;
        }
    }
    Ok(())
}

/// Replaces the contents of `tenant` with those of `staging`.
pub(super) async fn replace(
    ctx: &StepCtx,
    staging: &Access,
    tenant: &Access,
    progress: &Progress,
) -> Result<(), StoreError> {
    let mut pages = Pages::new("\0", vec![0]);
    // Nothing is deleted unless the staging key space can be read.
    let mut page = pages.next(ctx, staging).await?;
    let mut writer = Writer::begin(ctx, tenant).await?;
    while let Some(keys) = page {
        for stored in keys {
            progress.fetch_add(stored.encoded_len() as u64, Ordering::Relaxed);
            writer.push(stored).await?;
        }
        page = pages.next(ctx, staging).await?;
    }
    writer.finish().await
}
