//! Creation of key IDs and of the access keys that a login issues.

use super::{LOGIN_KEY_TYPE, access_key};
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::resources::{AccessKey, AccessKeySpec, KeyBinding};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};
use std::time::Duration;

/// Display name of the access key of a browser session.
pub(super) const BROWSER_SESSION_NAME: &str = "Browser session";

/// Generates a public ID. It is lower case, so that it is a valid object name.
pub fn new_id(backend: &Backend) -> String {
    backend.rng.uuid().replace('-', "").chars().take(12).collect()
}

/// Returns the operation that creates a login key for the user with this name and UID, and the key itself. The key ends
/// with `session`, the user's session at the identity provider.
///
/// # Errors
///
/// Returns 500 if the key cannot be serialized.
pub fn login_key(
    backend: &Backend,
    owner: (&str, &str, &str),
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
    owner: (&str, &str, &str),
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

fn login_spec(backend: &Backend, (user, uid, session): (&str, &str, &str), ttl: Duration) -> AccessKeySpec {
    AccessKeySpec {
        user: user.to_owned(),
        kind: LOGIN_KEY_TYPE.into(),
        session: session.to_owned(),
        expires: Some(backend.clock.wall().plus(ttl)),
        binding: Some(KeyBinding {
            owner_uid: uid.to_owned(),
            login: true,
            ..KeyBinding::default()
        }),
        ..AccessKeySpec::default()
    }
}

/// Gives a key an ID and a secret. Returns the operation that creates it, and the key itself.
pub(super) fn create_op(backend: &Backend, spec: AccessKeySpec) -> ApiResult<(Op, String)> {
    let (id, secret) = (new_id(backend), backend.rng.token());
    let key = AccessKey {
        api_version: ACCESS_KEYS.api_version(),
        kind: ACCESS_KEYS.kind.into(),
        metadata: new_meta(backend, &id),
        spec: AccessKeySpec {
            secret_sha256: sha256_hex(secret.as_bytes()),
            ..spec
        },
        status: (),
    };
    let op = Op::Create {
        key: ObjectKey::new(&ACCESS_KEYS, "", &id),
        value: stored_json(&key)?,
    };
    Ok((op, access_key(&id, &secret)))
}
