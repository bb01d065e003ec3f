//! Simulation of servers in several regions that share one store, with fake agents and a manual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::fleet::intent::{AgentReport, ApplyResult, Intent, Runtime, TenantReport, TenantState, UpgradeStage};
use hanse_api::fleet::store_group::BUILT_IN_ID;
use hanse_api::fleet::{Cluster, HostRole, Region, RegionLease, ServerSpec, TenantStore};
use hanse_api::kinds::{
    CLUSTERS, KindName, PLACEMENT_POLICIES, PROJECTS, REGION_LEASES, REGIONS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::meta::Object;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::availability::{AvailabilityRecord, AvailabilityReport, IncidentLog};
use hanse_base::BoxError;
use hanse_base::clock::testing::ManualClock;
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::rng::{SeededRng, SharedRng};
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Manager, ObjectRef, Regional, Scope};
use hanse_crypto::seal::Sealer;
use hanse_k8s::{ClusterApi, Recipient};
use hanse_nodes::credentials::Issuer;
use hanse_nodes::{NodesDeps, Secrets};
use hanse_providers::Tofu;
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{Access, Store, pb};
use hanse_tunnel::testing::LoopbackHub;
use hanse_tunnel::{AgentEvents, AgentHub as _, Body, RequestHead, UpgradeOutcome, empty_body};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{NoApiServer, START, tenant_ref, vci};
use crate::servers::bootstrap::{ClusterSeed, Seed, bootstrap};
use crate::service::{Regions, RegionsDeps};
use crate::{QuorumView, ReplicaView};
use hanse_fakes::{Cloud, FaultyStore, LinkState};

/// Simulated time per [`Simulation::round`].
const ROUND: Duration = Duration::from_millis(250);
/// Number of consecutive idle rounds after which the simulation counts as quiet.
const QUIET_ROUNDS: usize = 8;
/// Number of rounds after which a test counts as hung.
const MAX_ROUNDS: usize = 4000;

/// Returns what a server knows whose only replica is that of the built-in store group.
fn quorum_view(has_leader: bool) -> QuorumView {
    let staleness = if has_leader { Duration::ZERO } else { Duration::MAX };
    QuorumView {
        replicas: [(BUILT_IN_ID, ReplicaView { has_leader, staleness })].into(),
        rejects_credentials: false,
    }
}

/// One server.
pub(crate) struct Node {
    pub(crate) regions: Regions,
    /// The regional registry that it runs.
    pub(crate) regional: Option<Regions>,
    pub(crate) hub: Arc<LoopbackHub>,
    pub(crate) management: Arc<FaultyStore>,
    pub(crate) tenants: Arc<FaultyStore>,
    pub(crate) supervisor: Supervisor,
}

/// Behaviour of a fake agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentBehaviour {
    /// Starts and stops tenants immediately.
    Normal,
    /// Reports all tenants as still starting.
    Slow,
    /// Reports that it cannot run any tenant.
    Failing,
    /// Reports that no API server answers its probes.
    Unhealthy,
    /// Reports all tenants as ready, but answers no request.
    Hangs,
    /// Never stops a tenant.
    NeverStops,
    /// Never finishes the requests of a tenant that leaves.
    NeverDrains,
    /// Keeps reporting the result for a tenant's previous objects.
    IgnoresObjects,
    /// Reports that it cannot apply a tenant's new objects.
    FailsObjects,
    /// Reports that it has rolled back any configuration with arguments for the API server.
    RollsBackArguments,
    /// Has the `helm` runtime.
    Helm,
}

/// Fake agent that keeps the newest intent and reports according to its behaviour.
pub(crate) struct Agent {
    cluster: String,
    intent: Mutex<Option<Intent>>,
    regional: Mutex<Option<Intent>>,
    running: Mutex<BTreeMap<String, u64>>,
    objects: Mutex<BTreeMap<String, ApplyResult>>,
    pub(crate) behaviour: Mutex<AgentBehaviour>,
    /// The Kubernetes versions that it offers, the default first.
    pub(crate) versions: Mutex<Vec<String>>,
    /// Names of the tenants whose upgrades it rolls back.
    pub(crate) rolls_back: Mutex<BTreeSet<String>>,
}

