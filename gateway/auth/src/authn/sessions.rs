//! Signs a user out of all sessions.
//!
//! One SignOut object per user invalidates every login key created at an earlier store revision. A sign-out is
//! therefore one small transaction regardless of the number of keys, and does not depend on clocks.

use hanse_api::access::{SignOut, SignOutSpec};
use hanse_api::kinds::SIGN_OUTS;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_object};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};

/// Returns true if the login key `key` of `user`, created at revision `created`, was invalidated by a sign-out.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn is_signed_out(objects: &Objects, user: &str, key: &str, created: i64) -> Result<bool, ObjectError> {
    let Some(stored) = objects.get_local(&ObjectKey::new(&SIGN_OUTS, "", user)).await? else {
        return Ok(false);
    };
    if stored.revision < created {
        return Ok(false);
    }
    // A malformed SignOut exempts no key.
    let exempt = hanse_api::json::from_slice::<SignOut>(&stored.value).map(|out| out.spec.exempt_key);
    Ok(!exempt.is_ok_and(|exempt| exempt == key && !key.is_empty()))
}

/// Returns the operation that invalidates all login keys of `user` except `exempt_key`.
///
/// # Errors
///
/// Returns an error if the store fails.
pub async fn sign_out_op(backend: &Backend, user: &str, exempt_key: &str) -> ApiResult<Op> {
    let exempt_key = exempt_key.to_owned();
    let at = backend.clock.wall();
    let object = new_object(backend, user, SignOutSpec { exempt_key, at });
    Ok(backend.objects.api().replacement(user, &object).await?)
}
