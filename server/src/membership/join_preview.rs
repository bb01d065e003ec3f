//! Tells a new server what joining would do, before it spends its token or writes a file.
//!
//! [`request_preview`] is the new server's side. The member that responds checks the token as for a join, and tests the
//! new server's Raft port. It sends no key.

use super::join::{JoinHandler, REQUEST_TIMEOUT, ServerDescription};
use super::shared_settings;
use crate::diagnostics::ports;
use crate::error::ServerError;
use crate::{VERSION, status};
use bytes::Bytes;
use hanse_api::fleet::diagnostics::facts::Port;
use hanse_api::fleet::replacement::replace_command;
use hanse_api::fleet::{Cluster, ServerSpec};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_gateway::Gateway;
use hanse_regions::servers::join::{JoinReservation, preview};
use hanse_tunnel::enrol::{EnrolmentToken, preview_join};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// Time limit of a member's checks. It is shorter than the time that the new server waits.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(20);

/// What a member says about a server that could join.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JoinPreview {
    /// The name that the server would have.
    pub name: String,
    /// The region that it would have.
    pub region: String,
    /// True if a connected cluster has that name, and is online or in another region.
    pub is_host_name_taken: bool,
    /// The member's attempt to connect to the server's Raft port.
    pub raft: Port,
    /// The other servers that are online, by name. A lost one must not keep its replacement from joining.
    pub peers: BTreeMap<String, ServerSpec>,
    /// The files that the inherited settings refer to.
    pub files: BTreeSet<PathBuf>,
}

/// Asks the gateway at `url` what a join would do. The token is not used up.
///
/// # Errors
///
/// Returns an error if the token is invalid, the server is unreachable, or the join would be rejected.
pub async fn request_preview(
    url: &str,
    token: &str,
    key_pem: &str,
    mut description: ServerDescription,
    clock: &SharedClock,
) -> Result<JoinPreview, ServerError> {
    let map_error = |error| ServerError::component("joining", error);
    let token = EnrolmentToken::parse(token).map_err(map_error)?;

    VERSION.clone_into(&mut description.version);
    let bytes = serde_json::to_vec(&description).map_err(|error| ServerError::component("joining", error))?;

    let response = preview_join(url, &token, key_pem, bytes.into(), REQUEST_TIMEOUT, clock).await;
    let response = response.map_err(map_error)?;
    serde_json::from_slice(&response).map_err(|error| ServerError::component("joining", error))
}

/// Responds to the server that presents `token`. The error message is shown to its administrator.
pub(crate) async fn respond(
    handler: &JoinHandler,
    gateway: &Gateway,
    token: &EnrolmentToken,
    csr_pem: &str,
    description: &[u8],
) -> Result<Bytes, BoxError> {
    let description = ServerDescription::parse(description)?;
    let work = Box::pin(async {
        handler.check_creator(gateway, token).await?;
        examine(handler, token, csr_pem, &description).await
    });

    let work = timeout(handler.clock.as_ref(), PREVIEW_TIMEOUT, work).await;
    let response = work.map_err(|_| "the checks timed out; make sure that a majority of servers is running")??;
    Ok(serde_json::to_vec(&response)?.into())
}

async fn examine(
    handler: &JoinHandler,
    token: &EnrolmentToken,
    csr_pem: &str,
    description: &ServerDescription,
) -> Result<JoinPreview, BoxError> {
    let secret = format!("{}.{}", token.id(), token.secret());
    let addresses = description.addresses();
    let request = JoinReservation {
        token: &secret,
        csr_pem,
        name: &description.name,
        region: &description.region,
        addresses: &addresses,
    };

    handler.node.catch_up().await?;
    let members = handler.member_ids();
    let (name, spec) = preview(&handler.objects, &request, &members, handler.clock.wall()).await?;

    let mut peers = BTreeMap::new();
    for mut server in status::servers(&handler.node, &handler.objects).await {
        if server.metadata.name == name {
            continue;
        }
        if server.status.address == description.raft {
            let other = server.metadata.name;
            let command = replace_command(&server.spec.region);
            let remedy = format!("check --address, or first run `{command}` if that server is lost");
            return Err(format!("the server {other} has the address {}; {remedy}", description.raft).into());
        }
        if server.status.online {
            server.spec.raft = server.status.address;
            peers.insert(server.metadata.name, server.spec);
        }
    }

    let host = handler.objects.api::<Cluster>().get_opt(&name).await?;
    let is_host_name_taken = host.is_some_and(|host| host.status.online || host.spec.region != spec.region);

    // The token has been checked, so only an administrator's machine can make this server connect to an address.
    let raft = ports::tcp(&description.raft, handler.clock.as_ref()).await;
    Ok(JoinPreview {
        name,
        region: spec.region,
        is_host_name_taken,
        raft,
        peers,
        files: shared_settings::files(&handler.shared),
    })
}
