//! The egress proxy, which makes the connections that a tenant's kube-apiserver opens on the tenant's behalf.
//!
//! A tenant's administrator chooses the addresses of webhooks, aggregated APIs, pods and nodes. The API server's egress
//! selector (KEP-1281) sends those connections as HTTP CONNECT requests to Unix sockets of that tenant, and the agent
//! connects only to the tenant's own nodes and to the operator's allow-list. An API server in a pod sends them to the
//! store Service instead, with a client certificate that names its tenant and the selector.
//!
//! - `route`: the routing decision, which is pure.
//! - `download`: the same rules for the charts that users ask the agent to download.
//! - `kubelet`: connections to simulated nodes.
//! - `nodes`: connections to real nodes, and to their pods and Services.
//! - `front_proxy`: the identity with which the API server calls aggregated APIs.
//! - `stream`: reading, rejecting and relaying.

mod download;
pub(crate) mod front_proxy;
mod kubelet;
mod nodes;
mod route;
mod stream;

pub(crate) use download::resolve_download;
pub use hanse_net::address::Rule;
pub(crate) use kubelet::SimulatedKubelet;
pub(crate) use nodes::{NodeAccess, UNENFORCED_POLICY};
pub use route::{EgressConfig, Policy};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_api::fleet::intent::TenantPki;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_net::address::{Host, Scope, Target, is_on_host};
use hanse_tunnel::ClientHello;
use hanse_tunnel::TunnelIo;
use parking_lot::Mutex;
use route::{Destination, Resolved, is_service_call};
use serde_json::json;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use stream::{read_head, reject, relay, request_line};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::Semaphore;

/// Maximum number of connections for one selector of one tenant. Further connections get a 503.
const MAX_CONNECTIONS: usize = 256;
/// Maximum number of concurrent DNS lookups per tenant. Each occupies a thread, even after its caller has given up.
const MAX_LOOKUPS: usize = 4;
/// Maximum number of addresses of one name that are considered.
const MAX_ADDRESSES: usize = 8;
/// Maximum size of a CONNECT request.
const MAX_CONNECT_BYTES: u64 = 1024;
/// Timeout of each step before a connection is relayed.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const ESTABLISHED: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
/// Content type of a TLS handshake record (RFC 8446).
const TLS_HANDSHAKE: u8 = 22;
const TOO_MANY: &str = "this tenant cluster has too many open connections to nodes and webhooks; close some and retry";
const ONLY_SERVICES: &str = "egress denied: the allow-list applies only to webhooks and aggregated APIs";

/// A class of traffic, as the API server's egress selector names it. Each has its own socket or certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    /// Kubelets, the proxy subresources, aggregated APIs, and webhooks behind a Service.
    Cluster,
    /// Webhooks with a URL.
    ControlPlane,
}

impl Selector {
    pub(crate) const ALL: [Self; 2] = [Self::Cluster, Self::ControlPlane];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::ControlPlane => "controlplane",
        }
    }

    /// Returns the path of its socket, which is beside the tenant's store socket and no longer than that.
    pub(crate) fn socket(self, store_socket: &Path) -> PathBuf {
        store_socket.with_extension(match self {
            Self::Cluster => "cl",
            Self::ControlPlane => "cp",
        })
    }
}

/// Returns the API server's `EgressSelectorConfiguration`. Store traffic is not listed, and so goes to its own socket.
pub(crate) fn selector_config(store_socket: &Path) -> String {
    config(|selector| json!({ "uds": { "udsName": selector.socket(store_socket).display().to_string() } }))
}

/// Returns the same for an API server in a pod. `cert_dir` has `egress-SELECTOR.crt` and `egress-SELECTOR.key`.
pub(crate) fn tcp_selector_config(address: SocketAddr, ca_file: &Path, cert_dir: &Path) -> String {
    config(|selector| {
        let [cert, key] = ["crt", "key"].map(|end| format!("{}/egress-{}.{end}", cert_dir.display(), selector.name()));
        let tls = json!({ "caBundle": ca_file.display().to_string(), "clientCert": cert, "clientKey": key });
        json!({ "tcp": { "url": format!("https://{address}"), "tlsConfig": tls } })
    })
}

