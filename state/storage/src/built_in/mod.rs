//! The built-in storage: a directory on each server, with every file on several of them
//! (`docs/design/backups.md#the-built-in-storage`).
//!
//! Nothing records which server has which file. A server asks the others, and any of them can answer with its files.
//!
//! - `local`: this server's files. `space` bounds them.
//! - `placement`: chooses the servers for a file.
//! - `repair`: restores lost copies, and deletes those that are misplaced or unused.

mod local;
mod placement;
mod repair;
mod space;

pub use local::MeasureDisk;
pub use placement::{Placement, Rule};
pub use repair::{Repair, UNUSED_GRACE};

use crate::backend::{Backend, Chunks, FileSizes, Peer, checked};
use crate::directory::Directory;
use crate::error::StorageError;
use crate::paths::folder_of;
use crate::storage::{Storage, StorageDeps};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::fleet::storage::{BUILT_IN, CopyCounts, ServerStorageStatus, StorageUsage};
use hanse_base::clock::{SharedClock, timeout};
use local::LocalFiles;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use space::Owner;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time in which another server must respond to a request that needs little work.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a request that reads a whole file or directory, and for each chunk of a file.
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);
/// Time in which another server must copy a file.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// What the built-in storage needs to know about the installation, and its way to the other servers.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Returns all servers, including this one and those that are down.
    ///
    /// # Errors
    ///
    /// Returns an error if this server cannot read its store.
    async fn servers(&self) -> Result<Vec<Peer>, StorageError>;

    /// Returns the rule for each of `paths`, in their order.
    ///
    /// # Errors
    ///
    /// Returns an error if this server cannot read its store.
    async fn rules(&self, paths: &[String]) -> Result<Vec<Rule>, StorageError>;

    /// Passes `request` to [`BuiltIn::serve`] on another server, and returns its response.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::NotFound`] if that server does, and another error if it fails or cannot be reached.
    async fn call(&self, server: &str, request: Bytes) -> Result<Chunks<'static>, StorageError>;
}

/// A request for the files of one server. The response to `Read` is the file, and that to the others is JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Request {
    Ping,
    Usage,
    Size(String),
    Checksum(String),
    Read(String),
    Delete(String),
    List(String),
    Walk(String),
    /// Copies a file from the server `source`.
    Copy {
        path: String,
        source: String,
    },
}

impl Request {
    const fn timeout(&self) -> Duration {
        match self {
            Self::Ping | Self::Usage | Self::Size(_) | Self::Read(_) | Self::Delete(_) | Self::List(_) => {
                RESPONSE_TIMEOUT
            }
            Self::Checksum(_) | Self::Walk(_) => SCAN_TIMEOUT,
            Self::Copy { .. } => COPY_TIMEOUT,
        }
    }
}

/// One server's part of the built-in storage.
pub struct BuiltIn {
    own: Peer,
    files: LocalFiles,
    peers: Arc<dyn Peers>,
    deps: StorageDeps,
    /// The result of the latest repair. `None` if that has failed, or if a write has missed a copy since.
    copies: watch::Sender<Option<CopyCounts>>,
}

impl BuiltIn {
    /// Opens the directory `root` of the server `own`. No other process may use it.
    pub async fn open(
        own: Peer,
        root: PathBuf,
        measure_disk: MeasureDisk,
        peers: Arc<dyn Peers>,
        deps: StorageDeps,
    ) -> Arc<Self> {
        let directory = Directory {
            root,
            id: String::new(),
            rng: Arc::clone(&deps.rng),
        };
        let files = LocalFiles::new(&own.name, directory, measure_disk);

        // A storage that fails must not keep a server from starting.
        if let Err(error) = files.delete_partial_files().await {
            tracing::error!(%error, "cannot clean up the built-in storage");
        }

        Arc::new(Self {
            own,
            files,
            peers,
            deps,
            copies: watch::Sender::new(None),
        })
    }

    /// Returns the storage with the files of all servers.
    pub fn storage(self: &Arc<Self>) -> Storage {
        let backend: Arc<Self> = Arc::clone(self);
        Storage::new(BUILT_IN, backend, self.deps.clone())
    }

    /// Sets the size that this server's files may have. `None` stands for a quarter of the disk.
    pub fn set_limit(&self, bytes: Option<u64>) {
        self.files.limit_bytes.send_replace(bytes);
    }

