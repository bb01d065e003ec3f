//! Node providers, which create and release machines (docs/design/0042-node-pools.md).
//!
//! - `provider`: the interface between the controllers and a provider.
//! - `build`: creates the provider that a NodeProvider object describes.
//! - `records`: typed access to a provider's storage, and an implementation in memory.
//! - `simulated`, `terraform`: the providers.

mod build;
mod provider;
mod records;
mod simulated;
mod terraform;

pub use build::{ProviderDeps, build};
pub use provider::{
    ClusterApi, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, OperationLog, ProviderError,
    Record, Records,
};
pub use records::MemoryRecords;
pub use terraform::Tofu;
