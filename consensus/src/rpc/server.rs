//! Server side of the Raft port.

use crate::codec::{self, pb};
use crate::config::FailPoint;
use crate::error::CodecError;
use crate::membership::manager::MembershipManager;
use crate::read::rounds::MAX_ROUNDS;
use crate::replica::Replica;
use crate::status::LocalStatus;
use crate::transport::format::check_request;
use crate::transport::incoming::{Accepted, Listener, PeerStream};
use crate::transport::peers::{
    CONNECTION_WINDOW, KEEPALIVE_INTERVAL, MAX_MESSAGE_BYTES, Peers, STREAM_WINDOW, TARGET_ID_HEADER,
};
use crate::transport::revocation::{Caller, authorized_caller};
use crate::transport::tls::{RELAY_ALPN, Tls};
use crate::types::{GroupId, generation_of};
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::{Supervisor, TaskKind, error_chain};
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendError, AppendResult};
use pb::consensus_server::{Consensus, ConsensusServer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::InterceptorLayer;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of concurrent calls per connection. A group needs only a few, but a relayed tenant about 100.
const MAX_CONCURRENT_CALLS: u32 = 65_536;
/// Maximum number of concurrent TLS handshakes.
const MAX_HANDSHAKES: usize = 128;
/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed `accept`, for example with too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The gRPC service for all groups of this server.
#[derive(Clone)]
pub(crate) struct Service {
    local_status: Arc<LocalStatus>,
    membership_manager: Arc<MembershipManager>,
}

/// An undecodable message is the caller's error.
impl From<CodecError> for Status {
    fn from(error: CodecError) -> Self {
        Self::invalid_argument(error_chain(&error))
    }
}

fn raft_stopped<E: std::fmt::Display>(error: E) -> Status {
    Status::unavailable(format!("Raft is not running on this server: {error}"))
}

fn append_reply(result: AppendResult<crate::types::TypeConfig>) -> pb::AppendReply {
    use pb::append_reply::{ConflictHint, Matched, Result as R};
    let mut conflict_hint = None;
    let result = match result {
        Ok(matched) => R::Matched(Matched {
            log_id: matched.as_ref().map(codec::log_id_to_pb),
        }),
        Err(AppendError::Conflict { log_id, hint }) => {
            conflict_hint = hint.map(|hint| ConflictHint {
                log_ids: hint.log_ids.iter().map(codec::log_id_to_pb).collect(),
            });
            R::Conflict(codec::log_id_to_pb(&log_id))
        }
        Err(AppendError::HigherVote(vote)) => R::HigherVote(codec::vote_to_pb(&vote)),
    };
    pb::AppendReply {
        result: Some(result),
        conflict_hint,
    }
}

type AppendResponses = BoxStream<'static, Result<pb::AppendReply, Status>>;
type ForwardResponses = BoxStream<'static, Result<pb::ForwardReply, Status>>;
type ReadIndexResponses = BoxStream<'static, Result<pb::ReadIndexReply, Status>>;

impl Service {
    /// Creates the service.
    pub(crate) fn new(local_status: Arc<LocalStatus>, membership_manager: Arc<MembershipManager>) -> Self {
        Self {
            local_status,
            membership_manager,
        }
    }

    /// Authorizes a Raft RPC and verifies that it targets this member's ID.
    ///
    /// A server that has rejoined must not respond for its old ID, nor a server with old data for the new one. Its
    /// votes and acknowledgements would be attributed to a different log.
    fn check_target<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = authorized_caller(request)?;
        let target = request
            .metadata()
            .get(TARGET_ID_HEADER)
            .and_then(|target| target.to_str().ok());
        match target.map(str::parse::<u64>) {
            // The ID guards against a reused address. It is not a credential, so a caller may omit it.
            None => Ok(caller),
            Some(Ok(id)) if id == self.local_status.id() => Ok(caller),
            Some(_) => Err(Status::failed_precondition(format!(
                "this call is for another member: this server has id {:x}",
                self.local_status.id()
            ))),
        }
    }

    /// Returns a group's replica once the startup check allows this server to participate.
    async fn participating_replica(&self, id: u32) -> Result<Arc<Replica>, Status> {
        let replica = self.replica(id)?;
        let group = &replica.group;
        let opened = self.local_status.gate.opened();
        // This is shorter than the caller's timeout, and a new server normally passes the check quickly.
        if timeout(group.clock().as_ref(), group.settings().election_min, opened)
            .await
            .is_err()
        {
            return Err(Status::unavailable(
                "this server has no data, and no leader has confirmed yet that it is a new member",
            ));
        }
        Ok(replica)
    }

    /// Returns the replica for a request that carries `vote`, unless a repair separates it from the sender. The members
    /// of a mirrored group instead follow the leader of a later generation, as that of any later term.
    async fn replica_for(&self, id: u32, vote: Option<pb::Vote>) -> Result<Arc<Replica>, Status> {
        let replica = self.participating_replica(id).await?;
        let is_other_generation = vote.is_some_and(|vote| generation_of(vote.term) != replica.group.generation);
        if is_other_generation && !self.local_status.replicas.is_mirror(GroupId(id)) {
            let reason = "one of the two replicas is from before a repair";
            return Err(Status::failed_precondition(reason));
        }
        Ok(replica)
    }

    async fn voting_replica(&self, request: &pb::VoteRequest) -> Result<Arc<Replica>, Status> {
        let replica = self.replica_for(request.group, request.vote).await?;

        // A member learns the term of a recovery before it has the recovered state, and lost members can learn it too.
        // Together they may be a quorum of the old membership.
        let term = request.vote.map_or(0, |vote| vote.term);
        if generation_of(request.last.map_or(0, |last| last.term)) != generation_of(term) {
            return Err(Status::failed_precondition(
                "the candidate's log is from before a recovery",
            ));
        }

        if request.last.map(codec::log_id_from_pb) < replica.group.erased_at {
            return Err(Status::failed_precondition("the candidate lacks committed entries"));
        }
        Ok(replica)
    }

    fn replica(&self, id: u32) -> Result<Arc<Replica>, Status> {
        let replica = self.local_status.replicas.get(GroupId(id));
        replica.ok_or_else(|| Status::not_found(format!("Raft group {id} is not on this server")))
    }

    /// Serves a replication stream. The first request identifies the group.
    async fn serve_append(
        self,
        caller: Caller,
        mut requests: Streaming<pb::AppendRequest>,
    ) -> Result<AppendResponses, Status> {
        let Some(first) = requests.next().await else {
            return Ok(futures::stream::empty().boxed());
        };
        let first = first?;
        let replica = self.replica_for(first.group, first.vote).await?;

        let group_id = first.group;
        let follower = Arc::clone(&replica);
        let requests = futures::stream::once(async { Ok(first) }).chain(requests);

        // End the stream if it breaks, changes its group, or its caller is revoked. The leader opens a new one.
        let requests = requests.take_while(move |request| {
            let is_valid = request.as_ref().is_ok_and(|request| request.group == group_id) && caller.is_authorized();
            futures::future::ready(is_valid)
        });

        let requests = requests.filter_map(move |request| {
            follower.group.record_contact();
            let decoded = match request {
                Ok(request) => {
                    follower.peer_progress.record_append(&request);
                    codec::append_from_pb(request).map_err(|error| error_chain(&error))
                }
                Err(status) => Err(status.to_string()),
            };
            if let Err(error) = &decoded {
                tracing::error!(error, "cannot decode an append request");
            }
            futures::future::ready(decoded.ok())
        });

        let results = replica.group.raft.stream_append(requests);
        Ok(results
            .map(|result| result.map(append_reply).map_err(raft_stopped))
            .boxed())
    }

    /// Serves a stream of forwarded writes. The first message identifies the group.
    async fn serve_forward(
        self,
        caller: Caller,
        mut requests: Streaming<pb::ForwardRequest>,
    ) -> Result<ForwardResponses, Status> {
        let Some(first) = requests.next().await else {
            return Ok(futures::stream::empty().boxed());
        };
        let first = first?;

        let group_id = first.group;
        let replica = self.replica(group_id)?;
        let proposer = Arc::clone(&replica.proposer);
        let retired = replica.tasks.retired.clone();

        let requests = futures::stream::once(async { Ok(first) }).chain(requests);
        // End the stream if it breaks or changes its group. The sender opens a new one.
        let requests = requests.scan((), move |(), request: Result<pb::ForwardRequest, Status>| {
            let request = request.ok().filter(|request| request.group == group_id);
            futures::future::ready(request.filter(|_| caller.is_authorized()))
        });

        let failures = proposer.handle_forwarded(requests);
        Ok(failures.take_until(retired.cancelled_owned()).map(Ok).boxed())
    }

    async fn serve_read_index(&self, request: pb::ReadIndexRequest) -> Result<pb::ReadIndexReply, Status> {
        if request.term_only {
            let replica = self.participating_replica(request.group).await?;
            let term = replica.reader.current_term().await;
            return Ok(pb::ReadIndexReply {
                term,
                ..pb::ReadIndexReply::default()
            });
        }

        let replica = self.replica(request.group)?;
        let group = &replica.group;
        let index = timeout(
            group.clock().as_ref(),
            group.settings().request_timeout,
            replica.reader.handle_read_index(request),
        )
        .await
        .ok()
        .flatten();

        Ok(pb::ReadIndexReply {
            is_leader: index.is_some(),
            index: index.unwrap_or(0),
            ..pb::ReadIndexReply::default()
        })
    }

    async fn receive_snapshot(
        &self,
        caller: Caller,
        mut frames: Streaming<pb::SnapshotFrame>,
    ) -> Result<pb::SnapshotReply, Status> {
        use pb::snapshot_frame::Frame;
        let Some(Frame::Head(head)) = frames.message().await?.and_then(|frame| frame.frame) else {
            return Err(Status::invalid_argument("a snapshot must begin with a head frame"));
        };
        let replica = self.replica_for(head.group, head.vote).await?;
        let group = &replica.group;
        let frames = frames.map(move |frame| caller.check().and(frame));
        let reply = group
            .snapshot_receiver
            .receive(&group.raft, || group.record_contact(), head, frames)
            .await?;

        if group.settings().fails_at(FailPoint::SnapshotResponse) {
            return Err(Status::unavailable("the response was dropped at a fail point"));
        }
        Ok(reply)
    }
}

