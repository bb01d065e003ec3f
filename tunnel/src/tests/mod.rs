//! Tests of the hub and the dialer over real sockets on loopback.
//!
//! The tests in `over_both_transports!` are the conformance suite of the transports. `fallback` covers the changes
//! between them.

/// Runs each of these functions as `quic::NAME` and as `tcp::NAME`.
macro_rules! over_both_transports {
    ($($test:ident,)*) => {
        over_both_transports!(@ quic, Quic, $($test)*);
        over_both_transports!(@ tcp, Tcp, $($test)*);
    };
    (@ $module:ident, $transport:ident, $($test:ident)*) => {
        mod $module {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() {
                    super::$test(crate::interface::Transport::$transport).await;
                }
            )*
        }
    };
}

mod bodies;
mod certificates;
mod enrolment;
mod fallback;
mod golden;
mod keep_alives;
mod nodes;
mod peers;
mod relay;
mod replicas;
mod sessions;
mod store;

use crate::dialer::{Dialer, DialerConfig, ServerAddress, Servers};
use crate::error::TunnelError;
use crate::hub::{Hub, HubConfig, TunnelDeps};
use crate::identity::Credentials;
use crate::interface::{
    AgentEvents, AgentHub, Body, EnrolledAgent, EnrolledServer, ServerEvents, Transport, TunnelIo, UpgradeOutcome,
    empty_body, full_body,
};
use crate::settings::Settings;
use crate::testing::TestPki;
use crate::wire::{RequestHead, StoreHead, Target};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use hanse_base::BoxError;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_testkit::{TIMEOUT, eventually, lease_port};
use http::{HeaderMap, Method, Response};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

type Handler = Box<dyn Fn(RequestHead, Body) -> BoxFuture<'static, Response<Body>> + Send + Sync>;
type EnrolHandler = Box<dyn Fn(&str, &str) -> Result<EnrolledAgent, String> + Send + Sync>;
type StoreHandler = Box<dyn Fn(StoreHead, Body) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Agent that responds through the test's handler, and forwards intents to the test.
struct TestAgent {
    handler: Handler,
    intents: mpsc::Sender<(String, Bytes)>,
    members: mpsc::Sender<Bytes>,
}

#[async_trait]
impl AgentEvents for TestAgent {
    async fn request(&self, _server: &str, head: RequestHead, body: Body) -> Response<Body> {
        (self.handler)(head, body).await
    }

    /// Upgrades `/switch` to an echo stream, and rejects other paths.
    async fn upgrade(&self, _server: &str, head: RequestHead) -> UpgradeOutcome {
        if head.path_and_query.as_str() != "/switch" {
            return UpgradeOutcome::NotSwitched(Response::builder().status(403).body(full_body("no")).unwrap());
        }
        let (near, far) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let (mut read, mut write) = tokio::io::split(far);
            tokio::io::copy(&mut read, &mut write).await.unwrap();
            tokio::io::AsyncWriteExt::shutdown(&mut write).await.unwrap();
        });
        let response = Response::builder()
            .status(101)
            .header("upgrade", "echo")
            .body(())
            .unwrap();
        UpgradeOutcome::Switched {
            response,
            io: TunnelIo::new(near),
        }
    }

    fn intent(&self, server: &str, intent: Bytes) {
        self.intents.try_send((server.to_owned(), intent)).unwrap();
    }

    fn members(&self, _server: &str, members: Bytes) {
        self.members.try_send(members).unwrap();
    }
}

/// Server that responds to store calls through the test's handler, and forwards reports to the test.
struct TestServer {
    name: String,
    handler: StoreHandler,
    reports: mpsc::Sender<(String, String, Bytes)>,
    enrol: EnrolHandler,
}

#[async_trait]
impl ServerEvents for TestServer {
    async fn report(&self, cluster: &str, report: Bytes) {
        self.reports
            .try_send((self.name.clone(), cluster.to_owned(), report))
            .unwrap();
    }

    /// The server `sN` is the only voter of group `N`.
    async fn regional_report(&self, cluster: &str, group: u32, report: Bytes) -> bool {
        let votes = self.name == format!("s{group}");
        if votes {
            self.report(cluster, report).await;
        }
        votes
    }

    async fn store_call(&self, _cluster: &str, head: StoreHead, body: Body) -> Response<Body> {
        (self.handler)(head, body).await
    }

    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Ok((self.enrol)(token, csr_pem)?)
    }

    async fn admit(&self, token: &str, csr_pem: &str, newcomer: Bytes) -> Result<EnrolledServer, BoxError> {
        let EnrolledAgent { cert_pem, ca_pem, .. } = (self.enrol)(token, csr_pem)?;
        Ok(EnrolledServer {
            cert_pem,
            ca_pem,
            name: "us-1".to_owned(),
            join_info: [b"place of ", &newcomer[..]].concat().into(),
        })
    }
}

