//! Usage metering and cost reports (docs/design/records.md#usage). The report's types are in
//! `hanse_api::services::cost`.
//!
//! The pure core:
//!
//! - `calendar`: resolutions and their retention; `record`: past usage; `meter`: the current rates of one object.
//! - `observe`: what is billable about an object; `metering`: how changes of objects change meters and records.
//! - `query`, `summary`: the parameters and the sums of a report.
//!
//! The shell:
//!
//! - `controller`: one pass of metering, with changes from `history` and pods' requests from `sampler`.
//! - `journal`: carries the changes of a regional registry to the management group.
//! - `writer`: fenced transactions and rollups; `storage`: keys and reads; `report`: reads a report.

mod calendar;
mod controller;
mod history;
mod journal;
mod meter;
mod metering;
mod observe;
mod query;
mod record;
mod report;
mod sampler;
mod storage;
mod summary;
#[cfg(test)]
mod tests;
mod writer;

pub use controller::{UsageController, UsageMetrics, register};
pub use query::ReportQuery;
pub use report::{Visibility, report};
