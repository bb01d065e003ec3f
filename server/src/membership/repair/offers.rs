//! Collects what the running servers have of a regional store group, over the Raft port.

use crate::backup::refill::GroupBackups;
use bytes::Bytes;
use futures::FutureExt as _;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::repair_choice::{OfferedReplica, RepairOffer};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_consensus::recovery::survivor::stored_copy;
use hanse_consensus::{GroupId, MemberStatus, Node};
use hanse_state::Store as _;
use hanse_state::backup::copies;
use hanse_state::engine::SharedEngine;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// Name of the service on the Raft port.
const SERVICE: &str = "repair-offer";
/// Header with the ID of the group.
const ID_HEADER: &str = "hanse-group";
/// Header with its name.
const NAME_HEADER: &str = "hanse-group-name";
/// Header with its region.
const REGION_HEADER: &str = "hanse-group-region";
/// Time after which the storage counts as unreadable.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time in which a running server must respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of a response.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The group that a server is asked about. It does not look that up, because its registry may be behind.
struct Subject {
    id: GroupId,
    name: String,
    region: String,
}

impl Subject {
    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let header = |name: &str| Some(headers.get(name)?.to_str().ok()?.to_owned());
        Some(Self {
            id: GroupId(header(ID_HEADER)?.parse().ok()?),
            name: header(NAME_HEADER)?,
            region: header(REGION_HEADER)?,
        })
    }

    fn to_headers(&self) -> Result<HeaderMap, BoxError> {
        let mut headers = HeaderMap::new();
        headers.insert(ID_HEADER, HeaderValue::from(self.id.0));
        headers.insert(NAME_HEADER, HeaderValue::from_str(&self.name)?);
        headers.insert(REGION_HEADER, HeaderValue::from_str(&self.region)?);
        Ok(headers)
    }
}

/// The source of the facts from which a repair is planned.
pub(crate) struct Offers {
    pub(crate) server: String,
    pub(crate) region: String,
    pub(crate) node: Node,
    pub(crate) engine: SharedEngine,
    pub(crate) backups: GroupBackups,
    pub(crate) clock: SharedClock,
}

impl Offers {
    /// Responds to [`Self::collect`] of the other servers.
    pub(crate) fn serve_members(self: &Arc<Self>) {
        let offers = Arc::downgrade(self);
        self.node.serve_calls(SERVICE, move |request| {
            let subject = Subject::from_headers(request.headers());
            let offers = offers.upgrade();
            let encode = async move {
                let offers = offers.ok_or("the server is stopping")?;
                let subject = subject.ok_or("the group is missing")?;
                let offer = offers.own(&subject).await?;
                Ok::<_, BoxError>(serde_json::to_vec(&offer)?)
            };
            encode.map(respond).boxed()
        });
    }

    /// Returns the offers of all running servers. Fails if one of them does not report, because it may have the newest
    /// data.
    pub(crate) async fn collect(&self, group: &StoreGroup) -> Result<Vec<RepairOffer>, String> {
        let subject = Subject {
            id: GroupId(group.status.id),
            name: group.name().to_owned(),
            region: group.spec.region.clone(),
        };

        let members = self.node.cluster_status().await;
        let mut requests = Vec::new();
        for member in members.iter().filter(|member| member.online) {
            requests.push(self.ask(member, &subject));
        }
        let mut offers = futures::future::try_join_all(requests).await?;

        // A listing omits the files of silent servers. Those are older than any in an external storage.
        let silent = Vec::from_iter(members.iter().filter(|member| !member.online));
        let is_built_in = self.backups.is_built_in(&subject.region);
        for offer in &mut offers {
            if is_built_in || offer.backups.is_empty() {
                offer.silent_holders = silent.iter().map(|member| member.name.clone()).collect();
            }
        }
        Ok(offers)
    }

    async fn ask(&self, member: &MemberStatus, subject: &Subject) -> Result<RepairOffer, String> {
        let request = Box::pin(self.request(member, subject));
        let reason = match timeout(self.clock.as_ref(), RESPONSE_TIMEOUT, request).await {
            Ok(Ok(offer)) => return Ok(offer),
            Ok(Err(error)) => error_chain(&*error),
            Err(elapsed) => elapsed.to_string(),
        };
        let name = &member.name;
        Err(format!(
            "server {name} did not report on its copy ({reason}); try again, or stop that server"
        ))
    }

    async fn request(&self, member: &MemberStatus, subject: &Subject) -> Result<RepairOffer, BoxError> {
        if member.id == self.node.id() {
            return self.own(subject).await;
        }

        let headers = subject.to_headers()?;
        let response = self
            .node
            .call_member(member.id, SERVICE, headers, Body::empty())
            .await?;
        if let Some(rejection) = Status::from_header_map(response.headers()) {
            return Err(rejection.message().into());
        }

        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    async fn own(&self, subject: &Subject) -> Result<RepairOffer, BoxError> {
        let mut offer = RepairOffer {
            server: self.server.clone(),
            id: self.node.id(),
            region: self.region.clone(),
            generation: self.node.known_generation(subject.id).into(),
            replica: self.replica(subject.id)?,
            ..RepairOffer::default()
        };

        let listing = Box::pin(self.backups.newest(subject.id, &subject.name, &subject.region));
        match timeout(self.clock.as_ref(), STORAGE_TIMEOUT, listing).await {
            Ok(Ok(backups)) => offer.backups = backups,
            Ok(Err(error)) => offer.storage_problem = error.to_string(),
            Err(elapsed) => offer.storage_problem = elapsed.to_string(),
        }
        Ok(offer)
    }

    /// Describes this server's replica from the engine, because an earlier repair may have stopped it.
    fn replica(&self, id: GroupId) -> Result<Option<OfferedReplica>, BoxError> {
        let Some(copy) = stored_copy(&self.engine, id)? else {
            return Ok(None);
        };

        let last_write = copies::last_write(self.engine.as_ref(), id)?;
        Ok(Some(OfferedReplica {
            generation: copy.generation.into(),
            term: copy.term,
            index: copy.index,
            revision: last_write.revision,
            last_write: last_write.time,
            voter_sets: copy.voter_sets,
            has_leader: self.node.store(id).is_some_and(|store| store.has_leader()),
        }))
    }
}

fn respond(encoded: Result<Vec<u8>, BoxError>) -> Response<Body> {
    match encoded {
        Ok(json) => Response::new(Body::new(Full::new(Bytes::from(json)))),
        Err(error) => Status::unavailable(error_chain(&*error)).into_http(),
    }
}
