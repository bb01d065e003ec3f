//! Access key rotation. The old secret stays valid for a grace period, so that clients can switch to the new one.

use super::binding;
use super::create::{KeyResource, authorize_as_owner, new_secret, present};
use crate::admission::AuthzContext;
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use hanse_api::access::{AccessKey, KeyBinding, KeyReference, PreviousSecret};
use hanse_api::requests::RotationSpec;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::object;
use hanse_auth::authn::derive::Purpose;
use hanse_auth::authn::{Identity, RESET_KEY_TYPE};
use hanse_state::objects::Stored;
use serde_json::Value;
use std::time::Duration;

/// Default grace period of the old secret.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// Maximum grace period in seconds.
const MAX_GRACE_SECONDS: i64 = 30 * 24 * 3600;

/// Checks that a key may be rotated, and updates its binding.
///
/// The caller learns the new secret. Unless the caller holds the key already, the key is therefore bound as if the
/// caller had created it.
async fn rebind(context: &Context, caller: &Identity, key: &mut Stored<AccessKey>) -> ApiResult<()> {
    let name = key.name().to_owned();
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
        .validate_key(key)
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
        uncapped: false,
        parent: derived.parent,
        creator: binding::creator(caller, &key.spec.owner()),
    });

    let capped_expiry = key.capped_expiry(context.authenticator.max_key_lifetime());
    if capped_expiry.is_some_and(|end| end <= context.backend.clock.wall()) {
        return Err(conflict("it is older than this installation allows"));
    }
    Ok(())
}

/// Gives a key a new secret and returns it. The old secret stays valid for the grace period; any earlier one
/// is invalidated immediately.
pub(crate) async fn rotate(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let objects = &context.backend.objects;
    let caller = request.identity;
    let name = &request.info.name;
    let resource = KeyResource::from_plural(&request.info.resource);
    let grace_period = match request.spec::<RotationSpec>()?.grace_period_seconds {
        None => DEFAULT_GRACE_PERIOD,
        Some(seconds @ 0..=MAX_GRACE_SECONDS) => Duration::from_secs(seconds.unsigned_abs()),
        Some(seconds) => {
            let message = format!("Invalid value: {seconds}: must be from 0 to {MAX_GRACE_SECONDS} seconds");
            return Err(invalid(resource.names().kind, name, "spec.gracePeriodSeconds", message));
        }
    };

    let missing = || Box::new(Status::not_found(resource.names().group, resource.names().plural, name));
    let mut key = objects.api::<AccessKey>().get_opt(name).await?.ok_or_else(missing)?;
    let owner = key.spec.owner();
    let principal = &caller.principal;
    match resource {
        // Do not reveal that another user's key exists.
        KeyResource::Owned if !owner.is(principal) => return Err(missing()),
        KeyResource::Owned => {}
        KeyResource::Administered | KeyResource::Reset => {
            authorize_as_owner(AuthzContext::new(context, principal), &key.spec).await?
        }
    }

    let now = context.backend.clock.wall();
    rebind(context, caller, &mut key).await?;

    key.spec.previous_secret = (!grace_period.is_zero()).then(|| PreviousSecret {
        sha256: key.spec.secret_sha256.clone(),
        expires: now.plus(grace_period),
    });
    key.spec.rotated = Some(now);
    key.metadata.generation += 1;
    let text = new_secret(&context.backend, &mut key);

    key.metadata.resource_version = objects.commit(vec![key.update()?]).await?.to_string();
    let mut response = present(&key, resource, text);
    if let Some(old) = &key.spec.previous_secret {
        object::member_mut(&mut response, "status").insert("previousExpires".into(), old.expires.to_string().into());
    }
    Ok(response)
}
