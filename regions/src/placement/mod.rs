//! The host of each tenant cluster: choosing it, fencing it and replacing it.

pub mod failover;
pub mod host_epochs;
pub mod hosts;
pub mod scheduler;
pub(crate) mod status;

pub use failover::{Failover, FailoverMetrics};
pub use scheduler::Placement;
