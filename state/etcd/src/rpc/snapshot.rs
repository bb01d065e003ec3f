//! `Maintenance.Snapshot`: exports a key space as an etcd database, followed by the checksum that etcd's tools expect.
//!
//! `etcdutl snapshot status` and `restore` accept the result, so the data can be migrated to etcd. The snapshot is
//! first written to a file, because the format's header depends on its total size. The file is unlinked, so it
//! disappears when the call ends.

use super::{STORAGE_VERSION, Service};
use crate::bbolt::{BoltWriter, Tree};
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use hanse_state::error::StoreError;
use hanse_state::mvcc::export::ExportItem;
use hanse_state::pb;
use hanse_state::store::Access;
use prost::Message;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::AsyncReadExt;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

/// Maximum number of concurrent snapshots per listener. Each one needs as much disk space as the key space.
pub(super) const MAX_CONCURRENT_SNAPSHOTS: usize = 2;
/// Number of snapshot bytes in one message.
const BLOB_SIZE: usize = 256 << 10;
/// Buckets that etcd expects to exist.
const EMPTY_BUCKETS: [&str; 7] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "members",
    "members_removed",
];

/// The response stream of one call.
pub(super) type SnapshotChunks = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;

/// Counter that makes temporary file names unique within the process.
static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The Raft position recorded in the snapshot.
#[derive(Clone, Copy)]
struct RaftPosition {
    index: u64,
    term: u64,
}

/// A lease in etcd's storage format.
#[derive(Clone, Copy, PartialEq, Message)]
struct StoredLease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
}

impl Service {
    /// Writes a snapshot to a temporary file and returns the stream that sends it.
    pub(super) async fn take_snapshot(&self, access: Access) -> Result<SnapshotChunks, Status> {
        let Some(dir) = self.settings.spool.clone() else {
            return Err(Status::permission_denied("hanse: snapshots require admin access"));
        };
        let permit = Arc::clone(&self.snapshot_permits).try_acquire_owned();
        let permit = permit.map_err(|_| StoreError::Overloaded.status())?;

        let status = self.store.status();
        let position = RaftPosition {
            index: status.applied_index,
            term: status.term,
        };
        let machine = Arc::clone(self.store.machine());
        let work = tokio::task::spawn_blocking(move || {
            let file = create_unlinked_file(&dir)?;
            write_database(file, position, &mut |emit| machine.export(&access, emit))
        });

        let written = work
            .await
            .unwrap_or(Err(io::Error::other("the snapshot task was cancelled")));
        let (file, length) = written.map_err(|error| {
            tracing::error!(%error, "cannot create snapshot");
            Status::internal(format!("hanse: cannot create the snapshot: {error}"))
        })?;

        tracing::info!(bytes = length, "sending a snapshot");
        let sender = SnapshotSender {
            header: Some(self.store.header()),
            file: tokio::fs::File::from_std(file),
            remaining: length,
            digest: Context::new(&SHA256),
            phase: SendPhase::Data,
            _permit: permit,
        };
        let blobs = futures::stream::unfold(sender, |mut sender| async move {
            let blob = sender.next().await?;
            Some((blob, sender))
        });
        Ok(blobs.boxed())
    }
}

/// Creates an unlinked file, which is deleted when it is closed.
fn create_unlinked_file(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let number = NEXT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed);
    let path = dir.join(format!("snapshot-{}-{number}.tmp", std::process::id()));
    let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

/// A function that emits the contents of a key space, item by item.
type ExportSource<'a> = dyn FnMut(&mut hanse_state::mvcc::export::Emit<'_>) -> Result<(), StoreError> + 'a;

