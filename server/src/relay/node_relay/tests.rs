//! Tests of the relay with a real hub, agents and nodes on loopback.

use super::*;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::status::Status;
use hanse_base::BoxError;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_crypto::pki::{generate_key_pair, sha256_hex};
use hanse_nodes::credentials::{Issuer, MANUAL_TOKEN_LIFETIME};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Op};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use hanse_testkit::eventually;
use hanse_tunnel::testing::TestPki;
use hanse_tunnel::{
    AgentEvents, AgentHub, Body, Credentials, Dialer, DialerConfig, EnrolledAgent, HubConfig, PeerRelay, RequestHead,
    ServerAddress, ServerEvents, Servers, Settings, StoreHead, TunnelDeps, TunnelError, UpgradeOutcome, Uplink,
    enrol_node,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(hanse_testkit::TIMEOUT, future).await.unwrap()
}

/// The hosts of each tenant. Only `t1` has keys.
struct Placement {
    stores: Mutex<BTreeMap<String, TenantStoreSpec>>,
    sealed_pki: String,
}

fn hosted_by(cluster: &str, epoch: u64) -> TenantStoreSpec {
    let mut store = TenantStoreSpec {
        cluster: cluster.to_owned(),
        ..TenantStoreSpec::default()
    };
    while store.epochs.current() < epoch {
        store.epochs.advance();
    }
    store
}

impl Placement {
    fn store(&self, tenant: &str) -> Option<TenantStoreSpec> {
        self.stores.lock().unwrap().get(tenant).cloned()
    }

    /// Changes the hosts of `t1`.
    fn change(&self, change: impl FnOnce(&mut TenantStoreSpec)) {
        change(self.stores.lock().unwrap().get_mut("t1").unwrap());
    }

    /// Gives `t1` a ready standby, which has epoch 4.
    fn add_standby(&self, cluster: &str) {
        self.change(|store| store.add_standby(cluster, 0, Timestamp::default()));
    }
}

impl Tenants for Placement {
    fn routes(&self, tenant: &str) -> Option<Routes> {
        let store = self.store(tenant)?;
        Some(Routes {
            primary: store.cluster.clone(),
            ready_standby: store.epochs.standby().map(|standby| standby.cluster.clone()),
            prefers_standby: false,
            second: store.epochs.second().map(|second| second.cluster.clone()),
        })
    }

    fn epoch(&self, cluster: &str, tenant: &str) -> Option<u64> {
        let store = self.store(tenant)?;
        store.host(cluster).map(|host| host.epoch)
    }

    fn check(&self, cluster: &str, tenant: &str, epoch: u64) -> Result<(), HostCheckError> {
        if self.epoch(cluster, tenant) == Some(epoch) {
            return Ok(());
        }
        let tenant = tenant.to_owned();
        Err(match self.store(&tenant) {
            None => HostCheckError::UnknownTenant { tenant },
            Some(store) if epoch > store.epochs.highest() => HostCheckError::UnknownEpoch { tenant, called: epoch },
            Some(_) => HostCheckError::WrongHost {
                tenant,
                cluster: cluster.to_owned(),
            },
        })
    }

    fn namespace(&self, _tenant: &str) -> Option<String> {
        Some("p-shop".to_owned())
    }

    fn settings(&self, tenant: &str) -> Option<(String, ControlPlaneConfig)> {
        let config = ControlPlaneConfig {
            service_cidr: "172.20.0.0/16".into(),
            ..ControlPlaneConfig::default()
        };
        (tenant == "t1").then(|| (self.sealed_pki.clone(), config))
    }
}

/// An agent or a node. Each connection to it starts with a line that says who was asked for what, and stays open.
/// The one named `leaving` rejects all connections.
struct Peer(String);

#[async_trait]
impl AgentEvents for Peer {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> http::Response<Body> {
        panic!("unexpected request")
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        panic!("unexpected upgrade")
    }

    fn intent(&self, _server: &str, _intent: Bytes) {}

    async fn dial(&self, head: DialHead) -> Result<Upstream, DialError> {
        if self.0 == "leaving" {
            return Err(DialError::Failed("the host is leaving".to_owned()));
        }
        let (near, mut far) = tokio::io::duplex(1024);
        let line = format!("{} {}{}\n", self.0, head.tenant, head.address);
        far.write_all(line.as_bytes()).await.unwrap();
        let until = Box::pin(async move {
            let _open = far;
            std::future::pending::<()>().await;
        });
        let io = TunnelIo::new(near);
        Ok(Upstream { io, until })
    }
}

