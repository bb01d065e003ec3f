//! Authentication of access keys, scoped tokens and ID tokens.
//!
//! Every request looks up its access key in this server's applied state. A cached result is used only if no change
//! of the kinds that it was read from was applied since. A revoked or disabled key therefore stops working as soon as
//! this server applies the change. Long-running requests are notified of changes ([`crate::permission_changes`]).

pub mod activity;
mod bearer;
pub mod binding;
pub mod browser;
pub mod certificate;
pub mod cookie;
pub mod derive;
pub mod id_token;
pub mod impersonation_headers;
pub mod keys;
mod regional;
mod scoped;
pub mod service_account;
pub mod sessions;
mod tenant_keys;

pub use bearer::{ENROLMENT_TOKEN_PREFIX, SCOPED_TOKEN_PREFIX, enrolment_token};
pub(crate) use bearer::{PresentedKey, parse_access_key};
pub use hanse_api::access::access_key::{ACCESS_KEY_PREFIX, access_key};
pub use scoped::ScopedToken;

use crate::delegations::Delegations;
use crate::freshness::Freshness;
use crate::rbac_cache::{LookupCache, RbacCache};
use crate::sealed::open;
use activity::ActivityTracker;
use binding::VALIDATED_KINDS;
use derive::Lineage;
use hanse_api::access::{AccessKey, AccessKeySpec, Owner, Principal, User};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::{Resource, Timestamp};
use hanse_apiserver::backend::Backend;
use hanse_base::clock::{SharedClock, timeout};
use hanse_crypto::pki::sha256_hex;
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{ObjectError, Objects, Stored};
use http::HeaderMap;
use id_token::{ExternalUser, IdTokenVerifier, ProviderError, ended_at, identity_name};
use impersonation_headers::ImpersonationRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of concurrent lookups at the leader. They are needed only for keys that this server has not applied
/// yet. The limit keeps ID guessing from overloading the leader.
const MAX_LEADER_LOOKUPS: usize = 4;
/// Timeout of a lookup at the leader.
const LEADER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Key types that can authenticate requests. One-time keys are not among them.
const REQUEST_KEY_TYPES: [&str; 3] = ["", "User", LOGIN_KEY_TYPE];
/// Type of a key created by a login.
pub(crate) const LOGIN_KEY_TYPE: &str = "Login";
/// Type of a one-time key that sets a password.
pub const RESET_KEY_TYPE: &str = "Reset";
/// Type of a one-time key that starts a browser session.
const LINK_KEY_TYPE: &str = "Link";

/// The credential that a caller presented, kept for later revalidation.
#[derive(Clone, Debug)]
enum Credential {
    /// An access key. Its secret is used to detect a rotation and to derive tokens.
    AccessKey(PresentedKey),
    /// A token derived from an access key.
    Scoped(Box<ScopedToken>),
    /// The user described by an ID token. The token cannot be rotated and simply expires.
    IdToken(Box<ExternalUser>),
}

/// An authenticated caller and the credential that was used.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The authenticated principal.
    pub principal: Principal,
    /// Name of the AccessKey object; empty for an ID token.
    pub key: String,
    /// Type of the key, such as `Login`.
    pub kind: String,
    /// The presented credential.
    credential: Credential,
    /// The keys that the credential derives from.
    lineage: Lineage,
    /// When the key or token expires.
    pub expires: Option<Timestamp>,
    /// True if the key or a parent has an idle timeout. A long-running request then counts as continued use.
    pub has_idle_timeout: bool,
    /// True if the key or a parent is marked so that its requests neither wake tenant clusters nor keep them awake.
    pub ignores_activity: bool,
    /// Impersonation that this request asks for, if any.
    pub impersonation: Option<ImpersonationRequest>,
    /// True if the region's bound on the age of the replica applies to this request.
    pub(crate) is_regional: bool,
}