impl Agent {
    pub(crate) fn new(cluster: &str) -> Arc<Self> {
        Arc::new(Self {
            cluster: cluster.to_owned(),
            intent: Mutex::default(),
            regional: Mutex::default(),
            running: Mutex::default(),
            objects: Mutex::default(),
            behaviour: Mutex::new(AgentBehaviour::Normal),
            versions: Mutex::new(vec!["1.36.3".into()]),
            rolls_back: Mutex::default(),
        })
    }

    pub(crate) fn last_intent(&self) -> Option<Intent> {
        Some(self.intent.lock().clone()?.merged_with(self.regional.lock().as_ref()))
    }

    pub(crate) fn take_intent(&self) -> Option<Intent> {
        self.intent.lock().take()
    }

    fn report(&self, clock: &dyn Clock, is_regional: bool) -> Bytes {
        let behaviour = *self.behaviour.lock();
        let intent = self.last_intent().unwrap_or_default();
        let regional = intent.merged.values().next().copied().filter(|_| is_regional);
        let (intent_generation, intent_epoch, intent_revision) = regional.unwrap_or((0, intent.epoch, intent.revision));
        let mut running = self.running.lock();
        if behaviour != AgentBehaviour::NeverStops {
            running.retain(|tenant, _| intent.tenants.iter().any(|t| t.tenant == *tenant));
        }
        running.extend(intent.tenants.iter().map(|t| (t.tenant.clone(), t.epoch)));
        let state = match behaviour {
            AgentBehaviour::Slow => TenantState::Starting,
            AgentBehaviour::Failing => TenantState::Failed,
            AgentBehaviour::Unhealthy => TenantState::Unhealthy,
            _ => TenantState::Ready,
        };
        let desired = |tenant: &str| intent.tenants.iter().find(|t| t.tenant == tenant);
        let objects = |tenant: &str| {
            let digest = desired(tenant)?.objects_digest.clone();
            let mut results = self.objects.lock();
            let result = results.entry(tenant.to_owned()).or_default();
            if result.digest != digest && behaviour != AgentBehaviour::IgnoresObjects {
                let fails = behaviour == AgentBehaviour::FailsObjects;
                let error = if fails { "denied" } else { "" }.to_owned();
                *result = ApplyResult {
                    digest,
                    error,
                    ..ApplyResult::default()
                };
            }
            (!result.digest.is_empty()).then(|| result.clone())
        };
        let versions = self.versions.lock().clone();
        let rolls_back = self.rolls_back.lock().clone();
        let kept = |tenant: &str| {
            desired(tenant)
                .filter(|t| rolls_back.contains(&t.name))?
                .previous
                .as_ref()
        };
        let version = |tenant: &str| {
            let previous = kept(tenant).map(|previous| &previous.kubernetes_version);
            let wanted = previous.or(desired(tenant).map(|t| &t.kubernetes_version));
            format!(
                "v{}",
                wanted
                    .filter(|wanted| versions.contains(wanted))
                    .unwrap_or(&versions[0])
            )
        };
        let role = |tenant: &str| desired(tenant).map(|t| t.role).unwrap_or_default();
        let tenants = running.iter().map(|(tenant, epoch)| TenantReport {
            config_digest: match kept(tenant) {
                Some(_) => "previous".into(),
                None => desired(tenant).map(|t| t.config_digest()).unwrap_or_default(),
            },
            failed_config: desired(tenant)
                .filter(|t| {
                    let has_arguments = !t.control_plane.api_server_args.is_empty();
                    kept(tenant).is_some() || (behaviour == AgentBehaviour::RollsBackArguments && has_arguments)
                })
                .map(|t| ApplyResult {
                    digest: t.config_digest(),
                    error: "kube-apiserver exited".into(),
                    ..ApplyResult::default()
                }),
            objects: role(tenant).runs_controllers().then(|| objects(tenant)).flatten(),
            keys: desired(tenant)
                .filter(|_| behaviour == AgentBehaviour::Normal)
                .and_then(|t| t.confirm_keys()),
            renewal: desired(tenant)
                .filter(|t| t.role.runs_controllers())
                .and_then(|t| t.renewal(None)),
            tenant: tenant.clone(),
            epoch: *epoch,
            role: role(tenant),
            drained: role(tenant) == HostRole::Leaving && behaviour != AgentBehaviour::NeverDrains,
            upgrade: desired(tenant)
                .filter(|t| t.holds_controllers && kept(tenant).is_none())
                .map(|_| UpgradeStage::Verifying),
            state: desired(tenant)
                .filter(|t| t.is_sleeping())
                .map_or(state, |_| TenantState::Sleeping),
            kubernetes_version: version(tenant),
            ..Default::default()
        });
        let is_helm = behaviour == AgentBehaviour::Helm;
        let report = AgentReport {
            cluster: self.cluster.clone(),
            runtime: if is_helm { Runtime::Helm } else { Runtime::Process },
            default_chart_version: if is_helm { "0.36.1" } else { "" }.into(),
            version: "test".into(),
            kubernetes_versions: versions.clone(),
            default_kubernetes_version: versions[0].clone(),
            intent_generation,
            intent_epoch,
            intent_revision,
            observed_at: clock.wall(),
            tenants: tenants.collect(),
            ..AgentReport::default()
        };
        serde_json::to_vec(&report).unwrap().into()
    }
}

