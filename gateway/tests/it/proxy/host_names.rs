//! Tests of the host name of a tenant cluster, and of its client certificates.

use super::audit::event;
use super::streams::streaming_response;
use super::tenant_authority::token;
use super::upgrades::{EXEC, WEBSOCKET, granted, switching};
use crate::fixture::{API, CLUSTER, Client, DEMO, DOMAIN, Fixture, plain, soon};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_base::clock::{Clock, SharedClock};
use hanse_crypto::pki::{Ca, LeafSpec, cert_spec, generate_key_pair, load_certs, load_key};
use hanse_gateway::GatewayDeps;
use hanse_regions::tenant_pki;
use hanse_state::objects::{ObjectKey, Op};
use hanse_testkit::eventually;
use hanse_tunnel::{Target, empty_body, full_body};
use http::Response;
use hyper_util::rt::TokioIo;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

const UID: &str = "0b9f6c1e-52d7-4a83-9e40-7c1d2f3a4b5c";
const OTHER_UID: &str = "1b9f6c1e-52d7-4a83-9e40-7c1d2f3a4b5c";
/// A connected cluster whose agent had the keys of the tenant cluster.
pub const FORMER_HOST: &str = "former";
const PODS: &str = "/api/v1/pods";
const HOUR: Duration = Duration::from_secs(3600);

/// A clock whose wall time a test can move ahead.
struct SkippingClock {
    source: SharedClock,
    skipped_seconds: Arc<AtomicU64>,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Timestamp {
        let skipped = Duration::from_secs(self.skipped_seconds.load(Ordering::SeqCst));
        self.source.wall().plus(skipped)
    }

    fn mono(&self) -> Duration {
        self.source.mono()
    }

    fn sleep(&self, duration: Duration) -> futures::future::BoxFuture<'static, ()> {
        self.source.sleep(duration)
    }
}

/// A gateway whose tenant cluster `demo` has a host name.
pub struct Named {
    pub fixture: Fixture,
    pub pki: TenantPki,
    deps: GatewayDeps,
    skipped_seconds: Arc<AtomicU64>,
}

impl Named {
    pub async fn start() -> Self {
        Self::with(|_| {}).await
    }

    pub async fn with(adapt: impl FnOnce(&mut GatewayDeps)) -> Self {
        let skipped_seconds = Arc::new(AtomicU64::new(0));
        let mut saved = None;
        let fixture = Fixture::with(|deps| {
            deps.clock = Arc::new(SkippingClock {
                source: deps.clock.clone(),
                skipped_seconds: Arc::clone(&skipped_seconds),
            });
            // Tests expect the response to a revoked key, however often they send it.
            deps.limits.logins.by_address.burst = 1000;
            deps.limits.logins.by_account.burst = 1000;
            adapt(deps);
            saved = Some(deps.clone());
        })
        .await;

        let deps = saved.unwrap();
        let named = Self {
            fixture,
            pki: tenant_pki::generate(UID, deps.clock.wall()).unwrap(),
            deps,
            skipped_seconds,
        };
        named.edit(|tenant| tenant["metadata"]["uid"] = UID.into()).await;
        named.configure("{enabled: true}").await;
        named.store_keys().await;
        named
    }

    async fn edit(&self, change: impl Fn(&mut Value)) {
        let objects = &self.fixture.objects;
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-default", "demo");
        let write = async || {
            let stored = objects.get(&key).await.unwrap().unwrap();
            let mut tenant: Value = serde_json::from_slice(&stored.value).unwrap();
            change(&mut tenant);
            let update = Op::Update {
                key: key.clone(),
                value: tenant.to_string().into(),
                expected: stored.revision,
            };
            objects.commit(vec![update]).await.is_ok()
        };
        eventually("the tenant cluster to be written", write).await.unwrap();
    }

    async fn configure(&self, section: &str) {
        let template = json!({ "helmRelease": { "values": format!("controlPlane:\n  hostName: {section}") } });
        self.edit(|tenant| tenant["spec"]["template"] = template.clone()).await;
    }

