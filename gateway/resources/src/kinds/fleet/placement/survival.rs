//! Computes what tenant clusters survive, and asks before a change lowers that. [`hanse_api::fleet::survival`] has the
//! rules. Nothing is stored, so a server that fails causes no write.

use super::inventory::Inventory;
use crate::admission::find;
use crate::context::Context;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::fleet::backup_status::{BackupLocation, BackupState};
use hanse_api::fleet::residency::Residency;
use hanse_api::fleet::store_group::{StoreGroupMember, is_open, live_status};
use hanse_api::fleet::survival::{Exposure, Failover, Fleet, Scenario, after_drain, assess};
use hanse_api::fleet::{PlacementPolicy, Region, Server, StoreGroup, Survival, SurvivalLevel};
use hanse_api::kinds::BACKUP_STATES;
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::services::Snapshot;
use hanse_api::services::snapshot::SnapshotPhase;
use hanse_api::status::ApiResult;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::loss::{ANNOTATION_CONFIRM, Confirmation, FIELD_CONFIRM, protection_line};
use hanse_api::tenants::virtual_cluster_instance::{definition, template_name};
use hanse_api::tenants::{VirtualClusterInstance, instance_metadata};
use hanse_apiserver::object;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of tenant clusters for which a message says how they are affected.
const MAX_DESCRIBED: usize = 5;

/// Projects by their namespace.
type Projects = BTreeMap<String, Project>;

/// The servers, hosts and policies as this server knows them. Members can cause a read at will, so its cost does not
/// grow with the number of tenant clusters.
struct Survey {
    inventory: Inventory,
    servers: Vec<Server>,
    groups: Vec<StoreGroup>,
    /// Members of each store group, by its name.
    members: BTreeMap<String, Vec<StoreGroupMember>>,
    fleet: Fleet,
}

impl Survey {
    async fn read(context: &Context) -> ApiResult<Box<Self>> {
        let inventory = Box::pin(Inventory::read_local(&context.backend.objects)).await?;
        let servers = context.cluster_status.sampled_servers().await;
        let groups = context.api::<StoreGroup>().local().select(|_| true).await?;
        let groups = Vec::from_iter(groups.into_iter().map(|group| group.object));
        let regions = context.api::<Region>().local().select(|_| true).await?;
        let regions = Vec::from_iter(regions.into_iter().map(|region| region.object));

        let loads = context.host_loads.get().map(|read| read()).unwrap_or_default();
        let fleet = Fleet::new(&servers, &groups, &regions, inventory.hosts(&loads));
        let members_of = |group: &StoreGroup| (group.name().to_owned(), live_status(group, &servers).members);
        let members = groups.iter().map(members_of).collect();
        Ok(Box::new(Self {
            inventory,
            members,
            servers,
            groups,
            fleet,
        }))
    }

    /// Describes how a change of one tenant cluster from `before` to `after` lowers what it survives.
    fn lowering(
        &self,
        project: Option<&Project>,
        before: &VirtualClusterInstance,
        after: &VirtualClusterInstance,
    ) -> Option<String> {
        let scenario = Scenario::new(self.fleet.clone());
        let outlook = |tenant| scenario.outlook(tenant, &self.inventory.failover(project, tenant));
        outlook(before).lowering(&outlook(after))
    }

    /// Returns `tenant` in the store group to which `residency` would move it, or `None` if it stays. Of several
    /// groups, it assumes the one with the fewest voters.
    fn after_binding(&self, tenant: &VirtualClusterInstance, residency: &Residency) -> Option<VirtualClusterInstance> {
        let region_of = |name: &str| Some(self.servers.iter().find(|it| it.name() == name)?.spec.region.as_str());
        let current = self.groups.iter().find(|it| it.name() == tenant.status.store.group)?;
        if residency.allows_group(current, region_of) {
            return None;
        }

        let allowed = self
            .groups
            .iter()
            .filter(|it| is_open(it) && residency.allows_group(it, region_of));
        let target = allowed.min_by_key(|group| group.spec.voters.len())?;

        let mut moved = tenant.clone();
        moved.status.store.set_group(target);
        moved.status.store.autonomous = true;
        Some(moved)
    }

    /// Returns the exposure of `tenant` to the loss of a region, if its store group has its objects.
    fn exposure(
        &self,
        project: Option<&Project>,
        tenant: &VirtualClusterInstance,
        backups: &[ScheduledBackup],
    ) -> Option<Exposure> {
        let status = &tenant.status;
        if is_external(tenant) || status.has_state_in_cluster() || !status.store.restore_command.is_empty() {
            return None;
        }

        let own = backups.iter().filter(|it| it.tenants.contains(&tenant.metadata.uid));
        let locations = Vec::from_iter(own.map(|backup| &backup.location));
        let members = self.members.get(&status.store.group)?;
        Exposure::new(members, &locations, &project?.spec.residency)
    }
}

