//! The groups that may own each key space, and the voters of each regional group.

use hanse_api::fleet::TenantStore;
use hanse_api::fleet::store_group::{BUILT_IN_ID, StoreGroup};
use hanse_api::kinds::{RETAINED_STORES, STORE_GROUPS, TENANT_STORES};
use hanse_controller::{Cache, Delta, Handlers, Index, KindCache};

/// The stores of one kind, by the IDs of their key spaces.
#[derive(Default)]
struct Stores {
    objects: KindCache<TenantStore>,
    by_tenant: Index<String>,
    by_staging: Index<String>,
}

impl Stores {
    fn apply(&mut self, delta: &Delta) -> Option<()> {
        self.objects.apply(delta);
        let spec = self.objects.object(&delta.key).map(|store| &store.spec);
        let staging = spec.and_then(|spec| spec.staging.as_ref());
        self.by_tenant.set(&delta.key, spec.map(|spec| spec.tenant.clone()));
        self.by_staging.set(&delta.key, staging.map(|space| space.id.clone()));
        None
    }

    fn get(&self, id: &str) -> Option<&TenantStore> {
        let key = self.by_tenant.get(id).first();
        self.objects.object(key.or_else(|| self.by_staging.get(id).first())?)
    }
}

/// The cache by which calls are routed.
#[derive(Default)]
pub(crate) struct Directory {
    live: Stores,
    retained: Stores,
    groups: KindCache<StoreGroup>,
    is_listed: bool,
}

impl Cache for Directory {
    type Change = ();

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .on(TENANT_STORES, |cache, delta| cache.live.apply(delta))
            .on(RETAINED_STORES, |cache, delta| cache.retained.apply(delta))
            .store(STORE_GROUPS, |cache| &mut cache.groups, drop)
    }

    fn on_revision(&mut self, _revision: i64) {
        self.is_listed = true;
    }
}

impl Directory {
    /// Returns the group of a key space, and then the target of its migration. An unknown key space has no group unless
    /// there is only one, because another group would report it as absent or dropped.
    pub(super) fn groups_of(&self, id: &str) -> Vec<u32> {
        let has_one_group = || self.is_listed && self.groups.objects().all(|group| group.status.id <= BUILT_IN_ID);
        match self.live.get(id).or_else(|| self.retained.get(id)) {
            Some(store) => store.spec.serving_group_ids().collect(),
            None => Vec::from_iter(has_one_group().then_some(BUILT_IN_ID)),
        }
    }

    /// Returns the voters of a regional group. The list is empty for any other group.
    pub(super) fn voters(&self, id: u32) -> &[String] {
        match self.groups.objects().find(|group| group.status.id == id) {
            Some(group) if group.spec.is_regional() => &group.spec.voters,
            _ => &[],
        }
    }
}