    /// Stores `pki`, with a record for each of its authorities.
    async fn store_keys(&self) {
        let deps = &self.deps;
        let sealed = tenant_pki::seal(&deps.sealer, deps.rng.as_ref(), UID, &self.pki).unwrap();

        let mut serials = Vec::from_iter(self.pki.authorities().map(|authority| authority.serial));
        serials.sort_unstable();
        let record = |serial: u64| json!({ "serial": serial, "firstHolder": { "cluster": FORMER_HOST, "epoch": 1 } });
        let mut records = serials.into_iter().rev().map(record);
        let keys = json!({ "newest": records.next(), "previous": records.next() });

        let spec = json!({ "tenant": UID, "cluster": CLUSTER, "epoch": 1, "sealedPki": sealed, "keys": keys });
        self.fixture.put(&TENANT_STORES, "p-default", "demo", spec).await;
    }

    /// Lets a new CA sign. The previous one stays trusted.
    async fn activate_new_ca(&mut self) {
        let now = self.now();
        tenant_pki::add(&mut self.pki, UID, now).unwrap();
        tenant_pki::activate(&mut self.pki, now).unwrap();
        self.store_keys().await;
    }

    async fn retire_previous_ca(&mut self) {
        tenant_pki::retire(&mut self.pki);
        self.store_keys().await;
    }

    async fn report_compromise(&self) {
        let path = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/rotatecredentials");
        let request = json!({ "spec": { "compromised": true } });
        self.fixture.admin().post(&path, &request).await.ok();
    }

    fn ca(&self) -> Ca {
        Ca::load(&self.pki.ca.cert, &self.pki.ca.key).unwrap()
    }

    fn certificate(&self, user: &str, groups: &[&str], issued: Timestamp) -> KeyPair {
        client_certificate(&self.pki, user, groups, issued)
    }

    fn client(&self, certificate: Option<KeyPair>, token: Option<String>) -> Client {
        Client {
            certificate,
            ..at_host_name(&self.fixture.client(token))
        }
    }

    fn now(&self) -> Timestamp {
        self.deps.clock.wall()
    }

    fn robot(&self) -> Client {
        self.client(Some(self.certificate("robot", &["ci"], self.now())), None)
    }
}

/// Returns a client of the host name with the credentials of `client`.
pub fn at_host_name(client: &Client) -> Client {
    Client {
        server_name: Some(format!("{UID}.{DOMAIN}")),
        ..client.clone()
    }
}

/// Returns a certificate for an hour, which is backdated like one of Kubernetes.
pub fn client_certificate(pki: &TenantPki, user: &str, groups: &[&str], issued: Timestamp) -> KeyPair {
    let ca = Ca::load(&pki.ca.cert, &pki.ca.key).unwrap();
    let ca = ca.with_max_leaf_lifetime(HOUR);
    ca.issue(&client_spec(user, groups), issued).unwrap()
}

fn client_spec(user: &str, groups: &[&str]) -> LeafSpec {
    LeafSpec {
        common_name: user.to_owned(),
        organizations: groups.iter().map(|group| (*group).to_owned()).collect(),
        client: true,
        days: 1,
        ..LeafSpec::default()
    }
}

async fn assert_refused(client: &Client, alert: &str) {
    let is_refused = async || {
        let result = client.try_tls(b"h2").await;
        result.is_err_and(|error| error.to_string().contains(alert))
    };
    eventually(alert, is_refused).await.unwrap();
}

#[tokio::test]
async fn host_name_is_verified_with_the_bundle_of_the_installation_and_not_with_the_tenants_ca() {
    // In a rotation, the new CA signs while the previous one is still trusted.
    let named = Named::with(|deps| {
        let new = Ca::generate("new", 1, deps.clock.wall()).unwrap().key_pair();
        let bundle = format!("{}{}", new.cert, deps.ca.cert_pem());
        deps.ca = Arc::new(Ca::load(&bundle, &new.key).unwrap());
        deps.public_names = Arc::new(|_| true);
    })
    .await;
    let fixture = &named.fixture;
    let trusting = |ca_pem: &str| Client {
        ca_pem: ca_pem.to_owned(),
        ..at_host_name(&fixture.admin())
    };

    fixture.client(None).get("/ca-bundle").await.fails(401);
    let response = fixture.bob().get("/ca-bundle").await.ok();
    let bundle = response["certificates"].as_str().unwrap();
    assert_eq!(load_certs(bundle).unwrap().len(), 2);

    trusting(bundle).wait_for_code(PODS, 200).await;
    assert_refused(&trusting(&named.pki.ca.cert), "UnknownIssuer").await;

    // The public certificate covers the name, but is not served for it.
    let path = format!("{API}/namespaces/p-default/virtualclusterinstances/demo/kubeconfig");
    let request = json!({ "spec": { "server": format!("https://{UID}.{DOMAIN}") } });
    let response = fixture.admin().post(&path, &request).await.ok();
    let kubeconfig: Value = serde_json::from_str(response["status"]["kubeConfig"].as_str().unwrap()).unwrap();
    let cluster = &kubeconfig["clusters"][0]["cluster"];
    assert_eq!(cluster["certificate-authority-data"], STANDARD.encode(bundle));
}