fn config(transport: impl Fn(Selector) -> serde_json::Value) -> String {
    let selections = Selector::ALL.map(|selector| {
        let transport = transport(selector);
        json!({ "name": selector.name(), "connection": { "proxyProtocol": "HTTPConnect", "transport": transport } })
    });
    let config = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1",
        "kind": "EgressSelectorConfiguration",
        "egressSelections": selections,
    });
    format!("{config:#}\n")
}

/// What the proxy knows about its tenant. Nothing in the tenant cluster can change what this host connects to.
#[derive(Clone, Default)]
pub(crate) struct TenantInfo {
    /// The tenant's keys.
    pub(crate) pki: TenantPki,
    /// The tenant's simulated nodes, if it has any.
    pub(crate) kubelet: Option<SimulatedKubelet>,
    /// The tenant's range of Services. Its definition chooses it, so it only adds to what is denied.
    pub(crate) services: Option<ipnet::IpNet>,
    /// The path to the tenant's real nodes, if it may have any.
    pub(crate) nodes: Option<NodeAccess>,
}

/// The egress proxy of one tenant.
pub struct Egress {
    tenant: String,
    policy: Arc<Policy>,
    info: Mutex<Arc<TenantInfo>>,
    lookups: Arc<Semaphore>,
    /// The free connections of each selector.
    connections: [Semaphore; 2],
    /// True if the agent runs in a Kubernetes cluster.
    is_in_cluster: bool,
    clock: SharedClock,
}

impl std::fmt::Debug for Egress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Egress").finish_non_exhaustive()
    }
}

