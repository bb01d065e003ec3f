//! Chooses the host of a space, and derives its conditions and its phase from the report of that host's agent.

use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::{MAX_SPACES, SpaceIntent, SpaceReport, SpaceState};
use hanse_api::fleet::placement::Rules;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::sleep::{REASON_FALLING_ASLEEP, REASON_SLEEPING, SleepTransition, describe_sleep};
use hanse_api::tenants::space::{INITIALIZED, has_condition};
use hanse_api::tenants::{Phase, VirtualClusterInstance, http_traffic};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::ObjectRef;

use crate::cache::ManagementCache;
use crate::placement::status::{self, INVALID_POLICY};
use crate::space_cache::host;
use crate::tenants::conditions::{SCHEDULED, SUMMARY};
use crate::tenants::settings::{OBJECTS_PRUNED, objects_pruned};
use crate::tenants::template_conditions::{TEMPLATE_RESOLVED, awaits_template};

/// The namespace, its roles and its quotas are as the intent demands.
const SYNCED: &str = "SpaceSynced";
/// The objects of the definition are applied. It affects readiness only until the space is initialized.
const OBJECTS_APPLIED: &str = "ObjectsApplied";
/// The space can be used. It equals the summary, and vCluster Platform clients know it by this name.
const READY: &str = "SpaceReady";
/// Set to `False` if the project limits something of which the space has reserved nothing. Absent otherwise.
const QUOTA_RESERVED: &str = "QuotaReserved";
/// Reason if the namespace was not created for the space.
const FOREIGN_NAMESPACE: &str = "ForeignNamespace";

/// Maximum number of clusters that a message about placement names.
const MAX_LISTED_OBSTACLES: usize = 5;

/// Sets conditions of a space.
pub(super) fn set(space: &mut VirtualClusterInstance, observed: impl IntoIterator<Item = Condition>, now: Timestamp) {
    for condition in observed {
        space.status.conditions.set(condition, space.metadata.generation, now);
    }
}

/// Gives a space a host, or records why none fits.
pub(super) fn place(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) {
    match choose_host(cache, space) {
        Ok(cluster) => {
            let placed = Condition::yes(SCHEDULED, "Placed", format!("placed on cluster {cluster}"));
            if space.spec.cluster_ref.cluster != cluster {
                space.metadata.generation += 1;
            }
            space.spec.cluster_ref.cluster = cluster;
            set(space, [placed], now);
        }
        Err((reason, message)) => {
            set(
                space,
                [SCHEDULED, READY, SUMMARY].map(|kind| Condition::no(kind, reason, &message)),
                now,
            );
            space.status.reason = reason.to_owned();
            space.status.message = message;
        }
    }
}

/// Returns the fitting cluster with the fewest spaces in the most preferred region, or a reason and a message.
fn choose_host(cache: &ManagementCache, space: &VirtualClusterInstance) -> Result<String, (&'static str, String)> {
    let project = space.metadata.namespace.as_deref().and_then(project_of_namespace);
    let project = project.and_then(|name| cache.projects.get_by_name(name));
    let project = &project
        .ok_or_else(|| ("ProjectNotFound", "its project does not exist".to_owned()))?
        .object;
    let rules = status::rules(cache, project, space).map_err(|problem| (INVALID_POLICY, problem.0))?;

    let requested = &space.spec.cluster_ref.cluster;
    let mut fitting = Vec::new();
    let mut obstacles = Vec::new();
    for (ObjectRef { name, .. }, cluster) in cache.clusters.iter() {
        if !project.spec.allows_cluster(name) || !(requested.is_empty() || requested == name) {
            continue;
        }
        let region = cache.region_of_cluster(name).unwrap_or_default();
        let rank = rules
            .preferred_regions
            .iter()
            .take_while(|preferred| *preferred != region)
            .count();
        match obstacle(cache, &cluster.object, &rules) {
            Some(obstacle) => obstacles.push(format!("{name} {obstacle}")),
            None => fitting.push((rank, cache.spaces.hosted_by(name).count(), name)),
        }
    }
    if let Some((_, _, name)) = fitting.into_iter().min() {
        return Ok(name.clone());
    }

    obstacles.truncate(MAX_LISTED_OBSTACLES);
    let problem = if !obstacles.is_empty() {
        format!("no cluster fits: {}", obstacles.join(", "))
    } else if requested.is_empty() {
        "the project allows no existing cluster".to_owned()
    } else {
        format!("cluster {requested} does not exist, or the project does not allow it")
    };
    let message = format!("{problem}; a space needs a Kubernetes cluster, see `hanse cluster add`");
    Err(("NoClusterFits", message))
}

