//! Replaces the values of old seal keys in all registries and key spaces (`docs/design/keys.md#resealing`).
//!
//! - `rows` reseals one row.
//! - `record` stores which keys the store no longer needs.
//!
//! A [`Resealing`] writes below the controllers and the API, with a compare-and-swap, and changes no clear text.

mod record;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use record::Record;

use super::keyring::key_name;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::fleet::{TenantStore, TenantStoreSpec};
use hanse_api::kinds::{AUDIT_EVENTS, RETAINED_STORES, TENANT_STORES};
use hanse_api::name::project_of_namespace;
use hanse_base::clock::SharedClock;
use hanse_base::fault_injection::Bug;
use hanse_base::rng::SharedRng;
use hanse_base::simulation::is_planted;
use hanse_controller::secret_cipher::KEY_COPY_PREFIX;
use hanse_crypto::seal::{KeyId, Sealer};
use hanse_state::keys::{kind_prefix, prefix_end};
use hanse_state::objects::{ObjectError, Objects, Stored};
use hanse_state::pb::{KeyValue, RangeRequest};
use hanse_state::sealed::replacement;
use hanse_state::{Access, GroupId, KeySpace, KeySpaces, StoreError};
use parking_lot::Mutex;
use rows::OldKeys;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of rows per read.
const PAGE_SIZE: i64 = 100;
/// Maximum number of writes in flight for one key space.
const CONCURRENT_WRITES: usize = 16;
/// Maximum number of tenants whose key spaces are visited at a time.
const CONCURRENT_TENANTS: usize = 64;
/// Number of attempts to replace a row that others keep changing, in one round.
const MAX_ATTEMPTS: usize = 5;
/// Maximum number of places that a round waits for, and of leftovers for each key, that are named.
const MAX_NAMED: usize = 20;

/// The reason why a place must be visited again.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0} keeps changing")]
    Contended(String),
    #[error("its restore has not finished")]
    Restoring,
}

/// What a server needs for resealing.
pub(crate) struct Resealer {
    /// The objects of the management group.
    pub(crate) objects: Objects,
    pub(crate) key_spaces: Arc<dyn KeySpaces>,
    pub(crate) sealer: Sealer,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
}

/// The outcome of one visit to every place.
#[derive(Debug)]
pub(crate) struct Round {
    /// True if it found a value to reseal.
    pub(crate) has_resealed: bool,
    /// The first few places that it could not finish, each with the reason.
    pub(crate) waiting_for: Vec<String>,
}

impl Round {
    /// Returns true if the round proves that nothing is left to reseal. One that has resealed something does not,
    /// because the servers copy and move values between places.
    pub(crate) const fn is_clean(&self) -> bool {
        !self.has_resealed && self.waiting_for.is_empty()
    }
}

