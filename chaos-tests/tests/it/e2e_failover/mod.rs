//! Lost agents, partitioned servers, standbys, drains and drills.

mod agent_loss;
mod drills;
mod server_partition;
mod staleness;
mod standby;
mod tenant_health;
