//! Tenant control planes on this host: shared state, and what runtimes need to run and observe a tenant.

mod admission;
mod api_services;
pub(crate) mod api_tasks;
pub(crate) mod audit;
mod bootstrap;
pub(crate) mod certificates;
pub mod component;
pub(crate) mod component_health;
mod deprecated_apis;
pub mod health;
pub(crate) mod network;
mod nodes;
pub(crate) mod objects;
mod reissue;
pub mod render;
pub(crate) mod renewal;
mod repair;
pub mod roles;
pub mod secret_sync;
pub(crate) mod settings;
pub mod simulated_nodes;

use crate::connected_cluster::backend_names::BackendNames;
use crate::helm::Helm;
use crate::isolation::Isolation;
use crate::metrics::StoreServiceMetrics;
use crate::process::ports::PortAllocator;
use crate::proxy::api_proxy::{ApiTarget, Targets};
use crate::proxy::egress;
use crate::replica::leadership::{DataPaths, Leadership};
use crate::replica::records::Records;
use crate::replica::self_upgrade::SelfUpgrade;
use crate::store::key_space::KeySpace;
use futures::stream::BoxStream;
use hanse_api::fleet::intent::{
    AppTask, ApplyResult, HttpReport, Renewal, SpaceIntent, SpaceReport, TenantIntent, TenantReport,
};
use hanse_api::nodes::addons::AddonHealth;
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_k8s::{ApiClient, Event, Selection, Watcher};
use hanse_tenant_nodes::{NodeDirectory, SampleSources};
use hanse_tunnel::Uplink;
use render::HostInfo;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// State shared by all tenants of a host.
pub struct Host {
    /// Static information about the host.
    pub info: HostInfo,
    /// Whether this process may change the connected cluster and its tenants.
    pub leadership: Leadership,
    /// The tenants for which this process is ready.
    pub data_paths: DataPaths,
    /// The records of the `helm` runtime.
    pub(crate) releases: Records,
    /// Users, cgroups and directories of the tenants.
    pub isolation: Isolation,
    /// The app tasks of the latest intent.
    pub app_tasks: watch::Sender<Vec<AppTask>>,
    /// The helm client.
    pub helm: Arc<Helm>,
    /// Port allocator.
    pub ports: PortAllocator,
    /// Destinations that the tenants' API servers may connect to.
    pub egress: Arc<egress::Policy>,
    /// The real nodes of each tenant, to which its API server may also connect.
    pub(crate) real_nodes: Arc<NodeDirectory>,
    /// What the GPUs of those nodes are doing.
    pub(crate) gpu_samples: Arc<SampleSources>,
    /// Connection to the store.
    pub uplink: Arc<dyn Uplink>,
    /// API servers that the proxy can forward to.
    pub targets: Arc<Targets>,
    /// Metrics of the store Service.
    pub store_metrics: StoreServiceMetrics,
    /// Number of audit events that could not be written.
    pub(crate) lost_audit_events: hanse_telemetry::metrics::IntCounter,
    /// Latest status of each tenant.
    pub status_cache: StatusCache,
    /// Lifetime of the certificates of tenant control planes.
    pub certificate_lifetime: Duration,
    /// Time source.
    pub clock: SharedClock,
    /// Role definitions that platform administrators have provided.
    pub role_definitions: watch::Sender<roles::RoleDefinitions>,
    /// Roles in the connected cluster itself that ClusterAccess objects refer to.
    pub cluster_roles: watch::Sender<BTreeSet<String>>,
    /// Access to the connected cluster's own API, once the agent has read its credentials.
    pub cluster_access: tokio::sync::SetOnce<ClusterClient>,
    /// The spaces of the latest intent.
    pub spaces: watch::Sender<Vec<SpaceIntent>>,
    /// Limits of every vCluster and space.
    pub(crate) limits: crate::config::LimitsConfig,
    /// The last application of their admission policy.
    pub(crate) applied_policy: tokio::sync::Mutex<AppliedPolicy>,
    /// The names that their Ingresses can give to backends.
    pub(crate) backend_names: BackendNames,
    /// What their namespaces store and write, once there is one.
    pub(crate) storage_meter: tokio::sync::OnceCell<Arc<crate::connected_cluster::storage_meter::StorageMeter>>,
    /// Number of times that the writes of a namespace were paused.
    pub(crate) write_pauses: hanse_telemetry::metrics::IntCounter,
    /// Number of failed attempts to maintain those limits.
    pub(crate) limit_failures: hanse_telemetry::metrics::IntCounter,
    /// The upgrade of the agent itself.
    pub self_upgrade: SelfUpgrade,
    /// Random number generator.
    pub rng: SharedRng,
    /// Supervisor of the agent's tasks.
    pub supervisor: Supervisor,
    /// Limit on concurrent tenant startups. A starting API server occupies a core for several seconds.
    pub startup_permits: Arc<Semaphore>,
}