/// The resealing of some keys, in rounds. It must begin when no server seals with these keys any more.
pub(crate) struct Resealing<'a> {
    resealer: &'a Resealer,
    old: OldKeys<'a>,
    resealed: AtomicU64,
    /// The tenants whose key spaces need no further visit. Only a restore copies the values in them.
    finished_tenants: Mutex<BTreeSet<String>>,
    leftovers: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl<'a> Resealing<'a> {
    pub(crate) fn new(resealer: &'a Resealer, ids: &'a [KeyId]) -> Self {
        Self {
            resealer,
            old: OldKeys {
                ids,
                sealer: &resealer.sealer,
                rng: &*resealer.rng,
            },
            resealed: AtomicU64::new(0),
            finished_tenants: Mutex::default(),
            leftovers: Mutex::default(),
        }
    }

    /// Returns the number of rows that all rounds have resealed so far.
    pub(crate) fn resealed(&self) -> u64 {
        self.resealed.load(Ordering::Relaxed)
    }

    /// Returns the first few rows with a value that cannot be resealed, by the name of its key.
    pub(crate) fn leftovers(&self) -> BTreeMap<String, BTreeSet<String>> {
        self.leftovers.lock().clone()
    }

    /// Visits every place once. A place that is unavailable does not hold up the others.
    pub(crate) async fn round(&self) -> Result<Round, ObjectError> {
        let before = self.resealed();
        let objects = &self.resealer.objects;
        let mut waiting_for = Vec::new();

        // The regions come first, because they move records to the management group.
        let has_registry = |group: &StoreGroup| group.spec.is_regional() && group.status.established;
        for group in objects.api().select(has_registry).await? {
            if let Err(obstacle) = self.reseal_registry(GroupId(group.status.id)).await {
                waiting_for.push(format!("store group {}: {obstacle}", group.key.name));
            }
        }
        if let Err(obstacle) = self.reseal_registry(GroupId::MANAGEMENT).await {
            waiting_for.push(format!("the management group: {obstacle}"));
        }

        // A deletion or an undelete changes the kind, so two reads could both miss a tenant.
        for kind in [TENANT_STORES, RETAINED_STORES, TENANT_STORES] {
            let is_pending = |store: &TenantStore| !self.finished_tenants.lock().contains(&store.spec.tenant);
            let stores = objects.api_of(&kind).select(is_pending).await?;
            let visits = Vec::from_iter(stores.iter().map(|store| self.visit_tenant(store)));
            let reasons: Vec<_> = stream::iter(visits)
                .buffer_unordered(CONCURRENT_TENANTS)
                .collect()
                .await;

            waiting_for.extend(reasons.into_iter().flatten());
        }

        let mut seen = BTreeSet::new();
        waiting_for.retain(|reason| seen.insert(reason.clone()));
        waiting_for.truncate(MAX_NAMED);
        Ok(Round {
            has_resealed: self.resealed() > before,
            waiting_for,
        })
    }

    /// Reseals a registry as of one revision, so that no object is missed while it moves to another key.
    async fn reseal_registry(&self, group: GroupId) -> Result<(), Obstacle> {
        let spaces = self.resealer.key_spaces.in_group(group);
        let access = Access::registry();

        // Audit events are numerous and must never change. Nothing opens a value in them.
        let audit = kind_prefix(&AUDIT_EVENTS).into_bytes();
        let after_audit = prefix_end(&audit);
        let revision = self.reseal_range(&*spaces, &access, vec![0], audit, 0).await?;
        self.reseal_range(&*spaces, &access, after_audit, vec![0], revision)
            .await?;
        Ok(())
    }

    /// Reseals the key space of a tenant. Returns the reason if it must be visited again.
    async fn visit_tenant(&self, store: &Stored<TenantStore>) -> Option<String> {
        if let Err(obstacle) = self.reseal_key_copies(&store.spec).await {
            let project = project_of_namespace(&store.key.namespace).unwrap_or_default();
            return Some(format!("tenant cluster {project}/{}: {obstacle}", store.key.name));
        }
        self.finished_tenants.lock().insert(store.spec.tenant.clone());
        None
    }

    async fn reseal_key_copies(&self, store: &TenantStoreSpec) -> Result<(), Obstacle> {
        if store.keys.encryption.is_none() || is_planted(Bug::SkippedKeyCopies) {
            return Ok(());
        }
        // The restore may have sealed its copies before the rotation.
        if store.staging.is_some() {
            return Err(Obstacle::Restoring);
        }

        let spaces = &*self.resealer.key_spaces;
        let access = Access::tenant(&store.tenant);
        let start = KEY_COPY_PREFIX.as_bytes();
        match self
            .reseal_range(spaces, &access, start.to_vec(), prefix_end(start), 0)
            .await
        {
            // A key space that waits for a backup gets new copies with it, and a dropped one has none.
            Ok(_) | Err(Obstacle::Store(StoreError::Restoring(_) | StoreError::Fenced { .. })) => Ok(()),
            Err(obstacle) => Err(obstacle),
        }
    }

    /// Reseals the rows that a range has at `revision`, or now if that is 0. Returns the revision that was read.
    async fn reseal_range(
        &self,
        spaces: &dyn KeySpaces,
        access: &Access,
        start: Vec<u8>,
        end: Vec<u8>,
        revision: i64,
    ) -> Result<i64, Obstacle> {
        let mut request = RangeRequest {
            key: start.into(),
            range_end: end.into(),
            limit: PAGE_SIZE,
            revision,
            ..RangeRequest::default()
        };
        loop {
            let page = spaces.range(access, request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().map(|row| row.key.clone());

            let writes = Vec::from_iter(page.kvs.into_iter().map(|row| self.reseal_row(spaces, access, row)));
            stream::iter(writes)
                .buffer_unordered(CONCURRENT_WRITES)
                .try_collect::<()>()
                .await?;

            match last.filter(|_| page.more) {
                Some(last) => request.key = [last.as_ref(), &[0]].concat().into(),
                None => return Ok(request.revision),
            }
        }
    }

    async fn reseal_row(&self, spaces: &dyn KeySpaces, access: &Access, mut row: KeyValue) -> Result<(), Obstacle> {
        for attempt in 0..MAX_ATTEMPTS {
            let outcome = match access.space {
                KeySpace::Registry => self.old.reseal_object(&row.key, &row.value),
                KeySpace::Tenant(_) => self.old.reseal_value(&row.value),
            };
            self.note_leftovers(access, &row.key, &outcome.needs);
            let Some(value) = outcome.value else { return Ok(()) };

            // The row counts even if the write fails, because its value may have moved elsewhere.
            if attempt == 0 {
                self.resealed.fetch_add(1, Ordering::Relaxed);
            }
            let write = replacement(KeyValue { value, ..row.clone() });
            if spaces.txn(access, write).await?.succeeded {
                return Ok(());
            }

            let request = RangeRequest {
                key: row.key.clone(),
                ..RangeRequest::default()
            };
            let Some(current) = spaces.range(access, request).await?.kvs.pop() else {
                return Ok(());
            };
            row = current;
        }
        Err(Obstacle::Contended(row.key.escape_ascii().to_string()))
    }

    fn note_leftovers(&self, access: &Access, key: &[u8], needs: &[KeyId]) {
        let mut leftovers = self.leftovers.lock();
        for id in needs {
            let rows = leftovers.entry(key_name(id)).or_default();
            if rows.len() < MAX_NAMED {
                rows.insert(format!(
                    "{}{:.400}",
                    access.space.tenant(),
                    key.escape_ascii().to_string()
                ));
            }
        }
    }
}
