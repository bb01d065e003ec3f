//! The pods inside a tenant cluster.

use super::Step;
use crate::fleet::client::pods;
use crate::fleet::state::{PROJECT_PODS, unique_name};
use crate::world::step_start;
use anyhow::Result;
use http::Method;
use serde_json::{Value, json};
use std::time::Duration;

/// Creates a pod, which wakes the tenant cluster and asks for a GPU.
pub(super) async fn start_pod(step: Step) -> Result<()> {
    let pod = json!({ "metadata": { "name": unique_name("pod") } });
    let path = pods(step.tenant.project.name, step.tenant.name);
    step.customer().post(&path, &pod).await.ok().map(drop)
}

/// Keeps creating pods, as a ReplicaSet beyond its quota does. This uses any quota as soon as it is free.
pub(super) async fn flood_pods(step: Step) -> Result<()> {
    flood_for(step, Duration::from_secs(12)).await
}

pub(super) async fn flood_for(step: Step, time: Duration) -> Result<()> {
    let end = step_start() + time;
    while step_start() < end {
        start_pod(step).await.ok();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

pub(super) async fn stop_pod(step: Step) -> Result<()> {
    let path = format!("{}/oldest", pods(step.tenant.project.name, step.tenant.name));
    let response = step.customer().send(Method::DELETE, &path, &Value::Null).await;
    response.ok().map(drop)
}

pub(super) async fn stop_all_pods(step: Step) -> Result<()> {
    for _ in 0..PROJECT_PODS {
        stop_pod(step).await?;
    }
    Ok(())
}