/// Authenticates requests.
#[derive(Clone)]
pub struct Authenticator {
    objects: Objects,
    clock: SharedClock,
    /// Opens scoped tokens.
    sealer: Sealer,
    leader_lookups: Arc<Semaphore>,
    rbac: RbacCache,
    activity: ActivityTracker,
    freshness: Freshness,
    delegations: Delegations,
    id_tokens: Option<Arc<dyn IdTokenVerifier>>,
    /// Cache of the identities that depend only on [`VALIDATED_KINDS`], by key ID and secret hash.
    unscoped: LookupCache<Identity>,
    /// Cache of those that also depend on the objects in a scope. Any write invalidates it.
    scoped: LookupCache<Identity>,
    max_key_lifetime: Option<Duration>,
}

impl Authenticator {
    /// Creates an authenticator. Without `id_tokens`, it accepts only access keys and scoped tokens.
    pub fn new(
        backend: &Backend,
        rbac: RbacCache,
        activity: ActivityTracker,
        freshness: Freshness,
        delegations: Delegations,
        id_tokens: Option<Arc<dyn IdTokenVerifier>>,
    ) -> Self {
        Self {
            objects: backend.objects.clone(),
            clock: backend.clock.clone(),
            sealer: backend.sealer.clone(),
            rbac,
            activity,
            freshness,
            delegations,
            id_tokens,
            leader_lookups: Arc::new(Semaphore::new(MAX_LEADER_LOOKUPS)),
            unscoped: LookupCache::default(),
            scoped: LookupCache::default(),
            max_key_lifetime: None,
        }
    }

    /// Sets the age at which access keys are rejected, whatever their own expiry.
    #[must_use]
    pub fn with_max_key_lifetime(mut self, lifetime: Option<Duration>) -> Self {
        self.max_key_lifetime = lifetime;
        self
    }

    /// Returns the age at which access keys are rejected, if the installation has one.
    pub const fn max_key_lifetime(&self) -> Option<Duration> {
        self.max_key_lifetime
    }

    /// Returns the tracker of the local replica's age.
    pub const fn freshness(&self) -> &Freshness {
        &self.freshness
    }

    /// Returns the key under which a failed attempt is throttled: `Some(Some(id))` for an access key, `Some(None)` for
    /// another token, and `None` without well-formed credentials.
    pub fn throttle_key(headers: &HeaderMap) -> Option<Option<String>> {
        match bearer::presented_key(headers) {
            Some(presented) => Some(Some(presented.id)),
            None => bearer::id_token(headers)
                .or_else(|| bearer::scoped_token(headers))
                .map(|_| None),
        }
    }

    /// Authenticates a request, or fails with 401. Most reasons are only logged. If `is_regional`, the region's bound
    /// on the age of the replica applies.
    ///
    /// # Errors
    ///
    /// Returns 401 for missing or invalid credentials, 503 if the replica is too old to verify them, or an error if the
    /// store or the identity provider fails.
    pub async fn authenticate(&self, headers: &HeaderMap, is_regional: bool) -> ApiResult<Identity> {
        let has_credentials = headers.contains_key(http::header::AUTHORIZATION);
        if has_credentials {
            self.check_freshness(is_regional).await?;
        }
        let verified = self.verify(headers).await;
        if has_credentials && is_regional && verified.is_err() {
            // The credential may be newer than the replica, and a 401 would reveal that the tenant cluster exists.
            self.freshness.check().await?;
        }
        verified.map(|identity| Identity {
            is_regional,
            ..identity
        })
    }

    async fn verify(&self, headers: &HeaderMap) -> ApiResult<Identity> {
        if let Some(presented) = bearer::presented_key(headers) {
            return self.authenticate_key(&presented).await;
        }
        match bearer::scoped_token(headers) {
            Some(sealed) => self.authenticate_scoped_token(sealed).await,
            None => self.authenticate_id_token(headers).await,
        }
    }

