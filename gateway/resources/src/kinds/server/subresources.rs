//! Administrative subresources of regions and servers: join tokens and peer address changes. Removing a server is part
//! of the Server kind.

use crate::cluster_status::MembershipError;
use crate::context::Context;
use crate::kinds::access_key::create::{create_join_token, invalid};
use hanse_api::access::Principal;
use hanse_api::kinds::SERVERS;
use hanse_api::resources::Server;
use hanse_api::status::{Reason, Status};
use hanse_apiserver::backend::get_typed;
use hanse_apiserver::errors::{method_not_allowed, registry_error};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::ObjectError;
use serde_json::{Value, json};

/// Returns true if this module handles the request.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let resource = (info.resource.as_str(), info.subresource.as_str());
    let is_handled = matches!(resource, ("regions", "jointoken") | ("servers", "move"));
    is_handled && info.group == SERVERS.group && info.version == SERVERS.version && !info.name.is_empty()
}

/// Handles the request. It is for administrators only, because control over membership gives control over everything.
pub(crate) async fn serve(
    context: &Context,
    principal: &Principal,
    info: &RequestInfo,
    request: &Value,
) -> Result<Value, Box<Status>> {
    if info.verb != "create" {
        return Err(method_not_allowed());
    }
    if !is_admin(principal) {
        let message = format!(
            "only administrators can change server membership, and user {:?} is not an administrator",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    match info.resource.as_str() {
        "regions" => create_join_token(context, principal, &info.name, request).await,
        _ => update_peer_address(context, principal, &info.name, request).await,
    }
}

async fn update_peer_address(
    context: &Context,
    principal: &Principal,
    name: &str,
    request: &Value,
) -> Result<Value, Box<Status>> {
    let server: Server = get_typed(&context.backend, &SERVERS, name).await?;
    let address = request["spec"]["raft"].as_str().unwrap_or_default();
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
    if !is_address {
        let message = format!("Invalid value: {address:?}: must be of the form host:port");
        return Err(invalid("Server", name, "spec.raft", message));
    }
    if !context.backend.objects.is_dry_run() {
        context
            .backend
            .objects
            .record_start()
            .await
            .map_err(|error| registry_error(&error))?;
        let result = context
            .cluster_status
            .update_peer_address(server.spec.id, address)
            .await;
        result
            .map_err(|error| membership_error(&format!("cannot change the peer address of server {name:?}"), &error))?;
        tracing::info!(user = principal.user, name, address, "changed server peer address");
    }
    Ok(json!({
        "kind": "ServerMove",
        "apiVersion": SERVERS.api_version(),
        "metadata": { "name": name },
        "status": { "address": address },
    }))
}

/// Converts a membership error into an API error.
pub(crate) fn membership_error(context: &str, error: &MembershipError) -> Box<Status> {
    match error {
        MembershipError::Rejected(reason) => Box::new(Status::new(Reason::Conflict, format!("{context}: {reason}"))),
        MembershipError::Store(error) => registry_error(&ObjectError::Store(error.clone())),
    }
}
