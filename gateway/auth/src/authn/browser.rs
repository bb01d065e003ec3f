//! Browser sessions that derive from an access key, either directly or through a one-time sign-in link
//! (docs/design/access.md#browser-sessions). Both are stored keys whose parent is that access key.

use super::derive::{Derived, Purpose};
use super::keys::{BROWSER_SESSION_NAME, create_op};
use super::{
    ACCESS_KEY_PREFIX, Authenticator, Identity, LINK_KEY_TYPE, LOGIN_KEY_TYPE, parse_access_key, unauthorized,
};
use hanse_api::Timestamp;
use hanse_api::access::{AccessKeySpec, KeyBinding, Owner};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_state::objects::Op;
use std::time::Duration;

/// Lifetime of a sign-in link.
pub const LINK_TTL: Duration = Duration::from_secs(600);

/// A session or link that exists once `ops` are committed. It does not implement `Debug`, because of its secret.
pub struct PendingKey {
    /// The operations to commit.
    pub ops: Vec<Op>,
    /// The access key of a session, or the code of a link.
    pub secret: String,
    /// Time for which it is valid at most.
    pub lifetime: Duration,
}

/// A valid sign-in link.
pub struct SignInLink {
    /// The identity that the link signs in as.
    pub identity: Identity,
    /// Deletes the link, and fails if another request has done so.
    consume: Op,
}

impl Authenticator {
    /// Validates the code of a sign-in link.
    ///
    /// # Errors
    ///
    /// Returns 401 if the code is invalid, used or expired, or an error from the store.
    pub async fn authenticate_link(&self, code: &str) -> ApiResult<SignInLink> {
        let presented = parse_access_key(&format!("{ACCESS_KEY_PREFIX}.{code}"));
        let presented = presented.ok_or_else(|| unauthorized("malformed sign-in code"))?;

        // The link may be a moment old and come from another server.
        let stored = self.objects.api().get_readable(&presented.id).await?;
        let stored = stored.ok_or_else(|| unauthorized("unknown or used sign-in code"))?;
        let identity = self.identity_from_key(&stored, &presented, &[LINK_KEY_TYPE]).await?;
        Ok(SignInLink {
            identity,
            consume: stored.delete(),
        })
    }
}

impl SignInLink {
    /// Returns the session that replaces the link. It has the link's parent, and lasts at most `ttl`.
    ///
    /// # Errors
    ///
    /// Returns 401 if the link has no parent, or 500 if the key cannot be serialized.
    pub fn into_session(self, backend: &Backend, ttl: Duration) -> ApiResult<PendingKey> {
        let lineage = &self.identity.lineage;
        let (Some(parent), Some(source)) = (lineage.chain.get(1), &lineage.source) else {
            return Err(unauthorized("the sign-in link has no parent"));
        };

        let end = backend.clock.wall().plus(ttl);
        let derived = Derived {
            parent: Some(parent.clone()),
            expires: Some(source.expires.map_or(end, |expires| expires.min(end))),
        };

        let description = "Signed in with a one-time link";
        let mut session = pending_key(
            backend,
            &self.identity,
            derived,
            LOGIN_KEY_TYPE,
            BROWSER_SESSION_NAME,
            description,
        )?;
        session.ops.push(self.consume);
        Ok(session)
    }
}

/// Returns a session that ends with the caller's access key, or after `ttl`.
///
/// # Errors
///
/// Returns 403 if the caller's credential may not create keys.
pub fn session_from_key(backend: &Backend, caller: &Identity, ttl: Duration) -> ApiResult<PendingKey> {
    let derived = derive(caller, backend.clock.wall(), ttl)?;
    let description = "Signed in with an access key";
    pending_key(
        backend,
        caller,
        derived,
        LOGIN_KEY_TYPE,
        BROWSER_SESSION_NAME,
        description,
    )
}

/// Returns a sign-in link for the caller.
///
/// # Errors
///
/// Returns 403 if the caller's credential may not create keys.
pub fn sign_in_link(backend: &Backend, caller: &Identity) -> ApiResult<PendingKey> {
    let derived = derive(caller, backend.clock.wall(), LINK_TTL)?;
    let description = "Signs one browser in";
    let mut link = pending_key(backend, caller, derived, LINK_KEY_TYPE, "Sign-in link", description)?;
    // Without the prefix, neither a person nor a client mistakes the code for an access key.
    link.secret = link.secret.replacen(&format!("{ACCESS_KEY_PREFIX}."), "", 1);
    Ok(link)
}

fn derive(caller: &Identity, now: Timestamp, ttl: Duration) -> ApiResult<Derived> {
    let rejection = if caller.lineage.is_previous_secret {
        // The session would have the powers of the current secret.
        "this access key was rotated; sign in with its new secret"
    } else if !caller.principal.scope.is_everything() {
        "an access key with a scope cannot sign a browser in; use a key without one"
    } else {
        return caller.derive_key(Purpose::Session, Some(now.plus(ttl)), now);
    };
    Err(Box::new(Status::new(Reason::Forbidden, rejection)))
}

fn pending_key(
    backend: &Backend,
    caller: &Identity,
    derived: Derived,
    kind: &str,
    display_name: &str,
    description: &str,
) -> ApiResult<PendingKey> {
    let Owner { user, team } = Owner::of(&caller.principal);
    let now = backend.clock.wall();
    let spec = AccessKeySpec {
        display_name: display_name.to_owned(),
        description: description.to_owned(),
        user,
        team,
        kind: kind.to_owned(),
        expires: derived.expires,
        binding: Some(KeyBinding {
            owner_uid: caller.owner_uid().to_owned(),
            browser: true,
            parent: derived.parent,
            creator: caller.creator().cloned(),
            ..KeyBinding::default()
        }),
        ..AccessKeySpec::default()
    };

    let (op, secret) = create_op(backend, spec)?;
    Ok(PendingKey {
        ops: vec![op],
        secret,
        lifetime: derived.expires.map(|end| end.since(now)).unwrap_or_default(),
    })
}
