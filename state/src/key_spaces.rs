//! The [`KeySpaces`] trait: calls to the key spaces of tenants, whichever group has them.

use crate::error::StoreError;
use crate::mvcc::Machine;
use crate::mvcc::limits::limits_command;
use crate::mvcc::resources::LargestResources;
use crate::pb;
use crate::pb::command::change_space::Action;
use crate::pb::command::{
    ChangeSpace, ClosedCopy, CreateSpace, ExportPage, ExportRequest, RestoreSpace, SpaceState, Step,
};
use crate::store::{Access, GroupId, Store, Watch, WatchRequest};
use async_trait::async_trait;
use hanse_base::simulation::run_blocking;
use hanse_meta::{HostFence, StoreLimits};
use std::sync::Arc;

/// The calls that name a tenant's key space. They fail like those of [`Store`], and with [`StoreError::NotOwner`] if
/// they reach a group that does not serve the key space.
#[async_trait]
pub trait KeySpaces: Send + Sync + 'static {
    /// See [`Store::range`].
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError>;
    /// See [`Store::txn`].
    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError>;
    /// See [`Store::watch`].
    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError>;
    /// See [`Store::set_fence`].
    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError>;
    /// See [`Store::set_limits`].
    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError>;
    /// See [`Store::restore`].
    async fn restore(&self, access: &Access, step: RestoreSpace) -> Result<i64, StoreError>;
    /// See [`Store::drop_space`].
    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError>;
    /// See [`Store::change_space`].
    async fn change_space(&self, tenant: &str, change: ChangeSpace) -> Result<SpaceState, StoreError>;
    /// Reads the state of a key space linearizably, even if the group does not serve it.
    async fn describe(&self, tenant: &str) -> Result<SpaceState, StoreError>;
    /// Returns the resources that take the most space. The result may be stale.
    async fn largest_resources(&self, tenant: &str) -> Result<LargestResources, StoreError>;
    /// Reads one page for a migration in progress.
    async fn export(&self, tenant: &str, request: ExportRequest) -> Result<ExportPage, StoreError>;
    /// Lists the key spaces that `group` imports or has sealed. The list may be stale.
    async fn closed_copies(&self, group: GroupId) -> Result<Vec<ClosedCopy>, StoreError>;
    /// Returns a view that sends every call to `group`. Its ranges and transactions can also address that registry.
    fn in_group(&self, group: GroupId) -> Arc<dyn KeySpaces>;

    /// Creates a key space if it is absent, raises its fence and sets its limits. Fails if it was moved or dropped.
    async fn create(&self, tenant: &str, fence: u64, limits: StoreLimits) -> Result<(), StoreError> {
        let action = Some(Action::Create(CreateSpace {
            fence,
            limits: Some(limits_command(limits)),
        }));
        self.change_space(tenant, ChangeSpace { number: 0, action }).await?;
        Ok(())
    }
}

/// Makes a group serve only the key spaces that it owns, which are at first those with a fence, limits or data.
///
/// # Errors
///
/// Returns an error if the write fails.
pub async fn require_ownership(store: &dyn Store) -> Result<(), StoreError> {
    if !store.machine().requires_ownership() {
        let action = Some(Action::RequireOwnership(Step {}));
        store.change_space("*", ChangeSpace { number: 0, action }).await?;
    }
    Ok(())
}

/// The key spaces in stores of this process.
pub struct LocalKeySpaces {
    stores: Vec<Arc<dyn Store>>,
    pinned: Option<GroupId>,
}

impl LocalKeySpaces {
    /// Returns the key spaces of one group.
    pub fn shared(store: Arc<dyn Store>) -> Arc<dyn KeySpaces> {
        Self::of_groups(vec![store])
    }

    /// Returns the key spaces of several groups. A call goes to the group that owns its key space, or else the first.
    pub fn of_groups(stores: Vec<Arc<dyn Store>>) -> Arc<dyn KeySpaces> {
        Arc::new(Self { stores, pinned: None })
    }

    fn store(&self, tenant: &str) -> Result<&Arc<dyn Store>, StoreError> {
        let mut stores = self.stores.iter();
        let found = match self.pinned {
            Some(group) => stores.find(|store| store.machine().group() == group),
            None => stores
                .find(|store| store.machine().owns(tenant))
                .or(self.stores.first()),
        };
        found.ok_or(StoreError::NoLeader)
    }
}

#[async_trait]
impl KeySpaces for LocalKeySpaces {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        self.store(access.space.tenant())?.range(access, req).await
    }

    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        self.store(access.space.tenant())?.txn(access, req).await
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        self.store(access.space.tenant())?.watch(access, req).await
    }

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        self.store(tenant)?.set_fence(tenant, fence).await
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        self.store(tenant)?.set_limits(tenant, limits).await
    }

    async fn restore(&self, access: &Access, step: RestoreSpace) -> Result<i64, StoreError> {
        self.store(access.space.tenant())?.restore(access, step).await
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        self.store(tenant)?.drop_space(tenant).await
    }

    async fn change_space(&self, tenant: &str, change: ChangeSpace) -> Result<SpaceState, StoreError> {
        self.store(tenant)?.change_space(tenant, change).await
    }

    async fn describe(&self, tenant: &str) -> Result<SpaceState, StoreError> {
        let store = self.store(tenant)?;
        store.linearize().await?;
        store.machine().describe(tenant)
    }

    async fn largest_resources(&self, tenant: &str) -> Result<LargestResources, StoreError> {
        let machine = self.store(tenant)?.machine();
        let access = Access::tenant(tenant);
        machine.read_whole_space(&access, Machine::largest_resources).await
    }

    async fn export(&self, tenant: &str, request: ExportRequest) -> Result<ExportPage, StoreError> {
        let store = self.store(tenant)?;
        store.linearize().await?;
        let machine = Arc::clone(store.machine());
        let tenant = tenant.to_owned();
        let read = run_blocking(move || machine.export_page(&tenant, request));
        read.await.unwrap_or(Err(StoreError::Stopped))
    }

    async fn closed_copies(&self, group: GroupId) -> Result<Vec<ClosedCopy>, StoreError> {
        let store = self.stores.iter().find(|store| store.machine().group() == group);
        Ok(store.ok_or(StoreError::NoLeader)?.machine().closed_copies())
    }

    fn in_group(&self, group: GroupId) -> Arc<dyn KeySpaces> {
        let stores = self.stores.clone();
        let pinned = Some(group);
        Arc::new(Self { stores, pinned })
    }
}
