//! Node providers, which create and release machines (docs/design/node-pools.md).
//!
//! - `provider`: the interface between the controllers and a provider.
//! - `build`, `deps`: create the provider that a NodeProvider object describes.
//! - `simulated`, `terraform`, `kubevirt`, `metal3`: the providers.
//! - `records`: typed access to a provider's storage, and an implementation in memory.
//! - `tofu`: the OpenTofu installation that the `terraform` providers of a server share.
//! - `isolation`: the settings of its sandbox.
//! - `namespace`: a client for the objects of a provider in a connected cluster.

mod build;
mod deps;
mod isolation;
mod kubevirt;
mod metal3;
mod namespace;
mod provider;
mod quarantine;
mod records;
mod simulated;
mod terraform;
mod tofu;

pub use build::build;
pub use deps::ProviderDeps;
pub use isolation::{IsolationConfig, ProviderAccess};
pub use provider::{
    ConnectionTest, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, OperationLog, ProviderError,
    Record, Records, TenantHost,
};
pub use quarantine::exceeds_quarantine_limit;
pub use records::MemoryRecords;
pub use tofu::Tofu;
