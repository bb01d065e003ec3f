//! Rejects requests that would lose machines, running work, volumes or APIs until the caller confirms that, and serves
//! the `deletionplan` subresource. [`hanse_api::tenants::loss`] has the rules.

use super::tenants::deletion::undelete_notice;
use crate::admission::is_stand_in;
use crate::context::Context;
use crate::kinds::deletion_protection::check_tenant_protection;
use crate::request::SpecialRequest;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::{ANNOTATION_CONFIRM, Loss, Operation, change_digest, changes_pools, keeps_held_pools};
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::sleep::{self, Client};
use hanse_api::tenants::virtual_cluster_instance::{definition, host, template_name};
use hanse_apiserver::kind::Subresource;
use hanse_state::objects::Stored;
use serde_json::{Value, json};

/// Discovery information of the subresource.
pub(crate) const DELETION_PLAN: Subresource = Subresource {
    name: "deletionplan",
    kind: "DeletionPlan",
    verbs: &["get"],
    description: "What a deletion would remove, in `losses`, and whether it can be undone, in `notice`. It requires \
         `delete` on this tenant cluster.",
};

/// Fails unless `operation` loses nothing, or the `code` from `place` accepts the loss. Returns the loss.
pub(super) async fn require(
    context: &Context,
    instance: &VirtualClusterInstance,
    operation: Operation<'_>,
    place: &str,
    code: &str,
) -> ApiResult<Loss> {
    let loss = Box::pin(context.inspector.loss(instance, operation)).await?;
    loss.require_confirmation(instance, operation, place, code)?;
    Ok(loss)
}

/// Admits an update that may be a sleep or a change of host, pools, version or placement policy. `future` is `new` with
/// its template applied. `lowered_survival` says how the update lowers what the tenant cluster survives.
pub(super) async fn admit_update(
    context: &Context,
    before: &VirtualClusterInstance,
    new: &mut VirtualClusterInstance,
    future: Option<Box<VirtualClusterInstance>>,
    lowered_survival: Option<String>,
    code: &str,
) -> ApiResult<()> {
    if is_stand_in(&before.metadata) {
        // An undecodable stored object must remain repairable.
        return Ok(());
    }

    let after = &mut *future.unwrap_or_else(|| Box::new(new.clone()));
    let command = sleep::command(
        &before.metadata.annotations,
        after,
        Client::default(),
        context.backend.clock.wall(),
    );
    if let Some(command) = &command {
        home::carry_out(after, command);
    }
    // A renewed sleep is not inspected here, but the region may have woken the tenant cluster since the earlier one.
    if matches!(command, Some(TenantRequest::Sleep { .. })) {
        new.status.confirmed_loss.clear();
    }

    let is_redefined = definition(before) != definition(after);
    // A restored tenant cluster waits for the host that has its volumes, unless it is given another one.
    let previous = before.status.deletion.previous_cluster.as_str();
    let next = host(after);
    let leaves_host = host(before).is_empty() && !previous.is_empty() && !next.is_empty() && next != previous;

    let ends_hold = keeps_held_pools(before, after) && asks_for_held_pools(before, new, code);
    if ends_hold {
        after.status.release_pools();
    }

    let removed_apis = Box::pin(context.inspector.removed_apis(before, after)).await;
    let operation = if leaves_host {
        Operation::Move
    } else if after.status.is_asleep() && !before.status.is_asleep() {
        // A sleep releases the machines of all pools.
        Operation::Sleep
    } else if is_redefined || ends_hold || removed_apis.is_some() || lowered_survival.is_some() {
        Operation::Update(after)
    } else {
        return Ok(());
    };

    let place = format!("the annotation {ANNOTATION_CONFIRM}");
    let loss = Loss {
        removed_apis,
        lowered_survival,
        ..Box::pin(context.inspector.loss(before, operation)).await?
    };
    loss.require_confirmation(before, operation, &place, code)?;

    let confirmed_loss = loss.fingerprint();
    let is_update = matches!(operation, Operation::Update(_));
    if is_update && (ends_hold || definition(new) == definition(after)) {
        if changes_pools(before, after) {
            home::submit(new, None, TenantRequest::ApplyPools { confirmed_loss });
        }
    } else if !before.status.store.region.is_empty() {
        // The request follows: a sleep later in this write, and new pools once the template is rendered.
        new.status.confirmed_loss = confirmed_loss;
    }

    if !loss.is_empty()
        && is_redefined
        && template_name(after).is_some()
        && after.kind == VIRTUAL_CLUSTER_INSTANCES.kind
    {
        new.status.confirmed_change = change_digest(after.metadata.generation, after);
    }
    Ok(())
}

/// Returns true for an update that asks again for the pools that a region has rejected: it syncs the template, or it
/// sends a confirmation `code` with the stored spec.
fn asks_for_held_pools(before: &VirtualClusterInstance, new: &VirtualClusterInstance, code: &str) -> bool {
    let syncs = |tenant: &VirtualClusterInstance| {
        let reference = tenant.spec.template_ref.as_ref();
        reference.is_some_and(|reference| reference.sync_once)
    };
    (syncs(new) && !syncs(before)) || (!code.is_empty() && before.spec == new.spec)
}

/// Handles an authorized request for the subresource.
pub(crate) async fn deletion_plan(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let tenant: Stored<VirtualClusterInstance> = context.api().within(&info.namespace).get(&info.name).await?;
    check_tenant_protection(&tenant)?;
    let losses = context.inspector.loss(&tenant, Operation::Delete).await?.lines();
    let notice = undelete_notice(&context.backend, &tenant).await?;
    let notice = notice.as_deref().unwrap_or("it cannot be restored");
    Ok(request.flat_response(DELETION_PLAN.kind, json!({ "losses": losses, "notice": notice })))
}
