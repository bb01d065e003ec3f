//! Traffic to and from the API servers of tenants and of the connected cluster.

pub mod api_proxy;
pub mod cluster_api;
pub mod egress;
pub mod node_relay;
pub(crate) mod simulated_pods;