impl Egress {
    pub(crate) fn new(tenant: &str, policy: Arc<Policy>, clock: SharedClock) -> Self {
        Self {
            tenant: tenant.to_owned(),
            policy,
            info: Mutex::default(),
            lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)),
            connections: Selector::ALL.map(|_| Semaphore::new(MAX_CONNECTIONS)),
            is_in_cluster: false,
            clock,
        }
    }

    /// Treats every private address like one of the agent's host, which only an exact rule opens. The agent does not
    /// know which of them are the nodes, pods and Services of its cluster.
    pub(crate) fn in_cluster(mut self) -> Self {
        self.is_in_cluster = true;
        self
    }

    /// Sets the tenant's information for subsequent connections.
    pub(crate) fn set_info(&self, info: TenantInfo) {
        *self.info.lock() = Arc::new(info);
    }

    /// Serves `listener` forever. Dropping the future closes all connections.
    pub(crate) async fn serve(self: Arc<Self>, listener: UnixListener, selector: Selector) {
        let mut connections = FuturesUnordered::new();
        loop {
            let accepted = tokio::select! {
                biased;
                Some(()) = connections.next() => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => connections.push(self.serve_connection(TunnelIo::new(stream), selector)),
                Err(error) => {
                    tracing::warn!(tenant = self.tenant, %error, "failed to accept an egress connection");
                    self.clock.sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Serves one connection of the tenant's API server.
    pub(crate) async fn serve_connection(&self, stream: TunnelIo, selector: Selector) {
        if let Err(error) = Box::pin(self.connect(BufReader::new(stream), selector)).await {
            tracing::debug!(tenant = self.tenant, %error, "an egress connection failed");
        }
    }

    async fn connect(&self, mut client: BufReader<TunnelIo>, selector: Selector) -> Result<(), BoxError> {
        let Ok(_permit) = self.connections[selector as usize].try_acquire() else {
            // This does not wait, because the socket's buffer is empty.
            return Ok(reject(&mut client, 503, TOO_MANY).await?);
        };

        let head = timeout(&*self.clock, SETUP_TIMEOUT, read_head(&mut client, MAX_CONNECT_BYTES)).await??;
        let target = request_line(&head).filter(|(method, _)| *method == "CONNECT");
        let Some(target) = target.and_then(|(_, target)| Target::parse(target)) else {
            let message = "egress denied: the destination is not a valid host and port";
            return Ok(reject(&mut client, 400, message).await?);
        };

        let info = self.info.lock().clone();
        let address = info.kubelet.as_ref().map(|kubelet| kubelet.address);
        let is_simulated = address.is_some_and(|a| target.host == Host::Ip(a.ip()) && target.port == a.port());
        if let Some(nodes) = &info.nodes
            && selector == Selector::Cluster
            && !is_simulated
            && let Some(route) = nodes.route(&target)
        {
            return Box::pin(nodes.serve(client, &self.tenant, route, &*self.clock)).await;
        }

        let mut addresses = self.resolve(&target).await;
        for address in &mut addresses {
            address.on_host |= self.is_in_cluster && Scope::of(address.ip.to_canonical()) == Scope::Private;
        }
        if addresses.is_empty() && self.policy.lists_name(&target) {
            return Ok(reject(&mut client, 502, "the agent cannot resolve the destination's name").await?);
        }

        let route = self.policy.route(address, &target, &addresses);
        match route.and_then(|destination| destination.outside(info.services)) {
            Ok(Destination::SimulatedKubelet) => {
                let kubelet = info.kubelet.as_ref().ok_or("the tenant has no simulated nodes")?;
                Box::pin(kubelet.serve(client, &info.pki, &*self.clock)).await
            }
            Ok(Destination::Allowed(addresses)) => {
                self.serve_allowed(client, selector, &target, &addresses, &info.pki)
                    .await
            }
            Err(denial) => {
                // Not a warning, because a tenant could flood the log.
                tracing::debug!(tenant = self.tenant, ?target, ?denial, "denied an egress connection");
                Ok(reject(&mut client, 403, &denial.to_string()).await?)
            }
        }
    }

    /// Returns the addresses of `target`, or none if the lookup fails. This is the only lookup of a connection, so the
    /// address that is checked is the one that is dialled.
    async fn resolve(&self, target: &Target) -> Vec<Resolved> {
        let name = match &target.host {
            _ if !self.policy.may_match(target) => return Vec::new(),
            Host::Ip(ip) => return vec![locate(*ip)],
            Host::Name(name) => name.clone(),
        };
        let lookup = async {
            let permit = self.lookups.clone().acquire_owned().await.ok()?;
            let lookup = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                let addresses = (name.as_str(), 0).to_socket_addrs().ok()?.take(MAX_ADDRESSES);
                Some(addresses.map(|address| locate(address.ip())).collect::<Vec<_>>())
            });
            lookup.await.ok()?
        };
        let addresses = timeout(&*self.clock, SETUP_TIMEOUT, lookup).await;
        addresses.ok().flatten().unwrap_or_default()
    }

    async fn serve_allowed(
        &self,
        mut client: BufReader<TunnelIo>,
        selector: Selector,
        target: &Target,
        addresses: &[SocketAddr],
        pki: &TenantPki,
    ) -> Result<(), BoxError> {
        let mut server = match self.dial(addresses).await {
            Ok(server) => server,
            Err(error) => {
                let message = format!("the agent cannot connect to the destination: {}", error.kind());
                return Ok(reject(&mut client, 502, &message).await?);
            }
        };
        server.set_nodelay(true)?;
        client.write_all(ESTABLISHED).await?;

        // A webhook may point at the API server's own proxy subresources. That webhook client bypasses the egress
        // selector and follows redirects, so a proxied server could send it anywhere. The aggregator passes on no
        // redirects.
        if selector == Selector::Cluster {
            let hello = timeout(&*self.clock, SETUP_TIMEOUT, ClientHello::read(&mut client)).await??;
            let server_name = hello.server_name();
            let hello = hello.bytes;
            if hello.first() != Some(&TLS_HANDSHAKE) {
                return Ok(reject(&mut client, 403, ONLY_SERVICES).await?);
            }

            if !is_service_call(target, server_name.as_deref()) {
                let (read, write) = tokio::io::split(client);
                let client = tokio::io::join(io::Cursor::new(hello).chain(read), write);
                return front_proxy::relay_availability_check(client, server, target, pki, &*self.clock).await;
            }
            server.write_all(&hello).await?;
        }
        relay(client, server, &*self.clock).await;
        Ok(())
    }

    /// Connects to the first of `addresses` that accepts.
    async fn dial(&self, addresses: &[SocketAddr]) -> io::Result<TcpStream> {
        let mut last_error = io::ErrorKind::AddrNotAvailable.into();
        for address in addresses {
            match timeout(&*self.clock, SETUP_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => last_error = error,
                Err(_elapsed) => last_error = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last_error)
    }
}

fn locate(ip: IpAddr) -> Resolved {
    let on_host = is_on_host(ip);
    Resolved { ip, on_host }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_testkit::eventually;
    use rustix::process::{Resource, getrlimit, setrlimit};
    use tokio::net::{TcpListener, UnixStream};

    /// Starts the proxy of a tenant that may connect to `allowed`, and returns its socket.
    fn start(dir: &Path, tenant: &str, allowed: SocketAddr, selector: Selector) -> PathBuf {
        let policy = Policy {
            allow: vec![allowed.to_string().parse().unwrap()],
            tenant_ports: 1..=2,
            cluster_networks: Vec::new(),
        };
        let path = dir.join(tenant);
        let egress = Arc::new(Egress::new(tenant, Arc::new(policy), SystemClock::shared()));
        tokio::spawn(egress.serve(UnixListener::bind(&path).unwrap(), selector));
        path
    }

    /// Sends a CONNECT request, and returns the stream and the head of the response.
    async fn connect(socket: &Path, target: &str) -> (BufReader<UnixStream>, String) {
        let mut stream = BufReader::new(UnixStream::connect(socket).await.unwrap());
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        // At its limit, the proxy closes the connection without reading.
        let _sent = stream.write_all(request.as_bytes()).await.is_ok();
        let head = read_head(&mut stream, 4096).await.unwrap();
        (stream, String::from_utf8(head).unwrap())
    }

    #[tokio::test]
    async fn connection_limit_is_per_tenant_and_recovers() {
        // Each connection takes four file descriptors in this process.
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let [a, b] = ["a", "b"].map(|tenant| start(dir.path(), tenant, address, Selector::ControlPlane));
        let target = address.to_string();
        let mut open = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            let (stream, head) = connect(&a, &target).await;
            assert!(head.starts_with("HTTP/1.1 200"), "{head}");
            open.push((stream, server.accept().await.unwrap()));
        }
        assert!(connect(&a, &target).await.1.contains(TOO_MANY));
        assert!(connect(&b, &target).await.1.starts_with("HTTP/1.1 200"));
        open.pop();
        let recovered = async || !connect(&a, &target).await.1.contains(TOO_MANY);
        eventually("a free connection", recovered).await.unwrap();
    }

    #[tokio::test]
    async fn proxy_request_sends_nothing_to_an_allowed_server() {
        let dir = tempfile::tempdir().unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let socket = start(dir.path(), "a", address, Selector::Cluster);
        let (mut stream, _) = connect(&socket, &address.to_string()).await;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut received = [0; 1];
        assert_eq!(server.accept().await.unwrap().0.read(&mut received).await.unwrap(), 0);
        let response = read_head(&mut stream, 4096).await.unwrap();
        assert!(String::from_utf8(response).unwrap().contains(ONLY_SERVICES));
    }

    #[tokio::test]
    async fn other_spellings_of_a_denied_address_are_denied() {
        let dir = tempfile::tempdir().unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        // A rule for the same port makes the proxy resolve names.
        let socket = start(dir.path(), "a", ([127, 0, 0, 2], port).into(), Selector::ControlPlane);
        let injected = format!("127.0.0.2:{port} HTTP/1.1\nCONNECT 127.0.0.1");
        let hosts = "localhost 2130706433 0x7f.1 127.1 0177.0.0.1 0 0.0.0.0 [::ffff:7f00:1] [::1%lo] a@127.0.0.1 ";
        for host in hosts.split(' ').chain([injected.as_str()]) {
            let (_, head) = connect(&socket, &format!("{host}:{port}")).await;
            assert!(head.contains("egress denied"), "{host}: {head}");
        }
    }

    #[test]
    fn addresses_of_the_host_are_recognized() {
        assert!(locate([127, 0, 0, 1].into()).on_host);
        assert!(!locate([203, 0, 113, 7].into()).on_host);
    }
}
