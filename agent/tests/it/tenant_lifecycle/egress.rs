//! Tests a tenant's network access with real binaries. A hostile administrator points everything that the API server
//! dials at listeners on the host, and uses an aggregated API and a webhook that the operator has allowed.

use super::{Fixture, Kubectl, wait_ready};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hanse_agent::{Agent, AgentConfig, PortRange};
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_testkit::{TIMEOUT, eventually};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const DENIED: &str = "egress denied";
const SIMULATED: &str = "this pod is simulated";
const WHOAMI: &str = "get --raw /apis/allowed.example.com/v1/whoami";
/// A request that the test's webhooks intercept.
const CREATE_QUOTA: &str = "create quota q --dry-run=server";

/// A listener on the host that no connection may reach.
struct Canary(std::net::TcpListener);

impl Canary {
    fn at(address: impl std::net::ToSocketAddrs) -> Self {
        let listener = std::net::TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn port(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }

    fn assert_untouched(&self) {
        assert!(self.0.accept().is_err(), "a connection reached a listener on the host");
    }
}

/// The tenant's administrator.
struct Admin<'a> {
    fixture: &'a Fixture,
    kubectl: Kubectl,
    /// CA of the allowed server, in base64.
    ca_bundle: String,
}

impl Admin<'_> {
    async fn apply(&self, api_version: &str, kind: &str, name: &str, mut object: Value) {
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        object["metadata"] = json!({ "name": name });
        let path = self.fixture.dir.path().join("object.json");
        std::fs::write(&path, object.to_string()).unwrap();
        let args = format!("apply --validate=false --server-side -f {}", path.display());
        self.kubectl.ok(&args).await;
    }

    /// Repeats a command until its output or error contains all of `words`.
    async fn expect(&self, args: &str, words: &[&str]) {
        eventually(&format!("`kubectl {args}` to print {words:?}"), async || {
            let text = self.kubectl.run(args).await.unwrap_or_else(|error| error);
            words.iter().all(|word| text.contains(word)).then_some(()).ok_or(text)
        })
        .await
        .unwrap();
    }

    /// Checks that a streaming command fails with `message`, over both WebSocket and SPDY.
    async fn expect_stream_error(&self, args: &str, message: &str) {
        for websockets in ["true", "false"] {
            let mut command = self.kubectl.command(args);
            command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets);
            command.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", websockets);
            let output = command.stdin(Stdio::null()).output();
            let output = tokio::time::timeout(TIMEOUT, output).await.unwrap().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && error.contains(message), "{args}: {error}");
        }
    }

    /// Replaces the tenant's webhook, and waits until a request through it fails with `message`.
    async fn expect_webhook(&self, name: &str, mut client_config: Value, message: &str) {
        let name = format!("{name}.example.com");
        client_config["caBundle"] = self.ca_bundle.clone().into();
        let webhook = json!({
            "name": name,
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": client_config,
            "rules": [{
                "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["resourcequotas"],
            }],
        });
        let version = "admissionregistration.k8s.io/v1";
        let kind = "ValidatingWebhookConfiguration";
        self.apply(version, kind, "hook", json!({ "webhooks": [webhook] }))
            .await;
        self.expect(CREATE_QUOTA, &[&name, message]).await;
    }

    /// Registers the API `NAME.example.com`, served by the Service `name`.
    async fn register_api(&self, name: &str, port: u16) {
        let spec = json!({
            "group": format!("{name}.example.com"),
            "version": "v1",
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
            "caBundle": self.ca_bundle,
            "service": { "namespace": "default", "name": name, "port": port },
        });
        let name = format!("v1.{name}.example.com");
        let object = json!({ "spec": spec });
        self.apply("apiregistration.k8s.io/v1", "APIService", &name, object)
            .await;
    }

    /// Creates a Node with a forged address, and a running pod of the same name on it.
    async fn forge_node(&self, name: &str, address: &str, port: u16) {
        let status = json!({
            "addresses": [{ "type": "InternalIP", "address": address }],
            "daemonEndpoints": { "kubeletEndpoint": { "Port": port } },
        });
        self.apply("v1", "Node", name, json!({})).await;
        let patch = json!({ "status": status });
        let args = format!("patch node {name} --subresource=status --type=merge -p {patch}");
        self.kubectl.ok(&args).await;
        let spec = json!({ "nodeName": name, "containers": [{ "name": "c", "image": "x" }] });
        self.apply("v1", "Pod", name, json!({ "spec": spec })).await;
        let patch = json!({ "status": { "phase": "Running", "podIP": "192.0.2.1" } });
        let args = format!("patch pod {name} --subresource=status -p {patch}");
        self.kubectl.ok(&args).await;
    }
}

