//! Maintains the spaces of the intent in the connected cluster (docs/design/tenants.md#spaces).
//!
//! Each space has a worker. Shared watches tell it when its namespace, roles or NetworkPolicies have changed.
//! Its objects and secrets are synced by the same tasks as those of a tenant.

mod namespace;

use self::namespace::{SPACE_LABEL, Unfinished};
use crate::connected_cluster::host_limits::NamespaceLimits;
use crate::connected_cluster::host_namespace::{self, Owner, OwnerKind};
use crate::tenant::Host;
use crate::tenant::health::Health;
use crate::tenant::objects::{self, ObjectSyncer};
use crate::tenant::secret_sync::{SecretScope, SecretSyncer};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use hanse_api::fleet::intent::{SpaceIntent, SpaceState, TenantIntent};
use hanse_api::name::check_label;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use hanse_k8s::{ApiClient, Change, Confinement, Event, Selection};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::api::{PartialObjectMeta, PostParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Bounds of the backoff while a space is not in its desired state.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Minimum time before a change in the cluster causes another pass, so that a user cannot keep the agent busy.
const DRIFT_DELAY: Duration = Duration::from_secs(1);
/// Interval at which a space, or a missing permission, is checked without a reason.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Timeout of one pass over a space.
const PASS_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of concurrent passes.
const MAX_CONCURRENT_PASSES: usize = 8;
/// User who applies the objects of a definition. The colon keeps it apart from the names of real users.
const OBJECTS_USER: &str = "system:objects";

/// What all workers share.
struct Shared {
    cluster: String,
    host: Arc<Host>,
    client: Client,
    passes: Semaphore,
}

/// The handle of a worker. Dropping it stops the worker.
struct WorkerHandle {
    desired: watch::Sender<SpaceIntent>,
    drifted: Arc<Notify>,
    _stop: DropGuard,
}

/// Spawns the task that maintains spaces. It stays idle unless the agent may create namespaces in a cluster.
pub(crate) fn start(cluster: &str, host: &Arc<Host>) {
    let supervisor = host.supervisor.clone();
    let cluster = cluster.to_owned();
    let host = Arc::clone(host);
    let shutdown = supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());

    let work = async move {
        let client = host.cluster_client().await;
        let passes = Semaphore::new(MAX_CONCURRENT_PASSES);
        let shared = Arc::new(Shared {
            cluster,
            host,
            client,
            passes,
        });
        shared.wait_for_permission().await;
        // This announces that spaces are supported.
        shared.host.status_cache.update_spaces(|_reports| {});
        shared.host.leadership.lead(Arc::clone(&shared).dispatch()).await;
    };

    supervisor.spawn(TaskKind::BestEffort, "spaces", async move {
        shutdown.run_until_cancelled(work).await;
        Ok(())
    });
}

/// Watches the objects that match `selector`, and yields what identifies the space of each one that changes.
fn changes<K>(shared: &Shared, selector: &str, space: fn(&K) -> Option<&str>) -> BoxStream<'static, String>
where
    K: Resource<DynamicType = ()> + serde::de::DeserializeOwned + Send + 'static,
{
    let space = move |event| match event {
        Event::Listed(object) | Event::Changed(Change::Applied(object) | Change::Deleted(object)) => {
            space(&object).map(str::to_owned)
        }
        Event::Reset(Some(error)) => {
            tracing::warn!(%error, "failed to watch the objects of spaces");
            None
        }
        Event::Reset(None) | Event::Synced | Event::Renewed | Event::Skipped => None,
    };
    let events = shared.host.watch(&shared.client, Selection::of(None).labels(selector));
    events.filter_map(move |event| std::future::ready(space(event))).boxed()
}

fn space_of_binding(binding: &RoleBinding) -> Option<&str> {
    binding.labels().get(SPACE_LABEL).map(String::as_str)
}

fn namespace_of_policy(policy: &PartialObjectMeta<NetworkPolicy>) -> Option<&str> {
    policy.metadata.namespace.as_deref()
}

impl Shared {
    async fn wait_for_permission(&self) {
        let mut review = SelfSubjectAccessReview::default();
        review.spec.resource_attributes = Some(ResourceAttributes {
            verb: Some("create".to_owned()),
            resource: Some("namespaces".to_owned()),
            ..ResourceAttributes::default()
        });
        let api: Api<SelfSubjectAccessReview> = Api::all(self.client.clone());
        let mut backoff = Backoff::new(DRIFT_DELAY, RESYNC_INTERVAL);
        loop {
            match api
                .create(&PostParams::default(), &review)
                .await
                .map(|review| review.status)
            {
                Ok(Some(status)) if status.allowed => return,
                Ok(_) => tracing::debug!("spaces are not offered, because the agent may not create namespaces"),
                Err(error) => {
                    tracing::warn!(%error, "cannot check whether the agent may create namespaces");
                    backoff = Backoff::new(RETRY_MAX, RESYNC_INTERVAL);
                }
            }
            self.host.clock.sleep(backoff.next(&*self.host.rng)).await;
        }
    }

