//! Users, teams, projects and credentials: who may do what, and how much.
//!
//! Several kinds share `grants` (owners and access lists), `credentials` and `members`.

pub(crate) mod access_key;
pub(crate) mod access_review;
pub(crate) mod audit;
pub(crate) mod cluster_access;
pub(crate) mod cluster_role_template;
pub(crate) mod credentials;
pub(crate) mod deleted_project;
pub(crate) mod grants;
pub(crate) mod identity;
pub(crate) mod identity_provider;
pub(crate) mod members;
pub(crate) mod oidc;
pub(crate) mod project;
pub(crate) mod scoped_token;
pub(crate) mod secret;
pub(crate) mod self_review;
pub(crate) mod team;
pub(crate) mod user;
