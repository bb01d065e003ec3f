//! Agent revocation. A connected cluster's agent is identified by the key that enrolled last, and revocation clears
//! that key.
//!
//! Each server closes the agent's sessions as soon as it applies the change. A new enrolment token admits an agent with
//! a new key. The `key_rotation` controller replaces the keys of the tenant clusters that the revoked one had.

use crate::context::Context;
use crate::kinds::fleet::placement::survival::{Proposal, removal_warnings};
use crate::request::SpecialRequest;
use hanse_api::fleet::{AgentKey, Cluster, TenantStore, agent_key};
use hanse_api::kinds::{DELETED_VIRTUAL_CLUSTERS, RETAINED_STORES};
use hanse_api::name::project_of_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::{DeletedVirtualCluster, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_auth::authz::is_admin;
use hanse_state::objects::{Op, retry_on_conflict};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// The reason for a revocation, which decides how the keys of tenant clusters are replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The cluster is deleted, or its host is destroyed. The keys that its agent had stay valid for a grace period.
    Deletion,
    /// The host may be in the wrong hands. The gateway rejects those keys at once.
    Compromise,
}

/// The `spec` of an AgentRevocation.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RevocationSpec {
    /// True if the keys on the host are not compromised.
    destroyed: bool,
}

/// Returns the operation that invalidates the current agent key of `cluster` and all enrolment tokens issued so far.
pub(crate) async fn revocation_op(backend: &Backend, cluster: &str, cause: Cause) -> ApiResult<Op> {
    let keys = backend.objects.api::<AgentKey>();
    let (current, expected) = keys
        .get_opt(cluster)
        .await?
        .map(|key| (key.object, key.revision))
        .unzip();

    let mut revoked = agent_key(current, expected.unwrap_or(0), cluster, None, backend.clock.wall());
    if cause == Cause::Compromise {
        revoked.spec.report_compromise();
    }
    Ok(Op::put(keys.key(cluster), &revoked, expected)?)
}

/// Revokes the agent of a connected cluster.
pub(crate) async fn revoke(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let backend = &context.backend;
    let cluster = &request.info.name;
    context.api::<Cluster>().get(cluster).await?;
    let cause = if request.spec::<RevocationSpec>()?.destroyed {
        Cause::Deletion
    } else {
        Cause::Compromise
    };

    let tenants = tenants_with_keys_on(backend, cluster).await?;
    retry_on_conflict(|| async {
        let op = revocation_op(backend, cluster, cause).await?;
        backend.objects.commit(vec![op]).await
    })
    .await?;

    let mut status = json!({ "revoked": true, "tenants": tenants });
    if !backend.objects.is_dry_run() {
        tracing::info!(cluster, tenants = tenants.len(), "revoked cluster agent");
    } else if is_admin(request.principal) {
        status["lowers"] = json!(removal_warnings(context, Proposal::RemoveHost(cluster)).await);
    }
    Ok(request.response("AgentRevocation", json!({ "status": status })))
}

/// Returns the tenant clusters, as `project/name`, that trust keys which an agent of `cluster` has received.
/// They include the deleted ones that can be restored.
async fn tenants_with_keys_on(backend: &Backend, cluster: &str) -> ApiResult<Vec<String>> {
    let objects = &backend.objects;
    let had_keys = |store: &TenantStore| store.spec.key_holders().any(|holder| holder.cluster == cluster);

    let mut names = Vec::new();
    for store in objects.api::<TenantStore>().select(had_keys).await? {
        let key = &store.key;
        let tenants = objects.api::<VirtualClusterInstance>().local().within(&key.namespace);
        let tenant = tenants.get_readable(&key.name).await?;
        if !tenant.is_some_and(|tenant| has_own_keys(&tenant.object)) {
            let project = project_of_namespace(&key.namespace).unwrap_or_default();
            names.push(format!("{project}/{}", key.name));
        }
    }

    for store in objects.api_of::<TenantStore>(&RETAINED_STORES).select(had_keys).await? {
        let key = &store.key;
        let records = objects.api_of::<DeletedVirtualCluster>(&DELETED_VIRTUAL_CLUSTERS);
        let records = records.local().within(&key.namespace);
        let Some(record) = records.get_readable(&key.name).await? else {
            continue;
        };
        if !record.spec.instance().is_ok_and(|tenant| has_own_keys(&tenant)) {
            let project = project_of_namespace(&key.namespace).unwrap_or_default();
            names.push(format!("{project}/{} (deleted)", record.spec.name));
        }
    }
    Ok(names)
}
