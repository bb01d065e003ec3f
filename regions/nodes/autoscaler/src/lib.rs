//! The pure rules of node pools (docs/design/node-pools.md): which machines to claim, and which to release.
//!
//! - [`plan`]: the decisions for one tenant cluster.
//! - [`Occupancy`]: capacity, quotas and reservations across all regions.
//! - [`assign`]: the machines that a reservation holds.
//! - [`choose_type`]: the node type of a claim that a user created.
//! - [`capacity_report`]: GPUs by model, project and region.
//! - [`node_labels`], [`node_taints`]: what the planner expects the node of a claim to have.
//! - [`scenario`]: inputs for tests and benchmarks.

mod assignment;
mod blocker;
mod capacity;
mod choose;
mod machine;
mod model;
mod occupancy;
mod planner;
mod reservation;
pub mod scenario;

pub use assignment::{Assignment, Inventory, Overbooked, assign};
pub use blocker::Blocker;
pub use capacity::capacity_report;
pub use choose::choose_type;
pub use machine::{allocation, node_labels, node_taints};
pub use model::{Input, NewClaim, Plan, PodQuota, Reboot, ReleasedClaim, TenantState, quota_usage};
pub use occupancy::{Occupancy, Reclaim, Shares, Totals, Usage};
pub use planner::plan;
pub use reservation::{RESERVATION_LEAD, Supply};
