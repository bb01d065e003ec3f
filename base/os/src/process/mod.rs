//! Child processes. Their restrictions are in [`crate::sandbox`].
//!
//! - A job ends with its caller: [`output`] runs one, and a [`Group`] also ends the processes that it starts.
//! - A service outlives its caller. It writes to a log ([`append_output`], [`rotate`]), and any process that knows its
//!   [`ProcessIdentity`] can stop it.

#[cfg(feature = "server")]
mod group;
#[cfg(feature = "server")]
mod identity;
mod job;
#[cfg(feature = "server")]
mod logs;

#[cfg(feature = "server")]
pub use group::Group;
#[cfg(feature = "server")]
pub use identity::{KILL_TIMEOUT, ProcessIdentity, Scope, signal_if};
pub use job::{MAX_STDOUT_BYTES, Output, output};
#[cfg(feature = "server")]
pub use logs::{append_output, rotate};
