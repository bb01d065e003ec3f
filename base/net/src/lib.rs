//! Outgoing connections. Without the feature `server`, the crate has only portable modules, for the client.
//!
//! - [`http_client`], [`proxy`]: the HTTPS client for the CLI and for external services, and `HTTPS_PROXY`.
//! - [`download`]: verified downloads of programs.
//! - [`address`]: classification of network addresses, and allow-lists.
//! - [`cork`]: coalescing of small writes.

pub mod address;
pub mod cork;
#[cfg(feature = "server")]
pub mod download;
pub mod http_client;
pub mod proxy;
