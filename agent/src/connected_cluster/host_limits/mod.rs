//! The limits of vClusters and spaces in the connected cluster (docs/design/quotas.md#host-clusters).
//!
//! The cluster's own API server enforces them, so they hold while the agent or a vCluster's syncer does not work.
//!
//! - `meter`: the samples of what pods request, for bills.
//! - `policy`: the admission policies, which all namespaces share.
//! - `quota`: the ResourceQuotas for what the servers have allotted to one namespace.
//! - `storage`: the number and the size of the objects of each resource.

mod meter;
mod policy;
mod quota;
mod storage;

use self::storage::{StorageLimits, TOO_MANY_EVENTS};
use crate::config::LimitsConfig;
use crate::connected_cluster::backend_names::Ownership;
use crate::connected_cluster::host_namespace::{Owner, OwnerKind};
use crate::connected_cluster::storage_meter::{Pause, StorageMeter, WRITES_PAUSED};
use crate::tenant::Host;
use futures::future::OptionFuture;
use hanse_api::access::quota::host::{ALLOTMENT_PATH, Allotment, HostUsage, MAX_CALL_BYTES};
use hanse_api::access::quota::{Amounts, add, amount, growth};
use hanse_api::quantity::Quantity;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::supervisor::TaskKind;
use hanse_k8s::{ApiClient, ApiError, Lines, Selection, optional};
use hanse_tunnel::{Body, StoreHead, full_body};
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};

/// PriorityClass that tells the pods of control planes from those that count against a quota.
pub(crate) const CONTROL_PLANE_CLASS: &str = "hanse-control-plane";
/// Query that selects the pods that have not terminated.
pub(crate) const ACTIVE_PODS: &str = "fieldSelector=status.phase!%3DSucceeded,status.phase!%3DFailed";
/// Annotation that tells the admission policy which GPU resources the quota of a namespace limits.
const LIMITED_GPUS: &str = "hanse.dev/limited-gpus";
/// Minimum time between two passes over a namespace, and between two checks of a pending change.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of such checks.
const MAX_CHECKS: u32 = 30;
/// Time between two checks of a new admission policy.
const POLICY_PAUSE: Duration = Duration::from_millis(300);
/// Bounds of the interval between passes, which grows while nothing changes.
const RESYNC_MIN: Duration = Duration::from_secs(1);
const RESYNC_MAX: Duration = Duration::from_secs(30);
/// Maximum interval while a namespace uses more than it is allotted, because its project waits for the difference.
const EXCESS_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the cluster-wide objects are not checked again.
const POLICY_TTL: Duration = Duration::from_secs(15);
/// Interval at which the storage of a namespace is checked. A check sends no request unless the result changes.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which a server must send an allotment.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why the limits of a namespace are not in force. Each is retried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitsError {
    #[error("cannot set the limits of its namespace: {0}; check the connected cluster's API server and webhooks")]
    Api(ApiError),
    #[error("the connected cluster does not enforce the {0} yet; if this lasts, check its control plane")]
    Pending(String),
    #[error("the agent cannot get its quota: {0}; if this lasts, run `hanse status`")]
    Allotment(String),
    #[error(
        "admission policies need Kubernetes 1.30; upgrade the cluster, or the agent chart with admissionPolicy=false"
    )]
    Unsupported,
}

impl From<ApiError> for LimitsError {
    fn from(error: ApiError) -> Self {
        Self::Api(error)
    }
}

/// What the intent says about the limits of a namespace.
pub(crate) struct Desired {
    pub(crate) namespace: String,
    pub(crate) project: String,
    /// Host epoch of a vCluster.
    pub(crate) epoch: u64,
    pub(crate) has_quota: bool,
    pub(crate) sleeping: bool,
}

/// The latest allotment that the cluster has enforced, and what its ResourceQuotas had counted then.
#[derive(Clone, Default, PartialEq)]
struct Enforced {
    allotment: Allotment,
    used: Amounts,
}

/// Maintains the limits of one namespace.
pub(crate) struct NamespaceLimits<'a> {
    host: &'a Host,
    owner: Owner<'a>,
    /// Locked during a pass, so that allots are applied in order.
    enforced: Mutex<Option<Enforced>>,
    ensured: Notify,
}

impl<'a> NamespaceLimits<'a> {
    pub(crate) fn new(host: &'a Host, owner: Owner<'a>) -> Self {
        Self {
            host,
            owner,
            enforced: Mutex::default(),
            ensured: Notify::new(),
        }
    }

