//! The `Self` resource, which describes the caller.

use super::credentials::request_base_url;
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use hanse_api::access::{GROUP_TEAM_PREFIX, Principal, User};
use hanse_api::fleet::Server;
use hanse_api::name::PROJECT_NAMESPACE_PREFIX;
use hanse_api::requests::{SelfStatus, SelfUser};
use hanse_api::status::{ApiResult, Reason};
use hanse_auth::authn::Identity;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct SelfSpec {
    access_key: String,
}

/// Describes the caller, or the owner of the access key in `spec.accessKey`. Services use the latter to authenticate
/// their own clients.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let status = match request.lenient_spec::<SelfSpec>()?.0.access_key.as_str() {
        "" => status(context, request, request.identity, request.principal).await?,
        key => {
            let identity = context.authenticator.authenticate_key_text(key).await;
            let message = "Invalid value: not a valid access key";
            let identity = identity.map_err(|error| match error.reason {
                Reason::Unauthorized => invalid("Self", "", "spec.accessKey", message.into()),
                _ => error,
            })?;
            status(context, request, &identity, &identity.principal).await?
        }
    };
    Ok(request.response("Self", json!({ "spec": {}, "status": status })))
}

/// Returns the gateway of the server with the lowest ID in each region. Users who cannot list servers need them for
/// the contexts of their kubeconfig.
async fn region_gateways(context: &Context) -> ApiResult<BTreeMap<String, String>> {
    let api = context.api::<Server>().local();
    let mut servers = Vec::new();
    api.scan(|server| {
        if let Ok(server) = server {
            servers.push(server.object.spec);
        }
        Ok(())
    })
    .await?;

    servers.retain(|spec| !spec.region.is_empty() && !spec.gateway.is_empty());
    // A later entry replaces an earlier one.
    servers.sort_by_key(|spec| std::cmp::Reverse(spec.id));
    let mut gateways = BTreeMap::new();
    for spec in servers {
        gateways.insert(spec.region, spec.gateway);
    }
    Ok(gateways)
}

async fn status(
    context: &Context,
    request: &SpecialRequest<'_>,
    identity: &Identity,
    principal: &Principal,
) -> ApiResult<SelfStatus> {
    let rbac = context.authorizer.rbac().snapshot().await?;
    let team = principal.user.strip_prefix(GROUP_TEAM_PREFIX);
    let kind = &identity.kind;
    let user = match team {
        Some(_) => None,
        None => Some(context.api::<User>().get(&principal.user).await?.object),
    };

    Ok(SelfStatus {
        subject: principal.user.clone(),
        uid: principal.uid.clone(),
        groups: principal.groups.clone(),
        access_key: identity.key.clone(),
        access_key_type: if kind.is_empty() { "User" } else { kind }.to_owned(),
        access_key_scope: principal.scope.clone(),
        project_namespace_prefix: PROJECT_NAMESPACE_PREFIX.to_owned(),
        instance_id: context.ca_sha256.get(..32).unwrap_or_default().to_owned(),
        loft_host: request_base_url(request.headers, request.uri)?,
        region_gateways: region_gateways(context).await?,
        team: team.map(|team| rbac.entity(team)),
        user: user.map(|User { metadata, spec, .. }| SelfUser {
            name: metadata.name,
            username: spec.username,
            display_name: spec.display_name,
            email: spec.email,
            icon: spec.icon,
            teams: principal.teams().map(|team| rbac.entity(team)).collect(),
        }),
    })
}
