//! The kinds of the management API. Each module holds everything that is specific to one kind.
//!
//! Shared between kinds: `grants` (owners and access lists), `credentials`, `members` and `deletion_protection`.
//! `special` lists the resources that are not stored, and `dispatch` connects the kinds to the API server.

pub(crate) mod access_key;
pub(crate) mod access_review;
mod apps;
mod audit;
mod builtin;
pub(crate) mod cluster;
mod cluster_access;
mod cluster_role_template;
pub(crate) mod confirmation;
pub(crate) mod cost;
pub(crate) mod credentials;
pub(crate) mod deleted_project;
pub(crate) mod deleted_virtual_cluster;
mod deletion_protection;
pub(crate) mod dispatch;
mod drill;
mod external_tenant;
pub(crate) mod force_deletion;
mod grants;
mod identity;
mod identity_provider;
pub(crate) mod installation;
mod kubernetes_version;
pub(crate) mod members;
mod namespace;
pub(crate) mod nodes;
mod oidc;
pub(crate) mod placement;
pub(crate) mod project;
mod region;
pub(crate) mod scoped_token;
mod secret;
pub(crate) mod self_review;
pub(crate) mod server;
mod snapshot;
pub(crate) mod snapshot_restore;
mod space;
pub(crate) mod special;
mod team;
mod template;
mod template_admission;
pub(crate) mod template_preview;
mod tenant_deletion;
mod tenant_helm;
mod tenant_sleep;
#[cfg(test)]
mod tests;
pub(crate) mod user;
mod virtual_cluster_instance;
mod webhook;

pub use apps::build_job as build_app_job;

use crate::adapter::{KindHooks, served, storage_alias};
use hanse_api::kinds::KindName;
use hanse_apiserver::kind::Kind;
use hanse_apiserver::registry::KindRegistry;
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
    served::<project::Projects>(),
    served::<deleted_project::DeletedProjects>(),
    served::<cluster::Clusters>(),
    served::<virtual_cluster_instance::VirtualClusterInstances>(),
    // The garbage collector empties a project in this order, and deleting a tenant cluster can create one of these.
    served::<deleted_virtual_cluster::DeletedVirtualClusters>(),
    served::<snapshot::Snapshots>(),
    served::<space::SpaceInstances>(),
    served::<space::SpaceTemplates>(),
    served::<nodes::claim::NodeClaims>(),
    served::<nodes::derived::NodeEnvironments>(),
    served::<nodes::derived::NodePoolSets>(),
    served::<nodes::provider::NodeProviders>(),
    served::<nodes::derived::NodeTypes>(),
    served::<nodes::profile::NodeProfiles>(),
    served::<nodes::reservation::GpuReservations>(),
    served::<template::VirtualClusterTemplates>(),
    served::<apps::catalog::Apps>(),
    served::<apps::instance::AppInstances>(),
    served::<secret::ProjectSecrets>(),
    served::<secret::SharedSecrets>(),
    served::<webhook::Webhooks>(),
    served::<user::Users>(),
    served::<team::Teams>(),
    served::<cluster_role_template::ClusterRoleTemplates>(),
    served::<cluster_access::ClusterAccesses>(),
    served::<access_key::AccessKeys>(),
    served::<access_key::OwnedAccessKeys>(),
    storage_alias::<cluster_access::ClusterAccesses>(),
    storage_alias::<cluster_role_template::ClusterRoleTemplates>(),
    storage_alias::<cluster::Clusters>(),
    storage_alias::<project::Projects>(),
    storage_alias::<secret::SharedSecrets>(),
    storage_alias::<space::SpaceInstances>(),
    storage_alias::<space::SpaceTemplates>(),
    storage_alias::<team::Teams>(),
    storage_alias::<user::Users>(),
    storage_alias::<virtual_cluster_instance::VirtualClusterInstances>(),
    storage_alias::<template::VirtualClusterTemplates>(),
    served::<identity::Identities>(),
    served::<identity_provider::IdentityProviders>(),
    served::<oidc::Clients>(),
    served::<oidc::Grants>(),
    served::<oidc::Keys>(),
    served::<audit::Events>(),
    served::<audit::Chains>(),
    served::<audit::Sinks>(),
    served::<region::Regions>(),
    served::<placement::policy::PlacementPolicies>(),
    served::<cost::PriceLists>(),
    served::<drill::Drills>(),
    served::<server::Servers>(),
];

/// Everything that the management API serves.
pub static REGISTRY: LazyLock<KindRegistry> = LazyLock::new(|| KindRegistry {
    kinds: KINDS.iter().map(|&kind| kind as &dyn Kind).collect(),
    special: special::ALL,
});

/// Returns the hooks of the kind with these names.
fn hooks_of(names: &KindName) -> Option<&'static dyn KindHooks> {
    KINDS.iter().copied().find(|kind| kind.names() == names)
}
