//! The key space, the keys and the `TenantStore` that a tenant cluster gets with its first host.

use hanse_api::fleet::store_group::{BUILT_IN_ID, is_open};
use hanse_api::fleet::{HostEpochs, StoreGroup, TenantStore, TenantStoreSpec};
use hanse_api::kinds::TENANT_STORES;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::virtual_cluster_instance::store_limits;
use hanse_api::tenants::{VirtualClusterInstance, issuer};
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome};
use hanse_state::objects::Op;
use hanse_state::{GroupId, StoreError};

use crate::tenants::key_rotation::{first_credentials, first_key, read_revocations};

/// Commits the store group of the new tenant cluster `planned`, so that no later attempt creates its key space in
/// another one. Returns the revision that replaces `revision`.
pub(super) async fn commit_group(
    ctx: &StepCtx,
    key: &ObjectRef,
    planned: &VirtualClusterInstance,
    revision: i64,
) -> Result<i64, StepError> {
    let group = &planned.status.store.group;
    if group.is_empty() || planned.status.deletion.restores > 0 || is_planted(Bug::UncommittedPlacement) {
        return Ok(revision);
    }

    let tenants = ctx.objects.api::<VirtualClusterInstance>().within(&key.namespace);
    let stored = tenants.local().get_opt(&key.name).await?.map(Box::new);
    let conflict = || StepError::Conflict(format!("VirtualClusterInstance {key}"));
    let mut tenant = stored
        .filter(|stored| stored.revision == revision)
        .ok_or_else(conflict)?;

    let earlier = std::mem::replace(&mut tenant.status.store.group, group.clone());
    if earlier == *group {
        return Ok(revision);
    }
    if !earlier.is_empty() {
        // Only a deleted group is replaced. The cache may merely lag.
        let found = ctx.objects.api::<StoreGroup>().get_opt(&earlier).await?;
        if found.is_some_and(|found| is_open(&found.object)) {
            return Err(conflict());
        }
    }

    let StepOutcome::Committed(commit) = ctx.commit(vec![tenant.update()?]).await? else {
        return Err(conflict());
    };

    // The next update takes its events and the spelling of the spec from the local replica, so that must catch up.
    let local = ctx.objects.get_local(&tenant.key).await?;
    if local.is_some_and(|local| local.revision < commit.revision) {
        ctx.objects.get(&tenant.key).await?;
    }
    Ok(commit.revision)
}

/// Returns the operation that assigns the tenant's key space to `cluster`. A new tenant gets its keys with it.
pub(super) async fn assign_store(
    ctx: &StepCtx,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    cluster: &str,
    group: Option<u32>,
    external_url: &str,
) -> Result<Op, StepError> {
    let id = &tenant.metadata.uid;
    let key = object_ref.key(TENANT_STORES);
    if tenant.status.deletion.restores == 0 {
        let mut store = tenant_store(ctx, object_ref, id, cluster);
        Box::pin(first_credentials(ctx, &mut store.spec)).await?;
        if tenant.status.helm.is_none() && !is_external(tenant) {
            store.spec.issuer = issuer::public_url(external_url, id);
        }
        store.spec.group = group.filter(|id| *id != BUILT_IN_ID);

        let tenants = ctx.tenants.in_group(GroupId(store.spec.group_id()));
        let in_group = StepCtx { tenants, ..ctx.clone() };
        Box::pin(prepare_key_space(&in_group, tenant, &mut store.spec)).await?;
        return Ok(Op::put(key, &store, None)?);
    }

    // A tenant cluster that was undeleted already has its store, without a host.
    let stores = ctx.objects.api::<TenantStore>().within(&key.namespace);
    let stored = stores.get_opt(&key.name).await?;
    let mut store = stored
        .filter(|store| store.spec.tenant == *id && store.spec.cluster.is_empty())
        .filter(|store| group.is_none_or(|id| id == store.spec.group_id()))
        .ok_or_else(|| StepError::Conflict(format!("the TenantStore {object_ref}")))?;
    let revocations = read_revocations(ctx, cluster).await?;
    store.spec.assign_to(cluster, revocations);
    Ok(store.update()?)
}

/// Gives a new key space its fence, its limits and its first encryption key, and records them in `store`.
async fn prepare_key_space(
    ctx: &StepCtx,
    tenant: &VirtualClusterInstance,
    store: &mut TenantStoreSpec,
) -> Result<(), StepError> {
    let id = &tenant.metadata.uid;
    let limits = store_limits(tenant);
    let key = async {
        match tenant.status.encryption {
            Some(_) => first_key(ctx, store).await,
            None => Ok(()),
        }
    };
    let (created, encrypted) = tokio::join!(ctx.tenants.create(id, HostEpochs::FIRST.current(), limits), key);
    created.map_err(StepError::TenantStore)?;
    store.limits = limits;

    match encrypted {
        // The key has overtaken the creation.
        Err(StepError::TenantStore(StoreError::NotOwner { .. })) => first_key(ctx, store).await,
        result => result,
    }
}

fn tenant_store(ctx: &StepCtx, object_ref: &ObjectRef, id: &str, cluster: &str) -> TenantStore {
    let spec = TenantStoreSpec {
        tenant: id.to_owned(),
        cluster: cluster.to_owned(),
        epochs: HostEpochs::FIRST,
        ..TenantStoreSpec::default()
    };
    let store = TenantStore::new(&TENANT_STORES, &object_ref.namespace, &object_ref.name, spec);
    store.created(ctx.rng.uuid(), ctx.clock.wall())
}
