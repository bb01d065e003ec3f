//! Routes the etcd calls of tenants' API servers.
//!
//! A unary call is buffered, so that it can be held and repeated. A stream cannot be repeated, so a probe is routed in
//! its place, and the stream follows the probe. A migration ends open streams with `Unavailable`. etcd's client then
//! resumes its watches after their last revision, which the new owner has in its history.

use super::remote::{self, Head};
use super::router::{Mode, Replica, Router};
use bytes::{Bytes, BytesMut};
use hanse_api::fleet::HostFence;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_etcd::{MAX_RECV_MESSAGE_SIZE, Services};
use hanse_state::error::NOT_OWNER;
use hanse_state::{Store, StoreError};
use hanse_tunnel::StoreHead;
use hanse_tunnel::dialer::{CallClass, classify_call};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

const SERVICE: &str = "etcd";
/// The method that only checks whether a replica owns the key space.
const PROBE: &str = "";
/// Maximum length of a method's path. The agent chooses it, and it becomes part of a header.
const MAX_PATH_BYTES: usize = 128;
/// The only metadata that is relayed. With `grpc-timeout`, the transport would respond in place of the store.
const HAS_LEADER: &str = "hasleader";

type Outcome = Result<Response<Body>, StoreError>;
type Build = Box<dyn Fn(Arc<dyn Store>) -> Services + Send + Sync>;
type Served = (Arc<dyn Store>, Services);

/// The agent that uses each lane to the other members. An agent that stops reading fills the windows of a connection,
/// so no two share one. Lanes are reused, so there are only as many as agents have had calls relayed at once.
#[derive(Default)]
struct Lanes(Mutex<Vec<Weak<str>>>);

impl Lanes {
    /// Returns the lane of `agent`, and the claim that reserves it.
    fn claim(&self, agent: &str) -> (usize, Arc<str>) {
        let mut lanes = self.0.lock();
        let mut free = None;
        for (lane, user) in lanes.iter().enumerate() {
            match user.upgrade() {
                Some(claim) if *claim == *agent => return (lane, claim),
                Some(_) => {}
                None => free = free.or(Some(lane)),
            }
        }

        let lane = free.unwrap_or(lanes.len());
        let claim = Arc::<str>::from(agent);
        match lanes.get_mut(lane) {
            Some(user) => *user = Arc::downgrade(&claim),
            None => lanes.push(Arc::downgrade(&claim)),
        }
        (lane, claim)
    }
}

/// Keeps `claim` until `body` is dropped.
fn with_claim(body: Body, claim: Arc<str>) -> Body {
    Body::new(body.map_err(move |status: Status| {
        let _claim = &claim;
        status
    }))
}

/// The etcd API of all store groups.
pub(crate) struct TenantEtcd {
    router: Arc<Router>,
    build: Build,
    local: Mutex<BTreeMap<u32, Served>>,
    lanes: Lanes,
}

impl TenantEtcd {
    /// Starts serving the calls that other members relay. `build` returns the service for one local replica.
    pub(crate) fn start(router: &Arc<Router>, build: Build) -> Arc<Self> {
        let router = Arc::clone(router);
        let local = Mutex::default();
        let etcd = Arc::new(Self {
            router,
            build,
            local,
            lanes: Lanes::default(),
        });
        remote::serve(&etcd, |etcd| &etcd.router.node, SERVICE, Self::serve_relayed);
        etcd
    }

    /// Releases the replicas that this server no longer has, until the future is dropped.
    pub(crate) async fn release_replicas(self: Arc<Self>) {
        let mut stores = self.router.node.stores();
        while stores.changed().await.is_ok() {
            self.local.lock().clear();
        }
    }

    /// Serves a call of a tenant's host, once the key space has `fence`. After [`StoreError::NoLeader`] and
    /// [`StoreError::NotOwner`], the call had no effect.
    pub(crate) async fn call(&self, agent: &str, call: StoreHead, fence: HostFence, body: Body) -> Outcome {
        if call.path.len() > MAX_PATH_BYTES {
            return Ok(Status::unimplemented("").into_http());
        }

        let class = classify_call(&call.path);
        let headers = &call.headers;
        let mode = if call.needs_leader {
            Mode::OwnerWithLeader
        } else {
            Mode::Owner
        };
        let mut head = Head {
            tenant: call.tenant,
            epoch: Some(call.epoch),
            fence: Some(fence.into()),
            is_read: class != CallClass::Write,
            has_leader: headers.get(HAS_LEADER).is_some_and(|value| value == "true"),
            ..Head::default()
        };

        if class == CallClass::Stream {
            // The body of a stream cannot be sent twice, so find a replica with an empty request first.
            let probe = |replica: Replica, head: Head| async move {
                let probed = self
                    .send(agent, replica.clone(), head.clone(), headers, Body::empty())
                    .await;
                probed.map(|_| (replica, head))
            };
            let (replica, mut head) = Box::pin(self.router.route(&head, mode, probe)).await?;
            head.method = call.path;
            head.is_read = false;
            return self.send(agent, replica, head, headers, body).await;
        }

        head.method = call.path;
        let message = match read_message(body).await {
            Ok(message) => message,
            Err(status) => return Ok(status.into_http()),
        };

        let attempt = |replica, head| self.send(agent, replica, head, headers, Body::new(Full::new(message.clone())));
        self.router.route(&head, mode, attempt).await
    }

