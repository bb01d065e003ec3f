//! Reads the deprecated APIs that the clients of a tenant cluster use, to tell which of them an upgrade would remove.

use std::time::Duration;

use hanse_api::fleet::TenantStore;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::deprecated_apis::{DeprecatedApis, MinorUpgrade, RECORD_KEY, RemovedApis};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_k8s::ApiClient;
use hanse_state::{Access, pb};

use super::{Inspector, recipient};

/// Time for reading both sources. After that, the result is incomplete.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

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
        *into = self.recorded_apis(tenant).await?;
        if let Some(api) = self.api_server(tenant) {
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

    async fn recorded_apis(&self, tenant: &VirtualClusterInstance) -> Result<DeprecatedApis, BoxError> {
        let stores = self.objects.api::<TenantStore>().within(tenant.namespace()).local();
        if stores.get_opt(tenant.name()).await?.is_none() {
            // It has no key space before it is placed.
            return Ok(DeprecatedApis::default());
        }

        let request = pb::RangeRequest {
            key: RECORD_KEY.into(),
            ..Default::default()
        };
        let found = self
            .tenants
            .range(&Access::tenant(&tenant.metadata.uid), request)
            .await?;
        let recorded = found
            .kvs
            .first()
            .map(|stored| DeprecatedApis::from_record(&stored.value));
        Ok(recorded.unwrap_or_default())
    }
}