async fn project_of(context: &Context, namespace: &str) -> ApiResult<Option<Box<Project>>> {
    let name = project_of_namespace(namespace).unwrap_or_default();
    let found = find(context.api::<Project>().local(), name).await?;
    Ok(found.map(|project| Box::new(project.object)))
}

async fn all_projects(context: &Context) -> ApiResult<Projects> {
    let projects = context.api::<Project>().local().select(|_| true).await?;
    let by_namespace = projects.into_iter().map(|it| (project_namespace(it.name()), it.object));
    Ok(by_namespace.collect())
}

/// Calls `visit` with each tenant cluster that is not being deleted. An empty `namespace` stands for all.
async fn for_each_tenant(
    context: &Context,
    namespace: &str,
    visit: &mut (dyn FnMut(&VirtualClusterInstance) + Send),
) -> ApiResult<()> {
    let keep_none = |tenant: &VirtualClusterInstance| {
        if tenant.metadata.deletion_timestamp.is_none() {
            visit(tenant);
        }
        false
    };
    let tenants = context.api::<VirtualClusterInstance>().within(namespace).local();
    tenants.select(keep_none).await?;
    Ok(())
}

/// Adds `status.survival` to each of `tenants`.
pub(crate) async fn add_status(context: &Context, tenants: &mut [Value]) {
    let mut known = Box::pin(statuses(context, tenants)).await.unwrap_or_else(|error| {
        tracing::warn!(error = error.message, "cannot tell what tenant clusters survive");
        BTreeMap::new()
    });

    for tenant in tenants {
        let survival = known.remove(object::meta_str(tenant, "uid"));
        let survival = survival.unwrap_or_else(|| Survival {
            reason: "the server cannot read what it depends on".to_owned(),
            ..Survival::default()
        });
        object::member_mut(tenant, "status").insert("survival".into(), json!(survival));
    }
}

/// Returns what those of `tenants` that can be decoded survive, by their UID.
async fn statuses(context: &Context, tenants: &[Value]) -> ApiResult<BTreeMap<String, Survival>> {
    let survey = Survey::read(context).await?;
    let backups = scheduled_backups(context, &survey.servers).await?;

    let mut namespaces = BTreeSet::new();
    for tenant in tenants {
        namespaces.insert(object::meta_str(tenant, "namespace"));
    }

    let mut snapshots = SnapshotTimes::new();
    let mut projects = Projects::new();
    for namespace in namespaces {
        add_snapshots(context, namespace, &survey.servers, &mut snapshots).await?;
        if let Some(project) = project_of(context, namespace).await? {
            projects.insert(namespace.to_owned(), *project);
        }
    }

    let mut statuses = BTreeMap::new();
    for tenant in tenants {
        let Ok(tenant) = hanse_api::json::decode::<VirtualClusterInstance>(tenant) else {
            continue;
        };
        let project = projects.get(tenant.namespace());
        let failover = survey.inventory.failover(project, &tenant);
        let mut survival = assess(&survey.fleet, &tenant, &failover);

        let uid = &tenant.metadata.uid;
        let own = backups.iter().filter(|backup| backup.tenants.contains(uid));
        survival.last_backup = own.map(|backup| backup.time).chain(snapshots.get(uid).copied()).max();

        if let Some(exposure) = survey.exposure(project, &tenant, &backups) {
            survival.caveats.push(exposure.to_string());
        }
        statuses.insert(tenant.metadata.uid, survival);
    }
    Ok(statuses)
}

/// The time of the newest snapshot of each tenant cluster, by its UID.
type SnapshotTimes = BTreeMap<String, Timestamp>;

fn record(times: &mut SnapshotTimes, uid: String, time: Timestamp) {
    let newest = times.entry(uid).or_insert(time);
    *newest = time.max(*newest);
}

/// The newest complete backup of a series.
struct ScheduledBackup {
    time: Timestamp,
    /// Its external storage, or the servers that have it and are online.
    location: BackupLocation,
    /// UIDs of the tenant clusters in it.
    tenants: BTreeSet<String>,
}

