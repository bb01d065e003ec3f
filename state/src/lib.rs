//! A versioned, watchable key-value store with etcd's semantics. Replication is added by the `consensus` crate.
//!
//! - [`store`]: the [`Store`] trait that all higher layers use.
//! - [`objects`]: the registry of management objects, built on a store.
//! - [`machine`]: the deterministic MVCC state machine that applies commands.
//! - [`watch`]: ordered streams of changes, starting at any revision.
//! - [`engine`]: local storage, and the thread that makes writes durable.
//! - [`local`]: a single-process store without replication.
//! - [`etcd`]: the etcd v3 API, served from any store.
//! - [`backup`]: backup and restore, in an engine-independent file format.
//! - [`bolt`]: a writer for etcd's database format, used to export snapshots.
//! - [`meters`]: Prometheus metrics.
//! - [`keys`]: the layout of all registry and engine keys.

pub mod backup;
pub mod bolt;
pub mod conformance;
pub mod engine;
pub mod error;
pub mod etcd;
pub mod keys;
pub mod local;
pub mod machine;
pub mod meters;
pub mod objects;
pub mod pb;
pub mod store;
pub mod watch;

pub use error::StoreError;
pub use local::{LocalStore, LocalStoreDeps};
pub use store::{Access, GroupId, KeySpace, Role, Store, StoreStatus, WatchItem, WatchRequest};