/// Checks the egress of a running tenant whose agent has stopped. Returns the agent that serves the tenant afterwards.
pub(super) async fn reaches_only_its_own_nodes_and_the_allow_list(fixture: &Fixture) -> (Arc<Agent>, Supervisor) {
    // The neighbour listens among the tenants' ports, as another tenant's kwok does. Even a rule must not open it.
    let among_tenants = SocketAddr::from((fixture.block.as_ref().unwrap().ip(1, 1), PortRange::default().last));
    let neighbour = Canary::at(among_tenants);
    let [canary, allowed] = ["127.0.0.1:0"; 2].map(Canary::at);
    let allowed_port = allowed.port();
    let configure = |config: &mut AgentConfig, exec_on_host| {
        config.simulation.exec_on_host = exec_on_host;
        let rules = [format!("127.0.0.1:{allowed_port}"), among_tenants.to_string()];
        config.egress.allow = rules.map(|rule| rule.parse().unwrap()).to_vec();
    };

    let old_kwok = fixture.pids()["kwok"];
    let (agent, supervisor) = fixture.agent_with(|config| configure(config, false)).await;
    let is_restarted = async || fixture.pids().get("kwok").is_some_and(|pid| *pid != old_kwok);
    eventually("kwok to restart without exec", is_restarted).await.unwrap();
    wait_ready(&agent, fixture).await;

    let ca = Ca::generate("allowed", 1, SystemClock::new().wall()).unwrap();
    let mut admin = Admin {
        fixture,
        kubectl: fixture.kubectl(&agent).await,
        ca_bundle: STANDARD.encode(ca.cert_pem()),
    };
    admin.expect("run p --image=nginx", &["created"]).await;
    admin.expect("get pod p", &["Running"]).await;
    admin.expect("logs p", &["This pod is simulated"]).await;

    Box::pin(exec_says_that_the_pod_is_simulated(&admin)).await;
    Box::pin(port_forward_serves_many_requests(&admin)).await;
    Box::pin(forged_nodes_are_denied(&admin, canary.port(), among_tenants)).await;
    Box::pin(extensions_on_the_host_are_denied(&admin, canary.port())).await;
    Box::pin(start_allowed_server(&admin, allowed, &ca, canary.port())).await;
    Box::pin(allowed_server_works_but_cannot_redirect(&admin, allowed_port)).await;

    // A new agent serves the running API server. It also turns on exec, which restarts only kwok.
    let api_server = fixture.pids()["kube-apiserver"];
    supervisor.shut_down(Duration::from_secs(2)).await;
    drop(agent);
    let (agent, supervisor) = fixture.agent_with(|config| configure(config, true)).await;
    admin.kubectl = fixture.kubectl(&agent).await;
    admin.expect(WHOAMI, &["user=ann"]).await;
    admin.expect("exec p -- expr 40 + 2", &["42\n"]).await;
    admin.expect_stream_error("exec -i p -- cat", SIMULATED).await;
    assert_eq!(fixture.pids()["kube-apiserver"], api_server);
    canary.assert_untouched();
    neighbour.assert_untouched();

    (agent, supervisor)
}

async fn exec_says_that_the_pod_is_simulated(admin: &Admin<'_>) {
    let file = admin.fixture.dir.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let copy = format!("cp {} p:/tmp/file", file.display());
    for args in ["exec p -- true", "exec -i p -- cat", &copy] {
        admin.expect_stream_error(args, SIMULATED).await;
    }
}

