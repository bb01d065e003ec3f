//! Binds a new or rotated credential to the objects that it depends on. `hanse_auth::authn::binding` checks the binding
//! on each use.

use crate::admission::AuthzContext;
use crate::context::Context;
use crate::request::invalid;
use hanse_api::access::access_key::scope_uid;
use hanse_api::access::{Grantor, Owner, Principal, Scope};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::status::ApiResult;
use hanse_auth::authn::Identity;
use hanse_auth::authn::binding::MAX_SCOPE_OBJECTS;
use hanse_state::objects::{ObjectError, ObjectKey, StoredObject};
use std::collections::BTreeMap;

/// Returns the creator of a key that the caller makes for `owner`.
///
/// If the caller authenticates as that owner, it is the creator of the caller's own key, if any. A member's second team
/// key thus ends with their membership even after another member has taken over the first.
pub(super) fn creator(caller: &Identity, owner: &Owner) -> Option<Grantor> {
    let Owner { user, team } = Owner::of(&caller.principal);
    let uid = caller.owner_uid().to_owned();
    let creator = Grantor { user, team, uid };
    if creator.subject() == *owner {
        caller.creator().cloned()
    } else {
        Some(creator)
    }
}

/// Reads an object that a scope names. kubectl renews its tokens for regional tenant clusters without a quorum.
async fn read_in_scope(context: &Context, key: &ObjectKey) -> ApiResult<Option<StoredObject>> {
    let authenticator = &context.authenticator;
    let objects = &context.backend.objects;
    if key.kind == VIRTUAL_CLUSTER_INSTANCES
        && let Some(project) = project_of_namespace(&key.namespace)
        && authenticator.delegations().home(project, &key.name).await.is_some()
    {
        return Ok(objects.get_local(key).await?);
    }
    authenticator.freshness().check().await?;
    match objects.get(key).await {
        Err(ObjectError::InvalidKey(_)) => Ok(None),
        stored => Ok(stored?),
    }
}

/// Returns the UIDs of the objects that a scope names. `kind` identifies the request in errors.
///
/// An object that the caller may neither get nor use is reported as missing, so that the error reveals no names.
pub(crate) async fn scope_uids(
    context: &Context,
    principal: &Principal,
    kind: &str,
    scope: &Scope,
) -> ApiResult<BTreeMap<String, String>> {
    // The caller's own scope is compared with the requested one separately.
    let unscoped = Principal {
        scope: Scope::default(),
        ..principal.clone()
    };
    let authz = AuthzContext::new(context, &unscoped);

    let objects = scope.objects();
    if objects.len() > MAX_SCOPE_OBJECTS {
        let message = format!("Too many: must name at most {MAX_SCOPE_OBJECTS} objects");
        return Err(invalid(kind, "", "spec.scope", message));
    }

    let mut uids = BTreeMap::new();
    for object in objects {
        let key = ObjectKey::new(object.kind, &object.namespace, &object.name);
        let stored = read_in_scope(context, &key).await?;

        let namespace = object.namespace.as_str();
        let name = Some(object.name.as_str());
        let is_visible = authz.require("get", object.kind, None, namespace, name).await.is_ok()
            || authz.require("use", object.kind, None, namespace, name).await.is_ok();

        let uid = stored.as_ref().and_then(|stored| scope_uid(&stored.value));
        let Some(uid) = uid.filter(|_| is_visible) else {
            let message = format!(
                "Invalid value: {:?} does not exist, or you have no access to it",
                object.path()
            );
            return Err(invalid(kind, "", "spec.scope", message));
        };
        uids.insert(object.path(), uid);
    }
    Ok(uids)
}
