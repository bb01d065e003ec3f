//! Creation of key IDs and of the access keys that a login issues.

use super::{LOGIN_KEY_TYPE, access_key};
use hanse_api::access::{AccessKeySpec, KeyBinding};
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_object};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};
use std::time::Duration;

/// Display name of the access key of a browser session.
pub(super) const BROWSER_SESSION_NAME: &str = "Browser session";

/// A user who has authenticated and may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedUser {
    /// Name of the user.
    pub user: String,
    /// UID of the user.
    pub uid: String,
    /// Name of the provider session, whose end revokes the credentials from this login. Empty for password logins.
    pub session: String,
}

/// Generates a public ID. It is lower case, so that it is a valid object name.
pub fn new_id(backend: &Backend) -> String {
    backend.rng.uuid().replace('-', "").chars().take(12).collect()
}

/// Returns the operation that creates a login key for `owner`, and the key itself. The key ends with the
/// user's session at the identity provider.
///
/// # Errors
///
/// Returns 500 if the key cannot be serialized.
pub fn login_key(
    backend: &Backend,
    owner: &AuthenticatedUser,
    display_name: &str,
    ttl: Duration,
) -> ApiResult<(Op, String)> {
    let spec = AccessKeySpec {
        display_name: display_name.to_owned(),
        ..login_spec(backend, owner, ttl)
    };
    create_op(backend, spec)
}

/// Same as [`login_key`], for a browser session. `method` names the way in which the user signed in.
///
/// # Errors
///
/// Returns 500 if the key cannot be serialized.
pub fn browser_login_key(
    backend: &Backend,
    owner: &AuthenticatedUser,
    method: &str,
    ttl: Duration,
) -> ApiResult<(Op, String)> {
    let mut spec = AccessKeySpec {
        display_name: BROWSER_SESSION_NAME.to_owned(),
        description: format!("Signed in with {method}"),
        ..login_spec(backend, owner, ttl)
    };
    if let Some(binding) = &mut spec.binding {
        binding.browser = true;
    }
    create_op(backend, spec)
}

fn login_spec(backend: &Backend, owner: &AuthenticatedUser, ttl: Duration) -> AccessKeySpec {
    AccessKeySpec {
        user: owner.user.clone(),
        kind: LOGIN_KEY_TYPE.into(),
        session: owner.session.clone(),
        expires: Some(backend.clock.wall().plus(ttl)),
        binding: Some(KeyBinding {
            owner_uid: owner.uid.clone(),
            login: true,
            ..KeyBinding::default()
        }),
        ..AccessKeySpec::default()
    }
}

/// Gives a key an ID and a secret. Returns the operation that creates it, and the key itself.
pub(super) fn create_op(backend: &Backend, mut spec: AccessKeySpec) -> ApiResult<(Op, String)> {
    let id = new_id(backend);
    let secret = backend.rng.token();
    spec.secret_sha256 = sha256_hex(secret.as_bytes());
    let key = new_object(backend, &id, spec);
    let op = Op::put(ObjectKey::new(&ACCESS_KEYS, "", &id), &key, None)?;
    Ok((op, access_key(&id, &secret)))
}
