//! The etcd endpoint of a tenant's API server, and the state with which a vCluster can start on any cluster.
//!
//! - [`socket`], [`service`]: the endpoint for a process, and the one for a pod.
//! - `start_blockers`: edits the stored objects that could keep a control plane from starting.
//! - [`vcluster_state`]: the Secrets, values and stored objects of a vCluster.

pub(crate) mod key_space;
pub mod service;
pub mod socket;
pub(crate) mod start_blockers;
pub mod vcluster_state;
