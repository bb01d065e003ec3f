//! Access key rotation. The old secret stays valid for a grace period, so that clients can switch to the new one.

use super::create::{KeyResource, SECRET_FIELDS, authorize_as_owner, invalid, redacted};
use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::access::{Owner, Principal};
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::resources::{AccessKey, PreviousSecret};
use hanse_api::status::{Reason, Status};
use hanse_apiserver::backend::stored_json;
use hanse_apiserver::errors::registry_error;
use hanse_apiserver::object;
use hanse_auth::authn::{RESET_KEY_TYPE, access_key};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::Value;
use std::time::Duration;

/// Default grace period of the old secret.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// Maximum grace period.
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// Request field with the grace period in seconds.
pub(crate) const GRACE_PERIOD_FIELD: &str = "gracePeriodSeconds";

fn requested_grace_period(resource: KeyResource, name: &str, request: &Value) -> Result<Duration, Box<Status>> {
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

/// Gives the key `name` a new secret and returns it. The old secret stays valid for the grace period; any earlier one
/// is invalidated immediately.
pub(crate) async fn rotate(
    context: &Context,
    principal: &Principal,
    (resource, name): (KeyResource, &str),
    request: &Value,
) -> Result<Value, Box<Status>> {
    let grace_period = requested_grace_period(resource, name, request)?;
    let missing = || Box::new(Status::not_found(resource.names().group, resource.names().plural, name));
    let object_key = ObjectKey::new(&ACCESS_KEYS, "", name);
    let stored = context.backend.objects.get(&object_key).await;
    let stored = stored.map_err(|e| registry_error(&e))?.ok_or_else(missing)?;
    let mut key: AccessKey = hanse_api::json::from_slice(&stored.value).map_err(|error| {
        tracing::error!(%error, name, "cannot decode stored access key");
        Box::new(Status::new(
            Reason::InternalError,
            format!("the access key {name:?} cannot be read"),
        ))
    })?;
    let owner = Owner {
        user: key.spec.user.clone(),
        team: key.spec.team.clone(),
    };
    match resource {
        // Do not reveal that another user's key exists.
        KeyResource::Owned if !owner.is(principal) => return Err(missing()),
        KeyResource::Owned => {}
        KeyResource::Administered | KeyResource::Reset => {
            authorize_as_owner(AuthzContext::new(context, principal), &key.spec).await?
        }
    }
    let now = context.backend.clock.wall();
    if key.spec.disabled || key.spec.kind == RESET_KEY_TYPE || key.spec.expires.is_some_and(|end| end <= now) {
        let message = format!("access key {name:?} is disabled, expired or single-use; create a new one");
        return Err(Box::new(Status::new(Reason::Conflict, message)));
    }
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
        Err(error) => return Err(registry_error(&error)),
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
