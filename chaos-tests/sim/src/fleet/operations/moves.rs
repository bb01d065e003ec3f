//! Moves to another host or store group, and drains.

use super::{GROUPS, Step};
use crate::fleet::client::{HANSE, instance, text};
use crate::fleet::state::{CLUSTERS, REGIONAL_GROUPS, REGIONS};
use crate::world::HOSTS;
use anyhow::Result;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use serde_json::{Value, json};

/// Requests a move, and confirms that the tenant cluster then survives less.
pub(super) async fn request_move(step: Step, mut request: Value) -> Result<()> {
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

pub(super) async fn move_host(step: Step) -> Result<()> {
    request_move(step, json!({ "cluster": step.choose(&CLUSTERS).name })).await
}

pub(super) async fn migrate(step: Step) -> Result<()> {
    request_move(step, json!({ "storeGroup": step.choose(&GROUPS).0 })).await
}

/// Migrates to the regional store group of the server's region, if it has one.
pub(super) async fn make_regional(step: Step) -> Result<()> {
    let found = REGIONAL_GROUPS.iter().find(|group| group.voter == step.server);
    let group = found.unwrap_or(&REGIONAL_GROUPS[0]).name;
    request_move(step, json!({ "storeGroup": group })).await
}

pub(super) async fn abort_migration(step: Step) -> Result<()> {
    request_move(step, json!({ "abort": true })).await
}

/// Drains or undrains a region.
pub(super) async fn drain(step: Step) -> Result<()> {
    let path = format!("{HANSE}/regions/{}", step.choose(&HOSTS[..REGIONS]));
    let mut patch = json!({ "spec": { "drain": step.flag() } });
    let response = step.operator().patch(&path, &patch).await;
    let Some(code) = response.confirmation_code() else {
        return response.ok().map(drop);
    };

    patch["metadata"]["annotations"][ANNOTATION_CONFIRM] = json!(code);
    step.operator().patch(&path, &patch).await.ok().map(drop)
}
