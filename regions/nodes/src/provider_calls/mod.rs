//! The calls that the controllers make to node providers.
//!
//! - `attempt`: one call as the state machines see it, and the rules for retries.
//! - `runner`: runs the calls, outside the steps of the controllers.
//! - `context`: what the calls of one server and of one lease share; `slots`: how many may run at once.
//! - `records`, `log`: the storage and the provisioning log that a provider gets for a call.

pub(crate) mod attempt;
pub(crate) mod context;
pub(crate) mod log;
pub(crate) mod records;
pub(crate) mod runner;
mod slots;