#[async_trait]
impl AgentEvents for Agent {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> http::Response<Body> {
        let behaviour = *self.behaviour.lock();
        if behaviour == AgentBehaviour::Hangs {
            std::future::pending::<()>().await;
        }
        http::Response::new(empty_body())
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(http::Response::new(empty_body()))
    }

    fn intent(&self, _server: &str, intent: Bytes) {
        let new: Intent = serde_json::from_slice(&intent).unwrap();
        let mut current = new.regional.as_ref().map_or(&self.intent, |_| &self.regional).lock();
        if current
            .as_ref()
            .is_none_or(|old| (old.epoch, old.revision) < (new.epoch, new.revision))
        {
            *current = Some(new);
        }
    }
}

/// The API servers behind the fake agents, which need no assertion.
struct FakeClusters(Arc<LoopbackHub>);

#[async_trait]
impl ClusterApi for FakeClusters {
    async fn send(&self, to: &Recipient, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let head = RequestHead {
            request_id: String::new(),
            project: String::new(),
            target: to.target.clone(),
            assertion: Vec::new(),
            method: request.method().clone(),
            path_and_query: request.uri().to_string().parse()?,
            headers: http::HeaderMap::new(),
            upgrade: false,
        };
        Ok(self.0.request(&to.cluster, head, empty_body()).await?)
    }
}

/// An installation without shared secrets.
struct NoSecrets;

#[async_trait]
impl Secrets for NoSecrets {
    async fn read(&self, _: &KindName, _namespace: &str, _name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        Ok(None)
    }
}

/// A simulated installation.
pub(crate) struct Simulation {
    pub(crate) clock: ManualClock,
    shared: SharedClock,
    rng: SharedRng,
    sealer: Sealer,
    management: Arc<dyn Store>,
    tenants: Arc<dyn Store>,
    /// The store groups from ID 2 on. All servers share one link to each.
    pub(crate) groups: Vec<Arc<FaultyStore>>,
    pub(crate) objects: Objects,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) agents: BTreeMap<String, Arc<Agent>>,
    pub(crate) cloud: Arc<Cloud>,
    /// The servers that Raft reports as lost.
    pub(crate) lost_servers: Arc<Mutex<Vec<String>>>,
    writes: Arc<AtomicU64>,
    ids: u64,
}

impl Simulation {
    pub(crate) async fn new() -> Self {
        let clock = ManualClock::new(START);
        let shared: SharedClock = Arc::new(clock.clone());
        let rng: SharedRng = Arc::new(SeededRng::new(11));
        let (management, tenants) = super::stores(&shared, &rng);
        Self {
            sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
            objects: Objects::new(Arc::clone(&management)),
            clock,
            shared,
            rng,
            management,
            tenants,
            groups: Vec::new(),
            nodes: BTreeMap::new(),
            agents: BTreeMap::new(),
            cloud: Arc::default(),
            lost_servers: Arc::default(),
            writes: Arc::default(),
            ids: 0,
        }
    }

    /// Creates three regions, each with a server and a connected cluster, and runs until they are quiet.
    pub(crate) async fn three_regions() -> Self {
        let mut sim = Self::new().await;
        for region in ["ap", "eu", "us"] {
            sim.start(region).await;
            sim.cluster_online(region);
        }
        sim.run_until_quiet().await;
        sim
    }

