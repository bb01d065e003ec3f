//! Impersonation policy. The agent never impersonates privileged system identities, even if a server asserts one.
//! It only adds `system:masters` itself, for the administrators of a tenant cluster inside that cluster.

use hanse_api::access::{GROUP_TENANT_ADMINS, Principal};
use hanse_api::status::{ApiResult, Reason, Status};

/// Group for which kube-apiserver skips authorization and flow control.
const GROUP_MASTERS: &str = "system:masters";
/// Groups that are denied.
const DENIED_GROUPS: [&str; 3] = [GROUP_MASTERS, "system:nodes", "system:node-proxier"];
/// Name prefixes of groups and users that are denied.
const DENIED_PREFIXES: [&str; 3] = ["system:kube-", "system:node:", "system:bootstrap"];
/// Users that are denied.
const DENIED_USERS: [&str; 3] = ["system:apiserver", "system:masters", "system:admin"];
/// Maximum number of groups per caller.
const MAX_GROUPS: usize = 1000;

/// Checks that `principal` may be impersonated.
///
/// # Errors
///
/// Returns the reason if the user or a group is empty or reserved, or if there are too many groups.
pub fn check(principal: &Principal) -> ApiResult<()> {
    let forbidden = |message: String| Box::new(Status::new(Reason::Forbidden, message));

    // The API server ignores spaces around a header's value.
    let user = principal.user.trim();
    if user.is_empty() {
        return Err(forbidden("the user name is empty".into()));
    }
    if DENIED_USERS.contains(&user) || has_denied_prefix(user) {
        return Err(forbidden(format!("user {user:?} is reserved")));
    }

    if principal.groups.len() > MAX_GROUPS {
        return Err(forbidden(format!("user {user:?} has more than {MAX_GROUPS} groups")));
    }
    for group in principal.groups.iter().map(|group| group.trim()) {
        if group.is_empty() {
            return Err(forbidden(format!("user {user:?} has a group without a name")));
        }
        if DENIED_GROUPS.contains(&group) || has_denied_prefix(group) {
            return Err(forbidden(format!("group {group:?} of user {user:?} is reserved")));
        }
    }
    Ok(())
}

/// Returns the group that `principal` also gets inside a tenant cluster.
///
/// Its administrators already have every permission there. With this group, no role, binding or flow schema of the
/// tenant can lock them out (docs/design/isolation.md#repair).
pub(super) fn implied_tenant_group(principal: &Principal) -> Option<&'static str> {
    principal.is_in(GROUP_TENANT_ADMINS).then_some(GROUP_MASTERS)
}

fn has_denied_prefix(name: &str) -> bool {
    DENIED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_service_accounts_are_allowed_but_system_identities_are_denied() {
        let cases = [
            ("ann", &["system:authenticated", "hanse:tenant-admins"][..], true),
            ("system:serviceaccount:a:b", &["system:serviceaccounts"], true),
            ("ann", &[], true),
            ("", &["system:authenticated"], false),
            (" ", &[], false),
            ("ann", &[""], false),
            ("ann", &["a", "system:masters"], false),
            ("ann", &[" system:masters"], false),
            ("ann", &["system:nodes"], false),
            ("ann", &["system:kube-anything"], false),
            ("ann", &["system:bootstrappers:x"], false),
            ("system:kube-controller-manager", &[], false),
            ("system:node:n1", &[], false),
            ("system:apiserver", &[], false),
        ];
        for (user, groups, allowed) in cases {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            let principal = Principal {
                user: user.into(),
                groups,
                ..Principal::default()
            };
            assert_eq!(check(&principal).is_ok(), allowed, "{principal:?}");
        }
    }
}
