//! The kinds of the management API. Each module holds everything that is specific to one kind.
//!
//! Shared between kinds: `grants` (owners and access lists), `credentials`, `members`, `deletion_protection` and
//! `read_only`. `special` lists the resources that are not stored, and `dispatch` connects the kinds to the API server.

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
mod read_only;
mod region;
pub(crate) mod scoped_token;
mod secret;
pub(crate) mod self_review;
pub(crate) mod server;
mod snapshot;
pub(crate) mod snapshot_restore;
mod space;
pub(crate) mod special;
mod storage_alias;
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

use crate::admission::KindHooks;
use hanse_api::kinds::KindName;
use hanse_apiserver::kind::Kind;
use hanse_apiserver::registry::KindRegistry;
use std::sync::LazyLock;

/// All kinds, in discovery order.
static KINDS: &[&dyn KindHooks] = &[
    &namespace::Namespaces,
    &builtin::secret::SECRETS,
    &builtin::config_map::CONFIG_MAPS,
    &builtin::event::CORE_EVENTS,
    &builtin::event::EVENTS_API_EVENTS,
    &builtin::service_account::SERVICE_ACCOUNTS,
    &builtin::lease::LEASE,
    &builtin::rbac::CLUSTER_ROLES,
    &builtin::rbac::CLUSTER_ROLE_BINDINGS,
    &builtin::rbac::ROLES,
    &builtin::rbac::ROLE_BINDINGS,
    &builtin::custom_resource_definition::Definitions,
    &project::Projects,
    &deleted_project::DeletedProjects,
    &cluster::Clusters,
    &virtual_cluster_instance::VirtualClusterInstances,
    // The garbage collector empties a project in this order, and deleting a tenant cluster can create one of these.
    &deleted_virtual_cluster::DeletedVirtualClusters,
    &snapshot::Snapshots,
    &space::SpaceInstances,
    &space::SpaceTemplates,
    &nodes::claim::NodeClaims,
    &nodes::derived::ENVIRONMENTS,
    &nodes::derived::POOL_SETS,
    &nodes::provider::NodeProviders,
    &nodes::derived::TYPES,
    &nodes::profile::NodeProfiles,
    &nodes::reservation::GpuReservations,
    &template::VirtualClusterTemplates,
    &apps::catalog::Apps,
    &apps::instance::AppInstances,
    &secret::PROJECT,
    &secret::SHARED,
    &webhook::Webhooks,
    &user::Users,
    &team::Teams,
    &cluster_role_template::ClusterRoleTemplates,
    &cluster_access::ClusterAccesses,
    &access_key::AccessKeys::All,
    &access_key::AccessKeys::Own,
    &storage_alias::CLUSTER_ACCESSES,
    &storage_alias::CLUSTER_ROLE_TEMPLATES,
    &storage_alias::CLUSTERS,
    &storage_alias::PROJECTS,
    &storage_alias::SHARED_SECRETS,
    &storage_alias::SPACE_INSTANCES,
    &storage_alias::SPACE_TEMPLATES,
    &storage_alias::TEAMS,
    &storage_alias::USERS,
    &storage_alias::VIRTUAL_CLUSTER_INSTANCES,
    &storage_alias::VIRTUAL_CLUSTER_TEMPLATES,
    &identity::Identities,
    &identity_provider::IdentityProviders,
    &oidc::Clients,
    &oidc::GRANTS,
    &oidc::KEYS,
    &audit::EVENTS,
    &audit::CHAINS,
    &audit::SINKS,
    &region::Regions,
    &placement::policy::PlacementPolicies,
    &cost::PriceLists,
    &drill::Drills,
    &server::Servers,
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
