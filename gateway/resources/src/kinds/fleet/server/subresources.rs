//! Administrative subresources of regions and servers: join tokens, peer address changes and reports of a
//! compromise. Removing a server is part of the Server kind.

use crate::cluster_status::MembershipError;
use crate::context::Context;
use crate::kinds::access::access_key::create::create_join_token;
use crate::request::{SpecialRequest, invalid};
use crate::request_schemas::Empty;
use hanse_api::access::Principal;
use hanse_api::fleet::{RevokedKey, Server};
use hanse_api::kinds::SERVERS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::authz::is_admin;
use hanse_state::objects::ObjectError;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// Name in the path of a report of a compromise, which applies to all removed servers.
const REMOVED_SERVERS: &str = "removed";
/// Maximum number of `RevokedKey` objects that one transaction marks. Any others follow in further transactions.
const MAX_MARKS_PER_COMMIT: usize = 64;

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
    let is_handled = matches!(resource, ("regions", "jointoken") | ("servers", "move" | "compromise"));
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

    let (kind, status) = match request.info.subresource.as_str() {
        "compromise" => {
            request.spec::<Empty>()?;
            let servers = report_compromise(context, principal, name).await?;
            ("ServerCompromise", json!({ "servers": servers }))
        }
        "jointoken" => {
            let token = create_join_token(context, request.identity, name, &request.spec()?).await?;
            ("JoinToken", json!(token))
        }
        _ => {
            let MoveSpec { raft } = request.spec()?;
            update_peer_address(context, principal, name, &raft).await?;
            ("ServerMove", json!({ "address": raft }))
        }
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

/// Marks all removed servers as compromised. Returns the names of those that were not marked yet.
async fn report_compromise(context: &Context, principal: &Principal, name: &str) -> ApiResult<Vec<String>> {
    if name != REMOVED_SERVERS {
        let message = format!("a report applies to all removed servers; use the name {REMOVED_SERVERS:?}");
        return Err(Box::new(Status::new(Reason::NotFound, message)));
    }

    let objects = &context.backend.objects;
    let mut servers = Vec::new();
    let mut ops = Vec::new();
    for mut key in objects.api::<RevokedKey>().list().await? {
        if !key.spec.compromised {
            key.spec.compromised = true;
            servers.push(key.spec.server.clone());
            ops.push(key.update()?);
        }
    }

    if !ops.is_empty() && !objects.is_dry_run() {
        // Changes of revoked keys have no audit events of their own.
        objects.record_start().await?;
        for chunk in ops.chunks(MAX_MARKS_PER_COMMIT) {
            objects.commit(chunk.to_vec()).await?;
        }
        tracing::info!(
            user = principal.user,
            ?servers,
            "reported removed servers as compromised"
        );
    }
    Ok(servers)
}

/// Converts a membership error into an API error.
pub(crate) fn membership_error(context: &str, error: &MembershipError) -> Box<Status> {
    match error {
        MembershipError::Rejected(reason) => Box::new(Status::new(Reason::Conflict, format!("{context}: {reason}"))),
        MembershipError::Store(error) => Box::<Status>::from(ObjectError::Store(error.clone())),
    }
}
