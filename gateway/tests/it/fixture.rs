//! Test fixture: a real gateway with TLS on loopback, an in-memory store, an in-process agent, and HTTP clients.

use crate::controllers;
use anyhow::ensure;
use bytes::Bytes;
use hanse_api::access::{GROUP_ADMINS, User};
use hanse_api::fleet::Server;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::kinds::{ACCESS_KEYS, CLUSTERS, KindName, PROJECTS, TENANT_STORES, USERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_base::clock::SharedClock;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key, sha256_hex};
use hanse_crypto::seal::Sealer;
use hanse_gateway::{
    AuditPolicy, AuditSinks, BackupScope, BackupStream, Backups, ClusterStatus, Gateway, GatewayDeps, Limits,
    MembershipError, access_key, tls_config,
};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, StoreError};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::{TIMEOUT, eventually};
use hanse_tunnel::assertion::{Expected, Signer, VerifiedAssertion, Verifier};
use hanse_tunnel::testing::{LoopbackHub, TestPki};
use hanse_tunnel::{AgentEvents, RequestHead, UpgradeOutcome};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls_pki_types::ServerName;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Name of the connected cluster whose agent is [`TestAgent`].
pub const CLUSTER: &str = "eu";
/// ID of the tenant's key space.
pub const TENANT: &str = "uid-demo";
/// Path of the tenant cluster that every fixture has.
pub const DEMO: &str = "/kubernetes/project/default/virtualcluster/demo";
/// Domain of the host names.
pub const DOMAIN: &str = "tenants.test";
pub const API: &str = "/kubernetes/management/apis/management.loft.sh/v1";

/// Cluster status without live servers. It reports that agents are awaited while the flag is set.
#[derive(Default)]
pub struct NoServers {
    pub awaits_agents: AtomicBool,
}

#[async_trait::async_trait]
impl ClusterStatus for NoServers {
    async fn servers(&self) -> Vec<Server> {
        Vec::new()
    }

    fn is_awaiting_agents(&self) -> bool {
        self.awaits_agents.load(Ordering::SeqCst)
    }

    async fn remove(&self, _objects: &Objects, _name: &str, _id: u64) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }

    async fn update_peer_address(&self, _id: u64, _address: &str) -> Result<(), MembershipError> {
        Err(MembershipError::Store(StoreError::NoLeader))
    }
}

/// Backup source that always fails.
pub struct NoBackups;

#[async_trait::async_trait]
impl Backups for NoBackups {
    async fn create_backup(&self, _scope: BackupScope) -> Result<BackupStream, StoreError> {
        Err(StoreError::NoLeader)
    }

    async fn import(&self, _key: &ObjectKey, _uid: &str, _file: BackupStream) -> ApiResult<String> {
        Err(hanse_state::objects::ObjectError::Store(StoreError::NoLeader).into())
    }
}

pub type Script = Box<dyn Fn(&RequestHead, &Bytes) -> Response<hanse_tunnel::Body> + Send + Sync>;
pub type UpgradeScript = Box<dyn Fn(&RequestHead) -> UpgradeOutcome + Send + Sync>;

/// A request that the agent received.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub head: RequestHead,
    pub body: Bytes,
    pub verified: VerifiedAssertion,
}

/// Agent that verifies every assertion, records each request, and responds according to a script.
pub struct TestAgent {
    verifier: Verifier,
    clock: SharedClock,
    pub seen: Mutex<Vec<ReceivedRequest>>,
    pub script: Mutex<Script>,
    pub upgrades: Mutex<UpgradeScript>,
    /// While set, the agent never responds.
    pub stalls: AtomicBool,
}

impl TestAgent {
    fn check(&self, head: &RequestHead) -> VerifiedAssertion {
        let expected = Expected {
            cluster: CLUSTER,
            target: &head.target,
            request_id: &head.request_id,
        };
        self.verifier
            .verify(&head.assertion, expected, self.clock.wall())
            .map(Arc::unwrap_or_clone)
            .expect("the assertion should be valid")
    }

    pub fn respond(
        &self,
        script: impl Fn(&RequestHead, &Bytes) -> Response<hanse_tunnel::Body> + Send + Sync + 'static,
    ) {
        *self.script.lock() = Box::new(script);
    }

    pub fn on_upgrade(&self, script: impl Fn(&RequestHead) -> UpgradeOutcome + Send + Sync + 'static) {
        *self.upgrades.lock() = Box::new(script);
    }

