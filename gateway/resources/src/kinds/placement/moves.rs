//! The `move` subresource of a tenant cluster. It records the request in the status, and a controller makes the move.

use super::inventory::Inventory;
use crate::admission::AuthzContext;
use crate::context::Context;
use crate::kinds::confirmation;
use crate::kinds::nodes::{find, invalid};
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::kinds::{KindName, PROJECTS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::loss::{FIELD_CONFIRM, Operation};
use hanse_api::name::project_of_namespace;
use hanse_api::placement::check_target;
use hanse_api::resources::virtual_cluster_instance::host;
use hanse_api::resources::{HostChange, HostChangeReason, MoveRequest, Project, TenantStore, VirtualClusterInstance};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{Backend, get_typed, stored_json};
use hanse_apiserver::body::{self, Response};
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::handlers::ApiRequest;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::negotiation::decode;
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::{object, response};
use hanse_auth::authz::is_admin;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

const KIND: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Discovery information of the subresource.
pub(crate) const MOVE: Subresource = Subresource {
    name: "move",
    kind: "MoveRequest",
    verbs: &["create"],
    description: "Moves the control plane to the connected cluster in `cluster`, and returns the current host in \
         `from`. It requires `update` on this tenant cluster. `status.placement` shows the progress. If the move \
         loses volumes or running work, `confirmLoss` must have the code from the refusal.",
};
/// Maximum number of attempts when the tenant cluster changes concurrently.
const MAX_ATTEMPTS: usize = 10;
/// Number of moves within [`MOVE_WINDOW`] after which only administrators may ask for another. Each move starts a
/// control plane, which is expensive for the host.
const MAX_MOVES: usize = 3;
/// Period in which moves count towards [`MAX_MOVES`].
const MOVE_WINDOW: Duration = Duration::from_secs(600);

/// Authorizes and handles a request for the subresource.
pub(crate) async fn serve(context: &Context, request: ApiRequest<'_>) -> ApiResult<Response> {
    let (info, principal) = (request.info, request.principal);
    AuthzContext::new(context, principal)
        .require("update", KIND, None, (&info.namespace, Some(&info.name)))
        .await?;
    if request.method != Method::POST {
        return Err(method_not_allowed());
    }
    let bytes = body::read(request.headers, request.body, request.body_limit).await?;
    let sent: Value = decode(request.headers, &bytes)?;
    crate::request_schemas::check(info, &sent)?;
    let cluster = sent["cluster"].as_str().unwrap_or_default();
    let code = sent[FIELD_CONFIRM].as_str().unwrap_or_default();
    for _ in 0..MAX_ATTEMPTS {
        let (from, op) = prepare(context, principal, info, (cluster, code)).await?;
        match context.backend.objects.commit(vec![op]).await {
            Ok(_) => {
                let cluster = cluster.to_owned();
                let mut accepted = json!(MoveRequest {
                    cluster,
                    from,
                    ..MoveRequest::default()
                });
                accepted["apiVersion"] = KIND.api_version().into();
                accepted["kind"] = MOVE.kind.into();
                return Ok(response::json(StatusCode::CREATED, &accepted));
            }
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Box::new(Status::conflict(KIND.group, KIND.plural, &info.name)))
}

/// Checks a move to `cluster`. Returns the current host, and the operation that requests the move.
async fn prepare(
    context: &Context,
    principal: &Principal,
    info: &RequestInfo,
    (cluster, code): (&str, &str),
) -> ApiResult<(String, Op)> {
    let backend = &context.backend;
    let key = ObjectKey::new(KIND, &info.namespace, &info.name);
    let stored = backend.objects.get(&key).await?;
    let stored = stored.ok_or_else(|| Box::new(Status::not_found(KIND.group, KIND.plural, &info.name)))?;
    let mut value = Backend::parse(&stored)?;
    let tenant: VirtualClusterInstance =
        hanse_api::json::decode(&value).map_err(|error| Backend::decode_error(&stored, &error))?;
    let store = find::<TenantStore>(backend, &TENANT_STORES, &info.namespace, &info.name).await?;
    check_state(
        &tenant,
        store.is_some_and(|(store, _)| !store.spec.cluster.is_empty()),
        cluster,
    )?;
    if !is_admin(principal) {
        check_rate(&tenant.status.placement.history, backend.clock.wall())?;
    }
    if let Some(reason) = target_problem(backend, principal, &tenant, cluster).await? {
        return Err(invalid(KIND, &value, "cluster", &format!("{cluster:?}: {reason}")));
    }
    let is_confirmed = confirmation::require(context, &tenant, Operation::Move, (FIELD_CONFIRM, code)).await?;
    object::meta_mut(&mut value).remove("resourceVersion");
    object::member_mut(&mut value, "status");
    let mut placement = tenant.status.placement.clone();
    (placement.requested_cluster, placement.loss_confirmed) = (cluster.to_owned(), is_confirmed);
    value["status"]["placement"] = json!(placement);
    let op = Op::Update {
        key,
        value: stored_json(&value)?,
        expected: stored.revision,
    };
    Ok((host(&tenant).to_owned(), op))
}

/// Fails with 409 unless `tenant` is in a state in which it can be asked to move to `cluster`.
fn check_state(tenant: &VirtualClusterInstance, has_host: bool, cluster: &str) -> ApiResult<()> {
    let requested = &tenant.status.placement.requested_cluster;
    let problem = if tenant.metadata.deletion_timestamp.is_some() {
        "is being deleted, so it cannot be moved".to_owned()
    } else if hanse_api::external::is_external(tenant) {
        "is external, so Hanse does not have its state and cannot move it".to_owned()
    } else if !has_host {
        "has no host yet; wait until it is placed".to_owned()
    } else if !requested.is_empty() && requested != cluster {
        format!("is about to move to cluster {requested:?}; wait until that move is made")
    } else {
        return Ok(());
    };
    let message = format!("tenant cluster {:?} {problem}", tenant.metadata.name);
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

/// Fails with 429 if `history` has too many recent moves. With `Retry-After`, clients would wait silently.
fn check_rate(history: &[HostChange], now: Timestamp) -> ApiResult<()> {
    let moves = history
        .iter()
        .rev()
        .filter(|change| change.reason == HostChangeReason::Move);
    let oldest = moves.filter_map(|change| change.moved_at).nth(MAX_MOVES - 1);
    let Some(until) = oldest.map(|time| time.plus(MOVE_WINDOW)).filter(|until| now < *until) else {
        return Ok(());
    };
    let message = format!(
        "the tenant cluster was moved {MAX_MOVES} times within {} minutes; try again at {until}, or ask an \
         administrator",
        MOVE_WINDOW.as_secs() / 60
    );
    Err(Box::new(Status::new(Reason::TooManyRequests, message)))
}

/// Returns the reason why `cluster` cannot take `tenant`, with the remedy.
async fn target_problem(
    backend: &Backend,
    principal: &Principal,
    tenant: &VirtualClusterInstance,
    cluster: &str,
) -> ApiResult<Option<String>> {
    if cluster == host(tenant) {
        return Ok(Some(
            "it already hosts the tenant cluster; choose another cluster".to_owned(),
        ));
    }
    let name = project_of_namespace(tenant.metadata.namespace.as_deref().unwrap_or_default()).unwrap_or_default();
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    // Decided before any cluster is read, so that the response does not reveal whether this one exists.
    if !project.spec.allows_cluster(cluster) && !is_admin(principal) {
        return Ok(Some(format!(
            "project {name:?} does not allow this cluster; choose another, or ask an administrator to add it to the \
             project's spec.allowedClusters"
        )));
    }
    let inventory = Inventory::read_for_target(backend, cluster).await?;
    let candidates = inventory.candidates(&project, tenant);
    Ok(candidates.and_then(|all| check_target(cluster, &all).map(drop)).err())
}

#[cfg(test)]
mod tests {
    use super::*;
    use HostChangeReason::{Drain, Failover, Move};

    #[test]
    fn only_recent_requested_moves_count_towards_the_limit() {
        let at = |seconds: i64| Timestamp::from_millis(seconds * 1000);
        let cases: [(&[(HostChangeReason, i64)], bool); 5] = [
            (&[], true),
            (&[(Move, 900), (Move, 950)], true),
            (&[(Move, 401), (Move, 900), (Move, 950)], false),
            (&[(Move, 400), (Move, 900), (Move, 950)], true),
            (&[(Failover, 800), (Drain, 850), (Move, 900), (Move, 950)], true),
        ];
        for (changes, is_allowed) in cases {
            let change = |(reason, seconds): &(HostChangeReason, i64)| HostChange {
                reason: *reason,
                moved_at: Some(at(*seconds)),
                ..HostChange::default()
            };
            let history: Vec<HostChange> = changes.iter().map(change).collect();
            assert_eq!(check_rate(&history, at(1000)).is_ok(), is_allowed, "{changes:?}");
        }
    }
}
