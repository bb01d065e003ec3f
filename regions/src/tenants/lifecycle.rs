//! The `tenant_lifecycle` controller: maintains the status of tenant clusters and finalizes deleted ones.
//!
//! **Flow.** The conditions follow from the host's health, the compiled intent and the agent's observation. The phase,
//! reason and message follow from the conditions.
//!
//! On deletion, the `intents` controller first removes the tenant from its host's intent. Once the agent applies that
//! intent and no longer reports the tenant, the `deletion` module hands its key space to the `retention` controller and
//! removes the finalizer. A vCluster is scaled to zero instead, so that its volumes stay.
//!
//! **Guarantees.** A tenant's key space is never fenced while its host may still run it, unless the host's `Cluster`
//! object was removed or the deletion is forced. In that case, the fence rejects the host's writes, and the host
//! removes the tenant when it receives its next intent.
//!
//! **Assumptions.** An agent reports the revision of the intent that it has applied or is applying, and every tenant
//! that still has a process or a file.
//!
//! **Caveats.** A tenant whose host never returns is not deleted until the deletion is forced. Its condition
//! explains this.

mod deletion;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::limits::CLUSTER_TENANTS;
use hanse_api::fleet::intent::{Runtime, TenantState};
use hanse_api::fleet::{StoreLimits, TenantStore};
use hanse_api::kinds::TENANT_STORES;
use hanse_api::name::project_namespace;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::virtual_cluster_instance::store_limits;
use hanse_api::tenants::{VirtualClusterInstance, home, http_traffic};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{
    CachedObject, ObjectRef, Plan, Reconciler, Scope, StepCtx, StepError, StepOutcome, TENANT_RESYNC_INTERVAL,
};

use self::deletion::{plan_deletion, plan_finalization};
use super::conditions::{self, ISOLATED, ONLINE, READY, RECONCILED, SCHEDULED, STORE_LIMITED, SYNCED};
use super::events::update_tenant;
use super::observed_conditions::{HostState, deployed, isolated, online, ready};
use super::template_conditions::{render_expected_by, start_blocker};
use super::{helm, maintenance, replicas, restore, sleep_status, upgrades};
use crate::agents::intents::tenant_intent;
use crate::cache::{Change, ManagementCache};
use crate::metrics::LifecycleMetrics;

/// Interval at which a tenant cluster is planned again while its region waits for the first report of its host.
const FIRST_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Reconciler for the lifecycle of one scope's tenant clusters.
#[derive(Debug)]
pub struct TenantLifecycle {
    /// Scope whose tenant clusters are reconciled.
    pub scope: Scope,
    /// Durations of wakes and failovers.
    pub metrics: LifecycleMetrics,
}

/// A step of the `tenant_lifecycle` controller.
#[derive(Debug)]
pub enum Step {
    /// Writes the tenant cluster's status.
    UpdateStatus {
        /// The tenant cluster before the change.
        before: Arc<VirtualClusterInstance>,
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The tenant cluster, with its new status.
        tenant: Box<VirtualClusterInstance>,
        /// Revision of the tenant cluster that the plan is based on.
        revision: i64,
    },
    /// Applies limits to the key space.
    SetLimits {
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The `TenantStore`, with the new limits.
        store: Box<TenantStore>,
        /// Revision of the `TenantStore` that the plan is based on.
        revision: i64,
    },
    /// Takes the next step of the tenant cluster's deletion.
    Delete(deletion::Step),
}

