//! Agent revocation. A connected cluster's agent is identified by the key that enrolled last, and revocation clears
//! that key.
//!
//! Each server closes the agent's sessions as soon as it applies the change. A new enrolment token admits an agent with
//! a new key.

use hanse_api::kinds::{AGENT_KEYS, CLUSTERS};
use hanse_api::resources::{AgentKey, Cluster, agent_key};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::{Value, json};

/// Maximum number of attempts when an enrolment or revocation conflicts.
const MAX_ATTEMPTS: usize = 5;

/// Returns the operation that invalidates the current agent key of `cluster` and all enrolment tokens issued so far.
pub(crate) async fn revocation_op(backend: &Backend, cluster: &str) -> ApiResult<Op> {
    let key = ObjectKey::new(&AGENT_KEYS, "", cluster);
    let stored = backend.objects.get(&key).await?;
    let current = match &stored {
        Some(stored) => {
            let current: AgentKey = hanse_api::json::from_slice(&stored.value).map_err(|error| {
                let message = format!("the stored key of the agent of cluster {cluster:?} cannot be read: {error}");
                Box::new(Status::new(Reason::InternalError, message))
            })?;
            Some((current, stored.revision))
        }
        None => None,
    };
    let value = hanse_apiserver::backend::stored_json(&agent_key(current, cluster, None, backend.clock.wall()))?;
    Ok(match stored {
        Some(stored) => Op::Update {
            key,
            value,
            expected: stored.revision,
        },
        None => Op::Create { key, value },
    })
}

/// Revokes the agent of `cluster`.
pub(crate) async fn revoke(backend: &Backend, cluster: &str) -> ApiResult<Value> {
    get_typed::<Cluster>(backend, &CLUSTERS, cluster).await?;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let op = revocation_op(backend, cluster).await?;
        match backend.objects.commit(vec![op]).await {
            Ok(_) => break,
            Err(ObjectError::PreconditionFailed { .. }) if attempts < MAX_ATTEMPTS => {}
            Err(error) => return Err(error.into()),
        }
    }
    tracing::info!(cluster, "revoked cluster agent");
    Ok(json!({
        "kind": "AgentRevocation",
        "apiVersion": CLUSTERS.api_version(),
        "metadata": { "name": cluster },
        "status": { "revoked": true },
    }))
}