    pub fn last(&self) -> ReceivedRequest {
        self.seen.lock().last().cloned().expect("the agent received no request")
    }

    pub fn count(&self) -> usize {
        self.seen.lock().len()
    }
}

#[async_trait::async_trait]
impl AgentEvents for TestAgent {
    async fn request(
        &self,
        _server: &str,
        head: RequestHead,
        body: hanse_tunnel::Body,
    ) -> Response<hanse_tunnel::Body> {
        let verified = self.check(&head);
        let body = body.collect().await.map(|b| b.to_bytes()).unwrap_or_default();
        self.seen.lock().push(ReceivedRequest {
            head: head.clone(),
            body: body.clone(),
            verified,
        });
        if self.stalls.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        (self.script.lock())(&head, &body)
    }

    async fn upgrade(&self, _server: &str, head: RequestHead) -> UpgradeOutcome {
        let verified = self.check(&head);
        self.seen.lock().push(ReceivedRequest {
            head: head.clone(),
            body: Bytes::new(),
            verified,
        });
        (self.upgrades.lock())(&head)
    }

    fn intent(&self, _server: &str, _intent: Bytes) {}
}

pub fn plain(code: u16, text: &'static str) -> Response<hanse_tunnel::Body> {
    Response::builder()
        .status(code)
        .header("content-type", "text/plain")
        .body(hanse_tunnel::full_body(text))
        .unwrap()
}

pub struct Fixture {
    pub addr: SocketAddr,
    pub ca_pem: String,
    pub objects: Objects,
    pub hub: Arc<LoopbackHub>,
    pub agent: Arc<TestAgent>,
    pub authorizer: Arc<hanse_gateway::Authorizer>,
    pub supervisor: Supervisor,
}

impl Fixture {
    pub async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Also returns a second gateway on the same store, for the calls that agents and controllers make.
    pub async fn with_gateway() -> (Self, Gateway) {
        let mut saved = None;
        let fixture = Self::with(|deps| saved = Some(deps.clone())).await;
        let metrics = Registry::new();
        (
            fixture,
            Gateway::new(GatewayDeps {
                metrics,
                ..saved.unwrap()
            }),
        )
    }

    pub async fn with(adapt: impl FnOnce(&mut GatewayDeps)) -> Self {
        Self::at(TcpListener::bind("127.0.0.1:0").await.unwrap(), adapt).await
    }

    /// Starts on a listener that the caller has bound, because it needed the address in advance.
    pub async fn at(listener: TcpListener, adapt: impl FnOnce(&mut GatewayDeps)) -> Self {
        Self::build(listener, adapt, async |_| {}).await
    }

    /// Runs `prepare` on the store before the gateway starts.
    pub async fn with_objects(prepare: impl AsyncFnOnce(&Objects)) -> Self {
        Self::build(TcpListener::bind("127.0.0.1:0").await.unwrap(), |_| {}, prepare).await
    }

