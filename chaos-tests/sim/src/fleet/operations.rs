//! What users and operators do, and what goes wrong meanwhile.
//!
//! To add an operation, write a function of a [`Step`], and list it in [`OPERATIONS`]. Its request may be rejected or
//! get no response. Before it sends one that permits a loss, it must record that for the checks.

use super::checks;
use super::client::{Client, HANSE, LOFT, Response, collection, instance, pods, text};
use super::keyring;
use super::maintenance::{self, catalog};
use super::network::latency;
use super::replacement;
use super::state::{
    CLUSTERS, Enrolment, MachineChange, OWNER_PODS, Owner, PROJECT_MACHINES, PROJECT_PODS, Project, REGIONAL_GROUPS,
    REGIONS, RELEASES, SLOTS, Slot, agent, fleet, unique_name, wall,
};
use crate::cluster::Fault;
use crate::world::{HOSTS, machine, random_millis, step_start};
use anyhow::{Context as _, Result, ensure};
use futures::future::{LocalBoxFuture, join_all, try_join_all};
use hanse_api::commands::{Command as _, RevokeCredentials, RotateCredentials, RotateEncryptionKey};
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::sleep::annotations::{FORCE, LAST_ACTIVITY};
use hanse_fakes::LinkState;
use http::Method;
use serde_json::{Value, json};
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One more than the highest [`Step::choice`]. Every number up to six divides it.
pub(super) const CHOICES: usize = 60;

/// The choice with which [`create`] gives a tenant cluster to the first user, in the multi-region group `eu`.
const MULTI_REGION_CHOICE: usize = 3;
/// The choice with which it gives one to the second user, in the first regional group.
const NEIGHBOR_CHOICE: usize = CHOICES / 2;
/// Number of tenant clusters from which [`create_batch`] adds none. Each makes a run slower.
const MAX_TENANTS: usize = 11;

/// The arguments of an action. Each action uses those that it needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// The server that gets the request, or that has the fault.
    pub(super) server: usize,
    pub(super) tenant: Slot,
    /// Selects among the variants of the action.
    pub(super) choice: usize,
}

impl Step {
    const fn choose<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.choice % choices.len()]
    }

    /// Returns a second choice, which is independent of a first one among two, three or five.
    const fn flag(&self) -> bool {
        self.choice >= CHOICES / 2
    }

    /// Returns the administrator of the tenant's project.
    const fn customer(&self) -> Client {
        Client {
            server: self.server,
            user: self.tenant.project.users[0],
        }
    }

    const fn operator(&self) -> Client {
        Client::operator(self.server)
    }

    /// Returns a step about another tenant cluster of the project, with the first group and the second user.
    fn neighbor(&self) -> Result<Self> {
        let is_neighbor = |slot: &Slot| slot.project == self.tenant.project && slot.name != self.tenant.name;
        Ok(Self {
            server: self.server,
            tenant: SLOTS.into_iter().find(is_neighbor).context("it has no neighbor")?,
            choice: NEIGHBOR_CHOICE,
        })
    }

    /// Returns a step about a name in the same project that no other step is about.
    fn with_new_name(&self) -> Self {
        let tenant = Slot {
            name: unique_name("new").leak(),
            ..self.tenant
        };
        Self { tenant, ..*self }
    }

    /// Records that a request may put the tenant cluster into the store group `group`.
    fn may_enter(&self, group: &str) {
        if REGIONAL_GROUPS.iter().any(|regional| regional.name == group) {
            let name = (self.tenant.project.name, self.tenant.name);
            fleet(|fleet| fleet.regional_names.insert(name));
        }
    }

    /// Records that a request may put the tenant cluster to sleep.
    fn may_sleep(&self) {
        fleet(|fleet| fleet.maintenance.projects_with_sleep.insert(self.tenant.project.name));
    }

    /// Returns the UID of the tenant cluster that has the name now.
    async fn uid(&self) -> Result<String> {
        let tenant = self.customer().get(&instance(self.tenant)).await?;
        Ok(text(&tenant, "/metadata/uid").to_owned())
    }
}

/// An operation or a fault. An error means that it does not apply, which is no violation.
#[derive(Clone, Copy)]
pub(super) struct Action {
    pub(super) name: &'static str,
    /// Its relative frequency.
    pub(super) weight: u32,
    pub(super) run: fn(Step) -> LocalBoxFuture<'static, Result<()>>,
}

impl Action {
    pub(super) fn named(name: &str) -> Option<Self> {
        let mut all = [OPERATIONS, FAULTS, &[HEAL]].concat().into_iter();
        all.find(|action| action.name == name)
    }

    /// Returns the time that a scripted fault needs without other faults. It is `None` for any other action.
    pub(super) fn script_time(&self) -> Option<Duration> {
        let script = SCRIPTS.iter().find(|(name, _)| *name == self.name);
        script.map(|(_, seconds)| Duration::from_secs(*seconds))
    }

