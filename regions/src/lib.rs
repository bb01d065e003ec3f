//! Hanse's controllers, and the coordinators that run them for each region. The generic machinery is in
//! [`hanse_controller`], and the controllers of node pools are in [`hanse_nodes`].
//!
//! - [`service`]: starts everything on one server, and registers the controllers.
//! - [`coordinator`]: acquires leases, and runs the controllers of each lease that this server holds.
//! - [`cache`], [`space_cache`], [`app_cache`]: the management objects from which most controllers plan.
//! - [`tenants`]: the lifecycle, status, templates, sleep, upgrades and deletion of tenant clusters.
//! - [`placement`]: chooses, fences and replaces the host of each tenant cluster.
//! - `store_groups`: the default store groups, and the moves of key spaces between groups.
//! - `sync`: delegates tenant clusters to regional registries, and copies objects in both directions.
//! - `availability`: records the outages of tenant clusters.
//! - [`agents`]: the enrolment, health, reports and intents of agents.
//! - [`servers`]: the initial objects, joining and key rotation.
//! - [`spaces`], [`apps`]: the controllers of spaces and app instances.
//! - [`garbage_collector`], [`expiry`]: delete objects whose owners are gone, and expired ones.
//! - [`metrics`]: metrics of tenant clusters, connected clusters and controllers.
//! - [`audit`]: audit events for changes that a server makes itself.

pub mod agents;
pub mod app_cache;
pub mod apps;
pub mod audit;
mod availability;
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
mod store_groups;
mod sync;
pub mod tenants;

#[cfg(test)]
mod simulation_tests;
#[cfg(test)]
mod testing;

pub use agents::enrolment::enrol;
pub use agents::reports::Reports;
pub use apps::Apps;
pub use availability::{QuorumView, ReadQuorums, ReplicaView, mark_unobserved};
pub use coordinator::ControllerStatus;
pub use expiry::Expiry;
pub use garbage_collector::{ApiServer, GarbageCollector};
pub use hanse_controller::tenant_pki;
pub use placement::hosts::{HostCheckError, Hosts};
pub use service::{Regions, RegionsDeps};
pub use spaces::Spaces;
