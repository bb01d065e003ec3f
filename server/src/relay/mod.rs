//! The calls of agents and nodes, and their relay between servers.
//!
//! - [`tunnel_handlers`] handles observations, store calls and enrolment. `agent_budget` limits one agent's calls.
//! - `agent_sync` sends the server list to agents, and keeps the authorized agent and server keys up to date.
//! - `node_calls` serves the calls in which agents report and follow the nodes of their tenant clusters.
//! - `node_relay` enrols real nodes, and relays between them and the agents that host their tenant clusters.
//! - `peer_relay` connects this server to the others, to reach the agents and nodes that only they hold.

pub(crate) mod agent_budget;
pub(crate) mod agent_sync;
pub(crate) mod node_calls;
pub(crate) mod node_relay;
pub(crate) mod peer_relay;
pub mod tunnel_handlers;