    /// Returns true if its requests go to a tenant cluster's own API server.
    pub(super) fn is_about_pods(&self) -> bool {
        self.name.contains("_pod")
    }
}

macro_rules! actions {
    ($($name:ident: $weight:literal,)*) => {
        [$(Action { name: stringify!($name), weight: $weight, run: |step| Box::pin($name(step)) }),*]
    };
}

/// The operations. Every seed has the first two.
pub(super) const OPERATIONS: &[Action] = &actions! {
    create: 3,
    start_pod: 8,
    create_anywhere: 2,
    create_batch: 3,
    stop_pod: 6,
    stop_all_pods: 1,
    flood_pods: 2,
    update: 2,
    force_update: 1,
    sleep: 6,
    force_sleep: 1,
    wake: 3,
    move_host: 3,
    migrate: 4,
    make_regional: 1,
    abort_migration: 2,
    snapshot: 2,
    restore: 2,
    restore_backup: 2,
    delete: 2,
    undelete: 2,
    change_owner: 3,
    change_busy_owner: 2,
    change_quota: 2,
    change_members: 1,
    reserve: 1,
    drain: 1,
    take_claim_name: 1,
    rename_pool: 1,
    rotate_key: 2,
    revoke_credentials: 1,
    rotate_credentials: 2,
    revoke_agent: 2,
    withdraw_release: 1,
    set_window: 3,
    add_release: 2,
    rotate_seal_key: 3,
    delete_seal_key: 2,
};

/// The faults. Each lasts until [`HEAL`]. Most mixed seeds have the first three.
pub(super) const FAULTS: &[Action] = &actions! {
    isolate: 8,
    hang: 4,
    reorder_commits: 4,
    cut_link: 2,
    firewall: 1,
    lossy_links: 1,
    slow_disk: 1,
    kill: 2,
    power_loss: 2,
    blackout: 1,
    lose_host: 2,
    skew_clock: 1,
    delay_commits: 3,
    slow_resource: 3,
    hold_resource: 3,
    hide_commits: 3,
    pause_controllers: 3,
    lag_caches: 3,
    bounce_move: 4,
    strand_move: 2,
    write_off: 1,
    repair: 1,
};

/// The faults that need the installation to themselves, each with the seconds that it takes.
const SCRIPTS: [(&str, u64); 2] = [("bounce_move", 14), ("strand_move", 31)];

pub(super) const HEAL: Action = actions! { heal: 1, }[0];

/// The store groups that a tenant cluster can ask for, each with its region. Regional ones have more states.
const GROUPS: [(&str, &str); 5] = [
    ("eu-local", "eu"),
    ("us-local", "us"),
    ("eu-local", "eu"),
    ("eu", "eu"),
    ("ap", "ap"),
];

/// Resources whose writes others depend on.
const RESOURCES: [&str; 5] = [
    "allotments",
    "allowancereports",
    "tenantstores",
    "virtualclusterinstances",
    "nodeclaims",
];

/// Name of the pool of a new tenant cluster.
const POOL: &str = "gpu";

/// Returns the definition of a tenant cluster whose pool `name` has up to `nodes` machines.
fn definition(name: &str, nodes: usize) -> Value {
    let pool = json!({ "name": name, "limits": { "nodes": nodes }, "disruption": { "consolidateAfter": "2s" } });
    let values =
        json!({ "privateNodes": { "enabled": true, "autoNodes": [{ "provider": "cloud", "dynamic": [pool] }] } });
    json!({ "helmRelease": { "values": values.to_string() } })
}

/// Returns the quotas of a project, which are `less` below the highest ones.
pub(super) fn quotas(less: usize) -> Value {
    let limit = |highest: usize| (highest - less).to_string();
    json!({
        "project": { "pods": limit(PROJECT_PODS), "gpu.hanse.dev/l4": limit(PROJECT_MACHINES) },
        "user": { "pods": limit(OWNER_PODS) },
    })
}

/// Returns the first `count` members of a project.
pub(super) fn members(project: Project, count: usize) -> Value {
    let roles = ["loft-management-project-admin", "loft-management-project-user"];
    let members = project.users.into_iter().zip(roles).take(count);
    members
        .map(|(name, role)| json!({ "kind": "User", "name": name, "clusterRole": role }))
        .collect()
}

async fn create(step: Step) -> Result<()> {
    let (group, region) = step.choose(&GROUPS);
    step.may_enter(group);
    create_with(step, json!({ "storeGroup": group, "region": region })).await
}

/// Creates a tenant cluster whose region and store group the scheduler chooses.
async fn create_anywhere(step: Step) -> Result<()> {
    create_with(step, json!({})).await
}