#[async_trait]
impl Reconciler for TenantLifecycle {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "tenant_lifecycle";
    const RESYNC_INTERVAL: Duration = TENANT_RESYNC_INTERVAL;
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        let mut object_refs: Vec<ObjectRef> = match change {
            Change::Tenant(object_ref) | Change::Store(object_ref, _) => vec![object_ref.clone()],
            Change::Intent(cluster) | Change::Observation(cluster) => active_or_reported(cache, cluster),
            Change::Cluster(cluster) => cache
                .hosted_by(cluster)
                .chain(cache.second_on(cluster))
                .map(|(object_ref, _)| object_ref.clone())
                .collect(),
            Change::Region(_) | Change::Versions | Change::StoreGroups | Change::Policy(_) => return self.keys(cache),
            Change::Template { .. } => Vec::new(),
            // Its maintenance window or its placement policy may have changed.
            Change::Project(project) => cache.tenants.refs_in(&project_namespace(project)).cloned().collect(),
            Change::Server(_)
            | Change::Lease(_)
            | Change::Role(_)
            | Change::Space { .. }
            | Change::SpaceTemplate(_)
            | Change::App(_)
            | Change::RegionStatus(_)
            | Change::SessionState(_) => Vec::new(),
        };
        object_refs.retain(|object_ref| cache.scope_of_tenant(object_ref) == self.scope);
        object_refs
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let stores = cache.stores.iter().map(|(a, _)| a);
        let mut keys: Vec<ObjectRef> = cache.tenants.iter().map(|(a, _)| a).chain(stores).cloned().collect();
        keys.sort();
        keys.dedup();
        keys.retain(|object_ref| cache.scope_of_tenant(object_ref) == self.scope);
        keys
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let unreadable = cache.tenants.is_unreadable(key) || cache.stores.is_unreadable(key);
        if unreadable || cache.scope_of_tenant(key) != self.scope || !cache.reconciles(key) {
            return Plan::converged();
        }

        match (cache.tenants.get(key), cache.stores.get(key)) {
            (Some(tenant), Some(store)) if owns_store(&tenant.object, &store.object) => {
                if tenant.object.metadata.deletion_timestamp.is_some() {
                    return plan_deletion(cache, key, Some(tenant), store, now);
                }
                plan_live_tenant(cache, key, tenant, store, now)
            }
            (_, Some(store)) => plan_deletion(cache, key, None, store, now),
            (Some(tenant), None) if tenant.object.metadata.deletion_timestamp.is_some() => {
                plan_finalization(key, tenant, now)
            }
            (Some(_) | None, None) => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::UpdateStatus {
                before,
                object_ref,
                tenant,
                revision,
            } => {
                let outcome = update_tenant(ctx, object_ref, tenant, *revision, Vec::new()).await?;
                self.metrics.observe(&before.status, &tenant.status, ctx.clock.wall());
                Ok(outcome)
            }
            Step::SetLimits {
                object_ref,
                store,
                revision,
            } => {
                let result = ctx.tenants.set_limits(&store.spec.tenant, store.spec.limits).await;
                result.map_err(StepError::TenantStore)?;
                ctx.update(object_ref.key(TENANT_STORES), store.as_ref(), *revision)
                    .await
            }
            Step::Delete(step) => deletion::execute(ctx, step).await,
        }
    }

    fn on_give_up(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp, failure: &str) -> Plan<Step> {
        let Some(tenant) = cache.tenants.get(key) else {
            return Plan::converged();
        };
        plan_status_update(key, tenant, "a controller gave up", |tenant| {
            let condition = Condition::no(RECONCILED, "LifecycleFailed", failure);
            conditions::update_status(&mut tenant.status, &tenant.metadata, now, vec![condition], false);
        })
    }
}

/// Returns the tenants whose status may depend on the intent or the observation of `cluster`.
fn active_or_reported(cache: &ManagementCache, cluster: &str) -> Vec<ObjectRef> {
    let observation = cache.observations.get_by_name(cluster);
    let reports = observation.into_iter().flat_map(|o| &o.object.spec.tenants);
    let reported = reports.filter_map(|report| cache.host_of(&report.tenant)).map(|store| {
        let meta = &store.object.metadata;
        ObjectRef::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone())
    });
    let active = cache.active_on(cluster).chain(cache.second_on(cluster));
    active.map(|(key, _)| key.clone()).chain(reported).collect()
}

/// Returns true if this is a regional registry to which the online agent of `cluster` has not reported yet.
fn awaits_first_report(cache: &ManagementCache, cluster: &str) -> bool {
    let host = cache
        .registry
        .as_ref()
        .and_then(|_| cache.clusters.get_by_name(cluster));
    host.map(|host| &host.object.status).is_some_and(|host| {
        let observation = cache.observations.get_by_name(cluster);
        let generation = observation.map(|it| it.object.spec.intent_generation);
        (host.online || host.phase.is_empty()) && (generation != cache.generation() || !host.has_report())
    })
}

