//! What authentication needs to know about identity providers: their users, and when their sessions ended.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::LoginSession;
use hanse_api::access::user::is_reserved_group;
use hanse_api::status::ApiResult;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::Objects;

/// Number of hex digits of the hash in an identity name (160 bits).
const NAME_DIGITS: usize = 40;

/// A user at an identity provider, as described by verified claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalUser {
    /// Issuer.
    pub issuer: String,
    /// Subject.
    pub subject: String,
    /// Name that a newly created user would get.
    pub user: String,
    /// Human-readable name.
    pub display_name: String,
    /// Email address, if the provider has verified it.
    pub email: String,
    /// Imported groups with their prefix, sorted and deduplicated.
    pub groups: Vec<String>,
    /// Prefix of this provider's group names.
    pub groups_prefix: String,
    /// Name of the provider session. Empty if the provider sends no session ID.
    pub session: String,
    /// Time at which the token was issued.
    pub issued: Timestamp,
    /// Time at which the user last authenticated at the provider, if reported.
    pub auth_time: Option<Timestamp>,
}

impl ExternalUser {
    /// Returns the user's provider groups after this login. This provider's groups in `previous` are replaced, and
    /// those of other providers are kept. Reserved groups are never imported.
    pub fn sso_groups(&self, previous: &[String]) -> Vec<String> {
        let is_from_provider =
            |group: &&String| self.groups_prefix.is_empty() || group.starts_with(&self.groups_prefix);
        let is_reserved = |group: &&String| is_reserved_group(group) || group.starts_with("system:");
        let others = previous.iter().filter(|group| !is_from_provider(group));
        others
            .chain(self.groups.iter().filter(|group| !is_reserved(group)))
            .cloned()
            .collect()
    }
}

/// Returns the name of the Identity object for an account. Issuer and subject are separated by a byte that neither can
/// contain.
pub fn identity_name(issuer: &str, subject: &str) -> String {
    let hash = sha256_hex(format!("{issuer}\0{subject}").as_bytes());
    format!("id-{}", &hash[..NAME_DIGITS])
}

/// Reason why a login or token was not accepted.
#[derive(Debug)]
pub enum ProviderError {
    /// The provider is unreachable.
    Unreachable(String),
    /// The provider's response or the browser's request is invalid.
    Refused(String),
}

/// Returns when a session, or all sessions of an identity, ended according to local state.
pub(crate) async fn ended_at(objects: &Objects, name: &str) -> ApiResult<Option<Timestamp>> {
    let session = objects.api::<LoginSession>().local().get_opt(name).await?;
    Ok(session.and_then(|session| session.spec.ended))
}

/// Verifies ID tokens that are presented as API credentials.
#[async_trait]
pub trait IdTokenVerifier: Send + Sync {
    /// Verifies a token, and returns its user and expiry time.
    ///
    /// # Errors
    ///
    /// Returns an error if no provider accepts the token, or if its provider is unreachable.
    async fn verify_bearer(&self, token: &str) -> Result<(ExternalUser, Timestamp), ProviderError>;
}
