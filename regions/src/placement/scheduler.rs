//! The `placement` controller: assigns a host to each new tenant cluster.
//!
//! **Flow.** [`hanse_api::fleet::placement::choose`] selects a connected cluster for each tenant cluster that has no
//! `TenantStore`. The choice is narrowed by `spec.clusterRef.cluster` and `spec.region`,
//! and limited by the project's `allowedClusters`, the placement policies, drains and each cluster's capacity.
//! The choice of the store group is committed first, and is final unless that group is deleted.
//! The key space next gets the fence 1, its limits and its encryption key, all at once. One commit then sets the
//! host, finalizer and condition on the tenant cluster, and creates its `TenantStore` with epoch 1 and the sealed PKI.
//! A restored tenant cluster already has a `TenantStore` without a host. It prefers its previous host, and waits for it
//! if that keeps its volumes. A regional store group limits the choice to its region, unless only one host is possible.
//!
//! **Guarantees.** Only the holder of the fleet lease places tenants, so two regions never place the same tenant.
//! [`Reservations`] keep the tenant count per cluster accurate. A tenant has both a host and keys, or neither.
//!
//! **Assumptions.** The UID of a tenant cluster is never reused, because it names the key space.
//!
//! **Caveats.** Placement happens once. Moving a tenant to another host, with a higher epoch, is left to the `failover`
//! controller. If a tenant cluster is deleted between the fence and the commit, the unused key space is left behind.

use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::access::limits::CLUSTER_TENANTS;
use hanse_api::fleet::intent::{BackingStore, Runtime};
use hanse_api::fleet::placement::{
    Candidate, NO_NODES, PlacementRequest, choose, full_clusters, only_revoked, remedy_for_no_nodes, runtime_on,
};
use hanse_api::fleet::store_group::BUILT_IN_NAME;
use hanse_api::fleet::{Cluster, HostEpochs, StoreGroup};
use hanse_api::kinds::{CLUSTERS, FINALIZER_TENANT, PROJECTS, STORE_GROUPS};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::adoption::is_first_adoption;
use hanse_api::tenants::external::{ExternalRelease, is_external};
use hanse_api::tenants::host_namespace::usual_name;
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{CachedObject, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::Op;

use super::failover::suspect_hosts;
use super::first_store::{assign_store, commit_group};
use super::reservations::{PACING_INTERVAL, Reservation, Reservations, SharedReservations};
use super::status;
use crate::agents::health::AGENT_REVOKED;
use crate::cache::{Change, ManagementCache};
use crate::store_groups::choice::FirstGroup;
use crate::tenants::conditions::{self, RECONCILED, SCHEDULED};
use crate::tenants::events::update_tenant;
use crate::tenants::external;

/// Reconciler that chooses hosts for tenant clusters.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// URL of the installation, for the service account issuers of new tenant clusters.
    pub external_url: String,
    /// The assignments in flight.
    pub reservations: SharedReservations,
}

/// A step of the `placement` controller.
#[derive(Debug)]
pub enum Step {
    /// Assigns a host to the tenant cluster and generates its keys.
    AssignHost {
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The tenant cluster, with its host set.
        tenant: Box<VirtualClusterInstance>,
        /// Revision of the tenant cluster that the plan is based on.
        revision: i64,
        /// Name and revision of the chosen cluster.
        cluster: (String, i64),
        /// Name and revision of the project.
        project: (String, i64),
        /// Its store group, unless that has no object yet.
        group: Option<CachedObject<StoreGroup>>,
        /// What the tenant cluster takes on that cluster.
        reservation: Arc<Reservation>,
    },
    /// Records in the status why the tenant cluster has no host.
    ReportUnschedulable {
        /// Namespace and name of the tenant cluster.
        object_ref: ObjectRef,
        /// The tenant cluster, with its new status.
        tenant: Box<VirtualClusterInstance>,
        /// Revision of the tenant cluster that the plan is based on.
        revision: i64,
    },
}

