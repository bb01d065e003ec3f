//! Node providers, which create and release machines (docs/design/0042-node-pools.md).

mod provider;

pub use provider::{
    ClusterApi, EnvironmentRequest, Machine, MachineRequest, NodeProvider, Operation, OperationLog, ProviderError,
    Record, Records,
};
