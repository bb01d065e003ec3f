//! Tests a complete agent against a real tunnel hub: enrolment, intents and reports.

use hanse_agent::{Agent, AgentConfig, AgentError, Deps};
use hanse_api::fleet::intent::{AgentReport, Intent};
use hanse_api::fleet::server_list::{ServerEndpoint, ServerList};
use hanse_base::BoxError;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::config::load;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_crypto::pki::{LeafSpec, cert_key_sha256, load_certs, sha256_hex};
use hanse_testkit::{AddressBlock, eventually};
use hanse_tunnel::hub::TunnelDeps;
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{
    AgentHub, Body, EnrolledAgent, EnrolmentToken, Hub, HubConfig, Identity, ServerEvents, Settings, StoreHead,
    empty_body,
};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Default)]
struct Recorded {
    enrolments: Vec<String>,
    reports: Vec<AgentReport>,
}

struct FakeServer {
    pki: TestPki,
    recorded: Mutex<Recorded>,
}

#[async_trait::async_trait]
impl ServerEvents for FakeServer {
    async fn report(&self, cluster: &str, report: bytes::Bytes) {
        assert_eq!(cluster, "eu");
        self.recorded
            .lock()
            .unwrap()
            .reports
            .push(serde_json::from_slice(&report).unwrap());
    }

    async fn store_call(&self, _cluster: &str, _head: StoreHead, _body: Body) -> http::Response<Body> {
        http::Response::new(empty_body())
    }

    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        self.recorded.lock().unwrap().enrolments.push(token.to_owned());
        if token.contains("used") {
            return Err("the token was used before; create another".into());
        }
        let spec = LeafSpec {
            common_name: "eu".into(),
            uris: vec![Identity::Agent("eu".into()).uri()],
            client: true,
            days: 1,
            ..LeafSpec::default()
        };
        let ca = self.pki.authority();
        let cert_pem = ca.sign_csr(csr_pem, &spec, SystemClock::new().wall()).unwrap();
        Ok(EnrolledAgent {
            cert_pem,
            ca_pem: ca.cert_pem().to_owned(),
            cluster: "eu".into(),
        })
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    block: AddressBlock,
    server: Arc<FakeServer>,
    hub: Hub,
    supervisor: Supervisor,
}

