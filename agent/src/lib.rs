//! The agent. It dials out to the servers, runs the tenant control planes assigned to this host, and forwards proxied
//! Kubernetes API requests to them.
//!
//! - [`Agent`]: startup, which connects the modules below.
//! - [`config`], [`identity`], [`server_list`]: the configuration, the agent's credentials and the servers to dial.
//! - `re_enrolment`: enrols again after a revocation.
//! - [`replica`], [`leadership`], `election`, [`records`]: the pods of one agent, their leader and their shared state.
//! - [`self_upgrade`]: changes the image of an agent in a pod when the servers ask for it.
//! - [`intent_store`], [`executor`]: the latest intent, and its distribution to one worker per tenant.
//! - [`runtimes`]: the ways to run a control plane. The `process` runtime executes the pure plans of [`plan`].
//! - [`helm`]: the client for the `helm` program, and chart downloads; `apps`: installs apps with it.
//! - [`external`]: access to vClusters that were installed by other means.
//! - [`tenant`]: the files, probes and reconcilers of one tenant.
//! - `applier`: applies, repairs and prunes the objects that the agent keeps in a tenant cluster or a space.
//! - [`process`], [`ports`], [`tools`]: child processes that outlive the agent, their ports and their binaries.
//! - [`isolation`]: the user, cgroup and directories that separate a tenant from the host and from other tenants.
//! - [`store`]: the etcd endpoint of a tenant's kube-apiserver, in a process or in a pod.
//! - [`proxy`]: traffic to and from the API servers of tenants and of the connected cluster.
//! - [`host_namespace`]: the namespaces that the agent owns in the connected cluster.
//! - `host_limits`: the quotas and the admission policy of those namespaces.
//! - `spaces`: the roles, sleep and contents of the namespaces of spaces.
//! - [`metrics`]: what the agent exports to Prometheus.
//! - [`paths`], [`files`], [`error`]: the data directory, file helpers and error types.

mod agent;
mod applier;
pub mod apps;
pub mod config;
mod election;
pub mod error;
pub mod executor;
pub mod external;
pub mod files;
pub mod helm;
mod host_limits;
pub mod host_namespace;
mod host_secrets;
pub mod identity;
pub mod intent_store;
pub mod isolation;
pub mod leadership;
pub mod metrics;
pub mod paths;
pub mod plan;
pub mod ports;
pub mod process;
pub mod proxy;
mod re_enrolment;
pub mod records;
pub mod replica;
pub mod runtimes;
pub mod self_upgrade;
pub mod server_list;
mod spaces;
mod storage_meter;
pub mod store;
pub mod tenant;
#[cfg(test)]
mod testing;
pub mod tools;

pub use agent::{Agent, Deps, stop_all};
pub use config::{AgentConfig, IsolationConfig, PortRange, ServerEntry, SimulationConfig};
pub use error::AgentError;
