//! What the operator creates before a history begins.

use super::client::{Client, HANSE, LOFT, text};
use super::convergence::eventually;
use super::enrolment::enrol;
use super::operations::{members, quotas};
use super::state::{ADOPTING_PROJECT, CLOUD_MACHINES, CLUSTERS, PROJECTS, REGIONAL_GROUPS, REGIONS, fleet};
use crate::world::HOSTS;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};

const OPERATOR: Client = Client::operator(0);
const STORAGE: &str = "/kubernetes/management/apis/storage.loft.sh/v1";

/// Creates an object, which may have to wait for the servers or for another object.
async fn create(path: String, object: Value) -> Result<Value> {
    eventually("setup", async || OPERATOR.post(&path, &object).await.ok()).await
}

fn named(name: &str, spec: &Value) -> Value {
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// Returns once the installation can run tenant clusters in every store group.
pub(super) async fn prepare() -> Result<()> {
    eventually("setup", async || {
        let servers = OPERATOR.list(&format!("{HANSE}/servers")).await?;
        ensure!(servers.len() == REGIONS, "{} servers have started", servers.len());
        Ok(())
    })
    .await?;
    tokio::try_join!(create_infrastructure(), create_customers())?;
    if fleet(|fleet| fleet.has_adoptions) {
        create_adopting_project().await?;
    }

    eventually("setup", async || {
        let groups = OPERATOR.list(&format!("{HANSE}/storegroups")).await?;
        let established = groups.iter().filter(|group| group["status"]["established"] == true);
        ensure!(established.count() == 1 + REGIONS + REGIONAL_GROUPS.len(), "{groups:?}");
        Ok(())
    })
    .await
}

async fn create_infrastructure() -> Result<()> {
    let mut objects = Vec::new();
    for cluster in CLUSTERS {
        let spec = json!({ "networkPeer": true, "region": HOSTS[cluster.region] });
        objects.push((format!("{LOFT}/clusters"), named(cluster.name, &spec)));
    }
    for group in REGIONAL_GROUPS {
        let spec = json!({ "class": "Regional", "region": HOSTS[group.voter], "learner": HOSTS[group.learner] });
        objects.push((format!("{HANSE}/storegroups"), named(group.name, &spec)));
    }

    let module = json!({ "inline": "# The fake cloud runs no module." });
    let node_type = json!({
        "name": "l4", "maxCapacity": CLOUD_MACHINES, "properties": { "hanse.dev/gpu-model": "l4" },
        "resources": { "cpu": "8", "memory": "32Gi", "nvidia.com/gpu": "1" },
    });
    let provider = json!({ "terraform": {
        "nodeTypes": [node_type], "nodeTemplate": module, "nodeEnvironmentTemplate": { "infrastructure": module },
    } });
    objects.push((format!("{LOFT}/nodeproviders"), named("cloud", &provider)));
    try_join_all(objects.into_iter().map(|(path, object)| create(path, object))).await?;

    let enrolments = (0..CLUSTERS.len()).map(|index| eventually("setup", async move || enrol(index).await));
    try_join_all(enrolments).await?;

    let autonomy = json!({ "spec": { "autonomySeconds": 3600 } });
    for group in REGIONAL_GROUPS {
        let path = format!("{HANSE}/regions/{}", HOSTS[group.voter]);
        eventually("setup", async || OPERATOR.patch(&path, &autonomy).await.ok()).await?;
    }
    Ok(())
}

async fn create_customers() -> Result<()> {
    let users = PROJECTS.iter().flat_map(|project| project.users);
    try_join_all(users.map(create_user)).await?;

    let projects = PROJECTS.map(|project| {
        let spec = json!({
            "members": members(project, 2), "quotas": quotas(0), "allowedNodeTypes": [{ "name": "cloud.*" }],
            "allowedClusters": [{ "name": "*" }], "requireTemplate": { "disabled": true },
        });
        create(format!("{LOFT}/projects"), named(project.name, &spec))
    });
    try_join_all(projects).await.map(drop)
}

async fn create_adopting_project() -> Result<()> {
    try_join_all(ADOPTING_PROJECT.users.map(create_user)).await?;

    // The retention of a tenant cluster and the grace period of a space can end within a run.
    let spec = json!({
        "members": members(ADOPTING_PROJECT, 2), "limits": { "undelete-seconds": "60" },
        "allowedClusters": [{ "name": "*" }], "requireTemplate": { "disabled": true },
    });
    let project = named(ADOPTING_PROJECT.name, &spec);
    create(format!("{LOFT}/projects"), project).await.map(drop)
}

async fn create_user(user: &'static str) -> Result<()> {
    create(format!("{LOFT}/users"), named(user, &json!({ "username": user }))).await?;
    let key = create(format!("{STORAGE}/accesskeys"), named(user, &json!({ "user": user }))).await?;
    fleet(|fleet| fleet.keys.insert(user, text(&key, "/spec/key").to_owned()));
    Ok(())
}