struct NoStore;

#[async_trait]
impl ServerEvents for NoStore {
    async fn report(&self, _cluster: &str, _report: Bytes) {}

    async fn store_call(&self, _cluster: &str, _head: StoreHead, _body: Body) -> http::Response<Body> {
        panic!("unexpected store call")
    }

    async fn enrol(&self, _token: &str, _csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        Err("not an agent's token".into())
    }
}

/// Suspends all machines while it is true.
#[async_trait]
impl Permissions for AtomicBool {
    async fn check(&self, _claim: &NodeClaim) -> ApiResult<()> {
        match self.load(Ordering::SeqCst) {
            true => Err(Box::new(Status::new(Reason::Forbidden, "kim has left"))),
            false => Ok(()),
        }
    }
}

/// One server. The agent `eu` hosts the tenant `t1` at epoch 3, and `us` hosts `t2` at epoch 1.
struct Fixture {
    deps: TunnelDeps,
    pki: TestPki,
    hub: Hub,
    objects: Objects,
    issuer: Issuer,
    placement: Arc<Placement>,
    is_suspended: Arc<AtomicBool>,
    tenant_ca: String,
}

impl Fixture {
    async fn new() -> Self {
        let clock = PauseFreeClock::shared();
        let rng = SystemRng::shared();
        let supervisor = Supervisor::default();
        let store = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: clock.clone(),
            rng: rng.clone(),
            supervisor: supervisor.clone(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, store).unwrap());
        let pki = TestPki::new(clock.wall()).unwrap();
        let sealer = Sealer::from_key(&[7; 32]).unwrap();
        let keys = tenant_pki::generate("t1", clock.wall()).unwrap();
        let hosts = [("t1", "eu", 3), ("t2", "us", 1)].map(|(id, host, epoch)| (id.into(), hosted_by(host, epoch)));
        let placement = Arc::new(Placement {
            stores: Mutex::new(BTreeMap::from(hosts)),
            sealed_pki: tenant_pki::seal(&sealer, &*rng, "t1", &keys).unwrap(),
        });
        let config = HubConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            credentials: pki.server("s1").unwrap(),
            version: "test".into(),
            settings: Settings::default(),
        };
        let deps = TunnelDeps { clock, rng, supervisor };
        let hub = Hub::start(config, deps.clone(), Arc::new(NoStore)).unwrap();
        let ca = pki.authority().key_pair();
        let is_suspended = Arc::new(AtomicBool::new(false));
        let relay = NodeRelay {
            permissions: is_suspended.clone(),
            registries: Registries::default(),
            objects: objects.clone(),
            tenants: placement.clone(),
            ca: Arc::new(Ca::load(&ca.cert, &ca.key).unwrap()),
            sealer: sealer.clone(),
            clock: deps.clock.clone(),
            metrics: Metrics::new(&Registry::new()),
            from_node: Direction::new("from_node", Meter::new("from")),
            to_node: Direction::new("to_node", Meter::new("to")),
        };
        relay.serve(&hub, &deps.supervisor);
        let server = json!({ "spec": { "tunnel": hub.local_addr().unwrap().to_string() } });
        create(&objects, ObjectKey::new(&SERVERS, "", "s1"), &server).await;
        let tenant = json!({ "metadata": { "uid": "t1" }, "spec": {}, "status": { "kubernetesVersion": "v1.34.3" } });
        let key = ObjectKey::new(&hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES, "p", "t");
        create(&objects, key, &tenant).await;
        Self {
            issuer: Issuer {
                sealer,
                rng: deps.rng.clone(),
                ca_sha256: sha256_hex(&pki.ca().unwrap()),
                ca_pem: String::new(),
                public_names: Arc::new(|_| false),
            },
            tenant_ca: keys.ca.cert.clone(),
            deps,
            pki,
            hub,
            objects,
            placement,
            is_suspended,
        }
    }

    /// Creates the claim `name` of the tenant `t1`, with the UID `uid-<name>`.
    async fn claim(&self, name: &str) -> EnrolmentToken {
        let metadata = json!({ "namespace": "p", "name": name, "uid": format!("uid-{name}") });
        let claim = json!({ "metadata": metadata, "spec": { "vClusterRef": "t" }, "status": { "tenantUID": "t1" } });
        create(&self.objects, ObjectKey::new(&NODE_CLAIMS, "p", name), &claim).await;
        let claim = serde_json::from_value(claim).unwrap();
        let now = self.deps.clock.wall();
        let issued = self.issuer.issue(&self.objects, &claim, MANUAL_TOKEN_LIFETIME, now);
        let (join, ops) = issued.await.unwrap();
        self.objects.commit(ops).await.unwrap();
        join.token
    }

    /// Enrols a new key.
    async fn enrol(&self, token: &EnrolmentToken) -> Result<(Credentials, Bytes), TunnelError> {
        let address = self.hub.local_addr()?.to_string();
        let key = generate_key_pair().unwrap().key;
        let node = enrol_node(&address, token, &key, &Settings::default(), &self.deps.clock).await?;
        Ok((
            Credentials::from_pem(&node.cert_pem, &key, &node.ca_pem)?,
            node.join_info,
        ))
    }

    /// Connects an agent or a node. Only an agent with a store connection is heard.
    async fn connect(&self, name: &str, credentials: Credentials, has_store: bool) -> Dialer {
        let server = ServerAddress {
            name: "s1".into(),
            address: self.hub.local_addr().unwrap().to_string(),
        };
        let config = DialerConfig {
            servers: Servers {
                all: vec![server],
                ..Servers::default()
            },
            credentials,
            version: "test".into(),
            store: has_store,
            local: None,
            settings: Settings::default(),
        };
        let dialer = Dialer::start(config, self.deps.clone(), Arc::new(Peer(name.into()))).unwrap();
        let mut changes = dialer.changes();
        let expected = if has_store { 2 } else { 1 };
        while dialer.connections().len() < expected {
            soon(changes.changed()).await.unwrap();
        }
        dialer
    }

    async fn node(&self, name: &str) -> Dialer {
        let (credentials, _) = self.enrol(&self.claim(name).await).await.unwrap();
        self.connect(name, credentials, false).await
    }

    async fn heard_agent(&self, cluster: &str) -> Dialer {
        let dialer = self.connect(cluster, self.pki.agent(cluster).unwrap(), true).await;
        let is_heard = async || !self.hub.is_silent(cluster);
        eventually("the agent to be heard", is_heard).await.unwrap();
        dialer
    }

    /// Connects an agent that serves, although the server takes it for silent.
    async fn agent(&self, cluster: &str) -> Dialer {
        let mut changes = self.hub.changes();
        let dialer = self.connect(cluster, self.pki.agent(cluster).unwrap(), false).await;
        while !self.hub.sessions().iter().any(|session| session.cluster == cluster) {
            soon(changes.changed()).await.unwrap();
        }
        dialer
    }
}

