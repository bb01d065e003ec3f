//! Connections to a tenant's real nodes, and to the pods and Services on them.
//!
//! The tenant writes the addresses that routing reads here. They only choose among its own nodes: the node opens the
//! connection, and the agent's host never does.

use super::ESTABLISHED;
use super::stream::{reject, relay};
use crate::proxy::node_relay::dial_from_node;
use hanse_base::BoxError;
use hanse_base::clock::Clock;
use hanse_net::address::{Host, Target};
use hanse_tenant_nodes::{ClusterRanges, RealNode, SharedNodes};
use hanse_tunnel::{TunnelIo, Uplink};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncWriteExt, BufReader};

/// Maximum number of nodes that are tried for one connection.
const MAX_ATTEMPTS: usize = 3;
/// Why a control plane in pods may not connect to real nodes.
pub(crate) const UNENFORCED_POLICY: &str = "the host cluster of this tenant cluster does not enforce NetworkPolicies, \
     so its API server may not connect to nodes; ask the operator to turn them on in the cluster's network plugin";

/// Why a connection to a real node is denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Denial {
    #[error("egress denied: the nodes {0} and {1} report the same address; give each node an address of its own")]
    SharedAddress(String, String),
    #[error("no real node of this tenant cluster is ready, so nothing serves pod and Service addresses")]
    NoReadyNode,
}

/// Returns the nodes from which to connect to `ip`, in order, or `None` if it has nothing to do with real nodes.
fn route(nodes: &[RealNode], ranges: ClusterRanges, ip: IpAddr) -> Option<Result<Vec<String>, Denial>> {
    if ranges.allows_node_address(ip) {
        let mut owners = nodes.iter().filter(|node| node.addresses.contains(&ip));
        let owner = owners.next()?.name.clone();
        // Each kubelet reports its own address, so a node that copies it never receives another's `kubectl exec`.
        return Some(match owners.next() {
            Some(other) => Err(Denial::SharedAddress(owner, other.name.clone())),
            None => Ok(vec![owner]),
        });
    }

    if nodes.is_empty() || !ranges.contains(ip) {
        return None;
    }

    let has_pod = |node: &&RealNode| ranges.pods.contains(&ip) && node.pods.is_some_and(|pods| pods.contains(&ip));
    let mut owners = nodes.iter().filter(has_pod);
    if let (Some(owner), None) = (owners.next(), owners.next()) {
        return Some(Ok(vec![owner.name.clone()]));
    }

    // Every node reaches every Service, and also the pods of a network plugin that assigns addresses by itself.
    let available = nodes.iter().filter(|node| node.is_available).take(MAX_ATTEMPTS);
    let names = Vec::from_iter(available.map(|node| node.name.clone()));
    Some(if names.is_empty() {
        Err(Denial::NoReadyNode)
    } else {
        Ok(names)
    })
}

/// The path from the egress proxy to the real nodes of its tenant.
#[derive(Clone)]
pub(crate) struct NodeAccess {
    pub(crate) nodes: SharedNodes,
    pub(crate) ranges: ClusterRanges,
    pub(crate) uplink: Arc<dyn Uplink>,
    /// The host epoch under which this agent hosts the tenant.
    pub(crate) epoch: u64,
    /// The reason to deny all connections, if nothing keeps the API server from bypassing the proxy.
    pub(crate) refusal: Option<&'static str>,
}

/// A connection that belongs to real nodes.
pub(super) struct NodeRoute {
    address: SocketAddr,
    nodes: Result<Vec<String>, Denial>,
}

impl NodeAccess {
    /// Returns the route to `target`, or `None` if it has nothing to do with real nodes.
    pub(super) fn route(&self, target: &Target) -> Option<NodeRoute> {
        let Host::Ip(ip) = target.host else {
            return None;
        };
        let nodes = route(&self.nodes.lock(), self.ranges, ip)?;
        let address = SocketAddr::new(ip, target.port);
        Some(NodeRoute { address, nodes })
    }

