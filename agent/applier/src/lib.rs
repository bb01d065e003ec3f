//! Applies, repairs and prunes objects in a cluster whose users can change them (docs/design/isolation.md#repair).
//!
//! A feature describes each of its objects as an [`Entry`], and decides when to pass them to an [`Applier`].
//!
//! - `applier`: keeps sets of objects, and remembers those that have reached their goals.
//! - `entry`: the goals that an object can have, and the requests that reach them.
//! - `obstacles`: the removal of an object that is stuck in deletion, or has other immutable fields.
//! - `error`: the description of a failure, which never quotes a Secret.
//! - [`rbac`]: the manifest of a binding, which several features keep.

mod applier;
mod entry;
mod error;
mod obstacles;
pub mod rbac;
#[cfg(test)]
mod tests;

pub use self::applier::{Applier, Scope};
pub use self::entry::{Entry, Goal, Ownership};
pub use self::error::{ApplyError, Cause};
pub use self::obstacles::Content;