    fn config(&self) -> &LimitsConfig {
        &self.host.limits
    }

    async fn api(&self) -> ApiClient {
        ApiClient::new(self.host.cluster_client().await, self.host.clock.clone())
    }

    /// Succeeds once the cluster enforces the limits. Call it before anything can run in the namespace.
    pub(crate) async fn ensure(&self, desired: &Desired) -> Result<(), LimitsError> {
        Box::pin(self.pass(desired)).await?;
        self.ensured.notify_one();
        if !self.config().admission_policy {
            return Ok(());
        }

        let api = self.api().await;
        let ownership = Ownership {
            namespace_uid: api.get_metadata(&path(desired)).await?.uid,
            owner_uid: self.owner.uid.to_owned(),
        };
        Box::pin(self.host.backend_names.reserve(&api, self.owner.cluster, &ownership)).await?;

        policy::probe(&api, self.owner.cluster, &path(desired)).await
    }

    /// Runs `work` while no pass repairs the limits.
    pub(crate) async fn suspended<T>(&self, work: impl Future<Output = T>) -> T {
        let _no_pass = self.enforced.lock().await;
        work.await
    }

    /// Follows the allotments, reports the usage and repairs the limits, whenever `select` finds a namespace in the
    /// intent.
    pub(crate) async fn maintain<T>(
        &self,
        intent: watch::Receiver<T>,
        select: fn(&T) -> Option<Desired>,
    ) -> Infallible {
        let work = async {
            tokio::select! {
                never = self.keep_limiting_writes(intent.clone(), select) => never,
                never = self.keep_maintaining(intent, select) => never,
            }
        };
        self.host.leadership.lead(work).await
    }

    /// Pauses the writes to the namespace whenever its project is over a storage limit. It never waits for a server.
    async fn keep_limiting_writes<T>(
        &self,
        intent: watch::Receiver<T>,
        select: fn(&T) -> Option<Desired>,
    ) -> Infallible {
        let mut metered = None;
        // It is unknown at first, because an earlier agent may have left a pause.
        let mut annotated: Option<Option<Pause>> = None;

        loop {
            self.host.clock.sleep(WRITE_CHECK_INTERVAL).await;
            let desired = select(&intent.borrow());
            let (Some(desired), Some(meter)) = (desired, self.host.storage_meter.get()) else {
                continue;
            };
            if metered.is_none() {
                metered = meter.include(&desired.namespace, &desired.project);
            }
            let Some(namespace) = &mut metered else { continue };

            let pause = namespace.check(annotated.flatten(), self.host.clock.mono());
            if annotated == Some(pause) {
                continue;
            }
            annotated = match Box::pin(self.pause_writes(&desired, pause)).await {
                Ok(true) => Some(pause),
                // A namespace that is another's, or does not exist yet, does not count against this project.
                Ok(false) => {
                    metered = None;
                    None
                }
                Err(error) => {
                    self.host.limit_failures.inc();
                    tracing::warn!(namespace = desired.namespace, %error, "failed to limit a namespace's writes");
                    None
                }
            };
        }
    }

    /// Tells the admission policy of `pause`. Returns false if the owner does not have the namespace.
    async fn pause_writes(&self, desired: &Desired, pause: Option<Pause>) -> Result<bool, ApiError> {
        let api = self.api().await;
        let namespace: Option<Namespace> = optional(api.get(&path(desired)).await)?;
        let Some(namespace) = namespace.filter(|found| self.owner.owns(found)) else {
            return Ok(false);
        };

        let reason = pause.map(Pause::as_str);
        if reason.is_some() {
            self.host.write_pauses.inc();
            tracing::info!(
                namespace = desired.namespace,
                reason,
                "pausing the writes of a namespace"
            );
        }
        annotate(&api, &namespace, WRITES_PAUSED, reason.map(str::to_owned)).await?;
        Ok(true)
    }

    /// Starts the watches that measure all namespaces. They run until the agent stops or no longer leads.
    async fn start_storage_meter(&self, api: &ApiClient) -> Result<Arc<StorageMeter>, ApiError> {
        let manager = policy::manager(api, self.config()).await?;
        let meter = Arc::new(StorageMeter::new(self.config()));

        for resource in StorageLimits::new(self.config()).resources() {
            let name = format!("meter of {resource}");
            let resource = resource.to_owned();
            let meter = meter.clone();
            let manager = manager.clone();
            let rng = self.host.rng.clone();
            let watch = self
                .host
                .leadership
                .lead(async move { meter.watch(manager, &resource, rng).await });

            let shutdown = self.host.supervisor.shutdown_token();
            self.host.supervisor.spawn(TaskKind::BestEffort, name, async move {
                tokio::select! {
                    () = shutdown.cancelled() => Ok(()),
                    never = watch => match never {},
                }
            });
        }
        Ok(meter)
    }