    async fn build(
        listener: TcpListener,
        adapt: impl FnOnce(&mut GatewayDeps),
        prepare: impl AsyncFnOnce(&Objects),
    ) -> Self {
        let supervisor = Supervisor::default();
        let clock = PauseFreeClock::shared();
        let rng = SystemRng::shared();
        let writer = LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap();
        let deps = || LocalStoreDeps {
            writer: writer.clone(),
            clock: clock.clone(),
            rng: rng.clone(),
            supervisor: supervisor.clone(),
        };
        let objects = Objects::new(LocalStore::open(GroupId(0), deps()).unwrap());
        prepare(&objects).await;
        let pki = TestPki::new(clock.wall()).unwrap();
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse().unwrap()],
            server: true,
            days: 1,
            ..Default::default()
        };
        let leaf = pki.authority().issue(&spec, clock.wall()).unwrap();
        let tls = tls_config(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap()).unwrap();
        let agent = Arc::new(TestAgent {
            verifier: Verifier::new(&pki.ca().unwrap()).unwrap(),
            clock: clock.clone(),
            seen: Mutex::default(),
            script: Mutex::new(Box::new(|_, _| plain(200, "ok"))),
            stalls: AtomicBool::new(false),
            upgrades: Mutex::new(Box::new(|_| UpgradeOutcome::NotSwitched(plain(400, "no upgrade here")))),
        });
        let hub = Arc::new(LoopbackHub::new());
        hub.connect(CLUSTER, agent.clone());
        let ca = pki.authority().key_pair();
        let seal_key = Sealer::generate(rng.as_ref());
        let mut deps = GatewayDeps {
            server: "eu-1".into(),
            region: "eu".into(),
            tenants: hanse_state::LocalKeySpaces::shared(LocalStore::open(GroupId::TENANTS, deps()).unwrap()),
            objects: objects.clone(),
            hub: hub.clone(),
            outbound: hanse_net::http_client::Guard::new(Default::default(), clock.clone()),
            signer: Arc::new(Signer::new(&pki.server("eu-1").unwrap()).unwrap()),
            clock,
            rng,
            sealer: Sealer::from_key(&seal_key).unwrap(),
            cluster_status: Arc::new(NoServers::default()),
            backups: Arc::new(NoBackups),
            metrics: Registry::new(),
            supervisor: supervisor.clone(),
            agent_values: serde_json::Map::from_iter([("autoUpgrade".to_owned(), false.into())]),
            public_names: Arc::new(|_| false),
            node_binaries: std::collections::BTreeMap::new(),
            keyring: None,
            storage: None,
            ca_sha256: "c".repeat(64),
            ca: Arc::new(Ca::load(&ca.cert, &ca.key).unwrap()),
            trusted_proxies: hanse_gateway::TrustedProxies::default(),
            tenant_domain: Some(DOMAIN.to_owned().try_into().unwrap()),
            oidc: None,
            audit_policy: AuditPolicy::default(),
            audit_sinks: AuditSinks::default(),
            registries: hanse_state::Registries::default(),
            confirmation_file: None,
            web_files: &[],
            limits: Limits::default(),
        };
        adapt(&mut deps);
        let step_ctx = controllers::acquire_fleet_lease(&deps).await;
        let gateway = Gateway::new(deps);
        // As with an outdated cache, every UID leads to this name.
        gateway.serve_issuers(|_uid| Some(("p-default".to_owned(), "demo".to_owned())));
        controllers::start(&gateway, step_ctx, &supervisor);
        let authorizer = gateway.authorizer();
        let addr = listener.local_addr().unwrap();
        supervisor.spawn(TaskKind::Listener, "gateway", async move {
            Ok(gateway.serve(listener, tls).await?)
        });
        let fixture = Self {
            addr,
            ca_pem: ca.cert,
            objects,
            hub,
            agent,
            authorizer,
            supervisor,
        };
        fixture.seed().await;
        fixture
    }

    async fn seed(&self) {
        self.user("admin", &[GROUP_ADMINS]).await;
        self.user("bob", &["devs"]).await;
        self.key("admin", "admin").await;
        self.key("bob", "bob").await;
        self.put(&CLUSTERS, "", CLUSTER, json!({ "networkPeer": true })).await;
        self.put(
            &PROJECTS,
            "",
            "default",
            json!({ "members": [], "allowedClusters": [{ "name": "*" }] }),
        )
        .await;
        self.put(
            &VIRTUAL_CLUSTER_INSTANCES,
            "p-default",
            "demo",
            json!({ "clusterRef": { "cluster": CLUSTER } }),
        )
        .await;
        self.put(
            &TENANT_STORES,
            "p-default",
            "demo",
            json!({ "tenant": TENANT, "cluster": CLUSTER, "epoch": 1, "sealedPki": "" }),
        )
        .await;
    }

    pub async fn user(&self, name: &str, groups: &[&str]) {
        self.put(&USERS, "", name, json!({ "username": name, "groups": groups }))
            .await;
    }

    /// Makes `user` the only member of the project `default`, which an owner of its objects must be.
    pub async fn add_viewer(&self, user: &str) {
        let member = json!({ "kind": "User", "name": user, "clusterRole": "loft-management-project-viewer" });
        let spec = json!({ "members": [member], "allowedClusters": [{ "name": "*" }] });
        self.put(&PROJECTS, "", "default", spec).await;
    }

    pub async fn key(&self, id: &str, user: &str) {
        let stored = self.objects.api::<User>().get_opt(user).await.unwrap();
        let uid = stored.map_or(format!("uid-{user}"), |user| user.object.metadata.uid);
        let hash = sha256_hex(format!("{id}-secret").as_bytes());
        let spec = json!({ "user": user, "secretSha256": hash, "binding": { "ownerUid": uid } });
        self.put(&ACCESS_KEYS, "", id, spec).await;
    }

    /// Creates or overwrites an object directly in the store.
    pub async fn put(&self, kind: &KindName, namespace: &str, name: &str, spec: Value) {
        let key = ObjectKey::new(kind, namespace, name);
        let mut metadata = json!({
            "name": name, "uid": format!("uid-{name}"), "generation": 1, "creationTimestamp": "2026-01-01T00:00:00Z",
        });
        if !namespace.is_empty() {
            metadata["namespace"] = namespace.into();
        }
        let value = json!({ "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata, "spec": spec })
            .to_string();
        let op = match self.objects.get(&key).await.unwrap() {
            None => Op::Create {
                key,
                value: value.into(),
            },
            Some(old) => Op::Update {
                key,
                value: value.into(),
                expected: old.revision,
            },
        };
        self.objects.commit(vec![op]).await.unwrap();
    }

    pub async fn remove(&self, kind: &KindName, namespace: &str, name: &str) {
        let key = ObjectKey::new(kind, namespace, name);
        let old = self.objects.get(&key).await.unwrap().unwrap();
        self.objects
            .commit(vec![Op::Delete {
                key,
                expected: old.revision,
            }])
            .await
            .unwrap();
    }

    pub fn admin(&self) -> Client {
        self.client(Some(access_key("admin", "admin-secret")))
    }

    pub fn bob(&self) -> Client {
        self.client(Some(access_key("bob", "bob-secret")))
    }

    pub fn client(&self, token: Option<String>) -> Client {
        Client::new(self.addr, self.ca_pem.clone(), token)
    }
}

#[derive(Clone)]
pub struct Client {
    pub addr: SocketAddr,
    pub ca_pem: String,
    pub token: Option<String>,
    /// The name that the handshake asks for, instead of the address.
    pub server_name: Option<String>,
    pub certificate: Option<KeyPair>,
    /// The cookie of a browser session, as `NAME=VALUE`. It is sent as the web UI does.
    pub cookie: Option<String>,
}

#[derive(Debug)]
pub struct TestResponse {
    pub code: StatusCode,
    pub headers: HeaderMap,
    pub text: String,
    /// The raw body, for responses that are not text.
    pub bytes: Bytes,
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    /// Asserts that the response is a `Status` with this code, and returns it.
    #[track_caller]
    pub fn fails(&self, code: u16) -> Value {
        assert_eq!(self.code, code, "{}", self.text);
        let status = self.json();
        assert_eq!(status["kind"], "Status", "{status}");
        assert_eq!(status["code"], code, "{status}");
        assert_eq!(self.headers["content-type"], "application/json");
        status
    }

    #[track_caller]
    pub fn ok(&self) -> Value {
        assert!(self.code.is_success(), "{} {}", self.code, self.text);
        self.json()
    }
}

pub async fn soon<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .expect("timed out waiting for the condition")
}