#[async_trait]
impl Reconciler for Placement {
    type Cache = ManagementCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "placement";
    const CONCURRENCY: usize = 64;

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<ObjectRef> {
        // The other tenant clusters without a host are queued already.
        let unschedulable = || Vec::from_iter(cache.placement.unschedulable.iter().cloned());
        match change {
            Change::Tenant(object_ref) if needs_placement(cache, object_ref) => vec![object_ref.clone()],
            // The intent changes when a tenant falls asleep, which frees capacity.
            Change::Project(_) | Change::Cluster(_) | Change::Region(_) | Change::Intent(_) | Change::Policy(_) => {
                unschedulable()
            }
            Change::Store(object_ref, _)
                if needs_placement(cache, object_ref) && cache.stores.get(object_ref).is_some() =>
            {
                vec![object_ref.clone()]
            }
            Change::Observation(cluster)
                if cache.is_pod_host(cluster) || external::has_registrations(cache, cluster) =>
            {
                unschedulable()
            }
            Change::StoreGroups => unschedulable(),
            // A deleted tenant frees capacity.
            Change::Store(object_ref, _) if cache.stores.get(object_ref).is_none() => unschedulable(),
            Change::Tenant(_)
            | Change::Store(..)
            | Change::Server(_)
            | Change::Lease(_)
            | Change::Role(_)
            | Change::Versions
            | Change::Space { .. }
            | Change::SpaceTemplate(_)
            | Change::App(_)
            | Change::Observation(_)
            | Change::Template { .. }
            | Change::RegionStatus(_)
            | Change::SessionState(_) => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<ObjectRef> {
        let unplaced = cache.placement.unplaced.iter();
        unplaced.filter(|a| needs_placement(cache, a)).cloned().collect()
    }

    fn plan(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some(tenant) = cache.tenants.get(key).filter(|_| needs_placement(cache, key)) else {
            return Plan::converged();
        };
        let mut reserved = self.reservations.lock();
        reserved.prune(cache, now);
        let find = |reserved: &Reservations| find_host(cache, reserved, key, &tenant.object, now);
        match find(&reserved).map_err(|_| find(&Reservations::default())) {
            Ok(choice) => plan_assignment(cache, &mut reserved, key, tenant, choice, now),
            // The assignments in flight take the last slots, unless one of them fails.
            Err(Ok(_)) => Plan::requeue(now.plus(PACING_INTERVAL)),
            Err(Err(unschedulable)) => plan_unschedulable(
                key,
                tenant,
                now,
                Condition::no(SCHEDULED, unschedulable.reason, unschedulable.message),
            ),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::ReportUnschedulable {
                object_ref,
                tenant,
                revision,
            } => update_tenant(ctx, object_ref, tenant, *revision, Vec::new()).await,
            Step::AssignHost {
                object_ref,
                tenant,
                revision,
                cluster: (cluster, cluster_revision),
                project: (project, project_revision),
                group,
                reservation,
            } => {
                let revision = Box::pin(commit_group(ctx, object_ref, tenant, *revision)).await?;

                let group_id = group.as_ref().map(|group| group.object.status.id);
                let mut extra_ops = vec![
                    assign_store(ctx, object_ref, tenant, cluster, group_id, &self.external_url).await?,
                    Op::Require {
                        key: ObjectRef::cluster_scoped(cluster).key(CLUSTERS),
                        revision: *cluster_revision,
                    },
                    Op::Require {
                        key: ObjectRef::cluster_scoped(project).key(PROJECTS),
                        revision: *project_revision,
                    },
                ];
                if let Some(group) = group {
                    extra_ops.push(Op::Require {
                        key: ObjectRef::cluster_scoped(group.object.name()).key(STORE_GROUPS),
                        revision: group.revision,
                    });
                }

                reservation.keep();
                update_tenant(ctx, object_ref, tenant, revision, extra_ops).await
            }
        }
    }

    fn on_give_up(&self, cache: &ManagementCache, key: &ObjectRef, now: Timestamp, failure: &str) -> Plan<Step> {
        let Some(tenant) = cache.tenants.get(key).filter(|_| needs_placement(cache, key)) else {
            return Plan::converged();
        };
        plan_unschedulable(key, tenant, now, Condition::no(RECONCILED, "PlacementFailed", failure))
    }
}

/// Returns true if the tenant cluster exists, is not being deleted, and has no host.
fn needs_placement(cache: &ManagementCache, object_ref: &ObjectRef) -> bool {
    cache
        .tenants
        .get(object_ref)
        .is_some_and(|t| t.object.metadata.deletion_timestamp.is_none())
        && cache
            .stores
            .get(object_ref)
            .is_none_or(|store| store.object.spec.cluster.is_empty())
        && !cache.stores.is_unreadable(object_ref)
}

struct Unschedulable {
    reason: &'static str,
    message: String,
}

const fn no_group(message: String) -> Unschedulable {
    Unschedulable {
        reason: "NoStoreGroup",
        message,
    }
}

struct ChosenHost<'a> {
    project: &'a CachedObject<Project>,
    cluster: &'a CachedObject<Cluster>,
    backing_store: BackingStore,
    group: Option<&'a CachedObject<StoreGroup>>,
    /// The vCluster, if the tenant cluster is external.
    external: Option<&'a ExternalRelease>,
}

fn find_host<'a>(
    cache: &'a ManagementCache,
    reserved: &Reservations,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    now: Timestamp,
) -> Result<ChosenHost<'a>, Unschedulable> {
    let no_project = |message: String| Unschedulable {
        reason: "ProjectNotFound",
        message,
    };
    let name = project_of_namespace(&object_ref.namespace).ok_or_else(|| {
        no_project(format!(
            "namespace {:?} is not a project namespace (p-<project>)",
            object_ref.namespace
        ))
    })?;
    let project = cache.projects.get_by_name(name).ok_or_else(|| {
        no_project(format!(
            "project {name:?} does not exist; placement continues once it is created"
        ))
    })?;

    let has_fixed_host = is_external(tenant) || is_first_adoption(tenant) || waits_for_volumes(cache, tenant);
    let attempted = reserved.attempted_group(tenant);
    let groups = FirstGroup::new(cache, &project.object, tenant, attempted, has_fixed_host);
    if is_external(tenant) {
        return find_external_host(cache, project, tenant, &groups);
    }

    let request = PlacementRequest {
        cluster: Some(tenant.spec.cluster_ref.cluster.clone()).filter(|c| !c.is_empty()),
        region: tenant.spec.settings.region.clone(),
    };
    let rules = status::rules(cache, &project.object, tenant).map_err(|error| Unschedulable {
        reason: status::INVALID_POLICY,
        message: error.0,
    })?;
    let mut candidates = status::candidates(cache, object_ref, tenant, &project.object, &rules);
    reserved.add_load(cache, object_ref, &mut candidates);

    let region = cache.region_of_cluster(&tenant.spec.cluster_ref.cluster);
    groups.choose(region.or(request.region.as_deref())).map_err(no_group)?;
    groups.narrow(&mut candidates);

    // A host on which other control planes have failed is used only if no other one fits.
    let suspect = suspect_hosts(cache, tenant, now);
    let mut sound = candidates.clone();
    for candidate in &mut sound {
        candidate.unusable |= suspect.contains(&candidate.cluster.as_str());
    }
    let chosen = choose_host(cache, tenant, &request, &sound)
        .or_else(|_| choose_host(cache, tenant, &request, &candidates))
        .or_else(|error| {
            // Like a failover, a restore leaves the requested region if nothing fits there.
            let is_restored = !tenant.status.deletion.previous_cluster.is_empty();
            if !is_restored || request.cluster.is_some() || rules.failover_after.is_none() {
                return Err(error);
            }
            choose_host(cache, tenant, &PlacementRequest::default(), &candidates)
        })?;

    let vanished = || Unschedulable {
        reason: "NoClusterFits",
        message: format!("cluster {} no longer exists", chosen.cluster),
    };
    let cluster = cache.clusters.get_by_name(&chosen.cluster).ok_or_else(vanished)?;
    if runtime_on(&cluster.object, tenant, cache.config(object_ref)) == Runtime::Helm
        && let Some(message) = crate::tenants::helm::namespace_conflict(cache, tenant)
    {
        let reason = "NamespaceTaken";
        return Err(Unschedulable { reason, message });
    }

    Ok(ChosenHost {
        project,
        cluster,
        backing_store: rules.backing_store.unwrap_or_default(),
        group: groups.choose(Some(&chosen.region)).map_err(no_group)?,
        external: None,
    })
}

