//! Raft consensus between Hanse servers: logs, leader election, snapshots, and the [`ReplicatedStore`] built on them.
//!
//! This is the only crate that depends on openraft. The management group (0) and the tenant group (1) share the same
//! servers, engine, log writer, port and connections. The code does not assume that there are exactly two groups.
//!
//! - Lifecycle: [`node`] starts the groups and bootstraps the cluster. [`status`] reports member status.
//! - Reads and writes: [`replicated_store`] implements `state::Store` on any member. [`propose`] submits writes,
//!   through [`forward`] if another member is the leader. [`read_index`] makes reads linearizable.
//! - Membership: [`roster`] validates changes and plans their steps. [`membership`] executes them on the leaders.
//! - Data loss: [`admission`] checks at startup that a server may participate. [`identity`] stores and discovers the
//!   server's ID. [`replace`] and [`rejoin`] let a member that lost log entries return under a new ID.
//! - Storage: [`log_store`], [`state_machine`], [`snapshot`] and [`arrival`] store Raft's state in the server's engine.
//!   [`restore`] initializes Raft on data from a backup. `purge` limits the log size. [`disk`] rejects writes when a
//!   disk is nearly full.
//! - Transport: [`peers`], [`network`] and [`snapshot_sender`] are the client side of the Raft port. [`service`] and
//!   [`peer_stream`] are the server side. [`tls`] secures both.
//! - Fast failover: `vacancy` detects a dead leader. `backing` avoids competing candidates. `log_ends` saves the new
//!   leader from probing its followers' logs. `standby` opens connections in advance.
//! - [`fair`] provides flow control between tenants. [`level`] raises the feature level. [`meters`] exports metrics.
//! - [`codec`] defines the versioned record formats. openraft's serde formats are never stored or sent.

pub mod admission;
pub mod arrival;
mod backing;
pub mod codec;
pub mod config;
pub mod disk;
pub mod error;
mod exchange;
pub mod fair;
pub mod forward;
pub mod group;
pub mod high_water;
pub mod identity;
pub mod level;
mod log_ends;
mod log_note;
mod log_size;
pub mod log_store;
mod log_tail;
mod mark_sync;
pub mod membership;
pub mod meters;
pub mod network;
pub mod node;
pub mod peer_stream;
pub mod peers;
pub mod pending;
pub mod propose;
mod purge;
pub mod read_index;
pub mod rejoin;
pub mod replace;
pub mod replicated_store;
pub mod restore;
pub mod revoked;
pub mod roster;
mod rounds;
pub mod service;
pub mod snapshot;
mod snapshot_form;
pub mod snapshot_sender;
pub mod spool;
mod standby;
pub mod state_machine;
pub mod status;
pub mod timers;
pub mod tls;
pub mod types;
mod vacancy;
mod witness;

pub use config::{NodeConfig, Settings};
pub use disk::Disk;
pub use error::ConsensusError;
pub use group::Leadership;
pub use identity::{Discovery, JoinInfo};
pub use node::{Node, NodeDeps};
pub use rejoin::Rejoin;
pub use replicated_store::ReplicatedStore;
pub use roster::{ClusterMembership, MembershipChange, MembershipRejection};
pub use status::MemberStatus;
pub use tls::{TlsPem, Trust};
pub use types::{GROUPS, GroupId, Member, MemberInfo, NodeId};