async fn port_forward_serves_many_requests(admin: &Admin<'_>) {
    let mut command = admin.kubectl.command("port-forward p :80");
    let mut forward = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(forward.stdout.take().unwrap()).lines();
    let line = output.next_line().await.unwrap().unwrap();
    let address = line.split(' ').find(|word| word.starts_with("127.0.0.1:")).unwrap();
    let requests = async {
        for _ in 0..400 {
            // Like most clients, this one does not send `Connection: close`.
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\nHost: p\r\n\r\n").await.unwrap();
            let mut response = Vec::new();
            while !response.ends_with(b"no container runs.\n") {
                assert!(stream.read_buf(&mut response).await.unwrap() > 0);
            }
        }
    };
    tokio::time::timeout(TIMEOUT, requests).await.unwrap();
    forward.kill().await.unwrap();
    admin.fixture.log_step("400 requests were forwarded");
}

async fn forged_nodes_are_denied(admin: &Admin<'_>, canary: u16, neighbour: SocketAddr) {
    for (name, address, port) in [
        ("loopback", "127.0.0.1", canary),
        ("any", "0.0.0.0", canary),
        ("mapped", "::ffff:127.0.0.1", canary),
        ("named", "localhost", canary),
        ("neighbour", &neighbour.ip().to_string(), neighbour.port()),
        ("remote", "192.0.2.1", canary),
    ] {
        admin.forge_node(name, address, port).await;
        let args = format!("logs {name} --insecure-skip-tls-verify-backend");
        admin.expect(&args, &[DENIED]).await;
    }
    for args in ["exec loopback -- true", "attach loopback", "port-forward loopback :80"] {
        admin.expect_stream_error(args, DENIED).await;
    }
    admin.kubectl.ok("expose pod p --port=80").await;
    for (path, message) in [
        ("nodes/remote", DENIED),
        ("nodes/remote:80", DENIED),
        ("namespaces/default/pods/remote:80", DENIED),
        ("namespaces/default/pods/p:80", "are simulated"),
        ("namespaces/default/services/p:80", "are simulated"),
    ] {
        admin
            .expect(&format!("get --raw /api/v1/{path}/proxy/"), &[message])
            .await;
    }
    // This resource would probe fixed ports of the host, without the egress selector.
    admin.expect("get --raw /api/v1/componentstatuses", &["NotFound"]).await;
}

async fn extensions_on_the_host_are_denied(admin: &Admin<'_>, canary: u16) {
    let url = json!({ "url": format!("https://127.0.0.1:{canary}/") });
    admin.expect_webhook("url", url.clone(), DENIED).await;
    let external_name = "create service externalname host --external-name=localhost";
    admin.kubectl.ok(external_name).await;
    let service = json!({ "service": { "namespace": "default", "name": "host", "port": canary } });
    admin.expect_webhook("service", service, DENIED).await;

    let version = |name: &str, storage: bool| {
        let schema = json!({ "openAPIV3Schema": { "type": "object" } });
        json!({ "name": name, "served": true, "storage": storage, "schema": schema })
    };
    let spec = json!({
        "group": "crd.example.com",
        "scope": "Cluster",
        "names": { "plural": "things", "kind": "Thing" },
        "versions": [version("v1", true), version("v2", false)],
        "conversion": { "strategy": "Webhook", "webhook": { "conversionReviewVersions": ["v1"], "clientConfig": url } },
    });
    let api_version = "apiextensions.k8s.io/v1";
    let kind = "CustomResourceDefinition";
    let object = json!({ "spec": spec });
    admin.apply(api_version, kind, "things.crd.example.com", object).await;
    let path = admin.fixture.dir.path().join("thing.json");
    let thing = json!({ "apiVersion": "crd.example.com/v2", "kind": "Thing", "metadata": { "name": "a" } });
    std::fs::write(&path, thing.to_string()).unwrap();
    let args = format!("create --raw /apis/crd.example.com/v2/things -f {}", path.display());
    admin.expect(&args, &[DENIED]).await;

    admin.register_api("host", canary).await;
    let condition = "get apiservice v1.host.example.com -o jsonpath={.status.conditions[0].message}";
    admin.expect(condition, &[DENIED]).await;
    admin.kubectl.ok("delete apiservice v1.host.example.com").await;
}

