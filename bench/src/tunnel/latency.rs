//! Measures the latency of exchanges between a hub and an agent over QUIC on loopback. The agent echoes each request
//! body.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{
    AgentEvents, AgentHub, Body, Dialer, DialerConfig, EnrolledAgent, Hub, HubConfig, RequestHead, ServerAddress,
    ServerEvents, Servers, Settings, StoreHead, Target, TunnelDeps, UpgradeOutcome, full_body,
};
use http_body_util::BodyExt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Options of the benchmark.
#[derive(clap::Args)]
pub(super) struct Options {
    /// Number of exchanges
    #[arg(long, default_value = "20000")]
    exchanges: NonZeroUsize,
    /// Number of concurrent exchanges
    #[arg(long, default_value = "1")]
    parallel: NonZeroUsize,
    /// Size of each request body
    #[arg(long, default_value_t = 512)]
    bytes: usize,
}

struct Echo;

async fn echo(body: Body) -> http::Response<Body> {
    match body.collect().await {
        Ok(all) => http::Response::new(full_body(all.to_bytes())),
        Err(error) => hanse_tunnel::refuse(error),
    }
}

#[async_trait]
impl AgentEvents for Echo {
    async fn request(&self, _server: &str, _head: RequestHead, body: Body) -> http::Response<Body> {
        echo(body).await
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(http::Response::new(full_body("no")))
    }

    fn intent(&self, _server: &str, _intent: Bytes) {}
}

#[async_trait]
impl ServerEvents for Echo {
    async fn report(&self, _cluster: &str, _report: Bytes) {}

    async fn store_call(&self, _cluster: &str, _head: StoreHead, body: Body) -> http::Response<Body> {
        echo(body).await
    }

    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Err("not here".into())
    }
}

fn head(n: usize) -> RequestHead {
    RequestHead {
        request_id: format!("r-{n}"),
        project: String::new(),
        target: Target::Cluster,
        assertion: vec![7; 600],
        method: http::Method::POST,
        path_and_query: http::uri::PathAndQuery::from_static("/api/v1/namespaces/default/pods"),
        headers: http::HeaderMap::new(),
        upgrade: false,
    }
}

async fn exchange(hub: &Hub, n: usize, payload: Bytes) -> Result<Duration> {
    let began = Instant::now();
    let response = hub.request("here", head(n), full_body(payload.clone())).await?;
    let echoed = response.into_body().collect().await?.to_bytes();
    ensure!(echoed == payload, "the echoed body differs from the request");
    Ok(began.elapsed())
}

fn start() -> Result<(Hub, Dialer)> {
    let clock = SystemClock::shared();
    let deps = TunnelDeps {
        clock: clock.clone(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    let pki = TestPki::new(clock.wall())?;
    let settings = Settings::default();

    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let config = HubConfig {
        listen,
        credentials: pki.server("s1")?,
        version: "bench".into(),
        settings: settings.clone(),
    };
    let hub = Hub::start(config, deps.clone(), Arc::new(Echo))?;

    let servers = vec![ServerAddress {
        name: "s1".into(),
        address: hub.local_addr()?.to_string(),
    }];
    let config = DialerConfig {
        servers: Servers {
            all: servers,
            ..Servers::default()
        },
        credentials: pki.agent("here")?,
        version: "bench".into(),
        store: false,
        local: None,
        settings,
    };
    let dialer = Dialer::start(config, deps, Arc::new(Echo))?;
    Ok((hub, dialer))
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
#[tokio::main]
pub(super) async fn run(options: Options) -> Result<()> {
    let count = options.exchanges.get();
    let parallel = options.parallel.get();
    let bytes = options.bytes;

    let (hub, _dialer) = start()?;
    let mut changes = hub.changes();
    while hub.sessions().is_empty() {
        changes.changed().await?;
    }

    let payload = Bytes::from(vec![1; bytes]);
    // Warm up.
    for n in 0..500 {
        exchange(&hub, n, payload.clone()).await?;
    }

    let began = Instant::now();
    let workers = (0..parallel).map(|worker| {
        let hub = hub.clone();
        let payload = payload.clone();
        tokio::spawn(async move {
            let mut times = Vec::new();
            for n in (worker..count).step_by(parallel) {
                times.push(exchange(&hub, n, payload.clone()).await?);
            }
            anyhow::Ok(times)
        })
    });
    let mut times = Vec::with_capacity(count);
    for worker in workers.collect::<Vec<_>>() {
        times.extend(worker.await??);
    }
    let took = began.elapsed();

    times.sort_unstable();
    let quantile = |per_mille: usize| {
        times
            .get((times.len() * per_mille / 1000).min(times.len() - 1))
            .copied()
            .unwrap_or_default()
    };
    println!(
        "{count} exchanges of {bytes} bytes, {parallel} at a time, {:.0}/s",
        count as f64 / took.as_secs_f64()
    );
    println!(
        "p50 {:?}  p90 {:?}  p99 {:?}  p99.9 {:?}",
        quantile(500),
        quantile(900),
        quantile(990),
        quantile(999)
    );
    Ok(())
}
