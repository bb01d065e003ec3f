//! Chooses the bound on the age of the replica: the server's, or the region's for a delegated tenant cluster.

use super::Authenticator;
use crate::delegations::Delegations;
use hanse_api::status::ApiResult;
use std::time::Duration;

/// Interval at which a stream checks the region's bound, once that of the server has passed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Authenticator {
    /// Returns the lookup of delegated tenant clusters.
    pub const fn delegations(&self) -> &Delegations {
        &self.delegations
    }

    /// Checks that the replica may authenticate a request.
    ///
    /// # Errors
    ///
    /// Returns 503 if it is too old.
    pub async fn check_freshness(&self, is_regional: bool) -> ApiResult<()> {
        if is_regional && self.freshness.serves_region() {
            return Ok(());
        }
        self.freshness.check().await
    }

    /// Returns true if the replica is too old to decide on access to `tenant`, which is a project and a name. `None`
    /// stands for anything but a tenant cluster.
    pub async fn is_expired_for(&self, tenant: Option<(&str, &str)>) -> bool {
        if !self.freshness.is_expired() {
            return false;
        }
        match tenant.filter(|_| self.freshness.serves_region()) {
            Some((project, name)) => self.delegations.home(project, name).await.is_none(),
            None => true,
        }
    }

    /// Completes when [`Self::is_expired_for`] becomes true.
    pub async fn expired_for(&self, tenant: Option<(&str, &str)>) {
        loop {
            self.freshness.expired().await;
            if self.is_expired_for(tenant).await {
                return;
            }
            self.clock.sleep(CHECK_INTERVAL).await;
        }
    }
}
