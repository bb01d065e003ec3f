use super::backends::Health;
use super::config::BackendConfig;
use super::*;
use hanse_api::Timestamp;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_testkit::{eventually, lease_port};
use rustls::ServerConfig;
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// Gateway address returned in the fake server list.
const LISTED_GATEWAY: &str = "127.0.0.1:1";

/// Fake gateway. It serves `/readyz` over TLS, and responds to a plaintext `?` with its name. Only the gateway named
/// `b` responds to server list requests.
struct FakeGateway {
    address: SocketAddr,
    ready: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

fn ca() -> Ca {
    Ca::generate("test", 1, SystemClock::shared().wall()).unwrap()
}

fn acceptor(ca: &Ca, now: Timestamp) -> TlsAcceptor {
    let spec = LeafSpec {
        ips: vec!["127.0.0.1".parse().unwrap()],
        server: true,
        days: 1,
        ..Default::default()
    };
    let leaf = ca.issue(&spec, now).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap())
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

impl FakeGateway {
    async fn start(ca: &Ca, name: &'static str, address: &str) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let ready = Arc::new(AtomicBool::new(true));
        let acceptor = acceptor(ca, SystemClock::shared().wall());
        let seen = ready.clone();
        let task = tokio::spawn(async move {
            // Dropping the set with the task closes all connections.
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.spawn(serve(stream, acceptor.clone(), name, seen.clone()));
            }
        });
        Self { address, ready, task }
    }

    async fn kill(self) -> SocketAddr {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
        self.address
    }
}

async fn serve(mut stream: TcpStream, acceptor: TlsAcceptor, name: &'static str, ready: Arc<AtomicBool>) {
    let mut first = [0];
    if stream.peek(&mut first).await.unwrap() == 1 && first[0] == 0x16 {
        let Ok(mut tls) = acceptor.accept(stream).await else {
            return;
        };
        let mut buffer = [0; 4096];
        while let Ok(n @ 1..) = tls.read(&mut buffer).await {
            let is_check = buffer[..n].starts_with(b"GET /readyz");
            if !is_check && name != "b" {
                return std::future::pending().await;
            }
            let body = if is_check {
                "ok".to_owned()
            } else {
                let server =
                    json!({ "metadata": { "name": "c" }, "spec": { "gateway": format!("https://{LISTED_GATEWAY}") } });
                json!({ "metadata": { "resourceVersion": "7" }, "items": [server] }).to_string()
            };
            let status = if ready.load(Ordering::SeqCst) {
                "200 OK"
            } else {
                "503 Not Ready"
            };
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            if tls.write_all(response.as_bytes()).await.is_err() {
                return;
            }
        }
        return;
    }
    let mut byte = [0];
    while stream.read(&mut byte).await.is_ok_and(|n| n > 0) {
        let response = if byte[0] == b'?' { name.as_bytes() } else { &byte[..] };
        if stream.write_all(response).await.is_err() {
            return;
        }
    }
    // The client has half-closed the connection. This side can still write.
    let _sent = stream.write_all(b"goodbye").await.is_ok();
}

struct TestBalancer {
    address: SocketAddr,
    backends: Backends,
    _supervisor: Supervisor,
}

async fn start_balancer(ca: &Ca, gateways: &[SocketAddr]) -> TestBalancer {
    start_balancer_with_key(ca, gateways, None).await
}

/// Starts a load balancer. With an access key file, it also discovers gateways.
async fn start_balancer_with_key(ca: &Ca, gateways: &[SocketAddr], access_key_file: Option<PathBuf>) -> TestBalancer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = LoadBalancerConfig {
        listen: address,
        ca: "unused".into(),
        access_key_file,
        servers_file: None,
        proxy_protocol: false,
        source_address: None,
        backends: gateways
            .iter()
            .map(|a| BackendConfig {
                name: a.to_string(),
                address: a.to_string(),
            })
            .collect(),
    };
    let supervisor = Supervisor::default();
    let backends = start(listener, &config, ca.cert_pem(), &supervisor, &SystemClock::shared()).unwrap();
    TestBalancer {
        address,
        backends,
        _supervisor: supervisor,
    }
}

impl TestBalancer {
    async fn wait_for_health(&self, index: usize, health: Health) {
        let what = format!("backend {index} to be {health:?}");
        let reached = async || self.backends.all()[index].health() == health;
        eventually(&what, reached).await.unwrap();
    }

    async fn backend_name(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(b"?").await?;
        let mut name = [0; 1];
        stream.read_exact(&mut name).await?;
        Ok(String::from_utf8_lossy(&name).into_owned())
    }
}