/// The two ways to reach the connected cluster's own API.
pub struct ClusterClient {
    /// The client for the agent's own requests.
    pub client: kube::Client,
    /// The target for proxied requests.
    pub target: Arc<ApiTarget>,
}

/// The admission policy of the namespaces of vClusters and spaces, as it was last applied.
#[derive(Default)]
pub(crate) struct AppliedPolicy {
    /// Monotonic time at which it is applied again.
    pub(crate) expires_at: Duration,
    /// The PriorityClasses that it does not allow.
    pub(crate) reserved_classes: Vec<String>,
}

/// Number of objects in a page, and the delays after failures, for watches of the connected cluster.
const WATCH_PAGE_OBJECTS: usize = 50;
const WATCH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
/// Maximum time by which a follower is expected to lag behind the leader: in learning of a tenant, and in serving it.
const INTENT_LAG: Duration = Duration::from_secs(1);
const TARGET_LAG: Duration = Duration::from_secs(5);

impl Host {
    /// Waits briefly until a follower admits requests to `tenant`, which the leader may already have reported as ready.
    pub(crate) async fn await_tenant(&self, tenant: &str) {
        let limit = || {
            if self.status_cache.contains(tenant) {
                TARGET_LAG
            } else {
                INTENT_LAG
            }
        };
        if !self.leadership.is_leader() {
            self.targets.wait_open(tenant, &*self.clock, limit).await;
        }
    }

    /// Spawns a task that runs `work` while this process leads.
    pub(crate) fn spawn_for_leader(
        &self,
        name: &str,
        work: impl Future<Output = Result<(), BoxError>> + Send + 'static,
    ) {
        let shutdown = self.supervisor.shutdown_token();
        let work = self.leadership.lead(work);
        self.supervisor.spawn(TaskKind::BestEffort, name, async move {
            tokio::select! {
                () = shutdown.cancelled() => Ok(()),
                result = work => result,
            }
        });
    }

    /// Watches objects of the connected cluster.
    pub(crate) fn watch<T>(&self, client: &kube::Client, selection: Selection<T>) -> BoxStream<'static, Event<T>>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let mut api = ApiClient::new(client.clone(), self.clock.clone());
        api.bounds.page_objects = WATCH_PAGE_OBJECTS;
        Watcher::new(api, selection, WATCH_BACKOFF, self.rng.clone()).into_stream()
    }

    /// Waits for a client of the connected cluster's own API. Never returns if the agent has no access to it.
    pub async fn cluster_client(&self) -> kube::Client {
        self.cluster_access.wait().await.client.clone()
    }

    /// Returns a client of the key space of `tenant`, which the servers accept only at the host epoch `epoch`.
    pub(crate) fn key_space(&self, tenant: &str, epoch: u64) -> KeySpace {
        KeySpace {
            tenant: tenant.to_owned(),
            epoch,
            uplink: self.uplink.clone(),
            clock: self.clock.clone(),
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("info", &self.info).finish_non_exhaustive()
    }
}

/// Cache of the latest report of each tenant.
#[derive(Debug)]
pub struct StatusCache {
    reports: Mutex<BTreeMap<String, TenantReport>>,
    /// The reports of spaces, by UID. `None` unless the agent can manage spaces.
    spaces: parking_lot::Mutex<Option<BTreeMap<String, SpaceReport>>>,
    /// The HTTP traffic of vClusters and spaces, by UID. It may be known before they have a report.
    http: parking_lot::Mutex<BTreeMap<String, HttpReport>>,
    changed: watch::Sender<u64>,
}

impl Default for StatusCache {
    fn default() -> Self {
        Self {
            reports: Mutex::default(),
            spaces: parking_lot::Mutex::default(),
            http: parking_lot::Mutex::default(),
            changed: watch::Sender::new(0),
        }
    }
}

