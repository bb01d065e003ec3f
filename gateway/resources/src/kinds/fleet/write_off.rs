//! The `writeoff` subresource of a region, which voids the registries of its regional store groups, and gives up the
//! moves to them.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::Timestamp;
use hanse_api::fleet::{Region, RegionalRegistry, RegistryHeartbeat, StoreGroup, TenantStore};
use hanse_api::kinds::REGIONS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// Discovery information of the subresource.
pub(crate) const WRITE_OFF: Subresource = Subresource {
    name: "writeoff",
    kind: "Region",
    verbs: &["create"],
    description: "Takes the quota allowances and the tenant clusters back from a region that is cut off. Changes of \
        their status and nodes since the last contact are lost. Moves to its store groups are undone, \
        with any writes that those have accepted. `spec.storeGroup` limits it to one group. For administrators.",
};

/// The `spec` of a request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct WriteOffSpec {
    /// The only store group to write off. By default, it is all that are cut off.
    store_group: String,
}

/// Returns true if the request is for the subresource.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    path == [REGIONS.group, REGIONS.version, REGIONS.plural, WRITE_OFF.name] && !info.name.is_empty()
}

/// Handles an authorized request for the subresource.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    if !is_admin(request.principal) {
        return Err(Status::new(Reason::Forbidden, "only administrators can write off a region").into());
    }
    let spec = request.spec::<WriteOffSpec>()?;
    let region = context.api::<Region>().get(&request.info.name).await?;
    let only = if spec.store_group.is_empty() {
        None
    } else {
        Some(context.api::<StoreGroup>().get(&spec.store_group).await?.status.id)
    };

    retry_on_conflict(|| write_off(&context.backend, region.name(), only)).await?;
    Ok(json!(region.object))
}

async fn write_off(backend: &Backend, region: &str, only: Option<u32>) -> Result<i64, ObjectError> {
    let objects = &backend.objects;
    let now = backend.clock.wall();
    let records = objects
        .api::<RegionalRegistry>()
        .select(|record| record.spec.region == region && only.is_none_or(|id| id == record.spec.group))
        .await?;
    let problem = if records.is_empty() {
        "has no regional store group, so there is nothing to write off"
    } else {
        "is in contact with the management group; only a region that is cut off can be written off"
    };

    let mut ops = Vec::new();
    for mut record in records {
        let heartbeat = objects.api::<RegistryHeartbeat>().get_opt(record.name()).await?;
        let is_cut_off = heartbeat
            .as_ref()
            .is_none_or(|last| last.spec.cut_off_since(now).is_some());
        if is_cut_off {
            record.spec.raise(now);
            ops.push(record.update()?);
            if let Some(last) = heartbeat {
                ops.push(last.delete());
            }
            ops.extend(abandon_moves(objects, record.spec.group, now).await?);
        }
    }
    if ops.is_empty() {
        return Err(Status::new(Reason::Conflict, format!("region {region:?} {problem}")).into());
    }

    hanse_nodes::keep_unclaimed_machines(objects).await?;
    objects.commit(ops).await
}

/// Returns the operations that give up the moves to the store group with the ID `group`.
async fn abandon_moves(objects: &Objects, group: u32, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
    let is_arriving = |store: &TenantStore| store.spec.migration.is_some_and(|migration| migration.target == group);
    let mut ops = Vec::new();
    for mut store in objects.api::<TenantStore>().select(is_arriving).await? {
        store.spec.abandon_migration(now);
        ops.push(store.update()?);
    }
    Ok(ops)
}
