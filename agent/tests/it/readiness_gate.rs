//! Tests the readiness gate against a fake API server.

use crate::support::keys::tenant_keys;
use bytes::Bytes;
use hanse_agent::proxy::api_proxy::{ApiTarget, Targets};
use hanse_agent::replica::leadership::Leadership;
use hanse_agent::tenant::health::{Health, Origin, Probe};
use hanse_agent::tenant::simulated_nodes::DesiredNodes;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_testkit::eventually;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_openapi::apimachinery::pkg::version;
use serde_json::json;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

const STARTING: &str = "[+]ping ok\n[-]poststarthook/rbac/bootstrap-roles failed: not finished\nreadyz check failed";
const NO_STORE: &str = "[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";

/// Configured responses and recorded requests of the fake API server.
#[derive(Default)]
struct FakeApiState {
    /// Body of `/readyz`. Empty means ready.
    readyz: &'static str,
    /// Status code for creating a binding. Zero means 201.
    binding: u16,
    /// True if the bootstrap objects exist, as they do after the first start.
    is_bootstrapped: bool,
    target: Option<Arc<ApiTarget>>,
    /// Whether the gate was open at each probe.
    probes: Vec<bool>,
    /// The policies that may reject the API server's own writes.
    blockers: Vec<String>,
    /// The paths of all requests that pass through admission.
    writes: Vec<String>,
}

type SharedState = Arc<Mutex<FakeApiState>>;

fn respond(state: &mut FakeApiState, method: &Method, path: &str) -> (u16, String) {
    if method != Method::GET {
        state.writes.push(path.to_owned());
    }
    let object = json!({ "metadata": { "name": "x" }, "roleRef": { "apiGroup": "", "kind": "", "name": "" } });
    match (method, path) {
        (&Method::GET, "/readyz") => {
            state
                .probes
                .push(state.target.as_ref().is_some_and(|target| target.is_open()));
            let status = if state.readyz.is_empty() { 200 } else { 500 };
            (status, state.readyz.into())
        }
        (&Method::POST, BINDINGS) => match state.binding {
            0 => (201, object.to_string()),
            code => (code, status(code)),
        },
        (&Method::GET, "/api/v1/nodes") => (200, json!({ "metadata": {}, "items": [] }).to_string()),
        (&Method::GET, "/version" | "/version/") => (200, json!(version::Info::default()).to_string()),
        (&Method::GET, _) if state.is_bootstrapped && path.starts_with(BINDINGS) => (200, object.to_string()),
        (&Method::GET, _) => (404, status(404)),
        _ => (500, status(500)),
    }
}

fn status(code: u16) -> String {
    json!({ "kind": "Status", "status": "Failure", "message": "no", "reason": "No", "code": code }).to_string()
}

async fn serve(state: SharedState, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let _read = body.collect().await.is_ok();
    let (code, text) = respond(&mut state.lock().unwrap(), &head.method, head.uri.path());
    Ok(Response::builder().status(code).body(Full::from(text)).unwrap())
}

async fn api_server(ca: &Ca, state: SharedState) -> SocketAddr {
    let spec = LeafSpec {
        common_name: "kube-apiserver".into(),
        ips: vec![Ipv4Addr::LOCALHOST.into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, SystemClock::new().wall()).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(load_certs(&leaf.cert).unwrap(), load_key(&leaf.key).unwrap())
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let state = state.clone();
            tokio::spawn(async move {
                // The probe's first connection only checks that the port is open.
                let Ok(stream) = acceptor.accept(stream).await else {
                    return;
                };
                let service = service_fn(move |request| serve(state.clone(), request));
                let http = hyper::server::conn::http1::Builder::new();
                let _ended = http.serve_connection(TokioIo::new(stream), service).await.is_ok();
            });
        }
    });
    address
}

struct Fixture {
    state: SharedState,
    target: Arc<ApiTarget>,
    _nodes: watch::Sender<DesiredNodes>,
    health: watch::Receiver<Health>,
}

async fn start_probe(origin: Origin, state: FakeApiState) -> Fixture {
    start_probe_as(Leadership::sole(), origin, state).await
}

async fn start_probe_as(leadership: Leadership, origin: Origin, state: FakeApiState) -> Fixture {
    let clock = SystemClock::shared();
    let (ca, pki) = tenant_keys(clock.wall());
    let blockers = watch::channel(state.blockers.clone()).1;
    let state = Arc::new(Mutex::new(state));
    let address = api_server(&ca, state.clone()).await;
    let target = ApiTarget::new("t", address, &pki, clock.clone(), Supervisor::default()).unwrap();
    let target = Targets::default().set(target);
    state.lock().unwrap().target = Some(target.clone());
    let (nodes, nodes_rx) = watch::channel(DesiredNodes::default());
    let (health_tx, health) = watch::channel(Health::default());
    let probe = Probe {
        target: target.clone(),
        address,
        origin,
        pki,
        clock,
        nodes: nodes_rx,
        leadership,
        blockers,
    };
    tokio::spawn(probe.run(health_tx));
    Fixture {
        state,
        target,
        _nodes: nodes,
        health,
    }
}

