//! Administrative subresources of regions and servers: join tokens and peer address changes. Removing a server is part
//! of the Server kind.

use super::backend::{Backend, registry_error};
use super::keys::{create_join_token, invalid};
use super::method_not_allowed;
use super::special::get_typed;
use crate::authz::AuthzContext;
use crate::parts::MembershipError;
use crate::proxy::path::RequestInfo;
use hanse_api::access::Principal;
use hanse_api::kinds::SERVERS;
use hanse_api::resources::Server;
use hanse_api::status::{Reason, Status};
use hanse_state::objects::ObjectError;
use serde_json::{Value, json};

/// Returns true if this module handles the request.
pub(super) fn handles(info: &RequestInfo) -> bool {
    let resource = (info.resource.as_str(), info.subresource.as_str());
    let is_handled = matches!(resource, ("regions", "jointoken") | ("servers", "move"));
    is_handled && info.group == SERVERS.group && info.version == SERVERS.version && !info.name.is_empty()
}

/// Handles the request. It is for administrators only, because control over membership gives control over everything.
pub(super) async fn serve(
    backend: &Backend,
    principal: &Principal,
    info: &RequestInfo,
    request: &Value,
) -> Result<Value, Box<Status>> {
    if info.verb != "create" {
        return Err(method_not_allowed());
    }
    if !(AuthzContext { backend, principal }).is_admin() {
        let message = format!(
            "only administrators can change server membership, and user {:?} is not an administrator",
            principal.user
        );
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    match info.resource.as_str() {
        "regions" => create_join_token(backend, principal, &info.name, request).await,
        _ => update_peer_address(backend, principal, &info.name, request).await,
    }
}

async fn update_peer_address(
    backend: &Backend,
    principal: &Principal,
    name: &str,
    request: &Value,
) -> Result<Value, Box<Status>> {
    let server: Server = get_typed(backend, &SERVERS, name).await?;
    let address = request["spec"]["raft"].as_str().unwrap_or_default();
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
    if !is_address {
        let message = format!("Invalid value: {address:?}: must be of the form host:port");
        return Err(invalid("Server", name, "spec.raft", message));
    }
    if !backend.objects.is_dry_run() {
        backend
            .objects
            .record_start()
            .await
            .map_err(|error| registry_error(&error))?;
        let result = backend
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
