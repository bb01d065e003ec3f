//! Compares this server's files with those of the others, and with their rules.
//!
//! **Flow.** Of the responding servers that have a file, the first by name makes the missing copies. Each server
//! deletes only its own files.
//!
//! **Guarantees.** A misplaced copy is deleted only if a server in the right region has the same bytes. Any other is
//! deleted only after nothing has referred to it for [`UNUSED_GRACE`].

use super::placement::{Placement, Rule};
use super::{BuiltIn, Request};
use crate::backend::{Backend as _, FileSizes, Peer};
use crate::directory::is_partial;
use crate::error::StorageError;
use crate::paths::{FOLDERS, folder_of, namespace_of};
use hanse_api::fleet::storage::CopyCounts;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time for which an unused file is kept. After the restore of the wrong backup, the right one still finds its
/// snapshots.
pub const UNUSED_GRACE: Duration = Duration::from_secs(24 * 3600);

/// The repairs of one server.
pub struct Repair {
    storage: Arc<BuiltIn>,
    /// Monotonic time since which nothing has referred to a file, by path.
    unused_since: BTreeMap<String, Duration>,
}

/// The state of one repair.
struct Round<'a> {
    storage: &'a BuiltIn,
    /// All servers, including those that are down.
    servers: Vec<Peer>,
    /// The files of each responding server.
    files: BTreeMap<Peer, FileSizes>,
    /// The servers that have not taken a copy, by the project or folder that it was for. They are not asked again.
    failed: BTreeMap<String, Vec<Peer>>,
    counts: CopyCounts,
}

impl Repair {
    /// Creates the repairs of `storage`.
    pub const fn new(storage: Arc<BuiltIn>) -> Self {
        Self {
            storage,
            unused_since: BTreeMap::new(),
        }
    }

    /// Repairs what can be repaired at the monotonic time `now`. [`BuiltIn::copies`] then has what is left.
    ///
    /// # Errors
    ///
    /// Returns an error if this server cannot read its store, or read or delete its files.
    pub async fn run(&mut self, now: Duration) -> Result<(), StorageError> {
        let counts = self.check_files(now).await;
        self.storage.copies.send_replace(counts.as_ref().ok().copied());
        counts.map(drop)
    }

    /// Records that a repair was not possible, so that the state of the copies is unknown.
    pub fn skip(&self) {
        self.storage.copies.send_replace(None);
    }

    async fn check_files(&mut self, now: Duration) -> Result<CopyCounts, StorageError> {
        let storage = self.storage.as_ref();
        let mut paths = Vec::from_iter(storage.files.directory.walk("").await?.into_keys());
        paths.retain(|path| !is_partial(path));
        if paths.is_empty() {
            return Ok(CopyCounts::default());
        }

        let rules = storage.peers.rules(&paths).await?;
        let mut round = Round::start(storage).await?;

        let mut unused_since = BTreeMap::new();
        for (path, rule) in paths.into_iter().zip(rules) {
            match rule {
                Rule::Keep(placement) => Box::pin(round.keep(&path, &placement)).await?,
                Rule::Delete => {
                    let since = self.unused_since.get(&path).copied().unwrap_or(now);
                    if now.saturating_sub(since) < UNUSED_GRACE {
                        unused_since.insert(path, since);
                    } else {
                        storage.files.directory.delete(&path).await?;
                        tracing::info!(path, "deleted a file that nothing refers to");
                    }
                }
                Rule::Ignore => {}
            }
        }

        self.unused_since = unused_since;
        Ok(round.counts)
    }
}

impl<'a> Round<'a> {
    async fn start(storage: &'a BuiltIn) -> Result<Self, StorageError> {
        let mut files = BTreeMap::<Peer, FileSizes>::new();
        for folder in FOLDERS {
            let request = Request::Walk(folder.to_owned());
            for (server, found) in storage.ask_all::<FileSizes>(request).await? {
                files.entry(server).or_default().extend(found);
            }
        }

        Ok(Self {
            storage,
            servers: storage.peers.servers().await?,
            files,
            failed: BTreeMap::new(),
            counts: CopyCounts::default(),
        })
    }

    async fn keep(&mut self, path: &str, placement: &Placement) -> Result<(), StorageError> {
        let storage = self.storage;
        let mut holders = self.holders_of(path);
        if holders.first() == Some(&storage.own) {
            self.complete(path, placement, &mut holders).await;
        }

        if placement.allows(&storage.own) {
            return Ok(());
        }
        holders.retain(|holder| placement.allows(holder));
        self.evict(path, &holders).await
    }

    /// Returns the responding servers that have the file, ordered by name.
    fn holders_of(&self, path: &str) -> Vec<Peer> {
        let holders = self.files.iter().filter(|(_, files)| files.contains_key(path));
        holders.map(|(server, _)| server.clone()).collect()
    }

    /// Makes the copies that a file lacks, and counts it if some are still missing.
    async fn complete(&mut self, path: &str, placement: &Placement, holders: &mut Vec<Peer>) {
        let folder = folder_of(path);
        let owner = namespace_of(path).unwrap_or(folder);
        let failed = self.failed.entry(owner.to_owned()).or_default();

        let mut candidates = Vec::from_iter(self.files.keys().cloned());
        candidates.retain(|server| !failed.contains(server));
        let newly_failed = self.storage.spread(path, placement, holders, candidates).await;
        failed.extend(newly_failed);

        if holders.iter().filter(|holder| placement.allows(holder)).count() < 2 {
            self.counts.single += 1;
        }
        if placement.next_holder(folder, holders, &self.servers).is_some() {
            self.counts.lacking += 1;
        }
    }

    /// Deletes this server's misplaced copy, if one of `holders` has the same bytes.
    async fn evict(&self, path: &str, holders: &[Peer]) -> Result<(), StorageError> {
        let files = &self.storage.files;
        for holder in holders {
            let request = Request::Checksum(path.to_owned());
            let theirs = self.storage.ask::<String>(holder, request).await;
            if theirs.is_ok() && theirs == files.checksum(path).await {
                tracing::info!(path, "deleting a copy that must stay in another region");
                return files.directory.delete(path).await;
            }
        }

        tracing::warn!(
            path,
            "keeping a copy outside its region, which has none with the same content"
        );
        Ok(())
    }
}
