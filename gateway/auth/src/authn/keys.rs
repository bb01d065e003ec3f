//! Creation of key IDs and of the access keys that a login issues.

use super::{LOGIN_KEY_TYPE, access_key};
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::resources::{AccessKey, AccessKeySpec, KeyBinding};
use hanse_api::status::Status;
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};
use std::time::Duration;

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
    (user, uid, session): (&str, &str, &str),
    display_name: &str,
    ttl: Duration,
) -> Result<(Op, String), Box<Status>> {
    let (id, secret) = (new_id(backend), backend.rng.token());
    let key = AccessKey {
        api_version: ACCESS_KEYS.api_version(),
        kind: ACCESS_KEYS.kind.into(),
        metadata: new_meta(backend, &id),
        spec: AccessKeySpec {
            display_name: display_name.to_owned(),
            user: user.to_owned(),
            kind: LOGIN_KEY_TYPE.into(),
            secret_sha256: sha256_hex(secret.as_bytes()),
            session: session.to_owned(),
            expires: Some(backend.clock.wall().plus(ttl)),
            binding: Some(KeyBinding {
                owner_uid: uid.to_owned(),
                login: true,
                ..KeyBinding::default()
            }),
            ..AccessKeySpec::default()
        },
        status: (),
    };
    let op = Op::Create {
        key: ObjectKey::new(&ACCESS_KEYS, "", &id),
        value: stored_json(&key)?,
    };
    Ok((op, access_key(&id, &secret)))
}
