//! Agents: their enrolment, health and reports, and the intents that they receive.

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
