//! Configuration of an identity provider.

use hanse_api::access::IdentityProvider;
use hanse_api::name::check_label;
use openidconnect::url::Url;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Path segments under `/auth/` that cannot be used as provider IDs.
const RESERVED_IDS: [&str; 6] = ["device", "exchange", "info", "oidc", "password", "token"];

/// An `[[oidc]]` section of `server.toml`, which configures one identity provider. It must be the same on every server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcIssuer {
    /// ID of the provider, a DNS label. The redirect URI to register is `<external_url>/auth/<id>/callback`.
    pub id: String,
    /// Label of the provider's button on the login page.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Issuer URL (`https://...`), exactly as it appears in the provider's tokens.
    pub issuer: String,
    /// Client ID that the provider issued for Hanse.
    pub client_id: String,
    /// File with mode 0600 that contains the client secret. Omit it for a public client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret_file: Option<PathBuf>,
    /// File with the CA certificates that verify the provider. Defaults to the system roots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Scopes to request in addition to `openid`. Defaults to `profile` and `email`, and `groups` and `offline_access`
    /// if the provider lists them. With `offline_access`, a login without a refresh token is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// Claim from which the name of a new user is derived.
    #[serde(default = "default_username_claim")]
    pub username_claim: String,
    /// Prefix for the names of new users.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub username_prefix: String,
    /// Claim that lists the user's groups.
    #[serde(default = "default_groups_claim")]
    pub groups_claim: String,
    /// Patterns of the provider's groups to import. `*` matches any text.
    #[serde(default = "match_all")]
    pub groups: Vec<String>,
    /// Prefix for the names of imported groups, so that one provider cannot assign another's groups. Defaults to
    /// `<id>:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups_prefix: Option<String>,
    /// If true, a first login creates a user.
    #[serde(default = "default_true")]
    pub create_users: bool,
    /// Patterns of the provider's groups whose members may log in. `*` matches any text and is the default.
    #[serde(default = "match_all")]
    pub allowed_groups: Vec<String>,
    /// If set, only users with a verified email address in one of these domains may log in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_domains: Vec<String>,
    /// If true, an email address counts as verified unless the provider states that it is not. Set it only if users
    /// cannot choose their address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub trust_email: bool,
    /// If set, the `acr` claim of an ID token must be one of these values. Logins request them in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_acr: Vec<String>,
    /// If set, the `amr` claim of an ID token must contain one of these methods, such as `mfa`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_amr: Vec<String>,
    /// Audiences whose ID tokens the API accepts as credentials. Defaults to none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_audiences: Vec<String>,
    /// If true, the provider can be used only for test logins.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub disabled: bool,
}

impl From<&IdentityProvider> for OidcIssuer {
    /// Converts an IdentityProvider object. Its defaults were applied when it was written.
    fn from(provider: &IdentityProvider) -> Self {
        let spec = provider.spec.clone();
        Self {
            id: provider.metadata.name.clone(),
            display_name: spec.display_name,
            issuer: spec.issuer_url,
            client_id: spec.client_id,
            client_secret_file: None,
            ca_file: None,
            scopes: Some(spec.scopes).filter(|scopes| !scopes.is_empty()),
            username_claim: spec.username_claim,
            username_prefix: spec.username_prefix,
            groups_claim: spec.groups_claim,
            groups: spec.groups,
            groups_prefix: Some(spec.groups_prefix),
            create_users: !spec.disable_user_creation,
            allowed_groups: spec.allowed_groups,
            allowed_domains: spec.allowed_domains,
            trust_email: spec.trust_email,
            required_acr: spec.required_acr,
            required_amr: spec.required_amr,
            api_audiences: spec.api_audiences,
            disabled: spec.disabled,
        }
    }
}

/// Returns the IdentityProvider field that corresponds to a key of the configuration file.
pub fn api_field_for(key: &str) -> &'static str {
    match key {
        "id" => "metadata.name",
        "issuer" => "spec.issuerUrl",
        "client_id" => "spec.clientId",
        "api_audiences" => "spec.apiAudiences",
        "groups_prefix" => "spec.groupsPrefix",
        _ => "spec",
    }
}

/// Returns the claim that names the user by default.
pub fn default_username_claim() -> String {
    "preferred_username".into()
}

/// Returns the claim that lists the groups by default.
pub fn default_groups_claim() -> String {
    "groups".into()
}

/// Returns the patterns that match everything.
pub fn match_all() -> Vec<String> {
    vec!["*".into()]
}

const fn default_true() -> bool {
    true
}

