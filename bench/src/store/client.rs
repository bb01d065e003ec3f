//! Closed-loop clients of a store cluster.

use crate::measure::{ClientOperation, RunStats, Window};
use anyhow::Result;
use hanse_e2e::store_cluster::StoreCluster;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tonic::transport::Channel;

/// Maximum number of connections. Additional clients share them, as within an API server.
pub(super) const MAX_CONNECTIONS: usize = 32;

/// State of one benchmark client.
pub(super) struct Client {
    pub number: usize,
    pub channel: Channel,
    pub rng: SmallRng,
}

/// Runs `operation` in a closed loop on `clients` clients, spread over the members.
pub(super) async fn closed_loop(
    cluster: &StoreCluster,
    clients: usize,
    window: Window,
    operation: impl ClientOperation<Client, Error = tonic::Status>,
) -> Result<RunStats> {
    let channels: Vec<Channel> = (0..clients.min(MAX_CONNECTIONS))
        .map(|n| cluster.any_channel(n))
        .collect::<Result<_>>()?;
    let client = |number: usize| Client {
        number,
        channel: channels[number % channels.len()].clone(),
        rng: SmallRng::seed_from_u64(number as u64 + 1),
    };
    let clients = (0..clients).map(client).collect();
    crate::measure::closed_loop(&cluster.pids(), clients, window, operation).await
}
