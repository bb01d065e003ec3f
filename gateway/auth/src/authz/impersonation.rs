//! Parses and authorizes a caller's `Impersonate-*` headers.
//!
//! The headers are read once here and never forwarded. Upstream servers see the resulting principal, which records the
//! original caller.

use super::Authenticator;
use crate::apiserver::backend::Backend;
use crate::authz::authorize;
use crate::insider::{self, UNAUTHENTICATED, is_reserved_group};
use hanse_api::access::{GROUP_ADMINS, GROUP_AUTHENTICATED, Principal, Target};
use hanse_api::kinds::USERS;
use hanse_api::status::{Reason, Status};
use http::HeaderMap;
use std::collections::BTreeMap;

/// Extra attribute that records the original caller of an impersonated request. Callers may not set it.
pub(crate) const ORIGINAL_USER: &str = "original-user.hanse.dev";
const HEADER_PREFIX: &str = "impersonate-";
const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";
const ANONYMOUS: &str = "system:anonymous";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
/// Maximum number of impersonation headers per request.
const MAX_HEADERS: usize = 256;

/// The identity that a caller asks to impersonate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImpersonationRequest(Principal);

/// Returns the principal that a request runs as.
///
/// Platform administrators may impersonate any user with any groups. So may an administrator of the target cluster, in
/// that cluster. Other callers may impersonate only existing users on whom they have the verb `impersonate`, and cannot
/// choose the groups.
pub(crate) async fn effective_principal(
    (authenticator, backend): (&Authenticator, &Backend),
    caller: &Principal,
    impersonation: Option<&ImpersonationRequest>,
    target: Option<&Target<'_>>,
) -> Result<Principal, Box<Status>> {
    let Some(ImpersonationRequest(requested)) = impersonation else {
        return Ok(caller.clone());
    };
    let admin = caller.is_in(GROUP_ADMINS);
    let administered = match target.filter(|_| !admin) {
        Some(target) if insider::is_cluster_admin(backend, caller, target).await => Some(target),
        _ => None,
    };
    if !admin && administered.is_none() {
        authorize_impersonation(backend, caller, requested).await?;
    }
    if let Some(reserved) = reserved_identity(requested) {
        return Err(forbidden(format!(
            "User {:?} cannot impersonate {reserved}: it is reserved",
            caller.user
        )));
    }
    let existing = match (requested.groups.as_slice(), administered) {
        ([], None) => authenticator.impersonated_user(&requested.user).await?,
        ([], Some(target)) => cluster_user(authenticator, backend, &requested.user, target).await,
        _ => None,
    };
    if !admin && administered.is_none() && existing.is_none() {
        return Err(forbidden(format!(
            "cannot impersonate user {:?}: the user does not exist",
            requested.user
        )));
    }
    Ok(impersonated_principal(caller, requested, existing))
}

/// Returns the principal of a user who has access to the target cluster. Other users are treated as unknown, so that
/// the cluster's administrators learn nothing about them.
async fn cluster_user(
    authenticator: &Authenticator,
    backend: &Backend,
    name: &str,
    target: &Target<'_>,
) -> Option<Principal> {
    let existing = authenticator.impersonated_user(name).await.ok()??;
    insider::can_access(backend, &existing, target)
        .await
        .then_some(existing)
}

async fn authorize_impersonation(
    backend: &Backend,
    caller: &Principal,
    requested: &Principal,
) -> Result<(), Box<Status>> {
    let target = Target::Resource {
        group: USERS.group,
        resource: USERS.plural,
        subresource: None,
        namespace: None,
        name: Some(&requested.user),
    };
    authorize(backend, caller, &["impersonate"], &target).await?;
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
    let original = serde_json::json!({ "username": caller.user, "uid": caller.uid, "groups": caller.groups });
    principal
        .extra
        .insert(ORIGINAL_USER.to_owned(), vec![original.to_string()]);
    principal
}

fn forbidden(message: String) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, message))
}

fn bad_request(message: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, message))
}

/// Parses the impersonation headers. Returns `None` if there are none.
pub(crate) fn parse_headers(headers: &HeaderMap) -> Result<Option<ImpersonationRequest>, Box<Status>> {
    let mut requested = Principal::default();
    let (mut has_headers, mut user) = (false, None);
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (count, (name, value)) in headers
        .iter()
        .filter(|(n, _)| n.as_str().starts_with(HEADER_PREFIX))
        .enumerate()
    {
        has_headers = true;
        let text = std::str::from_utf8(value.as_bytes())
            .map_err(|_| bad_request(format!("header {name} is not UTF-8")))?
            .to_owned();
        if count >= MAX_HEADERS {
            return Err(bad_request(format!("more than {MAX_HEADERS} impersonation headers")));
        }
        match name.as_str() {
            "impersonate-user" => user = user.or(Some(text)),
            "impersonate-group" => requested.groups.push(text),
            "impersonate-uid" => requested.uid = text,
            other => match other.strip_prefix(EXTRA_HEADER_PREFIX) {
                Some(key) if !key.is_empty() => {
                    let key = crate::query::decode(key, false)
                        .map_err(bad_request)?
                        .to_ascii_lowercase();
                    extra.entry(key).or_default().push(text);
                }
                Some(_) | None => return Err(bad_request(format!("unknown impersonation header {name}"))),
            },
        }
    }
    if !has_headers {
        return Ok(None);
    }
    requested.user = user
        .filter(|u| !u.is_empty())
        .ok_or_else(|| bad_request("impersonation needs a user: Impersonate-User is missing"))?;
    if extra.keys().any(|k| k.ends_with("hanse.dev")) {
        return Err(bad_request("extra keys of hanse.dev are set by the gateway only"));
    }
    requested.extra = extra;
    Ok(Some(ImpersonationRequest(requested)))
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
    use hanse_api::access::GROUP_TENANT_ADMINS;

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
