//! The limits on the tokens and certificates that a tenant cluster issues: its cut-off time, and the lifetime of tokens
//! (docs/design/access.md#credentials-that-a-tenant-cluster-issues).

use super::request::TenantRequest;
use super::{VirtualClusterInstance, home};
use crate::access::holders::{CredentialsChange, Holder, LostAccessPolicy, MAX_HOLDERS};
use crate::access::{Owner, ProjectSpec};
use crate::duration::parse_go_duration;
use crate::fleet::intent::ControlPlaneConfig;
use crate::status::{ApiResult, Reason, Status};
use std::time::Duration;

/// The argument of kube-apiserver that limits the lifetime of service account tokens.
pub const MAX_TOKEN_LIFETIME_FLAG: &str = "--service-account-max-token-expiration";
/// Maximum lifetime of a service account token, unless its tenant cluster sets [`MAX_TOKEN_LIFETIME_FLAG`].
pub const DEFAULT_MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Returns the maximum lifetime of the service account tokens of a control plane.
pub fn max_token_lifetime(config: &ControlPlaneConfig) -> Duration {
    let mut arguments = config.api_server_args.iter().filter_map(|text| text.split_once('='));
    let last = arguments.rfind(|(flag, _)| *flag == MAX_TOKEN_LIFETIME_FLAG);
    last.and_then(|(_, value)| parse_go_duration(value))
        .unwrap_or(DEFAULT_MAX_TOKEN_LIFETIME)
}

/// Returns true if the tokens and certificates of `tenant` end when `subject` loses access to it.
pub fn ends_with(tenant: &VirtualClusterInstance, project: &ProjectSpec, subject: &Owner) -> bool {
    let mut holders = tenant.status.issued_credentials.holders.iter();
    project.on_lost_access == LostAccessPolicy::Revoke && holders.any(|holder| holder.subject.subject() == *subject)
}

/// Submits `change` to the home of `tenant`, which the caller has read from `registry`. See [`home::submit`].
pub fn submit(tenant: &mut VirtualClusterInstance, registry: Option<u32>, change: CredentialsChange) {
    home::submit(tenant, registry, TenantRequest::Credentials(Box::new(change)));
}

/// Records those of `holders` that `tenant` lacks, as in [`submit`]. Returns true if there are any.
///
/// # Errors
///
/// Returns 403 if it would have more than [`MAX_HOLDERS`].
pub fn add_holders(tenant: &mut VirtualClusterInstance, registry: Option<u32>, holders: &[Holder]) -> ApiResult<bool> {
    let recorded = &tenant.status.issued_credentials;
    let add = Vec::from_iter(holders.iter().filter(|holder| !recorded.has(holder)).cloned());
    // The gateway accepts no credential of an external or adopted vCluster.
    if add.is_empty() || super::adoption::has_own_keys(tenant) {
        return Ok(false);
    }

    let is_new = |holder: &&Holder| recorded.holders.iter().all(|known| known.subject != holder.subject);
    let new = add.iter().filter(is_new).count();
    if new > 0 && recorded.holders.len() + new > MAX_HOLDERS {
        let message = format!(
            "at most {MAX_HOLDERS} users and teams can change one tenant cluster, read its Secrets or connect to its \
             pods; ask its owner to remove the access of those in status.issuedCredentials.holders who do not need it"
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let change = CredentialsChange {
        add,
        ..CredentialsChange::default()
    };
    submit(tenant, registry, change);
    Ok(true)
}

/// Returns true if a cut-off waits for the region of `tenant`. `in_region` is the region's version, if it is known.
///
/// The region may issue credentials until the request arrives, so no time is known yet after which they are safe.
pub fn is_pending(tenant: &VirtualClusterInstance, in_region: Option<&VirtualClusterInstance>) -> bool {
    let answers = &in_region.unwrap_or(tenant).status.requests;
    let mut waiting = tenant.status.requests.unanswered_by(answers);
    waiting.any(|request| matches!(request, TenantRequest::Credentials(change) if change.cut_off.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_argument_sets_the_lifetime_of_tokens() {
        let mut config = ControlPlaneConfig::default();
        assert_eq!(max_token_lifetime(&config), DEFAULT_MAX_TOKEN_LIFETIME);

        config.api_server_args = vec![
            format!("{MAX_TOKEN_LIFETIME_FLAG}=1h"),
            format!("{MAX_TOKEN_LIFETIME_FLAG}=2h"),
            "--event-ttl=3h".to_owned(),
        ];
        assert_eq!(max_token_lifetime(&config), Duration::from_secs(7200));
    }

    #[test]
    fn full_record_rejects_only_new_holders() {
        let holder = |number: usize| {
            let mut holder = Holder::default();
            holder.subject.uid = number.to_string();
            holder
        };
        let mut tenant = VirtualClusterInstance::default();
        tenant.status.issued_credentials.holders = (0..MAX_HOLDERS).map(holder).collect();

        let mut promoted = holder(0);
        promoted.roles = Some(["view".to_owned()].into());
        assert!(add_holders(&mut tenant, None, &[promoted]).unwrap());
        assert!(!add_holders(&mut tenant, None, &[holder(0)]).unwrap());
        assert!(add_holders(&mut tenant, None, &[holder(MAX_HOLDERS)]).is_err());
    }
}