/// Creates several tenant clusters with new names at once, as a pipeline does.
async fn create_batch(step: Step) -> Result<()> {
    let count = fleet(|fleet| fleet.tenants.len());
    ensure!(count < MAX_TENANTS, "there are enough tenant clusters");

    let creations = (0..step.choose(&[2, 3])).map(|_| create_anywhere(step.with_new_name()));
    try_join_all(creations).await.map(drop)
}

async fn create_with(step: Step, mut spec: Value) -> Result<()> {
    let user = step.tenant.project.users[usize::from(step.flag())];
    spec["owner"] = json!({ "user": user });
    spec["template"] = definition(POOL, 3);
    let tenant = json!({ "metadata": { "name": step.tenant.name }, "spec": spec });

    let path = collection(LOFT, step.tenant, "virtualclusterinstances");
    let created = Client {
        user,
        ..step.customer()
    }
    .post(&path, &tenant)
    .await
    .ok()?;
    fleet(|fleet| {
        let known = fleet.tenant(text(&created, "/metadata/uid"));
        if known.owner == Owner::Unrecorded {
            known.owner = Owner::Known(user);
        }
    });
    Ok(())
}

/// Creates a pod, which wakes the tenant cluster and asks for a GPU.
async fn start_pod(step: Step) -> Result<()> {
    let pod = json!({ "metadata": { "name": unique_name("pod") } });
    let path = pods(step.tenant.project.name, step.tenant.name);
    step.customer().post(&path, &pod).await.ok().map(drop)
}

/// Keeps creating pods, as a ReplicaSet beyond its quota does. This uses any quota as soon as it is free.
async fn flood_pods(step: Step) -> Result<()> {
    flood_for(step, Duration::from_secs(12)).await
}

async fn flood_for(step: Step, time: Duration) -> Result<()> {
    let end = step_start() + time;
    while step_start() < end {
        start_pod(step).await.ok();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn stop_pod(step: Step) -> Result<()> {
    let path = format!("{}/oldest", pods(step.tenant.project.name, step.tenant.name));
    let response = step.customer().send(Method::DELETE, &path, &Value::Null).await;
    response.ok().map(drop)
}

async fn stop_all_pods(step: Step) -> Result<()> {
    for _ in 0..PROJECT_PODS {
        stop_pod(step).await?;
    }
    Ok(())
}

/// Patches the tenant cluster, unless that would lose work.
async fn patch_tenant(step: Step, patch: Value) -> Result<()> {
    let response = step.customer().patch(&instance(step.tenant), &patch).await;
    response.ok().map(drop)
}

/// Patches the tenant cluster, and confirms any loss of work.
async fn patch_and_confirm(step: Step, mut patch: Value) -> Result<()> {
    let uid = step.uid().await?;
    patch["metadata"]["uid"] = json!(uid);
    let response = step.customer().patch(&instance(step.tenant), &patch).await;
    let Some(code) = response.confirmation_code() else {
        return response.ok().map(drop);
    };

    fleet(|fleet| fleet.tenant(&uid).may_lose_work = true);
    patch["metadata"]["annotations"][ANNOTATION_CONFIRM] = json!(code);
    patch_tenant(step, patch).await
}

fn update_patch(step: Step) -> Value {
    json!({ "spec": { "template": definition(POOL, step.choose(&[1, 2, 3])) } })
}

async fn update(step: Step) -> Result<()> {
    patch_tenant(step, update_patch(step)).await
}

async fn force_update(step: Step) -> Result<()> {
    patch_and_confirm(step, update_patch(step)).await
}

/// Replaces the pool, unless that would lose a machine. Unlike a lower limit, it releases those of the earlier one.
async fn rename_pool(step: Step) -> Result<()> {
    let template = definition(step.choose(&["other", POOL]), 3);
    patch_tenant(step, json!({ "spec": { "template": template } })).await
}

async fn revoke_credentials(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RevokeCredentials::NAME);
    let revoked = step.customer().post(&path, &json!({})).await.ok()?;

    let time = text(&revoked, "/status/issuedCredentials/notBefore");
    fleet(|fleet| {
        let tenant = fleet.tenant(text(&revoked, "/metadata/uid"));
        tenant.cut_off = time.max(tenant.cut_off.as_str()).to_owned();
    });
    Ok(())
}

async fn rotate_key(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RotateEncryptionKey::NAME);
    step.customer().post(&path, &json!({})).await.ok().map(drop)
}

async fn rotate_credentials(step: Step) -> Result<()> {
    let path = format!("{}/{}", instance(step.tenant), RotateCredentials::NAME);
    let request = json!({ "spec": { "compromised": step.choose(&[false, true]) } });
    step.customer().post(&path, &request).await.ok().map(drop)
}