/// Returns true if the previous host of a restored vCluster keeps its volumes, and no other host is requested.
fn waits_for_volumes(cache: &ManagementCache, tenant: &VirtualClusterInstance) -> bool {
    let host = &tenant.status.deletion.previous_cluster;
    tenant.spec.cluster_ref.cluster.is_empty()
        && crate::tenants::helm::listed_release(cache, host, &tenant.metadata.uid).is_some()
}

fn choose_host<'a>(
    cache: &ManagementCache,
    tenant: &VirtualClusterInstance,
    request: &PlacementRequest,
    candidates: &'a [Candidate],
) -> Result<&'a Candidate, Unschedulable> {
    let host = &tenant.status.deletion.previous_cluster;
    let has_volumes = waits_for_volumes(cache, tenant);
    let previous = PlacementRequest {
        cluster: request.cluster.clone().or_else(|| Some(host.clone())),
        region: request.region.clone().filter(|_| !has_volumes),
    };

    match choose(&previous, candidates) {
        Ok(chosen) => Ok(chosen),
        Err(error) if has_volumes => {
            let alternative = if tenant.status.has_state_in_cluster() {
                ""
            } else {
                "; to start it elsewhere and delete its volumes, set spec.clusterRef.cluster"
            };
            Err(Unschedulable {
                reason: "HasVolumes",
                message: format!("{error}. It waits for cluster {host}, which keeps its volumes{alternative}"),
            })
        }
        Err(_) => choose(request, candidates).map_err(|error| explain(request, candidates, &error.0)),
    }
}

