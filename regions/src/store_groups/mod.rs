//! Store groups, and the moves of key spaces between them.
//!
//! - `allocation`: the controller that creates the default groups, and gives out and releases IDs.
//! - `choice`: the group in which a tenant cluster belongs.
//! - `moves`, `migration`: the controllers that begin a migration, and that carry it out.
//! - `leftovers`: the controller that erases the copies which ended migrations have left behind.
//! - `index`: the cached groups and their tenants. `probe`: finds the groups that are down.

pub(crate) mod allocation;
pub(crate) mod choice;
pub(crate) mod index;
pub(crate) mod leftovers;
pub(crate) mod migration;
pub(crate) mod moves;
pub(crate) mod probe;
#[cfg(test)]
mod tests;
