//! API types of Hanse and the pure rules that apply to them.
//!
//! This crate has no I/O, clock, randomness or async runtime. Wire formats follow Kubernetes (`metav1`) and vCluster
//! Platform (`management.loft.sh/v1`). Kinds that are specific to Hanse are in `hanse.dev/v1`.
//!
//! - [`kinds`]: names and properties of all kinds, as `registry.rs` declares them.
//! - [`resources`]: spec, status and validation of each kind.
//! - [`json`], [`stored`]: strict decoding, so that all readers of an object see the same value.
//! - [`requests`]: bodies of subresources and of resources that are not stored.
//! - [`protobuf`]: edits of the objects in a tenant's key space.
//! - [`access`]: the authorization model.
//! - [`audit_event`]: the events of the audit log.
//! - [`limits`]: what one identity, project or connected cluster may consume.
//! - [`tenant_config`]: the settings of a tenant cluster's `vcluster.yaml`.
//! - [`sleep`], [`kubernetes_version`], [`version_skew`]: rules for sleep and for upgrades.
//! - [`snapshots`]: rules for taking and keeping snapshots of tenant clusters.
//! - [`space`]: validation, quotas and identities of spaces.
//! - [`deletion`]: rules for automatic deletion, deletion protection and restores.
//! - [`loss`]: what an operation would lose, and how a caller confirms that.
//! - [`storage`], [`retention`]: locations, schedules and retention of snapshots and backups.
//! - [`external`]: tenant clusters that were installed by other means.
//! - [`quota`], [`quantity`]: project quotas, and the Kubernetes quantities that they use.
//! - [`cost`]: the report on usage and cost.
//! - [`keyring`]: the status and the steps of a rotation of the CA or the encryption key.
//! - [`encryption`]: the keys with which tenant clusters encrypt their Secrets.
//! - [`quorum`]: whether the installation can do without a region.
//! - [`nodes`]: node pools, and what servers and agents exchange about them.
//! - [`apps`]: the validation of apps, and what servers and agents exchange about them.
//! - [`ownership`], [`placement`]: rules for cascading deletion and for choosing a connected cluster.
//! - [`event`]: Kubernetes events.
//! - [`intent`], [`secret_sync`], [`server_list`]: messages between servers and agents.
//! - [`meta`], [`status`], [`time`], [`name`], [`audit`]: basic types, re-exported from `hanse-meta`.

pub mod access;
pub mod apps;
pub mod audit_event;
pub mod duration;
pub mod event;
pub mod fleet;
pub mod kinds;
pub mod meta;
pub mod nodes;
pub mod ownership;
pub mod quantity;
mod registry;
pub mod requests;
pub mod services;
pub mod stored;
pub mod tenants;
pub mod yaml;

pub use hanse_meta::{
    ApiResult, Cause, Condition, ConditionStatus, Conditions, ObjectMeta, Reason, Resource, Status, Timestamp, audit,
    condition, json, name, status, time,
};
