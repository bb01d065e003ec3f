//! The life of a tenant cluster: its creation, changes, sleep and deletion.

use super::{GROUPS, Step};
use crate::fleet::client::{Client, HANSE, LOFT, collection, instance, text};
use crate::fleet::state::{Owner, REGIONAL_GROUPS, fleet, wall};
use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::sleep::annotations::{FORCE, LAST_ACTIVITY};
use http::Method;
use serde_json::{Value, json};

/// Number of tenant clusters from which [`create_batch`] adds none. Each makes a run slower.
const MAX_TENANTS: usize = 11;
/// Name of the pool of a new tenant cluster.
const POOL: &str = "gpu";

/// Returns the definition of a tenant cluster whose pool `name` has up to `nodes` machines.
fn definition(name: &str, nodes: usize) -> Value {
    json!({ "helmRelease": { "values": values(name, nodes).to_string() } })
}

/// Returns the `vcluster.yaml` of that definition.
fn values(name: &str, nodes: usize) -> Value {
    let pool = json!({ "name": name, "limits": { "nodes": nodes }, "disruption": { "consolidateAfter": "2s" } });
    json!({ "privateNodes": { "enabled": true, "autoNodes": [{ "provider": "cloud", "dynamic": [pool] }] } })
}

pub(super) async fn create(step: Step) -> Result<()> {
    create_in_group(step, json!({})).await
}

/// Creates a tenant cluster with `spec` in the store group that the step chooses.
pub(super) async fn create_in_group(step: Step, mut spec: Value) -> Result<()> {
    let (group, region) = step.choose(&GROUPS);
    step.may_enter(group);

    spec["storeGroup"] = json!(group);
    spec["region"] = json!(region);
    create_with(step, spec).await
}

/// Creates a tenant cluster whose region and store group the scheduler chooses.
pub(super) async fn create_anywhere(step: Step) -> Result<()> {
    create_with(step, json!({})).await
}

/// Creates several tenant clusters with new names at once, as a pipeline does.
pub(super) async fn create_batch(step: Step) -> Result<()> {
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

/// Patches the tenant cluster, unless that would lose work.
pub(super) async fn patch_tenant(step: Step, patch: Value) -> Result<()> {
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

pub(super) async fn update(step: Step) -> Result<()> {
    patch_tenant(step, update_patch(step)).await
}

pub(super) async fn force_update(step: Step) -> Result<()> {
    patch_and_confirm(step, update_patch(step)).await
}

/// Replaces the pool, unless that would lose a machine. Unlike a lower limit, it releases those of the earlier one.
pub(super) async fn rename_pool(step: Step) -> Result<()> {
    let template = definition(step.choose(&["other", POOL]), 3);
    patch_tenant(step, json!({ "spec": { "template": template } })).await
}

/// Starts the history now. By default, it starts later than a run ends.
pub(super) async fn enable_history(step: Step) -> Result<()> {
    let mut values = values(POOL, 3);
    values["snapshots"] = json!({ "auto": { "historyHours": 1 } });
    let template = json!({ "helmRelease": { "values": values.to_string() } });
    patch_tenant(step, json!({ "spec": { "template": template } })).await
}

pub(super) fn sleep_patch() -> Value {
    json!({ "metadata": { "annotations": { FORCE: "true" } } })
}

pub(super) async fn sleep(step: Step) -> Result<()> {
    step.may_sleep();
    patch_tenant(step, sleep_patch()).await
}

pub(super) async fn force_sleep(step: Step) -> Result<()> {
    step.may_sleep();
    patch_and_confirm(step, sleep_patch()).await
}

pub(super) fn wake_patch() -> Value {
    let now = (wall().as_millis() / 1000).to_string();
    let annotations = json!({ FORCE: null, LAST_ACTIVITY: now });
    json!({ "metadata": { "annotations": annotations } })
}

pub(super) async fn wake(step: Step) -> Result<()> {
    patch_tenant(step, wake_patch()).await
}

pub(super) async fn delete(step: Step) -> Result<()> {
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
pub(super) async fn undelete(step: Step) -> Result<()> {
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

/// Creates a standalone claim that never gets a machine, with the name of a node of the tenant cluster.
pub(super) async fn take_claim_name(step: Step) -> Result<()> {
    let uid = step.uid().await?;
    let name = fleet(|fleet| fleet.tenant(&uid).last_node.clone()).context("it has no node")?;

    let spec = json!({ "providerRef": "cloud", "desiredCapacity": { "cpu": "1000" } });
    let claim = json!({ "metadata": { "name": name }, "spec": spec });
    let path = collection(LOFT, step.tenant, "nodeclaims");
    step.customer().post(&path, &claim).await.ok().map(drop)
}
