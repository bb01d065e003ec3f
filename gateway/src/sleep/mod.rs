//! The gateway's part of sleep (docs/design/tenants.md#sleep). [`crate::proxy`] decides what happens to each request.
//!
//! - `tenant`: what this server knows about one tenant cluster, and how it is being used.
//! - `tasks`: keeps that knowledge current with a watch, and records activity in the status.
//! - `wake`: the write that wakes a tenant cluster.

mod tasks;
mod tenant;
mod wake;

pub(crate) use tenant::{SleepState, StreamKind, TrackedRequest, TrackedTenant};
pub(crate) use wake::WakeRequest;

use crate::deps::GatewayDeps;
use hanse_api::name::project_namespace;
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::config::TenantConfig;
use hanse_auth::delegations::Delegations;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use hanse_state::objects::{ObjectError, ObjectKey};
use hanse_telemetry::metrics::{
    Histogram, IntCounter, IntCounterVec, IntGauge, Registry, counter, counter_vec, gauge, histogram, register,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// Kind, namespace and name of a tenant cluster or a space.
type InstanceId = (InstanceKind, String, String);

/// Tracks the tenant clusters and spaces that this server has recently received requests for.
pub(crate) struct SleepTracker {
    delegations: Delegations,
    clock: SharedClock,
    rng: SharedRng,
    /// Only those that have a host are added, and unused ones are removed.
    tenants: Mutex<HashMap<InstanceId, Arc<TrackedTenant>>>,
    /// Signals that watchers must be recorded without delay.
    urgent: Notify,
    pub(crate) metrics: SleepMetrics,
}

/// Metrics of sleep.
pub(crate) struct SleepMetrics {
    pub(crate) held: IntGauge,
    pub(crate) hold_duration: Histogram,
    pub(crate) rejected: IntCounterVec,
    pub(crate) repeated: IntCounter,
    wakes: IntCounter,
    records: IntCounter,
}

impl SleepMetrics {
    fn new(registry: &Registry) -> Self {
        let held = gauge(
            "hanse_gateway_held_requests",
            "Number of requests that wait for a tenant cluster to wake, or for a host that can serve it.",
        );
        let hold_duration = histogram(
            "hanse_gateway_hold_duration_seconds",
            "Time for which requests waited for a tenant cluster to wake, or for a host that can serve it.",
            vec![0.5, 1.0, 2.0, 3.0, 5.0, 7.5, 10.0, 15.0, 20.0, 30.0],
        );
        let rejected = counter_vec(
            "hanse_gateway_sleep_rejections_total",
            "Number of requests rejected because their tenant cluster is asleep or did not become ready.",
            &["reason"],
        );
        let repeated = counter(
            "hanse_gateway_repeated_requests_total",
            "Number of requests that were held and sent again, because their host was lost or replaced.",
        );
        let wakes = counter(
            "hanse_gateway_wakes_total",
            "Number of times that a request woke a tenant cluster.",
        );
        let records = counter(
            "hanse_gateway_activity_writes_total",
            "Number of writes that recorded the activity of a tenant cluster.",
        );

        Self {
            held: register(registry, held),
            hold_duration: register(registry, hold_duration),
            rejected: register(registry, rejected),
            repeated: register(registry, repeated),
            wakes: register(registry, wakes),
            records: register(registry, records),
        }
    }
}

impl SleepTracker {
    /// Creates the tracker and starts its tasks.
    pub(crate) fn start(deps: &GatewayDeps, delegations: Delegations) -> Arc<Self> {
        let tracker = Arc::new(Self {
            delegations,
            clock: deps.clock.clone(),
            rng: deps.rng.clone(),
            tenants: Mutex::default(),
            urgent: Notify::new(),
            metrics: SleepMetrics::new(&deps.metrics),
        });

        let supervisor = &deps.supervisor;
        let stop = supervisor.shutdown_token().phase(Phase::Controllers);
        for kind in [InstanceKind::Tenant, InstanceKind::Space] {
            let watch = Arc::clone(&tracker).watch_instances(kind, stop.clone());
            supervisor.spawn(TaskKind::Controller, "sleep state", watch);
        }

        let record = Arc::clone(&tracker).record_activity(stop);
        supervisor.spawn(TaskKind::Controller, "tenant activity", record);
        tracker
    }

    /// Returns a tenant cluster's entry. Only its first request reads the store.
    pub(crate) async fn tenant(
        &self,
        kind: InstanceKind,
        project: &str,
        name: &str,
    ) -> Result<Arc<TrackedTenant>, ObjectError> {
        let tenant = {
            let mut tenants = self.tenants.lock();
            let entry = tenants.entry((kind, project_namespace(project), name.to_owned()));
            let tenant = entry.or_insert_with_key(|(_, namespace, name)| {
                let key = ObjectKey::new(kind.instances(), namespace, name);
                Arc::new(TrackedTenant::new(key))
            });
            tenant.touch(self.clock.mono());
            Arc::clone(tenant)
        };
        // The entry was added first, so the watch delivers every change that this read misses.
        if tenant.state().revision == 0 {
            Box::pin(self.reload(&tenant)).await?;
        }
        Ok(tenant)
    }

    /// Like [`SleepTracker::tenant`], for a request that was routed to `host`. The entry includes the change that made
    /// it the host, even if the watch has not delivered that yet.
    pub(crate) async fn tenant_on(
        &self,
        kind: InstanceKind,
        project: &str,
        name: &str,
        host: &str,
    ) -> Result<Arc<TrackedTenant>, ObjectError> {
        let tenant = self.tenant(kind, project, name).await?;
        if tenant.state().has_left(host) {
            Box::pin(self.reload(&tenant)).await?;
        }
        Ok(tenant)
    }

    /// Returns the state of a tenant cluster that has an entry. It adds none, so any caller may choose the name.
    pub(crate) fn known_state(&self, project: &str, name: &str) -> Option<Arc<SleepState>> {
        let id = (InstanceKind::Tenant, project_namespace(project), name.to_owned());
        let tenant = self.tenants.lock().get(&id).cloned()?;
        Some(tenant.state())
    }

    /// Returns true if `tenant` may be delegated to a registry that this server runs.
    fn may_be_regional(&self, tenant: &TrackedTenant) -> bool {
        tenant.kind() == InstanceKind::Tenant && !self.delegations.registries().all().is_empty()
    }

    /// Updates an entry from this server's replica of the registry that has it now.
    async fn reload(&self, tenant: &TrackedTenant) -> Result<(), ObjectError> {
        let _lock = tenant.reload_lock.lock().await;
        let key = &tenant.key;
        let home = if self.may_be_regional(tenant) {
            Box::pin(self.delegations.read(&key.namespace, &key.name)).await?
        } else {
            None
        };

        let from = tenant.state().group;
        let to = home.map(|home| home.group);
        let objects = self.delegations.registry(to);
        let revision = objects.store().revision();
        match objects.get_local(key).await? {
            Some(stored) => self.replace(tenant, from, to, stored.revision, &stored.value).await,
            None => self.replace(tenant, from, to, revision, &[]).await,
        }
        Ok(())
    }

    /// Updates an entry with a linearizable read.
    pub(crate) async fn refresh(&self, tenant: &TrackedTenant) -> Result<(), ObjectError> {
        let group = tenant.state().group;
        if let Some(stored) = self.delegations.registry(group).get(&tenant.key).await? {
            self.update(tenant, group, stored.revision, &stored.value).await;
        }
        Ok(())
    }

    /// Updates an entry from the object in the registry of `group`, which is empty if it was deleted.
    async fn update(&self, tenant: &TrackedTenant, group: Option<u32>, revision: i64, value: &[u8]) {
        self.replace(tenant, group, group, revision, value).await;
    }

    async fn replace(&self, tenant: &TrackedTenant, from: Option<u32>, to: Option<u32>, revision: i64, value: &[u8]) {
        if from == to && revision <= tenant.state().revision {
            return;
        }
        let _definition = hanse_base::cpu_shares::force(TenantConfig::of_stored(value)).await;
        tenant.set_state(from, SleepState::decode(to, revision, value));
        if !tenant.unrecorded_watchers().is_empty() {
            self.urgent.notify_one();
        }
    }
}
