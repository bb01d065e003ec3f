//! Tests of the client against a real TLS server and a real `CONNECT` proxy on loopback.

use super::*;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// Host name that never resolves, so it is reachable only through the test proxy.
const REMOTE_HOST: &str = "hanse.invalid";
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(60),
    max_body_bytes: 16,
};

/// Reads the head of an HTTP/1.1 request. Returns `None` when the connection ends.
async fn read_head(stream: &mut (impl AsyncBufRead + Unpin)) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
    }
    Some(head)
}

/// HTTPS server whose response depends on the request path.
struct Server {
    address: SocketAddr,
    trust: Trust,
    connections: AtomicUsize,
    requests: AtomicUsize,
}

impl Server {
    async fn start() -> Arc<Self> {
        let now = SystemClock::shared().wall();
        let ca = Ca::generate("test", 1, now).unwrap();
        let spec = LeafSpec {
            common_name: "server".into(),
            dns: vec![REMOTE_HOST.into(), "localhost".into()],
            ips: vec![[127, 0, 0, 1].into()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, now).unwrap();
        let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap());
        let acceptor = TlsAcceptor::from(Arc::new(tls.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            trust: Trust::Pinned(ca.cert_pem().to_owned()),
            connections: AtomicUsize::new(0),
            requests: AtomicUsize::new(0),
        });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(acceptor.clone(), stream));
            }
        });
        server
    }

    async fn serve(self: Arc<Self>, acceptor: TlsAcceptor, stream: TcpStream) -> Option<()> {
        self.connections.fetch_add(1, Ordering::SeqCst);
        let mut stream = BufReader::new(acceptor.accept(stream).await.ok()?);
        loop {
            let head = read_head(&mut stream).await?;
            self.requests.fetch_add(1, Ordering::SeqCst);
            let path = head.split(' ').nth(1)?;
            let response = match path {
                "/" => "200 OK\r\ncontent-length: 2\r\n\r\nok",
                "/redirect" => "307 Temporary Redirect\r\nlocation: /\r\ncontent-length: 0\r\n\r\n",
                "/unavailable" => "503 Service Unavailable\r\ncontent-length: 0\r\n\r\n",
                "/large" => "200 OK\r\ncontent-length: 17\r\n\r\n0123456789abcdefg",
                "/truncated" => "200 OK\r\ncontent-length: 9\r\n\r\nok",
                "/hang" => continue,
                _ => return None,
            };
            stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.ok()?;
            stream.flush().await.ok()?;
            if path == "/truncated" {
                return stream.shutdown().await.ok();
            }
        }
    }

    fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }
}

/// Starts a proxy that connects every tunnel to `target`. Returns its address and the heads of the requests to it.
async fn start_proxy(target: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let head = read_head(&mut stream).await.unwrap();
            log.lock().push(head);
            let mut upstream = TcpStream::connect(target).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut upstream).await });
        }
    });
    (address, requests)
}

/// Returns a loopback address on which nothing listens.
fn closed_address() -> SocketAddr {
    ([127, 0, 0, 1], hanse_testkit::lease_port()).into()
}