/// Serves an aggregated API that trusts the front-proxy CA which the tenant publishes, as real ones do.
async fn start_allowed_server(admin: &Admin<'_>, listener: Canary, ca: &Ca, canary: u16) {
    let config_map = "get configmap extension-apiserver-authentication -n kube-system -o jsonpath={.data}";
    admin.expect(config_map, &["requestheader-client-ca-file"]).await;
    let data: Value = serde_json::from_str(&admin.kubectl.ok(config_map).await).unwrap();
    assert_eq!(data["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
    assert_eq!(data["requestheader-username-headers"], r#"["X-Remote-User"]"#);
    assert_ne!(data["requestheader-client-ca-file"], data["client-ca-file"]);
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(load_certs(data["requestheader-client-ca-file"].as_str().unwrap()).unwrap());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let spec = LeafSpec {
        common_name: "allowed".into(),
        dns: vec!["allowed.default.svc".into()],
        ips: vec![[127, 0, 0, 1].into()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let pair = ca.issue(&spec, SystemClock::new().wall()).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.allow_unauthenticated().build().unwrap())
        .with_single_cert(load_certs(&pair.cert).unwrap(), load_key(&pair.key).unwrap())
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::from_std(listener.0).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let Ok(stream) = handshake.await else { return };
                let authenticated = stream.get_ref().1.peer_certificates().is_some();
                let service = hyper::service::service_fn(move |request| {
                    std::future::ready(Ok::<_, Infallible>(respond(&request, authenticated, canary)))
                });
                let http = hyper::server::conn::http1::Builder::new();
                let _ended = http.serve_connection(TokioIo::new(stream), service).await.is_ok();
            });
        }
    });
}

fn respond(request: &Request<Incoming>, authenticated: bool, canary: u16) -> Response<Full<Bytes>> {
    let response = Response::builder();
    let (response, body) = match request.uri().path().rsplit('/').next().unwrap() {
        "v1" if authenticated => {
            let list = json!({ "kind": "APIResourceList", "groupVersion": "allowed.example.com/v1", "resources": [] });
            (response.header("content-type", "application/json"), list.to_string())
        }
        "whoami" if authenticated => {
            let user = request.headers()["x-remote-user"].to_str().unwrap();
            (response, format!("user={user}"))
        }
        "review" => (response.status(418), String::new()),
        // The OpenAPI download gets a redirect too.
        _ => {
            let location = format!("http://127.0.0.1:{canary}/");
            (response.status(307).header("location", location), String::new())
        }
    };
    response.body(body.into()).unwrap()
}

async fn allowed_server_works_but_cannot_redirect(admin: &Admin<'_>, port: u16) {
    let external_name = "create service externalname allowed --external-name=localhost";
    admin.kubectl.ok(external_name).await;
    admin.register_api("allowed", port).await;
    let condition = "get apiservice v1.allowed.example.com -o jsonpath={.status.conditions[0].message}";
    admin.expect(condition, &["all checks passed"]).await;
    admin.expect(WHOAMI, &["user=ann"]).await;

    let url = |path: &str| json!({ "url": format!("https://127.0.0.1:{port}{path}") });
    let service = |name: &str, port: u16, path: &str| json!({ "service": { "namespace": "default", "name": name, "port": port, "path": path } });
    for (name, client_config, message) in [
        ("a", url("/review"), "status code 418"),
        ("b", service("allowed", port, "/review"), "status code 418"),
        ("c", url("/redirect"), DENIED),
        ("d", service("allowed", port, "/redirect"), DENIED),
        // This client bypasses the egress selector, so no redirect may reach it.
        (
            "e",
            service("kubernetes", 443, "/apis/allowed.example.com/v1/x"),
            "redirect",
        ),
    ] {
        admin.expect_webhook(name, client_config, message).await;
    }
    // The kubelet client has no front-proxy certificate, so the agent ends the handshake.
    admin.forge_node("listed", "127.0.0.1", port).await;
    let args = "logs listed --insecure-skip-tls-verify-backend";
    admin.expect(args, &["tls: "]).await;
}
