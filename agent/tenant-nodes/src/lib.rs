//! The private nodes of a tenant cluster (docs/design/node-pools.md). This crate reports the tenant's nodes and
//! pending pods to a server, and applies the intent that the server derives from the tenant's node claims.
//!
//! The tenant's administrator controls every object that is read here, and the agent also serves other tenants. Only
//! summaries are kept, within a memory budget, and every loop pauses in proportion to its work.
//!
//! - [`NodeSyncer`]: starts the tasks of one tenant. `session`: the state that they share.
//! - `observed`: what is kept of the tenant's objects. `reflector`: the list and watch that maintain it.
//! - `report`: computes the report from what is observed.
//! - `calls`: the two store calls, which receive the intent and deliver the report.
//! - `changes`: the changes inside the tenant cluster, such as new Nodes and drains.
//! - `real`: TLS bootstrap, add-ons and heartbeats of nodes that have a machine.

mod calls;
mod changes;
#[cfg(test)]
mod fixtures;
mod observed;
mod real;
mod reflector;
mod report;
mod session;
mod syncer;
#[cfg(test)]
mod tests;

pub use observed::pod::ADDON_NAMESPACES;
pub use observed::shape::PodRequests;
pub use real::{
    ClusterRanges, DEFAULT_POD_CIDR, DEFAULT_SERVICE_CIDR, NodeDirectory, RealNode, RealNodeDeps, ReportAddons,
    SampleSources, SharedNodes, UNSUPPORTED_HOST,
};
pub use syncer::{Deps, NodeSyncer};
