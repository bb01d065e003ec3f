//! Tests the store socket between a tonic client and a tonic server.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use hanse_agent::store::socket::StoreSocket;
use hanse_base::supervisor::Supervisor;
use hanse_tunnel::{Body, StoreHead, TunnelError, Uplink};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::net::UnixStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, prost::Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

fn text(text: &str) -> Text {
    Text { text: text.into() }
}

/// Fake store that echoes each text with `!` appended.
struct EchoStore;

impl tonic::server::UnaryService<Text> for EchoStore {
    type Response = Text;
    type Future = futures::future::BoxFuture<'static, Result<tonic::Response<Text>, Status>>;

    fn call(&mut self, request: tonic::Request<Text>) -> Self::Future {
        Box::pin(async move {
            match request.into_inner().text.as_str() {
                "stale" => Err(Status::permission_denied("hanse: host epoch 3 is fenced off by 4")),
                "compacted" => Err(Status::out_of_range(
                    "etcdserver: mvcc: required revision has been compacted",
                )),
                input => Ok(tonic::Response::new(text(&format!("{input}!")))),
            }
        })
    }
}

impl tonic::server::StreamingService<Text> for EchoStore {
    type Response = Text;
    type ResponseStream = BoxStream<'static, Result<Text, Status>>;
    type Future = futures::future::BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<tonic::Streaming<Text>>) -> Self::Future {
        Box::pin(async move {
            let input = request.into_inner();
            let responses = input.map(|input| input.map(|input| text(&format!("{}!", input.text))));
            Ok(tonic::Response::new(responses.boxed()))
        })
    }
}

#[derive(Default)]
struct Loopback {
    seen: Mutex<Vec<(StoreHead, HeaderMap)>>,
}

#[async_trait]
impl Uplink for Loopback {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<Response<Body>, TunnelError> {
        self.seen.lock().unwrap().push((head.clone(), head.headers.clone()));
        let peer = || "eu-1".to_owned();
        match head.path.as_str() {
            "/down" => return Err(TunnelError::NotConnected { peer: peer() }),
            "/lost" => {
                return Err(TunnelError::Lost {
                    peer: peer(),
                    reason: "gone".into(),
                });
            }
            _ => {}
        }
        let body = body.map_err(|error| Status::unavailable(error.to_string()));
        let mut request = Request::new(tonic::body::Body::new(body));
        *request.headers_mut() = head.headers;
        let codec: ProstCodec<Text, Text> = ProstCodec::default();
        let mut grpc = tonic::server::Grpc::new(codec);
        let response = match head.path.as_str() {
            "/unary" => grpc.unary(EchoStore, request).await,
            _ => grpc.streaming(EchoStore, request).await,
        };
        let (parts, body) = response.into_parts();
        let body = body.map_err(|error| TunnelError::Body(error.into()));
        let body = match head.path.as_str() {
            // The connection dies after the first frame.
            "/breaks" => {
                let frames = http_body_util::BodyStream::new(body).take(1);
                let broken = futures::stream::once(async move {
                    Err(TunnelError::Lost {
                        peer: peer(),
                        reason: "gone".into(),
                    })
                });
                http_body_util::StreamBody::new(frames.chain(broken)).boxed_unsync()
            }
            _ => body.boxed_unsync(),
        };
        Ok(Response::from_parts(parts, body))
    }

    fn report(&self, _report: Bytes) {}
}

struct Fixture {
    dir: tempfile::TempDir,
    uplink: Arc<Loopback>,
    socket: StoreSocket,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let uplink = Arc::new(Loopback::default());
        let path = dir.path().join("s/a.sock");
        let socket = StoreSocket::open(path, "t1", 3, uplink.clone(), &Supervisor::default()).unwrap();
        Self { dir, uplink, socket }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("s/a.sock")
    }

    async fn client(&self) -> Grpc<Channel> {
        let mut client = Grpc::new(connect(self.path()).await);
        client.ready().await.unwrap();
        client
    }
}

async fn connect(path: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://store")
        .connect_with_connector(connector)
        .await
        .unwrap()
}

async fn unary_call(client: &mut Grpc<Channel>, path: &'static str, input: &str) -> Result<String, Status> {
    let mut request = tonic::Request::new(text(input));
    for (name, value) in [("hasleader", "true"), ("source", "cache"), ("x-other", "1")] {
        request.metadata_mut().insert(name, MetadataValue::from_static(value));
    }
    request.set_timeout(std::time::Duration::from_secs(10));
    let codec: ProstCodec<Text, Text> = ProstCodec::default();
    client.ready().await.unwrap();
    let response = client.unary(request, PathAndQuery::from_static(path), codec).await?;
    Ok(response.into_inner().text)
}

