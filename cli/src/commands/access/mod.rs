//! Users, teams, projects and credentials: who may do what, and how much.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod members;
pub(crate) mod project;
pub(crate) mod quota;
pub(crate) mod team;
pub(crate) mod token;
pub(crate) mod user;
