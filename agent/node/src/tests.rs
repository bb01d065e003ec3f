//! Tests of joining and running a node, against a hub on loopback.

use crate::state::{CERT, DataDir, SERVERS};
use crate::{JoinOptions, NodeError, RunOptions, join, run};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::nodes::join::NodeBootstrap;
use hanse_base::BoxError;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec, sha256_hex};
use hanse_testkit::{TIMEOUT, eventually, lease_port};
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{
    AgentAuthority, Body, DialError, DialHead, EnrolledAgent, EnrolledNode, EnrolmentToken, Hub, HubConfig, Identity,
    NodeEnrolments, NodeEvents, NodeGrant, NodeRejection, ServerEvents, Settings, StoreHead, TunnelDeps, TunnelIo,
    Upstream,
};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A server that is unavailable for the first enrolment, and renews a node's first certificate at once.
struct Server {
    ca: Arc<Ca>,
    address: std::sync::OnceLock<String>,
    enrolments: AtomicUsize,
    revoked: AtomicBool,
    has_lost_host: AtomicBool,
    deps: TunnelDeps,
}

fn grant() -> NodeGrant {
    NodeGrant {
        tenant: "t1".into(),
        name: "gpu-1".into(),
    }
}

#[async_trait]
impl ServerEvents for Server {
    fn agent_authority(&self) -> Option<AgentAuthority> {
        Some(AgentAuthority {
            ca: self.ca.clone(),
            lifetime: Duration::from_secs(20 * 86_400),
            grace: Duration::ZERO,
        })
    }

    async fn report(&self, _cluster: &str, _report: Bytes) {}

    async fn store_call(&self, _cluster: &str, _head: StoreHead, _body: Body) -> http::Response<Body> {
        panic!("unexpected store call")
    }

    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Err("not an agent's token".into())
    }
}

#[async_trait]
impl NodeEnrolments for Server {
    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledNode, NodeRejection> {
        let token = EnrolmentToken::parse(token).unwrap();
        let retryable = self.enrolments.fetch_add(1, Ordering::SeqCst) == 0;
        if retryable || token.id() == "used" {
            let message = "rejected".into();
            return Err(NodeRejection { message, retryable });
        }
        let leaf = LeafSpec {
            common_name: token.id().into(),
            uris: vec![Identity::Node(token.id().into()).uri()],
            client: true,
            days: 1,
            ..LeafSpec::default()
        };
        let node = json!({
            "name": "gpu-1",
            "labels": { "team": "ml", "node-role.kubernetes.io/gpu": "" },
            "taints": [{ "key": "gpu" }],
            "bootstrapToken": "abcdef.0123456789abcdef",
            "kubeReserved": { "cpu": "1", "pods": "2" },
            "setup": {
                "preJoinCommands": ["umask 077", "echo ran >> $0.runs"],
                "kubeletConfig": { "kubeReserved": { "cpu": "2", "memory": "1Gi" } },
            },
            "clusterDns": "10.96.0.10",
            "servers": { "revision": 1, "servers": [{ "name": "s1", "tunnel": self.address.get() }] },
        });
        let node: NodeBootstrap = serde_json::from_value(node).unwrap();
        Ok(EnrolledNode {
            cert_pem: self.ca.sign_csr(csr_pem, &leaf, self.deps.clock.wall()).unwrap(),
            ca_pem: self.ca.cert_pem().into(),
            join_info: serde_json::to_vec(&node).unwrap().into(),
        })
    }
}

#[async_trait]
impl NodeEvents for Server {
    async fn authorize(&self, _claim: &str, _key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        Ok((!self.revoked.load(Ordering::SeqCst)).then(grant))
    }

    async fn node_dial(&self, _hub: &Hub, _node: &NodeGrant) -> Result<Upstream, DialError> {
        if self.has_lost_host.load(Ordering::SeqCst) {
            return Err(DialError::Failed("the host is lost".to_owned()));
        }
        Ok(Upstream {
            io: TunnelIo::new(tokio::io::join(&b"API server"[..], tokio::io::sink())),
            until: Box::pin(std::future::pending()),
        })
    }

