//! Authorizes access to tenant and connected clusters, and maps the caller to the identity that their API servers see.
//!
//! A cluster's administrator may impersonate any user in it, as in any Kubernetes cluster (`kubectl --as`). Such a
//! request is authorized as the caller. All other requests are authorized as the effective user.

use super::Authorizer;
use super::roles::roles_for;
use hanse_api::access::{
    Action, CLUSTER_ADMIN, GROUP_AUTHENTICATED, GROUP_CLUSTER_ROLE_PREFIX, GROUP_TENANT_ADMINS,
    GROUP_TENANT_ROLE_PREFIX, GROUP_USER_PREFIX, Principal, Target, cluster_roles, tenant_roles,
};
use hanse_api::status::{ApiResult, Reason, Status};

/// Prefix of groups that grant permissions inside tenant clusters. Only the gateway assigns them.
pub(super) const RESERVED_GROUP_PREFIX: &str = "hanse:";
/// Group of anonymous users.
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";

/// Returns true if `principal` may use the target cluster.
pub(crate) async fn can_access(authorizer: &Authorizer, principal: &Principal, target: &Target<'_>) -> bool {
    let is_cluster = matches!(target, Target::Tenant { .. } | Target::Cluster { .. });
    is_cluster
        && authorizer
            .decision(principal, &Action { verb: "use" }, target)
            .await
            .allowed
}

/// Returns true if `principal` is an administrator of the target cluster.
pub(crate) async fn is_cluster_admin(authorizer: &Authorizer, principal: &Principal, target: &Target<'_>) -> bool {
    can_access(authorizer, principal, target).await
        && roles(authorizer, principal, target)
            .await
            .iter()
            .any(|role| role == CLUSTER_ADMIN)
}

/// Returns the roles that the platform grants `principal` inside the target cluster.
async fn roles(authorizer: &Authorizer, principal: &Principal, target: &Target<'_>) -> Vec<String> {
    let all_roles = roles_for(authorizer, principal, target).await;
    match target {
        Target::Cluster { .. } => cluster_roles(principal, target, &all_roles),
        _ => tenant_roles(principal, target, &all_roles),
    }
}

/// Returns the group that is bound to `role` in the target cluster.
fn role_group(target: &Target<'_>, role: &str) -> String {
    match (target, role) {
        (Target::Cluster { .. }, role) => format!("{GROUP_CLUSTER_ROLE_PREFIX}{role}"),
        (Target::Tenant { .. }, CLUSTER_ADMIN) => GROUP_TENANT_ADMINS.to_owned(),
        (_, role) => format!("{GROUP_TENANT_ROLE_PREFIX}{role}"),
    }
}

/// Authorizes a request and returns the identity to present upstream, or fails with 403. `effective_principal` is the
/// caller or the impersonated user.
pub(crate) async fn admit(
    authorizer: &Authorizer,
    caller: &Principal,
    effective_principal: &Principal,
    verbs: &[&str],
    target: &Target<'_>,
) -> ApiResult<Principal> {
    let is_self = caller == effective_principal;
    let authorize_as_caller = !is_self && is_cluster_admin(authorizer, caller, target).await;
    let subject = if authorize_as_caller {
        caller
    } else {
        effective_principal
    };
    authorizer.authorize(subject, verbs, target).await?;

    let mut upstream_identity = effective_principal.clone();
    if let Target::Resource { .. } | Target::Path(_) = target {
        return Ok(upstream_identity);
    }

    if let Some(name) = &roles_for(authorizer, subject, target).await.ended_registration {
        let message = format!(
            "{name:?} registered this external tenant cluster and no longer belongs to the project; delete it, which \
             keeps its vCluster running, and register it again"
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    upstream_identity.groups = tenant_groups(effective_principal);
    // An impersonation that lists groups gets only those. Otherwise the user gets the same groups as when connecting
    // directly.
    let has_own_groups =
        is_self || effective_principal.is_in(&format!("{GROUP_USER_PREFIX}{}", effective_principal.user));
    if has_own_groups && (!authorize_as_caller || can_access(authorizer, effective_principal, target).await) {
        let granted = roles(authorizer, effective_principal, target).await;
        upstream_identity
            .groups
            .extend(granted.iter().map(|role| role_group(target, role)));
    }
    Ok(upstream_identity)
}

/// Returns true if `group` is reserved: users cannot assign it to themselves or to others.
pub(crate) fn is_reserved_group(group: &str) -> bool {
    let is_allowed =
        matches!(group, GROUP_AUTHENTICATED | UNAUTHENTICATED) || group.starts_with("system:serviceaccounts");
    group.starts_with(RESERVED_GROUP_PREFIX) || (group.starts_with("system:") && !is_allowed)
}

/// Returns the groups that may be forwarded to a tenant's API server, where `system:` groups have a different meaning.
fn tenant_groups(principal: &Principal) -> Vec<String> {
    principal
        .groups
        .iter()
        .filter(|g| !is_reserved_group(g))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::access::GROUP_ADMINS;

    #[test]
    fn tenants_do_not_see_reserved_groups() {
        let groups = [GROUP_ADMINS, "system:masters", "devs", GROUP_AUTHENTICATED];
        let principal = Principal {
            groups: groups.map(str::to_owned).to_vec(),
            ..Default::default()
        };
        assert_eq!(tenant_groups(&principal), ["devs", GROUP_AUTHENTICATED]);
    }
}