#[tokio::test]
async fn certificate_of_the_host_name_is_replaced_within_the_lifetime_that_the_installation_allows() {
    let named = Named::with(|deps| {
        let ca = deps.ca.key_pair();
        let ca = Ca::load(&ca.cert, &ca.key).unwrap();
        deps.ca = Arc::new(ca.with_max_leaf_lifetime(Duration::from_secs(240)));
    })
    .await;
    let served = async || {
        let stream = named.client(None, None).tls(b"h2").await;
        let (_, session) = stream.get_ref();
        session.peer_certificates().unwrap()[0].clone()
    };

    let first = served().await;
    assert_eq!(served().await, first);

    // The client's clock does not move, so this must be less than the five minutes by which a certificate is backdated.
    named.skipped_seconds.store(121, Ordering::SeqCst);
    assert_ne!(served().await, first);
}

#[tokio::test]
async fn subject_of_a_certificate_is_impersonated_and_audited_apart_from_users() {
    let named = Named::start().await;
    let client = named.client(Some(named.certificate("admin", &["ci"], named.now())), None);
    let response = client.send_h2(client.request("DELETE", PODS, &[], "")).await;
    assert_eq!(response.code, 200, "{}", response.text);

    let seen = named.fixture.agent.last();
    assert_eq!(seen.head.target, Target::Tenant { id: UID.into() });
    assert_eq!(seen.head.path_and_query, PODS);
    assert_eq!(seen.verified.claims.principal.user, "admin");
    assert_eq!(seen.verified.claims.principal.groups, ["ci", "system:authenticated"]);

    let write = event(&named.fixture, |event| event["verb"] == "deletecollection").await;
    assert_eq!(write["user"]["username"], "certificate:admin");
}

#[tokio::test]
async fn host_name_accepts_tokens_and_keys_and_leads_only_to_its_tenant() {
    let named = Named::start().await;
    let agent = &named.fixture.agent;
    for path in [PODS, "/version", "/healthz", "/ui/", "/auth/info"] {
        named.client(None, None).get(path).await.fails(401);
    }
    named.client(None, named.fixture.bob().token).get(PODS).await.fails(403);
    assert_eq!(agent.count(), 0);

    let key = &named.pki.service_account;
    let own = token(key, key, &json!({ "sub": "system:serviceaccount:default:ci" }));
    assert_eq!(
        named.client(named.robot().certificate, Some(own)).get(PODS).await.code,
        200
    );
    assert_eq!(agent.last().head.target, Target::TenantWithToken { id: UID.into() });

    let admin = named.client(None, named.fixture.admin().token);
    for path in [PODS, "/metrics", "/kubernetes/cluster/eu/api", DEMO, API] {
        assert_eq!(admin.get(path).await.text, "ok", "{path}");
        assert_eq!(agent.last().head.target, Target::Tenant { id: UID.into() });
        assert_eq!(agent.last().head.path_and_query, path);
    }

    let stranger = Client {
        server_name: Some(format!("{OTHER_UID}.{DOMAIN}")),
        ..admin
    };
    assert_refused(&stranger, "UnrecognisedName").await;
}

