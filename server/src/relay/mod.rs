//! The calls of agents and nodes, and their relay between servers.

pub(crate) mod agent_budget;
pub(crate) mod agent_sync;
pub(crate) mod node_calls;
pub(crate) mod node_relay;
pub(crate) mod peer_relay;
pub mod tunnel_handlers;
