//! Opens the storage that `server.toml` configures.

use crate::config::{ServerConfig, StorageSection};
use crate::error::ServerError;
use crate::files;
use crate::keys::keyring::Keyring;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_net::http_client::Guard;
use hanse_storage::{Credentials, Storage, StorageDeps, Storages};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Time for which an unresponsive file system may delay the start of a server.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The storage of a running server.
pub(crate) struct ServerStorage {
    pub(crate) storages: Storages,
    /// ID of the storage directory, if there is one and it was accessible at startup.
    pub(crate) directory_id: Option<String>,
}

/// Opens the storage. Malformed settings are an error, but storage that is unavailable must not stop a server.
pub(crate) async fn start(
    config: &ServerConfig,
    guard: &Guard,
    deps: StorageDeps,
) -> Result<ServerStorage, ServerError> {
    let default = config
        .storage
        .as_ref()
        .map(|section| open(section, deps.clone()))
        .transpose()?;

    let mut directory_id = None;
    if let Some(storage) = &default {
        let id = timeout(&*deps.clock, DIRECTORY_TIMEOUT, storage.directory_id()).await;
        match id.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(id) => directory_id = Some(id).filter(|id| !id.is_empty()),
            Err(error) => tracing::error!(url = storage.url(), %error, "cannot use the storage directory"),
        }
    }

    let mut storages = Storages::new(default, guard.clone(), deps.clone());
    if let Some(section) = &config.regional_storage {
        storages.set_regional(&config.region, open(section, deps)?);
    }
    Ok(ServerStorage { storages, directory_id })
}

/// Opens the storage with only a server's configuration and keys, for when the installation is lost. With
/// `store_group`, it is the regional storage with the backups of that group.
///
/// # Errors
///
/// Returns an error if the configuration has no storage, or if it or one of its files is invalid.
pub async fn open_offline(path: &Path, store_group: Option<&str>, clock: &SharedClock) -> Result<Storage, ServerError> {
    let config: ServerConfig = hanse_base::config::load(path)?;

    let (name, section) = match store_group {
        Some(_) => ("regional_storage", &config.regional_storage),
        None => ("storage", &config.storage),
    };
    let missing = || {
        ServerError::Restore(format!(
            "{} has no [{name}] section: add the one that the servers had",
            path.display()
        ))
    };
    let section = section.as_ref().ok_or_else(missing)?;

    let deps = StorageDeps {
        sealer: Keyring::load(&config.tls, clock).await?.sealer()?,
        clock: Arc::clone(clock),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    let storage = open(section, deps)?;

    Ok(match store_group {
        Some(group) => Storage::for_store_group(storage, group),
        None => storage,
    })
}

fn open(section: &StorageSection, deps: StorageDeps) -> Result<Storage, ServerError> {
    let invalid = |error| ServerError::component("loading the [storage] or [regional_storage] section", error);
    let mut credentials = match &section.credentials_file {
        Some(path) => Credentials::parse(&files::read_secret("storage.credentials_file", path)?).map_err(invalid)?,
        None => Credentials::default(),
    };
    if let Some(path) = &section.ca_file {
        credentials.ca = Some(files::read_public("storage.ca_file", path)?);
    }
    Storage::for_installation(&section.url, &credentials, deps).map_err(invalid)
}
