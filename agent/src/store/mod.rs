//! The etcd endpoint of a tenant's API server, and the state with which a vCluster can start on any cluster.
//!
//! - [`socket`], [`service`]: the endpoint for a process, and the one for a pod.
//! - `start_blockers`: edits the stored objects that could keep a control plane from starting.
//! - `relocated_services`: keeps a vCluster's Services from being lost while they get new addresses.
//! - [`vcluster_state`]: the Secrets, values and stored objects of a vCluster.

pub(crate) mod key_space;
pub(crate) mod relocated_services;
pub mod service;
pub mod socket;
pub(crate) mod start_blockers;
pub mod vcluster_state;
