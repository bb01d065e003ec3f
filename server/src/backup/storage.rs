//! The storages for snapshots and scheduled backups (`docs/design/backups.md#storage-and-retention`).
//!
//! - `settings` reads and follows the replicated settings, and `admin` probes and commits their changes.
//! - `peers` connects the built-in storage to the other servers, and `rules` tells it which copies each file needs.
//! - `upkeep` runs its repairs, and exports its metrics. `deletion` deletes a backup for an administrator.

mod admin;
mod deletion;
mod peers;
mod rules;
mod settings;
#[cfg(test)]
pub(super) mod testing;
mod upkeep;

pub(crate) use admin::{StorageAdmin, replace_settings};
pub(crate) use rules::read as read_rules;
pub use settings::read_settings;

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::keys::keyring::Keyring;
use hanse_api::fleet::storage::ExternalStorage;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::Node;
use hanse_net::http_client::Guard;
use hanse_state::objects::Objects;
use hanse_storage::built_in::{BuiltIn, MeasureDisk};
use hanse_storage::{Peer, Storage, StorageDeps, Storages};
use hanse_telemetry::metrics::Registry;
use peers::Members;
use settings::Follower;
use std::path::Path;
use std::sync::Arc;
use upkeep::Upkeep;

/// Name of the directory of the built-in storage, within the data directory.
pub const BUILT_IN_DIR: &str = "storage";

/// What the storage of a running server needs.
pub(crate) struct StorageParts<'a> {
    pub(crate) config: &'a ServerConfig,
    pub(crate) node: &'a Node,
    /// The management group's registry, which seals its objects.
    pub(crate) objects: Objects,
    pub(crate) guard: Guard,
    pub(crate) measure_disk: MeasureDisk,
    pub(crate) deps: StorageDeps,
}

/// The storage of a running server.
#[derive(Clone)]
pub(crate) struct ServerStorage {
    pub(crate) storages: Storages,
    pub(crate) admin: Arc<StorageAdmin>,
    built_in: Arc<BuiltIn>,
    members: Arc<Members>,
}

impl ServerStorage {
    /// Opens the storages with the settings in this server's replica, so it needs no quorum.
    pub(crate) async fn start(parts: StorageParts<'_>) -> Self {
        let StorageParts { config, deps, .. } = parts;
        let own = Peer {
            name: config.name.clone(),
            region: config.region.clone(),
        };
        let members = Arc::new(Members {
            own: own.clone(),
            node: parts.node.clone(),
            objects: parts.objects,
            clock: Arc::clone(&deps.clock),
        });

        let root = config.data_dir.join(BUILT_IN_DIR);
        let built_in = BuiltIn::open(own, root, parts.measure_disk, Arc::clone(&members) as _, deps.clone()).await;
        peers::serve_files(parts.node, &built_in);

        let storages = Storages::new(Some(built_in.storage()), parts.guard, deps.clone());
        storages.configure(None);

        let admin = Arc::new(StorageAdmin {
            members: Arc::clone(&members),
            built_in: Arc::clone(&built_in),
            storages: storages.clone(),
            data_dir: config.data_dir.clone(),
            deps,
        });
        admin.serve_members();

        let storage = Self {
            storages,
            admin,
            built_in,
            members,
        };
        storage.follower().apply().await;
        storage
    }

    /// Follows the settings and repairs the built-in storage, until the future is dropped.
    pub(crate) async fn run(self, registry: Registry) {
        let upkeep = Upkeep {
            built_in: &self.built_in,
            members: &self.members,
        };
        tokio::join!(self.follower().run(), upkeep.run(&registry));
    }

    fn follower(&self) -> Follower<'_> {
        Follower {
            objects: &self.members.objects,
            clock: &self.members.clock,
            storages: &self.storages,
            built_in: &self.built_in,
            applied: None,
        }
    }
}

/// Opens a storage with only the configuration at `path` and its keys. No server needs to run.
///
/// `source` is an entry of the [settings](read_settings), or the directory of any server's built-in storage, or a copy
/// of that. The default is the directory of the configured server. With `store_group`, the catalog is that group's.
///
/// # Errors
///
/// Returns an error if the configuration, its keys or `source` are invalid.
pub async fn open_offline(
    path: &Path,
    source: Option<&ExternalStorage>,
    store_group: Option<&str>,
    clock: &SharedClock,
) -> Result<Storage, ServerError> {
    let config: ServerConfig = hanse_base::config::load(path)?;
    let deps = offline_deps(&Keyring::load(&config.tls, clock).await?, clock)?;

    let source = match source {
        Some(source) => source.clone(),
        None => directory(&config.data_dir.join(BUILT_IN_DIR))?,
    };
    let storage = Storage::open(&source, deps).map_err(|error| ServerError::component("the storage", error))?;

    Ok(match store_group {
        Some(group) => storage.for_store_group(group),
        None => storage,
    })
}

/// Returns what a storage needs in a process that is not a server.
pub(super) fn offline_deps(keyring: &Keyring, clock: &SharedClock) -> Result<StorageDeps, ServerError> {
    Ok(StorageDeps {
        sealer: keyring.sealer()?,
        clock: Arc::clone(clock),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    })
}

/// Describes the directory at `path` as a storage.
pub(super) fn directory(path: &Path) -> Result<ExternalStorage, ServerError> {
    let absolute = std::path::absolute(path).map_err(|error| ServerError::component("the storage", error))?;
    Ok(ExternalStorage {
        url: absolute.display().to_string(),
        ..ExternalStorage::default()
    })
}
