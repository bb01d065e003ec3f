//! Authorizes impersonation. Upstream servers see the resulting principal, which records the original caller.

use super::Authorizer;
use super::cluster_access::{self, RESERVED_GROUP_PREFIX, UNAUTHENTICATED, is_reserved_group};
use crate::authn::Identity;
use crate::authn::impersonation_headers::ImpersonationRequest;
use hanse_api::access::{GROUP_ADMINS, GROUP_AUTHENTICATED, Principal, Target};
use hanse_api::kinds::USERS;
use hanse_api::status::{ApiResult, Reason, Status};

/// Extra attribute that records the original caller of an impersonated request. Callers may not set it.
pub(crate) const ORIGINAL_USER: &str = "original-user.hanse.dev";
const ANONYMOUS: &str = "system:anonymous";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

impl Authorizer {
    /// Returns the principal that a request runs as.
    ///
    /// Platform administrators may impersonate any user with any groups. So may an administrator of the target cluster,
    /// in that cluster. Other callers may impersonate only existing users on whom they have the verb `impersonate`, and
    /// cannot choose the groups.
    ///
    /// # Errors
    ///
    /// Returns 403 if the impersonation is denied, or an error from the store.
    pub async fn effective_principal(&self, caller: &Identity, target: Option<&Target<'_>>) -> ApiResult<Principal> {
        let is_cluster = matches!(target, Some(Target::Tenant { .. } | Target::Cluster { .. }));
        match &caller.impersonation {
            None => Ok(caller.principal.clone()),
            // Self reviews would reveal other users and their permissions.
            Some(_) if !is_cluster && !caller.principal.scope.is_everything() => Err(forbidden(
                "a scoped access key can impersonate only inside its clusters".to_owned(),
            )),
            // Boxed, so that the state of the rare impersonation does not enlarge every request's future.
            Some(ImpersonationRequest(requested)) => {
                Box::pin(impersonate(self, &caller.principal, requested, target)).await
            }
        }
    }

    /// Returns the principal that a request asks to run as. Unlike [`Self::effective_principal`], it also returns one
    /// that the target tenant cluster still has to allow ([`Self::authorize_proxied`]).
    ///
    /// # Errors
    ///
    /// Returns 403 if the impersonation is denied, or an error from the store.
    pub async fn requested_principal(&self, caller: &Identity, target: Option<&Target<'_>>) -> ApiResult<Principal> {
        let effective = self.effective_principal(caller, target).await;
        effective.or_else(|denial| defer_to_tenant(caller, target, denial))
    }
}

/// Handles the platform's `denial` of an impersonation. Returns the requested principal if a tenant cluster's own RBAC
/// may still allow it. That principal gets none of the platform's groups, exactly as without the gateway.
pub(super) fn defer_to_tenant(
    caller: &Identity,
    target: Option<&Target<'_>>,
    denial: Box<Status>,
) -> ApiResult<Principal> {
    let (Some(ImpersonationRequest(requested)), Some(Target::Tenant { .. }), true) =
        (&caller.impersonation, target, denial.reason == Reason::Forbidden)
    else {
        return Err(denial);
    };
    check_not_reserved(&caller.principal, requested)?;
    Ok(requested.clone())
}

/// Checks the `subject` of a tenant cluster's client certificate, and the identity that its holder asks to impersonate.
/// The agent impersonates both, so neither may be reserved.
///
/// # Errors
///
/// Returns 403 if one of them is reserved.
pub fn check_certificate_subject(subject: &Principal, requested: Option<&Principal>) -> ApiResult<()> {
    let is_own_user = subject.user.starts_with(RESERVED_GROUP_PREFIX);
    let own_user = is_own_user.then(|| format!("user {:?}", subject.user));
    if let Some(reserved) = own_user.or_else(|| reserved_identity(subject)) {
        return Err(forbidden(format!(
            "the client certificate names {reserved}, which is reserved; use one for an ordinary user, and bind roles \
             to that user"
        )));
    }
    requested.map_or(Ok(()), |requested| check_not_reserved(subject, requested))
}

fn check_not_reserved(caller: &Principal, requested: &Principal) -> ApiResult<()> {
    match reserved_identity(requested) {
        Some(reserved) => Err(forbidden(format!(
            "User {:?} cannot impersonate {reserved}: it is reserved",
            caller.user
        ))),
        None => Ok(()),
    }
}