async fn rotate_seal_key(step: Step) -> Result<()> {
    keyring::rotate(step.operator()).await
}

async fn delete_seal_key(step: Step) -> Result<()> {
    keyring::delete(step.operator(), step.flag()).await
}

/// Revokes the agent of the tenant cluster's host, or of any host. That host is lost until the next [`HEAL`].
async fn revoke_agent(step: Step) -> Result<()> {
    let index = if step.flag() {
        step.choice % CLUSTERS.len()
    } else {
        let tenant = step.operator().get(&instance(step.tenant)).await?;
        let host = text(&tenant, "/status/placement/cluster");
        let found = CLUSTERS.iter().position(|cluster| cluster.name == host);
        found.context("it has no host")?
    };
    let cluster = CLUSTERS[index].name;

    fleet(|fleet| {
        let enrolment = &mut fleet.agents[index].enrolment;
        ensure!(*enrolment == Enrolment::Enrolled, "{cluster} has not enrolled again");
        *enrolment = Enrolment::Revoking;
        fleet.healed_at = None;
        Ok(())
    })?;

    let path = format!("{LOFT}/clusters/{cluster}/agentrevocation");
    let response = step.operator().post(&path, &json!({})).await;
    fleet(|fleet| {
        let agent = &mut fleet.agents[index];
        agent.enrolment = Enrolment::Revoked;
        if response.is_success() {
            // This includes what arrived after the commit, because no server may send new keys to a revoked agent.
            let leaked = agent.received_keys.iter().map(|id| (id.clone(), cluster));
            fleet.leaked_keys.extend(leaked);
        }
    });
    response.ok().map(drop)
}

/// Returns the release that the tenant cluster runs, and the next one.
async fn release_and_successor(step: Step) -> Result<(&'static str, &'static str)> {
    let tenant = step.operator().get(&instance(step.tenant)).await?;
    let running = text(&tenant, "/status/kubernetesVersion").trim_start_matches('v');
    let releases = RELEASES.windows(2).find(|pair| pair[0] == running);
    let releases = releases.context("it runs no release that has a successor")?;
    Ok((releases[0], releases[1]))
}

/// Gives the tenant cluster or its project a maintenance window.
async fn set_window(step: Step) -> Result<()> {
    // It is open, opens within a minute, closes within a minute, or stays closed.
    let start = step.choose(&[-30, -30, 0, -60, 120]);
    if step.flag() {
        let window = maintenance::new_window(step.tenant.project.name, start)?;
        return patch_project(step, json!({ "maintenanceWindow": window })).await;
    }

    let uid = step.uid().await?;
    let window = maintenance::new_window(&uid, start)?;
    let patch = json!({ "metadata": { "uid": uid }, "spec": { "maintenanceWindow": window } });
    patch_tenant(step, patch).await
}

/// Adds the tenant cluster's next patch release to the catalog. Some rollouts are paused until after the notice.
async fn add_release(step: Step) -> Result<()> {
    let (_running, successor) = release_and_successor(step).await?;
    let pause = Duration::from_secs(step.choose(&[0, 0, 0, 30, 60]));
    maintenance::add_release(step.operator(), successor, pause).await
}

/// Withdraws the release that the tenant cluster runs, once the next patch release is in the catalog.
async fn withdraw_release(step: Step) -> Result<()> {
    let (running, successor) = release_and_successor(step).await?;
    fleet(|fleet| fleet.maintenance.has_withdrawal = true);

    let catalog = catalog();
    for name in [running, successor] {
        let entry = json!({ "metadata": { "name": name }, "spec": {} });
        let response = step.operator().post(&catalog, &entry).await;
        if response.body["reason"] != "AlreadyExists" {
            response.ok()?;
        }
    }

    // Without a maintenance window, the batches begin halfway to the deadline.
    let deadline = wall().plus(Duration::from_secs(step.choose(&[0, 20, 60])));
    let patch = json!({ "spec": { "withdrawal": { "reason": "vulnerable", "deadline": deadline } } });
    let path = format!("{catalog}/{running}");
    step.operator().patch(&path, &patch).await.ok()?;

    fleet(|fleet| fleet.withdrawn.insert(running));
    Ok(())
}

fn sleep_patch() -> Value {
    json!({ "metadata": { "annotations": { FORCE: "true" } } })
}

async fn sleep(step: Step) -> Result<()> {
    step.may_sleep();
    patch_tenant(step, sleep_patch()).await
}

async fn force_sleep(step: Step) -> Result<()> {
    step.may_sleep();
    patch_and_confirm(step, sleep_patch()).await
}

async fn wake(step: Step) -> Result<()> {
    let now = (wall().as_millis() / 1000).to_string();
    let annotations = json!({ FORCE: null, LAST_ACTIVITY: now });
    patch_tenant(step, json!({ "metadata": { "annotations": annotations } })).await
}

