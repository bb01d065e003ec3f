//! Delegates tenant clusters to regional registries, and copies objects between those and the management group
//! (docs/design/0071-regional-autonomy.md).
//!
//! - `delegation`, `registries`: the controllers in the management group.
//! - `kinds`: the table of what is copied.
//! - `view`: the index of both registries. `job`: decides from it what to do with each object. `copy`: does that.
//! - `tenant`, `machines`: the objects of which each registry writes one part. `events`: counts Kubernetes events.
//! - `link`: fenced commits to both registries. `session`: the loop that the holder of the regional lease runs.

mod copy;
mod delegation;
mod events;
mod job;
mod kinds;
mod link;
mod machines;
mod registries;
mod session;
mod tenant;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use session::register;
