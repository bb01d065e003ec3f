//! Integration tests of a real gateway, with TLS on loopback, an in-memory store and an in-process agent.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    missing_docs,
    reason = "these are tests"
)]

mod access;
mod agents;
mod attacks;
mod audit;
mod audit_policy;
mod audit_sinks;
mod backup;
mod compression;
mod credentials;
mod differences;
mod fairness;
mod fields;
mod garbage;
mod granted;
mod helm;
mod insiders;
mod kubectl;
mod native;
mod objects;
mod oidc;
mod oidc_hostile;
mod oidc_issuer;
mod oidc_logout;
mod oidc_objects;
mod oidc_pages;
mod oidc_world;
mod openapi;
mod oracle;
mod oracle_audit;
mod oracle_kinds;
mod oracle_native;
mod own_lists;
mod people;
mod projects;
mod reference;
mod reflectors;
mod restore;
mod roles;
mod scoped_tokens;
mod secrets;
mod smuggling;
mod streams;
mod sweep;
mod throttle;
mod upgrades;
mod watches;
mod world;
