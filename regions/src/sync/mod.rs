//! Delegates tenant clusters to regional registries, and copies objects between those and the management group
//! (docs/design/autonomy.md).
//!
//! The holder of a regional registry's lease runs the sync. It watches both registries, and keeps a *view* of which
//! objects they have. Objects are grouped into *units*, such as one tenant cluster with its claims. For each unit that
//! changes, the sync plans a *job* from the view, and commits the job's copies through a fenced *link*.
//!
//! - `delegation`, `registries`: the controllers in the management group.
//! - `session`: the loop that starts the jobs and writes the heartbeat.
//! - `side`: the two registries; `kinds`: the table of what is copied, and in which direction.
//! - `view`: the index of both registries.
//! - `job`: decides from the view what to do with each object; `copy`: does that.
//! - `tenant`, `machines`: the objects of which each registry writes one part; `events`: counts Kubernetes events.
//! - `link`: fenced commits to both registries.

mod copy;
mod delegation;
mod events;
mod job;
mod kinds;
mod link;
mod machines;
mod registries;
mod session;
mod side;
mod tenant;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use session::register;
