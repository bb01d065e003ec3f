//! Checks that the API server of a tenant cluster on a given host serves now.

use std::time::Duration;

use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::BoxError;
use hanse_k8s::optional;

use super::{Inspector, recipient};

/// The path that is read, which needs the store. `/readyz` can fail for minutes while an API server already serves,
/// because it is still comparing the default roles.
const PROBE_PATH: &str = "/api/v1/namespaces/kube-system";
/// Time for all attempts. It outlasts an election in the store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Inspector {
    /// Waits until the API server of `tenant` on the connected cluster `host` has answered a read.
    ///
    /// # Errors
    ///
    /// Returns the error of the last attempt, if none has succeeded within ten seconds.
    pub async fn probe(&self, tenant: &VirtualClusterInstance, host: &str) -> Result<(), BoxError> {
        let clusters = self.clusters.clone().ok_or("there is no tunnel")?;
        let (mut recipient, _scope) = recipient(tenant);
        host.clone_into(&mut recipient.cluster);
        let mut api = recipient.client(clusters, self.clock.clone());

        let deadline = self.clock.mono() + PROBE_TIMEOUT;
        loop {
            api.bounds.timeout = deadline.saturating_sub(self.clock.mono());
            match optional(api.get_text(PROBE_PATH).await) {
                Ok(_) => return Ok(()),
                Err(error) if self.clock.mono() + RETRY_INTERVAL >= deadline => return Err(error.into()),
                Err(error) => tracing::debug!(uid = tenant.metadata.uid, host, %error, "repeating a probe"),
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
    }
}
