//! The agent. It dials out to the servers, runs the tenant control planes assigned to this host, and forwards proxied
//! Kubernetes API requests to them.
//!
//! - [`config`], [`identity`], [`servers`]: the configuration, the agent's credentials and the server list.
//! - [`renewal`]: re-enrolment after revocation.
//! - [`journal`], [`plan`], [`tenant`]: reconciliation of tenants with the latest intent. Planning is pure, and tenant
//!   workers execute the plans.
//! - [`process`]: child processes that outlive the agent.
//! - [`store_socket`]: the etcd endpoint of a tenant's kube-apiserver.
//! - [`api_proxy`]: the proxy for user requests to tenant API servers.

mod agent;
pub mod api_proxy;
pub mod config;
pub mod error;
pub mod executor;
pub mod files;
pub mod identity;
pub mod journal;
pub mod own_api;
pub mod paths;
pub mod plan;
pub mod ports;
pub mod process;
mod renewal;
pub mod servers;
mod sim;
pub mod store_socket;
pub mod tenant;
pub mod tools;

pub use agent::{Agent, Deps, stop_all};
pub use config::{AgentConfig, PortRange, ServerEntry, SimulationConfig};
pub use error::AgentError;