    /// Returns the result of the latest [`Repair`], unless it has failed or is outdated.
    pub fn copies(&self) -> Option<CopyCounts> {
        *self.copies.borrow()
    }

    /// Measures this server's files.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory or its disk cannot be examined.
    pub async fn usage(&self) -> Result<StorageUsage, StorageError> {
        let space = self.files.space(Owner::Installation, &[]).await?;
        Ok(StorageUsage {
            used_bytes: space.used.total(),
            limit_bytes: space.capacity,
            default_limit_bytes: space.default_limit,
            copies: self.copies(),
        })
    }

    /// Asks every server for its [usage](Self::usage), and returns the results in the order of their names.
    ///
    /// # Errors
    ///
    /// Returns an error if the servers are unknown.
    pub async fn statuses(&self) -> Result<Vec<ServerStorageStatus>, StorageError> {
        let servers = self.peers.servers().await?;
        let mut replies = self.ask_each::<StorageUsage>(&servers, &Request::Usage);

        let mut statuses = Vec::new();
        while let Some((server, usage)) = replies.next().await {
            statuses.push(ServerStorageStatus {
                name: server.name,
                region: server.region,
                usage: usage.ok(),
            });
        }
        statuses.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(statuses)
    }

    /// Responds to the request of another server.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is malformed or fails.
    pub async fn serve(&self, request: &[u8]) -> Result<Chunks<'static>, StorageError> {
        let request = serde_json::from_slice(request).map_err(StorageError::interrupted)?;
        self.handle(request).await
    }

    async fn handle(&self, request: Request) -> Result<Chunks<'static>, StorageError> {
        let directory = &self.files.directory;
        let reply = match request {
            Request::Read(path) => return Ok(directory.read(checked(&path)?, None).await?.1),
            Request::Ping => encode(&true),
            Request::Usage => encode(&self.usage().await?),
            Request::Size(path) => encode(&directory.size(checked(&path)?, None).await?),
            Request::Checksum(path) => encode(&self.files.checksum(checked(&path)?).await?),
            Request::List(folder) => encode(&directory.list(checked(&folder)?).await?),
            Request::Walk(folder) => encode(&directory.walk(checked(&folder)?).await?),
            Request::Delete(path) => {
                directory.delete(checked(&path)?).await?;
                encode(&true)
            }
            Request::Copy { path, source } => {
                self.copy_from(&source, checked(&path)?).await?;
                encode(&true)
            }
        }?;
        Ok(stream::iter([Ok(reply)]).boxed())
    }

    /// Stores the file that the server `source` has at `path`.
    async fn copy_from(&self, source: &str, path: &str) -> Result<(), StorageError> {
        let size: u64 = decode(self.call(source, &Request::Size(path.to_owned())).await?).await?;
        let chunks = self.call(source, &Request::Read(path.to_owned())).await?;

        let download = Download {
            chunks,
            missing_bytes: size,
            clock: Arc::clone(&self.deps.clock),
        };
        let content = stream::try_unfold(download, Download::next).boxed();
        self.files.write(path, content).await
    }

    /// Sends `request` to another server, and waits for the start of its response.
    async fn call(&self, server: &str, request: &Request) -> Result<Chunks<'static>, StorageError> {
        let call = self.peers.call(server, encode(request)?);
        timeout(&*self.deps.clock, request.timeout(), call).await?
    }

    /// Sends `request` to any server.
    async fn send(&self, server: &Peer, request: Request) -> Result<Chunks<'static>, StorageError> {
        if *server == self.own {
            return Box::pin(self.handle(request)).await;
        }
        self.call(&server.name, &request).await
    }

    /// Sends `request` to any server, and decodes the response.
    async fn ask<T: DeserializeOwned>(&self, server: &Peer, request: Request) -> Result<T, StorageError> {
        let response = self.send(server, request).await?;
        timeout(&*self.deps.clock, SCAN_TIMEOUT, decode(response)).await?
    }

    /// Sends `request` to all `servers` at once, and returns the responses as they arrive.
    fn ask_each<'a, T: DeserializeOwned + Send + 'a>(
        &'a self,
        servers: &[Peer],
        request: &Request,
    ) -> BoxStream<'a, (Peer, Result<T, StorageError>)> {
        let calls = FuturesUnordered::new();
        for server in servers {
            let server = server.clone();
            let request = request.clone();
            calls.push(async move {
                let reply = self.ask::<T>(&server, request).await;
                (server, reply)
            });
        }
        calls.boxed()
    }

    /// Returns the responses of all servers that give one. Only a failure of this server is an error.
    async fn ask_all<T: DeserializeOwned + Send>(&self, request: Request) -> Result<Vec<(Peer, T)>, StorageError> {
        let servers = self.peers.servers().await?;
        let mut replies = self.ask_each::<T>(&servers, &request);

        let mut responses = Vec::new();
        while let Some((server, reply)) = replies.next().await {
            match reply {
                Ok(response) => responses.push((server, response)),
                Err(StorageError::NotFound) => {}
                Err(error) if server == self.own => return Err(error),
                Err(error) => tracing::debug!(server = server.name, ?request, %error, "a server has not responded"),
            }
        }
        Ok(responses)
    }

    /// Returns the first of `servers` that has the file with the `expected` size, or else one that has another size.
    /// The file counts as missing only if all of them say so.
    async fn find(&self, servers: &[Peer], path: &str, expected: Option<u64>) -> Result<(Peer, u64), StorageError> {
        let mut replies = self.ask_each::<u64>(servers, &Request::Size(path.to_owned()));

        let mut other_size = None;
        let mut failure = StorageError::NotFound;
        while let Some((server, reply)) = replies.next().await {
            match reply {
                Ok(size) if expected.is_none_or(|expected| expected == size) => return Ok((server, size)),
                Ok(size) => other_size = Some((server, size)),
                Err(StorageError::NotFound) => {}
                Err(error) => {
                    tracing::debug!(server = server.name, path, %error, "cannot look for a file");
                    let reason = format!("server {} may have the file, but does not respond", server.name);
                    failure = StorageError::Unreachable(reason);
                }
            }
        }
        other_size.ok_or(failure)
    }

    /// Returns a server whose copy has the checksum `sha256`, and its size. It deletes the damaged copies that it has
    /// met, once it has found that one.
    async fn find_intact(&self, path: &str, sha256: &str) -> Result<(Peer, u64), StorageError> {
        let mut servers = self.peers.servers().await?;
        let mut damaged = Vec::new();
        let intact = loop {
            let (holder, size) = match self.find(&servers, path, None).await {
                Ok(found) => found,
                Err(error) if damaged.is_empty() => return Err(error),
                Err(_) => {
                    let reason = "it was modified, replaced or truncated on each responding server that has it";
                    return Err(StorageError::Damaged(reason.into()));
                }
            };

            let checksum: String = self.ask(&holder, Request::Checksum(path.to_owned())).await?;
            if checksum == sha256 {
                break (holder, size);
            }
            servers.retain(|server| *server != holder);
            damaged.push(holder);
        };

        for holder in damaged {
            let deleted = self.ask::<bool>(&holder, Request::Delete(path.to_owned())).await;
            tracing::warn!(server = holder.name, path, ?deleted, "a copy of a file is damaged");
        }
        Ok(intact)
    }

    /// Copies this server's file to some of `servers`, until `holders` has what `placement` asks for or none is left.
    /// Returns the servers that have failed.
    async fn spread(
        &self,
        path: &str,
        placement: &Placement,
        holders: &mut Vec<Peer>,
        mut servers: Vec<Peer>,
    ) -> Vec<Peer> {
        let mut failed = Vec::new();
        while let Some(target) = placement.next_holder(folder_of(path), holders, &servers).cloned() {
            servers.retain(|server| *server != target);
            match self.copy_to(&target, path).await {
                Ok(()) => holders.push(target),
                Err(error) => {
                    tracing::warn!(server = target.name, path, %error, "cannot copy a file to another server");
                    failed.push(target);
                }
            }
        }
        failed
    }

    async fn copy_to(&self, target: &Peer, path: &str) -> Result<(), StorageError> {
        // The timeout of the copy is too long to wait for a server that is down.
        self.ask::<bool>(target, Request::Ping).await?;

        let copy = Request::Copy {
            path: path.to_owned(),
            source: self.own.name.clone(),
        };
        self.ask::<bool>(target, copy).await.map(drop)
    }
}