/// Adds the extra attribute that names `caller` as the original user.
pub fn record_original_user(principal: &mut Principal, caller: &Principal) {
    let original = serde_json::json!({ "username": caller.user, "uid": caller.uid, "groups": caller.groups });
    principal
        .extra
        .insert(ORIGINAL_USER.to_owned(), vec![original.to_string()]);
}

async fn impersonate(
    authorizer: &Authorizer,
    caller: &Principal,
    requested: &Principal,
    target: Option<&Target<'_>>,
) -> ApiResult<Principal> {
    let is_admin = caller.is_in(GROUP_ADMINS);
    let administered = match target {
        Some(target) if !is_admin && cluster_access::is_cluster_admin(authorizer, caller, target).await => Some(target),
        _ => None,
    };
    let is_privileged = is_admin || administered.is_some();

    if !is_privileged {
        authorize_impersonation(authorizer, caller, requested).await?;
    }
    check_not_reserved(caller, requested)?;

    let existing = match (requested.groups.as_slice(), administered) {
        ([], None) => authorizer.authenticator.impersonated_user(&requested.user).await?,
        ([], Some(target)) => cluster_user(authorizer, &requested.user, target).await,
        _ => None,
    };
    if !is_privileged && existing.is_none() {
        return Err(forbidden(format!(
            "cannot impersonate user {:?}: the user does not exist",
            requested.user
        )));
    }

    Ok(impersonated_principal(caller, requested, existing))
}

/// Returns the principal of a user who has access to the target cluster. Other users are treated as unknown, so that
/// the cluster's administrators learn nothing about them.
async fn cluster_user(authorizer: &Authorizer, name: &str, target: &Target<'_>) -> Option<Principal> {
    let existing = authorizer.authenticator.impersonated_user(name).await.ok()??;
    cluster_access::can_access(authorizer, &existing, target)
        .await
        .then_some(existing)
}

async fn authorize_impersonation(authorizer: &Authorizer, caller: &Principal, requested: &Principal) -> ApiResult<()> {
    let target = Target::Resource {
        group: USERS.group,
        resource: USERS.plural,
        subresource: None,
        namespace: None,
        name: Some(&requested.user),
    };
    authorizer.authorize(caller, &["impersonate"], &target).await?;
    if requested.groups.is_empty() && requested.uid.is_empty() && requested.extra.is_empty() {
        return Ok(());
    }
    Err(forbidden(format!(
        "User {:?} can impersonate User {:?} only with that user's own attributes: setting groups, uid or extra \
         attributes requires membership of {GROUP_ADMINS}",
        caller.user, requested.user
    )))
}

/// Builds the impersonated principal. An existing user keeps their own groups and UID. Any other identity is taken as
/// requested.
fn impersonated_principal(caller: &Principal, requested: &Principal, existing: Option<Principal>) -> Principal {
    let mut principal = requested.clone();
    if let Some(existing) = existing {
        principal.groups = existing.groups;
        if principal.uid.is_empty() {
            principal.uid = existing.uid;
        }
    }
    add_implied_groups(&mut principal);

    // Impersonation never lifts the scope of the caller's key.
    principal.scope = caller.scope.clone();
    record_original_user(&mut principal, caller);
    principal
}

fn forbidden(message: String) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, message))
}

/// Returns a description of the requested user or group if it is reserved. Reserved identities would bypass the
/// target's authorization or belong to its system components.
fn reserved_identity(requested: &Principal) -> Option<String> {
    let user = requested.user.as_str();
    let is_reserved_user =
        user.starts_with("system:") && user != ANONYMOUS && !user.starts_with(SERVICE_ACCOUNT_PREFIX);
    if is_reserved_user {
        return Some(format!("user {user:?}"));
    }
    requested
        .groups
        .iter()
        .find(|g| is_reserved_group(g))
        .map(|g| format!("group {g:?}"))
}

