//! Subresources of users and teams.

use super::backend::{Backend, registry_error};
use super::special::{SpecialRequest, get_typed};
use super::{method_not_allowed, permissions, profiles, reach};
use crate::kinds::{self, Caller};
use hanse_api::kinds::{ACCESS_KEYS, KindName, OWNED_ACCESS_KEYS, TEAMS, USERS};
use hanse_api::resources::{Team, User};
use hanse_api::status::Status;
use serde_json::{Value, json};

/// Dispatches an authorized request to its subresource.
pub(super) async fn serve(backend: &Backend, request: &SpecialRequest<'_>) -> Result<Value, Box<Status>> {
    let (info, name) = (request.info, request.info.name.as_str());
    match (info.resource.as_str(), info.subresource.as_str(), info.verb.as_str()) {
        ("users", "profile", "get") => profiles::profile(backend, name).await,
        ("users", "profile", "create") => profiles::update_profile(backend, request, name).await,
        ("users", "signout", "create") => profiles::sign_out(backend, request, name).await,
        ("users", "permissions", "get") => permissions::of_user(backend, name).await,
        ("teams", "permissions", "get") => permissions::of_team(backend, name).await,
        ("users", "accesskeys", "get") => {
            let _: User = get_typed(backend, &USERS, name).await?;
            access_keys(backend, request, ("UserAccessKeys", "user")).await
        }
        ("teams", "accesskeys", "get") => {
            let _: Team = get_typed(backend, &TEAMS, name).await?;
            access_keys(backend, request, ("TeamAccessKeys", "team")).await
        }
        (_, "clusters", "get") => reach::clusters(backend, request).await,
        (_, "object-permissions", "get") => reach::object_permissions(backend, request).await,
        _ => Err(method_not_allowed()),
    }
}

/// Returns the access keys whose `spec.<field>` is the requested user or team, without their secret fields.
async fn access_keys(
    backend: &Backend,
    request: &SpecialRequest<'_>,
    (response_kind, field): (&str, &str),
) -> Result<Value, Box<Status>> {
    const KEY_KIND: &KindName = &OWNED_ACCESS_KEYS;
    let name = request.info.name.as_str();
    let mut keys = Vec::new();
    let mut pages = backend.objects.pager(&ACCESS_KEYS, None);
    while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
        for stored in &list.items {
            let key = Backend::parse(stored)?;
            if key["spec"][field] == name {
                keys.push(key);
            }
        }
    }
    if let Some(kind) = kinds::find(KEY_KIND.group, KEY_KIND.version, KEY_KIND.plural) {
        let caller = Caller {
            principal: request.principal,
            extended: false,
        };
        kind.decorate(backend, caller, &mut keys).await;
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
