//! Agent revocation. A connected cluster's agent is identified by the key that enrolled last, and revocation clears
//! that key.
//!
//! Each server closes the agent's sessions as soon as it applies the change. A new enrolment token admits an agent with
//! a new key.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::fleet::{AgentKey, Cluster, agent_key};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_state::objects::{Op, retry_on_conflict};
use serde_json::{Value, json};

/// Returns the operation that invalidates the current agent key of `cluster` and all enrolment tokens issued so far.
pub(crate) async fn revocation_op(backend: &Backend, cluster: &str) -> ApiResult<Op> {
    let keys = backend.objects.api::<AgentKey>();
    let (current, expected) = keys
        .get_opt(cluster)
        .await?
        .map(|key| (key.object, key.revision))
        .unzip();
    let revoked = agent_key(current, expected.unwrap_or(0), cluster, None, backend.clock.wall());
    Ok(Op::put(keys.key(cluster), &revoked, expected)?)
}

/// Revokes the agent of a connected cluster.
pub(crate) async fn revoke(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let backend = &context.backend;
    let cluster = &request.info.name;
    context.api::<Cluster>().get(cluster).await?;

    retry_on_conflict(|| async {
        let op = revocation_op(backend, cluster).await?;
        backend.objects.commit(vec![op]).await
    })
    .await?;

    tracing::info!(cluster, "revoked cluster agent");
    Ok(request.response("AgentRevocation", json!({ "status": { "revoked": true } })))
}
