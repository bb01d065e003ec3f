//! Status requests to other servers.
//!
//! The full status grows with the number of servers and agents. Loops that run while nothing happens send pings, and
//! request the full status only if a ping shows that they need it.

use crate::codec::pb;
use crate::transport::format::check_status;
use crate::transport::peers::{Client, Peers, TrafficClass};
use crate::types::{Member, NodeId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_base::clock::timeout;
use std::collections::BTreeMap;
use std::io;

/// Error from a status request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusError {
    /// The connection was refused: nothing is listening at the address.
    ConnectionRefused,
    /// The connection failed or closed before a response. A load balancer without a backend also behaves this way.
    ConnectionClosed,
    /// The request timed out, or there was no usable response from this member.
    NoResponse,
}

/// Requests the full status. It fails if the server has another format version, so that this one never joins it.
pub(crate) async fn request_status(client: &mut Client) -> tonic::Result<tonic::Response<pb::StatusReply>> {
    send(client, pb::StatusRequest::default()).await
}

async fn send(client: &mut Client, request: pb::StatusRequest) -> tonic::Result<tonic::Response<pb::StatusReply>> {
    let response = client.status(request).await;
    let checked = response.and_then(|response| check_status(response.get_ref()).map(|()| response));

    if let Err(status) = &checked
        && status.code() == tonic::Code::FailedPrecondition
    {
        tracing::warn!(reason = status.message(), "cannot work with another server");
    }
    checked
}

/// Requests the full status of one member.
pub(crate) async fn fetch_status(
    peers: &Peers,
    id: NodeId,
    member: &Member,
    class: TrafficClass,
) -> Result<pb::StatusReply, StatusError> {
    exchange(peers, id, member, class, pb::StatusRequest::default()).await
}

/// Requests one member's status without the memberships, the progress of other members, and the full `extra`.
pub(crate) async fn ping(
    peers: &Peers,
    id: NodeId,
    member: &Member,
    class: TrafficClass,
) -> Result<pb::StatusReply, StatusError> {
    let keys = peers.revoked().peer_keys();
    let request = pb::StatusRequest {
        is_ping: true,
        member_keys_digest: keys.map(|keys| keys.local().digest()).unwrap_or_default(),
    };
    exchange(peers, id, member, class, request).await
}

/// Sends `request` to one member, and records the round-trip time of the control connection.
async fn exchange(
    peers: &Peers,
    id: NodeId,
    member: &Member,
    class: TrafficClass,
    request: pb::StatusRequest,
) -> Result<pb::StatusReply, StatusError> {
    let mut client = peers.client(id, member, class).map_err(|_| StatusError::NoResponse)?;
    let call = send(&mut client, request);
    let limit = peers.round_trips().timeout(Some(id), peers.settings().status_timeout);

    let start = peers.clock().mono();
    let outcome = timeout(peers.clock().as_ref(), limit, call).await;
    if let Ok(Ok(reply)) = &outcome {
        peers.learn_keys(&member.name, reply.get_ref());
    }

    let result = match outcome {
        Ok(Ok(reply)) if reply.get_ref().id == id => Ok(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(id, %status, "status request failed");
            Err(classify_error(&status))
        }
        Ok(Ok(_)) | Err(_) => Err(StatusError::NoResponse),
    };

    if class == TrafficClass::Control {
        let time = peers.clock().mono().saturating_sub(start);
        peers.round_trips().record(id, result.is_ok().then_some(time));
    }
    result
}

fn classify_error(status: &tonic::Status) -> StatusError {
    // An error that the peer itself returned has no source.
    let Some(first) = std::error::Error::source(status) else {
        return StatusError::NoResponse;
    };
    let mut causes = std::iter::successors(Some(first), |error| error.source());
    let classified = causes.find_map(|error| match error.downcast_ref::<io::Error>()?.kind() {
        io::ErrorKind::ConnectionRefused => Some(StatusError::ConnectionRefused),
        io::ErrorKind::TimedOut => Some(StatusError::NoResponse),
        _ => None,
    });
    classified.unwrap_or(StatusError::ConnectionClosed)
}

/// Requests the status of all `members` except this server, concurrently.
pub(crate) async fn fetch_all_statuses(
    peers: &Peers,
    members: &BTreeMap<NodeId, Member>,
) -> Vec<(NodeId, Option<pb::StatusReply>)> {
    let calls: FuturesUnordered<_> = members
        .iter()
        .filter(|(id, _)| **id != peers.me())
        .map(|(id, member)| async move { (*id, fetch_status(peers, *id, member, TrafficClass::Control).await.ok()) })
        .collect();
    calls.collect().await
}

/// Like [`fetch_all_statuses`], but returns only the responses that arrived.
pub(crate) async fn fetch_statuses(peers: &Peers, members: &BTreeMap<NodeId, Member>) -> Vec<pb::StatusReply> {
    let responses = fetch_all_statuses(peers, members).await;
    responses.into_iter().filter_map(|(_, reply)| reply).collect()
}

/// Pings all `members` except this server, concurrently, and returns the responses that arrived.
pub(crate) async fn ping_all(peers: &Peers, members: &BTreeMap<NodeId, Member>) -> Vec<pb::StatusReply> {
    let calls: FuturesUnordered<_> = members
        .iter()
        .filter(|(id, _)| **id != peers.me())
        .map(|(id, member)| ping(peers, *id, member, TrafficClass::Control))
        .collect();
    let responses: Vec<_> = calls.collect().await;
    responses.into_iter().filter_map(Result::ok).collect()
}
