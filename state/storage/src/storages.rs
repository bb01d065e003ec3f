//! The storage locations that a server can use.

use crate::bucket::{Credentials, Owner};
use crate::error::StorageError;
use crate::storage::{Storage, StorageDeps};
use hanse_net::http_client::Guard;
use std::collections::BTreeMap;

/// Provides the installation's default storage, and opens the buckets of project members. Cheap to clone.
#[derive(Clone)]
pub struct Storages {
    default: Option<Storage>,
    regional: Option<(String, Storage)>,
    guard: Guard,
    deps: StorageDeps,
}

impl Storages {
    /// Creates the provider. `guard` restricts the buckets of project members.
    pub const fn new(default: Option<Storage>, guard: Guard, deps: StorageDeps) -> Self {
        Self {
            default,
            regional: None,
            guard,
            deps,
        }
    }

    /// Adds the storage of this server's region.
    pub fn set_regional(&mut self, region: &str, storage: Storage) {
        self.regional = Some((region.to_owned(), storage));
    }

    /// Returns the storage for the data that must stay in `region`.
    ///
    /// # Errors
    ///
    /// Returns an error if none is configured, or if this server is in another region.
    pub fn regional_storage(&self, region: &str) -> Result<Storage, StorageError> {
        match &self.regional {
            Some((own, storage)) if own == region => Ok(storage.clone()),
            _ => Err(StorageError::NoRegionalStorage(region.to_owned())),
        }
    }

    /// Returns the installation's storage.
    ///
    /// # Errors
    ///
    /// Returns an error if none is configured.
    pub fn default_storage(&self) -> Result<Storage, StorageError> {
        self.default.clone().ok_or(StorageError::NotConfigured)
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