/// Requests a move, and confirms that the tenant cluster then survives less.
async fn request_move(step: Step, mut request: Value) -> Result<()> {
    step.may_enter(text(&request, "/storeGroup"));
    let path = format!("{}/move", instance(step.tenant));
    let response = step.operator().post(&path, &request).await;
    let Some(code) = response
        .confirmation_code()
        .filter(|_| request["storeGroup"].is_string())
    else {
        return response.ok().map(drop);
    };

    request["confirmLoss"] = json!(code);
    step.operator().post(&path, &request).await.ok().map(drop)
}

async fn move_host(step: Step) -> Result<()> {
    request_move(step, json!({ "cluster": step.choose(&CLUSTERS).name })).await
}

async fn migrate(step: Step) -> Result<()> {
    request_move(step, json!({ "storeGroup": step.choose(&GROUPS).0 })).await
}

/// Migrates to the regional store group of the server's region, if it has one.
async fn make_regional(step: Step) -> Result<()> {
    let found = REGIONAL_GROUPS.iter().find(|group| group.voter == step.server);
    let group = found.unwrap_or(&REGIONAL_GROUPS[0]).name;
    request_move(step, json!({ "storeGroup": group })).await
}

async fn abort_migration(step: Step) -> Result<()> {
    request_move(step, json!({ "abort": true })).await
}

async fn snapshot(step: Step) -> Result<()> {
    let snapshot = json!({ "metadata": { "name": unique_name("snapshot") }, "spec": { "tenant": step.tenant.name } });
    let path = collection(HANSE, step.tenant, "virtualclustersnapshots");
    step.customer().post(&path, &snapshot).await.ok().map(drop)
}

async fn restore(step: Step) -> Result<()> {
    let uid = step.uid().await?;
    let path = collection(HANSE, step.tenant, "virtualclustersnapshots");
    let mut snapshots = step.customer().list(&path).await?;
    snapshots.retain(|it| text(it, "/spec/tenantUID") == uid && text(it, "/status/phase") == "Completed");
    let snapshot = snapshots.pop().context("there is no snapshot")?;

    fleet(|fleet| fleet.tenant(&uid).may_lose_data = true);
    let path = format!("{}/restore", instance(step.tenant));
    let mut request = json!({ "snapshot": snapshot["metadata"]["name"], "skipSafetySnapshot": step.flag() });
    let mut response = step.customer().post(&path, &request).await;
    if let Some(code) = response.confirmation_code() {
        request["confirmLoss"] = json!(code);
        response = step.customer().post(&path, &request).await;
    }
    response.ok().map(drop)
}

/// Takes a backup of the tenant cluster, and restores it. One in five files is truncated, and must change nothing.
async fn restore_backup(step: Step) -> Result<()> {
    let query = format!("project={}&name={}", step.tenant.project.name, step.tenant.name);
    let mut file = step.operator().download(&format!("/backup?{query}")).await?;
    tokio::time::sleep(random_millis(0..=1000)).await;

    let tenant = step.operator().get(&instance(step.tenant)).await?;
    if step.choose(&[false, false, false, false, true]) {
        file.truncate(file.len() / 2);
    } else {
        fleet(|fleet| fleet.tenant(text(&tenant, "/metadata/uid")).may_lose_data = true);
    }

    // Like the command, it sends the data of a regional group to that region.
    let group = text(&tenant, "/status/store/group");
    let regional = REGIONAL_GROUPS.iter().find(|regional| regional.name == group);
    let operator = Client::operator(regional.map_or(step.server, |regional| regional.voter));
    operator.upload(&format!("/restore?{query}"), file).await.map(drop)
}

async fn delete(step: Step) -> Result<()> {
    let uid = step.uid().await?;
    fleet(|fleet| fleet.tenant(&uid).may_be_deleted = true);
    let options = json!({ "preconditions": { "uid": uid } });
    let response = step
        .customer()
        .send(Method::DELETE, &instance(step.tenant), &options)
        .await;
    response.ok().map(drop)
}

/// Restores any deleted tenant cluster of the project under the step's name.
async fn undelete(step: Step) -> Result<()> {
    let path = collection(HANSE, step.tenant, "deletedvirtualclusters");
    let deleted = step.customer().list(&path).await?;
    ensure!(!deleted.is_empty(), "nothing is deleted");
    let name = text(&deleted[step.choice % deleted.len()], "/metadata/name");

    // It may return to any group.
    step.may_enter(REGIONAL_GROUPS[0].name);
    let request = json!({ "spec": { "name": step.tenant.name } });
    let response = step.customer().post(&format!("{path}/{name}/restore"), &request).await;
    response.ok().map(drop)
}

