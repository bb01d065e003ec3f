//! Maps a provider's claims to a user name, email address and groups.

use super::settings::{OidcIssuer, matches_any_pattern};
use hanse_api::Timestamp;
use hanse_auth::authn::id_token::{ExternalUser, ProviderError};
use hanse_crypto::pki::sha256_hex;
use serde_json::{Map, Value};

/// Maximum number of groups imported per user.
const MAX_GROUPS: usize = 500;
/// Maximum length of a user name.
const MAX_NAME_LEN: usize = 63;

/// Reason why claims do not map to a user. The message is shown to the user.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimsError {
    /// The claims show that the account may not log in.
    NotAllowed(String),
    /// The claims are malformed or incomplete.
    Unusable(String),
}

impl From<ClaimsError> for ProviderError {
    fn from(error: ClaimsError) -> Self {
        let (ClaimsError::NotAllowed(reason) | ClaimsError::Unusable(reason)) = error;
        Self::Refused(reason)
    }
}

/// Maps verified claims to a user.
pub(crate) fn map_claims(settings: &OidcIssuer, claims: &Map<String, Value>) -> Result<ExternalUser, ClaimsError> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str).unwrap_or_default();
    let subject = text("sub");
    if subject.is_empty() || subject.contains('\0') {
        return Err(ClaimsError::Unusable(
            "the identity provider did not identify you: its response has no sub claim".into(),
        ));
    }

    let is_verified = is_email_verified(settings, claims);
    let email = if is_verified { text("email") } else { "" };
    let provider_groups = groups_claim(settings, claims).map_err(ClaimsError::Unusable)?;
    check_allowed(settings, email, &provider_groups).map_err(ClaimsError::NotAllowed)?;

    let prefix = settings.groups_prefix();
    let mut groups: Vec<String> = provider_groups
        .iter()
        .filter(|group| matches_any_pattern(&settings.groups, group))
        .map(|group| format!("{prefix}{group}"))
        .collect();
    groups.sort();
    groups.dedup();
    if groups.len() > MAX_GROUPS {
        return Err(ClaimsError::Unusable(format!(
            "you are in {} groups at the identity provider, but at most {MAX_GROUPS} can be imported: an \
             administrator must narrow them with `groups` of [[oidc]]",
            groups.len()
        )));
    }

    let preferred = [text(&settings.username_claim), text("email"), subject];
    let preferred = preferred.into_iter().find(|w| !w.is_empty()).unwrap_or(subject);
    Ok(ExternalUser {
        issuer: settings.issuer.clone(),
        subject: subject.to_owned(),
        user: user_name(&settings.username_prefix, preferred, subject),
        display_name: text("name").to_owned(),
        email: email.to_owned(),
        groups,
        groups_prefix: prefix,
        // These fields are filled in from the signed token.
        session: String::new(),
        issued: Timestamp::default(),
        auth_time: None,
    })
}

/// Checks that the claims of a signed ID token show the required second factor.
pub(crate) fn check_second_factor(settings: &OidcIssuer, claims: &Map<String, Value>) -> Result<(), ProviderError> {
    for (claim, accepted) in [("acr", &settings.required_acr), ("amr", &settings.required_amr)] {
        let stated: Vec<&str> = match claims.get(claim) {
            Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
            other => other.and_then(Value::as_str).into_iter().collect(),
        };
        if !accepted.is_empty() && !accepted.iter().any(|value| stated.contains(&value.as_str())) {
            return Err(ProviderError::Refused(format!(
                "this installation requires a second factor: sign out at the identity provider and log in with one. \
                 The claim {claim} must have one of {accepted:?}, but has {stated:?}"
            )));
        }
    }
    Ok(())
}

/// Returns true for the ways in which providers spell a boolean claim that is set.
fn is_true(value: &Value) -> bool {
    *value == true || *value == 1 || value == "true" || value == "1"
}

/// Returns true if the email address is verified. Entra ID states that in `xms_edov`, if at all.
fn is_email_verified(settings: &OidcIssuer, claims: &Map<String, Value>) -> bool {
    let stated = claims.get("email_verified").or_else(|| claims.get("xms_edov"));
    stated.map_or(settings.trust_email, is_true)
}

/// Returns true if the provider has left out groups that matter here, as Entra ID does above 200 of them.
fn has_group_overage(settings: &OidcIssuer, claims: &Map<String, Value>) -> bool {
    let name = settings.groups_claim.as_str();
    let is_distributed = claims
        .get("_claim_names")
        .is_some_and(|names| names.get(name).is_some());
    let is_omitted = name == "groups" && claims.get("hasgroups").is_some_and(is_true);
    let uses_groups = !settings.groups.is_empty() || !allows_all_groups(settings);
    uses_groups && (is_distributed || is_omitted)
}

fn allows_all_groups(settings: &OidcIssuer) -> bool {
    settings.allowed_groups.iter().any(|group| group == "*")
}

