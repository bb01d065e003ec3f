//! Subresources of users and teams.

use super::{clusters, permissions, profile};
use crate::context::Context;
use crate::kinds::hooks_of;
use crate::request::SpecialRequest;
use hanse_api::kinds::{ACCESS_KEYS, KindName, OWNED_ACCESS_KEYS, TEAMS, USERS};
use hanse_api::resources::{Team, User};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::get_typed;
use hanse_apiserver::errors::method_not_allowed;
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::undecodable::parse_or_placeholder;
use serde_json::{Value, json};

/// Dispatches an authorized request to its subresource.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (info, name) = (request.info, request.info.name.as_str());
    match (info.resource.as_str(), info.subresource.as_str(), info.verb.as_str()) {
        ("users", "profile", "get") => profile::profile(&context.backend, name).await,
        ("users", "profile", "create") => profile::update_profile(context, request, name).await,
        ("users", "signout", "create") => profile::sign_out(&context.backend, request, name).await,
        ("users", "permissions", "get") => permissions::of_user(context, name).await,
        ("teams", "permissions", "get") => permissions::of_team(context, name).await,
        ("users", "accesskeys", "get") => {
            let _: User = get_typed(&context.backend, &USERS, name).await?;
            access_keys(context, request, ("UserAccessKeys", "user")).await
        }
        ("teams", "accesskeys", "get") => {
            let _: Team = get_typed(&context.backend, &TEAMS, name).await?;
            access_keys(context, request, ("TeamAccessKeys", "team")).await
        }
        (_, "clusters", "get") => clusters::clusters(context, request).await,
        (_, "object-permissions", "get") => clusters::object_permissions(context, request).await,
        _ => Err(method_not_allowed()),
    }
}

/// Returns the access keys whose `spec.<field>` is the requested user or team, without their secret fields.
async fn access_keys(
    context: &Context,
    request: &SpecialRequest<'_>,
    (response_kind, field): (&str, &str),
) -> ApiResult<Value> {
    const KEY_KIND: &KindName = &OWNED_ACCESS_KEYS;
    let name = request.info.name.as_str();
    let mut keys = Vec::new();
    let mut pages = context.backend.objects.pager(&ACCESS_KEYS, None);
    while let Some(list) = pages.next().await? {
        for stored in &list.items {
            let key = parse_or_placeholder(&ACCESS_KEYS, stored);
            if key["spec"][field] == name {
                keys.push(key);
            }
        }
    }
    if let Some(kind) = hooks_of(KEY_KIND) {
        let caller = Caller {
            principal: request.principal,
            extended: false,
        };
        kind.decorate(context, caller, &mut keys).await;
        for key in &mut keys {
            kind.redact(key);
            key["apiVersion"] = KEY_KIND.api_version().into();
            key["kind"] = KEY_KIND.kind.into();
        }
    }
    Ok(json!({
        "kind": response_kind, "apiVersion": "management.loft.sh/v1", "metadata": { "name": name }, "accessKeys": keys,
    }))
}
