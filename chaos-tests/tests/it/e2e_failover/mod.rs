//! Lost agents, partitioned servers, drains and drills.

mod agent_loss;
mod drills;
mod server_partition;
mod staleness;
mod tenant_health;
