//! The pods of one agent: their leader, their shared state, and their upgrade. An agent without replicas leads from
//! its start, and keeps its state in files.
//!
//! - `lifecycle`: the life of one pod, which catches up, serves, may lead, and drains.
//! - [`leadership`], `election`: the role of this process, and the Lease that decides it.
//! - [`records`]: the durable state.
//! - [`self_upgrade`]: changes the image of the pods when the servers ask for it.

pub(crate) mod election;
pub mod leadership;
pub(crate) mod lifecycle;
pub mod records;
pub mod self_upgrade;

pub use lifecycle::open_state;
