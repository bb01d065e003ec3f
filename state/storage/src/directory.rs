//! Files in a directory. `object_store` is not used here, because the files must be private to the server's user.

use crate::backend::{
    Backend, CHUNK_BYTES, Chunks, FileSizes, MAX_LISTED_FILES, MAX_WALKED_FILES, blocking, too_many_files,
};
use crate::error::StorageError;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hanse_base::rng::SharedRng;
use hanse_base::simulation::block_on;
use hanse_os::fs::sync_parent_dir;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// Name of the file with a random ID, from which servers learn whether they share the directory.
const ID_FILE: &str = "storage-id";
/// Length of that ID.
const ID_BYTES: u64 = 36;
/// Extension that a file has until it is complete.
const PARTIAL: &str = "partial";
/// Number of bytes between syncs. A large sync at the end would delay a Raft log on the same disk.
const SYNC_BYTES: usize = 8 << 20;
/// Number of chunks that wait for the disk, so that encryption continues during a sync.
const QUEUED_CHUNKS: usize = 16;

pub(crate) struct Directory {
    pub(crate) root: PathBuf,
    /// The ID that it must have. If this is empty, it need not even exist.
    pub(crate) id: String,
    pub(crate) rng: SharedRng,
}

impl Directory {
    /// Returns the location of `path`. Fails if the root is another directory than it should be, such as a bare mount
    /// point, in which files would seem lost.
    async fn locate(&self, path: &str) -> Result<PathBuf, StorageError> {
        if !self.id.is_empty() {
            let id_file = self.root.join(ID_FILE);
            match blocking(move || Ok(read_id(&id_file)?)).await {
                Ok(id) if id == self.id => {}
                Ok(_) | Err(StorageError::NotFound) => return Err(StorageError::OtherDirectory),
                Err(error) => return Err(error),
            }
        }
        Ok(self.root.join(path))
    }
}

/// Returns true if the file at `path` is being written, or was left by a crash.
pub(crate) fn is_partial(path: &str) -> bool {
    Path::new(path)
        .extension()
        .is_some_and(|extension| extension == PARTIAL)
}

#[async_trait]
impl Backend for Directory {
    async fn write(&self, path: &str, mut content: Chunks<'_>) -> Result<(), StorageError> {
        let path = self.locate(path).await?;
        let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
        let written = blocking(move || Ok(write_file(&path, receiver)?));

        let send = async move {
            loop {
                let chunk = content.try_next().await?;
                let is_end = chunk.is_none();
                // The writer reports why it has stopped.
                if sender.send(chunk).await.is_err() || is_end {
                    return Ok(());
                }
            }
        };

        let sent: Result<(), StorageError> = send.await;
        sent.and(written.await)
    }

    async fn read(&self, path: &str, _sha256: Option<&str>) -> Result<(u64, Chunks<'static>), StorageError> {
        let path = self.locate(path).await?;
        let file = blocking(move || {
            let file = File::open(path)?;
            let size = file.metadata()?.len();
            Ok(file.take(size))
        })
        .await?;
        let size = file.limit();
        let chunks = stream::try_unfold(file, |mut file| {
            blocking(move || {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let length = file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
                Ok((length > 0).then(|| (Bytes::from(chunk), file)))
            })
        });
        Ok((size, chunks.boxed()))
    }

    async fn size(&self, path: &str, _expected: Option<u64>) -> Result<u64, StorageError> {
        let path = self.locate(path).await?;
        blocking(move || Ok(File::open(path)?.metadata()?.len())).await
    }

