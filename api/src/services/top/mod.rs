//! The load on tenant clusters during the last hour, as `hanse top` shows it (docs/design/records.md#load).
//!
//! - `report`: the request and the response of [`TOP_PATH`].

mod report;

pub use report::{
    Caller, GatewayCoverage, Latency, Load, LoadPoint, MAX_MINUTES, MAX_ROWS, ResourceSize, Resources, Stages,
    StoreLoad, TOP_PATH, TenantLoad, TopOrder, TopQuery, TopReport, Workload, Workloads,
};
