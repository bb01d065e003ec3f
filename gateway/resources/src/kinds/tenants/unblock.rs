//! The `unblock` subresource of a tenant cluster, which deletes an admission object directly from its store
//! (docs/design/isolation.md#repair). It is the way out if that object keeps the API server from starting.

use crate::admission::AuthzContext;
use crate::context::Context;
use crate::kinds::services::snapshot::require_tenant_control;
use crate::request::SpecialRequest;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::external::is_external;
use hanse_apiserver::errors::invalid_field;
use hanse_apiserver::kind::Subresource;
use hanse_state::Access;
use hanse_state::objects::ObjectError;
use hanse_state::pb::{self, request_op::Request};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// Discovery information of the subresource.
pub(crate) const UNBLOCK: Subresource = Subresource {
    name: "unblock",
    kind: "UnblockRequest",
    verbs: &["create"],
    description: "Deletes the admission policy or webhook configuration with `spec.kind` and `spec.name` from the \
        store of this tenant cluster, without its API server and despite finalizers. It requires `update` on this \
        tenant cluster, and the role cluster-admin inside it.",
};

/// The kinds that can be deleted, with the directories in which kube-apiserver stores them.
const KINDS: [(&str, &str); 4] = [
    ("MutatingAdmissionPolicy", "mutatingadmissionpolicies"),
    ("MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
    ("ValidatingAdmissionPolicy", "validatingadmissionpolicies"),
    ("ValidatingWebhookConfiguration", "validatingwebhookconfigurations"),
];

/// The object to delete.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UnblockSpec {
    /// Its kind, in any case.
    kind: String,
    /// Its name.
    name: String,
}

/// Handles a request for the subresource from a caller who may update the tenant cluster.
pub(crate) async fn create(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let namespace = &request.info.namespace;
    let name = &request.info.name;
    let tenant = context
        .api::<VirtualClusterInstance>()
        .within(namespace)
        .get(name)
        .await?;
    require_tenant_control(AuthzContext::new(context, request.principal), &tenant).await?;

    let spec: UnblockSpec = request.spec()?;
    let Some((kind, directory)) = KINDS.iter().find(|(kind, _)| kind.eq_ignore_ascii_case(&spec.kind)) else {
        let problem = format!("must be one of {}", KINDS.map(|(kind, _)| kind).join(", "));
        return Err(invalid_field(&VIRTUAL_CLUSTER_INSTANCES, name, "spec.kind", &problem));
    };

    // The tenant cluster may have been replaced since it was authorized.
    let store = context.api::<TenantStore>().within(namespace).get_opt(name).await?;
    let has_store = store.is_some_and(|store| store.spec.tenant == tenant.metadata.uid);
    if !has_store || is_external(&tenant) || tenant.status.has_state_in_cluster() {
        let message = format!(
            "Hanse does not store the objects of tenant cluster {name:?}; use kubectl to delete this; \
             docs/guides/repair.md shows how to start a vCluster without its policies"
        );
        return Err(Status::new(Reason::Conflict, message).into());
    }

    let access = Access::tenant(&tenant.metadata.uid);
    let key = format!("/registry/{directory}/{}", spec.name);
    if !delete(context, &access, key.into_bytes()).await? {
        let message = format!("tenant cluster {name:?} has no such {kind}; `hanse get {name}` names the object");
        return Err(Status::new(Reason::NotFound, message).into());
    }
    Ok(request.response(UNBLOCK.kind, json!({ "spec": { "kind": kind, "name": spec.name } })))
}

/// Deletes `key`, except in a dry run. Returns false if it does not exist.
async fn delete(context: &Context, access: &Access, key: Vec<u8>) -> Result<bool, ObjectError> {
    let tenants = &context.inspector.tenants;
    let lookup = pb::RangeRequest {
        key: key.clone().into(),
        keys_only: true,
        ..Default::default()
    };
    let exists = !tenants.range(access, lookup).await?.kvs.is_empty();

    if exists && !context.backend.objects.is_dry_run() {
        let deletion = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        });
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp {
                request: Some(deletion),
            }],
            ..Default::default()
        };
        tenants.txn(access, txn).await?;
    }
    Ok(exists)
}
