//! Authorization model: principals, roles and scopes. The decision itself is one pure function, [`decide`].

mod decision;
pub mod grantors;
mod membership;
mod object;
mod policy;
mod principal;
pub mod references;
mod rules;
mod scope;
mod subject;
mod target;

pub use decision::{Action, Decision, Roles, cluster_roles, decide, tenant_roles};
pub use membership::{
    Member, Membership, PROJECT_ADMIN, PROJECT_USER, PROJECT_VIEWER, ProjectAccess, ProjectRole, changes_roles,
};
pub(crate) use object::canonical_role_name;
pub use object::{
    AccessEntry, CLUSTER_ADMIN, InstanceRoles, MAX_CUSTOM_ROLES, OWNERSHIP_OFFER, ObjectAccess, RoleRule, TENANT_ROLES,
    changes_grants, is_role_name,
};
pub use policy::{PolicyRule, Role};
pub use principal::{
    GROUP_ADMINS, GROUP_AUTHENTICATED, GROUP_CLUSTER_ROLE_PREFIX, GROUP_TEAM_PREFIX, GROUP_TENANT_ADMINS,
    GROUP_TENANT_ROLE_PREFIX, GROUP_USER_PREFIX, Principal,
};
pub use rules::rules;
pub use scope::{
    SCOPE_ROLES, Scope, ScopeCluster, ScopeObject, ScopeProject, ScopeRole, ScopeSpace, ScopeVirtualCluster,
};
pub use subject::{Grantor, Owner, Subject};
pub use target::Target;
