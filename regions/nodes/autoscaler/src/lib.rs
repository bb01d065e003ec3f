//! The pure rules of node pools (docs/design/0042-node-pools.md): which machines to claim, and which to release.
//!
//! - [`plan`]: the decisions for one tenant cluster.
//! - [`Ledger`], [`check_reservation`]: capacity, quotas and reservations across all regions.
//! - [`choose_type`]: the node type of a claim that a user created.
//! - [`capacity_report`]: GPUs by model, project and region.
//! - [`node_labels`], [`node_taints`]: what the planner expects the node of a claim to have.
//! - [`scenario`]: inputs for tests and benchmarks.

mod blocker;
mod capacity;
mod choose;
mod ledger;
mod machine;
mod model;
mod planner;
mod reservation;
pub mod scenario;

pub use blocker::Blocker;
pub use capacity::capacity_report;
pub use choose::choose_type;
pub use ledger::{Ledger, Reclaim, Shares, Totals, Usage};
pub use machine::{allocation, node_labels, node_taints};
pub use model::{Input, NewClaim, Plan, PodQuota, Reboot, ReleasedClaim, TenantState, quota_usage};
pub use planner::plan;
pub use reservation::{Overbooked, RESERVATION_LEAD, check_reservation};
