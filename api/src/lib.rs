//! API types of Hanse and the pure rules that apply to them.
//!
//! This crate has no I/O, clock, randomness or async runtime. Wire formats follow Kubernetes (`metav1`) and vCluster
//! Platform (`management.loft.sh/v1`). Kinds that are specific to Hanse are in `hanse.dev/v1`.
//!
//! Each product area has the spec, status and rules of its kinds:
//!
//! - [`tenants`]: tenant clusters, spaces and templates.
//! - [`fleet`]: regions, servers, connected clusters, placement and intents.
//! - [`access`]: users, projects, credentials, quotas and the authorization model.
//! - [`nodes`]: node pools, machines and GPUs.
//! - [`apps`]: apps and their instances.
//! - [`services`]: snapshots, cost, load and integrations.
//!
//! All areas share these modules:
//!
//! - `kind_table`: one declaration for each kind. [`kinds`] has the resulting names and properties.
//! - [`json`], [`stored`]: strict decoding, so that all readers of an object see the same value.
//! - [`requests`]: bodies of subresources and of resources that are not stored.
//! - [`commands`]: the subresources that change only the status of their object.
//! - [`event`], [`audit_event`], [`audit_search`]: Kubernetes events, audit events, and searches for those.
//! - [`validation`]: the rules of admission that the CLI also checks offline.
//! - [`ownership`]: owner references and cascading deletion.
//! - [`schema`]: the schemas of the types. [`compatibility`]: the fields of vCluster Platform that have no effect.
//! - [`duration`], [`quantity`], [`semver`], [`yaml`]: parsers. [`suggest`]: corrections of misspelled names.
//! - [`prometheus_text`]: reads the metrics of other programs.
//! - [`meta`], [`status`], [`time`], [`name`], [`audit`]: basic types, re-exported from `hanse-meta`.

pub mod access;
pub mod annotations;
pub mod apps;
pub mod audit_event;
pub mod audit_search;
pub mod commands;
pub mod compatibility;
pub mod duration;
pub mod event;
pub mod fleet;
mod kind_table;
pub mod kinds;
pub mod meta;
pub mod nodes;
pub mod ownership;
pub mod prometheus_text;
pub mod quantity;
pub mod requests;
pub mod schema;
pub mod semver;
pub mod services;
pub mod stored;
pub mod suggest;
pub mod tenants;
pub mod validation;
pub mod yaml;

pub use hanse_meta::{
    ApiResult, Artifact, Cause, Condition, ConditionStatus, Conditions, ObjectMeta, Reason, Resource, Status,
    Timestamp, audit, condition, json, name, status, time,
};