#[async_trait]
impl Backend for BuiltIn {
    /// Succeeds once this server has the file, even if no other one can take a copy now.
    async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError> {
        let servers = self.peers.servers().await?;
        let paths = [path.to_owned()];
        let Some(Rule::Keep(placement)) = self.peers.rules(&paths).await?.pop() else {
            return Err(StorageError::interrupted("nothing refers to the file"));
        };
        if !placement.allows(&self.own) {
            let region = placement.region.unwrap_or_default();
            let reason = format!(
                "the data must stay in region {region}, but server {} is elsewhere",
                self.own.name
            );
            return Err(StorageError::Interrupted(reason));
        }

        self.files.write(path, content).await?;

        let mut holders = vec![self.own.clone()];
        let failed = self.spread(path, &placement, &mut holders, servers).await;
        if holders.len() < 2 || !failed.is_empty() {
            self.copies.send_replace(None);
        }
        Ok(())
    }

    async fn read(&self, path: &str, sha256: Option<&str>) -> Result<(u64, Chunks<'static>), StorageError> {
        let (holder, size) = match sha256 {
            Some(sha256) => self.find_intact(path, sha256).await?,
            None => {
                let servers = self.peers.servers().await?;
                self.find(&servers, path, None).await?
            }
        };
        let chunks = self.send(&holder, Request::Read(path.to_owned())).await?;
        Ok((size, chunks))
    }

