//! Attacks of one customer on the shared resources of a server, at the default limits. Another customer must have no
//! failed request. The tests print that customer's latency and the growth of the server, which only an optimized binary
//! on an idle machine makes meaningful.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hanse_crypto::pki::load_certs;
use hanse_e2e::Installation;
use hanse_e2e::usage::memory_mib;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const REGION: &str = "eu";
/// The other customer's tenant cluster at the gateway.
const SHOP: &str = "/kubernetes/project/shop/virtualcluster/shop";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Pause between two of the other customer's small requests.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The speed of the other customer's link, which is 10 Mbit/s.
const SLOW_BYTES_PER_SECOND: f64 = 1_250_000.0;

/// A client of the server, with an address of its own.
#[derive(Clone)]
struct Client {
    source: SocketAddr,
    server: SocketAddr,
    server_name: String,
    ca_pem: String,
    token: String,
}

impl Client {
    fn new(installation: &Installation, host: u8, token: &str) -> Result<Self> {
        let server = installation.ip(1, 1);
        Ok(Self {
            source: (installation.ip(9, host), 0).into(),
            server: (server, 8443).into(),
            server_name: server.to_string(),
            ca_pem: std::fs::read_to_string(installation.ca_file())?,
            token: token.trim().to_owned(),
        })
    }

    async fn connect(&self) -> Result<TlsStream<TcpStream>> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(load_certs(&self.ca_pem)?);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));

        let socket = TcpSocket::new_v4()?;
        socket.bind(self.source)?;
        let stream = socket.connect(self.server).await?;
        stream.set_nodelay(true)?;
        Ok(connector.connect(self.server_name.clone().try_into()?, stream).await?)
    }

    async fn session(&self) -> Result<SendRequest<Empty<Bytes>>> {
        let (sender, connection) = handshake(TokioIo::new(self.connect().await?)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Returns the response to a `GET`, or an error unless it is a success.
    async fn get_on(&self, session: &mut SendRequest<Empty<Bytes>>, path: &str) -> Result<Response<Incoming>> {
        let request = Request::get(path)
            .header("host", &self.server_name)
            .header("authorization", format!("Bearer {}", self.token))
            .body(Empty::new())?;
        session.ready().await?;
        let response = timeout(hanse_testkit::TIMEOUT, session.send_request(request)).await??;
        ensure!(response.status().is_success(), "{path}: {}", response.status());
        Ok(response)
    }

    async fn get(&self, path: &str) -> Result<Response<Incoming>> {
        self.get_on(&mut self.session().await?, path).await
    }

    /// Reads the ConfigMaps of the other customer over a slow link.
    async fn list_slowly(&self) -> Result<()> {
        let mut body = self.get(&format!("{SHOP}{CONFIG_MAPS}")).await?.into_body();
        let started = Instant::now();
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            let frame = frame.with_context(|| format!("the list ended after {bytes} bytes"))?;
            bytes += frame.data_ref().map_or(0, Bytes::len);
            let due = Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_SECOND);
            sleep(due.saturating_sub(started.elapsed())).await;
        }
        ensure!(bytes >= 20_000_000, "the list has only {bytes} bytes");
        Ok(())
    }
}

/// An installation in which the project `shop` has a tenant cluster.
struct Shop {
    admin: Installation,
    client: Client,
    server: u32,
}

/// What the other customer and the server went through.
struct Measurement {
    p99: Duration,
    slowest: Duration,
    growth_mib: u64,
    outcome: Result<()>,
}

impl Shop {
    fn start() -> Result<Self> {
        let mut admin = Installation::up_with_regions(&[REGION])?;
        admin.create_project("shop")?;
        admin.write("vcluster.yaml", "privateNodes: {enabled: true}")?;
        admin.hanse("create shop -f vcluster.yaml")?;
        admin.hanse("connect shop")?;

        admin.hanse("user create ann")?;
        admin.hanse("member add --user ann --role admin")?;
        let key = admin.hanse("key create ann --user ann")?;
        Ok(Self {
            client: Client::new(&admin, 100, &key)?,
            server: admin.process("server", REGION)?.pid.unsigned_abs(),
            admin,
        })
    }

    /// Sends small requests to the tenant cluster while `work` runs. Fails if one of them does.
    async fn measure(&self, work: impl Future<Output = Result<()>>) -> Result<Measurement> {
        let before = memory_mib(&[self.server]);
        let mut peak = before;
        let mut latencies = Vec::new();
        let mut session = self.client.session().await?;
        let path = format!("{SHOP}/api/v1/namespaces/default");

        let probing = async {
            loop {
                let started = Instant::now();
                let response = self.client.get_on(&mut session, &path).await?;
                response.into_body().collect().await?;
                latencies.push(started.elapsed());
                peak = peak.max(memory_mib(&[self.server]));
                sleep(PROBE_INTERVAL).await;
            }
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            failure = probing => failure,
        };

        latencies.sort_unstable();
        Ok(Measurement {
            p99: *latencies
                .get(latencies.len() * 99 / 100)
                .context("no request succeeded")?,
            slowest: latencies.last().copied().unwrap_or_default(),
            growth_mib: peak - before,
            outcome,
        })
    }

