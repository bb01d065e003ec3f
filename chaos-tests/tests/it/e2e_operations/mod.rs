//! Slow tests of operating an installation: losses, backups, membership, keys and node pools.

mod admin_tasks;
mod agent_loss;
mod backup;
mod certificate_renewal;
mod drills;
mod gateway_differences;
mod interrupted_up;
mod key_rotation;
mod majority_loss;
mod node_pools;
mod region_loss;
mod removed_server;
mod restore_intents;
mod restore_tenant;
mod server_discovery;
mod server_partition;
mod server_readiness;
mod server_rejoin;
mod server_relay;
mod staleness;
