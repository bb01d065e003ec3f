//! Makes HTTP requests keep vClusters and spaces awake, and wake them (docs/design/tenants.md#http-traffic).
//!
//! A **site** is a vCluster or a space, seen as the namespace that its Ingresses and HTTPRoutes are in.
//!
//! - `routes`: the Services that those lead to.
//! - `slices`: the EndpointSlices that send the requests of a sleeping site to the agent.
//! - `listener`: receives those requests.
//! - `counts`, `scrape`: the requests of a site that is awake, from the metrics of ingress controllers.
//! - `worker`: does all of this for one site, and tells the servers.
//!
//! All of it is one task of the leader, so a flood of requests occupies at most one core.

mod counts;
mod listener;
mod routes;
mod scrape;
mod slices;
#[cfg(test)]
mod tests;
mod worker;

use self::counts::{Counter, Counts};
use self::worker::Worker;
use crate::config::{HttpTrafficConfig, KubernetesConfig};
use crate::connected_cluster::host_namespace::OwnerKind;
use crate::executor::AppliedIntent;
use crate::metrics::HttpTrafficMetrics;
use crate::tenant::Host;
use futures::StreamExt as _;
use futures::stream::{BoxStream, FuturesUnordered};
use hanse_api::fleet::intent::Intent;
use hanse_api::name::check_label;
use hanse_k8s::{ApiClient, ApiError, Change, Event, Object, Selection};
use hanse_shares::{Capacity, Meter, Pool};
use hanse_telemetry::metrics::Registry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};

/// The collections whose changes can affect any site.
const ROUTES: [&str; 2] = [
    "/apis/networking.k8s.io/v1/ingresses",
    "/apis/gateway.networking.k8s.io/v1/httproutes",
];
/// The collections whose changes matter only while a site sleeps or starts.
const ENDPOINTS: [&str; 2] = ["/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"];
/// Interval at which the metrics of the ingress controllers are read.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of sites whose objects are read or written at once.
const MAX_CONCURRENT_PASSES: usize = 8;
/// Maximum number of connections to all sites. Beyond that, the oldest of the project with the most is closed.
const MAX_CONNECTIONS: u64 = 512;

/// What the intent says about a site.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Site {
    kind: OwnerKind,
    uid: String,
    project: String,
    namespace: String,
    /// Host epoch of a vCluster.
    epoch: u64,
    is_asleep: bool,
}

/// Returns the sites of `intent`. The pods of other tenant clusters do not run in the connected cluster.
fn sites(intent: &Intent) -> Vec<Site> {
    let vclusters = intent.tenants.iter().filter_map(|tenant| {
        let release = tenant.helm.as_ref()?;
        Some(Site {
            kind: OwnerKind::Tenant,
            uid: tenant.tenant.clone(),
            project: tenant.project.clone(),
            namespace: release.namespace.clone(),
            epoch: tenant.epoch,
            is_asleep: release.sleeping,
        })
    });
    let spaces = intent.spaces.iter().filter(|space| !space.deleting).map(|space| Site {
        kind: OwnerKind::Space,
        uid: space.space.clone(),
        project: space.project.clone(),
        namespace: space.namespace.clone(),
        epoch: 0,
        is_asleep: space.sleeping,
    });

    // Both names become parts of paths and label selectors.
    let is_valid = |site: &Site| check_label(&site.uid).is_ok() && check_label(&site.namespace).is_ok();
    vclusters.chain(spaces).filter(is_valid).collect()
}

/// What all workers share.
struct Shared {
    cluster: String,
    config: HttpTrafficConfig,
    host: Arc<Host>,
    api: ApiClient,
    passes: Semaphore,
    connections: Pool,
    /// `None` until the metrics have been read. They are read only while a worker subscribes.
    counts: watch::Sender<Option<Arc<Counts>>>,
    metrics: HttpTrafficMetrics,
}

/// Signals of changes in the namespace of a site.
#[derive(Default)]
struct Changes {
    routes: Notify,
    endpoints: Notify,
}

/// The handle of a worker. Dropping it makes the worker remove its EndpointSlices and end.
struct WorkerHandle {
    desired: watch::Sender<Site>,
    changes: Arc<Changes>,
}

/// The workers by namespace and UID. A site may name a namespace that another one owns.
type Handles = BTreeMap<(String, String), WorkerHandle>;

fn in_namespace(handles: &Handles, namespace: String) -> impl Iterator<Item = &Changes> {
    let from = handles.range((namespace.clone(), String::new())..);
    from.take_while(move |((found, _uid), _handle)| *found == namespace)
        .map(|(_key, handle)| &*handle.changes)
}

