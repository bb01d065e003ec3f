//! Private nodes and node pools (docs/design/node-pools.md).
//!
//! - [`provider`], [`profile`], [`claim`], [`gpu_reservation`]: the kinds that users write.
//! - [`node_type`], [`environment`], [`pool_set`], [`credential`], [`log`]: the kinds that servers write.
//! - [`validation`], `findings`, [`properties`]: validation, and the keys that only a provider may set.
//! - [`labels`], `resource_list`, [`scheduling`]: labels, resources, requirements, taints and tolerations.
//! - [`catalog`], [`devices`]: derives the node types of a provider, and their DRA devices.
//! - [`drift`]: what a machine was created from, and the version skew of its kubelet.
//! - [`separation`]: whether a provider separates the networks of tenant clusters.
//! - [`pool`]: the pools in a tenant cluster's `vcluster.yaml`.
//! - [`gpus`], [`capacity`]: what counts as a GPU, and the capacity report.
//! - [`health`], [`power`]: repair rules, validation Jobs, quarantine and power control.
//! - [`intent`], [`report`]: messages between servers and agents.
//! - [`join`], [`setup`]: what a machine is told when it joins, and the part of it that `vcluster.yaml` sets.
//! - [`kubelet_keys`]: how it later receives a new CA.
//! - [`user_data`]: what a standalone machine is told instead.

pub mod addons;
pub mod capacity;
pub mod catalog;
pub mod claim;
pub mod credential;
pub mod devices;
pub mod drift;
pub mod environment;
pub(crate) mod findings;
pub mod gpu_reservation;
pub mod gpus;
pub mod health;
pub mod intent;
pub mod join;
pub mod kubelet_keys;
pub mod labels;
pub mod log;
pub mod node_type;
pub mod pool;
pub mod pool_set;
pub mod power;
pub mod profile;
pub mod properties;
pub mod provider;
pub mod report;
mod resource_list;
pub mod scheduling;
pub mod separation;
pub mod setup;
pub mod user_data;
pub mod validation;

pub use claim::NodeClaim;
pub use credential::NodeCredential;
pub use environment::NodeEnvironment;
pub use gpu_reservation::GpuReservation;
pub use log::NodeLog;
pub use node_type::NodeType;
pub use pool_set::NodePoolSet;
pub use profile::NodeProfile;
pub use provider::NodeProvider;
pub use resource_list::{Labels, ResourceList, amount};
