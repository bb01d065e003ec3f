//! The files of the built-in storage that this server has, within their limit.

use super::space::{Amount, Owner, Space};
use crate::backend::{Backend as _, Chunks, blocking};
use crate::directory::{Directory, is_partial};
use crate::error::StorageError;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::{StreamExt as _, TryStreamExt as _};
use hanse_api::fleet::diagnostics::facts::DiskSpace;
use std::io;
use std::sync::Arc;
use tokio::sync::watch;

/// Measures the disk of the built-in storage. It may block.
pub type MeasureDisk = Arc<dyn Fn() -> io::Result<DiskSpace> + Send + Sync>;

pub(super) struct LocalFiles {
    /// Name of this server.
    server: String,
    pub(super) directory: Directory,
    measure_disk: MeasureDisk,
    pub(super) limit_bytes: watch::Sender<Option<u64>>,
    /// What has been written since the start. A write measures the directory once, and then counts its growth here.
    written: watch::Sender<Amount>,
}

impl LocalFiles {
    pub(super) fn new(server: &str, directory: Directory, measure_disk: MeasureDisk) -> Self {
        Self {
            server: server.to_owned(),
            directory,
            measure_disk,
            limit_bytes: watch::Sender::new(None),
            written: watch::Sender::new(Amount::default()),
        }
    }

    /// Measures the space for `owner`, without the files at the paths `ignored`.
    pub(super) async fn space<'a>(&self, owner: Owner<'a>, ignored: &[String]) -> Result<Space<'a>, StorageError> {
        let mut files = self.directory.walk("").await?;
        for path in ignored {
            files.remove(path);
        }

        let measure_disk = Arc::clone(&self.measure_disk);
        let disk = blocking(move || Ok(measure_disk()?)).await?;
        let limit = *self.limit_bytes.borrow();
        Ok(Space::new(&files, disk, limit, owner))
    }

    /// Writes a file. If it does not fit, it is discarded, and no other file is deleted.
    pub(super) async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError> {
        let owner = Owner::of(path);
        let before = *self.written.borrow();
        let space = self.space(owner, &[]).await?;

        let admit = move |chunk: Result<Bytes, StorageError>| -> Result<Bytes, StorageError> {
            let chunk = chunk?;
            let added = self.count(owner, chunk.len() as u64).since(before);
            match space.refusal(added) {
                Some(reason) => Err(StorageError::BuiltInFull(format!("server {} {reason}", self.server))),
                None => Ok(chunk),
            }
        };
        self.directory.write(path, content.map(admit).boxed()).await
    }

    fn count(&self, owner: Owner<'_>, bytes: u64) -> Amount {
        self.written.send_modify(|written| written.charge(owner, bytes));
        *self.written.borrow()
    }

    /// Returns the SHA-256 of a file, in hex.
    pub(super) async fn checksum(&self, path: &str) -> Result<String, StorageError> {
        let (_, mut chunks) = self.directory.read(path, None).await?;
        let mut digest = Context::new(&SHA256);
        while let Some(chunk) = chunks.try_next().await? {
            digest.update(&chunk);
        }
        Ok(HEXLOWER.encode(digest.finish().as_ref()))
    }

    /// Deletes what the writes of an earlier process have left.
    pub(super) async fn delete_partial_files(&self) -> Result<(), StorageError> {
        for path in self.directory.walk("").await?.into_keys() {
            if is_partial(&path) {
                self.directory.delete(&path).await?;
            }
        }
        Ok(())
    }
}
