//! Tenant clusters: their lifecycle, status, templates, sleep, upgrades and deletion.

pub mod auto_deletion;
pub mod conditions;
#[cfg(test)]
mod deletion_tests;
pub mod encryption;
pub(crate) mod events;
pub(crate) mod external;
pub(crate) mod helm;
#[cfg(test)]
mod helm_tests;
pub mod lifecycle;
#[cfg(test)]
mod node_tests;
pub(crate) mod observed_conditions;
pub(crate) mod restore;
pub mod retention;
pub mod rollouts;
pub(crate) mod settings;
pub mod sleep;
pub(crate) mod sleep_status;
pub mod template_cache;
pub mod template_conditions;
pub mod templates;
pub mod upgrades;

pub use auto_deletion::AutoDeletion;
pub use encryption::Encryption;
pub use lifecycle::TenantLifecycle;
pub use retention::{DeletionMetrics, Retention, RetentionCache};
pub use rollouts::Rollouts;
pub use sleep::Sleep;
pub use templates::Templates;
