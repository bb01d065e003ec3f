//! Forced deletion of a tenant cluster, which does not wait for its host to stop it.
//!
//! The decision is recorded in the tenant's `TenantStore`. The API does not serve that kind, so a caller who may only
//! edit the tenant cluster cannot forge it.

use super::dispatch::api_server;
use super::virtual_cluster_instance::VirtualClusterInstances;
use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::access::Principal;
use hanse_api::kinds::{TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::TenantStore;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::stored_json;
use hanse_apiserver::handlers::delete::{self, DeleteOptions, ObjectRef};
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::{Value, json};

/// Name of the subresource.
pub(crate) const SUBRESOURCE: &str = "forcedeletion";
/// Maximum number of attempts when the tenant cluster changes concurrently.
const MAX_ATTEMPTS: usize = 10;

/// Deletes the tenant cluster `name` by force. It may already be terminating.
pub(crate) async fn create(context: &Context, principal: &Principal, namespace: &str, name: &str) -> ApiResult<Value> {
    let (kind, authz) = (&VIRTUAL_CLUSTER_INSTANCES, AuthzContext::new(context, principal));
    // Without a name, neither ownership nor the object's access list grants the permission. The owner controls both.
    authz
        .require("create", kind, Some(SUBRESOURCE), (namespace, None))
        .await?;
    authz.require("delete", kind, None, (namespace, Some(name))).await?;
    let object_ref = ObjectRef {
        kind: &VirtualClusterInstances,
        namespace,
        name,
    };
    let (server, options) = (api_server(context), DeleteOptions::default());
    let mut attempts = 0;
    loop {
        attempts += 1;
        let (_, mut ops) = delete::prepare(&server, object_ref, &options, Some(principal)).await?;
        ops.push(mark_store(context, ObjectKey::new(&TENANT_STORES, namespace, name)).await?);
        match context.backend.objects.commit(ops).await {
            Ok(_) => break,
            Err(ObjectError::PreconditionFailed { .. }) if attempts < MAX_ATTEMPTS => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(json!({
        "kind": "ForceDeletion",
        "apiVersion": kind.api_version(),
        "metadata": { "name": name, "namespace": namespace },
    }))
}

/// Returns the operation that records the decision. A tenant cluster that was never placed has no host to wait for.
async fn mark_store(context: &Context, key: ObjectKey) -> ApiResult<Op> {
    let stored = context.backend.objects.get(&key).await;
    let Some(stored) = stored? else {
        return Ok(Op::Require { key, revision: 0 });
    };
    let mut store: TenantStore = serde_json::from_slice(&stored.value).map_err(|_| {
        let message = format!("the stored host of tenant cluster {:?} cannot be read", key.name);
        Box::new(Status::new(Reason::InternalError, message))
    })?;
    store.spec.force_deletion = true;
    Ok(Op::Update {
        key,
        value: stored_json(&store)?,
        expected: stored.revision,
    })
}
