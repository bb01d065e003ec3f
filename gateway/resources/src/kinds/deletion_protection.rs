//! Deletion protection, which users turn on with an annotation or in a tenant cluster's `vcluster.yaml`.

use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::ObjectMeta;
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::deletion::protection;
use hanse_apiserver::errors;

/// Rejects the deletion of an object that has the annotation.
pub(crate) fn check_deletion_protection(kind: &KindName, meta: &ObjectMeta) -> ApiResult<()> {
    check(kind, meta, &TenantConfig::default())
}

/// Rejects the deletion of a tenant cluster that is protected in either way.
pub(crate) fn check_tenant_protection(tenant: &VirtualClusterInstance) -> ApiResult<()> {
    check(&VIRTUAL_CLUSTER_INSTANCES, &tenant.metadata, &TenantConfig::of(tenant))
}

fn check(kind: &KindName, meta: &ObjectMeta, config: &TenantConfig) -> ApiResult<()> {
    let Some(remedy) = protection(meta, config) else {
        return Ok(());
    };
    let reason = format!("it is protected against deletion; {remedy}");
    Err(errors::forbidden(kind, &meta.name, &reason))
}
