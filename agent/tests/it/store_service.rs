//! Tests who can reach which key space through the store Service.

use async_trait::async_trait;
use bytes::Bytes;
use hanse_agent::proxy::api_proxy::client_tls;
use hanse_agent::proxy::egress::{Policy, Selector};
use hanse_agent::store::service::{StoreGrant, StoreService};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::KeyPair;
use hanse_base::BoxError;
use hanse_base::clock::SystemClock;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, load_certs, load_key};
use hanse_telemetry::metrics::{Registry, encode};
use hanse_tunnel::{Body, StoreHead, TunnelError, Uplink, full_body};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Answers each call with its tenant and epoch, and a stream with its own messages.
struct EchoCaller;

#[async_trait]
impl Uplink for EchoCaller {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<Response<Body>, TunnelError> {
        if head.path == "/stream" {
            return Ok(Response::new(body));
        }
        Ok(Response::new(full_body(format!("{}@{}", head.tenant, head.epoch))))
    }

    fn report(&self, _report: Bytes) {}
}

fn now() -> Timestamp {
    SystemClock::shared().wall()
}

fn new_ca() -> KeyPair {
    Ca::generate("store", 1, now()).unwrap().key_pair()
}

async fn start(ca: &KeyPair) -> StoreService {
    start_with_metrics(ca, &Registry::new()).await
}

async fn start_with_metrics(ca: &KeyPair, registry: &Registry) -> StoreService {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let ca = Ca::load(&ca.cert, &ca.key).unwrap();
    let uplink = Arc::new(EchoCaller);
    let clock = SystemClock::shared();
    let metrics = hanse_agent::metrics::StoreServiceMetrics::new(registry);
    StoreService::start(listener, address, ca, uplink, clock, &Supervisor::default(), metrics).unwrap()
}

/// Connects to the Service of `grant`, with any client certificate.
async fn dial(grant: &StoreGrant, client: Option<&KeyPair>) -> Result<TlsStream<TcpStream>, BoxError> {
    let identity = client.map(|pair| (load_certs(&pair.cert).unwrap(), load_key(&pair.key).unwrap()));
    let mut tls = client_tls("store", load_certs(grant.ca_certificate())?, identity)?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(grant.address()).await?;
    let name = grant.address().ip().into();
    Ok(TlsConnector::from(Arc::new(tls)).connect(name, stream).await?)
}

