//! Tests of tunnel connections on the gateway's port, with a real hub and a real dialer.

use crate::fixture::{Fixture, plain};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_telemetry::metrics::{Registry, encode};
use hanse_testkit::eventually;
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{
    AgentHub, Body, Dialer, DialerConfig, EnrolledAgent, Hub, HubConfig, ServerEvents, Servers, Settings, StoreHead,
    TunnelDeps,
};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

struct NoStore;

#[async_trait]
impl ServerEvents for NoStore {
    async fn report(&self, _cluster: &str, _report: Bytes) {}

    async fn store_call(&self, _cluster: &str, _head: StoreHead, _body: Body) -> http::Response<Body> {
        plain(503, "no store")
    }

    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Err("no enrolment".into())
    }
}

/// Starts a load balancer that reports 192.0.2.7 as the address of every client.
async fn load_balancer(gateway: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut server = TcpStream::connect(gateway).await?;
                server.write_all(b"PROXY TCP4 192.0.2.7 127.0.0.1 1 2\r\n").await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_agents_keep_their_address_and_do_not_count_against_the_connection_limit() {
    let tunnel = TunnelDeps {
        clock: PauseFreeClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    let pki = TestPki::new(tunnel.clock.wall()).unwrap();
    let metrics = Registry::new();
    let mut started = None;
    let fixture = Fixture::with(|deps| {
        let config = HubConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            credentials: pki.server("eu-1").unwrap(),
            version: "test".into(),
            settings: Settings::default(),
        };
        let hub = Hub::start(config, tunnel.clone(), Arc::new(NoStore)).unwrap();
        deps.hub = Arc::new(started.insert(hub).clone());
        deps.metrics = metrics.clone();
        deps.limits.connections = 1;
        deps.trusted_proxies = serde_json::from_str(r#"{"proxy_protocol": ["127.0.0.1"]}"#).unwrap();
    })
    .await;
    let hub = started.unwrap();
    let url = format!("https://{}", load_balancer(fixture.addr).await);
    for count in 1..=2 {
        let config = DialerConfig {
            servers: Servers {
                url: Some(url.clone()),
                ..Servers::default()
            },
            credentials: pki.agent(&format!("c{count}")).unwrap(),
            version: "test".into(),
            store: false,
            local: None,
            settings: Settings::default(),
        };
        Dialer::start(config, tunnel.clone(), fixture.agent.clone()).unwrap();
        let released =
            async || hub.sessions().len() >= count && encode(&metrics.gather()).contains("hanse_gateway_connections 0");
        eventually("the connection to be released", released).await.unwrap();
    }
    let addresses = Vec::from_iter(hub.sessions().iter().map(|session| session.remote.ip().to_string()));
    assert_eq!(addresses, ["192.0.2.7"; 2]);
}
