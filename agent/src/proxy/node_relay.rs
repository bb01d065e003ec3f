//! The agent's end of the connections between a tenant's API server and its real nodes.

use super::api_proxy::{TargetError, Targets};
use futures::FutureExt;
use hanse_base::clock::{Clock, timeout};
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
    tenant: &str,
    epoch: u64,
    node: &str,
    address: &str,
) -> Result<TunnelIo, DialError> {
    let head = DialHead {
        tenant: tenant.to_owned(),
        epoch,
        node: node.to_owned(),
        address: address.to_owned(),
        ..DialHead::default()
    };
    uplink.dial(head).await
}

/// Connects a node to the API server of `tenant`. TLS is end to end, so the agent adds no credentials. The connection
/// ends when that API server is stopped or replaced, or when the tenant begins to leave this host.
///
/// Every error is [`DialError::Unavailable`], because the tenant's other host may accept the connection.
pub(crate) async fn dial_api_server(targets: &Targets, tenant: &str, clock: &dyn Clock) -> Result<Upstream, DialError> {
    let admission = targets
        .admit(tenant)
        .map_err(|reason| DialError::Unavailable(format!("the tenant cluster cannot be reached: {reason}")))?;

    let connected = timeout(clock, CONNECT_TIMEOUT, admission.target.connect_tcp()).await;
    match connected {
        Ok(Ok((stream, closed))) => {
            let leaving = admission.leaving.clone();
            let until = async move {
                closed.run_until_cancelled(leaving.cancelled()).await;
            };
            Ok(Upstream {
                io: TunnelIo::new(stream),
                until: until.boxed(),
            })
        }
        Ok(Err(TargetError::Connect { source, .. })) => Err(not_accepting(&source)),
        Ok(Err(error)) => Err(not_accepting(&error)),
        Err(elapsed) => Err(not_accepting(&elapsed)),
    }
}

fn not_accepting(reason: &dyn std::fmt::Display) -> DialError {
    DialError::Unavailable(format!(
        "the API server of the tenant cluster does not accept connections: {reason}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::api_proxy::ApiTarget;
    use hanse_api::fleet::intent::TenantPki;
    use hanse_base::clock::SystemClock;
    use hanse_base::supervisor::Supervisor;
    use hanse_crypto::pki::Ca;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn node_reaches_an_api_server_only_while_it_serves() {
        let clock = SystemClock::shared();
        let targets = Targets::default();
        let pair = Ca::generate("t1", 1, clock.wall()).unwrap().key_pair();
        let pki = TenantPki {
            ca: pair.clone(),
            admin: pair.clone(),
            controller_manager: pair.clone(),
            scheduler: pair.clone(),
            kubelet_client: pair.clone(),
            service_account: pair,
            ..TenantPki::default()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let target = targets.set(ApiTarget::new("t1", address, &pki, clock.clone(), Supervisor::default()).unwrap());
        assert!(dial_api_server(&targets, "t1", &*clock).await.is_err());
        target.open();
        assert!(dial_api_server(&targets, "t2", &*clock).await.is_err());
        let mut upstream = dial_api_server(&targets, "t1", &*clock).await.unwrap();
        upstream.io.write_u8(7).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
        assert!((&mut upstream.until).now_or_never().is_none());
        targets.remove("t1");
        assert!(upstream.until.now_or_never().is_some());

        let target = ApiTarget::new("t1", address, &pki, clock.clone(), Supervisor::default()).unwrap();
        targets.set(target).open();
        let upstream = dial_api_server(&targets, "t1", &*clock).await.unwrap();
        assert!(targets.drain("t1"), "a node connection must not delay a move");
        assert!(upstream.until.now_or_never().is_some());
        assert!(dial_api_server(&targets, "t1", &*clock).await.unwrap_err().retryable());
    }
}
