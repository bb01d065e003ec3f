//! The resources of the management API: every kind, with its validation, admission and subresources.
//!
//! - `api`: the entry point, which passes a request to a custom handler or to the generic API server.
//! - `kinds`: one module per kind, and the list of all of them.
//! - `custom_handlers`: dispatch to subresources and to resources that are not stored; `request`: what they receive;
//!   `request_schemas`: what they accept.
//! - `admission`: the trait of a kind; `columns`: its table; `context`, `cluster_status`: its dependencies.
//! - `commands`: declares a subresource that changes the status of its object.
//! - `adapter`: decodes and encodes objects between the generic API server and the kinds.
//! - `limits`: reads the configured limits, and admits changes to them.
//! - `template_metrics`: counts admissions with a template.
//! - `cleanup`: the interface to the garbage collector.
//! - `reference`: generates `docs/api` from the kinds.

mod adapter;
mod admission;
pub mod api;
pub mod cleanup;
pub mod cluster_status;
mod columns;
mod commands;
pub mod context;
pub mod custom_handlers;
#[cfg(test)]
mod fuzzing;
pub mod kinds;
pub mod limits;
pub mod reference;
pub mod request;
mod request_schemas;
pub mod template_metrics;
