//! Deletion protection, which users turn on with an annotation or in a tenant cluster's `vcluster.yaml`.

use hanse_api::deletion::protection;
use hanse_api::kinds::{ANNOTATION_NON_DELETABLE, KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::VirtualClusterInstance;
use hanse_api::status::{ApiResult, Status};
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::kind::typed;
use hanse_apiserver::object;
use serde_json::Value;

/// Rejects the deletion of a protected object.
pub(crate) fn check_deletion_protection(kind: &KindName, object: &Value) -> ApiResult<()> {
    let remedy = if object["metadata"]["annotations"][ANNOTATION_NON_DELETABLE] == "true" {
        Some(format!("remove the annotation {ANNOTATION_NON_DELETABLE} first"))
    } else if *kind == VIRTUAL_CLUSTER_INSTANCES {
        let vci = typed::<VirtualClusterInstance>(object).ok();
        vci.and_then(|vci| protection(&vci.metadata, &TenantConfig::of(&vci)))
    } else {
        None
    };
    let Some(remedy) = remedy else {
        return Ok(());
    };
    let reason = format!("it is protected against deletion; {remedy}");
    let name = object::name(object);
    Err(Box::new(Status::forbidden(kind.group, kind.plural, name, &reason)))
}
