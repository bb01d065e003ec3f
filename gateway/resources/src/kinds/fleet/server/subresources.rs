//! Administrative subresources of regions and servers: join tokens and peer address changes. Removing a server
//! is part of the Server kind.

use crate::cluster_status::MembershipError;
use crate::context::Context;
use crate::kinds::access::access_key::create::create_join_token;
use crate::request::{SpecialRequest, invalid};
use hanse_api::access::Principal;
use hanse_api::fleet::Server;
use hanse_api::kinds::SERVERS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::ObjectError;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// The `spec` of a ServerMove.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct MoveSpec {
    /// The new peer address.
    raft: String,
}

/// Returns true if this module handles the request.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let resource = (info.resource.as_str(), info.subresource.as_str());
    let is_handled = matches!(resource, ("regions", "jointoken") | ("servers", "move"));
    is_handled && info.group == SERVERS.group && info.version == SERVERS.version && !info.name.is_empty()
}

/// Handles the request. It is for administrators only, because control over membership gives control over everything.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let principal = request.principal;
    let name = &request.info.name;
    if !is_admin(principal) {
        let message = format!(
            "only administrators can change server membership, and user {:?} is not an administrator",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let (kind, status) = if request.info.subresource == "jointoken" {
        let token = create_join_token(context, request.identity, name, &request.spec()?).await?;
        ("JoinToken", json!(token))
    } else {
        let MoveSpec { raft } = request.spec()?;
        update_peer_address(context, principal, name, &raft).await?;
        ("ServerMove", json!({ "address": raft }))
    };
    Ok(request.response(kind, json!({ "status": status })))
}

async fn update_peer_address(context: &Context, principal: &Principal, name: &str, address: &str) -> ApiResult<()> {
    let server = context.api::<Server>().get(name).await?;
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
    if !is_address {
        let message = format!("Invalid value: {address:?}: must be of the form host:port");
        return Err(invalid("Server", name, "spec.raft", message));
    }
    if !context.backend.objects.is_dry_run() {
        context.backend.objects.record_start().await?;
        let result = context
            .cluster_status
            .update_peer_address(server.spec.id, address)
            .await;
        result
            .map_err(|error| membership_error(&format!("cannot change the peer address of server {name:?}"), &error))?;
        tracing::info!(user = principal.user, name, address, "changed server peer address");
    }
    Ok(())
}

/// Converts a membership error into an API error.
pub(crate) fn membership_error(context: &str, error: &MembershipError) -> Box<Status> {
    match error {
        MembershipError::Rejected(reason) => Box::new(Status::new(Reason::Conflict, format!("{context}: {reason}"))),
        MembershipError::Store(error) => Box::<Status>::from(ObjectError::Store(error.clone())),
    }
}
