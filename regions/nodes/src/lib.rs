//! Controllers of node claims, pools and types, and the calls that agents make about nodes
//! (docs/design/0042-node-pools.md). The planner is in [`hanse_autoscaler`], and the providers in [`hanse_providers`].
//!
//! - `service`: the entry point on one server; `tenure`: its dependencies, and what the controllers of a lease share.
//! - `cache`: the objects that everything else decides from.
//! - `pools`, `claims`, `environments`: the controllers of each region. `release` is how they ask for a release.
//! - `catalog`, `connection_test`, `reservations`, `sweep`: the controllers of the fleet.
//! - `allowances`: divides quotas and capacities between the management group and the regional registries.
//! - `pod_quota`: what the compute quotas leave for the pods of a request.
//! - `quarantine`: the machines that were released with a fault.
//! - `operations`: runs the calls to providers, which `calls` describes.
//! - `records`, `log`: the storage and the provisioning log of a provider.
//! - `agent_calls`: receives reports, and streams what `intent` derives.
//! - `inspector`: reads the machines and workloads that an operation would lose.
//! - [`gpu_activity`]: which GPUs are busy, and what the idle ones cost.
//! - `pacing`: limits on the reports and the planning time of one project.
//! - [`credentials`]: the join tokens and keys of real nodes.
//! - [`withheld`]: the load balancer addresses that a clone must not use.
//! - `writes`, `guard`, `metrics`: commits, the preconditions of allocations, and metrics.

mod agent_calls;
mod allowances;
mod cache;
mod calls;
mod catalog;
mod claims;
mod connection_test;
pub mod credentials;
mod environments;
pub mod gpu_activity;
mod guard;
mod inspector;
mod intent;
mod log;
mod metrics;
mod operations;
mod pacing;
mod pod_quota;
mod pools;
mod quarantine;
mod records;
mod release;
pub mod requests;
mod reservations;
mod service;
mod sweep;
mod tenure;
pub mod withheld;
mod writes;

pub use agent_calls::{AgentCalls, CallError, Caller, Receipt};
pub use cache::{Change, NodesCache};
pub use catalog::Catalog;
pub use claims::{Claims, is_in_transit};
pub use environments::Environments;
pub use inspector::Inspector;
pub use pools::Pools;
pub use reservations::Reservations;
pub use service::Nodes;
pub use sweep::{Sweep, keep_unclaimed_machines};
pub use tenure::{BuildProvider, NodesDeps, Secrets};
