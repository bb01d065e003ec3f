//! The storage locations that a server can use.

use crate::bucket::{Credentials, Owner};
use crate::error::StorageError;
use crate::storage::{Storage, StorageDeps};
use hanse_api::fleet::storage::StorageSettings;
use hanse_net::http_client::Guard;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The external storages by region. That of the installation has an empty name.
type Opened = BTreeMap<String, Result<Storage, StorageError>>;

/// Provides the storages of the installation and its regions, and opens the buckets of project members. Clones share
/// their settings.
#[derive(Clone)]
pub struct Storages {
    built_in: Option<Storage>,
    /// `None` while the settings are unknown.
    external: watch::Sender<Option<Opened>>,
    guard: Guard,
    deps: StorageDeps,
}

impl Storages {
    /// Creates the provider, without external storages. `guard` restricts the buckets of project members.
    pub fn new(built_in: Option<Storage>, guard: Guard, deps: StorageDeps) -> Self {
        Self {
            built_in,
            external: watch::Sender::new(Some(Opened::new())),
            guard,
            deps,
        }
    }

    /// Opens the external storages of `settings`, without accessing them. With `None`, no storage is provided until
    /// the next call, because a file that is looked for in the wrong one would count as lost.
    pub fn configure(&self, settings: Option<&StorageSettings>) {
        self.external.send_replace(settings.map(|settings| self.open(settings)));
    }

    fn open(&self, settings: &StorageSettings) -> Opened {
        let mut opened = Opened::new();
        for (region, external) in &settings.external {
            let storage = Storage::open(external, self.deps.clone());
            let storage = match &self.built_in {
                Some(built_in) => storage.map(|storage| storage.on_top_of(built_in)),
                None => storage,
            };
            opened.insert(region.clone(), storage);
        }
        opened
    }

    /// Returns the storage for the regional store groups of `region`. Any server can read the built-in one.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings are unknown or malformed.
    pub fn regional_storage(&self, region: &str) -> Result<Storage, StorageError> {
        let external = self.external.borrow();
        let opened = external.as_ref().ok_or(StorageError::NotConfigured)?;
        match opened.get(region) {
            Some(storage) => storage.clone(),
            None => self.built_in.clone().ok_or(StorageError::NotConfigured),
        }
    }

    /// Returns the installation's storage.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings are unknown or malformed.
    pub fn default_storage(&self) -> Result<Storage, StorageError> {
        self.regional_storage("")
    }

    /// Opens a bucket that a project member has named, without accessing it. Its requests pass the outbound guard,
    /// and use only the credentials in `secret`.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is malformed or not allowed, or if `secret` lacks valid credentials.
    pub fn for_project(&self, url: &str, secret: &BTreeMap<String, impl AsRef<[u8]>>) -> Result<Storage, StorageError> {
        let credentials = Credentials::from_secret(secret);
        Storage::in_bucket(url, &credentials, Owner::Project(&self.guard), self.deps.clone())
    }
}
