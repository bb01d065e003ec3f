//! The paths from agents and users to the servers. They follow the faults of the links between the regions.

use super::state::{CLUSTERS, REGIONS};
use crate::world::{machine, world};
use hanse_server::simulated::Endpoints;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Interval at which a message checks whether its link has healed.
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// Returns true if messages pass between two regions.
pub(super) fn is_open(from: usize, to: usize) -> bool {
    world(|world| !world.cut_links.contains(&(from.min(to), from.max(to))))
}

/// Returns true if a client in the region `from` finds that `server` responds.
pub(super) fn is_reachable(from: usize, server: usize) -> bool {
    is_open(from, server) && machine(server, |machine| machine.process.endpoints.is_some())
}

/// Returns the servers that respond to an agent, beginning with that of its region.
pub(super) fn servers_of(index: usize) -> Vec<usize> {
    let region = CLUSTERS[index].region;
    let servers = (0..REGIONS).map(|offset| (region + offset) % REGIONS);
    servers.filter(|server| is_reachable(region, *server)).collect()
}

/// Returns the one-way delay between two regions.
pub(super) fn latency(from: usize, to: usize) -> Duration {
    if from == to {
        Duration::ZERO
    } else {
        world(|world| world.latency)
    }
}

/// Waits for as long as a message takes.
pub(super) async fn travel(from: usize, to: usize) {
    while !is_open(from, to) {
        sleep(RETRANSMISSION).await;
    }
    sleep(latency(from, to)).await;
}

/// Runs `handler` in the process of `server`, for a client in the region `from`. Returns `None` if the server is down
/// or crashes. Once the request has arrived, it continues even if the client gives up.
pub(super) async fn call<T, F>(from: usize, server: usize, handler: impl FnOnce(Endpoints) -> F) -> Option<T>
where
    T: 'static,
    F: Future<Output = T> + 'static,
{
    travel(from, server).await;

    let (sender, response) = oneshot::channel();
    {
        let handling = handler(machine(server, |machine| machine.process.endpoints.clone())?);
        let task = async move { drop(sender.send(handling.await)) };
        machine(server, |machine| machine.process.spawn(Box::pin(task)));
    }
    let response = response.await.ok()?;

    travel(server, from).await;
    Some(response)
}
