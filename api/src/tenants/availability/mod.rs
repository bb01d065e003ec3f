//! The availability of tenant clusters (`docs/design/availability.md`).
//!
//! - `incidents`: the log of what affected many tenant clusters at once. Each registry has one.
//! - `record`: the state of one tenant cluster since its last change. With the log, it yields all that followed.
//! - `history`: the monthly totals, and the latest outages.
//! - `report`: what users get.

mod history;
mod incidents;
mod millis;
mod record;
mod report;
#[cfg(test)]
mod tests;

pub use incidents::{IncidentLog, IncidentLogSpec, LOG_INTERVAL, MAX_INCIDENTS, Trouble};
pub use record::{AvailabilityRecord, AvailabilityRecordSpec, Service, Situation};
pub use report::{AvailabilityReport, AvailabilityState, MonthlyAvailability, Outage, OutageCause, UnobservedPeriod};
