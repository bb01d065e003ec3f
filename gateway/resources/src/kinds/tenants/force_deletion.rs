//! Forced deletion of a tenant cluster, which does not wait for its host to stop it.
//!
//! The decision is recorded in the tenant's `TenantStore`. The API does not serve that kind, so a caller who may only
//! edit the tenant cluster cannot forge it.

use super::virtual_cluster_instance::VirtualClusterInstances;
use crate::adapter::served;
use crate::context::Context;
use crate::kinds::dispatch::api_server;
use crate::request::SpecialRequest;
use hanse_api::fleet::TenantStore;
use hanse_api::status::ApiResult;
use hanse_apiserver::handlers::delete::{self, DeleteOptions, ObjectRef};
use hanse_state::objects::{Op, retry_on_conflict};
use serde_json::{Value, json};

/// Name of the subresource.
pub(crate) const SUBRESOURCE: &str = "forcedeletion";

/// Deletes a tenant cluster by force. It may already be terminating.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let namespace = &request.info.namespace;
    let name = &request.info.name;
    let object_ref = ObjectRef {
        kind: served::<VirtualClusterInstances>(),
        namespace,
        name,
    };
    let server = api_server(context);
    let options = DeleteOptions::default();
    let stores = context.api::<TenantStore>().within(namespace);

    retry_on_conflict(|| async {
        let (_, mut ops) = delete::prepare(&server, object_ref, &options, Some(request.principal)).await?;
        if let Some(mut store) = stores.get_opt(name).await? {
            store.spec.force_deletion = true;
            ops.push(store.update()?);
        } else {
            // A tenant cluster that was never placed has no host to wait for.
            let key = stores.key(name);
            ops.push(Op::Require { key, revision: 0 });
        }
        context.backend.objects.commit(ops).await
    })
    .await?;

    Ok(request.response("ForceDeletion", json!({})))
}