impl Fixture {
    fn new() -> Self {
        let pki = TestPki::new(SystemClock::new().wall()).unwrap();
        let supervisor = Supervisor::default();
        let config = HubConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            credentials: pki.server("eu-1").unwrap(),
            version: "test".into(),
            settings: Settings::default(),
        };
        let deps = TunnelDeps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
        };
        let server = Arc::new(FakeServer {
            pki,
            recorded: Mutex::default(),
        });
        let hub = Hub::start(config, deps, server.clone()).unwrap();
        Self {
            dir: tempfile::tempdir().unwrap(),
            block: AddressBlock::lease().unwrap(),
            server,
            hub,
            supervisor,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self, cluster: &str) -> AgentConfig {
        let tools = self.path("tools");
        std::fs::create_dir_all(&tools).unwrap();
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
            std::fs::write(tools.join(name), crate::tenant_failures::SCRIPT_START).unwrap();
            std::fs::set_permissions(tools.join(name), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        }
        std::fs::write(self.path("ca.crt"), self.server.pki.authority().cert_pem()).unwrap();
        let dir = self.dir.path().display();
        let text = format!(
            "cluster = \"{cluster}\"\ndata_dir = \"{dir}/agent\"\nca_file = \"{dir}/ca.crt\"\n\
             enrolment_token_file = \"{dir}/token\"\nkube_tools = \"{dir}/tools\"\n\
             isolation.separate_users = false\n\
             listen_address = \"{}\"\n\n\
             [[server]]\nname = \"eu-1\"\nregion = \"eu\"\naddress = \"{}\"\n",
            self.block.ip(1, 1),
            self.hub.local_addr().unwrap(),
        );
        std::fs::write(self.path("agent.toml"), text).unwrap();
        load(&self.path("agent.toml")).unwrap()
    }

    fn write_token(&self, secret: &str) {
        self.write_token_with_id("id", secret);
    }

    fn write_token_with_id(&self, id: &str, secret: &str) {
        let ca = self.server.pki.ca().unwrap();
        let token = EnrolmentToken::compose(id, secret, &sha256_hex(&ca)).unwrap();
        std::fs::write(self.path("token"), token.text()).unwrap();
    }

    fn start(&self, cluster: &str) -> (Supervisor, tokio::task::JoinHandle<Result<(), AgentError>>) {
        let supervisor = Supervisor::default();
        let deps = Deps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
            version: "v9".into(),
        };
        (supervisor, tokio::spawn(Agent::run(self.config(cluster), deps)))
    }
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_enrols_once_then_applies_intents_and_reports() {
    let fixture = Fixture::new();
    fixture.write_token("secret");
    let (supervisor, run) = fixture.start("eu");
    eventually("it to connect", async || {
        fixture.hub.sessions().iter().any(|s| s.cluster == "eu")
    })
    .await
    .unwrap();
    for file in ["agent.crt", "agent.key"] {
        assert_eq!(mode(&fixture.path("agent").join(file)), 0o600);
    }
    let intent = Intent {
        cluster: "eu".into(),
        epoch: 2,
        revision: 7,
        ..Intent::default()
    };
    assert!(
        fixture
            .hub
            .send_intent("eu", serde_json::to_vec(&intent).unwrap().into())
    );
    let reported = |revision: i64| {
        let recorded = fixture.server.recorded.lock().unwrap();
        recorded
            .reports
            .iter()
            .any(|report| report.intent_revision == revision && report.version == "v9")
    };
    eventually("the report to name the intent", async || reported(7))
        .await
        .unwrap();
    supervisor.shut_down(Duration::from_secs(5)).await;
    run.await.unwrap().unwrap();

    // The token is no longer needed and is not sent again.
    std::fs::remove_file(fixture.path("token")).unwrap();
    let (supervisor, run) = fixture.start("eu");
    eventually("it to connect again", async || {
        fixture.hub.sessions().len() == 1 && reported(7)
    })
    .await
    .unwrap();
    assert_eq!(fixture.server.recorded.lock().unwrap().enrolments.len(), 1);
    supervisor.shut_down(Duration::from_secs(5)).await;
    run.await.unwrap().unwrap();
    fixture.supervisor.shut_down(Duration::from_secs(5)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_errors_explain_the_cause() {
    let fixture = Fixture::new();
    let startup_error = async |cluster: &str| {
        let (_supervisor, run) = fixture.start(cluster);
        error_chain(&run.await.unwrap().unwrap_err())
    };
    let text = startup_error("eu").await;
    assert!(text.contains("cannot read") && text.contains("token"), "{text}");
    std::fs::write(fixture.path("token"), "nonsense").unwrap();
    let text = startup_error("eu").await;
    assert!(text.contains("not an enrolment token"), "{text}");
    fixture.write_token("used");
    let text = startup_error("eu").await;
    assert!(text.contains("the token was used before"), "{text}");
    fixture.write_token("secret");
    let text = startup_error("us").await;
    assert!(
        text.contains("for cluster \"eu\", but agent.toml specifies \"us\""),
        "{text}"
    );
    assert!(
        !fixture.path("agent/agent.crt").exists(),
        "a certificate of another cluster must not be stored"
    );
    std::fs::remove_file(fixture.path("tools/kube-scheduler")).unwrap();
    let mut config = fixture.config("eu");
    config.kube_tools = Some(fixture.path("nowhere"));
    let deps = Deps {
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
        version: "v9".into(),
    };
    let text = error_chain(&Agent::run(config, deps).await.unwrap_err());
    assert!(text.contains("kube-scheduler not found in"), "{text}");
    fixture.supervisor.shut_down(Duration::from_secs(5)).await;
}

/// SHA-256 of the key in the agent's certificate.
fn agent_key_hash(fixture: &Fixture) -> String {
    let cert = std::fs::read_to_string(fixture.path("agent/agent.crt")).unwrap();
    cert_key_sha256(&load_certs(&cert).unwrap()[0]).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_agent_re_enrols_with_a_new_token_and_key() {
    let fixture = Fixture::new();
    fixture.write_token("secret");
    let (supervisor, run) = fixture.start("eu");
    eventually("it to connect", async || fixture.hub.sessions().len() == 1)
        .await
        .unwrap();
    let first = agent_key_hash(&fixture);
    let members = ServerList {
        revision: 1,
        servers: vec![ServerEndpoint {
            name: "eu-1".into(),
            region: "eu".into(),
            tunnel: fixture.hub.local_addr().unwrap().to_string(),
            ..ServerEndpoint::default()
        }],
        ..ServerList::default()
    };
    fixture.hub.set_members(serde_json::to_vec(&members).unwrap().into());
    eventually("it to keep the list of servers", async || {
        fixture.path("agent/servers.json").exists()
    })
    .await
    .unwrap();
    fixture.hub.set_agent_keys([("eu".to_owned(), String::new())].into());
    eventually("it to be sent away", async || fixture.hub.sessions().is_empty())
        .await
        .unwrap();
    // A rejected token is tried only once.
    fixture.write_token_with_id("id-2", "used");
    let attempts = |token_id: &str| {
        let recorded = fixture.server.recorded.lock().unwrap();
        recorded
            .enrolments
            .iter()
            .filter(|token| token.contains(token_id))
            .count()
    };
    eventually("it to show the token", async || attempts("id-2") == 1)
        .await
        .unwrap();
    fixture.write_token_with_id("id-3", "secret");
    eventually("it to enrol", async || agent_key_hash(&fixture) != first)
        .await
        .unwrap();
    fixture
        .hub
        .set_agent_keys([("eu".to_owned(), agent_key_hash(&fixture))].into());
    eventually("it to be back", async || fixture.hub.sessions().len() == 1)
        .await
        .unwrap();
    assert_eq!((attempts("id-2"), attempts("id-3")), (1, 1));
    assert!(!fixture.path("agent/agent.key.new").exists());
    supervisor.shut_down(Duration::from_secs(5)).await;
    run.await.unwrap().unwrap();
    // The new identity is persisted.
    let (supervisor, run) = fixture.start("eu");
    eventually("it to connect again", async || fixture.hub.sessions().len() == 1)
        .await
        .unwrap();
    supervisor.shut_down(Duration::from_secs(5)).await;
    run.await.unwrap().unwrap();
    fixture.supervisor.shut_down(Duration::from_secs(5)).await;
}
