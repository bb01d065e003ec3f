//! Connections between servers on the Raft port. All groups share them.
//!
//! - `peers` is the pool of outgoing connections, `outgoing` opens one, and `incoming` wraps an accepted one.
//! - [`tls`] authenticates both ends, and `revocation` rejects peers that are not members.
//! - `format` rejects peers with another format version.
//! - `status` requests the status of other servers, and `round_trips` records how long that takes.
//! - `relay` provides separate connections for traffic that servers relay to agents.
//! - `calls` lets the layers above call another member, for example for a group that this server does not have.
//! - `streams` has helpers for long-lived request/response streams.
//!
//! The Raft RPCs that use these connections are in `rpc`.

pub(crate) mod calls;
pub(crate) mod format;
pub(crate) mod incoming;
mod outgoing;
pub(crate) mod peers;
pub(crate) mod relay;
pub(crate) mod revocation;
pub(crate) mod round_trips;
pub(crate) mod status;
pub(crate) mod streams;
pub mod tls;

pub use outgoing::MemberStream;
pub use peers::{channel, failed_before_send};