    /// Opens the stores of the groups 2 to 5, for the servers that start afterwards.
    pub(crate) fn open_store_groups(&mut self) {
        let stores = super::open_groups(&self.shared, &self.rng, [2, 3, 4, 5].map(hanse_state::GroupId));
        self.groups = stores.map(|store| FaultyStore::new(store, Arc::default())).into();
    }

    /// Returns the key spaces of `built_in` and of the other groups.
    pub(crate) fn key_spaces(&self, built_in: Arc<dyn Store>) -> Arc<dyn hanse_state::KeySpaces> {
        let others = self.groups.iter().map(|group| Arc::clone(group) as Arc<dyn Store>);
        hanse_state::LocalKeySpaces::of_groups(std::iter::once(built_in).chain(others).collect())
    }

    /// Starts the server `<region>-1`, as its process would.
    pub(crate) async fn start(&mut self, region: &str) {
        let server = format!("{region}-1");
        let management = FaultyStore::new(Arc::clone(&self.management), Arc::clone(&self.writes));
        let tenants = FaultyStore::new(Arc::clone(&self.tenants), Arc::default());
        let objects = Objects::new(Arc::clone(&management) as Arc<dyn Store>);
        self.ids += 1;
        let seed = Seed {
            server: server.clone(),
            server_spec: ServerSpec {
                id: self.nodes.len() as u64 + 1,
                region: region.into(),
                tunnel: format!("{server}.example.com:8445"),
                ..Default::default()
            },
            admin: None,
            kubernetes_versions: false,
            backup_schedule: false,
            clusters: vec![ClusterSeed {
                name: region.into(),
                region: region.into(),
                token: None,
            }],
        };
        bootstrap(&objects, &self.clock, self.rng.as_ref(), &seed)
            .await
            .unwrap();
        let hub = Arc::new(LoopbackHub::new());
        let supervisor = Supervisor::default();
        let regions = self.start_regions(&server, Manager::default(), &objects, &tenants, &hub, &supervisor);
        for (cluster, agent) in &self.agents {
            hub.connect(cluster, Arc::clone(agent) as Arc<dyn AgentEvents>);
        }
        self.nodes.insert(
            server,
            Node {
                regions,
                regional: None,
                hub,
                management,
                tenants,
                supervisor,
            },
        );
    }

    /// Starts the registry of the store `group` on the server of `region`, and returns it.
    pub(crate) fn start_registry(&mut self, region: &str, group: u32) -> Objects {
        let server = format!("{region}-1");
        let node = &self.nodes[&server];
        let manager = Manager::regional(Regional {
            group,
            region: region.to_owned(),
            management: node.regions.objects().clone(),
        });
        let objects = Objects::new(Arc::clone(&self.groups[group as usize - 2]) as Arc<dyn Store>);
        let regional = self.start_regions(&server, manager, &objects, &node.tenants, &node.hub, &node.supervisor);
        node.regions
            .hosts()
            .regional
            .insert(group, Arc::clone(regional.cache()));
        self.nodes.get_mut(&server).unwrap().regional = Some(regional);
        objects
    }

    fn nodes_deps(&self, supervisor: &Supervisor) -> NodesDeps {
        let tofu = Tofu::new(
            "unused".into(),
            "unused".into(),
            Default::default(),
            &Default::default(),
        );
        NodesDeps {
            issuer: Issuer {
                sealer: self.sealer.clone(),
                rng: Arc::clone(&self.rng),
                ca_sha256: "0".repeat(64),
                ca_pem: String::new(),
                public_names: Arc::new(|_| false),
            },
            secrets: Arc::new(NoSecrets),
            clusters: Arc::new(hanse_k8s::NoClusters),
            tofu: Arc::new(tofu),
            build: self.cloud.providers(),
            supervisor: supervisor.clone(),
        }
    }

