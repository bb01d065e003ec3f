//! The catalog of Kubernetes versions.

use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, cell_if_set, column};
use async_trait::async_trait;
use hanse_api::kinds::KUBERNETES_VERSIONS;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::version_catalog::{self, KubernetesVersion, KubernetesVersionSpec, MAX_CATALOG_VERSIONS};
use hanse_api::tenants::virtual_cluster_instance::version_in_use;
use hanse_api::tenants::{DeletedVirtualCluster, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::Op;
use serde_json::{Value, json};

pub(crate) struct KubernetesVersions;

#[async_trait]
impl TypedKind for KubernetesVersions {
    type Object = KubernetesVersion;

    const INFO: KindInfo = KindInfo {
        description: "A release of Kubernetes that agents and nodes download when a tenant cluster needs it. Its name \
            is the version. Every user can read it. It cannot be deleted while a tenant cluster has the version.",
        example: || json!({ "metadata": { "name": "1.36.7" }, "spec": { "endOfLife": "2027-06-28" } }),
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&KUBERNETES_VERSIONS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Default", "Whether new tenant clusters get this version", |entry| {
            cell_if_set(entry.spec.default)
        }),
        column("End of Life", "Date on which its support ends", |entry| {
            cell(&entry.spec.end_of_life)
        }),
        column("Mirror", "Source of the files, if it is not upstream", |entry| {
            cell(&entry.spec.mirror)
        }),
    ];

    /// The versions of a node's programs are stored, so that an upgrade of Hanse cannot invalidate their checksums.
    fn defaults(_name: &str) -> Value {
        json!({ "spec": KubernetesVersionSpec::default() })
    }

    fn validate(_old: Option<&KubernetesVersion>, new: &KubernetesVersion) -> Vec<Cause> {
        version_catalog::validate(new)
    }

    async fn admit_create(backend: &Backend, new: &KubernetesVersion) -> ApiResult<Vec<Op>> {
        let catalog = backend.objects.api::<KubernetesVersion>();
        if catalog.select(|other| other.name() != new.name()).await?.len() >= MAX_CATALOG_VERSIONS {
            let reason = format!("the catalog has {MAX_CATALOG_VERSIONS} versions; delete one that is not in use");
            return Err(errors::forbidden(&KUBERNETES_VERSIONS, new.name(), &reason));
        }
        Ok(Vec::new())
    }

    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        entry: &KubernetesVersion,
    ) -> ApiResult<DeletePlan> {
        let name = entry.name();

        // Only the first match is kept. The others are counted.
        let mut count = 0_usize;
        let is_first_user = |tenant: &VirtualClusterInstance| {
            let is_target = tenant.status.target_kubernetes_version == name;
            let uses = version_in_use(tenant).is_some_and(|version| is_target || version.to_string() == name);
            if uses {
                count += 1;
            }
            uses && count == 1
        };
        let found = backend
            .objects
            .api::<VirtualClusterInstance>()
            .select(is_first_user)
            .await?;
        let Some(first) = found.first() else {
            check_deleted_tenants(backend, name).await?;
            return Ok(DeletePlan::default());
        };

        let message = format!(
            "tenant clusters need Kubernetes {name} to wake or to fail over ({count}, such as {}/{}); upgrade or \
             delete them first",
            first.namespace(),
            first.name()
        );
        Err(Box::new(Status::new(Reason::Conflict, message)))
    }
}

/// Fails if a deleted tenant cluster could not start again without the version `name`.
async fn check_deleted_tenants(backend: &Backend, name: &str) -> ApiResult<()> {
    let mut count = 0_usize;
    let is_first_user = |record: &DeletedVirtualCluster| {
        let uses = needs_version(record, name);
        if uses {
            count += 1;
        }
        uses && count == 1
    };
    let found = backend
        .objects
        .api::<DeletedVirtualCluster>()
        .select(is_first_user)
        .await?;
    let Some(first) = found.first() else {
        return Ok(());
    };

    let message = format!(
        "deleted tenant clusters need Kubernetes {name} to be restored ({count}, such as {}/{}); wait until they \
         expire, or purge them with `hanse delete --purge`",
        first.namespace(),
        first.name()
    );
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

fn needs_version(record: &DeletedVirtualCluster, name: &str) -> bool {
    let version = record.spec.instance().ok().and_then(|tenant| version_in_use(&tenant));
    record.metadata.deletion_timestamp.is_none() && version.is_some_and(|version| version.to_string() == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::tenants::deletion::retention;
    use std::time::Duration;

    #[test]
    fn deleted_tenant_needs_its_version_until_it_is_purged() {
        let mut tenant = VirtualClusterInstance::default();
        let now = Timestamp::default();
        tenant.status.kubernetes_version = "v1.34.3".into();
        let mut record = retention::record(&tenant, &Value::Null, "", now, Duration::ZERO);
        assert!(needs_version(&record, "1.34.3") && !needs_version(&record, "1.34.4"));
        record.metadata.deletion_timestamp = Some(now);
        assert!(!needs_version(&record, "1.34.3"));
    }
}