impl Client {
    pub fn new(addr: SocketAddr, ca_pem: String, token: Option<String>) -> Self {
        Self {
            addr,
            ca_pem,
            token,
            server_name: None,
            certificate: None,
            cookie: None,
        }
    }

    pub async fn tls(&self, alpn: &[u8]) -> TlsStream<TcpStream> {
        self.try_tls(alpn).await.unwrap()
    }

    pub async fn try_tls(&self, alpn: &[u8]) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        for cert in load_certs(&self.ca_pem).unwrap() {
            roots.add(cert).unwrap();
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match &self.certificate {
            Some(pair) => builder
                .with_client_auth_cert(load_certs(&pair.cert).unwrap(), load_key(&pair.key).unwrap())
                .unwrap(),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        let stream = TcpStream::connect(self.addr).await.unwrap();
        // Otherwise, the request may wait 40 ms for a delayed ACK of the handshake.
        stream.set_nodelay(true).unwrap();
        let name = match self.server_name.clone() {
            Some(name) => ServerName::try_from(name).unwrap(),
            None => self.addr.ip().into(),
        };
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    pub fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(body.into()));
        *request.method_mut() = Method::from_bytes(method.as_bytes()).unwrap();
        *request.uri_mut() = path.parse().unwrap();
        request
            .headers_mut()
            .insert("host", HeaderValue::from_static("gateway"));
        if let Some(token) = &self.token {
            request
                .headers_mut()
                .insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        if let Some(cookie) = &self.cookie {
            let all = request.headers_mut();
            all.insert("cookie", cookie.parse().unwrap());
            all.insert("x-hanse-ui", HeaderValue::from_static("1"));
        }
        for (name, value) in headers {
            request
                .headers_mut()
                .append(HeaderName::from_bytes(name.as_bytes()).unwrap(), value.parse().unwrap());
        }
        request
    }

    /// Sends a request over HTTP/1.1, and returns the response without reading its body.
    pub async fn open(&self, request: Request<Full<Bytes>>) -> Response<Incoming> {
        let stream = self.tls(b"http/1.1").await;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .unwrap();
        tokio::spawn(connection.with_upgrades());
        soon(sender.send_request(request)).await.unwrap()
    }

    pub async fn send(&self, request: Request<Full<Bytes>>) -> TestResponse {
        read_response(self.open(request).await).await
    }

    /// Sends a request over HTTP/2.
    pub async fn send_h2(&self, mut request: Request<Full<Bytes>>) -> TestResponse {
        let stream = self.tls(b"h2").await;
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                .await
                .unwrap();
        tokio::spawn(connection);
        request.headers_mut().remove("host");
        *request.uri_mut() = format!("https://gateway{}", request.uri()).parse().unwrap();
        read_response(soon(sender.send_request(request)).await.unwrap()).await
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.send(self.request("GET", path, &[], "")).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send(self.request("POST", path, &[("content-type", "application/json")], body.to_string()))
            .await
    }

    pub async fn put(&self, path: &str, body: &Value) -> TestResponse {
        self.send(self.request("PUT", path, &[("content-type", "application/json")], body.to_string()))
            .await
    }

    pub async fn merge(&self, path: &str, body: &Value) -> TestResponse {
        self.send(self.request(
            "PATCH",
            path,
            &[("content-type", "application/merge-patch+json")],
            body.to_string(),
        ))
        .await
    }

    pub async fn delete(&self, path: &str) -> TestResponse {
        self.send(self.request("DELETE", path, &[], "")).await
    }

    /// Waits until a GET of `path` returns `code`. Writes reach the authorizer and the controllers with a short delay.
    pub async fn wait_for_code(&self, path: &str, code: u16) {
        eventually(&format!("{code} from {path}"), async || {
            let response = self.get(path).await;
            ensure!(response.code == code, "{} {}", response.code, response.text);
            Ok(())
        })
        .await
        .unwrap();
    }

    /// Opens a watch.
    pub async fn watch(&self, path: &str) -> WatchStream {
        self.watch_as(path, "application/json").await
    }

    /// Opens a watch with the given `Accept` header.
    pub async fn watch_as(&self, path: &str, accept: &str) -> WatchStream {
        self.watch_with(path, &[("accept", accept)]).await
    }

    /// Opens a watch with arbitrary headers.
    pub async fn watch_with(&self, path: &str, headers: &[(&str, &str)]) -> WatchStream {
        let response = self.open(self.request("GET", path, headers, "")).await;
        assert_eq!(response.status(), 200);
        WatchStream {
            body: response.into_body(),
            rest: String::new(),
        }
    }
}

async fn read_response(response: Response<Incoming>) -> TestResponse {
    let (head, body) = response.into_parts();
    let bytes = soon(body.collect()).await.unwrap().to_bytes();
    TestResponse {
        code: head.status,
        headers: head.headers,
        text: String::from_utf8_lossy(&bytes).into_owned(),
        bytes,
    }
}

/// The event stream of a watch.
pub struct WatchStream {
    body: Incoming,
    rest: String,
}

impl WatchStream {
    /// Returns the next event, or `None` once the watch has ended.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some((line, rest)) = self.rest.split_once('\n') {
                let event = serde_json::from_str(line).unwrap();
                self.rest = rest.to_owned();
                return Some(event);
            }
            let frame = soon(self.body.frame()).await?.ok()?;
            self.rest.push_str(std::str::from_utf8(frame.data_ref()?).unwrap());
        }
    }

    /// Returns the next event as `TYPE name`.
    pub async fn brief(&mut self) -> String {
        let event = self.next().await.expect("the watch ended without an event");
        let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
        format!("{} {name}", event["type"].as_str().unwrap())
    }
}
