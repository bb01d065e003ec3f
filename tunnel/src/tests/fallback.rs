//! Tests of the changes between UDP and TCP, and of proxies and load balancers.

use super::relay::Relay;
use super::*;
use crate::identity::Protocol;
use crate::interface::Uplink;
use crate::quic::Connector;
use hanse_net::proxy::Proxy;
use http_body_util::BodyExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

fn fixture() -> Fixture {
    let mut fixture = Fixture::over(Transport::Tcp);
    fixture.settings.udp_probe = (Duration::from_millis(100), Duration::from_millis(400));
    // This leaves a loaded machine the time for a TLS handshake.
    fixture.settings.suspect_after = Duration::from_secs(2);
    fixture
}

/// An agent whose UDP and TCP paths to one server can be cut separately.
struct TwoPaths {
    server: ServerHandle,
    agent: AgentHandle,
    udp: Relay,
    tcp: Relay,
}

impl TwoPaths {
    /// Connects while UDP is blocked.
    async fn start(fixture: &Fixture) -> Self {
        let server = fixture.server("s1");
        let udp = Relay::to(server.hub.local_addr().unwrap()).await;
        let tcp = Relay::over(Transport::Tcp, server.address).await;
        udp.cut();
        let mut servers = fixture.servers(&[("s1", tcp.address)]);
        servers.all[0].address = format!("localhost:{}", udp.address.port());
        let agent = fixture.agent_of(fixture.pki.agent("eu").unwrap(), servers, echo());
        let paths = Self {
            server,
            agent,
            udp,
            tcp,
        };
        paths.wait_for(Transport::Tcp).await;
        paths
    }

    async fn wait_for(&self, transport: Transport) {
        eventually(transport.name(), async || {
            let used = self
                .agent
                .dialer
                .connections()
                .into_iter()
                .map(|connection| connection.transport);
            used.eq([transport; 2]) && self.server.hub.agent_transports().get("eu") == Some(&transport)
        })
        .await
        .unwrap();
    }