    fn start_regions(
        &self,
        server: &str,
        mut manager: Manager,
        objects: &Objects,
        tenants: &Arc<FaultyStore>,
        hub: &Arc<LoopbackHub>,
        supervisor: &Supervisor,
    ) -> Regions {
        let key_spaces = self.key_spaces(Arc::clone(tenants) as Arc<dyn Store>);
        let nodes_deps = self.nodes_deps(supervisor);
        hanse_quota::register(&mut manager);
        let audited = objects.with_author(crate::audit::server_author(server, &self.shared, &self.rng));
        let lost = Arc::clone(&self.lost_servers);
        let replica = Arc::clone(tenants);
        let deps = RegionsDeps {
            lost_servers: Box::new(move || lost.lock().iter().cloned().collect()),
            quorums: Arc::new(move || quorum_view(replica.has_leader())),
            external_url: "https://hanse.example".into(),
            tenant_domain: None,
            inspector: hanse_nodes::Inspector {
                objects: objects.clone(),
                tenants: Arc::clone(&key_spaces),
                clusters: Some(Arc::new(FakeClusters(Arc::clone(hub)))),
                clock: Arc::clone(&self.shared),
            },
            nodes: hanse_nodes::Nodes::register(&mut manager, nodes_deps, objects.clone(), Arc::clone(&self.shared)),
            server: server.to_owned(),
            objects: audited.clone(),
            step_objects: audited,
            registries: Default::default(),
            metrics: Default::default(),
            tenants: Arc::clone(&key_spaces),
            hub: Arc::clone(hub) as Arc<dyn hanse_tunnel::AgentHub>,
            api_server: Arc::new(NoApiServer),
            sealer: self.sealer.clone(),
            clock: Arc::clone(&self.shared),
            rng: Arc::clone(&self.rng),
            supervisor: supervisor.clone(),
        };
        Regions::start(deps, manager)
    }

    /// Connects the agent of `cluster` to every server.
    pub(crate) fn cluster_online(&mut self, cluster: &str) -> Arc<Agent> {
        let agent = Arc::clone(
            self.agents
                .entry(cluster.to_owned())
                .or_insert_with(|| Agent::new(cluster)),
        );
        for node in self.nodes.values() {
            node.hub.connect(cluster, Arc::clone(&agent) as Arc<dyn AgentEvents>);
        }
        agent
    }

    /// Kills the agent of `cluster`.
    pub(crate) fn cluster_offline(&mut self, cluster: &str) {
        self.agents.remove(cluster);
        for node in self.nodes.values() {
            node.hub.disconnect(cluster);
        }
    }

    /// Kills the server of `region`. It loses access to the store at once, so it cannot release its leases.
    pub(crate) fn kill(&mut self, region: &str) {
        let node = self.nodes.remove(&format!("{region}-1")).unwrap();
        node.management.set(LinkState::Partitioned);
        node.tenants.set(LinkState::Partitioned);
        node.supervisor.shutdown_token().begin(Phase::Flush);
    }

    /// Stops the server of `region` gracefully.
    pub(crate) async fn stop(&mut self, region: &str) {
        let node = self.nodes.remove(&format!("{region}-1")).unwrap();
        node.supervisor.shutdown_token().begin(Phase::Controllers);
        let supervisor = node.supervisor.clone();
        self.until("the coordinators of a stopping server end", move |_| {
            !supervisor.running().iter().any(|task| task == "coordinators")
        })
        .await;
        node.supervisor.shutdown_token().begin(Phase::Flush);
    }

    /// Partitions, pauses or reconnects the server of `region`.
    pub(crate) fn set_link(&self, region: &str, link: LinkState) {
        let node = &self.nodes[&format!("{region}-1")];
        node.management.set(link);
        node.tenants.set(link);
    }

    /// Makes every agent report to its own region's server, or to the first running one.
    async fn report(&self) {
        for (cluster, agent) in &self.agents {
            for regional in self.nodes.values().filter_map(|node| node.regional.as_ref()) {
                regional
                    .reports()
                    .receive(cluster, &agent.report(&self.clock, true))
                    .await
                    .ok();
            }
            let own = self.nodes.get(&format!("{cluster}-1"));
            let Some(node) = own.or_else(|| self.nodes.values().next()) else {
                continue;
            };
            if !node.management.is_open() {
                continue;
            }
            // If a report cannot be stored, the next one replaces it.
            node.regions
                .reports()
                .receive(cluster, &agent.report(&self.clock, false))
                .await
                .ok();
        }
    }

    /// Runs one round: agents report, the clock advances, and tasks run.
    async fn round(&self) {
        self.report().await;
        self.clock.advance(ROUND);
        self.settle().await;
    }