    async fn keep_maintaining<T>(
        &self,
        mut intent: watch::Receiver<T>,
        select: fn(&T) -> Option<Desired>,
    ) -> Infallible {
        let clock = &self.host.clock;
        let mut backoff = Backoff::new(RESYNC_MIN, RESYNC_MAX);
        loop {
            let desired = select(&intent.borrow_and_update());
            let mut response = None;
            let before = self.enforced.lock().await.clone();
            if let Some(desired) = desired {
                response = Box::pin(self.pass(&desired)).await.unwrap_or_else(|error| {
                    self.host.limit_failures.inc();
                    tracing::warn!(namespace = desired.namespace, %error, "failed to maintain a namespace's limits");
                    None
                });
            }

            let after = self.enforced.lock().await.clone();
            if after != before {
                backoff.reset();
            }
            let Enforced { allotment, used } = after.unwrap_or_default();
            let mut delay = backoff.next(&*self.host.rng);
            if !growth(&allotment.limits, &quota::usage(&allotment.limits, &used)).is_empty() {
                delay = delay.min(EXCESS_INTERVAL);
            }

            clock.sleep(PAUSE).await;
            tokio::select! {
                Ok(()) = intent.changed() => backoff.reset(),
                () = self.ensured.notified() => backoff.reset(),
                Some(_ended) = OptionFuture::from(response.as_mut().map(|lines| lines.next())) => backoff.reset(),
                () = clock.sleep(delay) => {}
            }
        }
    }

    /// Applies the limits if the owner has its namespace. Returns the response that ends when the allotment may change.
    async fn pass(&self, desired: &Desired) -> Result<Option<Lines<Body>>, LimitsError> {
        let api = self.api().await;
        let mut enforced = self.enforced.lock().await;
        let namespace: Option<Namespace> = optional(api.get(&path(desired)).await)?;
        let is_usable = |found: &Namespace| self.owner.owns(found) && found.metadata.deletion_timestamp.is_none();
        let Some(namespace) = namespace.filter(is_usable) else {
            *enforced = None;
            return Ok(None);
        };

        let reserved = self.apply_policy(&api).await?;
        self.limit_events(&api, &namespace).await?;
        if self.config().admission_policy {
            let start = || self.start_storage_meter(&api);
            self.host.storage_meter.get_or_try_init(start).await?;
        }

        let mut allotment = Allotment::default();
        let mut response = None;
        if desired.has_quota {
            // This also repairs the quotas while no server is reachable.
            if let Some(enforced) = enforced.as_mut() {
                enforced.used = self.enforce(&api, &namespace, &enforced.allotment, &reserved).await?;
            }

            let usage = self.usage(desired, enforced.as_ref());
            let called = timeout(&*self.host.clock, CALL_TIMEOUT, self.call(desired, usage)).await;
            let called = called.unwrap_or_else(|_elapsed| Err("the call timed out".to_owned()));
            let (allotted, lines) = called.map_err(LimitsError::Allotment)?;
            allotment = allotted;
            response = Some(lines);
            if enforced
                .as_ref()
                .is_some_and(|enforced| enforced.allotment == allotment)
            {
                return Ok(response);
            }
        }

        // If this is interrupted, it is not known which allotment is in force.
        *enforced = None;
        let used = self.enforce(&api, &namespace, &allotment, &reserved).await?;
        *enforced = Some(Enforced { allotment, used });
        Ok(response)
    }

    async fn apply_policy(&self, api: &ApiClient) -> Result<Vec<String>, LimitsError> {
        let mut applied = self.host.applied_policy.lock().await;
        if self.host.clock.mono() < applied.expires_at {
            return Ok(applied.reserved_classes.clone());
        }

        applied.reserved_classes = policy::apply(api, self.owner.cluster, self.config()).await?;
        applied.expires_at = self.host.clock.mono() + POLICY_TTL;

        // A failure may concern another namespace, so it must not stop the quotas of this one.
        if self.config().admission_policy
            && let Err(error) = Box::pin(self.host.backend_names.update(api, self.owner.cluster)).await
        {
            self.host.limit_failures.inc();
            tracing::warn!(%error, "failed to reserve the names of Ingress backends");
        }
        Ok(applied.reserved_classes.clone())
    }

