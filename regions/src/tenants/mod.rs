//! Tenant clusters: their lifecycle, status, templates, sleep, upgrades and deletion.
//!
//! - [`lifecycle`], [`templates`], [`rollouts`], [`sleep`], [`key_rotation`], [`auto_deletion`], [`retention`]: the
//!   controllers.
//! - [`conditions`], `observed_conditions`, [`template_conditions`], `settings`: status conditions. `events` records
//!   their changes.
//! - `sleep_status`, `restore`, [`upgrades`]: the progress of a sleep or wake, a restore and an upgrade.
//! - `versions`, `maintenance`: what follows from the catalog, and when a tenant cluster takes a patch release.
//! - `helm`, `external`: what differs under the `helm` runtime, and for external tenant clusters.
//! - `store_usage`: the controller that reports how full the store of a tenant cluster is.
//! - [`template_cache`]: the cached templates.
//! - `node_kinds`: whether the nodes of a tenant cluster are simulated. `replicas`: the size of its control plane.

pub mod auto_deletion;
pub mod conditions;
#[cfg(test)]
mod deletion_tests;
pub(crate) mod events;
pub(crate) mod external;
pub(crate) mod helm;
#[cfg(test)]
mod helm_tests;
pub mod key_rotation;
pub mod lifecycle;
pub(crate) mod maintenance;
pub(crate) mod node_kinds;
#[cfg(test)]
mod node_tests;
pub(crate) mod observed_conditions;
#[cfg(test)]
mod pod_tests;
pub(crate) mod replicas;
pub(crate) mod restore;
pub mod retention;
pub mod rollouts;
pub(crate) mod settings;
pub mod sleep;
pub(crate) mod sleep_status;
pub(crate) mod store_usage;
pub mod template_cache;
pub mod template_conditions;
pub mod templates;
pub mod upgrades;
pub(crate) mod versions;

pub use auto_deletion::AutoDeletion;
pub use key_rotation::KeyRotation;
pub use lifecycle::TenantLifecycle;
pub use retention::{DeletionMetrics, Retention, RetentionCache};
pub use rollouts::{PatchRollouts, Rollouts};
pub use sleep::Sleep;
pub use templates::Templates;
