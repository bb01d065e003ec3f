//! Third-party tools against Hanse, without substitutes.

mod argocd;
mod keycloak;
mod opentofu;
pub(crate) mod service;
mod vault;