/// A whole installation in one process.
struct Fixture {
    /// The only transport whose addresses agents are given.
    transport: Transport,
    pki: TestPki,
    settings: Settings,
    reports: mpsc::Receiver<(String, String, Bytes)>,
    reports_in: mpsc::Sender<(String, String, Bytes)>,
}

/// A server with its own supervisor, so that it can be shut down independently.
struct ServerHandle {
    hub: Hub,
    /// Address for the fixture's transport.
    address: SocketAddr,
    /// The same address as a connector takes it.
    dial_address: String,
    supervisor: Supervisor,
}

/// One agent with its own supervisor.
struct AgentHandle {
    dialer: Dialer,
    supervisor: Supervisor,
    intents: mpsc::Receiver<(String, Bytes)>,
    members: mpsc::Receiver<Bytes>,
}

fn deps(supervisor: &Supervisor) -> TunnelDeps {
    TunnelDeps {
        clock: PauseFreeClock::shared(),
        rng: SystemRng::shared(),
        supervisor: supervisor.clone(),
    }
}

fn echo_store(name: &str) -> StoreHandler {
    let name = name.to_owned();
    Box::new(move |head, body| {
        let name = name.clone();
        Box::pin(async move {
            let Ok(body) = http_body_util::BodyExt::collect(body).await else {
                return Response::new(empty_body());
            };
            Response::builder()
                .header("server", name)
                .header("tenant", head.tenant)
                .body(full_body(body.to_bytes()))
                .unwrap()
        })
    })
}

impl Fixture {
    fn new() -> Self {
        Self::over(Transport::Quic)
    }

    /// Creates a fixture in which a slow peer is never taken for a dead one.
    fn over(transport: Transport) -> Self {
        let mut fixture = Self::detecting_silence(transport);
        let settings = &mut fixture.settings;
        (settings.suspect_after, settings.hedge_after) = (TIMEOUT, TIMEOUT);
        (settings.liveness_timeout, settings.store.idle) = (TIMEOUT, TIMEOUT);
        fixture
    }

    /// Creates a fixture with the product's timeouts for silent peers, which a busy machine can also reach.
    fn detecting_silence(transport: Transport) -> Self {
        let (reports_in, reports) = mpsc::channel(4096);
        let settings = Settings {
            backoff: (Duration::from_millis(20), Duration::from_millis(200)),
            drain_grace: Duration::from_millis(500),
            tcp_delay: Duration::from_millis(20),
            ..Settings::default()
        };
        Self {
            transport,
            pki: TestPki::new(SystemClock::new().wall()).unwrap(),
            settings,
            reports,
            reports_in,
        }
    }

    fn server_at(&self, name: &str, listen: SocketAddr, handler: StoreHandler) -> ServerHandle {
        let events = TestServer {
            name: name.to_owned(),
            handler,
            reports: self.reports_in.clone(),
            enrol: Box::new(|_, _| Err("not here".into())),
        };
        let credentials = self.pki.server(name).unwrap();
        self.server_with(credentials, listen, Supervisor::default(), Arc::new(events))
            .unwrap()
    }

    fn server_with(
        &self,
        credentials: Credentials,
        listen: SocketAddr,
        supervisor: Supervisor,
        events: Arc<dyn ServerEvents>,
    ) -> Result<ServerHandle, TunnelError> {
        let settings = self.settings.clone();
        let gateway = (self.transport == Transport::Tcp).then(|| std::net::TcpListener::bind(listen));
        let gateway = gateway.transpose().map_err(|source| TunnelError::Bind {
            address: listen.to_string(),
            source,
        })?;
        let config = HubConfig {
            listen: if gateway.is_some() { any_port() } else { listen },
            credentials,
            version: "v-test".into(),
            settings,
        };
        let hub = Hub::start(config, deps(&supervisor), events)?;
        let (scheme, address) = match gateway {
            Some(listener) => ("https://", serve_gateway(listener, hub.clone(), &supervisor)),
            None => ("", hub.local_addr()?),
        };
        Ok(ServerHandle {
            dial_address: format!("{scheme}{address}"),
            hub,
            address,
            supervisor,
        })
    }

    fn events(&self, name: &str) -> Arc<TestServer> {
        Arc::new(TestServer {
            name: name.to_owned(),
            handler: echo_store(name),
            reports: self.reports_in.clone(),
            enrol: Box::new(|_, _| Err("not here".into())),
        })
    }

    /// Starts a server with these credentials.
    fn server_of(&self, credentials: Credentials) -> ServerHandle {
        self.server_with(credentials, any_port(), Supervisor::default(), self.events("s1"))
            .unwrap()
    }

    /// Starts a server on a port that another has just used, retrying until the port is released.
    async fn restart_server(&self, name: &str, listen: SocketAddr) -> ServerHandle {
        let start = async || {
            let credentials = self.pki.server(name).unwrap();
            self.server_with(credentials, listen, Supervisor::default(), self.events(name))
        };
        eventually("the port", start).await.unwrap()
    }