    /// Responds to the CONNECT request of `client`, and relays the connection. TLS is end to end, so the API server
    /// itself verifies the certificate of a kubelet or a webhook.
    pub(super) async fn serve(
        &self,
        mut client: BufReader<TunnelIo>,
        tenant: &str,
        route: NodeRoute,
        clock: &dyn Clock,
    ) -> Result<(), BoxError> {
        if let Some(refusal) = self.refusal {
            return Ok(reject(&mut client, 403, refusal).await?);
        }
        let nodes = match route.nodes {
            Ok(nodes) => nodes,
            Err(denial) => return Ok(reject(&mut client, 502, &denial.to_string()).await?),
        };

        let address = route.address.to_string();
        let mut failure = String::new();
        for node in &nodes {
            match dial_from_node(&*self.uplink, tenant, self.epoch, node, &address).await {
                Ok(server) => {
                    client.write_all(ESTABLISHED).await?;
                    Box::pin(relay(client, server, clock)).await;
                    return Ok(());
                }
                Err(error) => failure = error.to_string(),
            }
        }
        Ok(reject(&mut client, 502, &failure).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::stream::read_head;
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_tenant_nodes::UNSUPPORTED_HOST;
    use hanse_tunnel::{Body, DialError, DialHead, StoreHead, TunnelError};
    use parking_lot::Mutex;

    fn ranges() -> ClusterRanges {
        ClusterRanges {
            pods: "10.244.0.0/16".parse().unwrap(),
            services: "10.96.0.0/16".parse().unwrap(),
        }
    }

    fn node(name: &str, addresses: &str, pods: &str, is_available: bool) -> RealNode {
        RealNode {
            name: name.to_owned(),
            addresses: addresses.split(' ').map(|ip| ip.parse().unwrap()).collect(),
            pods: pods.parse().ok(),
            is_available,
        }
    }

    #[test]
    fn address_selects_its_node_and_no_node_captures_another_address() {
        let hostile = "192.0.2.3 192.0.2.2 127.0.0.1 10.96.0.9 10.244.0.5 169.254.169.254";
        let nodes = [
            node("a", "192.0.2.1", "10.244.0.0/24", false),
            node("b", "192.0.2.2", "10.244.1.0/24", true),
            node("c", hostile, "10.96.0.0/24", true),
        ];
        let via = |names: &str| Some(Ok(Vec::from_iter(names.split(' ').map(str::to_owned))));
        for (ip, expected) in [
            ("192.0.2.1", via("a")),
            ("10.244.0.5", via("a")),
            ("10.244.9.5", via("b c")),
            ("10.96.0.9", via("b c")),
            ("192.0.2.2", Some(Err(Denial::SharedAddress("b".into(), "c".into())))),
            ("192.0.2.4", None),
            ("127.0.0.1", None),
            ("169.254.169.254", None),
        ] {
            assert_eq!(route(&nodes, ranges(), ip.parse().unwrap()), expected, "{ip}");
        }
        let service = "10.96.0.9".parse().unwrap();
        assert_eq!(route(&nodes[..1], ranges(), service), Some(Err(Denial::NoReadyNode)));
        assert_eq!(route(&[], ranges(), service), None);
    }

    /// Records each attempt. Only the node `b` is connected.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    #[async_trait::async_trait]
    impl Uplink for Recorder {
        async fn store_call(&self, _head: StoreHead, _body: Body) -> Result<http::Response<Body>, TunnelError> {
            std::future::pending().await
        }

        fn report(&self, _report: bytes::Bytes) {}

        async fn dial(&self, head: DialHead) -> Result<TunnelIo, DialError> {
            let attempt = format!("{} {} {} {}", head.tenant, head.epoch, head.node, head.address);
            self.0.lock().push(attempt);
            if head.node != "b" {
                return Err(DialError::Unavailable("not connected".to_owned()));
            }
            Ok(TunnelIo::new(tokio::io::duplex(64).0))
        }
    }

    #[tokio::test]
    async fn next_node_is_tried_and_an_unconfined_host_tries_none() {
        for (is_confined, status, attempts) in [
            (true, "HTTP/1.1 200", vec!["t 7 a 10.96.0.9:443", "t 7 b 10.96.0.9:443"]),
            (false, "HTTP/1.1 403", vec![]),
        ] {
            let recorder = Arc::new(Recorder::default());
            let nodes = ["a", "b", "c"].map(|name| node(name, "192.0.2.1", "", true));
            let access = NodeAccess {
                nodes: Arc::new(Mutex::new(nodes.to_vec())),
                ranges: ranges(),
                uplink: recorder.clone(),
                epoch: 7,
                refusal: (!is_confined).then_some(UNSUPPORTED_HOST),
            };
            let route = access.route(&Target::parse("10.96.0.9:443").unwrap()).unwrap();
            let (client, proxy) = tokio::io::duplex(4096);
            let proxy = TunnelIo::new(proxy);
            let clock = SystemClock::shared();
            let read = async move { read_head(&mut BufReader::new(client), 4096).await.unwrap() };
            let (served, head) = tokio::join!(access.serve(BufReader::new(proxy), "t", route, &*clock), read);
            served.unwrap();
            assert!(head.starts_with(status.as_bytes()), "{head:?}");
            assert_eq!(*recorder.0.lock(), attempts);
        }
    }
}