#[tokio::test]
async fn invalid_and_reserved_certificates_never_reach_the_tenant() {
    let named = Named::start().await;
    let now = named.now();
    let yesterday = Timestamp::from_millis(now.as_millis() - 86_400_000);
    let spec = client_spec("robot", &[]);
    let own_ca = cert_spec(&load_certs(&named.pki.ca.cert).unwrap()[0]).unwrap();
    let foreign = Ca::generate(&own_ca.common_name, 1, now).unwrap();
    let for_server = LeafSpec {
        client: false,
        server: true,
        ..spec.clone()
    };

    for (certificate, code, reason) in [
        (foreign.issue(&spec, now).unwrap(), 401, "current CA"),
        (named.ca().issue(&for_server, now).unwrap(), 401, "current CA"),
        (named.certificate("robot", &[], yesterday), 401, "expired at"),
        (named.certificate("robot", &[], now.plus(HOUR)), 401, "not valid before"),
        (named.certificate("", &[], now), 401, "malformed"),
        (named.certificate("a", &[" hanse:tenant-admins"], now), 401, "malformed"),
        (named.certificate("a", &["hanse:tenant-admins"], now), 403, "reserved"),
        (named.certificate("a", &["ci", "system:masters"], now), 403, "reserved"),
        (named.certificate("system:node:n", &[], now), 403, "reserved"),
        (named.certificate("hanse:agent", &[], now), 403, "reserved"),
        (named.pki.admin.clone(), 403, "reserved"),
        (named.pki.kubelet_client.clone(), 403, "reserved"),
    ] {
        let status = named.client(Some(certificate), None).get(PODS).await.fails(code);
        assert!(status["message"].as_str().unwrap().contains(reason), "{status}");
    }
    assert_eq!(named.fixture.agent.count(), 0);
    event(&named.fixture, |event| event["responseStatus"]["code"] == 401).await;
}

#[tokio::test]
async fn certificate_without_its_key_fails_the_handshake() {
    let named = Named::start().await;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let other_key = load_key(&generate_key_pair().unwrap().key).unwrap();
    let copied = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
        load_certs(&named.certificate("robot", &[], named.now()).cert).unwrap(),
        provider.key_provider.load_private_key(other_key).unwrap(),
    )));

    for &version in rustls::ALL_VERSIONS {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(load_certs(&named.fixture.ca_pem).unwrap());
        let config = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(copied.clone());

        let connect = async {
            let stream = tokio::net::TcpStream::connect(named.fixture.addr).await?;
            let name = format!("{UID}.{DOMAIN}").try_into().unwrap();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
            connector.connect(name, stream).await?.read_u8().await
        };
        let error = soon(connect).await.unwrap_err();
        assert!(error.to_string().contains("DecryptError"), "{error}");
    }
}

#[tokio::test]
async fn holder_of_a_certificate_impersonates_only_what_the_tenant_allows() {
    let named = Named::start().await;
    let agent = &named.fixture.agent;
    agent.respond(|_, body| {
        let review: Value = serde_json::from_slice(body).unwrap_or_default();
        let allowed = review["spec"]["resourceAttributes"]["name"] != "no";
        Response::new(full_body(json!({ "status": { "allowed": allowed } }).to_string()))
    });
    let robot = named.robot();
    let get_as = async |user, group| {
        let headers = [("impersonate-user", user), ("impersonate-group", group)];
        robot.send(robot.request("GET", PODS, &headers, "")).await
    };

    get_as("eve", "hanse:tenant-admins").await.fails(403);
    assert_eq!(agent.count(), 0);
    get_as("no", "ops").await.fails(403);
    assert_eq!(agent.last().verified.claims.principal.user, "robot");
    get_as("eve", "ops").await.ok();
    assert_eq!(agent.last().verified.claims.principal.user, "eve");
}

#[tokio::test]
async fn redirects_stay_at_the_host_name() {
    let named = Named::start().await;
    named.fixture.agent.respond(|head, _| {
        let location = head.path_and_query.query().unwrap_or_default();
        let response = Response::builder().status(301).header("location", location);
        response.body(empty_body()).unwrap()
    });
    let robot = named.robot();
    assert_eq!(robot.get("/api?/api/v1").await.headers["location"], "/api/v1");
    robot.get("/api?/.//evil.example").await.fails(502);
}

