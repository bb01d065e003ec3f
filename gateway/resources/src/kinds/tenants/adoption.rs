//! Admission of tenant clusters and spaces that adopt a namespace, and the plan for that (docs/design/adoption.md).

use crate::admission::{AuthzContext, Change};
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::fleet::Cluster;
use hanse_api::kinds::CLUSTERS;
use hanse_api::name::{check_label, project_of_namespace};
use hanse_api::status::{ApiResult, Reason, Status, bad_request};
use hanse_api::tenants::adoption::{ALLOW_DELETION, AdoptionPlan, is_first_adoption, is_released_by_deletion};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance, external};
use hanse_apiserver::errors;
use hanse_apiserver::kind::Subresource;
use hanse_apiserver::query::Query;
use serde_json::Value;

/// Discovery information of the subresource of connected clusters.
pub(crate) const ADOPTION_PLAN: Subresource = Subresource {
    name: "adoptionplan",
    kind: "AdoptionPlan",
    verbs: &["get"],
    description: "What the adoption of the namespace `?namespace=NAME` would do: its `blockers`, `rejectedPods`, \
        `warnings` and `changes`, the `release` of its vCluster, and `adoption` for the `spec` of the new tenant \
        cluster or space. It requires `update` on the cluster.",
};

/// Handles an authorized request for the subresource.
pub(crate) async fn get_plan(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let query = Query::parse(request.uri.query().unwrap_or_default())?;
    let namespace = query.first("namespace").unwrap_or_default();
    let plan = plan(context, &request.info.name, namespace).await?;
    Ok(request.flat_response(ADOPTION_PLAN.kind, plan))
}

/// Returns the plan for `namespace`. The caller must be allowed to update `cluster`.
pub(super) async fn plan(context: &Context, cluster: &str, namespace: &str) -> ApiResult<AdoptionPlan> {
    if let Err(reason) = check_label(namespace) {
        return Err(bad_request(format!(
            "{namespace:?} is not the name of a namespace: {reason}"
        )));
    }
    context.api::<Cluster>().get(cluster).await?;

    let planned = context.inspector.adoption_plan(cluster, namespace).await;
    let mut plan = planned.map_err(|error| {
        let message = format!("cannot examine namespace {namespace}: {error}");
        Box::new(Status::new(Reason::ServiceUnavailable, message))
    })?;

    let is_there = |tenant: &VirtualClusterInstance| {
        host(tenant) == cluster && external::release(tenant).is_some_and(|release| release.namespace == namespace)
    };
    let tenants = context.api::<VirtualClusterInstance>().select(is_there).await?;
    for tenant in tenants {
        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        plan.blockers.push(format!(
            "its vCluster is an external tenant cluster; run `hanse delete {project}/{}`, which leaves it running",
            tenant.name()
        ));
    }
    Ok(plan)
}

/// Fails with 403 unless the caller may update the connected cluster of `instance`.
async fn require_cluster(authz: AuthzContext<'_>, instance: &VirtualClusterInstance, reason: &str) -> ApiResult<()> {
    let cluster = Some(host(instance)).filter(|name| !name.is_empty());
    match authz.require("update", &CLUSTERS, None, "", cluster).await {
        Err(status) if status.reason == Reason::Forbidden => Err(forbidden(instance, reason)),
        result => result,
    }
}

fn forbidden(instance: &VirtualClusterInstance, reason: &str) -> Box<Status> {
    errors::forbidden(InstanceKind::of(instance).instances(), instance.name(), reason)
}

/// Reserves an adoption, and the change of its policy, for those who may update the connected cluster.
pub(crate) async fn admit(authz: AuthzContext<'_>, change: &Change<'_, VirtualClusterInstance>) -> ApiResult<()> {
    let new = change.new;
    let is_create = !change.written.is_update();
    if change.old.spec.adoption == new.spec.adoption || (is_create && !is_first_adoption(new)) {
        return Ok(());
    }
    require_cluster(
        authz,
        new,
        "spec.adoption: only an administrator of the connected cluster may set it",
    )
    .await?;

    if is_create && InstanceKind::of(new) == InstanceKind::Tenant {
        let quotas = hanse_quota::project_quotas(&authz.backend.objects, new.namespace()).await?;
        if !quotas.compute_limits().names().is_empty() {
            let reason = "the project has compute quotas, which cannot be enforced in a vCluster that keeps its own \
                          store; adopt it into a project without them";
            return Err(forbidden(new, reason));
        }
    }
    Ok(())
}

/// Reserves a release for those who may update the connected cluster, because the workloads of the project's members
/// keep running without its limits. Members can cause a deletion by the system, so that never releases.
pub(crate) async fn admit_release(authz: Option<AuthzContext<'_>>, instance: &VirtualClusterInstance) -> ApiResult<()> {
    if !is_released_by_deletion(instance) || instance.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }

    let reason = format!(
        "it has adopted its namespace, which only an administrator of its cluster can release, by deleting it \
         directly; or {ALLOW_DELETION}"
    );
    match authz {
        Some(authz) => require_cluster(authz, instance, &reason).await,
        None => Err(forbidden(instance, &reason)),
    }
}
