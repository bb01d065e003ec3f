//! The life of an adopted namespace.
//!
//! Each name of a tenant cluster also stands for a team's namespace, and for the instance that adopts it in
//! [`ADOPTING_PROJECT`]. The namespaces of `shop/b` and `lab/b` become spaces, and the others have a vCluster.

use super::moves::request_move;
use super::tenants::{sleep_patch, wake_patch};
use super::{GROUPS, Step};
use crate::fleet::adoption::{self, instances_path, retained_path};
use crate::fleet::client::{Client, LOFT, text};
use crate::fleet::state::{ADOPTING_PROJECT, CLUSTERS, KUBERNETES_CLUSTERS, REGIONAL_GROUPS, Slot, fleet, unique_name};
use anyhow::{Context as _, Result, ensure};
use hanse_api::fleet::intent::DeletionPolicy;
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_api::tenants::sleep::annotations::DELETE_AFTER;
use serde_json::{Value, json};

pub(super) fn kind(step: Step) -> InstanceKind {
    if step.tenant.name == "b" {
        InstanceKind::Space
    } else {
        InstanceKind::Tenant
    }
}

/// Returns the name of the namespace, which is also that of its instance.
pub(super) fn name(step: Step) -> String {
    format!("{}-{}", step.tenant.project.name, step.tenant.name)
}

fn path(step: Step) -> String {
    format!("{}/{}", instances_path(kind(step)), name(step))
}

/// Returns the administrator of the project, who has no rights on the connected clusters.
const fn member(step: Step) -> Client {
    Client {
        server: step.server,
        user: ADOPTING_PROJECT.users[0],
    }
}

async fn read(step: Step) -> Result<Value> {
    let instance = member(step).get(&path(step)).await?;
    adoption::observe(&instance);
    Ok(instance)
}

async fn patch(step: Step, patch: Value) -> Result<()> {
    member(step).patch(&path(step), &patch).await.ok().map(drop)
}

/// Lets the team create its namespace on the cluster with this index, or replace it.
fn create_namespace(step: Step, index: usize) {
    let uid = unique_name("namespace");
    fleet(|fleet| {
        fleet.adoptions.clusters.insert(uid.clone(), index);
        if let Some(cluster) = &mut fleet.agents[index].kubernetes {
            cluster.create_namespace(&name(step), uid, kind(step));
        }
    });
}

/// Returns the plan for the team's namespace on the cluster with this index. Every cluster has one of that name.
async fn plan(step: Step, index: usize) -> Result<AdoptionPlan> {
    let name = name(step);
    for index in KUBERNETES_CLUSTERS {
        let exists = fleet(|fleet| {
            let cluster = fleet.agents[index].kubernetes.as_ref();
            cluster.is_some_and(|cluster| cluster.has_namespace(&name))
        });
        if !exists {
            create_namespace(step, index);
        }
    }

    let path = format!("{LOFT}/clusters/{}/adoptionplan?namespace={name}", CLUSTERS[index].name);
    Ok(serde_json::from_value(step.operator().get(&path).await?)?)
}

pub(super) async fn adopt(step: Step) -> Result<()> {
    let index = step.choose(&KUBERNETES_CLUSTERS);
    let plan = plan(step, index).await?;
    create(step, index, plan).await
}

/// Adopts a namespace that the team has replaced since the plan, which its agent refuses.
pub(super) async fn adopt_replaced(step: Step) -> Result<()> {
    let index = step.choose(&KUBERNETES_CLUSTERS);
    let plan = plan(step, index).await?;
    create_namespace(step, index);
    create(step, index, plan).await
}

