//! Sets passwords, either with a one-time reset code from an administrator or through the user's profile.

use super::{Passwords, has_password, set_password_op, validate_password, verify_password};
use crate::authn::{Authenticator, RESET_KEY_TYPE, parse_access_key, secret_validity, sessions};
use hanse_api::access::{AccessKey, User};
use hanse_api::kinds::{PASSWORDS, USERS};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Stored};
use std::net::IpAddr;
use zeroize::Zeroizing;

fn forbidden(reason: &str) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, reason))
}

fn invalid_password(user: &str, field: &str, reason: &str) -> Box<Status> {
    let cause = Cause::invalid(field, format!("Invalid value: {reason}"));
    Box::new(Status::invalid(USERS.group, "UserProfile", user, vec![cause]))
}

/// Reads a user with a linearizable read. Returns `None` if the user is missing or disabled.
async fn get_enabled_user(backend: &Backend, name: &str) -> ApiResult<Option<Stored<User>>> {
    let user = backend.objects.api::<User>().get_readable(name).await?;
    Ok(user.filter(|user| user.is_enabled()))
}

async fn commit(backend: &Backend, ops: Vec<Op>) -> ApiResult<()> {
    match backend.objects.commit(ops).await {
        Ok(_) => Ok(()),
        Err(ObjectError::PreconditionFailed { .. }) => {
            let message = "the user, password or reset code was changed concurrently; check and try again";
            Err(Box::new(Status::new(Reason::Conflict, message)))
        }
        Err(error) => Err(error.into()),
    }
}

/// Consumes a reset code, sets the password of its user, and signs the user out of all sessions. Returns the user's
/// name. `may_log_in` tells whether a user may log in with a password.
///
/// # Errors
///
/// Returns an error if the code is invalid, the password is unacceptable or of no use, or the store fails.
pub async fn reset_with_code(
    backend: &Backend,
    passwords: &Passwords,
    authenticator: &Authenticator,
    code: &str,
    password: Zeroizing<String>,
    may_log_in: &(dyn Fn(&str) -> bool + Sync),
) -> ApiResult<String> {
    let invalid_code =
        || forbidden("the reset code is invalid or expired: it is short-lived and valid only once; ask for a new one");

    let presented = parse_access_key(code.trim()).ok_or_else(invalid_code)?;
    let stored = backend.objects.api::<AccessKey>().get_readable(&presented.id).await?;
    let stored = stored.ok_or_else(invalid_code)?;

    let spec = &stored.spec;
    let now = backend.clock.wall();
    let is_valid = secret_validity(&sha256_hex(presented.secret.as_bytes()), spec, now).is_some();
    if !is_valid || spec.kind != RESET_KEY_TYPE || spec.expires.is_none() {
        return Err(invalid_code());
    }

    let valid = authenticator
        .validate_key(&stored)
        .await
        .map_err(|error| match error.reason {
            Reason::Unauthorized => invalid_code(),
            _ => error,
        })?;

    // Setting a password invalidates all codes that were issued before.
    let existing = backend.objects.get(&ObjectKey::new(&PASSWORDS, "", &spec.user)).await?;
    if existing.is_some_and(|password| password.revision > stored.created) {
        return Err(invalid_code());
    }

    let owner = get_enabled_user(backend, &spec.user).await?;
    let owner = owner.filter(|user| user.metadata.uid == valid.owner_uid);
    let user = owner.ok_or_else(invalid_code)?;
    if !may_log_in(&spec.user) {
        return Err(forbidden("password login is disabled; use another login method"));
    }
    if let Some(reason) = validate_password(&spec.user, &password) {
        return Err(invalid_password(&spec.user, "password", &reason));
    }

    let ops = vec![
        stored.delete(),
        user.require(),
        set_password_op(backend, passwords, &user, password).await?,
        sessions::sign_out_op(backend, &spec.user, "").await?,
    ];
    commit(backend, ops).await?;
    tracing::info!(user = spec.user, "a password was set with a reset code");
    Ok(stored.object.spec.user)
}

/// The caller who sets a password.
#[derive(Clone, Copy)]
pub struct PasswordSetter<'a> {
    /// IP address of the client.
    pub source: IpAddr,
    /// The caller's access key. It stays valid if the caller sets their own password.
    pub key: &'a str,
    /// True if the caller sets their own password.
    pub is_self: bool,
    /// True if the caller's credential may set a password without knowing the current one. A password outlives the
    /// credential that set it.
    pub may_skip_current: bool,
}

/// Sets the password of `name` and signs the user out of all other sessions.
///
/// Users who change their own password must supply the current one, if they have one. Any other caller must already be
/// authorized.
///
/// # Errors
///
/// Returns an error if the caller may not set the password, the password is unacceptable or the store fails.
pub async fn change_password(
    backend: &Backend,
    passwords: &Passwords,
    setter: PasswordSetter<'_>,
    name: &str,
    current: Zeroizing<String>,
    password: Zeroizing<String>,
) -> ApiResult<()> {
    let missing = || Box::new(Status::not_found(USERS.group, USERS.plural, name));
    let user = get_enabled_user(backend, name).await?.ok_or_else(missing)?;
    if let Some(reason) = validate_password(name, &password) {
        return Err(invalid_password(name, "password", &reason));
    }

    let mut ops = vec![user.require()];
    if setter.is_self && has_password(backend, &user).await? {
        let Some(verified) = verify_password(backend, passwords, setter.source, name, current).await? else {
            return Err(invalid_password(
                name,
                "currentPassword",
                "does not match the current password",
            ));
        };
        ops.push(verified.precondition);
    } else if !setter.may_skip_current {
        return Err(forbidden(
            "setting a password without the current one needs a recent login, or an administrator's key that does not \
             expire; log in again, or ask an administrator for a reset code",
        ));
    }

    ops.push(set_password_op(backend, passwords, &user, password).await?);
    let exempt_key = if setter.is_self { setter.key } else { "" };
    ops.push(sessions::sign_out_op(backend, name, exempt_key).await?);
    commit(backend, ops).await
}
