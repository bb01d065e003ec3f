//! Hanse's controllers, and the coordinators that run them for each region. The generic machinery is in
//! [`hanse_controller`], and the controllers of node pools are in [`hanse_nodes`].
//!
//! - [`service`]: starts everything on one server.
//! - [`coordinator`]: acquires leases, and runs the controllers of each lease that this server holds.
//! - [`controllers`]: the reconcilers. Most plan from the [`cache`] of management objects.
//! - [`conditions`]: status conditions of tenant clusters. `tenant_conditions` derives them from the host's
//!   observation, and `tenant_events` records their changes as Kubernetes events. `tenant_settings` reports how a
//!   definition is honoured.
//! - [`template_cache`], [`template_conditions`]: the cached templates, and how a tenant cluster relates to its own.
//! - `tenant_helm`: the release of a tenant cluster under the `helm` runtime.
//! - [`space_cache`]: the cached spaces and their templates, and their part of an intent.
//! - `tenant_sleep`: the progress and the conditions of a sleep or a wake. `tenant_restore`: those of a restore.
//! - `tenant_placement`: the hosts that fit a tenant cluster, and its `status.placement`. `agent_liveness` finds the
//!   agents that have gone silent.
//! - [`upgrades`]: the Kubernetes version in a tenant's intent, and the status of its upgrades.
//! - [`agent_reports`], [`observation`]: agents' reports, stored only when they change. [`report_limits`] bounds
//!   their content and rate.
//! - [`intent_records`]: the stored form of intents. `intent_limits` bounds the part of each tenant.
//! - [`intent_sender`]: delivery of intents to agents. [`key_audit`] first records the keys that they carry.
//! - [`tenant_hosts`]: authorization of agents' access to key spaces. [`host_epochs`] renews it after a recovery.
//! - [`agent_enrolment`], [`server_join`], [`bootstrap`]: agent certificates, registration of new servers, and the
//!   initial objects.
//! - [`metrics`]: metrics of tenant clusters, connected clusters and controllers.
//! - [`audit`]: audit events for changes that a server makes itself.

pub mod agents;
pub mod app_cache;
pub mod apps;
pub mod audit;
pub mod cache;
pub mod coordinator;
pub mod expiry;
pub mod garbage_collector;
pub mod metrics;
pub mod placement;
pub mod servers;
pub mod service;
pub mod space_cache;
pub mod spaces;
pub mod tenants;

#[cfg(test)]
mod simulation_tests;
#[cfg(test)]
mod testing;

pub use agents::enrolment::enrol;
pub use agents::reports::Reports;
pub use apps::Apps;
pub use coordinator::ControllerStatus;
pub use expiry::Expiry;
pub use garbage_collector::{ApiServer, GarbageCollector};
pub use hanse_controller::tenant_pki;
pub use placement::hosts::{HostCheckError, Hosts};
pub use service::{Regions, RegionsDeps};
pub use spaces::Spaces;
