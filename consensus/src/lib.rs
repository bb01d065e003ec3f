//! Raft consensus between Hanse servers: logs, leader election, snapshots, and the [`ReplicatedStore`] built on them.
//!
//! This is the only crate that depends on openraft. The management group (0) and the tenant group (1) are built in.
//! [`Node::set_groups`] adds further groups. All share the same engine, log writer, port and connections.
//!
//! Start with [`Node`], which runs all groups of a server, and [`ReplicatedStore`], which implements `state::Store` for
//! one group on any member. The modules, from the top layer down:
//!
//! - `node` starts and stops the groups, and bootstraps the cluster. `rpc` connects them to their peers.
//! - [`membership`] validates and executes membership changes. `status` reports the state of the members.
//! - `metrics` exports the metrics of a group. [`probe`] queries servers for diagnostics.
//! - `maintenance` expires leases, prunes compacted versions and raises the feature level.
//! - `replica` combines a group with the components below.
//! - `propose` is the write path, and `read` makes reads linearizable.
//! - [`recovery`] detects data loss and recovers from it. [`identity`] stores and discovers the server's ID.
//! - `election` shortens failovers.
//! - [`log`] stores the Raft log.
//! - `group` is the handle to one Raft instance, on which the modules above are built.
//! - [`state_machine`] applies committed entries. [`snapshot`] transfers the applied state to a lagging member.
//! - [`flow_control`] shares the log fairly between tenants. `disk` rejects writes when disks are nearly full.
//! - [`transport`] provides authenticated connections between servers.
//! - [`codec`] defines the versioned record formats. openraft's serde formats are never stored or sent.
//! - `config`, `error` and [`types`] contain shared definitions.

pub mod codec;
mod config;
mod disk;
mod election;
mod error;
pub mod flow_control;
mod group;
pub mod identity;
pub mod log;
mod maintenance;
pub mod membership;
mod metrics;
mod node;
pub mod probe;
mod propose;
mod read;
pub mod recovery;
mod replica;
mod replicated_store;
mod rpc;
pub mod snapshot;
pub mod state_machine;
mod status;
pub mod transport;
pub mod types;

pub use config::{FailPoint, NodeConfig, Settings, TlsPem, Trust};
pub use disk::Disk;
pub use error::{CodecError, ConsensusError};
pub use identity::{Discovery, JoinInfo};
pub use node::{FirstState, Node, NodeDeps};
pub use recovery::rejoin::Rejoin;
pub use replicated_store::ReplicatedStore;
pub use status::{GroupStatus, MemberStatus, ReplicaStatus};
pub use transport::round_trips::RoundTrips;
pub use types::{
    ClusterMembership, GROUPS, GroupId, GroupMembers, GroupSpec, Leadership, Member, MemberInfo, MemberKeys,
    MembershipChange, MembershipRejection, NodeId, PeerKeys,
};
