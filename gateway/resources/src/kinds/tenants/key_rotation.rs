//! The commands that request new keys for a tenant cluster. The `key_rotation` controller carries them out.

use crate::admission::AuthzContext;
use crate::commands::Apply;
use async_trait::async_trait;
use hanse_api::commands::{RotateCredentials, RotateEncryptionKey, next_request};
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::rotation::MAX_GRACE_SECONDS;

fn reject(message: &str) -> ApiResult<()> {
    Err(Box::new(Status::new(Reason::Invalid, message)))
}

#[async_trait]
impl Apply<VirtualClusterInstance> for RotateEncryptionKey {
    async fn apply(
        self,
        _authz: AuthzContext<'_>,
        _kind: &KindName,
        tenant: &mut VirtualClusterInstance,
    ) -> ApiResult<()> {
        if tenant.status.has_state_in_cluster() || is_external(tenant) {
            return reject("the tenant cluster has no key, because its state is not in Hanse's store");
        }

        let status = &mut tenant.status;
        let observed = status.encryption.as_ref().map_or(0, |encryption| encryption.request);
        status.requested_key_rotation = next_request(status.requested_key_rotation, observed);
        Ok(())
    }
}

#[async_trait]
impl Apply<VirtualClusterInstance> for RotateCredentials {
    async fn apply(
        self,
        _authz: AuthzContext<'_>,
        _kind: &KindName,
        tenant: &mut VirtualClusterInstance,
    ) -> ApiResult<()> {
        if is_external(tenant) {
            return reject("an external tenant cluster has keys of its own; use `vcluster certs rotate-ca`");
        }
        if self.grace_period_seconds > MAX_GRACE_SECONDS {
            return reject("spec.gracePeriodSeconds must be at most 90 days");
        }
        if self.compromised && self.grace_period_seconds > 0 {
            return reject("compromised credentials get no grace period; omit spec.gracePeriodSeconds");
        }

        let observed = tenant.status.credentials.as_ref().map_or(0, |it| it.request);
        let requests = &mut tenant.status.requested_credentials;
        requests.number = next_request(requests.number, observed);
        requests.grace_period_seconds = self.grace_period_seconds;
        if self.compromised {
            requests.compromised = requests.number;
        }
        Ok(())
    }
}
