//! The `move` subresource of a tenant cluster. It records the request in the status, and a controller makes the move.

use super::inventory::Inventory;
use super::{stores, survival};
use crate::admission::find;
use crate::context::Context;
use crate::kinds::confirmation;
use crate::request::SpecialRequest;
use hanse_api::access::{Principal, Project};
use hanse_api::fleet::placement::check_target;
use hanse_api::fleet::{HostChange, MigrationStatus, MoveRequest, StoreGroup, TenantStore};
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::{FIELD_CONFIRM, Operation};
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::virtual_cluster_instance::{definition, host, template_name};
use hanse_api::{Conditions as _, Timestamp};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors::invalid_field;
use hanse_apiserver::kind::Subresource;
use hanse_auth::authz::is_admin;
use hanse_state::objects::{ObjectError, Stored, retry_on_conflict};
use serde_json::Value;
use std::time::Duration;

const KIND: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Discovery information of the subresource.
pub(crate) const MOVE: Subresource = Subresource {
    name: "move",
    kind: "MoveRequest",
    verbs: &["create"],
    description: "Moves the control plane to the connected cluster in `cluster`, and returns the current host in \
         `from`. A request that sets `from` fails unless that is the current host. It requires `update` on this \
         tenant cluster. `status.placement` shows the progress. A request for the current host cancels a pending move \
         or failback. If the move loses volumes or running work, `confirmLoss` must have the code from the refusal. \
         For a tenant cluster that cannot be placed, it replaces the requested cluster and region, and `from` is \
         empty. With `storeGroup` or `abort` instead of `cluster`, it begins or aborts a move of the data, whose \
         progress is in `status.store`. One that lowers what the tenant cluster survives also needs `confirmLoss`.",
};
/// Number of moves within [`MOVE_WINDOW`] after which only administrators may ask for another. Each move starts a
/// control plane, which is expensive for the host.
const MAX_MOVES: usize = 3;
/// Period in which moves count towards [`MAX_MOVES`].
const MOVE_WINDOW: Duration = Duration::from_secs(600);

/// Handles an authorized request for the subresource.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let mut sent: MoveRequest = request.decode(request.flat_document::<MoveRequest>()?)?;
    sent.from = match (sent.cluster.is_empty(), sent.store_group.is_empty(), sent.abort) {
        (_, true, false) => retry_on_conflict(|| request_move(context, request, &sent)).await?,
        (true, false, false) | (true, true, true) => {
            retry_on_conflict(|| Box::pin(request_store_move(context, request, &sent))).await?
        }
        _ => {
            let problem = "set only one of cluster, storeGroup and abort";
            return Err(invalid_field(KIND, &request.info.name, "storeGroup", problem));
        }
    };
    sent.confirm_loss.clear();

    let target = find(context.api::<StoreGroup>().local(), &sent.store_group).await?;
    let regional = target.filter(|group| group.spec.is_regional());
    sent.region = regional.map(|group| group.object.spec.region).unwrap_or_default();
    Ok(request.flat_response(MOVE.kind, sent))
}

/// Checks and records a move. Returns the current host.
async fn request_move(
    context: &Context,
    request: &SpecialRequest<'_>,
    sent: &MoveRequest,
) -> Result<String, ObjectError> {
    let SpecialRequest { info, principal, .. } = *request;
    let backend = &context.backend;
    let cluster = &sent.cluster;
    let mut tenant = context.api().within(&info.namespace).get(&info.name).await?;
    let store: Option<Stored<TenantStore>> = context.api().within(&info.namespace).get_opt(&info.name).await?;
    let has_host = store.is_some_and(|store| !store.spec.cluster.is_empty());
    check_state(&tenant.object, has_host, sent)?;

    let placement = &tenant.status.placement;
    let is_about_to_leave = !placement.requested_cluster.is_empty() || !placement.displaced_from.is_empty();
    if has_host && cluster == host(&tenant) && is_about_to_leave {
        // This only cancels the move or the failback. The request makes the audit log show a move, and the controller
        // removes it.
        let request = TenantRequest::Move {
            cluster: cluster.clone(),
            confirmed_loss: String::new(),
        };
        home::submit(&mut tenant, None, request);
        backend.objects.commit(vec![tenant.update()?]).await?;
        return Ok(cluster.clone());
    }

    if !is_admin(principal) {
        check_rate(&tenant.status.placement.history, backend.clock.wall())?;
    }
    if let Some(reason) = target_problem(backend, principal, &tenant, has_host, cluster).await? {
        let cause = Cause::invalid("cluster", format!("Invalid value: {cluster:?}: {reason}"));
        return Err(Status::invalid(KIND.group, KIND.kind, &info.name, vec![cause]).into());
    }

    if !has_host {
        request_first_host(&mut tenant, cluster);
        backend.objects.commit(vec![tenant.update()?]).await?;
        return Ok(String::new());
    }

    let loss = confirmation::require(context, &tenant, Operation::Move, FIELD_CONFIRM, &sent.confirm_loss).await?;
    let request = TenantRequest::Move {
        cluster: cluster.clone(),
        confirmed_loss: loss.fingerprint(),
    };
    home::submit(&mut tenant, None, request);
    backend.objects.commit(vec![tenant.update()?]).await?;
    Ok(host(&tenant).to_owned())
}