async fn change_owner(step: Step) -> Result<()> {
    let tenant = step.customer().get(&instance(step.tenant)).await?;
    let uid = text(&tenant, "/metadata/uid");
    let [first, second] = step.tenant.project.users;
    let user = if tenant["spec"]["owner"]["user"] == first {
        second
    } else {
        first
    };
    let before = fleet(|fleet| fleet.tenant(uid).owner.begin_change());

    let patch = json!({ "metadata": { "uid": uid }, "spec": { "owner": { "user": user } } });
    let response = step.operator().patch(&instance(step.tenant), &patch).await;
    fleet(|fleet| {
        let owner = &mut fleet.tenant(uid).owner;
        if *owner == Owner::Changing {
            *owner = owner_after(&response, before, user);
        }
        checks::pod_quotas(fleet);
    });
    response.ok().map(drop)
}

/// Changes the owner while the tenant cluster starts a pod, after another one has started some too.
async fn change_busy_owner(step: Step) -> Result<()> {
    let neighbor = step.neighbor()?;
    create(neighbor).await.ok();
    for _ in 0..step.choose(&[1, 2]) {
        start_pod(neighbor).await.ok();
    }

    // The allowances follow the new usage.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let growing = async {
        // The change takes about two round trips.
        tokio::time::sleep(latency(0, 1) * rand::random_range(0..=4)).await;
        start_pod(step).await
    };
    let (changed, started) = tokio::join!(change_owner(step), growing);
    changed.and(started)
}

const fn owner_after(response: &Response, before: Owner, requested: &'static str) -> Owner {
    if response.is_success() {
        Owner::Known(requested)
    } else if response.is_rejection() {
        before
    } else {
        Owner::Unknown
    }
}

async fn patch_project(step: Step, spec: Value) -> Result<()> {
    let path = format!("{LOFT}/projects/{}", step.tenant.project.name);
    step.operator()
        .patch(&path, &json!({ "spec": spec }))
        .await
        .ok()
        .map(drop)
}

async fn change_quota(step: Step) -> Result<()> {
    patch_project(step, json!({ "quotas": quotas(step.choose(&[0, 0, 1, 2])) })).await
}

async fn change_members(step: Step) -> Result<()> {
    patch_project(
        step,
        json!({ "members": members(step.tenant.project, step.choose(&[1, 2, 2])) }),
    )
    .await
}

async fn reserve(step: Step) -> Result<()> {
    fleet(|fleet| fleet.has_reservation = true);
    let spec = json!({
        "project": step.tenant.project.name, "model": "l4", "gpus": step.choose(&[1, 2, 3]),
        "end": wall().plus(Duration::from_secs(if step.flag() { 3600 } else { 30 })),
    });
    let reservation = json!({ "metadata": { "name": unique_name("reservation") }, "spec": spec });
    let response = step
        .operator()
        .post(&format!("{HANSE}/gpureservations"), &reservation)
        .await;
    response.ok().map(drop)
}

/// Creates a standalone claim that never gets a machine, with the name of a node of the tenant cluster.
async fn take_claim_name(step: Step) -> Result<()> {
    let uid = step.uid().await?;
    let name = fleet(|fleet| fleet.tenant(&uid).last_node.clone()).context("it has no node")?;

    let spec = json!({ "providerRef": "cloud", "desiredCapacity": { "cpu": "1000" } });
    let claim = json!({ "metadata": { "name": name }, "spec": spec });
    let path = collection(LOFT, step.tenant, "nodeclaims");
    step.customer().post(&path, &claim).await.ok().map(drop)
}

/// Drains or undrains a region.
async fn drain(step: Step) -> Result<()> {
    let path = format!("{HANSE}/regions/{}", step.choose(&HOSTS[..REGIONS]));
    let mut patch = json!({ "spec": { "drain": step.flag() } });
    let response = step.operator().patch(&path, &patch).await;
    let Some(code) = response.confirmation_code() else {
        return response.ok().map(drop);
    };

    patch["metadata"]["annotations"][ANNOTATION_CONFIRM] = json!(code);
    step.operator().patch(&path, &patch).await.ok().map(drop)
}

fn inject(fault: Fault, step: Step) {
    let host = step.server;
    let peer = (host + step.choose(&[1, 2])) % REGIONS;
    fleet(|fleet| fleet.machine_changes.push(MachineChange::Inject { fault, host, peer }));
}

fn set_registries(host: usize, state: LinkState) {
    machine(host, |machine| {
        machine.process.registry_fault = Some(state);
        for registry in machine.process.registries.iter().filter_map(Weak::upgrade) {
            registry.set(state);
        }
    });
}

/// Gives `state` to the regional registries of a server, or to that of the management group.
fn set_some_registries(host: usize, state: LinkState, is_regional: bool) {
    machine(host, |machine| {
        let Some((management, regional)) = machine.process.registries.split_first() else {
            return;
        };
        let registries = if is_regional {
            regional
        } else {
            std::slice::from_ref(management)
        };
        for registry in registries.iter().filter_map(Weak::upgrade) {
            registry.set(state);
        }
    });
}