    async fn agent_dial(&self, _hub: &Hub, _cluster: &str, _head: DialHead) -> Result<Upstream, DialError> {
        panic!("unexpected agent")
    }
}

struct Fixture {
    server: Arc<Server>,
    hub: Hub,
    ca_sha256: String,
    options: JoinOptions,
    dir: DataDir,
    temp: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let deps = TunnelDeps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let pki = TestPki::new(deps.clock.wall()).unwrap();
        // The installation is in the first step of a CA rotation.
        let mut ca = pki.authority().key_pair();
        let next = Ca::generate("next", 1, deps.clock.wall()).unwrap();
        ca.cert = hanse_tunnel::ca_bundle::with_generation(1, &[&ca.cert, next.cert_pem()].concat());
        let config = HubConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            credentials: pki.server("s1").unwrap(),
            version: "test".into(),
            settings: Settings::default(),
        };
        let server = Arc::new(Server {
            ca: Arc::new(Ca::load(&ca.cert, &ca.key).unwrap()),
            address: std::sync::OnceLock::new(),
            enrolments: AtomicUsize::new(0),
            revoked: AtomicBool::new(false),
            has_lost_host: AtomicBool::new(false),
            deps: deps.clone(),
        });
        let hub = Hub::start(config, deps, server.clone()).unwrap();
        let address = hub.local_addr().unwrap().to_string();
        server.address.set(address.clone()).unwrap();
        hub.serve_nodes(server.clone());
        // This kubelet records its arguments, and exits.
        let temp = tempfile::tempdir().unwrap();
        let kubelet = temp.path().join("kubelet");
        std::fs::write(&kubelet, "#!/bin/sh\necho \"$@\" >> \"$0.runs\"\n").unwrap();
        std::fs::set_permissions(&kubelet, std::fs::Permissions::from_mode(0o755)).unwrap();
        let options = JoinOptions {
            data_dir: temp.path().join("data"),
            servers: vec![address],
            kubelet: Some(kubelet),
            kubelet_args: vec!["--v=2".into()],
            systemd: false,
            timeout: TIMEOUT,
        };
        Self {
            dir: DataDir::new(&options.data_dir).unwrap(),
            ca_sha256: sha256_hex(&pki.ca().unwrap()),
            server,
            hub,
            options,
            temp,
        }
    }

    async fn join(&self, claim: &str) -> Result<String, NodeError> {
        let token = EnrolmentToken::compose(claim, "the-join-secret", &self.ca_sha256).unwrap();
        join(&self.options, token.text(), &self.server.deps).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_retries_an_unavailable_server_and_is_idempotent() {
    let fixture = Fixture::new();
    assert_eq!(fixture.join("uid-1").await.unwrap(), "gpu-1");
    let state = fixture.dir.state().unwrap();
    assert_eq!(fixture.join("uid-1").await.unwrap(), "gpu-1");
    assert!(matches!(
        fixture.join("uid-2").await,
        Err(NodeError::AlreadyJoined { .. })
    ));
    assert_eq!(fixture.dir.state().unwrap(), state);
    assert_eq!(fixture.server.enrolments.load(Ordering::SeqCst), 3);

    let read = |name: &str| serde_json::from_str::<Value>(&fixture.dir.read(name).unwrap()).unwrap();
    let config = read("kubelet.json");
    let kubeconfig = read("bootstrap.kubeconfig");
    let taint = json!({ "key": "gpu", "value": "", "effect": "NoSchedule" });
    assert_eq!(config["registerWithTaints"], json!([taint]));
    assert_eq!(config["kubeReserved"], json!({ "cpu": "1", "memory": "1Gi" }));
    assert_eq!(fixture.dir.read("preJoinCommands.sh.runs").unwrap(), "ran\n");
    assert_eq!(config["clusterDNS"], json!(["10.96.0.10"]));
    assert_eq!(
        kubeconfig["clusters"][0]["cluster"]["server"],
        "https://240.0.20.25:6443"
    );
    assert_eq!(kubeconfig["users"][0]["user"]["token"], "abcdef.0123456789abcdef");
    for entry in std::fs::read_dir(fixture.dir.root()).unwrap() {
        let path = entry.unwrap().path();
        let content = std::fs::read_to_string(&path).unwrap_or_default();
        let mode = path.metadata().unwrap().permissions().mode();
        assert!(!content.contains("the-join-secret"), "{path:?}");
        assert!(content.is_empty() || mode & 0o077 == 0, "{path:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_kubelet_or_a_rejected_token_leaves_the_machine_free_to_join() {
    let mut fixture = Fixture::new();
    let kubelet = fixture.options.kubelet.replace("no-such-kubelet".into());
    assert!(matches!(fixture.join("uid-1").await, Err(NodeError::MissingProgram(_))));
    assert_eq!(fixture.server.enrolments.load(Ordering::SeqCst), 0);
    fixture.options.kubelet = kubelet;
    assert!(!fixture.join("used").await.unwrap_err().retryable());
    assert!(matches!(fixture.dir.state(), Err(NodeError::NotJoined(_))));
    assert!(fixture.join("uid-1").await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_relays_renews_and_restarts_its_kubelet_until_it_is_revoked() {
    let fixture = Fixture::new();
    fixture.join("uid-1").await.unwrap();
    let dir = &fixture.dir;
    let hub = &fixture.hub;
    let deps = &fixture.server.deps;
    let first_cert = dir.read(CERT).unwrap();
    let listen = ([127, 0, 0, 1], lease_port()).into();
    let options = RunOptions {
        listen,
        ..RunOptions::new(dir.root().to_owned(), "test")
    };
    let check = async {
        eventually("session", async || hub.node_count() == 1).await.unwrap();
        assert!(matches!(Box::pin(run(&options, deps)).await, Err(NodeError::Locked(_))));
        let mut text = String::new();
        let mut client = TcpStream::connect(listen).await.unwrap();
        client.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "API server");

        fixture.server.has_lost_host.store(true, Ordering::SeqCst);
        let aborted = async { TcpStream::connect(listen).await?.read_u8().await };
        assert_eq!(aborted.await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);

        let pod = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = pod.local_addr().unwrap().to_string();
        let mut io = hub.dial_from_node(&grant(), &address).await.unwrap();
        io.write_u8(7).await.unwrap();
        assert_eq!(pod.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
        let refused = hub.dial_from_node(&grant(), "127.0.0.1:1").await.unwrap_err();
        assert!(matches!(refused, DialError::Failed(_)), "{refused:?}");

        let servers = json!([{ "name": "s1", "region": "moved", "tunnel": fixture.server.address.get() }]);
        hub.set_members(json!({ "revision": 2, "servers": servers }).to_string().into());
        eventually("server list", async || dir.read(SERVERS).unwrap().contains("moved"))
            .await
            .unwrap();
        eventually("renewal", async || dir.read(CERT).unwrap() != first_cert)
            .await
            .unwrap();
        eventually("confirmation", async || hub.nodes_with_ca_generation(1) == ["uid-1"])
            .await
            .unwrap();
        assert!(dir.read(CERT).unwrap().ends_with(fixture.server.ca.cert_pem()));
        let runs = || std::fs::read_to_string(fixture.temp.path().join("kubelet.runs")).unwrap_or_default();
        eventually("restart", async || runs().lines().count() >= 2)
            .await
            .unwrap();
        assert!(runs().contains("--hostname-override=gpu-1 --node-labels=team=ml ") && runs().contains("--v=2\n"));

        fixture.server.revoked.store(true, Ordering::SeqCst);
        hub.recheck_nodes(Some("uid-1"));
    };
    let both = async { tokio::join!(Box::pin(run(&options, deps)), Box::pin(check)) };
    let (outcome, ()) = tokio::time::timeout(TIMEOUT * 2, both).await.unwrap();
    assert!(matches!(outcome, Err(NodeError::Revoked(_))), "{outcome:?}");
}
