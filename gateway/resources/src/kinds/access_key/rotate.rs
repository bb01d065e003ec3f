//! Access key rotation. The old secret stays valid for a grace period, so that clients can switch to the new one.

use super::binding;
use super::create::{KeyResource, SECRET_FIELDS, authorize_as_owner, invalid, redacted};
use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::resources::{AccessKey, KeyBinding, KeyReference, PreviousSecret};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::stored_json;
use hanse_apiserver::object;
use hanse_auth::authn::derive::Purpose;
use hanse_auth::authn::{Identity, RESET_KEY_TYPE, access_key};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op, StoredObject};
use serde_json::Value;
use std::time::Duration;

/// Default grace period of the old secret.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// Maximum grace period.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// Request field with the grace period in seconds.
pub(crate) const GRACE_PERIOD_FIELD: &str = "gracePeriodSeconds";

fn requested_grace_period(resource: KeyResource, name: &str, request: &Value) -> ApiResult<Duration> {
    let value = &request["spec"][GRACE_PERIOD_FIELD];
    match value.as_u64() {
        None if value.is_null() => Ok(DEFAULT_GRACE_PERIOD),
        Some(seconds) if seconds <= MAX_GRACE_PERIOD.as_secs() => Ok(Duration::from_secs(seconds)),
        _ => {
            let message = format!(
                "Invalid value: {value}: must be from 0 to {} seconds",
                MAX_GRACE_PERIOD.as_secs()
            );
            Err(invalid(
                resource.names().kind,
                name,
                &format!("spec.{GRACE_PERIOD_FIELD}"),
                message,
            ))
        }
    }
}

/// Checks that a key may be rotated, and updates its binding.
///
/// The caller learns the new secret. Unless the caller holds the key already, the key is therefore bound as if the
/// caller had created it.
async fn rebind(context: &Context, caller: &Identity, stored: &StoredObject, key: &mut AccessKey) -> ApiResult<()> {
    let name = &stored.name;
    let conflict = |reason: &str| {
        let message = format!("access key {name:?} cannot be rotated, because {reason}; create a new one");
        Box::new(Status::new(Reason::Conflict, message))
    };
    if key.spec.kind == RESET_KEY_TYPE {
        return Err(conflict("it is single-use"));
    }
    // The response would reveal a secret that scripts must not be able to read.
    if key.spec.binding.as_ref().is_some_and(|binding| binding.browser) {
        return Err(conflict("it belongs to a browser session"));
    }
    let valid = context
        .authenticator
        .validate_key(stored)
        .await
        .map_err(|error| match error.reason {
            Reason::Unauthorized => conflict(&error.message),
            _ => error,
        })?;
    let reference = KeyReference {
        name: name.clone(),
        uid: key.metadata.uid.clone(),
    };
    if caller.holds(&reference) {
        return Ok(());
    }
    let derived = caller.derive_key(Purpose::Standalone, key.spec.expires, context.backend.clock.wall())?;
    if caller.derives_from(&reference) || derived.expires != key.spec.expires {
        let message = format!(
            "access key {name:?} outlives your credential; rotate it with its current secret, or after logging in"
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    key.spec.binding = Some(KeyBinding {
        owner_uid: valid.owner_uid,
        scope_uids: valid.scope_uids,
        login: false,
        browser: false,
        parent: derived.parent,
        creator: binding::creator(caller, &key.spec.owner()),
    });
    Ok(())
}

/// Gives the key `name` a new secret and returns it. The old secret stays valid for the grace period; any earlier one
/// is invalidated immediately.
pub(crate) async fn rotate(
    context: &Context,
    caller: &Identity,
    (resource, name): (KeyResource, &str),
    request: &Value,
) -> ApiResult<Value> {
    let grace_period = requested_grace_period(resource, name, request)?;
    let missing = || Box::new(Status::not_found(resource.names().group, resource.names().plural, name));
    let object_key = ObjectKey::new(&ACCESS_KEYS, "", name);
    let stored = context.backend.objects.get(&object_key).await;
    let stored = stored?.ok_or_else(missing)?;
    let mut key: AccessKey = hanse_api::json::from_slice(&stored.value).map_err(|error| {
        tracing::error!(%error, name, "cannot decode stored access key");
        Box::new(Status::new(
            Reason::InternalError,
            format!("the access key {name:?} cannot be read"),
        ))
    })?;
    let (owner, principal) = (key.spec.owner(), &caller.principal);
    match resource {
        // Do not reveal that another user's key exists.
        KeyResource::Owned if !owner.is(principal) => return Err(missing()),
        KeyResource::Owned => {}
        KeyResource::Administered | KeyResource::Reset => {
            authorize_as_owner(AuthzContext::new(context, principal), &key.spec).await?
        }
    }
    let now = context.backend.clock.wall();
    rebind(context, caller, &stored, &mut key).await?;
    let secret = context.backend.rng.token();
    let old = std::mem::replace(&mut key.spec.secret_sha256, sha256_hex(secret.as_bytes()));
    key.spec.previous_secret = (!grace_period.is_zero()).then(|| PreviousSecret {
        sha256: old,
        expires: now.plus(grace_period),
    });
    key.spec.rotated = Some(now);
    key.metadata.generation += 1;
    let op = Op::Update {
        key: object_key,
        value: stored_json(&key)?,
        expected: stored.revision,
    };
    match context.backend.objects.commit(vec![op]).await {
        Ok(revision) => key.metadata.resource_version = revision.to_string(),
        Err(ObjectError::PreconditionFailed { .. }) => {
            return Err(Box::new(Status::conflict(
                resource.names().group,
                resource.names().plural,
                name,
            )));
        }
        Err(error) => return Err(error.into()),
    }
    let mut response = redacted(&key, resource);
    if !context.backend.objects.is_dry_run() {
        response["spec"]["key"] = access_key(name, &secret).into();
    }
    if let Some(old) = &key.spec.previous_secret {
        object::member_mut(&mut response, "status").insert("previousExpires".into(), old.expires.to_string().into());
    }
    debug_assert!(SECRET_FIELDS.iter().all(|field| response["spec"].get(field).is_none()));
    Ok(response)
}
