//! Users, projects, credentials and the authorization model. The decision itself is one pure function, [`decide`].

pub mod access_key;
pub mod cluster_access;
mod decision;
pub mod grantors;
pub mod holders;
pub mod identity;
pub mod identity_provider;
pub mod limits;
mod membership;
mod object;
pub mod oidc;
mod policy;
mod principal;
pub mod project;
pub mod quota;
pub mod references;
mod rules;
mod scope;
pub mod secret;
pub mod secret_source;
mod subject;
mod target;
pub mod user;
pub mod vault;

pub use access_key::{
    AccessKey, AccessKeySpec, AccessKeyStatus, KeyActivity, KeyActivitySpec, KeyBinding, KeyReference, PreviousSecret,
};
pub use cluster_access::{ClusterAccess, ClusterAccessSpec};
pub use decision::{Action, Decision, Roles, cluster_roles, decide, tenant_roles};
pub use identity::{
    Identity, IdentityCheck, IdentityCheckSpec, IdentitySpec, IdentityState, IdentityStatus, LoginGrant,
    LoginGrantSpec, LoginSession, LoginSessionSpec, Password, PasswordSpec, RefreshToken, SignOut, SignOutSpec,
    SpentLogin, SpentLoginSpec,
};
pub use identity_provider::{IdentityProvider, IdentityProviderSpec};
pub use membership::{
    Member, Membership, PROJECT_ADMIN, PROJECT_USER, PROJECT_VIEWER, ProjectAccess, ProjectRole, changes_roles,
};
pub(crate) use object::canonical_role_name;
pub use object::{
    AccessEntry, CLUSTER_ADMIN, InstanceRoles, MAX_CUSTOM_ROLES, OWNERSHIP_OFFER, ObjectAccess, RoleRule, TENANT_ROLES,
    changes_grants, is_role_name,
};
pub use oidc::{OidcClient, OidcClientSpec, OidcGrant, OidcGrantSpec, OidcKey, OidcKeySpec};
pub use policy::{PolicyRule, Role};
pub use principal::{
    GROUP_ADMINS, GROUP_AUTHENTICATED, GROUP_CLUSTER_ROLE_PREFIX, GROUP_TEAM_PREFIX, GROUP_TENANT_ADMINS,
    GROUP_TENANT_ROLE_PREFIX, GROUP_USER_PREFIX, LABEL_CLUSTER_ROLE, Principal,
};
pub use project::{Project, ProjectSpec, ProjectStatus};
pub use rules::rules;
pub use scope::{
    SCOPE_ROLES, Scope, ScopeCluster, ScopeObject, ScopeProject, ScopeRole, ScopeSpace, ScopeVirtualCluster,
};
pub use secret::{ProjectSecret, SecretSpec};
pub use subject::{Grantor, Owner, Subject};
pub use target::Target;
pub use user::{
    ClusterRoleTemplate, ClusterRoleTemplateSpec, EntityInfo, RoleName, Team, TeamSpec, User, UserSpec, UserStatus,
};
