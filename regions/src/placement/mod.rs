//! The host of each tenant cluster: choosing it, fencing it and replacing it.
//!
//! - [`scheduler`], [`failover`]: the controllers that assign the first host and the later ones.
//! - `first_store`: creates the key space and the keys.
//! - `status`: the hosts that fit a tenant cluster, and its `status.placement`. `standby`: the state of its standby.
//! - [`reservations`]: the capacity that assignments in flight use. `index`: the tenant clusters that need work.
//! - `residency`: reports whether a project's data is in the regions that it is bound to.
//! - [`hosts`]: authorizes agents' access to key spaces. [`host_epochs`] renews it after a recovery or a restore.

pub mod failover;
mod first_store;
pub mod host_epochs;
pub mod hosts;
pub(crate) mod index;
pub mod reservations;
pub(crate) mod residency;
pub mod scheduler;
pub(crate) mod standby;
pub(crate) mod status;

pub use failover::{Failover, FailoverMetrics};
pub use scheduler::Placement;
