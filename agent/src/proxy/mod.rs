//! Traffic to and from the API servers of tenants and of the connected cluster.
//!
//! - [`api_proxy`], [`cluster_api`]: the proxy for user requests, and access to the connected cluster's own API.
//! - [`egress`]: the proxy that restricts where a tenant's kube-apiserver connects.
//! - [`node_relay`]: connections between a tenant's API server and its real nodes.
//! - `simulated_pods`: the HTTP stub behind `kubectl port-forward` to simulated pods.

pub mod api_proxy;
pub mod cluster_api;
pub mod egress;
pub mod node_relay;
pub(crate) mod simulated_pods;
