//! Identity providers managed through the API. Providers in the servers' configuration files have the same settings.

use crate::meta::Object;
use crate::name;
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An OpenID Connect provider that users can log in with.
pub type IdentityProvider = Object<IdentityProviderSpec, ()>;

/// Maximum number of items in a list field.
pub const MAX_LIST_ITEMS: usize = 100;
/// Maximum length of a text field in bytes, except for the certificates.
pub const MAX_TEXT_BYTES: usize = 1024;
/// Maximum length of the CA certificates in bytes.
pub const MAX_CERTIFICATES_BYTES: usize = 64 * 1024;

/// Configuration of an identity provider. Field names follow vCluster Platform where it has the same field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct IdentityProviderSpec {
    /// Label of the provider's button on the login page.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Issuer URL (`https://...`), exactly as it appears in the provider's tokens.
    pub issuer_url: String,
    /// Client ID that the provider issued for Hanse.
    pub client_id: String,
    /// Client secret that the provider issued. Empty for a public client. It is stored sealed and never returned. An
    /// update that omits it keeps the current secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client_secret: String,
    /// PEM certificates of the CA that signed the provider's TLS certificate. Defaults to each server's system roots.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca_certificates: String,
    /// If true, the provider can be used only for test logins.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Scopes to request in addition to `openid`. If empty: `profile` and `email`, and `groups` and `offline_access` if
    /// the provider lists them. With `offline_access`, a login without a refresh token is rejected.
    pub scopes: Vec<String>,
    /// Claim from which the name of a new user is derived. Defaults to `preferred_username`.
    pub username_claim: String,
    /// Prefix for the names of new users.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username_prefix: String,
    /// Claim that lists the user's groups. Defaults to `groups`.
    pub groups_claim: String,
    /// Patterns of the provider's groups to import. `*` matches any text and is the default.
    pub groups: Vec<String>,
    /// Prefix for the names of imported groups. Defaults to `<name>:`.
    pub groups_prefix: String,
    /// If true, a first login does not create a user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disable_user_creation: bool,
    /// Patterns of the provider's groups whose members may log in. `*` matches any text and is the default.
    pub allowed_groups: Vec<String>,
    /// If set, only users with a verified email address in one of these domains may log in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_domains: Vec<String>,
    /// If true, an email address counts as verified unless the provider states that it is not. Set it only if users
    /// cannot choose their address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trust_email: bool,
    /// If set, the `acr` claim of an ID token must be one of these values. Logins request them in this order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub required_acr: Vec<String>,
    /// If set, the `amr` claim of an ID token must contain one of these methods, such as `mfa`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub required_amr: Vec<String>,
    /// Audiences whose ID tokens the API accepts as credentials. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_audiences: Vec<String>,
}

/// Validates the name and field sizes of a provider. The meaning of the values is checked where they are used.
pub fn validate(provider: &IdentityProvider) -> Vec<Cause> {
    let spec = &provider.spec;
    let mut errors = Vec::new();
    if let Err(reason) = name::check_label(&provider.metadata.name) {
        let text = format!("Invalid value: {:?}: {reason}", provider.metadata.name);
        errors.push(Cause::invalid("metadata.name", text));
    }

    for (field, text, max) in [
        ("displayName", &spec.display_name, MAX_TEXT_BYTES),
        ("issuerUrl", &spec.issuer_url, MAX_TEXT_BYTES),
        ("clientId", &spec.client_id, MAX_TEXT_BYTES),
        ("clientSecret", &spec.client_secret, MAX_TEXT_BYTES),
        ("caCertificates", &spec.ca_certificates, MAX_CERTIFICATES_BYTES),
        ("usernameClaim", &spec.username_claim, MAX_TEXT_BYTES),
        ("usernamePrefix", &spec.username_prefix, MAX_TEXT_BYTES),
        ("groupsClaim", &spec.groups_claim, MAX_TEXT_BYTES),
        ("groupsPrefix", &spec.groups_prefix, MAX_TEXT_BYTES),
    ] {
        if text.len() > max {
            let reason = format!("Too long: may not be more than {max} bytes");
            errors.push(Cause::invalid(format!("spec.{field}"), reason));
        }
    }

    for (field, names) in [
        ("scopes", &spec.scopes),
        ("groups", &spec.groups),
        ("allowedGroups", &spec.allowed_groups),
        ("allowedDomains", &spec.allowed_domains),
        ("requiredAcr", &spec.required_acr),
        ("requiredAmr", &spec.required_amr),
        ("apiAudiences", &spec.api_audiences),
    ] {
        if names.len() > MAX_LIST_ITEMS {
            let reason = format!("Too many: {}: must have at most {MAX_LIST_ITEMS} items", names.len());
            errors.push(Cause::invalid(format!("spec.{field}"), reason));
        }

        // The name of a group is up to the provider.
        if matches!(field, "groups" | "allowedGroups") {
            continue;
        }
        let is_malformed =
            |text: &String| text.is_empty() || text.len() > MAX_TEXT_BYTES || text.contains(char::is_whitespace);
        if let Some(index) = names.iter().position(is_malformed) {
            let reason = format!("Invalid value: {:.100?}: must be a name without spaces", names[index]);
            errors.push(Cause::invalid(format!("spec.{field}[{index}]"), reason));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_and_list_is_bounded() {
        let mut provider = IdentityProvider::default();
        provider.metadata.name = "corp".into();
        let fields = |provider: &IdentityProvider| {
            let errors = validate(provider);
            errors.into_iter().map(|c| c.field).collect::<Vec<_>>()
        };
        assert!(fields(&provider).is_empty());
        provider.spec.scopes = vec!["profile".into(), "a b".into()];
        provider.spec.groups = vec!["Domain Users".into(); MAX_LIST_ITEMS + 1];
        provider.spec.client_id = "x".repeat(MAX_TEXT_BYTES + 1);
        assert_eq!(fields(&provider), ["spec.clientId", "spec.scopes[1]", "spec.groups"]);
        provider.metadata.name = "Corp".into();
        assert_eq!(fields(&provider)[0], "metadata.name");
    }
}
