//! Objects of Hanse's own OpenID provider: `management.loft.sh/v1` OIDCClient, grants and signing keys.

use crate::meta::Object;
use crate::status::Cause;
use crate::time::Timestamp;
use data_encoding::HEXLOWER;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// An application that uses Hanse as its identity provider.
pub type OidcClient = Object<OidcClientSpec, ()>;

/// Minimum length of a client secret. Only a fast hash is stored, which is safe only for secrets that cannot be
/// guessed.
pub const MIN_SECRET_LEN: usize = 32;
/// Maximum length of a client secret.
pub const MAX_SECRET_LEN: usize = 256;
/// Maximum number of redirect URIs per client.
pub const MAX_REDIRECT_URIS: usize = 32;
/// Maximum length of a redirect URI.
pub const MAX_REDIRECT_URI_LEN: usize = 512;

/// Configuration of an OIDC client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OidcClientSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The `client_id`. It always equals the object's name, which makes it unique.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client_id: String,
    /// Random client secret of at least 32 characters. Only its hash is stored, and it is never returned.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client_secret: String,
    /// SHA-256 of the client secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(skip)]
    pub client_secret_sha256: String,
    /// True for a public client, which has no secret, such as an application that runs on users' machines.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// Allowed redirect URIs, compared exactly. Each must use HTTPS, or HTTP on a loopback address.
    #[serde(rename = "redirectURIs")]
    pub redirect_uris: Vec<String>,
}

/// Sets the default ID, and replaces the secret with its hash. An update without a secret keeps the hash, unless the
/// client becomes public.
pub fn prepare_client(old: Option<&OidcClient>, new: &mut OidcClient) {
    let spec = &mut new.spec;
    if spec.client_id.is_empty() {
        spec.client_id.clone_from(&new.metadata.name);
    }

    // Never accept a hash from the client.
    spec.client_secret_sha256 = match old {
        Some(old) if !spec.public => old.spec.client_secret_sha256.clone(),
        _ => String::new(),
    };

    // An invalid secret is left in place for validation to reject.
    if is_client_secret(&spec.client_secret) && !spec.public {
        let secret = std::mem::take(&mut spec.client_secret);
        spec.client_secret_sha256 = HEXLOWER.encode(&Sha256::digest(secret));
    }
}

/// Validates a client, except for the syntax of its redirect URIs, and returns all errors.
pub fn validate_client(client: &OidcClient) -> Vec<Cause> {
    let spec = &client.spec;
    let mut errors = Vec::new();
    if spec.client_id != client.metadata.name {
        let text = format!(
            "Invalid value: {:?}: must be omitted or equal the object's name, {:?}",
            spec.client_id, client.metadata.name
        );
        errors.push(Cause::invalid("spec.clientId", text));
    }

    // A valid secret has already been replaced by its hash, so any remaining secret is invalid.
    if !spec.client_secret.is_empty() {
        let text = format!(
            "Invalid value: must be {MIN_SECRET_LEN} to {MAX_SECRET_LEN} random visible ASCII characters, or \
             omitted for a public client"
        );
        errors.push(Cause::invalid("spec.clientSecret", text));
    } else if spec.client_secret_sha256.is_empty() && !spec.public {
        let text = "Required value: a random secret, or `public: true` for a client that cannot keep a secret";
        errors.push(Cause::invalid("spec.clientSecret", text));
    }

    if spec.redirect_uris.is_empty() || spec.redirect_uris.len() > MAX_REDIRECT_URIS {
        let text = format!("Invalid value: must have 1 to {MAX_REDIRECT_URIS} redirect URIs");
        errors.push(Cause::invalid("spec.redirectURIs", text));
    }
    errors
}

/// Returns true if `text` is a valid client secret.
pub fn is_client_secret(text: &str) -> bool {
    (MIN_SECRET_LEN..=MAX_SECRET_LEN).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic())
}

/// A user's login to an OIDC client. Deleting it invalidates all tokens issued for that login. The name starts with the
/// expiry time, so the oldest grants sort first.
pub type OidcGrant = Object<OidcGrantSpec, ()>;

/// User, client and lifetime of a grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OidcGrantSpec {
    /// Name of the user.
    pub user: String,
    /// UID of the user.
    pub user_uid: String,
    /// Name of the client.
    pub client: String,
    /// UID of the client, so that a later client with the same name cannot use the grant.
    pub client_uid: String,
    /// Scopes granted to the client.
    pub scopes: Vec<String>,
    /// Time at which the user authenticated, if a new login was required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_time: Option<Timestamp>,
    /// Identity provider session that the grant derives from. The grant ends with that session.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub session: String,
    /// Email address that the identity provider verified.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub verified_email: String,
    /// Number of refreshes so far. Use of an older refresh token means that it was stolen or that a response was lost.
    pub refresh_count: u64,
    /// Time of the last refresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_refresh: Option<Timestamp>,
    /// Time at which the grant expires.
    pub expires: Timestamp,
}

/// A token signing key. There is one per rotation period, named after the period's number.
pub type OidcKey = Object<OidcKeySpec, ()>;

/// An RSA key pair for signing tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OidcKeySpec {
    /// Key ID used in tokens, which is a hash of the public key.
    pub kid: String,
    /// RSA modulus, in base64url.
    pub n: String,
    /// RSA public exponent, in base64url.
    pub e: String,
    /// The sealed private key. Never returned.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(skip)]
    pub sealed: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_reports_every_error() {
        let mut client = OidcClient::default();
        client.metadata.name = "grafana".into();
        let fields = |client: &OidcClient| {
            let errors = validate_client(client);
            errors.into_iter().map(|c| c.field).collect::<Vec<_>>()
        };
        assert_eq!(
            fields(&client),
            ["spec.clientId", "spec.clientSecret", "spec.redirectURIs"]
        );
        client.spec.client_id = "grafana".into();
        client.spec.public = true;
        client.spec.redirect_uris = vec!["https://grafana.example.com/cb".into()];
        assert!(fields(&client).is_empty());
        client.spec.client_secret = "short".into();
        assert_eq!(fields(&client), ["spec.clientSecret"], "an unhashed secret is invalid");
        assert!(is_client_secret(&"a".repeat(32)));
        for bad in ["a".repeat(31), "a".repeat(257), format!("{} b", "a".repeat(40))] {
            assert!(!is_client_secret(&bad));
        }
    }
}
