//! The `Self` resource, which describes the caller.

use super::access_key::create::invalid;
use super::credentials::request_base_url;
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{GROUP_TEAM_PREFIX, Principal};
use hanse_api::kinds::USERS;
use hanse_api::name::PROJECT_NAMESPACE_PREFIX;
use hanse_api::resources::{EntityInfo, User};
use hanse_api::status::{ApiResult, Reason};
use hanse_apiserver::backend::get_typed;
use hanse_auth::authn::Identity;
use serde_json::{Value, json};

/// Describes the caller, or the owner of the access key in `spec.accessKey`. Services use the latter to authenticate
/// their own clients.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let body = request.json()?;
    let other_key = body["spec"]["accessKey"].as_str().filter(|key| !key.is_empty());
    let status = match other_key {
        None => status(context, request, request.identity, request.principal).await?,
        Some(key) => {
            let identity = context
                .authenticator
                .authenticate_key_text(key)
                .await
                .map_err(|error| match error.reason {
                    Reason::Unauthorized => invalid(
                        "Self",
                        "",
                        "spec.accessKey",
                        "Invalid value: not a valid access key".into(),
                    ),
                    _ => error,
                })?;
            status(context, request, &identity, &identity.principal).await?
        }
    };
    Ok(json!({
        "kind": "Self", "apiVersion": "management.loft.sh/v1", "metadata": {}, "spec": {}, "status": status,
    }))
}

async fn status(
    context: &Context,
    request: &SpecialRequest<'_>,
    identity: &Identity,
    principal: &Principal,
) -> ApiResult<Value> {
    let rbac = context.authorizer.rbac().snapshot().await?;
    let mut status = json!({
        "subject": principal.user,
        "uid": principal.uid,
        "groups": principal.groups,
        "accessKey": identity.key,
        "accessKeyType": if identity.kind.is_empty() { "User" } else { &identity.kind },
        "projectNamespacePrefix": PROJECT_NAMESPACE_PREFIX,
        // Identical on all servers, and unique to the installation.
        "instanceID": context.ca_sha256.get(..32).unwrap_or_default(),
        "loftHost": request_base_url(request.headers, request.uri)?,
    });
    if !principal.scope.is_everything() {
        status["accessKeyScope"] = json!(principal.scope);
    }
    if let Some(team) = principal.user.strip_prefix(GROUP_TEAM_PREFIX) {
        status["team"] = json!(rbac.entity(team));
    } else {
        let user: User = get_typed(&context.backend, &USERS, &principal.user).await?;
        let teams: Vec<EntityInfo> = principal.teams().map(|t| rbac.entity(t)).collect();
        status["user"] = json!({
            "name": user.metadata.name, "username": user.spec.username, "displayName": user.spec.display_name,
            "email": user.spec.email, "teams": teams,
        });
        if !user.spec.icon.is_empty() {
            status["user"]["icon"] = user.spec.icon.as_str().into();
        }
    }
    Ok(status)
}
