//! The availability of tenant clusters (`docs/design/availability.md`).

mod report;

pub use report::{AvailabilityReport, AvailabilityState, MonthlyAvailability, Outage, OutageCause, UnobservedPeriod};