/// Returns true if `store` belongs to `tenant`, and not to an earlier object of the same name.
fn owns_store(tenant: &VirtualClusterInstance, store: &TenantStore) -> bool {
    tenant.metadata.uid == store.spec.tenant
}

/// Returns the step that applies changed limits, if any.
fn limits_step(
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &CachedObject<TenantStore>,
) -> Option<Step> {
    let limits = store_limits(tenant);
    if store.object.spec.limits == limits {
        return None;
    }
    let mut changed = store.object.as_ref().clone();
    changed.spec.limits = limits;
    Some(Step::SetLimits {
        object_ref: object_ref.clone(),
        store: Box::new(changed),
        revision: store.revision,
    })
}

fn describe_limits(limits: StoreLimits) -> String {
    let format_limit = |limit: u64, unit: &str| (limit > 0).then(|| format!("{limit} {unit}"));
    let parts = [
        (limits.bytes > 0).then(|| hanse_api::quantity::format_bytes(limits.bytes)),
        format_limit(limits.keys, "keys"),
        format_limit(limits.writes_per_second.into(), "writes per second"),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() {
        "the store is not limited".to_owned()
    } else {
        format!("the store is limited to {}", parts.join(", "))
    }
}

/// Returns the `StoreLimited` condition if limits are applied or requested.
fn limits_condition(requested: StoreLimits, applied: StoreLimits) -> Option<Condition> {
    if requested != applied {
        let message = format!(
            "{}; its limits are applied once all servers run a version that supports limits",
            describe_limits(applied)
        );
        return Some(Condition::no(STORE_LIMITED, "LimitsPending", message));
    }
    (!applied.is_none()).then(|| Condition::yes(STORE_LIMITED, "AsRequested", describe_limits(applied)))
}

/// Plans the status and the store limits of a tenant cluster that has its store and is not being deleted.
fn plan_live_tenant(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    store: &CachedObject<TenantStore>,
    now: Timestamp,
) -> Plan<Step> {
    let spec = &store.object.spec;
    if spec.cluster.is_empty() && spec.keys.compromise().is_some() {
        return plan_status_update(key, tenant, "its keys are compromised", |tenant| {
            super::key_rotation::observe(cache, spec, tenant);
        });
    }
    if spec.cluster.is_empty() {
        // It was restored and waits for placement.
        return Plan::converged();
    }
    if awaits_first_report(cache, &spec.cluster) {
        // Its region knows nothing about it yet. The report does not select a tenant cluster that sleeps.
        return Plan::requeue(now.plus(FIRST_REPORT_INTERVAL));
    }
    if tenant.object.status.placement.epoch > spec.epochs.current() {
        // It has moved, and the cached store still names the previous host, whose reports no longer count.
        return Plan::converged();
    }
    if let Some(deadline) = crate::placement::failover::expected_by(cache, key, now) {
        // Reporting the lost host would conflict with the failover, and fail the requests that wait for it.
        return Plan::requeue(deadline);
    }
    if let Some(deadline) = render_expected_by(&tenant.object, now) {
        // A write would conflict with that of the template, which also makes it obsolete.
        return Plan::requeue(deadline);
    }

    let plan = plan_status_update(key, tenant, "status changed", |status| {
        compute_status(cache, key, store, now, status)
    });
    let status = &tenant.object.status;
    let deadlines = [maintenance::next_change(status, now), home::rejection_ends(status)];
    let plan = plan.with_requeue(deadlines.into_iter().flatten().min());

    // Set limits last, so that a store that rejects them does not block the status.
    match limits_step(key, &tenant.object, store) {
        Some(step) if !cache.groups.is_down(spec.group_id()) => plan.then("its limits have changed", step),
        Some(_) | None => plan,
    }
}

/// Returns a plan that writes the status produced by `change`, or an empty plan if the status is unchanged.
fn plan_status_update(
    object_ref: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    reason: &str,
    change: impl FnOnce(&mut VirtualClusterInstance),
) -> Plan<Step> {
    let mut changed = tenant.object.as_ref().clone();
    change(&mut changed);
    if changed.status == tenant.object.status {
        return Plan::converged();
    }

    let reason = format!("{reason}: {:?} {}", changed.status.phase, changed.status.reason);
    let step = Step::UpdateStatus {
        before: Arc::clone(&tenant.object),
        object_ref: object_ref.clone(),
        tenant: Box::new(changed),
        revision: tenant.revision,
    };
    Plan::one(reason, step)
}

fn compute_status(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    store: &CachedObject<TenantStore>,
    now: Timestamp,
    tenant: &mut VirtualClusterInstance,
) {
    let spec = &store.object.spec;
    let host = HostState::from_cache(cache, &spec.cluster);
    let report = cache.report_of(spec, &spec.cluster);
    let report = sleep_status::advance(cache, spec, report, &mut tenant.status);
    home::expire_rejection(&mut tenant.status, now);
    crate::placement::standby::observe(cache, object_ref, spec, now, tenant);

    let synced = synced_condition(cache, object_ref, tenant, &store.object);
    if synced.is_true() {
        tenant.status.observed_generation = tenant.metadata.generation;
    }
    let mut observed = vec![
        Condition::yes(
            SCHEDULED,
            "ClusterChosen",
            format!("placed on cluster {}", spec.cluster),
        ),
        synced,
        deployed(&host, report),
        ready(&host, report),
    ];

    let config = cache.config(object_ref);
    let current = report.filter(|_| host.online);
    tenant.status.nodes = Some(cache.node_kinds.of(object_ref, tenant, config));
    observed.extend(replicas::observe(cache, config, tenant, spec, current));
    let direct_url = cache.domain_of(object_ref).map(|domain| domain.url(&spec.tenant));
    tenant.status.direct_url = direct_url.unwrap_or_default();
    observed.extend(super::settings::observe(config, tenant, report));
    observe_http_traffic(cache, object_ref, tenant, &store.object, now);

    match limits_condition(store_limits(tenant), spec.limits).filter(|_| !is_external(tenant)) {
        Some(condition) => observed.push(condition),
        None => tenant.status.conditions.unset(STORE_LIMITED),
    }
    match report.filter(|_| tenant.status.runtime.unwrap_or_default() == Runtime::Process && !is_external(tenant)) {
        Some(report) => observed.push(isolated(&host, report)),
        None => tenant.status.conditions.unset(ISOLATED),
    }

    observed.push(online(&host, observed.is_true(READY)));
    if let Some(version) = report.map(|r| &r.kubernetes_version).filter(|v| !v.is_empty()) {
        tenant.status.kubernetes_version.clone_from(version);
    }
    restore::explain_missing_data(&tenant.status, &mut observed);
    sleep_status::explain(&host, tenant, &mut observed);
    let has_no_data = restore::observe(cache, spec, now, &mut tenant.status, &mut observed);

    tenant.status.maintenance =
        maintenance::observe(cache, object_ref, tenant, &store.object, report, now).map(Box::new);
    let applied = match tenant.status.helm {
        Some(_) => helm::observe(cache, object_ref, tenant, &store.object, report),
        None if is_external(tenant) => None,
        None => upgrades::observe(cache, object_ref, tenant, &store.object, report),
    };
    match applied {
        Some(condition) => observed.push(condition),
        None => tenant.status.conditions.unset(conditions::CONFIGURATION_APPLIED),
    }
    observed.extend(super::versions::observe(cache, object_ref, tenant, &store.object, now));

    tenant.status.online = observed.is_true(ONLINE);
    let has_failed_on_host = host.online && report.is_some_and(|r| r.state == TenantState::Failed);
    let failed = has_no_data || !host.exists || has_failed_on_host;
    tenant.status.conditions.unset(RECONCILED);
    conditions::update_status(&mut tenant.status, &tenant.metadata, now, observed, failed);

    super::key_rotation::observe(cache, spec, tenant);
    crate::placement::status::observe(cache, spec, report, now, &mut tenant.status);
}

/// Updates the condition about HTTP requests. Unlike the others, it also follows the report of a sleeping vCluster.
fn observe_http_traffic(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &mut VirtualClusterInstance,
    store: &TenantStore,
    now: Timestamp,
) {
    if tenant.status.helm.is_none() {
        return;
    }

    let policy = IdlePolicy::of(tenant, cache.config(object_ref));
    let report = cache.report_of(&store.spec, &store.spec.cluster);
    http_traffic::observe(tenant, &policy, report.and_then(|report| report.http.as_ref()), now);
}

fn synced_condition(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Condition {
    let blocker = start_blocker(tenant)
        .or_else(|| helm::install_blocker(cache, object_ref, tenant, store))
        .or_else(|| upgrades::withdrawal_blocker(cache, object_ref, tenant, store));
    if let Some(blocker) = blocker {
        return blocker;
    }

    let desired = tenant_intent(cache, object_ref, tenant, store);
    if let Some(too_large) = crate::agents::intent_limits::condition(&desired) {
        return too_large;
    }

    let cluster = &store.spec.cluster;
    let running = cache.intents.get_by_name(cluster).map(|i| &i.object.spec.tenants);
    let is_written = running.is_some_and(|running| {
        running
            .iter()
            .any(|written| upgrades::is_same_apart_from_config(written, &desired))
    });
    // Right after a handover, the management group's intent still runs it.
    let is_unlisted = || !sleep_status::intent_state(cache, &store.spec).runs_tenant;
    if is_written || (cache.registry.is_some() && tenant.status.online && is_unlisted()) {
        return Condition::yes(SYNCED, "UpToDate", "the agent's configuration is up to date");
    }

    let is_full = running.is_some_and(|running| {
        let live = running.iter().filter(|other| cache.host_of(&other.tenant).is_some());
        let used = live.map(|other| cache.used_slots(cluster, &other.tenant, other.size.slots()));
        let needed = used.sum::<usize>() + desired.size.slots();
        (needed > cache.capacity_of(cluster) || running.len() >= crate::agents::observation::MAX_TENANTS)
            && running.iter().all(|other| other.tenant != desired.tenant)
    });
    if is_full && !tenant.status.is_asleep() && cache.clusters.get_by_name(cluster).is_some() {
        let message = format!(
            "cluster {cluster} runs as many tenant clusters as it may; this one starts when another one sleeps or is \
             deleted, or when an administrator raises the cluster's {}",
            CLUSTER_TENANTS.field()
        );
        return Condition::no(SYNCED, "ClusterFull", message);
    }
    Condition::no(SYNCED, "Configuring", "preparing the agent's configuration")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::kinds::FINALIZER_TENANT;
    use hanse_api::tenants::Phase;

    pub(crate) const EU: &str = "eu";

    fn lifecycle() -> TenantLifecycle {
        TenantLifecycle {
            metrics: LifecycleMetrics::default(),
            scope: Scope::Region(EU.into()),
        }
    }

    pub(crate) fn plan(fixture: &Fixture) -> Vec<Step> {
        lifecycle()
            .plan(&fixture.cache, &tenant_ref("demo"), START)
            .steps
            .into_iter()
            .map(|p| p.step)
            .collect()
    }

    /// Returns a fixture with a tenant in the intent of cluster eu, and the revision of that intent.
    pub(crate) fn hosted() -> (Fixture, i64) {
        let mut fixture = Fixture::new();
        let mut demo = vci("demo");
        demo.metadata.finalizers = vec![FINALIZER_TENANT.into()];
        fixture.tenant(&demo).store("demo", EU);
        let revision = fixture.intent(EU, &["demo"]);
        (fixture, revision)
    }

    pub(crate) fn observed(fixture: &Fixture) -> VirtualClusterInstance {
        match &plan(fixture)[..] {
            [Step::UpdateStatus { tenant, .. }] => tenant.as_ref().clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn phase_reason_and_online_follow_the_agent() {
        use TenantState::{Failed, Ready, Starting, Stopping, Unhealthy};
        for (state, agent, phase, reason, online) in [
            (None, true, Phase::Pending, "WaitingForAgent", false),
            (None, false, Phase::Pending, "AgentOffline", false),
            (Some(Starting), true, Phase::Pending, "Starting", false),
            (Some(Ready), true, Phase::Ready, "", true),
            (Some(Ready), false, Phase::Pending, "AgentOffline", false),
            (Some(Unhealthy), true, Phase::Pending, "Unhealthy", false),
            (Some(Stopping), true, Phase::Pending, "Stopping", false),
            (Some(Failed), true, Phase::Failed, "DeployFailed", false),
            (Some(Failed), false, Phase::Pending, "DeployFailed", false),
        ] {
            let (mut fixture, revision) = hosted();
            fixture.cluster(EU, EU, agent);
            let reports: Vec<(&str, TenantState)> = state.map(|s| ("demo", s)).into_iter().collect();
            fixture.observed(EU, revision, &reports);
            let status = observed(&fixture).status;
            let case = format!("{state:?}, agent {agent}");
            assert_eq!(
                (status.phase, status.reason.as_str(), status.online),
                (phase, reason, online),
                "{case}"
            );
            assert_eq!(status.observed_generation, 1, "{case}");
            let mut again = vci("demo");
            again.status = status;
            fixture.tenant(&again);
            assert!(plan(&fixture).is_empty(), "{case}: the status is written once");
        }
    }

    /// Returns the `StoreLimited` condition, if present.
    fn limits_status(tenant: &VirtualClusterInstance) -> Option<(bool, &str, &str)> {
        let shown = tenant.status.conditions.find(STORE_LIMITED)?;
        Some((shown.is_true(), shown.reason.as_str(), shown.message.as_str()))
    }

    #[test]
    fn limits_reach_the_store_and_are_shown() {
        let (mut fixture, _) = hosted();
        let mut limited = vci("demo");
        limited.spec.settings.store_bytes = Some(64 << 20);
        limited.spec.settings.store_keys = Some(0);
        limited.spec.settings.store_writes_per_second = Some(0);
        fixture.tenant(&limited);
        let steps = plan(&fixture);
        let [Step::UpdateStatus { tenant, .. }, Step::SetLimits { store, .. }] = &steps[..] else {
            panic!("{steps:?}")
        };
        let (is_true, reason, message) = limits_status(tenant).unwrap();
        assert!(
            !is_true && reason == "LimitsPending" && message.starts_with("the store is limited to 1 GiB"),
            "{message}"
        );
        assert_eq!(store.spec.limits.bytes, 64 << 20);
        // While the store has not accepted the limits, only that step is retried.
        fixture.tenant(tenant);
        let steps = plan(&fixture);
        assert!(matches!(&steps[..], [Step::SetLimits { .. }]), "{steps:?}");
        fixture.put(TENANT_STORES, &tenant_ref("demo"), store.as_ref());
        let applied = observed(&fixture);
        let expected = (true, "AsRequested", "the store is limited to 64 MiB");
        assert_eq!(limits_status(&applied), Some(expected));
        // Setting every limit to 0 removes the condition.
        let mut free = applied.clone();
        free.spec.settings.store_bytes = Some(0);
        fixture.tenant(&free);
        let steps = plan(&fixture);
        let [Step::UpdateStatus { tenant, .. }, Step::SetLimits { store, .. }] = &steps[..] else {
            panic!("{steps:?}")
        };
        assert!(store.spec.limits.is_none());
        fixture.tenant(tenant);
        fixture.put(TENANT_STORES, &tenant_ref("demo"), store.as_ref());
        assert_eq!(limits_status(&observed(&fixture)), None);
    }

    #[test]
    fn report_with_older_epoch_is_ignored() {
        let (mut fixture, revision) = hosted();
        fixture.observed(EU, revision, &[("demo", TenantState::Ready)]);
        let mut moved = fixture
            .cache
            .stores
            .get(&tenant_ref("demo"))
            .unwrap()
            .object
            .as_ref()
            .clone();
        moved.spec.epochs.advance();
        fixture.put(TENANT_STORES, &tenant_ref("demo"), &moved);
        assert_eq!(observed(&fixture).status.reason, "Configuring");
    }

    #[test]
    fn status_of_a_new_tenant_waits_for_its_template_but_not_for_ever() {
        let mut fixture = Fixture::new();
        let mut demo = vci("demo");
        demo.spec.template_ref = serde_json::from_str(r#"{"name": "small"}"#).unwrap();
        demo.status.conditions.set(Condition::yes(SCHEDULED, "", ""), 1, START);
        fixture.tenant(&demo).store("demo", "eu");
        let plan_at = |now| lifecycle().plan(&fixture.cache, &tenant_ref("demo"), now);
        assert!(plan_at(START).steps.is_empty());
        assert_eq!(plan_at(plan_at(START).requeue_at.unwrap()).steps.len(), 1);
    }
}