async fn create(objects: &Objects, key: ObjectKey, value: &Value) {
    let value = value.to_string().into();
    objects.commit(vec![Op::Create { key, value }]).await.unwrap();
}

/// Returns the first line of a connection, and the connection.
async fn dial(dialer: &Dialer, head: DialHead) -> Result<(String, BufReader<TunnelIo>), DialError> {
    let mut io = BufReader::new(dialer.dial(head).await?);
    let mut line = String::new();
    soon(io.read_line(&mut line)).await.unwrap();
    Ok((line.trim_end().to_owned(), io))
}

fn kubelet(tenant: &str, epoch: u64, node: &str) -> DialHead {
    DialHead {
        tenant: tenant.into(),
        epoch,
        node: node.into(),
        address: "127.0.0.1:10250".into(),
        ..DialHead::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_joins_one_machine_and_reveals_no_key_of_the_tenant() {
    let fixture = Fixture::new().await;
    let token = fixture.claim("n1").await;
    let (_, join_info) = fixture.enrol(&token).await.unwrap();
    let node: NodeBootstrap = serde_json::from_slice(&join_info).unwrap();
    assert_eq!((node.name.as_str(), node.cluster_dns.as_str()), ("n1", "172.20.0.10"));
    assert_eq!(node.ca_pem, fixture.tenant_ca);
    assert_eq!(node.servers.servers[0].name, "s1");
    assert!(!String::from_utf8_lossy(&join_info).contains("PRIVATE KEY"));
    let error = fixture.enrol(&token).await.unwrap_err();
    assert!(
        !error.retryable() && error.to_string().contains("used by another machine"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_current_host_reaches_a_node() {
    let fixture = Fixture::new().await;
    let eu = fixture.agent("eu").await;
    let us = fixture.agent("us").await;
    let _nodes = (fixture.node("n1").await, fixture.node("n2").await);
    assert_eq!(dial(&eu, kubelet("t1", 3, "n2")).await.unwrap().0, "n2 127.0.0.1:10250");
    for (agent, head, retryable, want) in [
        (&us, kubelet("t1", 3, "n1"), false, "does not host"),
        (&eu, kubelet("t1", 2, "n1"), false, "does not host"),
        (&eu, kubelet("t1", 4, "n1"), true, "does not know host epoch 4"),
        (&us, kubelet("t2", 1, "n1"), true, "node n1 is not connected"),
        (&eu, kubelet("t3", 3, "n1"), true, "knows of no host"),
    ] {
        let error = dial(agent, head).await.unwrap_err();
        assert!(
            error.retryable() == retryable && error.to_string().contains(want),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reaches_only_its_own_tenant_and_follows_it_to_another_host() {
    let fixture = Fixture::new().await;
    let eu = fixture.agent("eu").await;
    let _us = fixture.agent("us").await;
    let node = fixture.node("n1").await;
    let _sibling = fixture.node("n2").await;
    for head in [kubelet("t2", 1, ""), kubelet("t1", 3, "n2")] {
        assert!(matches!(dial(&node, head).await, Err(DialError::Failed(_))));
    }
    let (line, mut to_api_server) = dial(&node, DialHead::default()).await.unwrap();
    assert_eq!(line, "eu t1");
    let (_, mut to_kubelet) = dial(&eu, kubelet("t1", 3, "n1")).await.unwrap();
    fixture.placement.change(|store| *store = hosted_by("us", 4));
    assert!(soon(to_api_server.read_u8()).await.is_err());
    assert!(soon(to_kubelet.read_u8()).await.is_err());
    assert_eq!(dial(&node, DialHead::default()).await.unwrap().0, "us t1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_leaves_a_silent_host_for_its_standby_without_a_promotion() {
    let fixture = Fixture::new().await;
    let _eu = fixture.agent("eu").await;
    let us = fixture.heard_agent("us").await;
    let node = fixture.node("n1").await;
    let (line, mut to_silent_host) = dial(&node, DialHead::default()).await.unwrap();
    assert_eq!(line, "eu t1");

    fixture.placement.add_standby("us");

    assert!(soon(to_silent_host.read_u8()).await.is_err());
    assert_eq!(dial(&node, DialHead::default()).await.unwrap().0, "us t1");
    assert_eq!(dial(&us, kubelet("t1", 4, "n1")).await.unwrap().0, "n1 127.0.0.1:10250");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_its_host_rejects_reaches_the_standby() {
    let fixture = Fixture::new().await;
    let _leaving = fixture.heard_agent("leaving").await;
    let _us = fixture.heard_agent("us").await;
    let node = fixture.node("n1").await;
    fixture.placement.change(|store| *store = hosted_by("leaving", 3));
    let error = dial(&node, DialHead::default()).await.unwrap_err();
    assert!(error.to_string().contains("is leaving"), "{error}");

    fixture.placement.add_standby("us");

    assert_eq!(dial(&node, DialHead::default()).await.unwrap().0, "us t1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previous_host_reaches_nodes_until_it_is_released() {
    let fixture = Fixture::new().await;
    let eu = fixture.heard_agent("eu").await;
    let _us = fixture.heard_agent("us").await;
    let node = fixture.node("n1").await;
    fixture.placement.add_standby("us");
    let (line, mut to_api_server) = dial(&node, DialHead::default()).await.unwrap();
    assert_eq!(line, "eu t1");

    fixture
        .placement
        .change(|store| store.promote_standby(Timestamp::default()));
    assert_eq!(dial(&node, DialHead::default()).await.unwrap().0, "us t1");
    let (_, mut to_kubelet) = dial(&eu, kubelet("t1", 3, "n1")).await.unwrap();

    fixture.placement.change(|store| store.epochs.release_leaving());
    assert!(soon(to_api_server.read_u8()).await.is_err());
    assert!(soon(to_kubelet.read_u8()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_the_claim_or_the_credential_disconnects_only_that_node() {
    let fixture = Fixture::new().await;
    let _eu = fixture.agent("eu").await;
    let stays = fixture.node("n0").await;
    for (name, key) in [
        ("n1", ObjectKey::new(&NODE_CLAIMS, "p", "n1")),
        ("n2", credentials::key("uid-n2")),
    ] {
        let node = fixture.node(name).await;
        let (_, mut io) = dial(&node, DialHead::default()).await.unwrap();
        let expected = fixture.objects.get(&key).await.unwrap().unwrap().revision;
        fixture
            .objects
            .commit(vec![Op::Delete { key, expected }])
            .await
            .unwrap();
        assert!(soon(io.read_u8()).await.is_err());
        let mut revoked = node.revoked();
        assert!(soon(revoked.wait_for(|revoked| *revoked)).await.is_ok());
    }
    assert_eq!(fixture.hub.node_count(), 1);
    assert_eq!(dial(&stays, DialHead::default()).await.unwrap().0, "eu t1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspended_machine_is_kept_out_until_its_suspension_ends() {
    let fixture = Fixture::new().await;
    let _eu = fixture.agent("eu").await;
    let node = fixture.node("n1").await;
    let claims = fixture.objects.api::<NodeClaim>().within("p");
    let conditions = async || claims.get("n1").await.unwrap().object.status.conditions;
    let (_, mut io) = dial(&node, DialHead::default()).await.unwrap();
    fixture.is_suspended.store(true, Ordering::SeqCst);
    fixture.hub.recheck_nodes(None);
    assert!(soon(io.read_u8()).await.is_err());
    assert_eq!(conditions().await[0].message, "kim has left");
    let error = fixture.enrol(&fixture.claim("n2").await).await.unwrap_err();
    assert!(
        !error.retryable() && error.to_string().contains("kim has left"),
        "{error}"
    );

    fixture.is_suspended.store(false, Ordering::SeqCst);
    eventually("the node to return", async || {
        dial(&node, DialHead::default()).await.is_ok()
    })
    .await
    .unwrap();
    assert!(conditions().await.is_empty());
}

/// Lets the server of `near` relay through that of `far`.
fn link(near: &Fixture, far: &Fixture) {
    let relay = |hub: &Hub| PeerRelay {
        hub: hub.clone(),
        credentials: far.pki.server("s1").unwrap(),
    };
    let near = relay(&near.hub);
    let far = relay(&far.hub);
    let [first, second] = [(); 2].map(|()| tokio::io::duplex(1 << 16));
    tokio::spawn(async move {
        tokio::try_join!(
            near.follow("far", [TunnelIo::new(first.0), TunnelIo::new(second.0)]),
            far.serve("near", TunnelIo::new(first.1)),
            far.serve("near", TunnelIo::new(second.1)),
        )
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_and_agent_on_different_servers_reach_each_other() {
    let first = Fixture::new().await;
    let second = Fixture::new().await;
    let eu = first.agent("eu").await;
    let us = second.agent("us").await;
    let node = second.node("n1").await;
    link(&first, &second);
    link(&second, &first);
    let announced = async || first.hub.reachable() == second.hub.reachable();
    eventually("the announcements", announced).await.unwrap();
    let (line, mut to_api_server) = dial(&node, DialHead::default()).await.unwrap();
    assert_eq!(line, "eu t1");
    let (line, mut to_kubelet) = dial(&eu, kubelet("t1", 3, "n1")).await.unwrap();
    assert_eq!(line, "n1 127.0.0.1:10250");
    for (agent, head) in [(&eu, kubelet("t1", 3, "n2")), (&us, kubelet("t2", 1, "n1"))] {
        let error = dial(agent, head).await.unwrap_err();
        assert!(error.to_string().contains("is not connected"), "{error}");
    }
    for server in [&first, &second] {
        server.placement.change(|store| *store = hosted_by("us", 4));
    }
    assert!(soon(to_api_server.read_u8()).await.is_err());
    assert!(soon(to_kubelet.read_u8()).await.is_err());
}
