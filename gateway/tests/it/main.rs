//! Integration tests of a real gateway, with TLS on loopback, an in-memory store and an in-process agent.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "these are tests"
)]

mod access;
mod access_lists;
mod accounts;
mod agents;
mod api_reference;
mod apiserver_diff;
mod apiserver_diff_audit;
mod apiserver_diff_builtin;
mod apiserver_diff_kinds;
mod apps;
mod audit;
mod audit_policy;
mod audit_sinks;
mod backup;
mod browser_sessions;
mod builtin_kinds;
mod client_addresses;
mod compression;
mod controllers;
mod credential_binding;
mod credentials;
mod deletion;
mod differences;
mod drills;
mod e2e_soak;
mod e2e_vcluster;
mod every_kind;
mod expiry;
mod external_tenants;
mod fairness;
mod field_validation;
mod filtered_lists;
mod fixture;
mod forced_deletion;
mod garbage_collection;
mod grantors;
mod helm;
mod kubectl;
mod kubernetes_versions;
mod limits;
mod nodes;
mod objects;
mod oidc;
mod oidc_browser;
mod oidc_fixture;
mod oidc_hostile;
mod oidc_issuer;
mod oidc_logout;
mod oidc_objects;
mod oidc_pages;
mod openapi;
mod placement;
mod projects;
mod proxy_audit;
mod proxy_streams;
mod proxy_upgrades;
mod proxy_vulnerabilities;
mod quotas;
mod reflectors;
mod restore;
mod roles;
mod schema_checks;
mod schema_properties;
mod scoped_tokens;
mod secrets;
mod server_watches;
mod sleep;
mod smuggling;
mod snapshots;
mod spaces;
mod tcp_tunnel;
mod template_previews;
mod templates;
mod tenant_authority;
mod tenant_config;
mod tenant_impersonation;
mod throttle;
mod undecodable;
mod unsupported_fields;
mod watches;
mod web_ui;
mod webhook_receiver;
mod webhooks;