    /// Makes the cluster reject new Events while `namespace` has too many, because no ResourceQuota counts them.
    async fn limit_events(&self, api: &ApiClient, namespace: &Namespace) -> Result<(), ApiError> {
        let limits = StorageLimits::new(self.config());
        let is_full = limits.has_too_many_events(api, &namespace.name_any()).await?;
        annotate(api, namespace, TOO_MANY_EVENTS, is_full.then(|| "true".to_owned())).await
    }

    fn usage(&self, desired: &Desired, enforced: Option<&Enforced>) -> HostUsage {
        enforced.map_or_else(HostUsage::default, |Enforced { allotment, used }| HostUsage {
            version: allotment.version,
            used: quota::usage(&allotment.limits, used),
            pods: (!desired.sleeping).then(|| amount(used, "count/pods").in_units_of(Quantity::ONE)),
            pod_overhead: self.config().pod_overhead.clone(),
        })
    }

    async fn send(&self, desired: &Desired, path: &str, body: Value) -> Result<http::Response<Body>, String> {
        let head = StoreHead {
            tenant: self.owner.uid.to_owned(),
            epoch: desired.epoch,
            path: path.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: true,
        };
        let response = self.host.uplink.store_call(head, full_body(body.to_string())).await;
        response.map_err(|error| error.to_string())
    }

    async fn call(&self, desired: &Desired, usage: HostUsage) -> Result<(Allotment, Lines<Body>), String> {
        let response = self.send(desired, ALLOTMENT_PATH, json!(usage)).await?;
        let status = response.status();
        let mut lines = Lines::new(response.into_body(), MAX_CALL_BYTES);
        let line = lines.next().await.ok().flatten().filter(|_| status.is_success());
        let allotment = line.and_then(|line| serde_json::from_slice(&line).ok());
        Ok((
            allotment.ok_or_else(|| format!("the server sent none ({status})"))?,
            lines,
        ))
    }

    /// Makes the cluster enforce `allotment`, except for pods of the `reserved` PriorityClasses. Returns what it
    /// counts.
    async fn enforce(
        &self,
        api: &ApiClient,
        namespace: &Namespace,
        allotment: &Allotment,
        reserved: &[String],
    ) -> Result<Amounts, LimitsError> {
        let names: &[&str] = match self.owner.kind {
            OwnerKind::Space => &["hanse-space-quota"],
            OwnerKind::Tenant | OwnerKind::ControlPlane => &["hanse-objects", "hanse-pods"],
        };
        let mut quotas = Vec::new();
        let mut used = Amounts::new();
        for name in names {
            let quota = ResourceQuota::get(api, &namespace.name_any(), name).await?;
            used.extend(quota.amounts("status", "used"));
            quotas.push(quota);
        }

        let mut overdue = Amounts::new();
        if !allotment.limits.is_empty() && amount(&used, "count/pods") > amount(&used, "pods") {
            overdue = self.overdue(api, &namespace.name_any(), &used).await?;
            add(&mut used, &overdue);
        }

        let mut hard = quota::hard(&allotment.limits, &used, StorageLimits::new(self.config()).hard());
        for (name, limit) in &mut hard {
            *limit = limit.minus(amount(&overdue, name));
        }
        let gpus = Some(quota::limited_gpus(&hard)).filter(|names| !names.is_empty());
        annotate(api, namespace, LIMITED_GPUS, gpus).await?;

        let is_scoped = |(name, _): &(String, Quantity)| self.owner.kind == OwnerKind::Tenant && quota::is_scoped(name);
        let (scoped, others): (Amounts, Amounts) = hard.into_iter().partition(is_scoped);
        let scope =
            json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": "NotIn", "values": reserved}]});
        used.clear();
        // A space has only the first of these two quotas.
        for (quota, (hard, scope)) in quotas.into_iter().zip([(others, Value::Null), (scoped, scope)]) {
            used.extend(quota.enforce(api, &hard, scope).await?);
        }
        add(&mut used, &overdue);
        Ok(used)
    }

