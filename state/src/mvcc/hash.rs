//! Hashes of a key space's contents, used to check that members are consistent.

use crate::error::StoreError;
use crate::key_space::{Access, SpaceHash};
use crate::mvcc::index::{KeyRange, Version, retained};
use crate::mvcc::view::{View, published_view};
use crate::mvcc::{Machine, space::Space};
use crate::pb;
use bytes::Bytes;

/// The FNV-1a hash. It is stable across versions and platforms, and is not used for security.
pub(crate) struct Fnv(u64);

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;

impl Fnv {
    pub(crate) const fn new() -> Self {
        Self(FNV_OFFSET_BASIS)
    }

    pub(crate) const fn value(&self) -> u64 {
        self.0
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    fn add_i64(&mut self, number: i64) {
        self.add(&number.to_be_bytes());
    }

    /// Hashes one version of a key. Keys must be added in ascending order.
    pub(crate) fn add_version(&mut self, key: &[u8], version: &Version, value: &[u8]) {
        self.add_i64(i64::try_from(key.len()).unwrap_or(i64::MAX));
        self.add(key);
        for number in [version.modified, version.created, version.version, version.lease] {
            self.add_i64(number);
        }
        self.add(value);
    }
}

/// Maximum number of attempts when concurrent compactions invalidate the read.
const MAX_ATTEMPTS: usize = 8;

impl Machine {
    /// Hashes all versions that can still be read or watched. This reads the whole key space.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible or is compacted during the computation.
    pub fn hash(&self, access: &Access) -> Result<SpaceHash, StoreError> {
        let space = self.resolve_space(access)?;
        let _guard = self.shared.install_lock.read();

        let compact_revision = space.compact_revision();
        let revision = self.revision();
        let versions = retained_versions(&space, compact_revision, revision);
        let view = View {
            engine: self.shared.engine.as_ref(),
            space: &space,
            pending: None,
            at: revision,
            revision,
            compact_revision,
        };

        let mut hasher = Fnv::new();
        for (key, version) in versions {
            match view.value(&key, &version)? {
                Some(value) => hasher.add_version(&key, &version, &value),
                // The version was pruned concurrently. The caller can retry with the new compact revision.
                None => {
                    return Err(StoreError::Compacted {
                        compact_revision: space.compact_revision(),
                    });
                }
            }
        }

        Ok(SpaceHash {
            hash: hasher.value(),
            revision,
            compact_revision,
        })
    }

    /// Hashes the keys that are live at `revision`, where 0 means the current revision. Compactions up to that revision
    /// do not affect the result, so members agree regardless of their pruning progress.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible, or the revision is compacted or in the future.
    pub fn hash_at(&self, access: &Access, revision: i64) -> Result<SpaceHash, StoreError> {
        let space = self.resolve_space(access)?;
        let generation = space.begin_read()?;
        let result = self.hash_space_at(&space, revision);
        space.validate_read(generation)?;
        result
    }

    /// Hashes the currently live keys, even while the key space is closed for a restore.
    ///
    /// # Errors
    ///
    /// Returns an error if the caller is fenced or the engine cannot be read.
    pub fn hash_while_closed(&self, access: &Access) -> Result<SpaceHash, StoreError> {
        let space = self.resolve_space(access)?;
        self.hash_space_at(&space, 0)
    }

    fn hash_space_at(&self, space: &Space, revision: i64) -> Result<SpaceHash, StoreError> {
        let _guard = self.shared.install_lock.read();
        for _ in 0..MAX_ATTEMPTS {
            let view = published_view(&self.shared, space);
            let at = view.read_revision(&pb::RangeRequest {
                revision,
                ..Default::default()
            })?;
            let hits: Vec<(Bytes, Version)> = {
                let index = space.index.read();
                let all = KeyRange::From(Bytes::new());
                index
                    .range(&all, at)
                    .map(|(key, version)| (Bytes::copy_from_slice(key), *version))
                    .collect()
            };

            if let Some(hash) = hash_versions(&view, &hits)?
                && space.compact_revision() <= at
            {
                return Ok(SpaceHash {
                    hash,
                    revision: at,
                    compact_revision: view.compact_revision,
                });
            }
        }

        Err(StoreError::Compacted {
            compact_revision: space.compact_revision(),
        })
    }
}

/// Hashes the given versions. Returns `None` if one of them was pruned concurrently.
fn hash_versions(view: &View<'_>, hits: &[(Bytes, Version)]) -> Result<Option<u64>, StoreError> {
    let mut hasher = Fnv::new();
    for (key, version) in hits {
        let Some(value) = view.value(key, version)? else {
            return Ok(None);
        };
        hasher.add_version(key, version, &value);
    }
    Ok(Some(hasher.value()))
}

fn retained_versions(space: &Space, compact_revision: i64, revision: i64) -> Vec<(Bytes, Version)> {
    let index = space.index.read();

    let mut found = Vec::new();
    for (key, versions) in index.histories() {
        let published = versions
            .iter()
            .position(|version| version.modified > revision)
            .unwrap_or(versions.len());
        for version in retained(&versions[..published], compact_revision) {
            found.push((Bytes::copy_from_slice(key), *version));
        }
    }
    found
}