/// Spawns the task. It stays idle until the intent has a site.
pub(crate) fn start(
    cluster: &str,
    access: &KubernetesConfig,
    host: &Arc<Host>,
    mut applied: AppliedIntent,
    registry: &Registry,
) {
    let mut config = access.http_traffic.clone();
    if access.in_cluster && config.address.is_none() {
        config.address = std::env::var("POD_IP").ok().and_then(|text| text.parse().ok());
    }

    let cluster = cluster.to_owned();
    let metrics = HttpTrafficMetrics::new(registry);
    let owned_host = Arc::clone(host);
    host.spawn_for_leader("HTTP traffic", async move {
        while current_sites(&applied).is_empty() {
            applied.changed().await?;
        }

        let client = owned_host.cluster_client().await;
        let shared = Shared {
            cluster,
            config,
            api: ApiClient::new(client.clone(), owned_host.clock.clone()),
            host: owned_host,
            passes: Semaphore::new(MAX_CONCURRENT_PASSES),
            connections: Pool::new(Capacity::of(MAX_CONNECTIONS), Meter::new("site-connections")),
            counts: watch::Sender::new(None),
            metrics,
        };
        tokio::select! {
            () = Box::pin(shared.dispatch(&client, applied)) => Ok(()),
            never = Box::pin(shared.keep_counting()) => match never {},
        }
    });
}

fn current_sites(applied: &AppliedIntent) -> Vec<Site> {
    applied.borrow().as_deref().map(sites).unwrap_or_default()
}

fn changed_namespace(event: Event<Object>) -> Option<String> {
    match event {
        Event::Listed(object) | Event::Changed(Change::Applied(object) | Change::Deleted(object)) => {
            Some(object.metadata.namespace)
        }
        // A cluster need not have the Gateway API.
        Event::Reset(Some(ApiError::Rejected { code: 404, .. }) | None) => None,
        Event::Reset(Some(error)) => {
            tracing::warn!(%error, "failed to watch the routes of vClusters and spaces");
            None
        }
        Event::Synced | Event::Renewed | Event::Skipped => None,
    }
}

impl Shared {
    /// Watches two collections, and yields the namespace of each object that changes.
    fn watch(&self, client: &kube::Client, paths: [&str; 2]) -> BoxStream<'static, String> {
        let [first, second] = paths.map(|path| self.host.watch(client, Selection::metadata(path)));
        let events = futures::stream::select(first, second);
        events
            .filter_map(|event| std::future::ready(changed_namespace(event)))
            .boxed()
    }

    /// Runs one worker for each site of the intent, and passes changes on to them.
    async fn dispatch(&self, client: &kube::Client, mut applied: AppliedIntent) {
        let mut routes = self.watch(client, ROUTES);
        let mut endpoints = self.watch(client, ENDPOINTS);

        let mut handles = Handles::new();
        let mut workers = FuturesUnordered::new();
        applied.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = applied.changed() => {
                    for worker in self.assign(current_sites(&applied), &mut handles) {
                        workers.push(worker.run());
                    }
                }
                Some(namespace) = routes.next() => {
                    for changes in in_namespace(&handles, namespace) {
                        changes.routes.notify_one();
                    }
                }
                Some(namespace) = endpoints.next() => {
                    for changes in in_namespace(&handles, namespace) {
                        changes.endpoints.notify_one();
                    }
                }
                Some(()) = workers.next() => {}
                else => return,
            }
        }
    }

    /// Gives each worker its site, and returns workers for the new ones.
    fn assign(&self, sites: Vec<Site>, handles: &mut Handles) -> Vec<Worker<'_>> {
        let uids = BTreeSet::from_iter(sites.iter().map(|site| site.uid.clone()));
        self.host.status_cache.retain_http(&uids);

        let mut previous = std::mem::take(handles);
        let mut added = Vec::new();
        for site in sites {
            let key = (site.namespace.clone(), site.uid.clone());
            let handle = previous.remove(&key).unwrap_or_else(|| {
                let (desired, receiver) = watch::channel(site.clone());
                let changes = Arc::new(Changes::default());
                added.push(Worker::new(self, receiver, Arc::clone(&changes)));
                WorkerHandle { desired, changes }
            });
            handle
                .desired
                .send_if_modified(|current| std::mem::replace(current, site.clone()) != site);
            handles.insert(key, handle);
        }
        added
    }

    /// Reads the metrics of the ingress controllers, while a site has routes.
    async fn keep_counting(&self) -> Infallible {
        let clock = &self.host.clock;
        let mut counter = Counter::default();
        loop {
            if self.counts.receiver_count() > 0 {
                let namespaces = &self.config.controller_namespaces;
                let round = scrape::all(&self.api, namespaces, &self.config.controller_selector).await;
                if round.has_failed {
                    self.metrics.scrape_failures.inc();
                }
                let counts = counter.advance(round, clock.mono());
                self.counts.send_replace(Some(Arc::new(counts)));
            }
            clock.sleep(SCRAPE_INTERVAL).await;
        }
    }
}
