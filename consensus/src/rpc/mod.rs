//! The gRPC service of the Raft port, which `proto/consensus.proto` defines.
//!
//! - `client` implements openraft's network traits: replication, votes, snapshots and leadership transfer.
//! - `server` accepts connections, authorizes every call and passes it to its group.

pub(crate) mod client;
pub(crate) mod server;