fn find_external_host<'a>(
    cache: &'a ManagementCache,
    project: &'a CachedObject<Project>,
    tenant: &VirtualClusterInstance,
    groups: &FirstGroup<'a, '_>,
) -> Result<ChosenHost<'a>, Unschedulable> {
    let found = external::locate(cache, &project.object, tenant);
    let (cluster, release) = found.map_err(|(reason, message)| Unschedulable { reason, message })?;
    Ok(ChosenHost {
        project,
        cluster,
        backing_store: BackingStore::Cluster,
        group: groups
            .choose(cache.region_of_cluster(cluster.object.name()))
            .map_err(no_group)?,
        external: Some(release),
    })
}

/// Returns the reason and the remedy for an `error` from [`choose`].
fn explain(request: &PlacementRequest, candidates: &[Candidate], error: &str) -> Unschedulable {
    let (reason, remedy) = if let Some(full) = full_clusters(request, candidates).first() {
        let remedy = format!(
            "Cluster {} hosts {} of {} allowed tenant clusters, and this one counts as {}. Delete one, connect \
             another cluster, or ask an administrator to raise the cluster's {}",
            full.cluster,
            full.tenants,
            full.capacity,
            full.slots,
            CLUSTER_TENANTS.field()
        );
        ("ClustersFull", remedy)
    } else if let Some(remedy) = remedy_for_no_nodes(request, candidates) {
        return Unschedulable {
            reason: NO_NODES,
            message: format!("{error}; {remedy}"),
        };
    } else {
        let is_revoked = only_revoked(request, candidates);
        let reason = if is_revoked { AGENT_REVOKED } else { "NoClusterFits" };
        (
            reason,
            "Start an agent, or move it to another connected cluster".to_owned(),
        )
    };

    Unschedulable {
        reason,
        message: format!("{error}. {remedy}; placement is retried automatically"),
    }
}

