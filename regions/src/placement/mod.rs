//! The host of each tenant cluster: choosing it, fencing it and replacing it.
//!
//! - [`scheduler`], [`failover`]: the controllers that assign the first host and the later ones.
//! - `status`: the hosts that fit a tenant cluster, and its `status.placement`.
//! - [`hosts`]: authorizes agents' access to key spaces. [`host_epochs`] renews it after a recovery.

pub mod failover;
pub mod host_epochs;
pub mod hosts;
pub mod scheduler;
pub(crate) mod status;

pub use failover::{Failover, FailoverMetrics};
pub use scheduler::Placement;