/// Returns the newest complete backup of each series, if that can be read.
async fn scheduled_backups(context: &Context, servers: &[Server]) -> ApiResult<Vec<ScheduledBackup>> {
    let states = context.backend.objects.api_of::<BackupState>(&BACKUP_STATES).local();
    let is_online = |name: &str| servers.iter().any(|it| it.status.online && it.name() == name);

    let mut backups = Vec::new();
    for state in states.select(|_| true).await? {
        let BackupState { spec, status, .. } = state.object;
        let (Some(latest), Some(mut location)) = (status.latest, status.location) else {
            continue;
        };

        // Bound tenant clusters are not in this file, but no copy outside their region counts for them anyway.
        if let Some(unbound) = status.unbound_location {
            location.servers.extend(unbound.servers);
        }

        // The status of a group that is lost has no leader to update it.
        location.servers.retain(|name, _| is_online(name));
        if location.is_external() || !location.servers.is_empty() {
            backups.push(ScheduledBackup {
                time: latest.time,
                location,
                tenants: spec.ids.into_iter().collect(),
            });
        }
    }
    Ok(backups)
}

/// Adds the snapshots in `namespace` that can be restored. One whose file is in a region needs a server there.
async fn add_snapshots(
    context: &Context,
    namespace: &str,
    servers: &[Server],
    times: &mut SnapshotTimes,
) -> ApiResult<()> {
    let has_server = |region: &str| servers.iter().any(|it| it.status.online && it.spec.region == region);
    let keep_none = |snapshot: &Snapshot| {
        let status = &snapshot.status;
        let is_usable = status.phase == SnapshotPhase::Completed
            && snapshot.metadata.deletion_timestamp.is_none()
            && (status.region.is_empty() || has_server(&status.region));
        if is_usable && let Some(time) = status.taken_at {
            record(times, snapshot.spec.tenant_uid.clone(), time);
        }
        false
    };
    let snapshots = context.api::<Snapshot>().within(namespace).local();
    snapshots.select(keep_none).await?;
    Ok(())
}

/// Returns the number of tenant clusters at each level. It reads all of them.
///
/// # Errors
///
/// Returns an error if the local replica cannot be read.
pub async fn count_by_survival(context: &Context) -> ApiResult<BTreeMap<SurvivalLevel, i64>> {
    let survey = Survey::read(context).await?;
    let projects = all_projects(context).await?;

    let mut counts = BTreeMap::from(SurvivalLevel::ALL.map(|level| (level, 0)));
    let mut count = |tenant: &VirtualClusterInstance| {
        let failover = survey.inventory.failover(projects.get(tenant.namespace()), tenant);
        let survival = assess(&survey.fleet, tenant, &failover);
        *counts.entry(survival.level).or_default() += 1;
    };
    for_each_tenant(context, "", &mut count).await?;
    Ok(counts)
}

/// Fails unless a move of `tenant` to the store group `target` keeps what it survives, or `code` accepts the loss.
pub(super) async fn admit_store_move(
    context: &Context,
    tenant: &VirtualClusterInstance,
    target: &str,
    code: &str,
) -> ApiResult<()> {
    let survey = Survey::read(context).await?;
    let project = project_of(context, tenant.namespace()).await?;

    let mut moved = Box::new(tenant.clone());
    match survey.groups.iter().find(|group| group.name() == target) {
        Some(group) => moved.status.store.set_group(group),
        None => target.clone_into(&mut moved.status.store.group),
    }
    // A regional group takes a tenant cluster over right after the move.
    moved.status.store.autonomous = !moved.status.store.region.is_empty();

    let Some(lowering) = survey.lowering(project.as_deref(), tenant, &moved) else {
        return Ok(());
    };
    let store = &tenant.status.store;
    let confirmation = Confirmation {
        action: format!("a move of tenant cluster {:?}", tenant.name()),
        name: tenant.name(),
        state: json!([tenant.metadata.uid, store.group, store.requests, target, lowering]),
        losses: vec![protection_line(&lowering)],
    };
    confirmation.require(FIELD_CONFIRM, code)
}

/// Describes how an update lowers what a tenant cluster survives. `after` has the definition that it will get.
pub(crate) async fn lowered_by_update(
    context: &Context,
    before: &VirtualClusterInstance,
    after: &VirtualClusterInstance,
) -> ApiResult<Option<String>> {
    let mut updated = Box::new(after.clone());
    if template_name(after).is_some() && definition(before) != definition(after) {
        instance_metadata::apply(&mut updated, definition(before), definition(after));
    }
    if updated.spec.settings.placement_policy == before.spec.settings.placement_policy {
        return Ok(None);
    }

    let survey = Survey::read(context).await?;
    let project = project_of(context, before.namespace()).await?;
    if survey.inventory.failover(project.as_deref(), &updated) == Failover::Invalid {
        // The admission of the policy rejects it, so a question would be pointless.
        return Ok(None);
    }
    Ok(survey.lowering(project.as_deref(), before, &updated))
}