fn plan_assignment(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    object_ref: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    choice: ChosenHost<'_>,
    now: Timestamp,
) -> Plan<Step> {
    let project_name = &choice.project.object.metadata.name;
    let cluster = &choice.cluster.object.metadata.name;
    let mut hosted = tenant.object.as_ref().clone();
    let before = hosted.spec.cluster_ref.clone();
    match choice.external {
        Some(release) => external::bind(&mut hosted, release),
        None => {
            hosted.status.runtime = Some(runtime_on(&choice.cluster.object, &hosted, cache.config(object_ref)));
            crate::tenants::helm::assign(cache, &mut hosted, choice.backing_store);
        }
    }

    let release = hosted.status.helm.as_ref();
    if release.is_some_and(|release| reserved.has_namespace(object_ref, &release.namespace)) {
        return Plan::requeue(now.plus(PACING_INTERVAL));
    }

    let host = &mut hosted.spec.cluster_ref;
    host.cluster.clone_from(cluster);
    if host.namespace.is_empty() {
        host.namespace = usual_name(project_name, &object_ref.name);
    }
    if host.virtual_cluster.is_empty() {
        host.virtual_cluster.clone_from(&object_ref.name);
    }
    if hosted.spec.cluster_ref != before {
        hosted.metadata.generation += 1;
    }
    if !hosted.metadata.finalizers.iter().any(|f| f == FINALIZER_TENANT) {
        hosted.metadata.finalizers.push(FINALIZER_TENANT.to_owned());
    }

    let restored = cache.stores.get(object_ref).map(|store| &store.object.spec);
    let restored = restored.filter(|store| store.tenant == hosted.metadata.uid);
    let epochs = restored.map_or(HostEpochs::FIRST, |store| store.epochs.clone());
    if restored.is_some() && before.cluster.is_empty() && hosted.status.helm.is_none() && choice.external.is_none() {
        // A host in that region clears this again.
        hosted.status.placement.displaced_from = hosted.spec.settings.region.clone().unwrap_or_default();
    }
    status::set_host(cache, &mut hosted.status, cluster, epochs.current());
    if hosted.status.deletion.restores == 0 {
        let encrypts = crate::tenants::key_rotation::can_encrypt(cache, &hosted, cluster);
        hosted.status.encryption = encrypts.then(Box::default);
    }

    if let Some(group) = choice.group {
        hosted.status.store.set_group(&group.object);
    }
    reserved.attempt_group(
        object_ref,
        &hosted,
        choice.group.map_or(BUILT_IN_NAME, |g| g.object.name()),
    );

    hosted.status.conditions.unset(RECONCILED);
    let placed = Condition::yes(SCHEDULED, "ClusterChosen", format!("placed on cluster {cluster}"));
    conditions::update_status(&mut hosted.status, &hosted.metadata, now, vec![placed], false);

    Plan::one(
        format!("place on cluster {cluster}"),
        Step::AssignHost {
            object_ref: object_ref.clone(),
            reservation: reserved.reserve(cache, object_ref, &hosted, cluster, now),
            tenant: Box::new(hosted),
            revision: tenant.revision,
            group: choice.group.cloned(),
            cluster: (cluster.clone(), choice.cluster.revision),
            project: (project_name.clone(), choice.project.revision),
        },
    )
}