#[tokio::test]
async fn fails_over_and_rebalances_when_gateway_returns() {
    let ca = ca();
    let a = FakeGateway::start(&ca, "a", &format!("127.0.0.1:{}", lease_port())).await;
    let b = FakeGateway::start(&ca, "b", "127.0.0.1:0").await;
    let balancer = start_balancer(&ca, &[a.address, b.address]).await;
    balancer.wait_for_health(0, Health::Ready).await;
    balancer.wait_for_health(1, Health::Ready).await;
    let mut both: Vec<String> = vec![
        balancer.backend_name().await.unwrap(),
        balancer.backend_name().await.unwrap(),
    ];
    both.sort();
    assert_eq!(both, ["a", "b"]);
    let address = a.kill().await;
    for _ in 0..8 {
        assert_eq!(
            balancer.backend_name().await.unwrap(),
            "b",
            "every request must reach backend b"
        );
    }
    balancer.wait_for_health(0, Health::Dead).await;
    let _again = FakeGateway::start(&ca, "a", &address.to_string()).await;
    balancer.wait_for_health(0, Health::Ready).await;
    let mut both: Vec<String> = vec![
        balancer.backend_name().await.unwrap(),
        balancer.backend_name().await.unwrap(),
    ];
    both.sort();
    assert_eq!(both, ["a", "b"]);
}

#[tokio::test]
async fn unready_gateway_keeps_connections_but_gets_no_new_ones() {
    let ca = ca();
    let a = FakeGateway::start(&ca, "a", "127.0.0.1:0").await;
    let b = FakeGateway::start(&ca, "b", "127.0.0.1:0").await;
    let balancer = start_balancer(&ca, &[a.address, b.address]).await;
    b.ready.store(false, Ordering::SeqCst);
    balancer.wait_for_health(0, Health::Ready).await;
    balancer.wait_for_health(1, Health::NotReady).await;
    let mut held = TcpStream::connect(balancer.address).await.unwrap();
    held.write_all(b"?").await.unwrap();
    let mut byte = [0];
    held.read_exact(&mut byte).await.unwrap();
    assert_eq!(&byte, b"a");
    a.ready.store(false, Ordering::SeqCst);
    b.ready.store(true, Ordering::SeqCst);
    balancer.wait_for_health(0, Health::NotReady).await;
    balancer.wait_for_health(1, Health::Ready).await;
    assert_eq!(balancer.backend_name().await.unwrap(), "b");
    held.write_all(b"?").await.unwrap();
    held.read_exact(&mut byte).await.unwrap();
    assert_eq!(&byte, b"a");
}

#[tokio::test]
async fn half_close_is_forwarded() {
    let ca = ca();
    let a = FakeGateway::start(&ca, "a", "127.0.0.1:0").await;
    let balancer = start_balancer(&ca, &[a.address]).await;
    let mut stream = TcpStream::connect(balancer.address).await.unwrap();
    stream.write_all(b"xyz").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut all = String::new();
    stream.read_to_string(&mut all).await.unwrap();
    assert_eq!(all, "xyzgoodbye");
}

#[tokio::test]
async fn connections_to_hung_gateway_are_closed() {
    let ca = ca();
    let a = FakeGateway::start(&ca, "a", "127.0.0.1:0").await;
    // Accepts connections but never responds, like the kernel does for a stopped process.
    let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let balancer = start_balancer(&ca, &[hung.local_addr().unwrap()]).await;
    let mut stream = TcpStream::connect(balancer.address).await.unwrap();
    stream.write_all(b"?").await.unwrap();
    let mut byte = [0];
    let got = stream.read(&mut byte).await;
    assert!(matches!(got, Ok(0) | Err(_)), "{got:?}");
    balancer.wait_for_health(0, Health::Dead).await;
    drop(a);
}

#[tokio::test]
async fn unresponsive_gateways_do_not_block_discovery() {
    let ca = ca();
    let mut gateways = Vec::new();
    for name in ["a", "a", "b"] {
        gateways.push(FakeGateway::start(&ca, name, "127.0.0.1:0").await);
    }
    let addresses: Vec<_> = gateways.iter().map(|gateway| gateway.address).collect();
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(key.path(), "key").unwrap();
    let balancer = start_balancer_with_key(&ca, &addresses, Some(key.path().to_owned())).await;
    let listed = async || balancer.backends.all().iter().any(|one| one.address == LISTED_GATEWAY);
    eventually("the listed gateway", listed).await.unwrap();
}

#[tokio::test]
async fn connection_is_closed_when_no_backend_is_available() {
    let ca = ca();
    let closed_address = ([127, 0, 0, 1], lease_port()).into();
    let balancer = start_balancer(&ca, &[closed_address]).await;
    assert!(balancer.backend_name().await.is_err());
}

#[tokio::test]
async fn gateway_with_untrusted_certificate_is_not_used() {
    let ours = ca();
    let theirs = ca();
    let a = FakeGateway::start(&theirs, "a", "127.0.0.1:0").await;
    let b = FakeGateway::start(&ours, "b", "127.0.0.1:0").await;
    let balancer = start_balancer(&ours, &[a.address, b.address]).await;
    balancer.wait_for_health(0, Health::Dead).await;
    balancer.wait_for_health(1, Health::Ready).await;
    for _ in 0..4 {
        assert_eq!(balancer.backend_name().await.unwrap(), "b");
    }
}
