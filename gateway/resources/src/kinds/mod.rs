//! The kinds of the management API, each with its admission, columns and subresources.
//!
//! - `tenants`, `fleet`, `access`, `nodes`, `apps`, `services`: Hanse's kinds, by product area.
//! - `builtin`, `namespace`: the Kubernetes kinds that its tools expect.
//! - `confirmation`, `deletion_protection`: checks that several kinds share.
//! - `special`: the resources that are not stored.
//! - `dispatch`: connects the kinds to the API server.

pub(crate) mod access;
mod apps;
mod builtin;
pub(crate) mod confirmation;
mod deletion_protection;
pub(crate) mod dispatch;
pub(crate) mod fleet;
mod namespace;
pub(crate) mod nodes;
pub(crate) mod services;
pub(crate) mod special;
pub(crate) mod tenants;
#[cfg(test)]
mod tests;

pub use apps::build_job as build_app_job;
pub use fleet::placement::survival::count_by_survival;

use crate::adapter::{KindHooks, served, storage_alias};
use hanse_api::kinds::KindName;
use hanse_apiserver::kind::Kind;
use hanse_apiserver::served_kinds::ServedKinds;
use std::sync::LazyLock;

/// All kinds, in discovery order.
static KINDS: &[&dyn KindHooks] = &[
    served::<namespace::Namespaces>(),
    served::<builtin::secret::Secrets>(),
    served::<builtin::config_map::ConfigMaps>(),
    served::<builtin::event::CoreEvents>(),
    served::<builtin::event::EventsApiEvents>(),
    served::<builtin::service_account::ServiceAccounts>(),
    served::<builtin::lease::Leases>(),
    served::<builtin::rbac::ClusterRolesView>(),
    served::<builtin::rbac::ClusterRoleBindingsView>(),
    served::<builtin::rbac::RolesView>(),
    served::<builtin::rbac::RoleBindingsView>(),
    served::<builtin::custom_resource_definition::Definitions>(),
    served::<access::project::Projects>(),
    served::<access::deleted_project::DeletedProjects>(),
    served::<fleet::cluster::Clusters>(),
    served::<tenants::virtual_cluster_instance::VirtualClusterInstances>(),
    // The garbage collector empties a project in this order, and deleting a tenant cluster can create one of these.
    served::<tenants::deleted_virtual_cluster::DeletedVirtualClusters>(),
    served::<services::snapshot::Snapshots>(),
    served::<tenants::space::SpaceInstances>(),
    served::<tenants::space::SpaceTemplates>(),
    served::<nodes::claim::NodeClaims>(),
    served::<nodes::derived::NodeEnvironments>(),
    served::<nodes::derived::NodePoolSets>(),
    served::<nodes::provider::NodeProviders>(),
    served::<nodes::derived::NodeTypes>(),
    served::<nodes::profile::NodeProfiles>(),
    served::<nodes::reservation::GpuReservations>(),
    served::<tenants::template::VirtualClusterTemplates>(),
    served::<apps::catalog::Apps>(),
    served::<apps::instance::AppInstances>(),
    served::<access::secret::ProjectSecrets>(),
    served::<access::secret::SharedSecrets>(),
    served::<services::webhook::Webhooks>(),
    served::<access::user::Users>(),
    served::<access::team::Teams>(),
    served::<access::cluster_role_template::ClusterRoleTemplates>(),
    served::<access::cluster_access::ClusterAccesses>(),
    served::<access::access_key::AccessKeys>(),
    served::<access::access_key::OwnedAccessKeys>(),
    storage_alias::<access::cluster_access::ClusterAccesses>(),
    storage_alias::<access::cluster_role_template::ClusterRoleTemplates>(),
    storage_alias::<fleet::cluster::Clusters>(),
    storage_alias::<access::project::Projects>(),
    storage_alias::<access::secret::SharedSecrets>(),
    storage_alias::<tenants::space::SpaceInstances>(),
    storage_alias::<tenants::space::SpaceTemplates>(),
    storage_alias::<access::team::Teams>(),
    storage_alias::<access::user::Users>(),
    storage_alias::<tenants::virtual_cluster_instance::VirtualClusterInstances>(),
    storage_alias::<tenants::template::VirtualClusterTemplates>(),
    served::<access::identity::Identities>(),
    served::<access::identity_provider::IdentityProviders>(),
    served::<access::oidc::Clients>(),
    served::<access::oidc::Grants>(),
    served::<access::oidc::Keys>(),
    served::<access::audit::Events>(),
    served::<access::audit::Chains>(),
    served::<access::audit::Sinks>(),
    served::<fleet::region::Regions>(),
    served::<fleet::placement::policy::PlacementPolicies>(),
    served::<tenants::version_catalog::KubernetesVersions>(),
    served::<services::cost::PriceLists>(),
    served::<fleet::backup_schedule::BackupSchedules>(),
    served::<fleet::drill::Drills>(),
    served::<fleet::server::Servers>(),
    served::<fleet::store_group::StoreGroups>(),
];

/// Everything that the management API serves.
pub static SERVED_KINDS: LazyLock<ServedKinds> = LazyLock::new(|| ServedKinds {
    kinds: KINDS.iter().map(|&kind| kind as &dyn Kind).collect(),
    special: special::ALL,
});

/// Returns the hooks of the kind with these names.
fn hooks_of(names: &KindName) -> Option<&'static dyn KindHooks> {
    KINDS.iter().copied().find(|kind| kind.names() == names)
}
