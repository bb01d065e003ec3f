//! Store groups, and the moves of key spaces between them.
//!
//! - `allocation`: the controller that creates the default groups, and gives out and releases IDs.
//! - `choice`: the group in which a tenant cluster belongs.
//! - `moves`, `migration`: the controllers that begin a migration, and that carry it out.
//! - `index`: the cached groups and their tenants. `probe`: finds the groups that are down.

pub(crate) mod allocation;
pub(crate) mod choice;
pub(crate) mod index;
pub(crate) mod migration;
pub(crate) mod moves;
pub(crate) mod probe;
#[cfg(test)]
mod tests;
