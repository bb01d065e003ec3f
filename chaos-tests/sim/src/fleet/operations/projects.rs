//! Owners, members, quotas and reservations.

use super::Step;
use super::pods::start_pod;
use super::tenants::create;
use crate::fleet::checks;
use crate::fleet::client::{HANSE, LOFT, Response, instance, text};
use crate::fleet::network::latency;
use crate::fleet::state::{OWNER_PODS, Owner, PROJECT_MACHINES, PROJECT_PODS, Project, fleet, unique_name, wall};
use anyhow::Result;
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the quotas of a project, which are `less` below the highest ones.
pub(in crate::fleet) fn quotas(less: usize) -> Value {
    let limit = |highest: usize| (highest - less).to_string();
    json!({
        "project": { "pods": limit(PROJECT_PODS), "gpu.hanse.dev/l4": limit(PROJECT_MACHINES) },
        "user": { "pods": limit(OWNER_PODS) },
    })
}

/// Returns the first `count` members of a project.
pub(in crate::fleet) fn members(project: Project, count: usize) -> Value {
    let roles = ["loft-management-project-admin", "loft-management-project-user"];
    let members = project.users.into_iter().zip(roles).take(count);
    members
        .map(|(name, role)| json!({ "kind": "User", "name": name, "clusterRole": role }))
        .collect()
}

pub(super) async fn change_owner(step: Step) -> Result<()> {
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
pub(super) async fn change_busy_owner(step: Step) -> Result<()> {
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

pub(super) async fn patch_project(step: Step, spec: Value) -> Result<()> {
    let path = format!("{LOFT}/projects/{}", step.tenant.project.name);
    step.operator()
        .patch(&path, &json!({ "spec": spec }))
        .await
        .ok()
        .map(drop)
}

pub(super) async fn change_quota(step: Step) -> Result<()> {
    patch_project(step, json!({ "quotas": quotas(step.choose(&[0, 0, 1, 2])) })).await
}

pub(super) async fn change_members(step: Step) -> Result<()> {
    patch_project(
        step,
        json!({ "members": members(step.tenant.project, step.choose(&[1, 2, 2])) }),
    )
    .await
}

pub(super) async fn reserve(step: Step) -> Result<()> {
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