async fn connect(grant: &StoreGrant, client: Option<&KeyPair>) -> Result<SendRequest<Body>, BoxError> {
    let stream = dial(grant, client).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

async fn call(sender: &mut SendRequest<Body>) -> Result<Bytes, BoxError> {
    let request = Request::post("https://store/etcdserverpb.KV/Range").body(full_body(""))?;
    Ok(sender.send_request(request).await?.collect().await?.to_bytes())
}

async fn caller(grant: &StoreGrant, client: Option<&KeyPair>) -> Result<Bytes, BoxError> {
    call(&mut connect(grant, client).await?).await
}

#[tokio::test]
async fn certificate_pins_key_space_and_epoch() {
    let service = start(&new_ca()).await;
    let one = service.grant("t1", 3);
    let two = service.grant("t2", 1);
    assert_eq!(caller(&one, one.issue(now()).ok().as_ref()).await.unwrap(), "t1@3");
    assert_eq!(caller(&two, two.issue(now()).ok().as_ref()).await.unwrap(), "t2@1");

    let old_epoch = service.grant("t1", 2).issue(now()).unwrap();
    let other_ca = start(&new_ca()).await.grant("t1", 3).issue(now()).unwrap();
    for rejected in [None, Some(&old_epoch), Some(&other_ca)] {
        caller(&one, rejected).await.unwrap_err();
    }
}

#[tokio::test]
async fn dropping_the_last_grant_closes_its_connections() {
    let service = start(&new_ca()).await;
    let grant = service.grant("t1", 1);
    let second = service.grant("t1", 1);
    let mut connection = connect(&grant, grant.issue(now()).ok().as_ref()).await.unwrap();
    drop(grant);
    call(&mut connection).await.unwrap();
    drop(second);
    call(&mut connection).await.unwrap_err();
}

#[tokio::test]
async fn connection_waits_for_a_grant_that_another_replica_got_first() {
    let service = start(&new_ca()).await;
    let other = service.grant("t2", 1);
    let client = service.grant("t1", 1).issue(now()).unwrap();
    let mut early = connect(&other, Some(&client)).await.unwrap();
    // A later connection is served meanwhile.
    caller(&other, other.issue(now()).ok().as_ref()).await.unwrap();
    let _grant = service.grant("t1", 1);
    assert_eq!(call(&mut early).await.unwrap(), "t1@1");
}

#[tokio::test]
async fn drain_turns_new_calls_away_before_it_ends_running_ones() {
    let service = start(&new_ca()).await;
    let grant = service.grant("t1", 1);
    let mut connection = connect(&grant, grant.issue(now()).ok().as_ref()).await.unwrap();
    let (mut messages, body) = futures::channel::mpsc::channel(1);
    let request = Request::post("https://store/stream").body(StreamBody::new(body).boxed_unsync());
    let mut running = connection.send_request(request.unwrap()).await.unwrap();
    tokio::join!(service.drain(), async {
        while call(&mut connection).await.is_ok() {}
        messages.try_send(Ok(Frame::data(Bytes::from("late")))).unwrap();
        assert_eq!(running.frame().await.unwrap().unwrap().into_data().unwrap(), "late");
    });
    running.collect().await.unwrap_err();
    TcpStream::connect(grant.address()).await.unwrap_err();
}

#[tokio::test]
async fn certificate_outlives_the_agent() {
    let ca = new_ca();
    let client = start(&ca).await.grant("t1", 1).issue(now()).unwrap();
    let restarted = start(&ca).await;
    assert_eq!(caller(&restarted.grant("t1", 1), Some(&client)).await.unwrap(), "t1@1");
}

#[tokio::test]
async fn open_and_rejected_connections_are_counted() {
    let registry = Registry::new();
    let service = start_with_metrics(&new_ca(), &registry).await;
    let grant = service.grant("t1", 1);
    caller(&grant, None).await.unwrap_err();
    let mut connection = connect(&grant, grant.issue(now()).ok().as_ref()).await.unwrap();
    call(&mut connection).await.unwrap();
    let text = encode(&registry.gather());
    for series in ["service_connections 1\n", "{reason=\"unauthenticated\"} 1\n"] {
        assert!(text.contains(series), "{text}");
    }
}

#[tokio::test]
async fn egress_certificate_reaches_only_allowed_servers_while_it_is_granted() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let allowed = server.local_addr().unwrap().to_string();
    let service = start(&new_ca()).await;
    let grant = service.grant("t1", 1);
    let client = grant.issue_egress(Selector::ControlPlane, now()).unwrap();
    caller(&grant, Some(&client)).await.unwrap_err();
    grant.egress(&Arc::new(Policy {
        allow: vec![allowed.parse().unwrap(), "0.0.0.0/0:443".parse().unwrap()],
        tenant_ports: 0..=0,
        cluster_networks: Vec::new(),
    }));
    caller(&grant, Some(&client)).await.unwrap_err();
    let request = async |target: &str, status: &str| {
        let mut stream = BufReader::new(dial(&grant, Some(&client)).await.unwrap());
        let mut line = String::new();
        let head = format!("CONNECT {target} HTTP/1.1\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_line(&mut line).await.unwrap();
        assert!(line.contains(status), "{target}: {line}");
        stream
    };
    for denied in [
        "10.43.0.1:443",
        "100.64.0.1:443",
        "169.254.169.254:443",
        "127.0.0.1:443",
    ] {
        request(denied, "403 egress denied").await;
    }
    let mut stream = request(&allowed, "200 OK").await;
    stream.write_u8(7).await.unwrap();
    let (mut accepted, _) = server.accept().await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), 7);
    drop(grant);
    accepted.read_u8().await.unwrap_err();
}