    async fn authenticate_scoped_token(&self, sealed: &str) -> ApiResult<Identity> {
        let token: Option<ScopedToken> = open(&self.sealer, self.clock.wall(), sealed);
        let token = token.ok_or_else(|| unauthorized("invalid or expired scoped token"))?;
        let owner = self.authenticate_key(&token.key).await?;
        self.narrow(&token, owner).await
    }

    /// Applies a token's scope to `owner`, the identity of its parent key.
    async fn narrow(&self, token: &ScopedToken, mut owner: Identity) -> ApiResult<Identity> {
        let bound = &token.scope_uids;
        let mut scope = self.current_scope(&token.scope, bound).await?;
        // The token may come from a server that has applied more. The lookup makes this one catch up.
        if scope.is_none() && self.get_from_leader::<AccessKey>(&token.key.id).await.is_some() {
            scope = self.current_scope(&token.scope, bound).await?;
        }

        let scope = scope.filter(|(scope, _)| owner.principal.scope.may_derive(scope));
        let (scope, _) = scope.ok_or_else(|| unauthorized("the objects in the token's scope are gone"))?;
        owner.principal.scope = scope;
        owner.credential = Credential::Scoped(Box::new(token.clone()));
        Ok(owner)
    }

    /// Authenticates an access key that is passed as data, separately from the caller's own credentials.
    ///
    /// # Errors
    ///
    /// Returns 401 if the key is invalid, or an error from the store.
    pub async fn authenticate_key_text(&self, key: &str) -> ApiResult<Identity> {
        let presented = parse_access_key(key).ok_or_else(|| unauthorized("malformed access key"))?;
        self.authenticate_key(&presented).await
    }

    async fn authenticate_key(&self, presented: &PresentedKey) -> ApiResult<Identity> {
        let id = presented.id.as_str();
        let hash = sha256_hex(presented.secret.as_bytes());
        let cache_key = [id.as_bytes(), b".", hash.as_bytes()].concat();

        let unscoped_version = self.rbac.version_of(&VALIDATED_KINDS);
        let scoped_version = self.rbac.version();
        let cached = self.unscoped.get(&cache_key, unscoped_version);
        let cached = cached.or_else(|| self.scoped.get(&cache_key, scoped_version));

        let now = self.clock.wall();
        let is_unexpired = |identity: &Identity| identity.expires.is_none_or(|end| end > now);
        let identity = match cached.filter(is_unexpired) {
            Some(identity) => identity,
            None => {
                let key = self.get(id).await?;
                let key = key.ok_or_else(|| unauthorized("unknown access key"))?;
                let identity = self.identity_from_key(&key, presented, &REQUEST_KEY_TYPES).await?;
                // A key with an idle timeout is not cached, because each use moves its expiry.
                if !identity.has_idle_timeout {
                    if identity.lineage.has_scope_objects {
                        self.scoped.put(cache_key, scoped_version, identity.clone());
                    } else {
                        self.unscoped.put(cache_key, unscoped_version, identity.clone());
                    }
                }
                identity
            }
        };

        self.activity.record_use(&identity.key, now);
        Ok(identity)
    }

    /// Records that a long-running request is still using its key.
    pub(crate) fn record_activity(&self, identity: &Identity) {
        self.activity.record_use(&identity.key, self.clock.wall());
    }

    /// Revalidates an identity.
    ///
    /// # Errors
    ///
    /// Returns 401 if its key or user is no longer valid, or an error from the store.
    pub async fn revalidate(&self, identity: &Identity) -> ApiResult<Identity> {
        let (presented, token) = match &identity.credential {
            Credential::AccessKey(presented) => (presented, None),
            Credential::Scoped(token) => (&token.key, Some(token)),
            Credential::IdToken(external_user) => {
                return self.identity_from_claims(external_user, identity.expires).await;
            }
        };
        let key = self.get(&identity.key).await?;
        let key = key.ok_or_else(|| unauthorized("the access key was deleted"))?;
        let owner = self.identity_from_key(&key, presented, &REQUEST_KEY_TYPES).await?;
        match token {
            Some(token) => self.narrow(token, owner).await,
            None => Ok(owner),
        }
    }