    /// Runs all tasks until they are blocked. The clock must not advance while a write is in flight, or leases would
    /// expire on a slow machine.
    async fn settle(&self) {
        let mut idle_checks = 0;
        while idle_checks < 2 {
            for _ in 0..40 {
                tokio::task::yield_now().await;
            }
            if self
                .nodes
                .values()
                .any(|node| node.management.is_busy() || node.tenants.is_busy())
                || self.groups.iter().any(|group| group.is_busy())
                || hanse_base::cpu_shares::is_busy()
            {
                // The store's log writer and the parsers run on other threads.
                tokio::time::sleep(Duration::from_millis(1)).await;
                idle_checks = 0;
            } else {
                idle_checks += 1;
            }
        }
    }

    /// Runs rounds until `condition` is true.
    pub(crate) async fn until(&self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        for _ in 0..MAX_ROUNDS {
            if condition(self) {
                return;
            }
            self.round().await;
        }
        panic!("timed out waiting for: {what}; controllers: {:#?}", self.status());
    }

    /// Runs rounds for the simulated duration `time`.
    pub(crate) async fn advance(&self, time: Duration) {
        let until = self.clock.mono() + time;
        while self.clock.mono() < until {
            self.round().await;
        }
    }

    /// Runs until every running server's region is coordinated and all controllers are idle.
    pub(crate) async fn run_until_quiet(&self) {
        let mut quiet = 0;
        let mut before = 0;
        self.until("quiet", |sim| {
            let writes = sim.writes();
            let idle = writes == before && sim.is_idle();
            before = writes;
            quiet = if idle { quiet + 1 } else { 0 };
            quiet >= QUIET_ROUNDS
        })
        .await;
    }

    fn is_idle(&self) -> bool {
        let status = self.status();
        let coordinated: BTreeSet<&Scope> = status.iter().map(|(_, s)| &s.scope).collect();
        let regions = self
            .nodes
            .keys()
            .map(|server| Scope::Region(server.trim_end_matches("-1").to_owned()));
        regions.chain([Scope::Fleet]).all(|scope| coordinated.contains(&scope))
            && status.iter().all(|(_, s)| s.stats.due == 0 && s.stats.running == 0)
    }

    /// Returns the running controllers, each with its server.
    pub(crate) fn status(&self) -> Vec<(String, crate::ControllerStatus)> {
        let nodes = self.nodes.iter();
        nodes
            .flat_map(|(server, node)| node.regions.status().into_iter().map(|s| (server.clone(), s)))
            .collect()
    }

    /// Returns the servers that believe that they coordinate `scope`.
    pub(crate) fn coordinators(&self, scope: &Scope) -> BTreeSet<String> {
        self.status()
            .into_iter()
            .filter(|(_, s)| s.scope == *scope)
            .map(|(server, _)| server)
            .collect()
    }

