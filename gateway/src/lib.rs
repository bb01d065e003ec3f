//! The HTTPS gateway that every server runs: the Kubernetes-style management API, login, and an impersonating proxy to
//! the API servers of tenant clusters and connected clusters.
//!
//! - `gateway`, `deps`, `state`: wiring, the dependencies that the server provides, and the state that requests share.
//! - `listener`: TLS, HTTP/1.1 and HTTP/2 on one port; connection limits; draining.
//! - `host_connection`: binds a connection for a host name to its tenant cluster.
//! - `client_address`: the PROXY protocol and `X-Forwarded-For`, from trusted proxies only.
//! - `router`: the table of all endpoints; `route`: the strict parser for the paths below `/kubernetes`.
//! - `middleware`: the steps before every handler; `layers`: which of them an endpoint gets.
//! - `flow_control`: fairness between users.
//! - `limits`: quotas, streams and rates per identity and project, and the fair shares of the server's capacity.
//! - `handlers`: probes, version, metrics, the management API, backups and restores.
//! - `namespace_restore`: restores one namespace of a running tenant cluster, as the caller.
//! - `keyring`: the interface through which administrators rotate keys.
//! - `partition`: marks stale responses and rejects writes while the server has no quorum.
//! - `revocations`: tells the caller what a write that reduces access has not reached.
//! - `proxy`: requests to other API servers. The upstream request is rebuilt from allowed parts only.
//! - `sleep`: the sleep state and the activity of tenant clusters, and waking them for a request.
//! - `http_traffic`: does the same for the requests to their sites, which agents pass on.
//! - `top`: counts the load on each tenant cluster during the last hour.
//! - `secret_sync`: streams project secrets to tenant clusters; `gzip`: response compression.
//! - `app_calls`: gives agents the jobs of apps, and records their results.
//! - `shared_secret`: opens a shared or project secret for the server itself.
//! - `web_ui`: the files of the web UI, with their caching and security headers.
//!
//! The rest is in the crates nested in this folder: `apiserver`, `audit`, `auth`, `oidc` and `resources`. This crate
//! re-exports what the server needs from them.
//!
//! The gateway keeps only caches and counters between requests, so any server can handle any request.

mod app_calls;
mod client_address;
mod deps;
mod error;
mod flow_control;
#[cfg(test)]
mod fuzzing;
mod gateway;
mod gzip;
mod handlers;
mod host_connection;
mod http_traffic;
mod keyring;
mod layers;
mod limits;
mod listener;
mod metrics;
mod middleware;
mod namespace_restore;
mod partition;
mod proxy;
mod revocations;
mod route;
mod router;
mod secret_sync;
mod shared_secret;
mod sleep;
mod state;
mod top;
mod web_ui;

pub use client_address::{Network, TrustedProxies};
pub use deps::{BackupScope, BackupStream, Backups, GatewayDeps, Limits, SnapshotReader, StorageService, WebFiles};
pub use error::GatewayError;
pub use gateway::Gateway;
pub use hanse_audit::policy::{AuditLevel, AuditPolicy, AuditResources, AuditRule, AuditStage, AuditTarget};
pub use hanse_audit::settings::{AuditRetention, AuditSettings, AuditSink, FileSink, SyslogSink, WebhookSink};
pub use hanse_audit::sinks::{AuditSinkFiles, AuditSinks, SinkConfigError};
pub use hanse_auth::authn::{ACCESS_KEY_PREFIX, ENROLMENT_TOKEN_PREFIX, access_key, enrolment_token};
pub use hanse_auth::authz::Authorizer;
pub use hanse_auth::freshness::{ConfirmationFile, DEFAULT_MAX_STALENESS, Freshness};
pub use hanse_auth::throttle::{LoginLimits, Rate};
pub use hanse_oidc::config::{Oidc, OidcFiles};
pub use hanse_oidc::error::ProviderConfigError;
pub use hanse_oidc::relying_party::identity_check::Revalidation;
pub use hanse_oidc::relying_party::settings::OidcIssuer;
pub use hanse_resources::cleanup::served_kinds;
pub use hanse_resources::cluster_status::{ClusterStatus, MembershipError};
pub use hanse_resources::context::PublicNames;
pub use hanse_resources::reference::api_reference;
pub use keyring::{KeyringError, KeyringService};
pub use listener::tls_config;
pub use top::LoadTracker;
#[cfg(feature = "micro")]
pub use top::benchmark::request_counter;