    /// Makes one attempt, and tells the agent about the group.
    async fn send(&self, agent: &str, replica: Replica, head: Head, headers: &HeaderMap, body: Body) -> Outcome {
        let mut response = match replica {
            Replica::Local(store) => self.serve(store, &head, headers.clone(), body).await?,
            Replica::Remote(member) => {
                let (lane, claim) = self.lanes.claim(agent);
                let body = with_claim(body, Arc::clone(&claim));
                let response = self.router.relay(member, (SERVICE, lane), &head, body).await?;
                response.map(|body| with_claim(body, claim))
            }
        };
        let group = self.router.directory.read(|directory| {
            let voters = directory.voters(head.group).iter();
            voters.fold(head.group.to_string(), |text, voter| text + " " + voter.as_str())
        });
        if let Ok(group) = HeaderValue::try_from(group) {
            response.headers_mut().insert(StoreHead::GROUP_HEADER, group);
        }
        Ok(response)
    }

    async fn serve_relayed(self: Arc<Self>, store: Arc<dyn Store>, head: Head, body: Body) -> Outcome {
        let mut headers = HeaderMap::new();
        if head.has_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        self.serve(store, &head, headers, body).await
    }

    async fn serve(&self, store: Arc<dyn Store>, head: &Head, headers: HeaderMap, body: Body) -> Outcome {
        if let Some(fence) = missing_fence(&*store, head)? {
            store.set_fence(&head.tenant, fence).await?;
        }

        if head.method == PROBE {
            return match store.machine().check_open(&head.access()) {
                Err(error @ StoreError::NotOwner { .. }) => Err(error),
                // The stream itself reports any other error.
                _ => Ok(Response::new(Body::empty())),
            };
        }

        let request = Request::post(&head.method).version(http::Version::HTTP_2);
        let mut request = match request.extension(head.access()).body(body) {
            Ok(request) => request,
            Err(error) => return Ok(Status::invalid_argument(error.to_string()).into_http()),
        };
        *request.headers_mut() = headers;

        let Ok(response) = self.services(head.group, store).oneshot(request).await;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.message() == NOT_OWNER => Err(StoreError::NotOwner(head.tenant.clone())),
            _ => Ok(response),
        }
    }

    fn services(&self, group: u32, store: Arc<dyn Store>) -> Services {
        let mut local = self.local.lock();
        // A repair replaces the store of a group.
        if let Some((_, services)) = local.get(&group).filter(|(served, _)| Arc::ptr_eq(served, &store)) {
            return services.clone();
        }
        let services = (self.build)(Arc::clone(&store));
        local.insert(group, (store, services.clone()));
        services
    }
}

/// Returns the fence that must be raised before the call of `head` is served, unless this replica has applied it.
///
/// So no host reads or writes while a delayed write of one that it has replaced can still commit, whichever controller
/// began its epoch.
fn missing_fence(store: &dyn Store, head: &Head) -> Result<Option<HostFence>, StoreError> {
    let Some(required) = head.fence.map(HostFence::from) else {
        return Ok(None);
    };
    if is_planted(Bug::UnfencedPromotion) || is_planted(Bug::UnfencedStandby) {
        return Ok(None);
    }

    let applied = store.machine().fence(&head.access().space)?;
    Ok((applied.raised_to(required) != applied).then_some(required))
}

/// Buffers the request of a unary call. It stops beyond the first message, which is what the agent is charged for, and
/// at the header of an oversized one, which the decoder rejects.
async fn read_message(mut body: Body) -> Result<Bytes, Status> {
    let mut buffer = BytesMut::new();
    while let Some(frame) = body.frame().await {
        buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if let [_, a, b, c, d, ref message @ ..] = buffer[..]
            && !(message.len()..=MAX_RECV_MESSAGE_SIZE).contains(&(u32::from_be_bytes([a, b, c, d]) as usize))
        {
            break;
        }
    }
    Ok(buffer.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_body_keeps_other_agents_out_of_its_lane() {
        let lanes = Lanes::default();
        let body = Body::new(Full::new(Bytes::from_static(b"event")));
        let unread = with_claim(body, lanes.claim("hostile").1);
        assert_eq!(["a", "hostile", "b"].map(|agent| lanes.claim(agent).0), [1, 0, 1]);
        drop(unread);
        assert_eq!(lanes.claim("a").0, 0);
    }
}