/// Lets each server make `after` more writes of `resource`, and holds the next ones, which are stale when they commit.
fn hold_writes(resource: &'static str, after: usize, is_regional: bool) {
    for host in 0..REGIONS {
        set_some_registries(host, LinkState::Holding { resource, after }, is_regional);
    }
}

/// Defines faults that take effect at once.
macro_rules! faults {
    ($($name:ident($step:ident) => $effect:expr;)*) => {
        $(fn $name($step: Step) -> std::future::Ready<Result<()>> {
            fleet(|fleet| fleet.healed_at = None);
            $effect;
            std::future::ready(Ok(()))
        })*
    };
}

faults! {
    isolate(step) => inject(Fault::Isolate, step);
    cut_link(step) => inject(Fault::CutLink, step);
    firewall(step) => inject(Fault::Firewall, step);
    lossy_links(step) => inject(Fault::LossyLinks, step);
    slow_disk(step) => inject(Fault::SlowDisk, step);
    kill(step) => inject(Fault::Kill, step);
    power_loss(step) => inject(Fault::PowerLoss, step);
    blackout(step) => inject(Fault::Blackout, step);
    lose_host(step) => agent(step.choice % CLUSTERS.len(), |agent| agent.is_down = true);
    skew_clock(step) => set_clock_skew(step.server, step.choose(&[-20_000, -2000, 2000, 20_000]));
    delay_commits(step) => set_registries(step.server, LinkState::Delaying);
    reorder_commits(_step) => (0..REGIONS).for_each(|host| set_registries(host, LinkState::Reordering));
    slow_resource(step) => set_some_registries(step.server, LinkState::Slowing(step.choose(&RESOURCES)), step.flag());
    hold_resource(step) => hold_writes(step.choose(&RESOURCES), step.choose(&[0, 1, 2]), step.flag());
    hide_commits(step) => set_registries(step.server, LinkState::Unconfirmed);
    pause_controllers(step) => set_registries(step.server, LinkState::Paused);
    lag_caches(step) => set_registries(step.server, LinkState::Lagging);
    heal(_step) => heal_all();
}

/// Stalls the commits of a server, and then kills it. Only what it has done outside its registries remains.
async fn hang(step: Step) -> Result<()> {
    delay_commits(step).await?;
    tokio::time::sleep(random_millis(500..=4000)).await;

    let has_healed = fleet(|fleet| fleet.healed_at.is_some());
    ensure!(!has_healed, "it has recovered");
    kill(step).await
}

fn set_clock_skew(host: usize, millis: i64) {
    let skew = Duration::from_millis(millis.unsigned_abs());
    fleet(|fleet| fleet.max_clock_skew = fleet.max_clock_skew.max(skew));
    machine(host, |machine| machine.clock_skew.store(millis, Ordering::Relaxed));
}

/// Ends all faults, except in a region that is being given up.
pub(super) fn heal_all() {
    for host in 0..REGIONS {
        set_registries(host, LinkState::Open);
        set_clock_skew(host, 0);
    }
    fleet(|fleet| {
        for (agent, cluster) in fleet.agents.iter_mut().zip(CLUSTERS) {
            agent.is_down = fleet.abandoned == Some(cluster.region);
        }
        fleet.healed_at.get_or_insert(step_start());
        fleet.machine_changes.push(MachineChange::Heal);
    });
}

/// A region that stays stopped, whatever heals, until this is dropped.
struct Outage;

impl Outage {
    fn begin(region: usize) -> Result<Self> {
        fleet(|fleet| {
            ensure!(fleet.abandoned.is_none(), "another region is down");
            fleet.abandoned = Some(region);
            for (agent, cluster) in fleet.agents.iter_mut().zip(CLUSTERS) {
                agent.is_down |= cluster.region == region;
            }
            fleet.machine_changes.push(MachineChange::Inject {
                fault: Fault::PowerLoss,
                host: region,
                peer: region,
            });
            Ok(Self)
        })
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        fleet(|fleet| {
            fleet.abandoned = None;
            // The region stays down until the next heal.
            fleet.healed_at = None;
        });
    }
}

/// Moves a new tenant cluster with pods into a regional group and straight out again, while one of its allotments is
/// held, and a neighbor in that group takes whatever the project's quotas leave.
async fn bounce_move(step: Step) -> Result<()> {
    let mover = Step {
        choice: MULTI_REGION_CHOICE,
        ..step.with_new_name()
    };
    let neighbor = Step {
        choice: NEIGHBOR_CHOICE,
        ..step.with_new_name()
    };
    let _outcomes = tokio::join!(create(mover), create(neighbor));

    let outcome = bounce(step, mover, neighbor).await;
    let (first, second) = tokio::join!(delete(mover), delete(neighbor));
    outcome.and(first).and(second)
}

