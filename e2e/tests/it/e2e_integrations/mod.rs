//! Third-party tools against Hanse, without substitutes.

mod argocd;
mod keycloak;
mod opentofu;
mod service;
mod vault;