    /// Returns the path of the customer's pods that match `query`.
    fn workloads(&self, namespace: &str, query: &str) -> String {
        let labels = match self.owner.kind {
            OwnerKind::Space => "",
            OwnerKind::Tenant | OwnerKind::ControlPlane => "vcluster.loft.sh/managed-by",
        };
        format!("/api/v1/namespaces/{namespace}/pods?{query}&labelSelector={labels}")
    }

    /// Returns what the terminating pods that the quotas no longer count have of each name in `used`.
    async fn overdue(&self, api: &ApiClient, namespace: &str, used: &Amounts) -> Result<Amounts, ApiError> {
        let mut overdue: Amounts = used.keys().map(|name| (name.clone(), Quantity::ZERO)).collect();
        let pods = self.workloads(namespace, ACTIVE_PODS);
        let now = self.host.clock.wall();
        let count = |pod: Value| {
            quota::add_overdue(&mut overdue, &pod, now);
            ControlFlow::Continue(())
        };
        api.for_each(&Selection::at(pods), count).await?;
        Ok(overdue)
    }
}

/// Installs the admission policies if they are enabled, and waits until they apply to the namespace at `path`.
pub(crate) async fn await_policy(
    api: &ApiClient,
    cluster: &str,
    config: &LimitsConfig,
    path: &str,
) -> Result<(), LimitsError> {
    if !config.admission_policy {
        return Ok(());
    }

    let attempt = || async move {
        Box::pin(policy::apply(api, cluster, config)).await?;
        policy::probe(api, cluster, path).await
    };
    // The role for writing them takes effect with a delay, and so does a new policy.
    for _ in 1..MAX_CHECKS {
        match attempt().await {
            Err(LimitsError::Api(_) | LimitsError::Pending(_)) => api.clock.sleep(POLICY_PAUSE).await,
            outcome => return outcome,
        }
    }
    attempt().await
}

fn path(desired: &Desired) -> String {
    format!("/api/v1/namespaces/{}", desired.namespace)
}

/// Sets or removes an annotation of `namespace`.
async fn annotate(api: &ApiClient, namespace: &Namespace, key: &str, value: Option<String>) -> Result<(), ApiError> {
    if namespace.annotations().get(key) == value.as_ref() {
        return Ok(());
    }

    let path = format!("/api/v1/namespaces/{}", namespace.name_any());
    let patch = json!({"metadata": {"annotations": {key: value}}});
    api.merge(&path, &patch).await
}

/// A ResourceQuota that the agent maintains.
pub(crate) struct ResourceQuota {
    collection: String,
    name: String,
    /// Null if it does not exist.
    object: Value,
}

impl ResourceQuota {
    pub(crate) async fn get(api: &ApiClient, namespace: &str, name: &str) -> Result<Self, ApiError> {
        let collection = format!("/api/v1/namespaces/{namespace}/resourcequotas");
        let name = name.to_owned();
        let object = optional(api.get(&format!("{collection}/{name}")).await)?.unwrap_or_default();
        Ok(Self {
            collection,
            name,
            object,
        })
    }

    fn amounts(&self, section: &str, field: &str) -> Amounts {
        let entries = self.object[section][field].as_object().into_iter().flatten();
        entries
            .filter_map(|(name, text)| Some((name.clone(), text.as_str()?.parse().ok()?)))
            .collect()
    }

    /// Sets the limits and the scope. Returns the usage once the status has the limits, where admission reads them.
    pub(crate) async fn enforce(
        mut self,
        api: &ApiClient,
        hard: &Amounts,
        scope: Value,
    ) -> Result<Amounts, LimitsError> {
        let path = format!("{}/{}", self.collection, self.name);
        let current = self.amounts("spec", "hard");
        let mut spec = json!({"hard": hard, "scopeSelector": scope});

        if self.object.is_null() {
            api.create(
                &self.collection,
                &json!({"metadata": {"name": self.name}, "spec": spec}),
            )
            .await?;
        } else if current != *hard || self.object["spec"]["scopeSelector"] != scope {
            for name in current.keys().filter(|name| !hard.contains_key(*name)) {
                spec["hard"][name] = Value::Null;
            }
            api.merge(&path, &json!({"spec": spec})).await?;
            self.object = Value::Null;
        }

        for _ in 0..MAX_CHECKS {
            if !self.object.is_null() && self.amounts("status", "hard") == *hard {
                return Ok(self.amounts("status", "used"));
            }
            api.clock.sleep(PAUSE).await;
            self.object = api.get(&path).await?;
        }
        Err(LimitsError::Pending(format!("ResourceQuota {}", self.name)))
    }
}
