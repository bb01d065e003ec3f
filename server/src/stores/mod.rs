//! Takes each call for a tenant's key space to the store group that owns it, on this server or on another.
//!
//! - `directory` caches the group of each key space. It may be stale, because only the owner serves.
//! - `router` chooses a replica, and holds calls during a migration. `remote` carries a call to another server.
//! - `key_spaces` serves controllers and the gateway, and `etcd` serves the tenants' API servers.

mod directory;
mod etcd;
mod key_spaces;
mod remote;
mod router;
#[cfg(test)]
mod tests;

pub(crate) use directory::Directory;
pub(crate) use etcd::TenantEtcd;
pub(crate) use key_spaces::RoutedKeySpaces;
pub(crate) use router::Router;
