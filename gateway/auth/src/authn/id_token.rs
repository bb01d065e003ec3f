//! What authentication needs to know about identity providers: their users, and when their sessions ended.

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::LOGIN_SESSIONS;
use hanse_api::resources::user::is_reserved_group;
use hanse_api::resources::{LoginSession, LoginSessionSpec};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Objects, StoredObject};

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

/// Returns the key of a LoginSession object.
pub fn session_key(name: &str) -> ObjectKey {
    ObjectKey::new(&LOGIN_SESSIONS, "", name)
}

/// Decodes a stored LoginSession.
///
/// # Errors
///
/// Returns an error if the stored object cannot be decoded.
pub fn decode_session(stored: &StoredObject) -> ApiResult<LoginSessionSpec> {
    let session: Result<LoginSession, _> = hanse_api::json::from_slice(&stored.value);
    session.map(|session| session.spec).map_err(|_| {
        let message = format!("the stored login session {:?} cannot be read", stored.name);
        Box::new(Status::new(Reason::InternalError, message))
    })
}

/// Returns when a session, or all sessions of an identity, ended according to local state.
pub(crate) async fn ended_at(objects: &Objects, name: &str) -> ApiResult<Option<Timestamp>> {
    let stored = objects.get_local(&session_key(name)).await?;
    Ok(stored
        .as_ref()
        .map(decode_session)
        .transpose()?
        .and_then(|session| session.ended))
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