    async fn size(&self, path: &str, expected: Option<u64>) -> Result<u64, StorageError> {
        let servers = self.peers.servers().await?;
        let (_, size) = self.find(&servers, path, expected).await?;
        Ok(size)
    }

    async fn holders(&self, path: &str) -> Result<Vec<Peer>, StorageError> {
        let sizes = self.ask_all::<u64>(Request::Size(path.to_owned())).await?;
        if sizes.is_empty() {
            return Err(StorageError::NotFound);
        }
        Ok(sizes.into_iter().map(|(server, _)| server).collect())
    }

    /// A server that is down keeps its copy, until retention or its own [`Repair`] finds that it is not needed.
    async fn delete(&self, path: &str) -> Result<(), StorageError> {
        self.ask_all::<bool>(Request::Delete(path.to_owned())).await.map(drop)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let lists = self.ask_all::<Vec<String>>(Request::List(folder.to_owned())).await?;
        let names = BTreeSet::from_iter(lists.into_iter().flat_map(|(_, names)| names));
        Ok(Vec::from_iter(names))
    }

    async fn walk(&self, folder: &str) -> Result<FileSizes, StorageError> {
        let lists = self.ask_all::<FileSizes>(Request::Walk(folder.to_owned())).await?;
        Ok(lists.into_iter().flat_map(|(_, files)| files).collect())
    }

    /// Only this server's space counts, because it must take the next backup before any other can.
    async fn share(&self, series: &[String]) -> Result<Option<u64>, StorageError> {
        let Some(path) = series.first() else {
            return Ok(None);
        };
        let space = self.files.space(Owner::of(path), series).await?;
        Ok(Some(space.share()))
    }
}

/// A file that arrives from another server.
struct Download {
    chunks: Chunks<'static>,
    missing_bytes: u64,
    clock: SharedClock,
}

impl Download {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, StorageError> {
        let wrong_size = || StorageError::interrupted("the copy has another size than the original");
        match timeout(&*self.clock, SCAN_TIMEOUT, self.chunks.try_next()).await?? {
            Some(chunk) => {
                let missing_bytes = self.missing_bytes.checked_sub(chunk.len() as u64);
                self.missing_bytes = missing_bytes.ok_or_else(wrong_size)?;
                Ok(Some((chunk, self)))
            }
            None if self.missing_bytes == 0 => Ok(None),
            None => Err(wrong_size()),
        }
    }
}

fn encode(value: &impl Serialize) -> Result<Bytes, StorageError> {
    let json = serde_json::to_vec(value).map_err(StorageError::interrupted)?;
    Ok(json.into())
}

async fn decode<T: DeserializeOwned>(response: Chunks<'static>) -> Result<T, StorageError> {
    let chunks: Vec<Bytes> = response.try_collect().await?;
    serde_json::from_slice(&chunks.concat()).map_err(StorageError::interrupted)
}