    /// Sends a request and a write to the store, neither of which is ever retried.
    async fn exchange(&self) {
        let body = Bytes::from_iter((0..=250).cycle().take(100_000));
        let (request, write) = tokio::join!(
            self.server.hub.request("eu", request("/"), full_body(body.clone())),
            self.agent
                .dialer
                .store_call(store_call("KV/Txn"), full_body(body.clone())),
        );
        for response in [request.unwrap(), write.unwrap()] {
            assert!(response.into_body().collect().await.unwrap().to_bytes() == body);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_open_streams_survive_every_change_of_path() {
    let paths = TwoPaths::start(&fixture()).await;
    let hub = &paths.server.hub;
    let sessions = paths.server.hub.sessions();
    let Ok(UpgradeOutcome::Switched { io: mut shell, .. }) = hub.upgrade("eu", request("/switch")).await else {
        panic!("the upgrade failed");
    };
    let unblock_udp = || paths.udp.redirect_to(hub.local_addr().unwrap());
    let changes: [(&dyn Fn(), Transport); 4] = [
        (&unblock_udp, Transport::Quic),
        (&|| paths.udp.cut(), Transport::Tcp),
        // A proxy or a load balancer restarts.
        (&|| paths.tcp.redirect_to(paths.server.address), Transport::Tcp),
        (&unblock_udp, Transport::Quic),
    ];
    let steps = async {
        for (change, expected) in changes {
            change();
            shell.write_u8(7).await.unwrap();
            soon("an exchange", paths.exchange()).await;
            assert_eq!(soon("the echo", shell.read_u8()).await.unwrap(), 7);
            paths.wait_for(expected).await;
        }
    };
    tokio::select! {
        () = steps => {}
        () = async { loop { paths.exchange().await } } => {}
    }
    assert_eq!(hub.sessions(), sessions, "the agent must not have reconnected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_accepted_connections_keep_their_tcp_connection() {
    let mut fixture = fixture();
    fixture.settings.handshake_timeout = Duration::from_secs(3);
    let server = fixture.server("s1");
    let kept = Balancer::start(&[&server]).await;
    let unused = Balancer::start(&[&server]).await;
    let agent = fixture.agent("eu", &[("s1", kept.address)], echo());
    agent.connected(2).await;
    let connector = Connector::new(&fixture.pki.agent("us").unwrap(), &fixture.settings, None).unwrap();
    let _path = connector.tcp_path(&unused.address.to_string()).await.unwrap();
    eventually("the end of the unused connection", async || unused.ended() == 1)
        .await
        .unwrap();
    assert_eq!(kept.ended(), 0);
}

/// A round-robin TCP load balancer.
struct Balancer {
    address: SocketAddr,
    ended: Arc<AtomicUsize>,
}

impl Balancer {
    async fn start(servers: &[&ServerHandle]) -> Self {
        let backends = Vec::from_iter(servers.iter().map(|server| server.address));
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let balancer = Self {
            address: listener.local_addr().unwrap(),
            ended: Arc::default(),
        };
        let ended = Arc::clone(&balancer.ended);
        tokio::spawn(async move {
            for backend in backends.into_iter().cycle() {
                let mut client = listener.accept().await.unwrap().0;
                let ended = Arc::clone(&ended);
                tokio::spawn(async move {
                    let copied = copy_bidirectional(&mut client, &mut TcpStream::connect(backend).await?).await;
                    ended.fetch_add(1, Ordering::Relaxed);
                    copied
                });
            }
        });
        balancer
    }

    fn ended(&self) -> usize {
        self.ended.load(Ordering::Relaxed)
    }

    fn servers(&self) -> Servers {
        Servers {
            url: Some(format!("https://localhost:{}", self.address.port())),
            ..Servers::default()
        }
    }
}

fn key_of(credentials: &Credentials) -> String {
    hanse_crypto::pki::cert_key_sha256(&credentials.chain[0]).unwrap()
}

/// Returns `servers` with these names and keys, and without any address for them.
fn registered(mut servers: Servers, members: &[(&str, &Credentials)]) -> Servers {
    for (name, credentials) in members {
        let name = (*name).to_owned();
        let address = String::new();
        servers.keys.insert(name.clone(), key_of(credentials));
        servers.all.push(ServerAddress { name, address });
    }
    servers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_url_leads_to_every_server_also_after_a_restart() {
    let fixture = fixture();
    let keys = ["s1", "s2"].map(|name| fixture.pki.server(name).unwrap());
    let [one, two] = keys.clone().map(|credentials| fixture.server_of(credentials));
    let balancer = Balancer::start(&[&one, &two]).await;
    let agent = fixture.agent_of(fixture.pki.agent("eu").unwrap(), balancer.servers(), echo());
    eventually("any server", async || !agent.dialer.connections().is_empty())
        .await
        .unwrap();
    let list = registered(balancer.servers(), &[("s1", &keys[0]), ("s2", &keys[1])]);
    agent.dialer.set_servers(list).unwrap();
    agent.connected(4).await;
    one.supervisor.shut_down(TIMEOUT).await;
    agent.connected(2).await;
    agent
        .dialer
        .store_call(store_call("KV/Txn"), empty_body())
        .await
        .unwrap();
    let again = fixture.server_with(
        keys[0].clone(),
        one.address,
        Supervisor::default(),
        fixture.events("s1"),
    );
    again.unwrap().wait_for_agents(&["eu"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_find_their_servers_behind_the_url_when_udp_is_blocked() {
    let fixture = fixture();
    let names = ["s1", "s2", "s3"];
    let servers = names.map(|name| fixture.server(name));
    let mut list = Balancer::start(&servers.each_ref()).await.servers();
    let mut relays = Vec::new();
    for (name, server) in names.into_iter().zip(&servers) {
        let relay = Relay::to(server.hub.local_addr().unwrap()).await;
        let name = name.to_owned();
        let address = relay.address.to_string();
        list.all.push(ServerAddress { name, address });
        relays.push(relay);
    }
    let agent = fixture.agent_of(fixture.pki.agent("eu").unwrap(), list, echo());
    let all_use = |transport| {
        agent
            .dialer
            .connections()
            .iter()
            .map(|connection| connection.transport)
            .eq([transport; 6])
    };
    let started = || {
        Vec::from_iter(
            agent
                .dialer
                .connections()
                .iter()
                .map(|connection| connection.connected_at),
        )
    };
    eventually("QUIC", async || all_use(Transport::Quic)).await.unwrap();
    let before = started();
    relays.iter().for_each(Relay::cut);
    eventually("TCP", async || all_use(Transport::Tcp)).await.unwrap();
    assert_eq!(started(), before, "the agent must not have reconnected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_behind_the_url_needs_a_registered_name_and_key() {
    let fixture = fixture();
    for name in ["s1", "unlisted"] {
        let impostor = fixture.server(name);
        let sessions = impostor.hub.changes();
        let balancer = Balancer::start(&[&impostor]).await;
        let list = registered(balancer.servers(), &[("s1", &fixture.pki.server("s1").unwrap())]);
        let agent = fixture.agent_of(fixture.pki.agent("eu").unwrap(), list, echo());
        eventually("several attempts", async || balancer.ended() >= 4)
            .await
            .unwrap();
        assert!(agent.dialer.connections().is_empty() && !sessions.has_changed().unwrap());
    }
}

/// Serves CONNECT for `user:p@ss`, and for a destination that only this proxy can reach.
async fn serve_proxy(client: TcpStream, gateway: SocketAddr) -> std::io::Result<()> {
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while client.read_line(&mut head).await? > 2 {}
    assert!(head.starts_with("CONNECT localhost:1 HTTP/1.1"), "{head}");
    if !head.contains("Proxy-Authorization: Basic dXNlcjpwQHNz\r\n") {
        return client.write_all(b"HTTP/1.1 407 Who are you\r\n\r\n").await;
    }
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    copy_bidirectional(&mut client, &mut TcpStream::connect(gateway).await?)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_connects_through_a_proxy_with_the_right_password() {
    const URL: &str = "https://localhost:1";
    let mut fixture = fixture();
    let server = fixture.server("s1");
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let gateway = server.address;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve_proxy(client, gateway));
        }
    });
    let proxy = |password: &str| Proxy {
        url: format!("http://user:{password}@{address}"),
        ..Proxy::default()
    };
    let credentials = fixture.pki.agent("eu").unwrap();

    fixture.settings.proxy = proxy("hunter2");
    let connector = Connector::new(&credentials, &fixture.settings, None).unwrap();
    let error = connector
        .connect("s1", URL, Protocol::Control)
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(
        error.contains("authorization required") && !error.contains("hunter2"),
        "{error}"
    );

    fixture.settings.proxy = proxy("p%40ss");
    let servers = Servers {
        url: Some(URL.to_owned()),
        ..Servers::default()
    };
    let _agent = fixture.agent_of(credentials, servers, echo());
    server.wait_for_agents(&["eu"]).await;
    server.hub.request("eu", request("/"), empty_body()).await.unwrap();
}
