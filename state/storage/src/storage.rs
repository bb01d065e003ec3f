//! Encryption, checksums and timeouts on top of a directory, a bucket or the built-in storage.

use crate::backend::{Backend, Chunks, FileSizes, Peer, checked};
use crate::bucket::{Bucket, Credentials, Owner};
use crate::directory::{Directory, is_partial};
use crate::encryption::{decrypt, encrypt};
use crate::error::StorageError;
use crate::layers::Layers;
use crate::paths::{BACKUPS, FOLDERS, STORE_GROUPS};
use age::pq::Identity;
use age::secrecy::ExposeSecret;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use hanse_api::fleet::storage::ExternalStorage;
use hanse_api::services::storage::{StoredFile, is_valid_path};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::format;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_crypto::seal::Sealer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for writing or reading a whole file.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout for every other operation, and for reading one chunk. It leaves time to retry a request.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(150);
/// Maximum size of a file that is read into memory. A manifest needs about 52 bytes for each tenant.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;
/// Folder of the files that [`Storage::probe`] writes.
const PROBES: &str = "probes";

/// The plain content of a file.
pub type ByteStream = BoxStream<'static, Result<Bytes, BoxError>>;

/// What a [`Storage`] needs from its process.
#[derive(Clone)]
pub struct StorageDeps {
    /// Seals the key of each file.
    pub sealer: Sealer,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Runs transfers, and the cleanup after cancelled ones.
    pub supervisor: Supervisor,
}

/// A place with encrypted files. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    url: String,
    backend: Arc<dyn Backend>,
    /// Folder of the catalog in [`crate::backups`].
    pub(crate) backup_folder: String,
    pub(crate) deps: StorageDeps,
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Storage").field(&self.url).finish()
    }
}

impl Storage {
    /// Returns this storage with the catalog of backups of the store group `name`, instead of the installation's.
    #[must_use]
    pub fn for_store_group(mut self, name: &str) -> Self {
        self.backup_folder = format!("{STORE_GROUPS}/{name}");
        self
    }

    pub(crate) fn new(url: &str, backend: Arc<dyn Backend>, deps: StorageDeps) -> Self {
        Self {
            url: url.to_owned(),
            backend,
            backup_folder: BACKUPS.to_owned(),
            deps,
        }
    }

    /// Opens the storage that an administrator has set, without accessing it. A copy of a server's built-in storage
    /// can be opened as a directory.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL or the credentials are malformed.
    pub fn open(external: &ExternalStorage, deps: StorageDeps) -> Result<Self, StorageError> {
        if external.is_directory() {
            return Ok(Self::in_directory(&external.url, &external.directory_id, deps));
        }

        let mut credentials = match external.credentials.as_str() {
            "" => Credentials::default(),
            text => Credentials::parse(text)?,
        };
        if !external.ca.is_empty() {
            credentials.ca = Some(external.ca.clone());
        }
        Self::for_installation(&external.url, &credentials, deps)
    }

    /// Opens an absolute path or a bucket URL, without accessing it. If `credentials` has no keys, the host's cloud
    /// identity is used.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL or the credentials are malformed.
    pub fn for_installation(url: &str, credentials: &Credentials, deps: StorageDeps) -> Result<Self, StorageError> {
        if url.starts_with('/') {
            return Ok(Self::in_directory(url, "", deps));
        }
        Self::in_bucket(url, credentials, Owner::Installation, deps)
    }

    fn in_directory(path: &str, id: &str, deps: StorageDeps) -> Self {
        let directory = Directory {
            root: path.into(),
            id: id.to_owned(),
            rng: Arc::clone(&deps.rng),
        };
        Self::new(path, Arc::new(directory), deps)
    }

    pub(crate) fn in_bucket(
        url: &str,
        credentials: &Credentials,
        owner: Owner<'_>,
        deps: StorageDeps,
    ) -> Result<Self, StorageError> {
        let bucket = Bucket::new(url, credentials, owner, &deps.clock, &deps.supervisor)?;
        Ok(Self::new(url, Arc::new(bucket), deps))
    }

    /// Returns this storage, in which the files of `built_in` can also be read, listed and deleted.
    pub(crate) fn on_top_of(mut self, built_in: &Self) -> Self {
        self.backend = Arc::new(Layers {
            external: Arc::clone(&self.backend),
            built_in: Arc::clone(&built_in.backend),
        });
        self
    }

    /// Returns the directory's path, the bucket's URL or `built-in`. It contains no credentials.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Writes, reads, lists and deletes a file. Returns an ID that is equal on the servers that share a directory, and
    /// empty for a bucket.
    ///
    /// # Errors
    ///
    /// Returns the first failure.
    pub async fn probe(&self) -> Result<String, StorageError> {
        let directory_id = self.limited(self.backend.directory_id()).await?;

        // Servers probe at the same time, and a folder disappears with its last file.
        let folder = format!("{PROBES}/{}", self.deps.rng.uuid());
        let content: ByteStream = stream::iter([Ok(Bytes::from_static(b"probe"))]).boxed();
        let file = self.put(&format!("{folder}/probe.age"), content).await?;

        let verified = self.verify(&file).await;
        let listed = self.list(&folder).await;
        self.delete(&file).await?;
        verified.and(listed).map(|_| directory_id)
    }

