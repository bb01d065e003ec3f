//! A versioned, watchable key-value store with etcd's semantics. `hanse-consensus` adds replication, and `hanse-etcd`
//! serves any store through the etcd v3 API.
//!
//! - [`store`]: the [`Store`] trait that all higher layers use.
//! - [`key_spaces`], [`migration`]: the key spaces of tenants in any group, and moving them between groups.
//! - [`objects`]: the registry of management objects, built on a store. [`Registries`] has the regional ones.
//! - [`sealed`]: a view of a store that seals the objects of some kinds.
//! - [`mvcc`]: the deterministic MVCC state machine that applies commands.
//! - [`watch`]: ordered streams of changes, starting at any revision.
//! - [`engine`]: local storage, and the thread that makes writes durable.
//! - [`local`]: a single-process store without replication.
//! - [`backup`]: backup and restore, in an engine-independent file format.
//! - [`metrics`]: Prometheus metrics.
//! - [`keys`]: the layout of all registry and engine keys.
//! - [`error`], [`pb`]: the error type, and the generated protobuf types.
//! - [`conformance`]: tests that every store must pass.

pub mod backup;
pub mod conformance;
pub mod engine;
pub mod error;
mod group;
mod key_space;
pub mod key_spaces;
pub mod keys;
pub mod local;
pub mod metrics;
pub mod migration;
pub mod mvcc;
pub mod objects;
pub mod pb;
mod per_group;
mod request_limits;
pub mod sealed;
pub mod store;
pub mod watch;

pub use error::StoreError;
pub use key_spaces::{KeySpaces, LocalKeySpaces};
pub use local::{LocalStore, LocalStoreDeps};
pub use per_group::{PerGroup, Registries};
pub use store::{Access, GroupId, KeySpace, Role, Store, StoreStatus, WatchItem, WatchRequest};