    /// Authenticates an ID token from a provider whose tokens the API accepts.
    async fn authenticate_id_token(&self, headers: &HeaderMap) -> ApiResult<Identity> {
        let (Some(token), Some(verifier)) = (bearer::id_token(headers), &self.id_tokens) else {
            return Err(unauthorized("no usable credentials"));
        };
        match verifier.verify_bearer(token).await {
            Ok((external_user, expires)) => self.identity_from_claims(&external_user, Some(expires)).await,
            Err(ProviderError::Refused(reason)) => Err(unauthorized(&reason)),
            // The token may be valid, so report unavailability and not an authentication failure.
            Err(ProviderError::Unreachable(reason)) => {
                Err(Box::new(Status::new(Reason::ServiceUnavailable, reason).retry_after(5)))
            }
        }
    }

    /// Maps a provider's user to a Hanse user. An API request never creates a user: the user must have logged in
    /// before, or an administrator must have linked the identity.
    async fn identity_from_claims(
        &self,
        external_user: &ExternalUser,
        expires: Option<Timestamp>,
    ) -> ApiResult<Identity> {
        if expires.is_none_or(|end| end <= self.clock.wall()) {
            return Err(unauthorized("the token has expired"));
        }

        let name = identity_name(&external_user.issuer, &external_user.subject);
        let link = self.get::<hanse_api::access::Identity>(&name).await?;
        let link = link.ok_or_else(|| unauthorized("no user is linked to this provider account"))?;

        let all_sessions_ended = ended_at(&self.objects, &name)
            .await?
            .is_some_and(|at| external_user.issued <= at);
        let session_ended =
            !external_user.session.is_empty() && ended_at(&self.objects, &external_user.session).await?.is_some();
        if all_sessions_ended || session_ended {
            return Err(unauthorized("the provider has logged the user out"));
        }

        let mut user = self.enabled_user(&link.spec.user).await?;
        if !link.spec.links_to(link.revision, &user.metadata.uid, user.created) {
            return Err(unauthorized("the account is linked to an earlier user with this name"));
        }

        user.spec.sso_groups = external_user.sso_groups(&user.spec.sso_groups);
        Ok(Identity {
            principal: self.rbac.snapshot().await?.user_principal(user.object),
            key: String::new(),
            kind: String::new(),
            credential: Credential::IdToken(Box::new(external_user.clone())),
            lineage: Lineage::default(),
            expires,
            has_idle_timeout: false,
            ignores_activity: false,
            impersonation: None,
            is_regional: false,
        })
    }

    /// Validates a stored key of one of the `types` against the presented secret, and resolves its owner.
    async fn identity_from_key(
        &self,
        key: &Stored<AccessKey>,
        presented: &PresentedKey,
        types: &[&str],
    ) -> ApiResult<Identity> {
        let secret_hash = sha256_hex(presented.secret.as_bytes());
        let now = self.clock.wall();
        let Some(secret_expiry) = secret_validity(&secret_hash, &key.spec, now) else {
            return Err(unauthorized("wrong or rotated secret"));
        };
        if !types.contains(&key.spec.kind.as_str()) {
            return Err(unauthorized("the access key is of the wrong type"));
        }

        let valid = match self.validate_key(key).await {
            Ok(valid) => valid,
            Err(error) if error.reason == Reason::Unauthorized => {
                let explained = self.explain_rejection(key).await?;
                return Err(explained.unwrap_or_else(|| unauthorized(&error.message)));
            }
            Err(error) => return Err(error),
        };

        let is_browser = key.spec.binding.as_ref().is_some_and(|binding| binding.browser);
        let source = valid.parent.filter(|_| is_browser);
        Ok(Identity {
            principal: valid.principal,
            key: key.key.name.clone(),
            kind: key.spec.kind.clone(),
            credential: Credential::AccessKey(presented.clone()),
            lineage: Lineage {
                owner_uid: valid.owner_uid,
                chain: valid.chain,
                has_scope_objects: valid.has_scope_objects,
                creator: key.spec.binding.as_ref().and_then(|binding| binding.creator.clone()),
                logged_in: source.map_or(valid.logged_in, |source| source.logged_in),
                signed_in: key.metadata.creation_timestamp.filter(|_| is_browser),
                source,
                is_previous_secret: secret_expiry.is_some(),
            },
            expires: earliest(secret_expiry, valid.expires),
            has_idle_timeout: valid.has_idle_timeout,
            ignores_activity: valid.ignores_activity,
            impersonation: None,
            is_regional: false,
        })
    }