    /// Prints the measurements, and fails if a request of the other customer has.
    fn finish(self, attack: &str, usual: Measurement, attacked: Measurement) -> Result<()> {
        println!(
            "{attack}: p99 {:.1?} before and {:.1?} during, slowest {:.1?} and {:.1?}; the server grew by {} MiB",
            usual.p99, attacked.p99, usual.slowest, attacked.slowest, attacked.growth_mib
        );
        usual.outcome.context("before the attack")?;
        attacked.outcome.context("during the attack")?;
        self.admin.finish()
    }
}

/// Stores ConfigMaps of 1 MB each in the current context.
fn store_megabytes(installation: &Installation, count: usize) -> Result<()> {
    let data = "x".repeat(1_000_000);
    for number in 0..count {
        let metadata = json!({ "name": format!("large-{number}") });
        let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "a": data } });
        installation.write("map.json", map)?;
        installation.run("kubectl create -f map.json")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withheld_logins_stop_neither_logins_nor_new_machines() -> Result<()> {
    let shop = Shop::start()?;
    let script = shop.admin.hanse("node token shop -p shop")?;
    let token = script.lines().find_map(|line| line.strip_prefix("token="));
    let machine = Client::new(&shop.admin, 6, token.context("find the join token")?.trim_matches('\''))?;
    let binary = format!(
        "/node/hanse/{}",
        hanse_api::tenants::version_catalog::local_architecture()
    );
    // The first download computes the checksum.
    machine.get(&binary).await?;

    let visit = async || {
        for _ in 0..20 {
            sleep(Duration::from_millis(500)).await;
            machine.get("/auth/info").await?;
            machine.get(&binary).await?;
        }
        anyhow::Ok(())
    };
    let usual = shop.measure(visit()).await?;

    let attack = async {
        let head = "POST /auth/session HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n\
                    expect: 100-continue\r\ncontent-length: 100\r\n\r\n";
        let mut held = Vec::new();
        for host in 1..=5 {
            let attacker = Client::new(&shop.admin, host, "")?;
            for _ in 0..50 {
                let mut stream = attacker.connect().await?;
                stream.write_all(head.as_bytes()).await?;
                stream.read_u8().await?;
                held.push(stream);
            }
        }
        visit().await
    };
    let attacked = shop.measure(attack).await?;
    shop.finish("withheld logins", usual, attacked)
}

/// Creates a tenant cluster of another project with 7 MB of ConfigMaps, and returns two clients of its host name.
fn hostile_clients(admin: &mut Installation) -> Result<Vec<Client>> {
    admin.create_project("hostile")?;
    admin.write("vcluster.yaml", "controlPlane: {hostName: {enabled: true}}")?;
    admin.hanse("create hostile -f vcluster.yaml")?;
    admin.hanse("connect hostile")?;
    store_megabytes(admin, 7)?;

    admin.run("kubectl create serviceaccount robot")?;
    admin.run("kubectl create rolebinding robot --clusterrole view --serviceaccount default:robot")?;
    let token = admin.run("kubectl create token robot")?;

    admin.wait_for("hanse connect hostile -p hostile --direct > direct.kubeconfig")?;
    let view = "kubectl --kubeconfig direct.kubeconfig config view --raw -o";
    let field = |name: &str| admin.run(&format!("{view} 'jsonpath={{.clusters[0].cluster.{name}}}'"));
    let ca_pem = String::from_utf8(STANDARD.decode(field("certificate-authority-data")?.trim())?)?;
    let url: http::Uri = field("server")?.trim().parse()?;
    let server_name = url.host().context("find the host name")?;

    let client = |host| {
        anyhow::Ok(Client {
            server_name: server_name.to_owned(),
            ca_pem: ca_pem.clone(),
            ..Client::new(admin, host, &token)?
        })
    };
    (1..=2).map(client).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watches_abort_no_response_of_another_customer() -> Result<()> {
    let mut shop = Shop::start()?;
    store_megabytes(&shop.admin, 20)?;
    let attackers = hostile_clients(&mut shop.admin)?;
    let is_served = async || attackers[0].get(&format!("{CONFIG_MAPS}?limit=1")).await;
    hanse_testkit::eventually("the host name", is_served).await?;

    let usual = shop.measure(shop.client.list_slowly()).await?;

    let attack = async {
        let mut held = Vec::new();
        for attacker in attackers.iter().cycle().take(110) {
            let mut stream = attacker.connect().await?;
            let head = format!(
                "GET {CONFIG_MAPS}?watch=true HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {}\r\n\r\n",
                attacker.token
            );
            stream.write_all(head.as_bytes()).await?;
            held.push(stream);
        }
        anyhow::Ok(held)
    };
    let lists = async {
        for _ in 0..3 {
            shop.client.list_slowly().await?;
        }
        anyhow::Ok(())
    };
    let both = async { tokio::try_join!(attack, lists).map(drop) };
    let attacked = shop.measure(both).await?;
    shop.finish("unread watches", usual, attacked)
}