/// Writes an etcd database. Returns the file, rewound to its start, and its length.
fn write_database(file: File, position: RaftPosition, source: &mut ExportSource<'_>) -> io::Result<(File, u64)> {
    let mut bolt = BoltWriter::new(BufWriter::new(file))?;
    let mut keys = bolt.start_bucket();
    let mut leases = bolt.start_bucket();
    let mut compacted = -1;
    source(&mut |item| {
        let put = |bolt: &mut _, tree: &mut Tree, key: &[u8], value| {
            tree.push(bolt, key, value)
                .map_err(|error| StoreError::Storage(format!("cannot write the snapshot: {error}")))
        };
        match item {
            ExportItem::Head { compact_revision, .. } => {
                compacted = compact_revision;
                Ok(())
            }
            ExportItem::Change { sub, kv, deleted } => {
                let mut key = revision_key(kv.mod_revision, sub);
                if !deleted {
                    return put(&mut bolt, &mut keys, &key, kv.encode_to_vec());
                }

                // etcd marks a deletion with this suffix.
                key.push(b't');
                let tombstone = pb::KeyValue {
                    key: kv.key,
                    ..Default::default()
                };
                put(&mut bolt, &mut keys, &key, tombstone.encode_to_vec())
            }
            ExportItem::Lease { id, ttl } => {
                let lease = StoredLease { id, ttl }.encode_to_vec();
                put(&mut bolt, &mut leases, &id.to_be_bytes(), lease)
            }
        }
    })
    .map_err(io::Error::other)?;

    bolt.finish_bucket("key", keys)?;
    bolt.finish_bucket("lease", leases)?;

    let mut meta = bolt.start_bucket();
    for (name, value) in meta_records(position, compacted) {
        meta.push(&mut bolt, name.as_bytes(), value)?;
    }
    bolt.finish_bucket("meta", meta)?;

    for name in EMPTY_BUCKETS {
        let empty = bolt.start_bucket();
        bolt.finish_bucket(name, empty)?;
    }

    let (mut out, length) = bolt.finish()?;
    out.flush()?;
    let mut file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.seek(SeekFrom::Start(0))?;
    Ok((file, length))
}

/// Encodes a revision as a key of etcd's `key` bucket.
fn revision_key(main: i64, sub: u32) -> Vec<u8> {
    let mut key = main.to_be_bytes().to_vec();
    key.push(b'_');
    key.extend_from_slice(&i64::from(sub).to_be_bytes());
    key
}

/// Returns the records of the `meta` bucket, sorted by name.
fn meta_records(position: RaftPosition, compacted: i64) -> Vec<(&'static str, Vec<u8>)> {
    let mut records = vec![("consistent_index", position.index.to_be_bytes().to_vec())];
    if compacted > 0 {
        records.push(("finishedCompactRev", revision_key(compacted, 0)));
        records.push(("scheduledCompactRev", revision_key(compacted, 0)));
    }
    records.push(("storageVersion", STORAGE_VERSION.as_bytes().to_vec()));
    records.push(("term", position.term.to_be_bytes().to_vec()));
    records
}

enum SendPhase {
    Data,
    Checksum,
    Ended,
}

struct SnapshotSender {
    /// Sent only with the first response.
    header: Option<pb::ResponseHeader>,
    file: tokio::fs::File,
    remaining: u64,
    digest: Context,
    phase: SendPhase,
    _permit: OwnedSemaphorePermit,
}

impl SnapshotSender {
    async fn next(&mut self) -> Option<Result<pb::SnapshotResponse, Status>> {
        let blob = match self.phase {
            SendPhase::Ended => return None,
            SendPhase::Checksum => {
                self.phase = SendPhase::Ended;
                let digest = std::mem::replace(&mut self.digest, Context::new(&SHA256));
                Bytes::copy_from_slice(digest.finish().as_ref())
            }
            SendPhase::Data => match self.read_blob().await {
                Ok(blob) => blob,
                Err(error) => {
                    self.phase = SendPhase::Ended;
                    return Some(Err(Status::internal(format!(
                        "hanse: cannot read the snapshot: {error}"
                    ))));
                }
            },
        };
        Some(Ok(pb::SnapshotResponse {
            header: self.header.take(),
            remaining_bytes: self.remaining,
            blob,
            version: STORAGE_VERSION.to_owned(),
        }))
    }

    async fn read_blob(&mut self) -> io::Result<Bytes> {
        let size = usize::try_from(self.remaining).unwrap_or(BLOB_SIZE).min(BLOB_SIZE);
        let mut blob = vec![0; size];
        self.file.read_exact(&mut blob).await?;
        self.remaining -= size as u64;
        self.digest.update(&blob);
        if self.remaining == 0 {
            self.phase = SendPhase::Checksum;
        }
        Ok(blob.into())
    }
}