    /// Returns the files of all snapshots and backups.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn files(&self) -> Result<FileSizes, StorageError> {
        let mut files = FileSizes::new();
        for folder in FOLDERS {
            files.extend(self.limited(self.backend.walk(folder)).await?);
        }
        files.retain(|path, _| !is_partial(path));
        Ok(files)
    }

    /// Returns the responding servers that have the file at `path`, or none if it is in an external storage.
    pub(crate) async fn holders(&self, path: &str) -> Result<Vec<Peer>, StorageError> {
        self.limited(self.backend.holders(checked(path)?)).await
    }

    /// Returns the bytes that the series of backups with the files at the paths `series` may keep, if that is limited.
    pub(crate) async fn share(&self, series: &[String]) -> Result<Option<u64>, StorageError> {
        self.limited(self.backend.share(series)).await
    }

    /// Encrypts `content` with a new key, and stores it durably. The file can be read only with the result.
    ///
    /// Use a new `path` for each attempt, because a late attempt would replace the file of a successful one. Dropping
    /// the future aborts the upload.
    ///
    /// # Errors
    ///
    /// Returns an error if `content` or the storage fails, or after an hour.
    pub async fn put(&self, path: &str, content: ByteStream) -> Result<StoredFile, StorageError> {
        let mut file = StoredFile {
            path: checked(path)?.to_owned(),
            ..StoredFile::default()
        };

        let identity = Identity::generate();
        let mut digest = Context::new(&SHA256);
        let plain = content.map_err(source_error).boxed();
        let encrypted = encrypt(plain, identity.to_public(), &self.deps.supervisor).inspect_ok(|chunk| {
            digest.update(chunk);
            file.size_bytes += chunk.len() as u64;
        });

        let write = self.backend.write(path, encrypted.boxed());
        timeout(&*self.deps.clock, TRANSFER_TIMEOUT, write)
            .await
            .map_err(|_| too_slow())??;

        file.sha256 = HEXLOWER.encode(digest.finish().as_ref());
        let key = identity.to_string();
        let sealed = self
            .deps
            .sealer
            .seal(&*self.deps.rng, key.expose_secret().as_bytes(), &associated_data(&file));
        file.sealed_key = BASE64.encode(&sealed.map_err(StorageError::interrupted)?);
        Ok(file)
    }

    /// Returns the plain content of a file. Each chunk is authentic, but the content is complete only if the stream
    /// ends without an error. Its errors are [`StorageError`]s.
    ///
    /// # Errors
    ///
    /// Returns an error if the key cannot be opened, or the file is inaccessible or has the wrong size.
    pub async fn get(&self, file: &StoredFile) -> Result<ByteStream, StorageError> {
        Ok(self.read(file).await?.map_err(stream_error).boxed())
    }

    /// Reads a file to its end, to check that it can be restored.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is inaccessible or damaged.
    pub async fn verify(&self, file: &StoredFile) -> Result<(), StorageError> {
        let mut content = self.read(file).await?;
        while content.try_next().await?.is_some() {}
        Ok(())
    }

    /// Checks that a file has its size and that its key can be opened, without downloading it.
    ///
    /// # Errors
    ///
    /// Returns an error if the key cannot be opened, or the file is inaccessible or has the wrong size.
    pub async fn check_size(&self, file: &StoredFile) -> Result<(), StorageError> {
        self.open_key(file)?;
        let size = self.backend.size(checked(&file.path)?, Some(file.size_bytes));
        require_size(file, self.limited(size).await?)
    }

    /// Deletes a file, if it still exists.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn delete(&self, file: &StoredFile) -> Result<(), StorageError> {
        self.delete_path(&file.path).await
    }

    /// Deletes the file at `path`, or what an interrupted [`Storage::put`] has left of it.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn delete_path(&self, path: &str) -> Result<(), StorageError> {
        self.limited(self.backend.delete(checked(path)?)).await
    }

    /// Deletes the files directly in `folder`, except the one with the path `keep`.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub async fn delete_folder(&self, folder: &str, keep: Option<&str>) -> Result<(), StorageError> {
        self.limited(async {
            for name in self.list(folder).await? {
                let path = format!("{folder}/{name}");
                if keep != Some(path.as_str()) {
                    self.delete_path(&path).await?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Returns the sorted names of the files directly in `folder`, without names that [`Storage::put`] would reject.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails, or if there are more than 10,000 files.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let mut names = self.limited(self.backend.list(checked(folder)?)).await?;
        names.retain(|name| is_valid_path(&format!("{folder}/{name}")));
        names.sort();
        Ok(names)
    }

    /// Stores the reference to a file at `path`, so that the installation's keys suffice to read the file. The
    /// `description` is sealed, and bound to the file.
    pub(crate) async fn put_manifest(
        &self,
        path: &str,
        file: &StoredFile,
        description: &(impl Serialize + Sync),
    ) -> Result<(), StorageError> {
        let plain = serde_json::to_vec(description).map_err(StorageError::interrupted)?;
        let sealed = self.deps.sealer.seal(&*self.deps.rng, &plain, &description_data(file));
        let manifest = Manifest {
            format: format::VERSION,
            file: file.clone(),
            sealed_description: BASE64.encode(&sealed.map_err(StorageError::interrupted)?),
        };

        let json = serde_json::to_vec_pretty(&manifest)
            .map(Bytes::from)
            .map_err(StorageError::interrupted);
        self.limited(self.backend.write(checked(path)?, stream::iter([json]).boxed()))
            .await
    }

    /// Reads the reference and the description at `path`, and checks that this installation wrote them.
    pub(crate) async fn get_manifest<T: DeserializeOwned>(&self, path: &str) -> Result<(StoredFile, T), StorageError> {
        let invalid = || StorageError::Damaged("its manifest is invalid".into());
        let (size, content) = self.limited(self.backend.read(checked(path)?, None)).await?;
        if size > MAX_MANIFEST_BYTES {
            return Err(invalid());
        }

        let json: Vec<Bytes> = self.limited(content.try_collect()).await?;
        let manifest: Manifest = serde_json::from_slice(&json.concat()).map_err(|_| invalid())?;
        format::check(manifest.format).map_err(StorageError::UnsupportedFormat)?;
        self.open_key(&manifest.file)?;

        let open = || {
            let sealed = BASE64.decode(manifest.sealed_description.as_bytes()).ok()?;
            let plain = self.deps.sealer.open(&sealed, &description_data(&manifest.file)).ok()?;
            serde_json::from_slice(&plain).ok()
        };
        let description = open().ok_or_else(invalid)?;
        Ok((manifest.file, description))
    }

    async fn read(&self, file: &StoredFile) -> Result<Chunks<'static>, StorageError> {
        let identity = self.open_key(file)?;
        let opened = self.backend.read(checked(&file.path)?, Some(file.sha256.as_str()));
        let (size, chunks) = self.limited(opened).await?;
        require_size(file, size)?;

        let download = Download {
            chunks,
            digest: Context::new(&SHA256),
            sha256: file.sha256.clone(),
            deadline: self.deps.clock.mono() + TRANSFER_TIMEOUT,
            clock: Arc::clone(&self.deps.clock),
        };
        let encrypted = stream::try_unfold(download, Download::next).boxed();
        Ok(decrypt(encrypted, identity, &self.deps.supervisor))
    }

    fn open_key(&self, file: &StoredFile) -> Result<Identity, StorageError> {
        let open = || {
            let sealed = BASE64.decode(file.sealed_key.as_bytes()).ok()?;
            let key = self.deps.sealer.open(&sealed, &associated_data(file)).ok()?;
            str::from_utf8(&key).ok()?.parse().ok()
        };
        open().ok_or(StorageError::WrongKey)
    }

    async fn limited<T>(&self, operation: impl Future<Output = Result<T, StorageError>>) -> Result<T, StorageError> {
        timeout(&*self.deps.clock, OPERATION_TIMEOUT, operation).await?
    }
}

fn require_size(file: &StoredFile, size: u64) -> Result<(), StorageError> {
    let expected = file.size_bytes;
    if size == expected {
        return Ok(());
    }

    let change = if size < expected { "truncated" } else { "modified" };
    let reason = format!("it was {change} or replaced, and has {size} bytes instead of {expected}");
    Err(StorageError::Damaged(reason))
}

/// The content of a manifest.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    #[serde(default)]
    format: u32,
    #[serde(flatten)]
    file: StoredFile,
    sealed_description: String,
}

