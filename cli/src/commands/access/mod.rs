//! Commands for users, teams, projects, credentials, quotas and the audit log.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod members;
pub(crate) mod project;
pub(crate) mod quota;
pub(crate) mod secret;
pub(crate) mod team;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod whoami;