/// A change that can lower what many tenant clusters survive.
#[derive(Clone, Copy)]
pub(crate) enum Proposal<'a> {
    /// The removal of the server with this name.
    RemoveServer(&'a str),
    /// The revocation or the removal of the connected cluster with this name.
    RemoveHost(&'a str),
    /// Other voters of a regional store group.
    Voters(&'a StoreGroup),
    /// Other rules in a placement policy.
    Policy(&'a PlacementPolicy),
    /// Another placement policy or residency of a project.
    Project(&'a Project),
    /// The drain of the region with this name.
    Drain(&'a str),
}

/// Returns the lines that say for how many tenant clusters `proposal` lowers what they survive, and how for the first
/// few. There are none if it lowers nothing.
async fn impact(context: &Context, proposal: Proposal<'_>) -> ApiResult<Vec<String>> {
    let survey = Survey::read(context).await?;
    let projects = all_projects(context).await?;
    let backups = scheduled_backups(context, &survey.servers).await?;

    let mut fleet = survey.fleet.clone();
    let mut namespace = String::new();
    let mut changed_inventory = None;
    match proposal {
        Proposal::RemoveServer(name) => fleet.remove_server(name),
        Proposal::RemoveHost(name) => fleet.remove_host(name),
        Proposal::Voters(group) => fleet.set_voters(group, &survey.servers),
        Proposal::Policy(policy) => changed_inventory = Some(survey.inventory.with_policy(policy)),
        Proposal::Project(project) => namespace = project_namespace(project.name()),
        Proposal::Drain(region) => changed_inventory = Some(survey.inventory.with_drain(region)),
    }
    let before = Scenario::new(survey.fleet.clone());
    let after = Scenario::new(fleet);

    let mut count = 0_usize;
    let mut lines = Vec::new();
    let mut compare = |tenant: &VirtualClusterInstance| {
        let project = projects.get(tenant.namespace());
        let old = survey.inventory.failover(project, tenant);
        let changed_project = match proposal {
            Proposal::Project(changed) => Some(changed),
            _ => project,
        };
        let inventory = changed_inventory.as_ref().unwrap_or(&survey.inventory);

        let new_residency = changed_project.map(|changed| &changed.spec.residency);
        let new_residency = new_residency.filter(|new| project.is_some_and(|old| old.spec.residency != **new));
        let moved = match proposal {
            Proposal::Drain(region) => after_drain(&survey.fleet, tenant, &inventory.failover(project, tenant), region),
            _ => new_residency.and_then(|residency| survey.after_binding(tenant, residency)),
        };
        let changed = moved.as_ref().unwrap_or(tenant);

        let outlook = after.outlook(changed, &inventory.failover(changed_project, changed));
        let lost_copy = || {
            let exposure = survey.exposure(project, tenant, &backups)?;
            exposure.lowering(&survey.exposure(changed_project, changed, &backups)?)
        };
        let Some(lowering) = before.outlook(tenant, &old).lowering(&outlook).or_else(lost_copy) else {
            return;
        };

        count += 1;
        if count <= MAX_DESCRIBED {
            let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
            lines.push(format!("{project}/{}: {lowering}", tenant.name()));
        }
    };
    for_each_tenant(context, &namespace, &mut compare).await?;

    if count > 0 {
        let summary = format!("this lowers what {count} tenant cluster(s) survive");
        lines.insert(0, protection_line(&summary));
    }
    Ok(lines)
}

/// Returns the lines of [`impact`] for a removal or a plan. A failure to compute them must not stop the operator.
pub(crate) async fn removal_warnings(context: &Context, proposal: Proposal<'_>) -> Vec<String> {
    Box::pin(impact(context, proposal)).await.unwrap_or_else(|error| {
        tracing::warn!(error = error.message, "cannot tell what a removal lowers");
        vec![protection_line(
            "it is not known what tenant clusters survive after this",
        )]
    })
}

/// Removes the confirmation code from an object that is being written, and returns it.
pub(crate) fn take_code(metadata: &mut ObjectMeta) -> String {
    metadata.annotations.remove(ANNOTATION_CONFIRM).unwrap_or_default()
}

/// Fails unless the update of an object to `new` lowers nothing, or `code` accepts that. `noun` names its kind.
pub(crate) async fn admit_update<S: Serialize + Sync, T: Sync>(
    context: &Context,
    noun: &str,
    new: &Object<S, T>,
    proposal: Proposal<'_>,
    code: &str,
) -> ApiResult<()> {
    let losses = Box::pin(impact(context, proposal)).await?;
    if losses.is_empty() {
        return Ok(());
    }

    // The tenant clusters are left out, because a large installation keeps getting new ones.
    let confirmation = Confirmation {
        action: format!("this change of {noun} {:?}", new.name()),
        name: new.name(),
        state: json!([new.metadata.uid, new.metadata.generation, new.spec]),
        losses,
    };
    confirmation.require(&format!("the annotation {ANNOTATION_CONFIRM}"), code)
}