fn obstacle(cache: &ManagementCache, cluster: &Cluster, rules: &Rules) -> Option<&'static str> {
    let name = &cluster.metadata.name;
    let observation = cache.observations.get_by_name(name);
    let obstacles = [
        (
            !rules.allows_region(cache.region_of_cluster(name).unwrap_or_default()),
            "is not in a region that the residency and the placement policy allow",
        ),
        (!cluster.status.online || cache.is_revoked(name), "is offline"),
        (
            observation.is_none_or(|o| o.object.spec.spaces.is_none()),
            "cannot create namespaces",
        ),
        (
            cluster.spec.unusable || cache.is_draining(name),
            "is unusable or drained",
        ),
        (cache.spaces.hosted_by(name).count() >= MAX_SPACES, "is full"),
    ];
    obstacles
        .into_iter()
        .find_map(|(applies, obstacle)| applies.then_some(obstacle))
}

fn report<'a>(cache: &'a ManagementCache, space: &VirtualClusterInstance) -> Option<&'a SpaceReport> {
    let observation = cache.observations.get_by_name(host(space)?)?;
    let mut reports = observation.object.spec.spaces.iter().flatten();
    reports.find(|report| report.space == space.metadata.uid)
}

fn synced(cache: &ManagementCache, space: &VirtualClusterInstance, intent: &SpaceIntent) -> Condition {
    let cluster = &space.spec.cluster_ref.cluster;
    if !cache
        .clusters
        .get_by_name(cluster)
        .is_some_and(|cluster| cluster.object.status.online)
    {
        let message = format!("the agent of cluster {cluster} is offline; see `hanse cluster get {cluster}`");
        return Condition::unknown(SYNCED, "AgentOffline", message);
    }
    let Some(report) = report(cache, space).filter(|report| report.digest == intent.digest()) else {
        return Condition::no(SYNCED, "Syncing", format!("waiting for the agent of cluster {cluster}"));
    };
    match report.state {
        SpaceState::Synced => Condition::yes(SYNCED, "Synced", format!("namespace {} is set up", intent.namespace)),
        SpaceState::Progressing => Condition::no(SYNCED, "Syncing", &report.message),
        SpaceState::Error => Condition::no(SYNCED, "SyncFailed", &report.message),
        SpaceState::Foreign => Condition::no(SYNCED, FOREIGN_NAMESPACE, &report.message),
    }
}

fn objects_applied(space: &VirtualClusterInstance, intent: &SpaceIntent, report: Option<&SpaceReport>) -> Condition {
    if awaits_template(space) {
        let failure = space.status.conditions.unmet(TEMPLATE_RESOLVED);
        let message = failure.map_or("rendering the template", |failure| &failure.message);
        return Condition::no(OBJECTS_APPLIED, "TemplateNotResolved", message);
    }
    let result = report.and_then(|report| report.objects.clone()).unwrap_or_default();
    if result.digest != intent.objects_digest {
        Condition::no(OBJECTS_APPLIED, "Applying", "applying the objects of the definition")
    } else if result.error.is_empty() {
        Condition::yes(OBJECTS_APPLIED, "Applied", "the objects of the definition are applied")
    } else {
        let message = format!("{}; correct the objects of the definition", result.error);
        Condition::no(OBJECTS_APPLIED, "ApplyFailed", message)
    }
}

