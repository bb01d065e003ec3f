//! The etcd endpoint of a tenant's API server, and the state with which a vCluster can start on any cluster.

pub mod service;
pub mod socket;
pub mod vcluster_state;