/// Reads the groups claim, which is a list of strings or a single string.
fn groups_claim(settings: &OidcIssuer, claims: &Map<String, Value>) -> Result<Vec<String>, String> {
    let malformed = || {
        format!(
            "the identity provider's claim {:?} is not a list of strings",
            settings.groups_claim
        )
    };
    match claims.get(&settings.groups_claim) {
        None | Some(Value::Null) if has_group_overage(settings, claims) => Err(
            "the identity provider left out your groups, because you are in too many: an administrator must have it \
             send only the groups that are assigned to this application, or use app roles and set the groups claim to \
             `roles`"
                .into(),
        ),
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(Value::String(one)) => Ok(vec![one.clone()]),
        Some(Value::Array(list)) => list
            .iter()
            .map(|item| item.as_str().map(str::to_owned).ok_or_else(malformed))
            .collect(),
        Some(_) => Err(malformed()),
    }
}

fn check_allowed(settings: &OidcIssuer, email: &str, groups: &[String]) -> Result<(), String> {
    let is_allowed = |group: &String| matches_any_pattern(&settings.allowed_groups, group);
    if !allows_all_groups(settings) && !groups.iter().any(is_allowed) {
        return Err("you are in none of the groups that may log in here (`allowed_groups` of [[oidc]])".into());
    }

    let domain = email.rsplit_once('@').map(|(_, domain)| domain).unwrap_or_default();
    let fits = |allowed: &String| allowed.eq_ignore_ascii_case(domain);
    if !settings.allowed_domains.is_empty() && !settings.allowed_domains.iter().any(fits) {
        return Err(
            "you have no verified address in a domain that may log in here (`allowed_domains` of [[oidc]])".into(),
        );
    }
    Ok(())
}

