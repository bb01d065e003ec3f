//! The commands that request new keys for a tenant cluster. The `key_rotation` controller carries them out.

use crate::admission::AuthzContext;
use crate::commands::Apply;
use async_trait::async_trait;
use hanse_api::commands::{RotateCredentials, RotateEncryptionKey, next_request};
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::loss::{FIELD_CONFIRM, Refusal};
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
        if tenant.status.has_state_in_cluster() || has_own_keys(tenant) {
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
        if has_own_keys(tenant) {
            return reject("an external or adopted tenant cluster has keys of its own; use `vcluster certs rotate-ca`");
        }
        if self.grace_period_seconds > MAX_GRACE_SECONDS {
            return reject("spec.gracePeriodSeconds must be at most 90 days");
        }
        if self.compromised && self.grace_period_seconds > 0 {
            return reject("compromised credentials get no grace period; omit spec.gracePeriodSeconds");
        }

        request_credentials(&self, tenant)
    }
}

/// Records `command` in the status. The controller ends a grace period only for a request that has confirmed that.
fn request_credentials(command: &RotateCredentials, tenant: &mut VirtualClusterInstance) -> ApiResult<()> {
    let status = &mut tenant.status;
    let grace_end = status.key_rotation.as_ref().and_then(|it| it.grace_period_end);
    if let Some(end) = grace_end.filter(|_| !command.compromised) {
        let code = format!("c{}", end.as_millis());
        if command.confirm_loss != code {
            let name = &tenant.metadata.name;
            let loss = format!("its grace period: it still accepts the previous certificates and tokens until {end}");
            let message = format!(
                "with another rotation, tenant cluster {name:?} loses {loss}; to accept that, repeat the request with \
                 spec.{FIELD_CONFIRM}={code}"
            );
            let losses = vec![loss];
            return Err(Box::new(Refusal { losses, code }.into_status(name, message)));
        }
    }

    let observed = status.credentials.as_ref().map_or(0, |it| it.request);
    let requests = &mut status.requested_credentials;
    let is_waiting = requests.number > observed;
    let promised = if is_waiting { requests.grace_period_seconds } else { 0 };
    requests.number = next_request(requests.number, observed);
    requests.grace_period_seconds = command.grace_period_seconds.max(promised);

    if command.compromised {
        requests.compromised = requests.number;
    } else if grace_end.is_some() {
        requests.ends_grace_period = requests.number;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::tenants::rotation::RotationStatus;

    #[test]
    fn request_shortens_no_grace_period_without_a_confirmation() {
        let mut tenant = VirtualClusterInstance::default();
        let mut command = RotateCredentials::default();
        for seconds in [60, 0] {
            command.grace_period_seconds = seconds;
            request_credentials(&command, &mut tenant).unwrap();
        }
        let requests = tenant.status.requested_credentials;
        assert_eq!((requests.grace_period_seconds, requests.ends_grace_period), (60, 0));

        tenant.status.key_rotation = Some(Box::new(RotationStatus {
            grace_period_end: Some(Timestamp::from_millis(1000)),
            ..RotationStatus::default()
        }));
        let refused = request_credentials(&command, &mut tenant).unwrap_err();
        assert_eq!(tenant.status.requested_credentials, requests);

        command.confirm_loss = Refusal::from_status(&refused).unwrap().code;
        request_credentials(&command, &mut tenant).unwrap();
        assert_eq!(tenant.status.requested_credentials.ends_grace_period, 3);
    }
}
