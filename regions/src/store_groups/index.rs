//! The cached store groups, their tenants and their health.

use std::collections::{BTreeMap, BTreeSet};

use hanse_api::Timestamp;
use hanse_api::fleet::store_group::{IDS_NAME, StoreGroupIdsSpec};
use hanse_api::fleet::{StoreGroup, StoreGroupIds, StoreStatus, TenantStore, TenantStoreSpec};
use hanse_controller::{CachedObject, Index, KindCache, ObjectRef};

/// Number of consecutive failed probes after which a group counts as down. An election takes less time.
const DOWN_AFTER: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct GroupCache {
    pub(crate) all: KindCache<StoreGroup>,
    pub(crate) ids: KindCache<StoreGroupIds>,
    /// Tenant clusters by the ID of their group.
    pub(crate) tenants: Index<u32>,
    /// Tenant clusters whose migration is running.
    pub(crate) migrating: BTreeSet<ObjectRef>,
    pub(crate) probes: Probes,
}

/// What this server has found out by asking the groups.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// True once the built-in group serves only the key spaces that it owns.
    pub(crate) requires_ownership: bool,
    /// Time of each group's last failure, and the number of failures since its last success.
    pub(crate) failures: BTreeMap<u32, (Timestamp, u32)>,
}

impl GroupCache {
    pub(crate) fn index(&mut self, key: &ObjectRef, store: Option<&TenantStore>) {
        self.tenants.set(key, store.map(|store| store.spec.group_id()));
        match store.and_then(|store| store.spec.migration) {
            Some(_) => self.migrating.insert(key.clone()),
            None => self.migrating.remove(key),
        };
    }

    pub(crate) fn allocated(&self) -> Option<&StoreGroupIdsSpec> {
        Some(&self.ids.get_by_name(IDS_NAME)?.object.spec)
    }

    pub(crate) fn by_id(&self, id: u32) -> Option<&CachedObject<StoreGroup>> {
        self.all
            .iter()
            .map(|(_, group)| group)
            .find(|group| group.object.status.id == id)
    }

    /// Returns the time at which this server last found the group down or slow.
    pub(crate) fn failed_at(&self, id: u32) -> Timestamp {
        self.probes.failures.get(&id).map(|(at, _)| *at).unwrap_or_default()
    }

    /// Returns true if controllers should not call the group, because the tenants of other groups need their workers.
    pub(crate) fn is_down(&self, id: u32) -> bool {
        self.has_several()
            && self
                .probes
                .failures
                .get(&id)
                .is_some_and(|(_, count)| *count >= DOWN_AFTER)
    }

    pub(crate) fn has_several(&self) -> bool {
        self.allocated().is_some_and(|ids| ids.live.len() > 1)
    }

    /// Records the group of `store` in `status`. During a migration, its controller does that.
    pub(crate) fn observe(&self, store: &TenantStoreSpec, status: &mut StoreStatus) {
        if let Some(group) = self.by_id(store.group_id()).filter(|_| store.migration.is_none()) {
            status.set_group(&group.object);
        }
    }
}