    /// Returns the number of commits that changed anything other than leases and incident logs.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(crate) async fn get<Spec, Stat>(
        &self,
        kind: KindName,
        object_ref: &ObjectRef,
    ) -> Option<(Object<Spec, Stat>, i64)>
    where
        Object<Spec, Stat>: DeserializeOwned,
    {
        let stored = self.objects.get(&object_ref.key(kind)).await.unwrap()?;
        Some((serde_json::from_slice(&stored.value).unwrap(), stored.revision))
    }

    pub(crate) async fn vci(&self, name: &str) -> Option<VirtualClusterInstance> {
        self.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(name))
            .await
            .map(|(vci, _)| vci)
    }

    pub(crate) async fn store(&self, name: &str) -> Option<TenantStore> {
        self.get(TENANT_STORES, &tenant_ref(name)).await.map(|(store, _)| store)
    }

    /// Returns the availability of a tenant cluster that has been ready, as the gateway would.
    pub(crate) async fn availability(&self, name: &str) -> AvailabilityReport {
        let records = self.objects.api::<AvailabilityRecord>().within("p-default");
        let record = records.get(name).await.unwrap().object.spec;
        let logs = self.objects.api::<IncidentLog>();
        let log = logs.get(&record.situation().log).await.unwrap().object.spec;
        record.into_report(&log, self.clock.wall())
    }

    pub(crate) async fn cluster(&self, name: &str) -> Cluster {
        self.get(CLUSTERS, &ObjectRef::cluster_scoped(name)).await.unwrap().0
    }

    pub(crate) async fn region(&self, name: &str) -> Region {
        self.get(REGIONS, &ObjectRef::cluster_scoped(name)).await.unwrap().0
    }

    pub(crate) async fn lease(&self, scope: &Scope) -> (String, i64) {
        let (lease, revision): (RegionLease, i64) = self
            .get(REGION_LEASES, &ObjectRef::cluster_scoped(scope.lease_name()))
            .await
            .unwrap();
        (lease.spec.holder, revision)
    }

    /// Creates a tenant cluster, as the gateway would.
    pub(crate) async fn create_vci(&self, name: &str, requested_region: Option<&str>) {
        let mut vci = vci(name);
        vci.metadata.uid = self.rng.uuid();
        vci.spec.settings.region = requested_region.map(str::to_owned);
        let op = Op::put(tenant_ref(name).key(VIRTUAL_CLUSTER_INSTANCES), &vci, None).unwrap();
        self.objects.commit(vec![op]).await.unwrap();
    }

    /// Deletes a tenant cluster as the gateway would: sets the deletion timestamp if it has finalizers, otherwise
    /// removes it.
    pub(crate) async fn delete_vci(&self, name: &str) {
        let (mut vci, revision): (VirtualClusterInstance, i64) =
            self.get(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(name)).await.unwrap();
        let key: ObjectKey = tenant_ref(name).key(VIRTUAL_CLUSTER_INSTANCES);
        let op = if vci.metadata.finalizers.is_empty() {
            Op::Delete {
                key,
                expected: revision,
            }
        } else {
            vci.metadata.deletion_timestamp = Some(self.clock.wall());
            Op::put(key, &vci, Some(revision)).unwrap()
        };
        self.objects.commit(vec![op]).await.unwrap();
    }

    /// Changes a stored object as the gateway would. The controllers must be idle.
    pub(crate) async fn edit(&self, key: ObjectKey, change: impl FnOnce(&mut Value)) {
        let stored = self.objects.get(&key).await.unwrap().unwrap();
        let mut object: Value = serde_json::from_slice(&stored.value).unwrap();
        change(&mut object);
        let value = object.to_string().into();
        let expected = stored.revision;
        let op = Op::Update { key, value, expected };
        self.objects.commit(vec![op]).await.unwrap();
    }

    /// Creates a placement policy with `spec`, and selects it for the default project.
    pub(crate) async fn set_project_policy(&self, spec: Value) {
        let op = Op::Create {
            key: ObjectRef::cluster_scoped("policy").key(PLACEMENT_POLICIES),
            value: json!({ "metadata": { "name": "policy" }, "spec": spec })
                .to_string()
                .into(),
        };
        self.objects.commit(vec![op]).await.unwrap();
        self.edit(ObjectRef::cluster_scoped("default").key(PROJECTS), |project| {
            project["spec"]["placementPolicy"] = "policy".into();
        })
        .await;
    }

    /// Keeps the tenant clusters of the default project on their hosts when those are lost.
    pub(crate) async fn disable_failover(&self) {
        self.set_project_policy(json!({ "failover": { "enabled": false } }))
            .await;
    }

    /// Stores the Job `default/train` in a tenant cluster, as kube-apiserver would.
    pub(crate) async fn put_job(&self, tenant: &str, is_complete: bool) {
        let value: &'static [u8] = match is_complete {
            true => b"k8s\0\x12\x14\x1a\x12\x0a\x10\x0a\x08Complete\x12\x04True",
            false => b"k8s\0",
        };
        self.put_in_tenant(tenant, "/registry/jobs/default/train", value).await;
    }

    /// Stores `value` in the key space of a tenant cluster.
    pub(crate) async fn put_in_tenant(&self, tenant: &str, key: &'static str, value: &'static [u8]) {
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let request = Some(pb::request_op::Request::RequestPut(put));
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request }],
            ..Default::default()
        };
        let access = Access::tenant(&self.vci(tenant).await.unwrap().metadata.uid);
        self.tenant_store().txn(&access, txn).await.unwrap();
    }

    pub(crate) fn clock_now(&self) -> Duration {
        self.clock.mono()
    }

    pub(crate) fn sealer(&self) -> &Sealer {
        &self.sealer
    }

    /// The store of the tenants' key spaces.
    pub(crate) fn tenant_store(&self) -> &Arc<dyn Store> {
        &self.tenants
    }
}
