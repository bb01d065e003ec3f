//! A generic Kubernetes API server on top of the object store. It serves any [`kind::Kind`] and names none.
//!
//! - `handlers`: the entry point, and one module per verb.
//! - `server`: what the handlers depend on. `kind`, `hooks` and `authorization` are the traits through which other
//!   crates plug in; `served_kinds` lists the kinds; `backend` gives access to storage.
//! - `request_info`, `query`, `options`, `selector`, `negotiation`: parsing of requests.
//! - `body`, `response`, `errors`, `encoding`, `protobuf`: bodies, responses and wire formats.
//! - `object`, `patch`, `managed_fields`, `list_plan`: operations on objects and collections.
//! - `undecodable`: placeholders for stored objects that cannot be decoded.
//! - `discovery`, `openapi`: descriptions of the API.

pub mod authorization;
pub mod backend;
pub mod body;
pub mod discovery;
pub mod encoding;
pub mod errors;
#[cfg(test)]
mod fuzzing;
pub mod handlers;
pub mod hooks;
pub mod kind;
pub mod list_plan;
mod managed_fields;
pub mod negotiation;
pub mod object;
pub mod openapi;
pub mod options;
mod patch;
pub mod protobuf;
pub mod query;
pub mod request_info;
pub mod response;
mod selector;
pub mod served_kinds;
pub mod server;
#[cfg(test)]
mod testing;
pub mod undecodable;