fn settings(variables: &[(&str, &str)]) -> Proxy {
    Proxy::from_variables(|name| {
        let found = variables.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

fn client(trust: &Trust, variables: &[(&str, &str)]) -> Client {
    Client::with_proxy(
        trust,
        Duration::from_secs(30),
        &settings(variables),
        SystemClock::shared(),
    )
    .unwrap()
}

async fn post(client: &Client, url: &str) -> Result<Response<Vec<u8>>, TransportError> {
    client.fetch(Request::post(url).body("").unwrap(), LIMITS).await
}

#[tokio::test]
async fn connections_are_reused_until_the_server_is_unavailable() {
    let server = Server::start().await;
    let client = client(&server.trust, &[]);
    for (path, status, connections) in [("/", 200, 1), ("/", 200, 1), ("/unavailable", 503, 1), ("/", 200, 2)] {
        assert_eq!(post(&client, &server.url(path)).await.unwrap().status(), status);
        assert_eq!(server.connections.load(Ordering::SeqCst), connections, "{path}");
    }
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let server = Server::start().await;
    let response = post(&client(&server.trust, &[]), &server.url("/redirect"))
        .await
        .unwrap();
    assert_eq!(response.status(), 307);
    assert_eq!(response.headers()["location"], "/");
    assert_eq!(server.requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn request_without_a_complete_response_may_have_been_applied_and_is_not_repeated() {
    let server = Server::start().await;
    let client = client(&server.trust, &[]);
    for path in ["/close?secret", "/truncated", "/large"] {
        // Put a connection into the pool, because HTTP clients commonly repeat requests that fail on a reused one.
        assert_eq!(post(&client, &server.url("/")).await.unwrap().body(), b"ok");
        let before = server.requests.load(Ordering::SeqCst);
        let error = post(&client, &server.url(path)).await.unwrap_err();
        assert_eq!(error.stage, FailureStage::Exchange, "{path}: {error}");
        assert!(!error.reason.contains("secret"), "{error}");
        assert_eq!(server.requests.load(Ordering::SeqCst), before + 1, "{path}");
    }
    let timeout = Duration::from_millis(50);
    let request = Request::post(server.url("/hang")).body("").unwrap();
    let error = client.fetch(request, Limits { timeout, ..LIMITS }).await.unwrap_err();
    assert_eq!(error.stage, FailureStage::Exchange, "{error}");
}

#[tokio::test]
async fn failures_before_the_request_report_their_stage() {
    let server = Server::start().await;
    let other = Server::start().await;
    let closing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closing_address = closing.local_addr().unwrap();
    tokio::spawn(async move { while closing.accept().await.is_ok() {} });
    let client = client(&server.trust, &[]);
    for (url, stage) in [
        (format!("http://{}/", server.address), FailureStage::Resolve),
        (server.url("/objects/.."), FailureStage::Resolve),
        (server.url("/objects/%2e%2E"), FailureStage::Resolve),
        (format!("https://{REMOTE_HOST}/"), FailureStage::Resolve),
        (format!("https://{}/", closed_address()), FailureStage::Refused),
        (format!("https://{closing_address}/"), FailureStage::Handshake),
        (other.url("/"), FailureStage::Untrusted),
    ] {
        let error = post(&client, &url).await.unwrap_err();
        assert_eq!(error.stage, stage, "{url}: {error}");
    }
    assert_eq!(server.connections.load(Ordering::SeqCst), 0);
    assert_eq!(other.requests.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn handshake_that_hangs_times_out_before_the_request() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let timeout = Duration::from_millis(50);
    let client = Client::with_proxy(&Trust::Insecure, timeout, &settings(&[]), SystemClock::shared()).unwrap();
    let url = format!("https://{}/", silent.local_addr().unwrap());
    assert_eq!(post(&client, &url).await.unwrap_err().stage, FailureStage::Connect);
}

#[tokio::test]
async fn insecure_client_accepts_any_certificate() {
    let server = Server::start().await;
    post(&client(&Trust::Insecure, &[]), &server.url("/")).await.unwrap();
}

#[tokio::test]
async fn remote_hosts_go_through_the_proxy_and_are_still_verified() {
    let server = Server::start().await;
    let (proxy, requests) = start_proxy(server.address).await;
    let client = client(&server.trust, &[("https_proxy", &format!("http://ann:secret@{proxy}"))]);
    let response = post(&client, &format!("https://{REMOTE_HOST}/")).await.unwrap();
    assert_eq!(response.body(), b"ok");
    let head = requests.lock()[0].clone();
    assert!(head.starts_with(&format!("CONNECT {REMOTE_HOST}:443 ")), "{head}");
    assert!(head.contains("Basic YW5uOnNlY3JldA=="), "{head}");
    let error = post(&client, "https://other.invalid/").await.unwrap_err();
    assert_eq!(error.stage, FailureStage::Untrusted, "{error}");
}

#[tokio::test]
async fn loopback_and_no_proxy_hosts_bypass_the_proxy() {
    let server = Server::start().await;
    let (proxy, requests) = start_proxy(server.address).await;
    let proxy = proxy.to_string();
    let port = server.address.port();
    let client = client(&server.trust, &[("HTTPS_PROXY", &proxy), ("NO_PROXY", "a, .invalid")]);
    for host in ["127.0.0.1", "localhost"] {
        post(&client, &format!("https://{host}:{port}/")).await.unwrap();
    }
    // The server does not listen on these, so a direct connection fails.
    for host in ["127.8.9.10", "[::1]", REMOTE_HOST] {
        post(&client, &format!("https://{host}:{port}/")).await.unwrap_err();
    }
    assert_eq!(*requests.lock(), Vec::<String>::new());
    let bypass_all = settings(&[("HTTPS_PROXY", &proxy), ("NO_PROXY", "*")]);
    assert!(reqwest_proxy(&bypass_all).unwrap().is_none());
}

#[tokio::test]
async fn proxy_errors_name_the_proxy_but_not_its_password() {
    let proxy = format!("http://ann:secret@{}", closed_address());
    let client = client(&Trust::Insecure, &[("HTTPS_PROXY", &proxy)]);
    let error = post(&client, &format!("https://{REMOTE_HOST}/")).await.unwrap_err();
    assert_eq!(error.stage, FailureStage::Connect);
    assert!(
        error.reason.starts_with("proxy error") && !error.reason.contains("secret"),
        "{error}"
    );
    let invalid = reqwest_proxy(&settings(&[("HTTPS_PROXY", "http://ann:secret@[")]));
    assert!(matches!(invalid, Err(ConfigError::InvalidProxy)));
}

#[tokio::test]
async fn guarded_client_checks_the_resolved_address_and_the_port() {
    let allowed = Server::start().await;
    let other = Server::start().await;
    // The second rule lets the name pass the checks that come before its lookup.
    let rules = [
        allowed.address.to_string(),
        format!("localhost:{}", other.address.port()),
    ];
    let allow = rules.iter().map(|rule| rule.parse().unwrap()).collect();
    let guard = Guard::new(
        OutboundConfig {
            allow,
            deny: Vec::new(),
        },
        SystemClock::shared(),
    );
    let client = Client::guarded(&guard, &allowed.trust, LIMITS.timeout, SystemClock::shared()).unwrap();
    for host in ["127.0.0.1", "localhost"] {
        let get = |server: &Server| {
            let url = format!("https://{host}:{}/", server.address.port());
            client.send(Request::get(url).body("").unwrap())
        };
        get(&allowed).await.unwrap();
        let error = get(&other).await.unwrap_err();
        assert_eq!(error.stage, FailureStage::Resolve, "{error}");
        assert!(error.reason.contains("outbound.allow"), "{error}");
    }
    assert_eq!(other.connections.load(Ordering::SeqCst), 0);
}
