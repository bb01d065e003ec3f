//! The load on tenant clusters during the last hour, as `hanse top` shows it (docs/design/records.md#load).
//!
//! - `report`: the request and the response of [`TOP_PATH`].
//! - `counts`: what a server counts, and the figures that follow from it.
//! - `sample`: what one server tells another, and the report that follows from the samples of all.

mod counts;
mod report;
mod sample;
#[cfg(test)]
mod tests;

pub use counts::{CallerCounts, Counts, HOST_TIME_HEADER, RequestCounts, StoreCounts, micros};
pub use report::{
    Caller, GatewayCoverage, Latency, Load, LoadPoint, MAX_MINUTES, MAX_ROWS, ResourceSize, Resources, Stages,
    StoreLoad, TOP_PATH, TenantLoad, TopOrder, TopQuery, TopReport, Workload, Workloads,
};
pub use sample::{CallerSample, Sample, SampleQuery, Samples, minute_of, summarize};