/// Creates the instance of `plan`. The flag chooses `Delete`, and a third of the vClusters are regional.
async fn create(step: Step, index: usize, mut plan: AdoptionPlan) -> Result<()> {
    let is_deletable = step.flag();
    if is_deletable {
        plan.adoption.deletion_policy = DeletionPolicy::Delete;
    }

    let mut spec = json!(plan.spec(CLUSTERS[index].name));
    spec["owner"] = json!({ "user": member(step).user });
    if kind(step) == InstanceKind::Tenant && step.choose(&[false, false, true]) {
        let group = REGIONAL_GROUPS.iter().find(|it| it.voter == CLUSTERS[index].region);
        spec["storeGroup"] = json!(group.context("its region has no store group")?.name);
    }

    let request = unique_name("request");
    if is_deletable {
        let namespace = plan.adoption.namespace_uid;
        fleet(|fleet| fleet.adoptions.unanswered.insert(request.clone(), namespace));
    }

    let instance = json!({ "metadata": { "name": name(step) }, "spec": spec });
    let response = step.operator().post(&instances_path(kind(step)), &instance).await;
    fleet(|fleet| {
        if response.is_success() || response.is_rejection() {
            fleet.adoptions.unanswered.remove(&request);
        }
        if response.is_success() && is_deletable {
            let uid = text(&response.body, "/metadata/uid");
            fleet.adoptions.deletable.insert(uid.to_owned());
        }
    });
    response.ok().map(drop)
}

/// Changes the policy to `Delete`. With the flag, a member tries that.
pub(super) async fn allow_deletion(step: Step) -> Result<()> {
    let instance = read(step).await?;
    let uid = text(&instance, "/metadata/uid");
    let change = json!({ "metadata": { "uid": uid }, "spec": { "adoption": { "deletionPolicy": "Delete" } } });
    if step.flag() {
        return patch(step, change).await;
    }

    fleet(|fleet| fleet.adoptions.deletable.insert(uid.to_owned()));
    step.operator().patch(&path(step), &change).await.ok().map(drop)
}

/// Deletes the instance. With the flag, a member tries that.
pub(super) async fn delete_adopted(step: Step) -> Result<()> {
    let instance = read(step).await?;
    let client = if step.flag() { member(step) } else { step.operator() };
    adoption::delete(client, &path(step), text(&instance, "/metadata/uid")).await
}

/// Sets the shortest inactivity limit, which ends about half a minute later.
pub(super) async fn expire_adopted(step: Step) -> Result<()> {
    read(step).await?;
    patch(step, json!({ "metadata": { "annotations": { DELETE_AFTER: "1" } } })).await
}

pub(super) async fn sleep_adopted(step: Step) -> Result<()> {
    patch(step, sleep_patch()).await
}

pub(super) async fn wake_adopted(step: Step) -> Result<()> {
    patch(step, wake_patch()).await
}

pub(super) async fn visit_adopted(step: Step) -> Result<()> {
    adoption::visit(&read(step).await?).await
}

/// Tries to give the instance another cluster. With the flag, a member edits its `spec` for that.
pub(super) async fn move_adopted(step: Step) -> Result<()> {
    let cluster = step.choose(&KUBERNETES_CLUSTERS);
    let target = json!({ "cluster": CLUSTERS[cluster].name });
    if step.flag() {
        return patch(step, json!({ "spec": { "clusterRef": target } })).await;
    }
    request_move(in_adopting_project(step)?, target).await
}

/// Moves the tenant cluster to another store group, which may be in another region than its namespace.
pub(super) async fn migrate_adopted(step: Step) -> Result<()> {
    let target = json!({ "storeGroup": step.choose(&GROUPS).0 });
    request_move(in_adopting_project(step)?, target).await
}

/// Returns the step about the adopted tenant cluster, for the operations on any tenant cluster.
fn in_adopting_project(step: Step) -> Result<Step> {
    ensure!(kind(step) == InstanceKind::Tenant, "it is a space");
    let tenant = Slot {
        project: ADOPTING_PROJECT,
        name: name(step).leak(),
    };
    Ok(Step { tenant, ..step })
}

async fn any_retained(step: Step) -> Result<Value> {
    let mut records = adoption::retained(member(step)).await?;
    ensure!(!records.is_empty(), "nothing is deleted");
    Ok(records.swap_remove(step.choice % records.len()))
}

/// Restores any deleted tenant cluster under the step's name.
pub(super) async fn undelete_adopted(step: Step) -> Result<()> {
    ensure!(kind(step) == InstanceKind::Tenant, "it is a space");
    let record = any_retained(step).await?;

    let path = format!("{}/{}/restore", retained_path(), text(&record, "/metadata/name"));
    let request = json!({ "spec": { "name": name(step) } });
    member(step).post(&path, &request).await.ok().map(drop)
}

pub(super) async fn purge_adopted(step: Step) -> Result<()> {
    adoption::purge(member(step), &any_retained(step).await?).await
}
