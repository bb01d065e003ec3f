//! Subresources of users and teams.

use super::{clusters, permissions, profile};
use crate::context::Context;
use crate::kinds::hooks_of;
use crate::request::SpecialRequest;
use hanse_api::access::{AccessKey, Team, User};
use hanse_api::kinds::{KindName, OWNED_ACCESS_KEYS, TEAMS, USERS};
use hanse_api::status::ApiResult;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::hooks::Caller;
use serde_json::{Value, json};

/// Dispatches an authorized request to its subresource.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let name = request.info.name.as_str();
    let is_user = info.resource == USERS.plural;

    let (kind, fields) = match (is_user, info.subresource.as_str(), info.verb.as_str()) {
        (true, "profile", "get") => ("Profile", profile::profile(context, name).await?),
        (true, "profile", "create") => ("Profile", profile::update_profile(context, request, name).await?),
        (true, "signout", "create") => ("SignOut", profile::sign_out(&context.backend, request, name).await?),
        (true, "permissions", "get") => ("Permissions", permissions::of_user(context, name).await?),
        (false, "permissions", "get") => ("Permissions", permissions::of_team(context, name).await?),
        (_, "accesskeys", "get") => ("AccessKeys", access_keys(context, request, is_user).await?),
        (_, "clusters", "get") => ("Clusters", clusters::clusters(context, request).await?),
        (_, "object-permissions", "get") => (
            "ObjectPermissions",
            clusters::object_permissions(context, request).await?,
        ),
        _ => return Err(method_not_allowed()),
    };

    let prefix = if is_user { USERS.kind } else { TEAMS.kind };
    Ok(request.response(&format!("{prefix}{kind}"), fields))
}

/// Returns the access keys of the requested user or team, without their secret fields.
async fn access_keys(context: &Context, request: &SpecialRequest<'_>, is_user: bool) -> ApiResult<Value> {
    const KEY_KIND: &KindName = &OWNED_ACCESS_KEYS;
    let name = request.info.name.as_str();

    // An unknown owner is an error, and not an empty list.
    if is_user {
        context.api::<User>().get(name).await?;
    } else {
        context.api::<Team>().get(name).await?;
    }

    let is_own = |key: &AccessKey| name == if is_user { &key.spec.user } else { &key.spec.team };
    let mut keys = Vec::new();
    for mut key in context.api().select(is_own).await? {
        key.metadata.resource_version = key.revision.to_string();
        key.api_version = KEY_KIND.api_version();
        key.kind = KEY_KIND.kind.to_owned();
        keys.push(json!(key.object));
    }

    if let Some(kind) = hooks_of(KEY_KIND) {
        let caller = Caller {
            principal: request.principal,
            extended: false,
            live: false,
        };
        kind.decorate(context, caller, &mut keys).await;
        keys.iter_mut().for_each(|key| kind.info().redact(key));
    }
    Ok(json!({ "accessKeys": keys }))
}