impl Fixture {
    fn update(&self, change: impl FnOnce(&mut FakeApiState)) {
        change(&mut self.state.lock().unwrap());
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&Self, &FakeApiState) -> bool) {
        let holds = async || condition(self, &self.state.lock().unwrap());
        eventually(what, holds).await.unwrap();
    }

    async fn wait_open(&self) {
        self.wait_until("it to open", |setup, _| setup.target.is_open()).await;
    }

    /// Asserts that the gate stays closed for two more probes.
    async fn assert_stays_closed(&self) {
        let before = self.state.lock().unwrap().probes.len();
        self.wait_until("two more probes", |setup, state| {
            assert!(!setup.target.is_open());
            state.probes.len() >= before + 2
        })
        .await;
    }
}

#[tokio::test]
async fn gate_opens_after_startup_once_the_bindings_are_created() {
    let setup = start_probe(
        Origin::Started,
        FakeApiState {
            readyz: STARTING,
            ..FakeApiState::default()
        },
    )
    .await;
    setup.assert_stays_closed().await;
    setup.update(|state| state.readyz = NO_STORE);
    setup.assert_stays_closed().await;
    assert!(setup.state.lock().unwrap().writes.is_empty());

    setup.update(|state| state.readyz = "");
    setup.wait_open().await;
    let state = setup.state.lock().unwrap();
    assert_eq!(state.writes.iter().filter(|path| *path == BINDINGS).count(), 4);
}

#[tokio::test]
async fn restarted_api_server_does_not_wait_for_default_roles_but_a_candidate_does() {
    let restarted = |readyz| FakeApiState {
        readyz,
        is_bootstrapped: true,
        ..FakeApiState::default()
    };
    let unsynced = "[-]informer-sync failed: reason withheld\n[-]poststarthook/rbac/bootstrap-roles failed";
    let setup = start_probe(Origin::Started, restarted(unsynced)).await;
    setup.assert_stays_closed().await;
    setup.update(|state| state.readyz = STARTING);
    setup.wait_open().await;

    let candidate = start_probe(Origin::Candidate, restarted(STARTING)).await;
    candidate.assert_stays_closed().await;
    candidate.update(|state| state.readyz = "");
    candidate.wait_open().await;
}

#[tokio::test]
async fn previously_serving_api_server_opens_after_one_probe() {
    let healthy = start_probe(Origin::Adopted, FakeApiState::default()).await;
    let cut_off = start_probe(
        Origin::Adopted,
        FakeApiState {
            readyz: NO_STORE,
            ..FakeApiState::default()
        },
    )
    .await;
    for setup in [healthy, cut_off] {
        setup
            .wait_until("a second probe", |_, state| state.probes.len() > 1)
            .await;
        let state = setup.state.lock().unwrap();
        assert_eq!(state.probes[..2], [false, true]);
    }
}

#[tokio::test]
async fn adopted_api_server_that_is_still_starting_stays_closed() {
    let setup = start_probe(
        Origin::Adopted,
        FakeApiState {
            readyz: STARTING,
            ..FakeApiState::default()
        },
    )
    .await;
    setup.assert_stays_closed().await;
    setup.update(|state| state.readyz = "");
    setup.wait_open().await;
}

#[tokio::test]
async fn tenant_that_rejects_every_write_becomes_ready() {
    for binding in [403, 500] {
        let state = FakeApiState {
            binding,
            ..FakeApiState::default()
        };
        let setup = start_probe(Origin::Started, state).await;
        let is_ready = |setup: &Fixture, _: &FakeApiState| setup.health.borrow().ready;
        setup.wait_until("it to be ready", is_ready).await;
        assert!(setup.target.is_open());
    }
}

#[tokio::test]
async fn policy_that_blocks_a_start_is_named_and_does_not_keep_owners_out() {
    let blocked = || FakeApiState {
        readyz: STARTING,
        blockers: vec!["ValidatingAdmissionPolicy strict".to_owned()],
        ..FakeApiState::default()
    };
    let woken = start_probe(Origin::Started, blocked()).await;
    let candidate = start_probe(Origin::Candidate, blocked()).await;

    woken.wait_open().await;
    let is_named = |setup: &Fixture, _: &FakeApiState| {
        let health = setup.health.borrow();
        health.message.contains("ValidatingAdmissionPolicy strict")
    };
    candidate.wait_until("the name of the policy", is_named).await;
    assert!(!candidate.target.is_open());
}

#[tokio::test]
async fn follower_writes_nothing() {
    let state = FakeApiState {
        is_bootstrapped: true,
        ..FakeApiState::default()
    };
    let setup = start_probe_as(Leadership::follower(), Origin::Started, state).await;
    setup.wait_open().await;
    assert!(setup.state.lock().unwrap().writes.is_empty());
}