async fn bounce(step: Step, mover: Step, neighbor: Step) -> Result<()> {
    // The two need all of the project's quotas, and all machines of the cloud.
    for _ in 0..3 {
        let stopping = join_all(SLOTS.map(|tenant| stop_all_pods(Step { tenant, ..step })));
        tokio::join!(stopping, tokio::time::sleep(Duration::from_secs(1)));
    }

    tokio::try_join!(start_pod(mover), start_pod(mover))?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    start_pod(neighbor).await.ok();

    let source = step.choose(&["compute", "nodes", "nodes"]);
    let allotments = &*format!("allotments/p-{}/{source}", step.tenant.project.name).leak();
    let is_regional = step.choose(&[true, false, false, false]);

    request_move(mover, json!({ "storeGroup": REGIONAL_GROUPS[0].name })).await?;
    fleet(|fleet| fleet.healed_at = None);

    // The first write after a handover is only an offer.
    hold_writes(allotments, step.choose(&[0, 1, 1, 1, 1]), is_regional);
    wait_for_autonomy(mover, true).await?;
    tokio::time::sleep(random_millis(0..=1500)).await;

    let take_back = async {
        request_move(mover, json!({ "storeGroup": "eu" })).await?;
        wait_for_autonomy(mover, false).await?;

        // The allotment passes, and the recall that follows it is held.
        tokio::time::sleep(latency(0, 1) * rand::random_range(0..=4)).await;
        hold_writes(allotments, 0, is_regional);
        Ok(())
    };
    tokio::try_join!(take_back, flood_for(neighbor, Duration::from_secs(4))).map(drop)
}

/// Waits until a region runs the tenant cluster on its own, or until it no longer does.
async fn wait_for_autonomy(step: Step, expected: bool) -> Result<()> {
    let deadline = step_start() + Duration::from_secs(15);
    loop {
        let tenant = step.operator().get(&instance(step.tenant)).await?;
        if (tenant["status"]["store"]["autonomous"] == true) == expected {
            return Ok(());
        }

        ensure!(step_start() < deadline, "the move takes too long");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Loses the target of a migration, and aborts that. It must end without the target, unless its source is sealed.
async fn strand_move(step: Step) -> Result<()> {
    let target = step.choose(&REGIONAL_GROUPS);
    let group = target.name;
    let region = target.voter;

    let step = Step {
        server: (region + 1) % REGIONS,
        ..step
    };
    let uid = step.uid().await?;
    request_move(step, json!({ "storeGroup": group })).await?;
    tokio::time::sleep(random_millis(0..=400)).await;

    let _outage = Outage::begin(region)?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    request_move(step, json!({ "abort": true })).await?;
    let aborted_at = step_start();
    tokio::time::sleep(Duration::from_secs(25)).await;

    let tenant = step.operator().get(&instance(step.tenant)).await?;
    fleet(|fleet| checks::aborted_move(fleet, &uid, &tenant, group, aborted_at));
    Ok(())
}

/// Stops a region, as the runbook demands, and has the operator send a request about it to another.
async fn abandon<T, F: Future<Output = Result<T>>>(region: usize, request: impl FnOnce(Client) -> F) -> Result<()> {
    let _outage = Outage::begin(region)?;

    // A region counts as cut off after 15 seconds.
    tokio::time::sleep(Duration::from_secs(20)).await;
    fleet(|fleet| fleet.has_lost_region = true);
    let outcome = request(Client::operator((region + 1) % REGIONS)).await;

    tokio::time::sleep(Duration::from_secs(5)).await;
    outcome.map(drop)
}

async fn write_off(step: Step) -> Result<()> {
    let region = step.choose(&REGIONAL_GROUPS).voter;
    let path = format!("{HANSE}/regions/{}/writeoff", HOSTS[region]);
    let request = |operator: Client| async move { operator.post(&path, &json!({})).await.ok() };
    abandon(region, request).await
}

/// Repairs one group, or all that depend on a region.
async fn repair(step: Step) -> Result<()> {
    let group = step.choose(&REGIONAL_GROUPS);
    if step.flag() {
        let region = HOSTS[group.voter];
        return abandon(group.voter, |operator| replacement::repair_groups(operator, region)).await;
    }

    let path = format!("{HANSE}/storegroups/{}", group.name);
    let request = |operator: Client| async move {
        let plan = operator.get(&format!("{path}/repairplan")).await?;
        let confirmed = json!({ "spec": { "code": plan["code"] } });
        operator.post(&format!("{path}/repair"), &confirmed).await.ok()
    };
    abandon(group.voter, request).await
}
