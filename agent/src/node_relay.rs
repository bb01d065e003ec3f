//! The agent's end of the connections between a tenant's API server and its real nodes.

use crate::api_proxy::Targets;
use futures::FutureExt;
use hanse_runtime::clock::{Clock, timeout};
use hanse_tunnel::relay::CONNECT_TIMEOUT;
use hanse_tunnel::{DialError, DialHead, TunnelIo, Uplink, Upstream};

/// Connects to `address` (`host:port`) as the node named `node` of `tenant` sees it. The node's kubelet is at
/// `127.0.0.1:10250`. `epoch` is the host epoch under which this agent hosts the tenant.
///
/// The node controls everything that is read from the connection. The message of an error is one line of ASCII.
///
/// # Errors
///
/// Returns an error if the node is connected to no server, cannot connect to the address, or this agent no longer hosts
/// the tenant.
pub async fn dial_from_node(
    uplink: &dyn Uplink,
    (tenant, epoch): (&str, u64),
    node: &str,
    address: &str,
) -> Result<TunnelIo, DialError> {
    let head = DialHead {
        tenant: tenant.to_owned(),
        epoch,
        node: node.to_owned(),
        address: address.to_owned(),
    };
    uplink.dial(head).await
}

/// Connects a node to the API server of `tenant`. TLS is end to end, so the agent adds no credentials. The connection
/// ends when that API server is stopped or replaced.
pub(crate) async fn dial_api_server(targets: &Targets, tenant: &str, clock: &dyn Clock) -> Result<Upstream, DialError> {
    let Some(target) = targets.get(tenant).filter(|target| target.is_open()) else {
        return Err(DialError::Failed(
            "the API server of the tenant cluster is not running; it may be starting or asleep".to_owned(),
        ));
    };
    match timeout(clock, CONNECT_TIMEOUT, target.connect_tcp()).await {
        Ok(Ok((stream, closed))) => Ok(Upstream {
            io: TunnelIo::new(stream),
            until: closed.cancelled_owned().boxed(),
        }),
        Ok(Err(error)) => Err(not_accepting(&error)),
        Err(elapsed) => Err(not_accepting(&elapsed)),
    }
}

fn not_accepting(reason: &dyn std::fmt::Display) -> DialError {
    DialError::Failed(format!(
        "the API server of the tenant cluster does not accept connections: {reason}"
    ))
}