fn plan_unschedulable(
    object_ref: &ObjectRef,
    tenant: &CachedObject<VirtualClusterInstance>,
    now: Timestamp,
    condition: Condition,
) -> Plan<Step> {
    let mut updated = tenant.object.as_ref().clone();
    let reason = condition.message.clone();
    updated.status.online = false;
    updated.status.observed_generation = updated.metadata.generation;
    if condition.kind == SCHEDULED {
        updated.status.conditions.unset(RECONCILED);
    }
    conditions::update_status(&mut updated.status, &updated.metadata, now, vec![condition], false);

    if updated.status == tenant.object.status {
        return Plan::converged();
    }
    let step = Step::ReportUnschedulable {
        object_ref: object_ref.clone(),
        tenant: Box::new(updated),
        revision: tenant.revision,
    };
    Plan::one(reason, step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::access::Owner;
    use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
    use hanse_api::tenants::Phase;
    use serde_json::json;

    fn plan(fixture: &Fixture, name: &str) -> Vec<Step> {
        Placement::default()
            .plan(&fixture.cache, &tenant_ref(name), START)
            .steps
            .into_iter()
            .map(|p| p.step)
            .collect()
    }

    fn placed_on(steps: &[Step]) -> Option<&str> {
        match steps {
            [Step::AssignHost { cluster, .. }] => Some(&cluster.0),
            _ => None,
        }
    }

    fn reason_and_message(steps: &[Step]) -> (String, String) {
        match steps {
            [Step::ReportUnschedulable { tenant, .. }] => (tenant.status.reason.clone(), tenant.status.message.clone()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn placement_honours_requests_and_policy_and_spreads_tenants() {
        let mut fixture = Fixture::new();
        let mut wants_us = vci("a");
        wants_us.spec.settings.region = Some("us".into());
        let mut names_us = vci("b");
        names_us.spec.cluster_ref.cluster = "us".into();
        fixture.tenant(&vci("free")).tenant(&wants_us).tenant(&names_us);
        assert_eq!(
            placed_on(&plan(&fixture, "free")),
            Some("eu"),
            "fewest tenants, then by name"
        );
        assert_eq!(placed_on(&plan(&fixture, "a")), Some("us"));
        assert_eq!(placed_on(&plan(&fixture, "b")), Some("us"));
        fixture.tenant(&vci("old")).store("old", "eu");
        assert_eq!(
            placed_on(&plan(&fixture, "free")),
            Some("us"),
            "eu has one tenant already"
        );
        fixture.project("default", &["eu"]);
        assert_eq!(placed_on(&plan(&fixture, "free")), Some("eu"), "only eu is allowed");
        let (reason, message) = reason_and_message(&plan(&fixture, "b"));
        assert_eq!(reason, "NoClusterFits");
        assert!(message.contains("us: not allowed by the project"), "{message}");
    }

    #[test]
    fn only_a_restored_tenant_leaves_a_requested_region_in_which_nothing_fits() {
        for (previous, is_us_online, expected) in [
            ("", false, None),
            ("eu", false, Some("eu")),
            ("us", false, Some("eu")),
            ("eu", true, Some("us")),
        ] {
            let mut tenant = vci("demo");
            tenant.spec.settings.region = Some("us".into());
            tenant.status.deletion.previous_cluster = previous.into();
            let mut fixture = Fixture::new();
            fixture.cluster("us", "us", is_us_online).tenant(&tenant);
            assert_eq!(placed_on(&plan(&fixture, "demo")), expected, "{previous}");
        }
    }

    #[test]
    fn placement_sets_namespace_finalizer_generation_and_condition() {
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("demo"));
        let steps = plan(&fixture, "demo");
        let [Step::AssignHost { tenant, project, .. }] = &steps[..] else {
            panic!("{steps:?}")
        };
        let host = &tenant.spec.cluster_ref;
        assert_eq!(
            (host.namespace.as_str(), host.virtual_cluster.as_str()),
            ("loft-default-v-demo", "demo")
        );
        assert_eq!(tenant.metadata.finalizers, [FINALIZER_TENANT]);
        assert_eq!((tenant.metadata.generation, project.0.as_str()), (2, "default"));
        assert_eq!(tenant.status.phase, Phase::Pending);
        assert!(tenant.status.conditions.is_true(SCHEDULED));
    }

    #[test]
    fn unschedulable_is_reported_once_and_other_tenants_are_ignored() {
        let mut fixture = Fixture::new();
        fixture
            .cluster("eu", "eu", false)
            .cluster("us", "us", false)
            .tenant(&vci("demo"));
        let steps = plan(&fixture, "demo");
        let (reason, message) = reason_and_message(&steps);
        assert_eq!(reason, "NoClusterFits");
        assert!(
            message.contains("eu: its agent is not connected") && message.contains("Start an agent"),
            "{message}"
        );
        let [Step::ReportUnschedulable { tenant, .. }] = &steps[..] else {
            panic!("{steps:?}")
        };
        fixture.tenant(tenant);
        assert!(plan(&fixture, "demo").is_empty(), "the status is already written");
        let mut deleting = vci("gone");
        deleting.metadata.deletion_timestamp = Some(START);
        fixture.tenant(&deleting).tenant(&vci("hosted")).store("hosted", "eu");
        for name in ["gone", "hosted", "absent"] {
            assert!(plan(&fixture, name).is_empty(), "{name}");
        }
    }

    #[test]
    fn full_clusters_get_no_tenants_until_capacity_is_free() {
        let mut fixture = Fixture::new();
        for (name, capacity) in [("eu", "0"), ("us", "1")] {
            let mut cluster = fixture
                .cache
                .clusters
                .get_by_name(name)
                .unwrap()
                .object
                .as_ref()
                .clone();
            cluster.spec.limits.insert(CLUSTER_TENANTS.name.into(), capacity.into());
            fixture.put(CLUSTERS, &ObjectRef::cluster_scoped(name), &cluster);
        }
        fixture.tenant(&vci("new"));
        assert_eq!(placed_on(&plan(&fixture, "new")), Some("us"));
        fixture.tenant(&vci("old")).store("old", "us");
        let (reason, message) = reason_and_message(&plan(&fixture, "new"));
        assert_eq!(reason, "ClustersFull");
        assert!(message.contains("spec.limits.tenants"), "{message}");
        let deleted = Change::Store(tenant_ref("gone"), vec!["us".into()]);
        let Step::ReportUnschedulable { tenant, .. } = plan(&fixture, "new").remove(0) else {
            panic!("it was placed")
        };
        fixture.tenant(&tenant).tenant(&vci("queued"));
        assert_eq!(
            Placement::default().affected_keys(&fixture.cache, &deleted),
            [tenant_ref("new")]
        );
    }

    #[test]
    fn assignment_counts_once_from_its_plan_until_the_cache_shows_it() {
        // Without `a`, the tie goes to eu. If `a` counted twice, `b` would go to us even after us has got a tenant.
        for (progress, counts) in [
            ("held", true),
            ("dropped", false),
            ("sent", true),
            ("sent edited", false),
            ("sent status", true),
            ("sent store", true),
            ("sent status store", true),
        ] {
            let mut fixture = Fixture::new();
            let placement = Placement::default();
            let plan = |fixture: &Fixture, name| {
                placement
                    .plan(&fixture.cache, &tenant_ref(name), START)
                    .steps
                    .remove(0)
                    .step
            };
            let first = plan(fixture.tenant(&vci("a")).tenant(&vci("b")), "a");
            let Step::AssignHost {
                tenant, reservation, ..
            } = &first
            else {
                panic!("{first:?}")
            };
            if progress.contains("sent") {
                reservation.keep();
            }
            for word in progress.split(' ') {
                match word {
                    "edited" => fixture.tenant(&vci("a")),
                    "status" => fixture.tenant(tenant),
                    "store" => fixture.store("a", "eu"),
                    _ => continue,
                };
            }
            let _held = (progress == "held").then_some(first);
            assert_eq!(placed_on(&[plan(&fixture, "b")]) == Some("us"), counts, "{progress}");
            fixture.store("old", "us");
            assert_eq!(placed_on(&[plan(&fixture, "b")]), Some("eu"), "{progress}");
        }
    }

    #[test]
    fn failing_host_comes_last_but_one_user_or_project_cannot_make_it_so_for_others() {
        let before = |minutes: i64| Timestamp::from_millis(START.as_millis() - minutes * 60_000);
        // Each tenant is `owner project state minutes`. The new one belongs to kim.
        for (tenants, expected) in [
            ("ann a failing 9, bob b left 9, cat c ready 20", "us"),
            ("kim a failing 9", "us"),
            ("ann a failing 9, bob b left 9, cat c ready 5", "eu"),
            ("ann a failing 1, bob b left 9", "eu"),
            ("ann a failing 9, bob b left 61", "eu"),
            ("ann a failing 9, ann b left 9, team c left 9", "eu"),
            ("ann a failing 9, bob a left 9", "eu"),
        ] {
            let mut fixture = Fixture::new();
            let mut new = vci("new");
            for words in tenants.split(", ").map(|text| Vec::from_iter(text.split(' '))) {
                let mut tenant = vci(words[0]);
                let at = before(words[3].parse().unwrap());
                let placement = match words[2] {
                    "left" => json!({"history": [{"from": "eu", "movedAt": at, "failure": "no image"}]}),
                    state => json!({"cluster": "eu", "failingSince": (state == "failing").then_some(at)}),
                };
                tenant.status.placement = serde_json::from_value(placement).unwrap();
                let ready = Condition::new(conditions::READY, words[2] == "ready", "Starting", "");
                tenant.status.conditions.set(ready, 1, at);
                tenant.spec.owner = Some(Owner::user(words[0].replace("team", "")));
                fixture.put(VIRTUAL_CLUSTER_INSTANCES, &ObjectRef::new(words[1], words[0]), &tenant);
                let store = json!({"metadata": {"name": words[0]}, "spec": {"cluster": "eu"}});
                fixture.put(TENANT_STORES, &ObjectRef::new(words[1], words[0]), &store);
                fixture.store(&words[..2].concat(), "us");
            }
            new.spec.owner = Some(Owner::user("kim"));
            assert_eq!(
                placed_on(&plan(fixture.tenant(&new), "new")),
                Some(expected),
                "{tenants}"
            );
            assert_eq!(placed_on(&plan(fixture.cluster("us", "us", false), "new")), Some("eu"));
        }
    }

    #[test]
    fn missing_project_is_reported() {
        let mut fixture = Fixture::new();
        let mut lost = vci("lost");
        lost.metadata.namespace = Some("p-nowhere".into());
        let object_ref = ObjectRef::new("p-nowhere", "lost");
        fixture.put(VIRTUAL_CLUSTER_INSTANCES, &object_ref, &lost);
        let steps: Vec<Step> = Placement::default()
            .plan(&fixture.cache, &object_ref, START)
            .steps
            .into_iter()
            .map(|p| p.step)
            .collect();
        let (reason, message) = reason_and_message(&steps);
        assert_eq!(reason, "ProjectNotFound");
        assert!(message.contains("\"nowhere\""), "{message}");
    }
}