/// Checks and records a move to another store group, or its abort. Returns the current group.
async fn request_store_move(
    context: &Context,
    request: &SpecialRequest<'_>,
    sent: &MoveRequest,
) -> Result<String, ObjectError> {
    let info = request.info;
    let target = &sent.store_group;
    let is_admin = is_admin(request.principal);
    let now = context.backend.clock.wall();
    let mut tenant: Stored<VirtualClusterInstance> = context.api().within(&info.namespace).get(&info.name).await?;
    let running = tenant.status.store.migration.as_ref();
    if running.is_some_and(|running| running.target == *target) {
        return Ok(tenant.status.store.group.clone());
    }

    let problem = if sent.abort {
        stores::abort(&mut tenant.status.store, is_admin, now)
    } else {
        stores::state_problem(&tenant, &sent.from, is_admin)
    };
    if let Some(problem) = problem {
        return Err(Status::new(Reason::Conflict, format!("tenant cluster {:?} {problem}", info.name)).into());
    }

    if !sent.abort {
        if !is_admin {
            check_times(tenant.status.store.requests.iter().copied(), now)?;
        }
        if let Some(problem) = stores::target_problem(context, &tenant, target).await? {
            return Err(invalid_field(KIND, &info.name, "storeGroup", &problem).into());
        }
        Box::pin(survival::admit_store_move(context, &tenant, target, &sent.confirm_loss)).await?;

        let status = &mut tenant.status.store;
        status.requests.push(now);
        status.requests = status.requests[status.requests.len().saturating_sub(MAX_MOVES)..].to_vec();
        status.error.clear();
        status.migration = Some(MigrationStatus {
            target: target.clone(),
            ..MigrationStatus::default()
        });
    }

    context.backend.objects.commit(vec![tenant.update()?]).await?;
    Ok(tenant.status.store.group.clone())
}

/// Returns the requested region, if it is the one that the template of `tenant` sets.
fn template_region(tenant: &VirtualClusterInstance) -> Option<&String> {
    let defined = definition(tenant).instance_template.spec.get("region")?;
    let requested = template_name(tenant).and(tenant.spec.settings.region.as_ref());
    requested.filter(|region| defined == *region)
}

/// Replaces the placement that an unschedulable tenant cluster asks for, and removes the outdated reason.
fn request_first_host(tenant: &mut VirtualClusterInstance, cluster: &str) {
    cluster.clone_into(&mut tenant.spec.cluster_ref.cluster);
    if template_region(tenant).is_none() {
        tenant.spec.settings.region = None;
    }
    tenant.metadata.generation += 1;
    tenant.status.conditions.unset("Scheduled");
    tenant.status.reason.clear();
    tenant.status.message.clear();
}

/// Fails with 409 unless `tenant` is in a state in which it can make the move that was `sent`.
fn check_state(tenant: &VirtualClusterInstance, has_host: bool, sent: &MoveRequest) -> ApiResult<()> {
    let requested = &tenant.status.placement.requested_cluster;
    let problem = if tenant.metadata.deletion_timestamp.is_some() {
        "is being deleted, so it cannot be moved".to_owned()
    } else if hanse_api::tenants::external::is_external(tenant) {
        "is external, so Hanse does not have its state and cannot move it".to_owned()
    } else if hanse_api::tenants::adoption::is_first_adoption(tenant) && !has_host {
        "adopts a vCluster, so it can start only on that vCluster's cluster".to_owned()
    } else if !has_host && !tenant.status.is_unschedulable() {
        "has no host yet; wait until it is placed".to_owned()
    } else if !has_host && (tenant.status.helm.is_some() || tenant.status.reason == "HasVolumes") {
        format!("may have volumes on its previous host: {}", tenant.status.message)
    } else if !sent.from.is_empty() && sent.from != host(tenant) {
        format!("is on cluster {:?}; correct or omit `from`", host(tenant))
    } else if !requested.is_empty() && *requested != sent.cluster && sent.cluster != host(tenant) {
        format!(
            "is about to move to cluster {requested:?}; wait until that move is made, or cancel it with a move to {:?}",
            host(tenant)
        )
    } else {
        return Ok(());
    };
    let message = format!("tenant cluster {:?} {problem}", tenant.metadata.name);
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

/// Fails with 429 if `history` has too many recent moves. With `Retry-After`, clients would wait silently.
fn check_rate(history: &[HostChange], now: Timestamp) -> ApiResult<()> {
    let moves = history.iter().filter(|change| change.is_requested());
    check_times(moves.filter_map(|change| change.moved_at), now)
}

fn check_times(mut moves: impl DoubleEndedIterator<Item = Timestamp>, now: Timestamp) -> ApiResult<()> {
    let oldest = moves.nth_back(MAX_MOVES - 1);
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
    has_host: bool,
    cluster: &str,
) -> ApiResult<Option<String>> {
    if has_host && cluster == host(tenant) {
        return Ok(Some(
            "it already hosts the tenant cluster; choose another cluster".to_owned(),
        ));
    }

    let name = project_of_namespace(tenant.namespace()).unwrap_or_default();
    let project = backend.objects.api::<Project>().get(name).await?;
    // Decided before any cluster is read, so that the response does not reveal whether this one exists.
    if !project.spec.allows_cluster(cluster) && !is_admin(principal) {
        return Ok(Some(format!(
            "project {name:?} does not allow this cluster; choose another, or ask an administrator to add it to the \
             project's spec.allowedClusters"
        )));
    }

    let inventory = Inventory::read_for_target(&backend.objects, cluster).await?;
    let candidates = inventory.candidates(&project, tenant);
    let checked = candidates.and_then(|all| check_target(cluster, &all).map(|target| target.region.clone()));
    let region = match checked {
        Ok(region) => region,
        Err(error) => return Ok(Some(error.0)),
    };
    if has_host {
        return Ok(None);
    }

    if let Some(required) = template_region(tenant)
        && region != *required
    {
        return Ok(Some(format!(
            "the template requests region {required:?}; choose a cluster there, or another template"
        )));
    }
    Ok(stores::first_host_problem(&backend.objects, &project, tenant, &region).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::HostChangeReason::{self, Drain, Failover, Move};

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