fn add_implied_groups(requested: &mut Principal) {
    if requested.groups.is_empty()
        && let Some((namespace, _)) = requested
            .user
            .strip_prefix(SERVICE_ACCOUNT_PREFIX)
            .and_then(|r| r.split_once(':'))
    {
        requested.groups = vec![
            "system:serviceaccounts".into(),
            format!("system:serviceaccounts:{namespace}"),
        ];
    }
    let anonymous = requested.user == ANONYMOUS || requested.is_in(UNAUTHENTICATED);
    if !anonymous && !requested.is_in(GROUP_AUTHENTICATED) {
        requested.groups.push(GROUP_AUTHENTICATED.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::impersonation_headers::parse_headers;
    use hanse_api::access::GROUP_TENANT_ADMINS;
    use http::HeaderMap;

    fn admin() -> Principal {
        Principal {
            user: "root".into(),
            groups: vec![GROUP_ADMINS.into()],
            ..Default::default()
        }
    }

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, value.parse().unwrap());
        }
        map
    }

    /// Returns the principal that results from these headers.
    fn impersonate(
        caller: &Principal,
        pairs: &[(&'static str, &'static str)],
        existing: Option<Principal>,
    ) -> Principal {
        let ImpersonationRequest(requested) = parse_headers(&headers(pairs)).unwrap().unwrap();
        assert_eq!(reserved_identity(&requested), None);
        impersonated_principal(caller, &requested, existing)
    }

    #[test]
    fn no_headers_means_no_impersonation() {
        assert_eq!(parse_headers(&headers(&[("accept", "x")])).unwrap(), None);
    }

    #[test]
    fn impersonation_keeps_the_key_scope() {
        let mut scoped = admin();
        scoped.scope = serde_json::from_value(serde_json::json!({ "projects": [{ "project": "x" }] })).unwrap();
        let principal = impersonate(&scoped, &[("impersonate-user", "eve")], None);
        assert_eq!(principal.scope, scoped.scope);
    }

    #[test]
    fn existing_user_keeps_own_groups_and_uid() {
        let eve = Principal {
            user: "eve".into(),
            uid: "u7".into(),
            groups: vec!["loft:team:ops".into(), GROUP_AUTHENTICATED.into()],
            ..Default::default()
        };
        let principal = impersonate(&admin(), &[("impersonate-user", "eve")], Some(eve.clone()));
        assert_eq!(
            (&principal.user, &principal.uid, &principal.groups),
            (&eve.user, &eve.uid, &eve.groups)
        );
        assert!(principal.extra[ORIGINAL_USER][0].contains("root"));
    }

    #[test]
    fn impersonated_principal_records_original_caller() {
        let requested = [
            ("impersonate-user", "eve"),
            ("impersonate-group", "devs"),
            ("impersonate-extra-acme.com%2Fscope", "a"),
            ("impersonate-extra-acme.com%2Fscope", "b"),
        ];
        let principal = impersonate(&admin(), &requested, None);
        assert_eq!(principal.user, "eve");
        assert_eq!(principal.groups, ["devs", "system:authenticated"]);
        assert_eq!(principal.extra["acme.com/scope"], ["a", "b"]);
        assert!(principal.extra[ORIGINAL_USER][0].contains("root"));
        assert!(!principal.is_in(GROUP_ADMINS));
    }

    #[test]
    fn service_accounts_and_anonymous_get_their_groups() {
        let sa = impersonate(&admin(), &[("impersonate-user", "system:serviceaccount:ns:x")], None);
        assert_eq!(
            sa.groups,
            [
                "system:serviceaccounts",
                "system:serviceaccounts:ns",
                "system:authenticated"
            ]
        );
        let anonymous = impersonate(&admin(), &[("impersonate-user", "system:anonymous")], None);
        assert!(anonymous.groups.is_empty());
    }

    #[test]
    fn reserved_identities_are_rejected() {
        for (name, value) in [
            ("impersonate-user", "system:kube-scheduler"),
            ("impersonate-user", "system:node:n"),
            ("impersonate-group", "system:masters"),
            ("impersonate-group", "system:nodes"),
            ("impersonate-group", GROUP_ADMINS),
            ("impersonate-group", GROUP_TENANT_ADMINS),
            ("impersonate-group", "hanse:tenant-role:admin"),
        ] {
            let mut map = headers(&[(name, value)]);
            if name != "impersonate-user" {
                map.insert("impersonate-user", "eve".parse().unwrap());
            }
            let ImpersonationRequest(requested) = parse_headers(&map).unwrap().unwrap();
            assert!(reserved_identity(&requested).is_some(), "{value}");
        }
    }

    #[test]
    fn malformed_headers_are_rejected() {
        for pairs in [
            &[("impersonate-group", "devs")][..],
            &[("impersonate-user", "")],
            &[("impersonate-user", "eve"), ("impersonate-other", "x")],
            &[("impersonate-user", "eve"), ("impersonate-extra-", "x")],
            &[
                ("impersonate-user", "eve"),
                ("impersonate-extra-original-user.hanse.dev", "x"),
            ],
        ] {
            assert_eq!(
                parse_headers(&headers(pairs)).unwrap_err().reason,
                Reason::BadRequest,
                "{pairs:?}"
            );
        }
    }
}