/// An encrypted file that is being read.
struct Download {
    chunks: Chunks<'static>,
    digest: Context,
    sha256: String,
    deadline: Duration,
    clock: SharedClock,
}

impl Download {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, StorageError> {
        if self.clock.mono() > self.deadline {
            return Err(too_slow());
        }
        let Some(chunk) = timeout(&*self.clock, OPERATION_TIMEOUT, self.chunks.try_next()).await?? else {
            if HEXLOWER.encode(self.digest.finish().as_ref()) == self.sha256 {
                return Ok(None);
            }
            return Err(StorageError::Damaged(
                "it was modified or replaced, and its checksum does not match".into(),
            ));
        };
        self.digest.update(&chunk);
        Ok(Some((chunk, self)))
    }
}

fn associated_data(file: &StoredFile) -> Vec<u8> {
    format!("stored-file\0{}\0{}\0{}", file.path, file.size_bytes, file.sha256).into_bytes()
}

fn description_data(file: &StoredFile) -> Vec<u8> {
    [b"description\0".as_slice(), &associated_data(file)].concat()
}

fn too_slow() -> StorageError {
    StorageError::interrupted("it took more than an hour")
}

fn source_error(error: BoxError) -> StorageError {
    StorageError::Interrupted(error_chain(&*error))
}

fn stream_error(error: StorageError) -> BoxError {
    error.into()
}