    /// Runs one worker for each space of the intent, and passes changes on to them.
    async fn dispatch(self: Arc<Self>) {
        let namespaces = host_namespace::selector(OwnerKind::Space, &self.cluster);
        let namespaces = changes(&self, &namespaces, host_namespace::owner_uid);
        let bindings = changes(&self, SPACE_LABEL, space_of_binding);
        let mut changed = futures::stream::select(namespaces, bindings);
        let mut policies = changes(&self, "", namespace_of_policy);

        let mut intents = self.host.spaces.subscribe();
        let mut workers = BTreeMap::new();
        intents.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = intents.changed() => self.assign(&intents.borrow_and_update(), &mut workers),
                Some(space) = changed.next() => if let Some(worker) = workers.get(&space) {
                    worker.drifted.notify_one();
                },
                Some(namespace) = policies.next() => {
                    let affected = workers.values().filter(|worker| worker.desired.borrow().namespace == namespace);
                    for worker in affected {
                        worker.drifted.notify_one();
                    }
                }
                else => return,
            }
        }
    }

    fn assign(self: &Arc<Self>, intents: &[SpaceIntent], workers: &mut BTreeMap<String, WorkerHandle>) {
        let mut previous = std::mem::take(workers);
        // Both names become parts of paths and label selectors.
        let is_valid = |intent: &&SpaceIntent| check_label(&intent.space).and(check_label(&intent.namespace)).is_ok();
        for intent in intents.iter().filter(is_valid) {
            let worker = previous.remove(&intent.space).unwrap_or_else(|| self.spawn(intent));
            worker
                .desired
                .send_if_modified(|current| std::mem::replace(current, intent.clone()) != *intent);
            workers.insert(intent.space.clone(), worker);
        }
        drop(previous);
        self.host
            .status_cache
            .update_spaces(|reports| reports.retain(|space, _| workers.contains_key(space)));
    }

    fn spawn(self: &Arc<Self>, intent: &SpaceIntent) -> WorkerHandle {
        let (desired, receiver) = watch::channel(intent.clone());
        let stop = CancellationToken::new();
        let drifted = Arc::new(Notify::new());

        let stopped = stop.clone();
        let work = Arc::clone(self).maintain(receiver, Arc::clone(&drifted));
        self.host
            .supervisor
            .spawn(TaskKind::BestEffort, format!("space {}", intent.space), async move {
                stopped.run_until_cancelled(work).await;
                Ok(())
            });
        WorkerHandle {
            desired,
            drifted,
            _stop: stop.drop_guard(),
        }
    }

    /// Keeps one space in its desired state.
    async fn maintain(self: Arc<Self>, desired: watch::Receiver<SpaceIntent>, drifted: Arc<Notify>) {
        let uid = desired.borrow().space.clone();
        let owner = Owner {
            kind: OwnerKind::Space,
            uid: &uid,
            cluster: &self.cluster,
        };
        let limits = NamespaceLimits::new(&self.host, owner);
        tokio::select! {
            never = limits.meter(desired.clone(), |intent| Some(namespace::desired_limits(intent))) => match never {},
            never = limits.maintain(desired.clone(), |intent| Some(namespace::desired_limits(intent))) => match never {},
            () = self.follow(&limits, desired, &drifted) => {}
        }
    }

    async fn follow(&self, limits: &NamespaceLimits<'_>, mut desired: watch::Receiver<SpaceIntent>, drifted: &Notify) {
        let clock = &self.host.clock;
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let contents = watch::Sender::new(None);
        let mut syncers = None;
        loop {
            let intent = desired.borrow_and_update().clone();
            if intent.deleting {
                syncers = None;
                self.release_objects(&intent).await;
            }

            let result = self.pass(limits, &intent).await;
            self.report(&intent, result.as_ref().err());

            // The syncers know their owner only by its ID and the digest of its objects.
            contents.send_modify(|owner| {
                *owner = Some(TenantIntent {
                    objects_digest: intent.objects_digest.clone(),
                    ..TenantIntent::default()
                })
            });
            // They must never run in a namespace that the space does not own.
            if matches!(result, Err(Unfinished::Foreign(_) | Unfinished::Terminating(_))) {
                syncers = None;
            } else if result.is_ok() && !intent.deleting && syncers.is_none() {
                syncers = Some(self.start_syncers(&intent, &contents.subscribe()));
            }

            let delay = if result.is_ok() {
                backoff.reset();
                RESYNC_INTERVAL
            } else {
                backoff.next(&*self.host.rng)
            };
            let drift = async {
                clock.sleep(DRIFT_DELAY).await;
                drifted.notified().await;
            };
            tokio::select! {
                Ok(()) = desired.changed() => backoff.reset(),
                () = drift => {}
                () = clock.sleep(delay) => {}
            }
        }
    }

    /// Removes the agent's finalizers from the objects of a space. A failure must not prevent its deletion, and is
    /// expected once its role bindings are gone.
    async fn release_objects(&self, intent: &SpaceIntent) {
        let _permit = self.passes.acquire().await;
        if let Err(error) = objects::release(self.objects_client(intent), self.inventory(intent)).await {
            tracing::debug!(
                namespace = intent.namespace,
                error,
                "cannot release the objects of a space"
            );
        }
    }

    /// Returns the client for the objects of a space. It has no permissions in a namespace that the space does not own.
    fn objects_client(&self, intent: &SpaceIntent) -> ApiClient {
        ApiClient::new(self.client.clone(), self.host.clock.clone()).confined(Confinement {
            namespace: intent.namespace.clone(),
            identity: hanse_api::tenants::space::identity(&intent.space, OBJECTS_USER, ["admin"]),
        })
    }

    /// Returns the place of the list of a space's applied objects.
    fn inventory(&self, intent: &SpaceIntent) -> objects::Storage {
        let api = ApiClient::new(self.client.clone(), self.host.clock.clone());
        objects::Storage::in_namespace(api, &intent.namespace, &intent.space)
    }

    async fn pass(&self, limits: &NamespaceLimits<'_>, intent: &SpaceIntent) -> Result<(), Unfinished> {
        let _permit = self.passes.acquire().await;
        let pass = namespace::reconcile(&self.client, &self.host.clock, &self.cluster, limits, intent);
        let result = timeout(&*self.host.clock, PASS_TIMEOUT, Box::pin(pass)).await;
        result.unwrap_or_else(|_elapsed| {
            Err(Unfinished::Failed(
                "the cluster's API server is too slow; check its health".to_owned(),
            ))
        })
    }

    fn report(&self, intent: &SpaceIntent, unfinished: Option<&Unfinished>) {
        let (state, message) = match unfinished {
            None => (SpaceState::Synced, ""),
            Some(Unfinished::Waiting(text) | Unfinished::Terminating(text)) => (SpaceState::Progressing, text.as_str()),
            Some(Unfinished::Failed(text)) => (SpaceState::Error, text.as_str()),
            Some(Unfinished::Foreign(text)) => (SpaceState::Foreign, text.as_str()),
        };
        self.host.status_cache.update_spaces(|reports| {
            let report = reports.entry(intent.space.clone()).or_default();
            if (report.state, report.message.as_str()) != (state, message) {
                tracing::info!(
                    namespace = intent.namespace,
                    ?state,
                    detail = message,
                    "the state of a space has changed"
                );
            }
            report.space.clone_from(&intent.space);
            report.digest = intent.digest();
            report.state = state;
            report.message = message.to_owned();
        });
    }

    /// Starts to sync the objects and the secrets of a space, until the result is dropped.
    fn start_syncers(&self, intent: &SpaceIntent, desired: &watch::Receiver<Option<TenantIntent>>) -> DropGuard {
        let host = &self.host;
        let client = &self.client;
        // The agent does not manage this API server, so failed requests reveal an outage.
        let (health_sender, health) = watch::channel(Health {
            ready: true,
            ..Health::default()
        });

        let inventory = self.inventory(intent);
        let objects = ObjectSyncer::new(host, &intent.space, desired, &health)
            .run_with(self.objects_client(intent), move |_epoch| inventory.clone());
        let sync_secrets = |shared: bool| {
            let syncer = SecretSyncer {
                scope: SecretScope {
                    namespace: Some(intent.namespace.clone()),
                    shared,
                    is_host_namespace: false,
                },
                tenant: intent.space.clone(),
                desired: desired.clone(),
                health: health.clone(),
                uplink: host.uplink.clone(),
                clock: host.clock.clone(),
                rng: host.rng.clone(),
            };
            syncer.run(client.clone())
        };
        let project_secrets = sync_secrets(false);
        let shared_secrets = sync_secrets(true);

        let work = Box::pin(futures::future::try_join3(objects, project_secrets, shared_secrets));
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        host.supervisor.spawn(
            TaskKind::BestEffort,
            format!("contents of space {}", intent.space),
            async move {
                let _health_sender = health_sender;
                stopped.run_until_cancelled(work).await.transpose()?;
                Ok(())
            },
        );
        stop.drop_guard()
    }
}