#[tokio::test]
async fn call_carries_tenant_epoch_and_metadata() {
    let setup = Fixture::new();
    let mut client = setup.client().await;
    assert_eq!(unary_call(&mut client, "/unary", "hi").await.unwrap(), "hi!");
    setup.socket.set_epoch(9);
    assert_eq!(unary_call(&mut client, "/unary", "ho").await.unwrap(), "ho!");
    let seen = setup.uplink.seen.lock().unwrap();
    let epochs: Vec<(&str, u64)> = seen
        .iter()
        .map(|(head, _)| (head.tenant.as_str(), head.epoch))
        .collect();
    assert_eq!(epochs, [("t1", 3), ("t1", 9)]);
    let headers = &seen[0].1;
    for (name, value) in [
        ("hasleader", "true"),
        ("source", "cache"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ] {
        assert_eq!(headers[name], value, "{name}");
    }
    assert!(headers.contains_key("grpc-timeout") && !headers.contains_key("x-other"));
}

#[tokio::test]
async fn store_statuses_are_forwarded_verbatim() {
    let setup = Fixture::new();
    let mut client = setup.client().await;
    let status = unary_call(&mut client, "/unary", "compacted").await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::OutOfRange);
    assert_eq!(
        status.message(),
        "etcdserver: mvcc: required revision has been compacted"
    );
    assert!(!setup.socket.fenced());
}

#[tokio::test]
async fn fenced_flag_is_set_by_a_stale_epoch_and_cleared_by_success_or_a_new_epoch() {
    let setup = Fixture::new();
    let mut client = setup.client().await;
    let status = unary_call(&mut client, "/unary", "stale").await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::PermissionDenied);
    assert!(setup.socket.fenced());
    unary_call(&mut client, "/unary", "taken again").await.unwrap();
    assert!(!setup.socket.fenced());
    unary_call(&mut client, "/unary", "stale").await.unwrap_err();
    assert!(setup.socket.fenced());
    setup.socket.set_epoch(5);
    assert!(!setup.socket.fenced());
}

#[tokio::test]
async fn streams_are_full_duplex() {
    let setup = Fixture::new();
    let mut client = setup.client().await;
    let (send, requests) = tokio::sync::mpsc::channel(1);
    let codec: ProstCodec<Text, Text> = ProstCodec::default();
    let request = tonic::Request::new(ReceiverStream::new(requests));
    let responses = client
        .streaming(request, PathAndQuery::from_static("/stream"), codec)
        .await
        .unwrap();
    let mut responses = responses.into_inner();
    for n in 0..100 {
        send.send(text(&n.to_string())).await.unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap().text, format!("{n}!"));
    }
    drop(send);
    assert_eq!(responses.message().await.unwrap(), None);
}

#[tokio::test]
async fn transport_failures_map_to_etcd_statuses() {
    let setup = Fixture::new();
    let mut client = setup.client().await;
    // Definitely not delivered, so the etcd client retries even a Txn.
    let down = unary_call(&mut client, "/down", "x").await.unwrap_err();
    assert_eq!(
        (down.code(), down.message()),
        (tonic::Code::Unavailable, "there is no connection available")
    );
    // Possibly delivered, so the client must not retry.
    let lost = unary_call(&mut client, "/lost", "x").await.unwrap_err();
    assert_eq!(lost.code(), tonic::Code::Unavailable);
    assert_eq!(
        lost.message(),
        "etcdserver: request timed out, possibly due to connection lost"
    );
    // When a watch's connection dies, the stream ends with a status instead of a reset.
    let codec: ProstCodec<Text, Text> = ProstCodec::default();
    let requests = futures::stream::iter([text("a")]).chain(futures::stream::pending());
    let request = tonic::Request::new(requests);
    client.ready().await.unwrap();
    let responses = client
        .streaming(request, PathAndQuery::from_static("/breaks"), codec)
        .await
        .unwrap();
    let mut responses = responses.into_inner();
    assert_eq!(responses.message().await.unwrap().unwrap().text, "a!");
    assert_eq!(responses.message().await.unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn socket_accepts_as_many_connections_as_kube_apiserver_opens() {
    let setup = Fixture::new();
    let clients = futures::future::join_all((0..150).map(|_| setup.client())).await;
    let input = clients.into_iter().map(|mut client| async move {
        let first = unary_call(&mut client, "/unary", "a").await.unwrap();
        (client, first)
    });
    let results = futures::future::join_all(input).await;
    assert!(results.iter().all(|(_, response)| response == "a!"));
    assert_eq!(setup.socket.connections(), 150);
}

#[tokio::test]
async fn socket_is_private_and_removed_on_drop() {
    let setup = Fixture::new();
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode(&setup.path()), mode(setup.path().parent().unwrap())),
        (0o600, 0o700)
    );
    let Fixture { dir, socket, uplink } = setup;
    let path = dir.path().join("s/a.sock");
    drop(socket);
    assert!(!path.exists());
    // A socket that a killed agent left behind is replaced.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let reopened = StoreSocket::open(path.clone(), "t1", 3, uplink.clone(), &Supervisor::default()).unwrap();
    let mut client = Grpc::new(connect(path).await);
    assert_eq!(unary_call(&mut client, "/unary", "hi").await.unwrap(), "hi!");
    drop(reopened);
    let long = dir.path().join("x".repeat(100));
    let error = StoreSocket::open(long, "t1", 3, uplink, &Supervisor::default()).unwrap_err();
    let text = hanse_base::supervisor::error_chain(&error);
    assert!(text.contains("107 bytes") && text.contains("data_dir"), "{text}");
}
