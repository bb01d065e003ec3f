//! A store call to another server, over the Raft port. That server uses its own replica, and never passes the call on.
//!
//! The caller has checked the host of the tenant. The epoch travels with the call, so that the fence still applies.

use data_encoding::HEXLOWER;
use hanse_base::clock::{Clock, timeout};
use hanse_consensus::transport::failed_before_send;
use hanse_consensus::{Node, NodeId};
use hanse_state::pb::command::{CommandError, SetFence};
use hanse_state::{Access, GroupId, KeySpace, Store, StoreError};
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;

/// Header with the [`Head`] of a request, or with the [`CommandError`] of a response, which is empty on success.
const HEADER: &str = "hanse-store-call";
/// Time to wait for a response. It exceeds the timeouts of a quota reservation and a write together.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// What a call does, and to which key space.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Head {
    #[prost(uint32, tag = "1")]
    pub(super) group: u32,
    #[prost(string, tag = "2")]
    pub(super) tenant: String,
    #[prost(uint64, optional, tag = "3")]
    pub(super) epoch: Option<u64>,
    #[prost(string, tag = "4")]
    pub(super) method: String,
    /// True if the call changes nothing, so that it may be repeated when its response is lost.
    #[prost(bool, tag = "5")]
    pub(super) is_read: bool,
    /// etcd's `hasleader` metadata.
    #[prost(bool, tag = "6")]
    pub(super) has_leader: bool,
    /// True if the call is for the group's registry, and not for a tenant.
    #[prost(bool, tag = "7")]
    pub(super) is_registry: bool,
    /// The fence of the record that lists the calling host.
    #[prost(message, optional, tag = "8")]
    pub(super) fence: Option<SetFence>,
}

impl Head {
    pub(super) fn access(&self) -> Access {
        if self.is_registry {
            return Access::registry();
        }
        Access {
            space: KeySpace::Tenant(self.tenant.clone()),
            epoch: self.epoch,
        }
    }
}

fn put_header(headers: &mut HeaderMap, message: &impl Message) {
    // Hexadecimal digits are always valid.
    if let Ok(value) = HeaderValue::try_from(HEXLOWER.encode(&message.encode_to_vec())) {
        headers.insert(HEADER, value);
    }
}

fn take_header<M: Message + Default>(headers: &mut HeaderMap) -> Option<M> {
    let bytes = HEXLOWER.decode(headers.remove(HEADER)?.as_bytes()).ok()?;
    M::decode(bytes.as_slice()).ok()
}

/// Calls a service of a member. It fails with [`StoreError::NoLeader`] if the call may be sent to another one.
pub(super) async fn call(
    node: &Node,
    clock: &dyn Clock,
    member: NodeId,
    lane: (&'static str, usize),
    head: &Head,
    body: Body,
) -> Result<Response<Body>, StoreError> {
    let mut headers = HeaderMap::new();
    put_header(&mut headers, head);
    let sent = timeout(clock, CALL_TIMEOUT, node.call_in_lane(member, lane, headers, body)).await;
    let mut response = sent.map_err(|_elapsed| StoreError::Timeout)?.map_err(|status| {
        tracing::debug!(member, group = head.group, %status, "a relayed store call failed");
        match head.is_read || failed_before_send(&status) {
            true => StoreError::NoLeader,
            false => StoreError::Timeout,
        }
    })?;
    match take_header::<CommandError>(response.headers_mut()) {
        Some(error) if error.code == 0 => Ok(response),
        Some(error) => Err(StoreError::from_command_error(error)),
        // The member is starting, or does not accept this server yet.
        None => Err(StoreError::NoLeader),
    }
}

/// Serves the calls of other members to `service` for as long as `state` exists.
pub(super) fn serve<S, F>(
    state: &Arc<S>,
    node: fn(&S) -> &Node,
    service: &'static str,
    execute: fn(Arc<S>, Arc<dyn Store>, Head, Body) -> F,
) where
    S: Send + Sync + 'static,
    F: Future<Output = Result<Response<Body>, StoreError>> + Send + 'static,
{
    let weak = Arc::downgrade(state);
    let begin = move |mut request: Request<Body>| {
        let state = weak.upgrade()?;
        let head = take_header::<Head>(request.headers_mut())?;
        // A replica without a leader may be cut off, so the caller should try the others.
        let store = node(&state)
            .store(GroupId(head.group))
            .filter(|store| store.has_leader())?;
        Some(execute(state, store, head, request.into_body()))
    };

    node(state).serve_calls(service, move |request| {
        let begun = begin(request);
        Box::pin(async move {
            let result = match begun {
                Some(call) => call.await,
                None => Err(StoreError::NoLeader),
            };
            let (mut response, error) = match result {
                Ok(response) => (response, CommandError::default()),
                Err(error) => (Response::new(Body::empty()), error.to_command_error()),
            };
            put_header(response.headers_mut(), &error);
            response
        })
    });
}
