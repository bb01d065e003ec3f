//! Finds the tenant clusters whose key spaces are closed until a restore completes.

use hanse_api::fleet::TenantStore;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_consensus::{GroupId, Node};
use hanse_state::objects::{ObjectError, Objects, Stored};
use hanse_state::{Role, Store as _};
use std::collections::BTreeSet;

/// Returns true if this server leads `group`.
pub(super) fn leads(node: &Node, group: GroupId) -> bool {
    node.store(group)
        .is_some_and(|store| store.status().role == Role::Leader)
}

/// Returns the IDs of the closed key spaces in this server's replicas of `groups`.
pub(super) fn key_spaces(node: &Node, groups: &[GroupId]) -> BTreeSet<String> {
    let stores = groups.iter().filter_map(|group| node.store(*group));
    let spaces = stores.flat_map(|store| store.machine().tenants());
    spaces.filter(|(_, state)| state.restoring).map(|(id, _)| id).collect()
}

/// Returns the tenant clusters that have their data in one of the key spaces `ids`.
///
/// The restore of a group leaves other key spaces closed for good, which is no loss: those of deleted tenant clusters,
/// and of those that keep their state in their host.
pub(super) async fn tenants(
    objects: &Objects,
    ids: &BTreeSet<String>,
) -> Result<Vec<Stored<VirtualClusterInstance>>, ObjectError> {
    let mut tenants = Vec::new();
    if ids.is_empty() {
        return Ok(tenants);
    }

    let is_listed = |store: &TenantStore| ids.contains(&store.spec.tenant);
    for store in objects.api().local().select(is_listed).await? {
        let instances = objects.api::<VirtualClusterInstance>().local();
        let tenant = instances
            .within(&store.key.namespace)
            .get_readable(&store.key.name)
            .await?;
        tenants.extend(tenant.filter(|tenant| !tenant.status.has_state_in_cluster()));
    }
    Ok(tenants)
}

/// Returns the `project/name` of a tenant cluster.
pub(super) fn full_name(tenant: &VirtualClusterInstance) -> String {
    let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
    format!("{project}/{}", tenant.name())
}