#[tokio::test]
async fn watches_and_sessions_end_when_the_certificate_or_the_connection_is_no_longer_allowed() {
    for loss in ["expiry", "retired", "compromised", "disabled", "source", "replaced"] {
        let mut named = Named::start().await;
        let robot = named.robot();
        let feed = streaming_response(&named.fixture);
        let mut watch = robot.watch(&format!("{PODS}?watch=1")).await;
        feed.send(Ok("{}\n")).await.unwrap();
        assert_eq!(watch.next().await, Some(json!({})), "{loss}");

        let _pods = switching(&named.fixture, || granted("websocket"));
        let mut response = robot.open(robot.request("GET", EXEC, &WEBSOCKET, "")).await;
        let mut session = TokioIo::new(soon(hyper::upgrade::on(&mut response)).await.unwrap());
        named.fixture.agent.respond(|_, _| plain(200, "ok"));

        match loss {
            "expiry" => named.skipped_seconds.store(2 * HOUR.as_secs(), Ordering::SeqCst),
            "retired" => {
                named.activate_new_ca().await;
                named.retire_previous_ca().await;
            }
            "compromised" => named.report_compromise().await,
            "disabled" => named.configure("{enabled: false}").await,
            "source" => named.configure("{enabled: true, allowedSources: [192.0.2.1]}").await,
            _ => named.edit(|tenant| tenant["metadata"]["uid"] = OTHER_UID.into()).await,
        }
        assert_eq!(watch.next().await, None, "{loss}");
        assert!(soon(session.read_u8()).await.is_err(), "{loss}");

        match loss {
            "expiry" | "retired" | "compromised" => drop(robot.get(PODS).await.fails(401)),
            "source" => assert_refused(&robot, "AccessDenied").await,
            _ => assert_refused(&robot, "UnrecognisedName").await,
        }
    }
}

#[tokio::test]
async fn planned_rotation_fails_no_client_until_its_certificate_is_retired() {
    let mut named = Named::start().await;
    let old = named.robot();
    let with_key = named.client(None, named.fixture.admin().token);
    assert_eq!(old.get(PODS).await.code, 200);

    named.activate_new_ca().await;
    let new = named.robot();
    for client in [&old, &new, &with_key] {
        assert_eq!(client.get(PODS).await.code, 200);
    }

    named.retire_previous_ca().await;
    old.get(PODS).await.fails(401);
    for client in [&new, &with_key] {
        assert_eq!(client.get(PODS).await.code, 200);
    }
}

#[tokio::test]
async fn credential_that_a_compromise_has_ended_is_told_so_during_and_after_the_rotation() {
    let mut named = Named::start().await;
    let key = &named.pki.service_account;
    let own = token(key, key, &json!({ "sub": "system:serviceaccount:default:ci" }));
    let clients = [named.robot(), named.client(None, Some(own))];
    let assert_explained = async || {
        for client in &clients {
            let response = client.get("/api").await;
            let status = response.fails(401);
            let message = status["message"].as_str().unwrap();
            assert!(message.contains("compromise") && !message.contains("demo"), "{message}");

            // kubectl shows only the warnings of a failed discovery request.
            assert!(response.headers["warning"].to_str().unwrap().contains(message));
        }
    };

    named.report_compromise().await;
    assert_explained().await;

    named.activate_new_ca().await;
    named.retire_previous_ca().await;
    assert_explained().await;
}

#[tokio::test]
async fn certificate_wakes_its_tenant_and_a_handshake_does_not() {
    let named = Named::start().await;
    let admin = named.fixture.admin();
    let tenant = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    let sleep = json!({ "metadata": { "annotations": { "sleepmode.loft.sh/force": "true" } } });
    admin.merge(&tenant, &sleep).await.ok();
    let robot = named.robot();
    robot.wait_for_code("/readyz", 503).await;

    named.client(None, None).get(PODS).await.fails(401);
    assert_eq!(admin.get(&tenant).await.ok()["status"]["phase"], "Sleeping");

    let held = tokio::spawn(async move { robot.get(PODS).await });
    let is_woken = async || admin.get(&tenant).await.ok()["status"]["sleep"]["lastWake"]["user"] == "certificate:robot";
    eventually("the wake", is_woken).await.unwrap();
    let complete = |tenant: &mut Value| {
        tenant["status"]["phase"] = "Ready".into();
        tenant["status"]["sleep"].as_object_mut().unwrap().remove("transition");
    };
    named.edit(complete).await;
    assert_eq!(soon(held).await.unwrap().code, 200);
}