/// Updates the status of a space that is not being deleted.
pub(super) fn observe(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) {
    if host(space).is_none() {
        return;
    }

    let intent = cache.spaces.intent(&cache.projects, space);
    let synced = synced(cache, space, &intent);
    let objects = objects_applied(space, &intent, report(cache, space));
    if synced.is_true() {
        space.status.sleep.transition = None;
    }
    // A user can make objects fail later, and needs access to repair that.
    if synced.is_true() && objects.is_true() {
        let initialized = Condition::yes(INITIALIZED, INITIALIZED, "the namespace is open to users");
        set(space, [initialized], now);
    }

    let is_stopping = space.status.sleep.transition == Some(SleepTransition::Stopping);
    let (phase, reason, message) = match synced.reason.as_str() {
        FOREIGN_NAMESPACE => (Phase::Failed, FOREIGN_NAMESPACE, synced.message.clone()),
        _ if space.status.sleep.is_stopped() => (Phase::Sleeping, REASON_SLEEPING, describe_sleep(space)),
        _ if is_stopping => (Phase::Pending, REASON_FALLING_ASLEEP, synced.message.clone()),
        reason if !synced.is_true() => (Phase::Pending, reason, synced.message.clone()),
        _ if !has_condition(space, INITIALIZED) => (Phase::Pending, objects.reason.as_str(), objects.message.clone()),
        _ => (Phase::Ready, "", String::new()),
    };

    set(space, [synced.clone(), objects.clone()], now);
    match objects_pruned(report(cache, space).and_then(|report| report.objects.as_ref())) {
        Some(retained) => set(space, [retained], now),
        None => space.status.conditions.unset(OBJECTS_PRUNED),
    }
    observe_quota(space, &intent, now);
    observe_http_traffic(cache, space, now);
    summarize(space, phase, reason, message, now);
}

fn observe_http_traffic(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) {
    let policy = IdlePolicy::of(space, &TenantConfig::default());
    let http = report(cache, space).and_then(|report| report.http.as_ref());
    http_traffic::observe(space, &policy, http, now);
}

fn observe_quota(space: &mut VirtualClusterInstance, intent: &SpaceIntent, now: Timestamp) {
    let Some(name) = intent
        .quota
        .keys()
        .find(|name| !space.status.reserved_quota.contains_key(*name))
    else {
        return space.status.conditions.unset(QUOTA_RESERVED);
    };
    let message = format!("the project limits {name}; to use any, add it to a ResourceQuota in the space's objects");
    set(space, [Condition::no(QUOTA_RESERVED, "LimitMissing", message)], now);
}

fn summarize(space: &mut VirtualClusterInstance, phase: Phase, reason: &str, message: String, now: Timestamp) {
    let condition = |kind| match phase {
        Phase::Ready => Condition::yes(kind, "Ready", "the space is ready"),
        _ => Condition::no(kind, reason, &message),
    };
    set(space, [READY, SUMMARY].map(condition), now);
    let status = &mut space.status;
    status.phase = phase;
    status.reason = reason.to_owned();
    status.message = message;
    status.online = phase == Phase::Ready;
    status.observed_generation = space.metadata.generation;
}

/// Updates the status of a space that is being deleted. Returns true if no agent has anything left to do for it.
pub(super) fn observe_deletion(cache: &ManagementCache, space: &mut VirtualClusterInstance, now: Timestamp) -> bool {
    let exists = |cluster: ObjectRef| cache.clusters.get(&cluster).is_some() || cache.clusters.is_unreadable(&cluster);
    if !host(space).map(ObjectRef::cluster_scoped).is_some_and(exists) {
        return true;
    }

    let synced = synced(cache, space, &cache.spaces.intent(&cache.projects, space));
    let message = if synced.is_true() {
        "it has no namespace any more"
    } else {
        &synced.message
    };
    summarize(space, Phase::Pending, "Deleting", message.to_owned(), now);
    synced.is_true()
}
