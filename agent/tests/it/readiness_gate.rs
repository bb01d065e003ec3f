//! Tests the readiness gate against a fake API server.

use crate::support::keys::tenant_keys;
use bytes::Bytes;
use hanse_agent::leadership::Leadership;
use hanse_agent::proxy::api_proxy::{ApiTarget, Targets};
use hanse_agent::tenant::health::{Health, Origin, Probe};
use hanse_agent::tenant::simulated_nodes::DesiredNodes;
use hanse_runtime::clock::{Clock, SystemClock};
use hanse_runtime::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_runtime::supervisor::Supervisor;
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

/// Configured responses and recorded requests of the fake API server.
#[derive(Default)]
struct FakeApiState {
    /// Body of `/readyz`. Empty means ready.
    readyz: &'static str,
    /// Number of access reviews that are denied after the admin binding is created.
    lag: usize,
    /// Status code for creating the binding. Zero means 201.
    binding: u16,
    /// True if the bootstrap objects exist, as they do after the first start.
    is_bootstrapped: bool,
    target: Option<Arc<ApiTarget>>,
    /// Whether the gate was open at each probe.
    probes: Vec<bool>,
    reviews: usize,
    bindings: usize,
}

type SharedState = Arc<Mutex<FakeApiState>>;

fn respond(state: &mut FakeApiState, method: &Method, path: &str) -> (u16, String) {
    match (method, path) {
        (&Method::GET, "/readyz") => {
            state
                .probes
                .push(state.target.as_ref().is_some_and(|target| target.is_open()));
            let status = if state.readyz.is_empty() { 200 } else { 500 };
            (status, state.readyz.into())
        }
        (&Method::POST, "/apis/authorization.k8s.io/v1/subjectaccessreviews") => {
            state.reviews += 1;
            let bound = state.bindings > 0 && matches!(state.binding, 0 | 409);
            let allowed = bound && state.lag == 0;
            state.lag -= usize::from(bound && !allowed);
            let review = json!({ "metadata": {}, "spec": {}, "status": { "allowed": allowed } });
            (201, review.to_string())
        }
        (&Method::POST, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings") => {
            state.bindings += 1;
            let object = json!({ "metadata": { "name": "x" }, "roleRef": { "apiGroup": "", "kind": "", "name": "" } });
            match state.binding {
                0 => (201, object.to_string()),
                code => (code, status(code)),
            }
        }
        (&Method::GET, "/api/v1/nodes") => (200, json!({ "metadata": {}, "items": [] }).to_string()),
        (&Method::GET, "/version" | "/version/") => (200, json!(version::Info::default()).to_string()),
        (&Method::GET, _) if state.is_bootstrapped => {
            let object = json!({ "metadata": { "name": "x" }, "roleRef": { "apiGroup": "", "kind": "", "name": "" } });
            (200, object.to_string())
        }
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
            let (acceptor, state) = (acceptor.clone(), state.clone());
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
async fn gate_opens_after_startup_once_the_admin_binding_is_in_effect() {
    let setup = start_probe(
        Origin::Started,
        FakeApiState {
            readyz: STARTING,
            lag: 3,
            ..FakeApiState::default()
        },
    )
    .await;
    setup.assert_stays_closed().await;
    setup.update(|state| state.readyz = NO_STORE);
    setup.assert_stays_closed().await;
    assert_eq!(setup.state.lock().unwrap().reviews, 0);
    setup.update(|state| state.readyz = "");
    setup.wait_open().await;
    let state = setup.state.lock().unwrap();
    assert!(
        state.reviews >= 5 && state.lag == 0,
        "expected one review before the binding, three that fail, and one that succeeds"
    );
}

#[tokio::test]
async fn restarted_api_server_does_not_wait_for_default_roles_but_a_candidate_does() {
    let restarted = |readyz| FakeApiState {
        readyz,
        bindings: 1,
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
    let healthy = start_probe(
        Origin::Adopted,
        FakeApiState {
            bindings: 1,
            ..FakeApiState::default()
        },
    )
    .await;
    let cut_off = start_probe(
        Origin::Adopted,
        FakeApiState {
            bindings: 1,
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
        assert_eq!((&state.probes[..2], state.reviews), (&[false, true][..], 1));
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
async fn rejected_binding_opens_the_gate_but_a_server_error_keeps_it_closed() {
    let rejecting = start_probe(
        Origin::Started,
        FakeApiState {
            binding: 403,
            ..FakeApiState::default()
        },
    )
    .await;
    rejecting.wait_open().await;
    let failing = start_probe(
        Origin::Started,
        FakeApiState {
            binding: 500,
            ..FakeApiState::default()
        },
    )
    .await;
    failing.assert_stays_closed().await;
    failing.update(|state| state.binding = 0);
    failing.wait_open().await;
}

#[tokio::test]
async fn api_server_is_not_ready_while_the_gate_is_closed() {
    let state = FakeApiState {
        binding: 500,
        is_bootstrapped: true,
        ..FakeApiState::default()
    };
    let setup = start_probe(Origin::Started, state).await;
    setup.assert_stays_closed().await;
    let health = setup.health.borrow().clone();
    assert!(!health.ready && health.message.contains("authorize"), "{health:?}");
    setup.update(|state| state.binding = 0);
    let is_ready = |setup: &Fixture, _: &FakeApiState| setup.health.borrow().ready;
    setup.wait_until("it to be ready", is_ready).await;
}

#[tokio::test]
async fn follower_waits_for_the_binding_of_the_leader_and_writes_only_once_promoted() {
    let leadership = Leadership::follower();
    let setup = start_probe_as(leadership.clone(), Origin::Started, FakeApiState::default()).await;
    setup.wait_until("denied reviews", |_, state| state.reviews > 2).await;
    assert!(!setup.target.is_open());
    setup.update(|state| state.bindings += 1);
    setup
        .wait_until("readiness", |setup, _| setup.health.borrow().ready)
        .await;
    assert_eq!(setup.state.lock().unwrap().bindings, 1);
    leadership.promote();
    setup
        .wait_until("its own bindings", |_, state| state.bindings > 1)
        .await;
    assert!(setup.target.is_open());
}