#[tonic::async_trait]
impl Consensus for Service {
    type AppendStream = AppendResponses;
    type ForwardStream = ForwardResponses;
    type ReadIndexesStream = ReadIndexResponses;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<AppendResponses>, Status> {
        // Send the response headers now. The first request may be delayed until there is something to replicate.
        let caller = self.check_target(&request)?;
        let replies = self
            .clone()
            .serve_append(caller, request.into_inner())
            .try_flatten_stream();
        Ok(Response::new(replies.boxed()))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        self.check_target(&request)?;
        let request = request.into_inner();
        let replica = self.voting_replica(&request).await?;
        let raft = &replica.group.raft;

        let own_vote = raft.metrics().borrow_watched().vote;
        let reply = raft
            .vote(codec::vote_request_from_pb(request, Some(own_vote))?)
            .await
            .map_err(raft_stopped)?;
        Ok(Response::new(codec::vote_reply_to_pb(&reply)))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        self.check_target(&request)?;
        let request = request.into_inner();
        let replica = self.voting_replica(&request).await?;

        let request = codec::vote_request_from_pb(request, None)?;
        let term = request.vote.leader_id.term;
        let reply = replica.group.raft.pre_vote(request).await.map_err(raft_stopped)?;

        if reply.vote_granted {
            replica.pre_votes.grant(term, replica.group.clock().mono());
        }
        Ok(Response::new(codec::vote_reply_to_pb(&reply)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotFrame>>,
    ) -> Result<Response<pb::SnapshotReply>, Status> {
        let caller = self.check_target(&request)?;
        Ok(Response::new(
            self.receive_snapshot(caller, request.into_inner()).await?,
        ))
    }

    async fn snapshot_progress(
        &self,
        request: Request<pb::SnapshotProgressRequest>,
    ) -> Result<Response<pb::SnapshotProgressReply>, Status> {
        self.check_target(&request)?;
        let request = request.into_inner();
        let replica = self.participating_replica(request.group).await?;
        Ok(Response::new(
            replica.group.snapshot_receiver.progress(request.transfer_id).await?,
        ))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Result<Response<pb::TransferReply>, Status> {
        self.check_target(&request)?;
        let request = request.into_inner();
        let replica = self.replica_for(request.group, request.from).await?;

        let response = replica
            .group
            .raft
            .handle_transfer_leader(codec::transfer_from_pb(request)?)
            .await
            .map_err(raft_stopped)?;

        let rejection = response.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(Response::new(pb::TransferReply { rejection }))
    }

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardRequest>>,
    ) -> Result<Response<ForwardResponses>, Status> {
        let caller = authorized_caller(&request)?;
        let failures = self
            .clone()
            .serve_forward(caller, request.into_inner())
            .try_flatten_stream();
        Ok(Response::new(failures.boxed()))
    }

    async fn read_indexes(
        &self,
        request: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<ReadIndexResponses>, Status> {
        let service = self.clone();
        let caller = self.check_target(&request)?;
        let responses = request.into_inner().map_ok(move |request| {
            let service = service.clone();
            let authorized = caller.check();
            async move {
                authorized?;
                service.serve_read_index(request).await
            }
        });
        Ok(Response::new(responses.try_buffered(MAX_ROUNDS).boxed()))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        // This is how a removed server learns of its removal.
        if request.extensions().get::<Caller>().is_some_and(Caller::is_removed) {
            return Ok(Response::new(self.local_status.reply_to_removed()));
        }
        let caller = authorized_caller(&request)?;
        let mut reply = if request.get_ref().is_ping {
            self.local_status.ping_reply()
        } else {
            self.local_status.reply()
        };

        if let Some(local) = caller.member_keys()
            && local.digest() != request.get_ref().member_keys_digest
        {
            reply.member_keys = local.keys.into_iter().collect();
            reply.member_keys_revision = local.revision;
        }
        Ok(Response::new(reply))
    }

    async fn change(&self, request: Request<pb::ChangeRequest>) -> Result<Response<pb::ChangeReply>, Status> {
        authorized_caller(&request)?;
        Ok(Response::new(
            self.membership_manager.handle_change(request.into_inner()).await?,
        ))
    }

    async fn rejoin(&self, request: Request<pb::RejoinRequest>) -> Result<Response<pb::RejoinReply>, Status> {
        let caller = authorized_caller(&request)?;
        let request = request.get_ref();
        // Without names in certificates, any peer on this port counts as a member, and could also call `change`.
        let name = caller.name().unwrap_or(&request.name);
        if name.is_empty() {
            return Err(Status::invalid_argument(
                "a rejoin request must include the member's name",
            ));
        }
        Ok(Response::new(
            self.membership_manager.handle_rejoin(name, request.old_id).await,
        ))
    }
}

/// The gRPC server on the Raft port.
pub(crate) struct Server {
    /// Accepts connections.
    pub(crate) listener: Listener,
    /// TLS configuration.
    pub(crate) tls: Tls,
    /// Notified when a connection closes.
    pub(crate) peers: Peers,
    /// Clock for timeouts.
    pub(crate) clock: SharedClock,
    /// Supervisor for the handshake tasks.
    pub(crate) supervisor: Supervisor,
    /// Stops the server when cancelled.
    pub(crate) stop: CancellationToken,
}

impl Server {
    /// Serves until stopped, then drops the open connections.
    ///
    /// # Errors
    ///
    /// Returns an error if the gRPC transport fails.
    pub(crate) async fn run(self, service: Service) -> Result<(), BoxError> {
        let (sender, connections) = mpsc::channel(MAX_HANDSHAKES);
        let stop = self.stop.clone();
        let service = ConsensusServer::new(service)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let serve = tonic::transport::Server::builder()
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(MAX_CONCURRENT_CALLS)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(self.peers.settings().keepalive_timeout))
            .layer(InterceptorLayer::new(check_request))
            .add_service(service)
            .add_service(self.peers.handlers().clone())
            .serve_with_incoming(ReceiverStream::new(connections));
        tokio::select! {
            served = serve => served.map_err(Into::into),
            () = self.accept(sender) => Ok(()),
            () = stop.cancelled() => Ok(()),
        }
    }

    async fn accept(&self, connections: mpsc::Sender<Result<PeerStream, std::io::Error>>) {
        let acceptor = self.tls.server().map(TlsAcceptor::from);
        let trust = self.tls.trust();
        let handshake_permits = Arc::new(Semaphore::new(MAX_HANDSHAKES));

        loop {
            let Ok(permit) = Arc::clone(&handshake_permits).acquire_owned().await else {
                return;
            };

            let stream = match self.listener.accept().await {
                Ok(Accepted::Tcp(stream)) => stream,
                Ok(Accepted::Simulated(stream)) => {
                    let stream = PeerStream::from_plaintext(stream, self.peers.clone());
                    connections.send(Ok(stream)).await.ok();
                    continue;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    self.clock.sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            let acceptor = acceptor.clone();
            let clock = Arc::clone(&self.clock);
            let connections = connections.clone();
            let peers = self.peers.clone();
            self.supervisor.spawn(TaskKind::Request, "raft handshake", async move {
                stream.set_nodelay(true)?;
                let stream = match acceptor {
                    Some(acceptor) => {
                        let accepted = timeout(clock.as_ref(), HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
                        let (_, session) = accepted.get_ref();
                        if session.alpn_protocol() == Some(RELAY_ALPN) {
                            return peers.relays().accept(accepted, peers.revoked());
                        }
                        PeerStream::from_tls(accepted, trust, peers)?
                    }
                    None => PeerStream::from_plaintext(Box::new(stream), peers),
                };

                drop(permit);
                // If the service has stopped, the connection is dropped.
                connections.send(Ok(stream)).await.ok();
                Ok(())
            });
        }
    }
}
