//! Agents: their enrolment, health and reports, and the intents that they receive.
//!
//! - [`enrolment`]: exchanges a one-time token for a client certificate.
//! - [`health`], [`upgrades`]: the controllers of reachability and version skew. `liveness` detects silent agents.
//! - [`reports`], [`observation`]: agents' reports, stored only when they change. [`report_limits`] bounds them.
//! - [`intents`]: compiles the desired state of each cluster. [`intent_records`] stores it, within `intent_limits`.
//! - [`intent_sender`]: delivers intents. [`key_audit`] first records the keys that they carry.

pub mod enrolment;
pub mod health;
pub(crate) mod intent_limits;
pub mod intent_records;
pub mod intent_sender;
#[cfg(test)]
mod intent_tests;
pub mod intents;
pub mod key_audit;
pub(crate) mod liveness;
pub mod observation;
pub mod report_limits;
pub mod reports;
pub mod upgrades;

pub use health::AgentHealth;
pub use intents::IntentCompiler;
pub use upgrades::AgentUpgrades;
