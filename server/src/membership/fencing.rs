//! Changes the records of the tenant clusters whose store group has gone back in time, in a repair or a recovery.

use hanse_api::Timestamp;
use hanse_api::access::holders::CredentialsChange;
use hanse_api::fleet::{MigrationPhase, StoreGroup, TenantStore};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_state::objects::{ObjectError, Objects, Op, Stored, retry_on_conflict};
use std::collections::BTreeSet;

/// The two objects of a tenant cluster.
struct Records {
    store: Stored<TenantStore>,
    tenant: Option<Stored<VirtualClusterInstance>>,
}

impl Records {
    async fn read(objects: &Objects, namespace: &str, name: &str) -> Result<Option<Self>, ObjectError> {
        let Some(store) = objects.api::<TenantStore>().within(namespace).get_opt(name).await? else {
            return Ok(None);
        };
        let tenants = objects.api::<VirtualClusterInstance>().within(namespace);
        let tenant = tenants.get_readable(name).await?;
        Ok(Some(Self { store, tenant }))
    }

    /// Aborts the migration, if there is one, because the group with this `id` may have lost some of its steps.
    fn abort_migration(&mut self, id: u32) {
        let Some(migration) = self.store.spec.migration else {
            return;
        };
        // The target may lack its activation. If it has it, the abort completes the migration instead.
        if migration.target == id {
            self.store.spec.group = Some(migration.source);
        }

        if let Some(tenant) = &mut self.tenant
            && let Some(shown) = &mut tenant.status.store.migration
        {
            shown.phase = MigrationPhase::Aborting;
        }
    }

    /// Restarts the control plane, whose caches are ahead of the data. Revokes its credentials, because a service
    /// account that was deleted may return.
    fn lock_out_clients(&mut self, now: Timestamp) {
        self.store.spec.epochs.advance_after_loss(now);
        if let Some(tenant) = &mut self.tenant {
            let cut_off = CredentialsChange::cut_off(now, "its store group was repaired");
            tenant.status.issued_credentials.apply(&cut_off);
        }
    }

    fn updates(&self) -> Result<Vec<Op>, ObjectError> {
        let mut ops = vec![self.store.update()?];
        if let Some(tenant) = &self.tenant {
            ops.push(tenant.update()?);
        }
        Ok(ops)
    }
}

/// Gives the tenant clusters of a repaired `group` new host epochs, revokes their credentials, and aborts their
/// migrations. Its regional registry must be void. Changes nothing once the group has a later generation.
pub(super) async fn fence_tenants(objects: &Objects, group: &StoreGroup, now: Timestamp) -> Result<(), ObjectError> {
    let uses_group = |store: &TenantStore| store.spec.group_ids().any(|id| id == group.status.id);
    for store in objects.api().select(uses_group).await? {
        // The `delegations` controller writes the same records.
        retry_on_conflict(|| Box::pin(fence_tenant(objects, group, &store.key.namespace, &store.key.name, now)))
            .await?;
    }
    Ok(())
}

async fn fence_tenant(
    objects: &Objects,
    group: &StoreGroup,
    namespace: &str,
    name: &str,
    now: Timestamp,
) -> Result<(), ObjectError> {
    let id = group.status.id;
    let current = objects.api::<StoreGroup>().get(group.name()).await?;
    if current.status.id != id || current.status.generation != group.status.generation {
        return Ok(());
    }

    let records = Records::read(objects, namespace, name).await?;
    let Some(mut records) = records.filter(|records| records.store.spec.group_ids().any(|used| used == id)) else {
        return Ok(());
    };
    if records.store.spec.group_id() == id {
        records.lock_out_clients(now);
    }
    records.abort_migration(id);

    let mut ops = records.updates()?;
    ops.push(current.require());
    objects.commit(ops).await.map(drop)
}

/// Aborts the migrations between the `recovered` groups and the regional ones. No controller may run meanwhile.
pub(super) async fn abort_migrations(objects: &Objects, recovered: &BTreeSet<u32>) -> Result<(), ObjectError> {
    let is_migrating = |store: &TenantStore| store.spec.migration.is_some();
    for store in objects.api().select(is_migrating).await? {
        if let Some(id) = store.spec.group_ids().find(|id| recovered.contains(id))
            && let Some(mut records) = Records::read(objects, &store.key.namespace, &store.key.name).await?
        {
            records.abort_migration(id);
            objects.commit(records.updates()?).await?;
        }
    }
    Ok(())
}
