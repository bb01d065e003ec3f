//! The watches of a key space.
//!
//! A synced watcher receives events from a bounded in-memory queue. If the queue overflows, it is discarded and the
//! watcher becomes unsynced: it replays events from the engine until it has caught up. A slow watcher therefore uses
//! bounded memory, delays no other watcher and misses no events. It is cancelled only if events that it has not seen
//! are compacted.
//!
//! A watch has two ends. The key space owns the [`dispatcher`], which fills the queues. The client owns a
//! [`subscription`], which drains one queue and reads the key space when it has to [`replay`].
//!
//! - [`event`]: the changes that pass from one end to the other.
//! - [`budget`], [`read_pool`], [`replay_cache`]: limits on the memory and threads of a key space's watches.

pub(crate) mod budget;
pub(crate) mod dispatcher;
pub(crate) mod event;
mod read_pool;
mod replay;
mod replay_cache;
pub(crate) mod subscription;
