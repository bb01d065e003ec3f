//! Controllers of node claims, pools and types, and the calls that agents make about nodes
//! (docs/design/node-pools.md). The planner is in [`hanse_autoscaler`], and the providers in [`hanse_providers`].
//!
//! - `service`: the entry point on one server; `deps`: what the server supplies.
//! - `cache`: the objects that everything else decides from.
//! - `controllers`: the controllers, each with the helpers that only it uses.
//! - `agent_calls`: receives the reports of agents, and streams the desired nodes to them.
//! - `provider_calls`: creates and deletes machines through providers.
//! - `limits`: keeps machines within quotas and capacities.
//! - [`credentials`]: the join tokens and keys of real nodes.
//! - `inspector`: reads the machines and workloads that an operation would lose.
//! - [`gpu_activity`]: which GPUs are busy, and what the idle ones cost.
//! - `release`: how a controller asks for the release of a machine.
//! - [`claim_requests`]: changes of a claim that its regional registry may have to carry out.
//! - [`withheld_addresses`]: the load balancer addresses that a clone must not use.
//! - `transaction`: the writes that a plan describes, and their commit; `metrics`: the exported metrics.

mod agent_calls;
mod cache;
pub mod claim_requests;
mod controllers;
pub mod credentials;
mod deps;
pub mod gpu_activity;
mod inspector;
mod limits;
mod metrics;
mod provider_calls;
mod release;
mod service;
mod transaction;
pub mod withheld_addresses;

pub use agent_calls::{AgentCalls, CallError, Caller, Receipt};
pub use cache::{Change, NodesCache};
pub use controllers::catalog::Catalog;
pub use controllers::claims::{Claims, is_in_transit};
pub use controllers::environments::Environments;
pub use controllers::pools::Pools;
pub use controllers::reservations::Reservations;
pub use controllers::sweep::{Sweep, keep_unclaimed_machines};
pub use deps::{BuildProvider, NodesDeps, Secrets};
pub use inspector::Inspector;
pub use service::Nodes;
