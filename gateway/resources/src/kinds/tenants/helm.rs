//! Admission of tenant clusters under the `helm` runtime.

use crate::admission::find;
use hanse_api::access::Project;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::Runtime;
use hanse_api::kinds::{PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::validation::validate_release;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;

/// Rejects a chart or values that the host would not get. Errors that `old` already has do not block other changes.
///
/// This only reports the error early. The controllers enforce the same rules, also if the host is chosen later.
pub(crate) async fn admit_release(
    backend: &Backend,
    old: &VirtualClusterInstance,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let runtime = new.status.runtime;
    if runtime.is_some_and(|runtime| runtime != Runtime::Helm) || is_external(new) || check_label(host(new)).is_err() {
        return Ok(());
    }

    let cluster = find(backend.objects.api::<Cluster>(), host(new)).await?;
    let cluster = cluster.map(|cluster| cluster.object.status).unwrap_or_default();
    if runtime.is_none() && cluster.runtime_for(None, TenantConfig::of(new).private_nodes.is_some()) != Runtime::Helm {
        return Ok(());
    }

    let existing = validate_release(old, &cluster.default_chart_version);
    let mut errors = validate_release(new, &cluster.default_chart_version);
    errors.retain(|error| !existing.contains(error));
    errors::require_valid(&VIRTUAL_CLUSTER_INSTANCES, new.name(), errors)
}

/// Rejects a project's first compute quota while it has a tenant cluster whose pods the tenant store does not see.
pub(crate) async fn admit_quotas(backend: &Backend, old: &Project, new: &Project) -> ApiResult<()> {
    let has_quota = |project: &Project| !project.spec.quotas.compute_limits().names().is_empty();
    if has_quota(old) || !has_quota(new) {
        return Ok(());
    }

    let namespace = project_namespace(new.name());
    let tenants = backend.objects.api::<VirtualClusterInstance>().within(&namespace);
    let unseen = tenants.select(|tenant| tenant.status.has_state_in_cluster() && !is_external(tenant));
    let Some(tenant) = unseen.await?.into_iter().next() else {
        return Ok(());
    };

    let problem = format!(
        "compute quotas cannot be enforced in tenant cluster {:?}, whose state is stored in its host; give the project \
         a placement policy with backingStore: Platform, and delete that tenant cluster",
        tenant.metadata.name
    );
    Err(errors::invalid_field(&PROJECTS, new.name(), "spec.quotas", &problem))
}
