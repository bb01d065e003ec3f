//! Benchmarks of Hanse. `cargo xtask bench NAME` builds and runs them, and `docs/bench` has the results.
//!
//! - [`store`]: `hanse store` against etcd.
//! - [`api`]: the management API against kube-apiserver on etcd.
//! - [`fleet`]: cost of a large fleet in distant regions, and its failover.
//! - [`gateway`]: latency that the gateway and the tunnel add to a tenant request.
//! - [`nodes`]: speed and cost of the autoscaler's plans, and the time from a pending pod to its provider.
//! - [`noisy_neighbour`]: write latency of a quiet tenant while other tenants flood the store.
//! - [`noisy_user`]: latency of a quiet user while another user floods the gateway.
//! - [`snapshot`]: snapshot and restore of a tenant cluster, against etcdctl and etcdutl.
//! - [`soak`]: kube-apiserver on `hanse store` under sustained load, while members are killed.
//! - [`tunnel`]: cost of many idle agents and their return after a restart, or the latency of the tunnel.
//! - [`wan`]: latency of tenant clusters by distance, against kube-apiserver on etcd.
//! - `distance`, `light_agent`: regions with delayed links, and agents without control planes.
//! - [`measure`]: load generators, statistics and reports that the benchmarks share.

pub mod api;
mod distance;
pub mod fleet;
pub mod gateway;
mod light_agent;
pub mod measure;
pub mod nodes;
pub mod noisy_neighbour;
pub mod noisy_user;
pub mod snapshot;
pub mod soak;
pub mod store;
pub mod tunnel;
pub mod wan;
