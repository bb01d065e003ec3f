//! The agent. It dials out to the servers, runs the tenant control planes assigned to this host, and forwards proxied
//! Kubernetes API requests to them.
//!
//! - [`Agent`]: startup, which connects the modules below.
//! - [`config`], [`identity`]: the configuration, and the agent's credentials and the servers to dial.
//! - [`replica`]: the pods of one agent, their leader, their shared state and their upgrade.
//! - [`intent_store`], [`executor`]: the latest intent, and its distribution to one worker per tenant.
//! - [`runtimes`]: the ways to run a control plane, each with its own planner.
//! - [`helm`]: the client for the `helm` program, and chart downloads; [`apps`]: installs apps with it.
//! - [`external`]: access to vClusters that were installed by other means.
//! - `adoption`: takes over an existing namespace or vCluster, and gives it back.
//! - [`tenant`]: the files, probes and reconcilers of one tenant.
//! - [`process`], [`tools`]: child processes that outlive the agent, their ports and their binaries.
//! - [`isolation`]: the user, cgroup and directories that separate a tenant from the host and from other tenants.
//! - [`store`]: the etcd endpoint of a tenant's kube-apiserver, in a process or in a pod.
//! - [`proxy`]: traffic to and from the API servers of tenants and of the connected cluster.
//! - [`connected_cluster`]: the namespaces that the agent owns in the connected cluster, and their limits.
//! - `spaces`: the roles, sleep and contents of the namespaces of spaces.
//! - `http_traffic`: makes requests through Ingresses and HTTPRoutes keep vClusters and spaces awake, and wake them.
//! - [`metrics`]: what the agent exports to Prometheus.
//! - [`paths`], [`files`], [`error`]: the data directory, file helpers and error types.
//!
//! Two parts are crates of their own. [`hanse_tenant_nodes`] manages the private nodes of a tenant cluster, and
//! [`hanse_applier`] applies, repairs and prunes the objects that the agent keeps in a tenant cluster or a space.

mod adoption;
mod agent;
pub mod apps;
pub mod config;
pub mod connected_cluster;
pub mod error;
pub mod executor;
pub mod external;
pub mod files;
pub mod helm;
mod http_traffic;
pub mod identity;
pub mod intent_store;
pub mod isolation;
pub mod metrics;
pub mod paths;
pub mod process;
pub mod proxy;
pub mod replica;
pub mod runtimes;
mod spaces;
pub mod store;
pub mod tenant;
pub mod tools;

pub use agent::{Agent, CONNECTED_STATUS, Deps, stop_all};
pub use config::{AgentConfig, IsolationConfig, PortRange, ServerEntry, SimulationConfig};
pub use error::AgentError;
