//! Admission of tenant clusters under the `helm` runtime.

use super::nodes::{find, invalid, list};
use crate::admission::TypedChange;
use hanse_api::external::is_external;
use hanse_api::intent::Runtime;
use hanse_api::kinds::{CLUSTERS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::resources::virtual_cluster_instance::host;
use hanse_api::resources::{Cluster, Project, VirtualClusterInstance};
use hanse_api::status::{ApiResult, Status};
use hanse_api::tenant_config::{TenantConfig, helm};
use hanse_apiserver::backend::Backend;
use serde_json::Value;

/// Rejects a chart or values that the host would not get. Errors that `old` already has do not block other changes.
///
/// This only reports the error early. The controllers enforce the same rules, also if the host is chosen later.
pub(super) async fn admit_release(backend: &Backend, old: Option<&Value>, new: &Value) -> ApiResult<()> {
    let TypedChange { old, new } = TypedChange::<VirtualClusterInstance>::decode(old, new)?;
    let runtime = new.status.runtime;
    if runtime == Some(Runtime::Process) || is_external(&new) || check_label(host(&new)).is_err() {
        return Ok(());
    }
    let cluster = find::<Cluster>(backend, &CLUSTERS, "", host(&new)).await?;
    let cluster = cluster.map(|(cluster, _)| cluster.status).unwrap_or_default();
    if runtime.or(cluster.runtime) != Some(Runtime::Helm) {
        return Ok(());
    }
    let errors_of = |vci: &VirtualClusterInstance| {
        let result = helm::resolve(vci, &TenantConfig::of(vci), &cluster.default_chart_version);
        result.err().unwrap_or_default()
    };
    let (existing, mut errors) = (errors_of(&old), errors_of(&new));
    errors.retain(|error| !existing.contains(error));
    if errors.is_empty() {
        return Ok(());
    }
    let kind = &VIRTUAL_CLUSTER_INSTANCES;
    Err(Box::new(Status::invalid(
        kind.group,
        kind.kind,
        &new.metadata.name,
        errors,
    )))
}

/// Rejects a project's first compute quota while it has a tenant cluster whose pods the tenant store does not see.
pub(super) async fn admit_quotas(backend: &Backend, old: &Value, new: &Value) -> ApiResult<()> {
    let change = TypedChange::<Project>::decode(Some(old), new)?;
    let has_quota = |project: &Project| !project.spec.quotas.compute_limits().names().is_empty();
    if has_quota(&change.old) || !has_quota(&change.new) {
        return Ok(());
    }
    let namespace = project_namespace(&change.new.metadata.name);
    let tenants: Vec<VirtualClusterInstance> = list(backend, &VIRTUAL_CLUSTER_INSTANCES, Some(&namespace)).await?;
    let Some(tenant) = tenants
        .iter()
        .find(|tenant| tenant.status.has_state_in_cluster() && !is_external(tenant))
    else {
        return Ok(());
    };
    let problem = format!(
        "compute quotas cannot be enforced in tenant cluster {:?}, whose state is stored in its host; give the project \
         a placement policy with backingStore: Platform, and delete that tenant cluster",
        tenant.metadata.name
    );
    Err(invalid(&PROJECTS, new, "spec.quotas", &problem))
}
