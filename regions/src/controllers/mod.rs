//! The reconcilers, one per module. [`crate::service`] decides which of them run under which lease.

pub mod agent_health;
pub mod agent_upgrades;
pub mod apps;
pub mod auto_deletion;
pub mod encryption;
pub mod expiry;
pub mod failover;
pub mod garbage_collector;
pub mod intents;
pub mod key_rotation;
pub mod placement;
pub mod retention;
pub mod rollouts;
pub mod sleep;
pub mod spaces;
pub mod templates;
pub mod tenant_lifecycle;

pub use agent_health::AgentHealth;
pub use agent_upgrades::AgentUpgrades;
pub use apps::Apps;
pub use auto_deletion::AutoDeletion;
pub use encryption::Encryption;
pub use expiry::Expiry;
pub use failover::{Failover, FailoverMetrics};
pub use garbage_collector::{ApiServer, GarbageCollector};
pub use intents::IntentCompiler;
pub use key_rotation::KeyRotation;
pub use placement::Placement;
pub use retention::{DeletionMetrics, Retention, RetentionCache};
pub use rollouts::Rollouts;
pub use sleep::Sleep;
pub use spaces::Spaces;
pub use templates::Templates;
pub use tenant_lifecycle::TenantLifecycle;