    fn server(&self, name: &str) -> ServerHandle {
        self.server_at(name, any_port(), echo_store(name))
    }

    fn agent(&self, cluster: &str, servers: &[(&str, SocketAddr)], handler: Handler) -> AgentHandle {
        self.agent_with(self.pki.agent(cluster).unwrap(), servers, handler)
    }

    fn agent_with(&self, credentials: Credentials, servers: &[(&str, SocketAddr)], handler: Handler) -> AgentHandle {
        self.agent_of(credentials, self.servers(servers), handler)
    }

    /// Returns a list of servers, of which the first is preferred.
    fn servers(&self, addresses: &[(&str, SocketAddr)]) -> Servers {
        let mut servers = Servers::default();
        for (name, address) in addresses {
            let name = (*name).to_owned();
            let mut address = address.to_string();
            if self.transport == Transport::Tcp {
                servers.gateways.insert(name.clone(), std::mem::take(&mut address));
            }
            servers.all.push(ServerAddress { name, address });
        }
        servers
            .preferred
            .extend(servers.all.first().map(|server| server.name.clone()));
        servers
    }

    fn agent_of(&self, credentials: Credentials, servers: Servers, handler: Handler) -> AgentHandle {
        self.replica_of("", credentials, servers, handler)
    }

    fn replica_of(&self, name: &str, credentials: Credentials, servers: Servers, handler: Handler) -> AgentHandle {
        let supervisor = Supervisor::default();
        let (intents_in, intents) = mpsc::channel(4096);
        let (members_in, members) = mpsc::channel(16);
        let config = DialerConfig {
            servers,
            credentials,
            version: "v-agent".into(),
            store: true,
            local: None,
            settings: self.settings.clone(),
        };
        let events = Arc::new(TestAgent {
            handler,
            intents: intents_in,
            members: members_in,
        });
        let dialer = Dialer::start_replica(config, name, deps(&supervisor), events).unwrap();
        AgentHandle {
            dialer,
            supervisor,
            intents,
            members,
        }
    }
}

/// Passes connections to `hub` as the gateway does, and returns the listener's address.
fn serve_gateway(listener: std::net::TcpListener, hub: Hub, supervisor: &Supervisor) -> SocketAddr {
    listener.set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let address = listener.local_addr().unwrap();
    let stop = supervisor.shutdown_token().phase(hanse_base::shutdown::Phase::Refuse);
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        while let Ok((stream, client)) = listener.accept().await {
            let hub = hub.clone();
            tokio::spawn(async move {
                stream.set_nodelay(true)?;
                let acceptor = tokio_rustls::LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
                hub.accept_tcp(acceptor.await?, client.ip()).await
            });
        }
    }));
    address
}

fn any_port() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}

/// Returns an address that stays reserved while nothing listens on it.
fn leased_port() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, lease_port()))
}

/// Returns a handler that echoes the method, path and body.
fn echo() -> Handler {
    Box::new(|head, body| {
        Box::pin(async move {
            let bytes = http_body_util::BodyExt::collect(body).await.unwrap().to_bytes();
            let what = format!("{} {} {}", head.method, head.path_and_query, bytes.len());
            Response::builder().header("what", what).body(full_body(bytes)).unwrap()
        })
    })
}

fn request(path: &str) -> RequestHead {
    RequestHead {
        request_id: "r-1".into(),
        project: String::new(),
        target: Target::Cluster,
        assertion: vec![],
        method: Method::GET,
        path_and_query: path.parse().unwrap(),
        headers: HeaderMap::new(),
        upgrade: false,
    }
}

fn store_call(method: &str) -> StoreHead {
    let path = format!("/etcdserverpb.{method}");
    StoreHead {
        tenant: "t1".into(),
        epoch: 3,
        path,
        headers: HeaderMap::new(),
        needs_leader: false,
    }
}

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("{what}: timed out after {TIMEOUT:?}"))
}

impl ServerHandle {
    /// Waits until exactly these agents are connected.
    async fn wait_for_agents(&self, want: &[&str]) {
        let mut changes = self.hub.changes();
        soon("sessions", async {
            while self
                .hub
                .sessions()
                .iter()
                .map(|s| s.cluster.as_str())
                .collect::<Vec<_>>()
                != want
            {
                changes.changed().await.unwrap();
            }
        })
        .await;
    }
}

impl AgentHandle {
    /// Waits until the agent has `count` healthy connections.
    async fn connected(&self, count: usize) {
        let mut changes = self.dialer.changes();
        soon("connections", async {
            while self
                .dialer
                .connections()
                .iter()
                .filter(|c| !c.draining && !c.suspect)
                .count()
                != count
            {
                changes.changed().await.unwrap();
            }
        })
        .await;
    }
}