impl StatusCache {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, TenantReport>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores `report`, and notifies subscribers if it has changed. The results of the reconcilers are kept.
    pub fn set(&self, mut report: TenantReport) {
        let mut reports = self.lock();
        report.objects = reports.get(&report.tenant).and_then(|old| old.objects.clone());
        report.addons = reports.get(&report.tenant).and_then(|old| old.addons.clone());
        if let Some(old) = reports.get(&report.tenant) {
            report.host_objects.clone_from(&old.host_objects);
            report.obstacle.clone_from(&old.obstacle);
            report.renewal.clone_from(&old.renewal);
        }
        if reports.get(&report.tenant) != Some(&report) {
            reports.insert(report.tenant.clone(), report);
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Stores the result of applying the objects of a tenant or a space, if it has a report.
    fn set_objects(&self, tenant: &str, result: Option<ApplyResult>) {
        if let Some(space) = self.spaces.lock().as_mut().and_then(|spaces| spaces.get_mut(tenant))
            && space.objects != result
        {
            space.objects = result;
            return self.changed.send_modify(|n| *n += 1);
        }
        let mut reports = self.lock();
        if let Some(report) = reports.get_mut(tenant).filter(|report| report.objects != result) {
            report.objects = result;
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Stores the result of applying the objects of a tenant's host namespace, if it has a report.
    pub(crate) fn set_host_objects(&self, tenant: &str, result: Option<ApplyResult>) {
        if let Some(report) = self
            .lock()
            .get_mut(tenant)
            .filter(|report| report.host_objects != result)
        {
            report.host_objects = result;
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Stores the health of a tenant's add-ons, if it has a report.
    fn set_addons(&self, tenant: &str, health: Option<AddonHealth>) {
        if let Some(report) = self.lock().get_mut(tenant).filter(|report| report.addons != health) {
            report.addons = health;
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Stores the description of the object that blocks something in a tenant, if it has a report.
    fn set_obstacle(&self, tenant: &str, obstacle: String) {
        if let Some(report) = self.lock().get_mut(tenant).filter(|report| report.obstacle != obstacle) {
            report.obstacle = obstacle;
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Returns true if the report of the tenant says that its whole control plane has the keys of `intent`.
    fn has_confirmed_keys(&self, intent: &TenantIntent) -> bool {
        let reported = self.lock().get(&intent.tenant).and_then(|report| report.keys.clone());
        reported.is_some() && reported == intent.confirm_keys()
    }

    /// Stores the progress of renewing a tenant's certificates and tokens, if it has a report.
    fn set_renewal(&self, tenant: &str, renewal: Option<Renewal>) {
        if let Some(report) = self.lock().get_mut(tenant).filter(|report| report.renewal != renewal) {
            report.renewal = renewal;
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Stores what the agent sees of the HTTP requests to the vCluster or the space with this `uid`.
    pub(crate) fn set_http(&self, uid: &str, report: &HttpReport) {
        let previous = self.http.lock().insert(uid.to_owned(), report.clone());
        if previous.as_ref() != Some(report) {
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Forgets the HTTP traffic of all other vClusters and spaces than `uids`.
    pub(crate) fn retain_http(&self, uids: &BTreeSet<String>) {
        self.http.lock().retain(|uid, _| uids.contains(uid));
    }

    /// Removes the report of `tenant`.
    pub fn remove(&self, tenant: &str) {
        if self.lock().remove(tenant).is_some() {
            self.changed.send_modify(|n| *n += 1);
        }
    }

    /// Changes the reports of spaces, and notifies subscribers. The first call announces that spaces are supported.
    pub(crate) fn update_spaces(&self, update: impl FnOnce(&mut BTreeMap<String, SpaceReport>)) {
        update(self.spaces.lock().get_or_insert_default());
        self.changed.send_modify(|n| *n += 1);
    }

    /// Returns the reports of spaces, or `None` if the agent cannot manage any.
    pub fn spaces(&self) -> Option<Vec<SpaceReport>> {
        let mut reports: Vec<SpaceReport> = self.spaces.lock().as_ref()?.values().cloned().collect();
        for report in &mut reports {
            report.http = self.http.lock().get(&report.space).cloned();
        }
        Some(reports)
    }

    /// Returns true if `tenant` has a report.
    pub(crate) fn contains(&self, tenant: &str) -> bool {
        self.lock().contains_key(tenant)
    }

    /// Returns all reports.
    pub fn all(&self) -> Vec<TenantReport> {
        let mut reports: Vec<TenantReport> = self.lock().values().cloned().collect();
        for report in &mut reports {
            report.http = self.http.lock().get(&report.tenant).cloned();
        }
        reports
    }

    /// Subscribes to a counter that increases whenever a report changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}