/// Derives a valid user name: lower-case letters, digits, dots and dashes.
fn user_name(prefix: &str, preferred: &str, subject: &str) -> String {
    let sanitize = |c: char| {
        let c = c.to_ascii_lowercase();
        if c.is_ascii_lowercase() || c.is_ascii_digit() || c == '.' {
            c
        } else {
            '-'
        }
    };
    let sanitized: String = format!("{prefix}{preferred}")
        .chars()
        .map(sanitize)
        .take(MAX_NAME_LEN)
        .collect();

    // Each dot-separated part must start and end with a letter or digit.
    let parts: Vec<&str> = sanitized
        .split('.')
        .map(|p| p.trim_matches('-'))
        .filter(|p| !p.is_empty())
        .collect();
    let name = parts.join(".");
    if name.is_empty() {
        return format!("user-{}", &sha256_hex(subject.as_bytes())[..12]);
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_auth::authn::id_token::identity_name;
    use proptest::prelude::*;
    use serde_json::json;

    fn settings(overrides: &Value) -> OidcIssuer {
        let mut all = json!({ "id": "corp", "issuer": "https://id.example.com", "client_id": "hanse" });
        for (key, value) in overrides.as_object().unwrap() {
            all[key] = value.clone();
        }
        serde_json::from_value(all).unwrap()
    }

    fn map_test_claims(overrides: &Value, claims: &Value) -> Result<ExternalUser, ClaimsError> {
        map_claims(&settings(overrides), claims.as_object().unwrap())
    }

    #[test]
    fn claims_are_mapped_to_a_user() {
        let claims = json!({
            "sub": "8f1", "preferred_username": "Ann.Lee@Corp", "name": "Ann Lee", "email": "ann@corp.example",
            "email_verified": true, "groups": ["devs", "ops", "devs"],
        });
        let ann = map_test_claims(&json!({}), &claims).unwrap();
        assert_eq!(ann.user, "ann.lee-corp");
        assert_eq!(
            (ann.display_name.as_str(), ann.email.as_str()),
            ("Ann Lee", "ann@corp.example")
        );
        assert_eq!(ann.groups, ["corp:devs", "corp:ops"]);
        let narrow =
            json!({ "groups": ["d*"], "groups_prefix": "", "username_prefix": "x-", "username_claim": "name" });
        let ann = map_test_claims(&narrow, &claims).unwrap();
        assert_eq!((ann.user.as_str(), ann.groups), ("x-ann-lee", vec!["devs".to_owned()]));
    }

    #[test]
    fn unverified_email_is_ignored() {
        let claims = json!({ "sub": "1", "email": "root@corp.example", "email_verified": false });
        assert_eq!(map_test_claims(&json!({}), &claims).unwrap().email, "");
        assert!(map_test_claims(&json!({ "allowed_domains": ["corp.example"] }), &claims).is_err());
        let claims = json!({ "sub": "1", "email": "root@corp.example", "email_verified": true });
        assert!(map_test_claims(&json!({ "allowed_domains": ["CORP.example"] }), &claims).is_ok());
        assert!(map_test_claims(&json!({ "allowed_domains": ["orp.example"] }), &claims).is_err());
    }

    #[test]
    fn email_is_verified_by_xms_edov_or_trusted_unless_the_provider_denies_it() {
        for (trust_email, mut claims, is_verified) in [
            (false, json!({}), false),
            (false, json!({ "xms_edov": true }), true),
            (false, json!({ "xms_edov": "1" }), true),
            (false, json!({ "xms_edov": true, "email_verified": false }), false),
            (true, json!({}), true),
            (true, json!({ "xms_edov": false }), false),
            (true, json!({ "email_verified": false }), false),
        ] {
            claims["sub"] = "1".into();
            claims["email"] = "ann@corp.example".into();
            let user = map_test_claims(&json!({ "trust_email": trust_email }), &claims).unwrap();
            assert_eq!(!user.email.is_empty(), is_verified, "{trust_email} {claims}");
        }
    }

    #[test]
    fn group_overage_is_refused_if_groups_matter() {
        let distributed = json!({ "sub": "1", "_claim_names": { "groups": "src1" }, "roles": ["dev"] });
        let omitted = json!({ "sub": "1", "hasgroups": true, "roles": ["dev"] });
        for claims in [distributed, omitted] {
            for overrides in [json!({}), json!({ "groups": [], "allowed_groups": ["eng"] })] {
                let error = map_test_claims(&overrides, &claims).unwrap_err();
                assert!(matches!(error, ClaimsError::Unusable(reason) if reason.contains("app roles")));
            }
            assert!(map_test_claims(&json!({ "groups": [] }), &claims).is_ok());
            let by_role = map_test_claims(&json!({ "groups_claim": "roles" }), &claims).unwrap();
            assert_eq!(by_role.groups, ["corp:dev"]);
        }
    }

    #[test]
    fn second_factor_needs_one_value_of_each_required_claim() {
        let both = json!({ "required_acr": ["gold", "silver"], "required_amr": ["mfa", "hwk"] });
        for (overrides, claims, is_accepted) in [
            (&json!({}), json!({}), true),
            (&both, json!({ "acr": "silver", "amr": ["pwd", "hwk"] }), true),
            (&both, json!({ "acr": "bronze", "amr": ["mfa"] }), false),
            (&both, json!({ "acr": "gold", "amr": ["pwd"] }), false),
            (&both, json!({ "acr": "gold" }), false),
            (&both, json!({ "amr": ["mfa"] }), false),
        ] {
            let result = check_second_factor(&settings(overrides), claims.as_object().unwrap());
            assert_eq!(result.is_ok(), is_accepted, "{claims}");
        }
    }

    #[test]
    fn malformed_groups_claim_is_an_error() {
        assert!(map_test_claims(&json!({}), &json!({ "sub": "1", "groups": { "a": 1 } })).is_err());
        assert!(map_test_claims(&json!({}), &json!({ "sub": "1", "groups": ["a", 1] })).is_err());
        assert_eq!(
            map_test_claims(&json!({}), &json!({ "sub": "1", "groups": "a" }))
                .unwrap()
                .groups,
            ["corp:a"]
        );
        let many: Vec<String> = (0..=MAX_GROUPS).map(|i| format!("g{i}")).collect();
        assert!(map_test_claims(&json!({}), &json!({ "sub": "1", "groups": many })).is_err());
        assert!(map_test_claims(&json!({ "groups": ["g1"] }), &json!({ "sub": "1", "groups": many })).is_ok());
    }

    #[test]
    fn login_replaces_only_the_groups_of_its_provider() {
        let previous = ["other:a", "corp:old", "corp:devs"].map(str::to_owned);
        let claims = json!({ "sub": "1", "groups": ["devs", "new"] });
        let ann = map_test_claims(&json!({}), &claims).unwrap();
        assert_eq!(ann.sso_groups(&previous), ["other:a", "corp:devs", "corp:new"]);
        let claims =
            json!({ "sub": "1", "groups": ["system:hanse:admins", "loft:team:a", "hanse:tenant-admins", "x"] });
        let eve = map_test_claims(&json!({ "groups_prefix": "" }), &claims).unwrap();
        assert_eq!(
            eve.sso_groups(&previous),
            ["x"],
            "a provider must not grant administrator groups"
        );
    }

    #[test]
    fn only_allowed_groups_may_log_in() {
        let only = json!({ "allowed_groups": ["eng-*"], "groups": [] });
        assert!(map_test_claims(&only, &json!({ "sub": "1", "groups": ["ops"] })).is_err());
        assert!(map_test_claims(&only, &json!({ "sub": "1" })).is_err());
        assert!(
            map_test_claims(&only, &json!({ "sub": "1", "groups": ["eng-1"] }))
                .unwrap()
                .groups
                .is_empty()
        );
        assert!(
            map_test_claims(&json!({}), &json!({ "name": "Ann" })).is_err(),
            "the sub claim is required"
        );
    }

    #[test]
    fn two_issuers_never_share_an_identity() {
        let names = [("https://a", "b"), ("https://a", "c"), ("https://ab", "b")].map(|(i, s)| identity_name(i, s));
        assert!(names[0] != names[1] && names[0] != names[2]);
        assert!(names.iter().all(|n| hanse_api::name::check_label(n).is_ok()));
    }

    proptest! {
        #[test]
        fn any_claim_yields_a_valid_user_name(preferred in ".{1,80}", prefix in "[a-z-]{0,4}") {
            let name = user_name(&prefix, &preferred, "subject");
            prop_assert!(hanse_api::name::check_subdomain(&name).is_ok(), "{name:?}");
        }
    }
}