    async fn delete(&self, path: &str) -> Result<(), StorageError> {
        let folder = path.rsplit_once('/').map(|(folder, _)| self.root.join(folder));
        let path = self.locate(path).await?;
        blocking(move || {
            ignore(ErrorKind::NotFound, fs::remove_file(path.with_added_extension(PARTIAL)))?;
            ignore(
                ErrorKind::NotFound,
                fs::remove_file(&path).and_then(|()| sync_parent_dir(&path)),
            )?;
            // As in a bucket, a folder disappears with its last file.
            let removed = folder.map_or(Ok(()), fs::remove_dir);
            Ok(ignore(
                ErrorKind::NotFound,
                ignore(ErrorKind::DirectoryNotEmpty, removed),
            )?)
        })
        .await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let dir = self.locate(folder).await?;
        let folder = folder.to_owned();
        blocking(move || {
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut names = Vec::new();
            for (count, entry) in entries.enumerate() {
                if count == MAX_LISTED_FILES {
                    return Err(too_many_files(&folder, MAX_LISTED_FILES));
                }
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    names.extend(entry.file_name().into_string());
                }
            }
            Ok(names)
        })
        .await
    }

    async fn walk(&self, folder: &str) -> Result<FileSizes, StorageError> {
        let root = self.root.clone();
        let start = self.locate(folder).await?;
        blocking(move || walk_files(&root, start)).await
    }

    async fn directory_id(&self) -> Result<String, StorageError> {
        let path = self.root.join(ID_FILE);
        let candidate = self.rng.uuid();
        blocking(move || {
            if !path.try_exists()? {
                create_id(&path, &candidate)?;
            }
            Ok(read_id(&path)?)
        })
        .await
    }
}

/// Returns the files below `start`, by their paths within `root`. Those that are deleted meanwhile are left out.
fn walk_files(root: &Path, start: PathBuf) -> Result<FileSizes, StorageError> {
    let mut files = FileSizes::new();
    let mut pending = vec![start];
    while let Some(dir) = pending.pop() {
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };

        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                metadata => metadata?,
            };

            let path = entry.path();
            if metadata.is_dir() {
                pending.push(path);
            } else if let Some(name) = path.strip_prefix(root).ok().and_then(Path::to_str) {
                files.insert(name.to_owned(), metadata.len());
            }
        }

        if files.len() > MAX_WALKED_FILES {
            return Err(too_many_files("the directory", MAX_WALKED_FILES));
        }
    }
    Ok(files)
}

fn read_id(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(ID_BYTES))
}

/// Creates the ID file, unless another server does so first. Unlike a rename, a link never replaces a file.
fn create_id(path: &Path, id: &str) -> io::Result<()> {
    let temporary = path.with_added_extension(id);
    let mut file = create_private(&temporary)?;
    let written = file.write_all(id.as_bytes()).and_then(|()| file.sync_all());
    let linked = written.and_then(|()| ignore(ErrorKind::AlreadyExists, fs::hard_link(&temporary, path)));
    linked.and(fs::remove_file(&temporary))?;
    sync_parent_dir(path)
}

/// Writes the chunks up to a `None`. If the channel closes before that, the file is discarded.
fn write_file(path: &Path, mut chunks: mpsc::Receiver<Option<Bytes>>) -> io::Result<()> {
    let partial = path.with_added_extension(PARTIAL);
    let mut file = create_private(&partial)?;
    let mut write = || -> io::Result<()> {
        let mut unsynced = 0;
        while let Some(chunk) = block_on(chunks.recv()).ok_or(ErrorKind::BrokenPipe)? {
            file.write_all(&chunk)?;
            unsynced += chunk.len();
            if unsynced >= SYNC_BYTES {
                file.sync_data()?;
                unsynced = 0;
            }
        }
        file.sync_all()?;
        fs::rename(&partial, path)
    };
    write().inspect_err(|_| {
        if let Err(error) = ignore(ErrorKind::NotFound, fs::remove_file(&partial)) {
            tracing::warn!(path = %partial.display(), %error, "cannot remove a partial file");
        }
    })?;
    sync_parent_dir(path)
}

fn create_private(path: &Path) -> io::Result<File> {
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|dir| !dir.exists()).collect();
    for dir in missing.into_iter().rev() {
        ignore(ErrorKind::AlreadyExists, DirBuilder::new().mode(0o700).create(dir))?;
        sync_parent_dir(dir)?;
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

fn ignore(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}