    /// Returns the 401 for a caller who has presented the secret of `key`, if the cause is one that the holder cannot
    /// expect: the installation's maximum lifetime, or the suspension of the key's owner or creator.
    async fn explain_rejection(&self, key: &AccessKey) -> ApiResult<Option<Box<Status>>> {
        let explained = |message| Box::new(Status::new(Reason::Unauthorized, message));
        let capped_expiry = key.capped_expiry(self.max_key_lifetime);
        if capped_expiry.is_some_and(|end| end <= self.clock.wall()) {
            let message = "the access key is older than this installation allows; log in and create a new one";
            return Ok(Some(explained(message.to_owned())));
        }

        let Some(binding) = key.spec.binding.as_ref().filter(|_| !key.spec.disabled) else {
            return Ok(None);
        };
        let creator = binding.creator.as_ref().map(|creator| (&creator.user, &creator.uid));
        for (name, uid) in [(&key.spec.user, &binding.owner_uid)].into_iter().chain(creator) {
            let user = self.get_local::<User>(name).await?;
            let user = user.filter(|user| user.metadata.uid == *uid);
            if let Some(message) = user.and_then(|user| user.suspension_message()) {
                return Ok(Some(explained(message)));
            }
        }
        Ok(None)
    }

    /// Returns the principal of an object's owner.
    ///
    /// # Errors
    ///
    /// Returns 401 if the owner is missing or disabled, or an error from the store.
    pub async fn owner_principal(&self, owner: &Owner) -> ApiResult<Principal> {
        if owner.team.is_empty() {
            return self.user_principal(owner.user.clone()).await;
        }
        self.team_principal(&owner.team).await
    }

    async fn user_principal(&self, name: String) -> ApiResult<Principal> {
        let user = self.enabled_user(&name).await?;
        Ok(self.rbac.snapshot().await?.user_principal(user.object))
    }

    /// Returns the principal of a user to impersonate, or `None` if the user does not exist.
    pub(crate) async fn impersonated_user(&self, name: &str) -> ApiResult<Option<Principal>> {
        // A 401 would imply that the caller's own credentials are invalid.
        let disabled = |status: Box<Status>| match status.reason {
            Reason::Unauthorized => {
                let message = format!("User {name:?} is disabled and cannot be impersonated");
                Box::new(Status::new(Reason::Forbidden, message))
            }
            _ => status,
        };
        if hanse_api::name::check_subdomain(name).is_err() || self.get::<User>(name).await.map_err(disabled)?.is_none()
        {
            return Ok(None);
        }
        self.user_principal(name.to_owned()).await.map(Some).map_err(disabled)
    }

    /// Returns a user that exists and is enabled.
    async fn enabled_user(&self, name: &str) -> ApiResult<Stored<User>> {
        // Never accept Kubernetes' own `system:` identities, even if such a user was stored.
        if hanse_api::name::check_subdomain(name).is_err() {
            return Err(unauthorized("invalid user name"));
        }
        let user = self.get::<User>(name).await?;
        let user = user.ok_or_else(|| unauthorized("unknown user"))?;
        if let Some(message) = user.suspension_message() {
            return Err(Box::new(Status::new(Reason::Unauthorized, message)));
        }
        if !user.is_enabled() {
            return Err(unauthorized("the user is disabled"));
        }
        Ok(user)
    }