impl OidcIssuer {
    /// Validates the settings and returns the key and message of each error.
    pub fn validate(&self) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        if let Err(reason) = check_label(&self.id) {
            errors.push(("id", format!("{:?}: {reason}", self.id)));
        } else if RESERVED_IDS.contains(&self.id.as_str()) {
            errors.push(("id", format!("{:?} is reserved: choose another ID", self.id)));
        }

        match Url::parse(&self.issuer) {
            Ok(url) if url.scheme() == "https" && url.query().is_none() && url.fragment().is_none() => {}
            Ok(_) => errors.push(("issuer", "must begin with https:// and have no query".into())),
            Err(error) => errors.push(("issuer", format!("{:?} is not a valid URL: {error}", self.issuer))),
        }

        if self.client_id.is_empty() {
            errors.push(("client_id", "must be the client ID that the provider issued".into()));
        }
        if self.api_audiences.iter().any(String::is_empty) {
            errors.push(("api_audiences", "an audience is empty".into()));
        }
        if self.groups_prefix().starts_with("system:") {
            errors.push(("groups_prefix", "must not begin with system:".into()));
        }
        errors
    }

    /// Returns the display name, or the ID if there is none.
    pub(crate) fn title(&self) -> &str {
        if self.display_name.is_empty() {
            &self.id
        } else {
            &self.display_name
        }
    }

    /// Returns the prefix for the names of imported groups.
    pub(crate) fn groups_prefix(&self) -> String {
        self.groups_prefix.clone().unwrap_or_else(|| format!("{}:", self.id))
    }
}

/// Returns true if `text` matches any of `patterns`. The only wildcard is `*`, which matches any text, including none.
pub(crate) fn matches_any_pattern(patterns: &[String], text: &str) -> bool {
    patterns.iter().any(|pattern| matches_pattern(pattern, text))
}

fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(mut text) = text.strip_prefix(head) else {
        return false;
    };

    let mut parts: Vec<&str> = rest.split('*').collect();
    let tail = parts.pop().unwrap_or_default();
    for part in parts {
        // The first occurrence is always safe to use, because the `*` absorbs everything before it.
        match text.find(part) {
            Some(at) => text = &text[at + part.len()..],
            None => return false,
        }
    }
    text.ends_with(tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_issuer() -> OidcIssuer {
        serde_json::from_value(serde_json::json!({
            "id": "corp", "issuer": "https://id.example.com", "client_id": "hanse",
        }))
        .unwrap()
    }

    #[test]
    fn errors_name_their_keys() {
        assert_eq!(valid_issuer().validate(), []);
        let keys = |issuer: OidcIssuer| issuer.validate().into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        for (key, bad) in [
            (
                "id",
                OidcIssuer {
                    id: "A".into(),
                    ..valid_issuer()
                },
            ),
            (
                "id",
                OidcIssuer {
                    id: "device".into(),
                    ..valid_issuer()
                },
            ),
            (
                "issuer",
                OidcIssuer {
                    issuer: "http://id.example.com".into(),
                    ..valid_issuer()
                },
            ),
            (
                "issuer",
                OidcIssuer {
                    issuer: "https://id.example.com/?a=b".into(),
                    ..valid_issuer()
                },
            ),
            (
                "issuer",
                OidcIssuer {
                    issuer: "id".into(),
                    ..valid_issuer()
                },
            ),
            (
                "client_id",
                OidcIssuer {
                    client_id: String::new(),
                    ..valid_issuer()
                },
            ),
            (
                "api_audiences",
                OidcIssuer {
                    api_audiences: vec![String::new()],
                    ..valid_issuer()
                },
            ),
            (
                "groups_prefix",
                OidcIssuer {
                    groups_prefix: Some("system:hanse:".into()),
                    ..valid_issuer()
                },
            ),
        ] {
            assert_eq!(keys(bad), [key]);
        }
    }

    #[test]
    fn star_matches_any_text() {
        for (pattern, text, want) in [
            ("*", "", true),
            ("*", "any", true),
            ("eng", "eng", true),
            ("eng", "eng-1", false),
            ("eng-*", "eng-1", true),
            ("eng-*", "ops-1", false),
            ("*-admins", "eng-admins", true),
            ("*-admins", "eng-admins-not", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "ac", false),
            ("ab*ba", "aba", false),
            ("", "x", false),
        ] {
            assert_eq!(
                matches_any_pattern(&[pattern.to_owned()], text),
                want,
                "{pattern} {text}"
            );
        }
    }
}
