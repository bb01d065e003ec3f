//! Reads the deprecated APIs that the clients of a tenant cluster use, to tell which of them an upgrade would remove.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::fleet::TenantStore;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::deprecated_apis::{DeprecatedApis, MinorUpgrade, RECORD_NAME, RECORD_NAMESPACE, RemovedApis};
use hanse_k8s::{ApiClient, Resource, optional};
use hanse_runtime::BoxError;
use hanse_runtime::clock::timeout;
use hanse_state::{Access, pb};
use prost::Message;
use serde::Deserialize;

use super::{Encoded, Inspector, recipient};

/// Time for reading both sources. After that, the result is incomplete.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Message, Deserialize)]
#[serde(default)]
struct ConfigMap {
    #[prost(btree_map = "string, string", tag = "2")]
    data: BTreeMap<String, String>,
}

impl Inspector {
    /// Returns the APIs in use that the change from `old` to `new` would remove, if any. A use that cannot be checked
    /// counts as one.
    pub async fn removed_apis(
        &self,
        old: &VirtualClusterInstance,
        new: &VirtualClusterInstance,
    ) -> Option<RemovedApis> {
        let upgrade = MinorUpgrade::between(old, new)?;

        let mut used = DeprecatedApis::default();
        let read = Box::pin(self.read_used_apis(old, &mut used));
        let result = timeout(self.clock.as_ref(), READ_TIMEOUT, read).await;
        let is_incomplete = !matches!(result, Ok(Ok(())));
        if is_incomplete {
            tracing::info!(uid = old.metadata.uid, ?result, "cannot list the APIs in use");
        }
        upgrade.removes(&used, is_incomplete)
    }

    /// Reads what the agent has recorded, and what the running API server has seen since.
    async fn read_used_apis(&self, tenant: &VirtualClusterInstance, into: &mut DeprecatedApis) -> Result<(), BoxError> {
        let api = self.api_server(tenant);
        let record = if tenant.status.has_state_in_cluster() {
            let api = api.as_ref().ok_or("its API server is not running")?;
            let path = Resource::core("configmaps", true).path(RECORD_NAMESPACE, RECORD_NAME);
            optional(api.get(&path).await)?
        } else {
            self.stored_record(tenant).await?
        };
        for (name, removed_in) in record.iter().flat_map(|record| &record.data) {
            into.add(name, removed_in);
        }

        if let Some(api) = api {
            into.extend(&api.deprecated_apis().await?);
        }
        Ok(())
    }

    /// Returns a client of the tenant cluster's API server, if that is running.
    fn api_server(&self, tenant: &VirtualClusterInstance) -> Option<ApiClient> {
        let clusters = self.clusters.clone().filter(|_| tenant.status.online)?;
        let (recipient, _scope) = recipient(tenant);
        Some(recipient.client(clusters, self.clock.clone()))
    }

    async fn stored_record(&self, tenant: &VirtualClusterInstance) -> Result<Option<ConfigMap>, BoxError> {
        let stores = self.objects.api::<TenantStore>().within(tenant.namespace()).local();
        if stores.get_opt(tenant.name()).await?.is_none() {
            // It has no key space before it is placed.
            return Ok(None);
        }

        let request = pb::RangeRequest {
            key: format!("/registry/configmaps/{RECORD_NAMESPACE}/{RECORD_NAME}").into(),
            ..Default::default()
        };
        let found = self
            .tenants
            .range(&Access::tenant(&tenant.metadata.uid), request)
            .await?;
        let stored = found.kvs.first();
        stored
            .map(|stored| Encoded::Protobuf(&stored.value).decode())
            .transpose()
    }
}