    /// Returns the principal of a team's key. It is the team itself, not one of its members.
    async fn team_principal(&self, name: &str) -> ApiResult<Principal> {
        let rbac = self.rbac.snapshot().await?;
        rbac.team(name).ok_or_else(|| unauthorized("unknown team"))?;
        Ok(rbac.team_principal(name))
    }

    /// Reads an object from the local replica, or else from the leader.
    async fn get<K: Resource>(&self, name: &str) -> ApiResult<Option<Stored<K>>> {
        match self.get_local(name).await? {
            None => Ok(self.get_from_leader(name).await),
            found => Ok(found),
        }
    }

    /// Reads a credential or its owner from the local replica. Fails with 401 if it cannot be decoded.
    async fn get_local<K: Resource>(&self, name: &str) -> ApiResult<Option<Stored<K>>> {
        match self.objects.api().local().get_opt(name).await {
            Err(ObjectError::InvalidKey(_)) => Ok(None),
            Err(error @ ObjectError::Json { .. }) => {
                tracing::error!(%error, "rejecting a credential");
                Err(unauthorized("the stored credential or its owner cannot be decoded"))
            }
            result => Ok(result?),
        }
    }

    async fn get_from_leader<K: Resource>(&self, name: &str) -> Option<Stored<K>> {
        let _permit = self.leader_lookups.try_acquire().ok()?;
        let api = self.objects.api();
        let error = match timeout(self.clock.as_ref(), LEADER_LOOKUP_TIMEOUT, api.get_opt(name)).await {
            Ok(Ok(stored)) => return stored,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::debug!(error, "an unknown key could not be looked up at the leader");
        None
    }
}

/// Checks a secret's hash against a key. Returns `None` if it is invalid, `Some(None)` for the current secret, and
/// `Some(Some(expiry))` for a rotated secret that is still in its grace period.
pub(crate) fn secret_validity(hash: &str, key: &AccessKeySpec, now: Timestamp) -> Option<Option<Timestamp>> {
    let matches_hash = |stored: &str| {
        let same = aws_lc_rs::constant_time::verify_slices_are_equal(hash.as_bytes(), stored.as_bytes());
        !stored.is_empty() && same.is_ok()
    };
    let previous = key.previous_secret.as_ref().filter(|old| matches_hash(&old.sha256));
    if matches_hash(&key.secret_sha256) {
        return Some(None);
    }
    previous.filter(|old| old.expires > now).map(|old| Some(old.expires))
}

/// Returns the earlier of two expiry times. `None` means never.
fn earliest(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    a.into_iter().chain(b).min()
}

fn unauthorized(reason: &str) -> Box<Status> {
    tracing::debug!(reason, "authentication failed");
    Box::new(Status::new(Reason::Unauthorized, "Unauthorized"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::access::PreviousSecret;

    #[test]
    fn rotated_secret_is_valid_until_expiry_and_empty_hash_never_matches() {
        let at = Timestamp::from_millis;
        let mut key = AccessKeySpec {
            secret_sha256: "new".into(),
            previous_secret: Some(PreviousSecret {
                sha256: "old".into(),
                expires: at(10),
            }),
            ..AccessKeySpec::default()
        };
        assert_eq!(secret_validity("new", &key, at(5)), Some(None));
        assert_eq!(secret_validity("old", &key, at(9)), Some(Some(at(10))));
        assert_eq!(secret_validity("old", &key, at(10)), None);
        assert_eq!(secret_validity("other", &key, at(5)), None);
        key.secret_sha256.clear();
        assert_eq!(secret_validity("", &key, at(5)), None);
    }
}
