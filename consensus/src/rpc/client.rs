//! Client side of the Raft RPCs.
//!
//! Replication uses one long-lived, pipelined stream per follower and group. openraft-multi's adapter sends only one
//! request per round trip, so it is not used, and [`crate::transport::peers`] shares the connections instead.

use crate::codec::{self, pb};
use crate::log::watermark::LogWatermark;
use crate::snapshot::sender::{SnapshotContext, SnapshotSender, wait_for_stall};
use crate::snapshot::view::{Pacer, SnapshotData, SnapshotTransfer};
use crate::transport::peers::{Peers, RECONNECT_BACKOFF, RaftClient, TrafficClass};
use crate::transport::streams::{InFlightRequests, ReusableStream};
use crate::types::{GroupId, Member, MemberInfo, NodeId, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use hanse_base::clock::timeout;
use hanse_state::StoreError;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Code, Status};

/// Creates the Raft clients of one group.
#[derive(Clone, Debug)]
pub(crate) struct NetworkFactory {
    peers: Peers,
    group: GroupId,
    watermark: Arc<LogWatermark>,
    snapshot_context: SnapshotContext,
    /// True while the leader must send no append requests. See [`crate::election::timeouts`].
    pub(crate) paused: Arc<AtomicBool>,
}

impl NetworkFactory {
    /// Creates the factory for `group` on the shared connections. `watermark` is the durable position of the local log.
    pub(crate) fn new(
        peers: Peers,
        group: GroupId,
        watermark: Arc<LogWatermark>,
        snapshot_context: SnapshotContext,
    ) -> Self {
        Self {
            peers,
            group,
            watermark,
            snapshot_context,
            paused: Arc::default(),
        }
    }

    fn network(&self, target: NodeId, member: &Member, class: TrafficClass) -> PeerNetwork {
        PeerNetwork {
            peers: self.peers.clone(),
            group: self.group,
            target,
            member: member.clone(),
            class,
            watermark: Arc::clone(&self.watermark),
            heartbeat_stream: Arc::default(),
            paused: Arc::clone(&self.paused),
            snapshot_context: self.snapshot_context.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &MemberInfo) -> PeerNetwork {
        self.network(target, &node.member, TrafficClass::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &MemberInfo) -> PeerNetwork {
        self.network(target, &node.member, TrafficClass::Control)
    }
}

/// Raft client for one peer in one group.
#[derive(Clone, Debug)]
pub(crate) struct PeerNetwork {
    peers: Peers,
    group: GroupId,
    target: NodeId,
    member: Member,
    class: TrafficClass,
    watermark: Arc<LogWatermark>,
    paused: Arc<AtomicBool>,
    /// Shared stream for heartbeats. openraft would otherwise open a new stream for each one.
    heartbeat_stream: Arc<ReusableStream<pb::AppendRequest, tonic::Streaming<pb::AppendReply>>>,
    snapshot_context: SnapshotContext,
}

type RaftRpcError = RPCError<TypeConfig>;

impl PeerNetwork {
    fn client(&self, class: TrafficClass) -> Result<RaftClient, RaftRpcError> {
        self.peers
            .raft_client(self.target, &self.member, class)
            .map_err(|error| unreachable(&error))
    }

    fn append_message(&self, request: &AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
        codec::append_to_pb(self.group.0, request, self.watermark.position().next_index)
    }

    fn limit(&self, minimum: Duration) -> Duration {
        self.peers.round_trips().timeout(Some(self.target), minimum)
    }

    fn timed_out(&self, action: RPCTypes, after: Duration) -> RaftRpcError {
        RPCError::Timeout(Timeout {
            action,
            id: self.peers.me(),
            target: self.target,
            timeout: after,
        })
    }

    /// Runs one RPC with a timeout. The future owns its data, because one that borrowed `self` would not be `Send`
    /// inside openraft's boxed futures.
    fn call<T, F>(
        &self,
        action: RPCTypes,
        limit: Duration,
        call: F,
    ) -> impl Future<Output = Result<T, RaftRpcError>> + Send + use<T, F>
    where
        T: Send,
        F: Future<Output = Result<tonic::Response<T>, Status>> + Send,
    {
        let network = self.clone();
        async move {
            match timeout(network.peers.clock().as_ref(), limit, call).await {
                Ok(Ok(reply)) => Ok(reply.into_inner()),
                Ok(Err(status)) => Err(network.status_to_error(action, limit, &status)),
                Err(_) => Err(network.timed_out(action, limit)),
            }
        }
    }

    /// Sends a single append request on the heartbeat stream.
    async fn send_heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<pb::AppendReply, RaftRpcError> {
        let mut client = self.client(self.class)?;
        let open = |requests| async move { client.append(requests).await };
        let pending_response = self.heartbeat_stream.send_request(self.append_message(&request), open);
        let pending_response = async { pending_response.await.map(tonic::Response::new) };
        self.call(RPCTypes::AppendEntries, limit, pending_response).await
    }

    fn status_to_error(&self, action: RPCTypes, limit: Duration, status: &Status) -> RaftRpcError {
        match status.code() {
            Code::DeadlineExceeded => self.timed_out(action, limit),
            _ => unreachable(status),
        }
    }
}

/// Maps an error to `Unreachable`, which makes openraft back off. Used for everything but timeouts, because an
/// immediate retry would fail too.
fn unreachable<E: std::error::Error + 'static>(error: &E) -> RaftRpcError {
    // openraft keeps only the text, so include the causes (connection refused, certificate, reset).
    RPCError::Unreachable(Unreachable::from_string(hanse_base::supervisor::error_chain(error)))
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new((0..).map(|attempt| RECONNECT_BACKOFF.delay(attempt))))
    }
}

/// Votes get at least the hard TTL, the minimum election timeout. The soft TTL is a quarter shorter, and no leader
/// could be elected if a round trip exceeded it. A request that times out while connecting does not abandon the
/// handshake, so a later round finds the connection open.
impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        let mut client = self.client(TrafficClass::Control)?;
        let request = codec::vote_request_to_pb(self.group.0, &rpc);
        let reply = self
            .call(RPCTypes::Vote, self.limit(option.hard_ttl()), client.vote(request))
            .await?;
        codec::vote_reply_from_pb(reply).map_err(|error| unreachable(&error))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        let mut client = self.client(TrafficClass::Control)?;
        let request = codec::vote_request_to_pb(self.group.0, &rpc);
        let reply = self
            .call(RPCTypes::Vote, self.limit(option.hard_ttl()), client.pre_vote(request))
            .await?;
        codec::vote_reply_from_pb(reply).map_err(|error| unreachable(&error))
    }
}

impl NetTransferLeader<TypeConfig> for PeerNetwork {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RaftRpcError> {
        let mut client = self.client(TrafficClass::Control)?;
        let request = codec::transfer_to_pb(self.group.0, &req);
        let reply = self
            .call(
                RPCTypes::TransferLeader,
                self.limit(option.soft_ttl()),
                client.transfer_leader(request),
            )
            .await?;
        if reply.rejection.is_empty() {
            return Ok(Ok(()));
        }

        let group = self.group;
        let reason = reply.rejection;
        tracing::info!(%group, target = self.target, reason, "the target rejected the leadership transfer");
        let expected = *req.from_leader();
        Ok(Err(TransferLeaderError::VoteChanged {
            expected,
            actual: expected,
        }))
    }
}

impl NetSnapshot<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let transfer_id = self.snapshot_context.next_transfer_id();
        let transfer = SnapshotTransfer::new(self.group, transfer_id, &vote, &snapshot.meta, snapshot.snapshot);
        let no_data = || StreamingError::from(unreachable(&StoreError::Stopped));
        let transfer = transfer.ok_or_else(no_data)?;

        let clock = Arc::clone(self.peers.clock());
        let limit = option.soft_ttl();
        let progress = watch::Sender::new(());
        let stalled = wait_for_stall(Arc::clone(&clock), limit, progress.subscribe());
        let sender = SnapshotSender {
            client: self.client(TrafficClass::Bulk)?,
            target: (self.group, self.target),
            peers: self.peers.clone(),
            context: self.snapshot_context.clone(),
            transfer,
            progress: progress.subscribe(),
            pacer: Pacer::new(clock, self.peers.settings().snapshot_rate, progress),
        };

        let action = RPCTypes::InstallSnapshot;
        let reply = tokio::select! {
            reply = sender.send() => reply.map_err(|status| self.status_to_error(action, limit, &status))?.into_inner(),
            () = stalled => return Err(self.timed_out(action, limit).into()),
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let vote = codec::required_vote(reply.vote).map_err(|error| StreamingError::from(unreachable(&error)))?;
        Ok(SnapshotResponse::new(vote))
    }
}

impl NetStreamAppend<TypeConfig> for PeerNetwork {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RaftRpcError>>, RaftRpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let network = self.clone();
        let mut input = input;
        Box::pin(async move {
            // openraft applies its backoff before it produces a request. Connecting before the first request exists
            // would spin while the peer is down.
            let Some(first) = input.next().await else {
                let empty: BoxStream<'s, _> = Box::pin(futures::stream::empty());
                return Ok(empty);
            };
            if network.paused.load(Ordering::Relaxed) {
                let reason = "this leader has lost its quorum, and waits for the others to elect a new one";
                return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
            }

            if network.class == TrafficClass::Control {
                // A follower responds only after its disk sync, which may take longer than openraft allows.
                let limit = network.limit(option.soft_ttl().max(network.peers.settings().heartbeat_timeout));
                let reply = network.send_heartbeat(first, limit).await?;
                let response: BoxStream<'s, _> = Box::pin(futures::stream::iter([append_result(reply)]));
                return Ok(response);
            }

            let limit = network.peers.settings().append_timeout;
            let input = futures::stream::iter([first]).chain(input);
            let mut client = network.client(network.class)?;
            let in_flight = InFlightRequests::default();
            let sent = in_flight.clone();
            let sender = network.clone();
            let requests = input.map(move |request| {
                sent.record_sent(sender.peers.clock().mono());
                sender.append_message(&request)
            });
            let replies = network
                .call(RPCTypes::AppendEntries, limit, client.append(requests))
                .await?;

            let stream = ReplicationStream {
                network: network.clone(),
                replies,
                in_flight,
                limit,
            };
            // The results end after the first one that is not a success.
            let results = futures::stream::unfold(Some(stream), |stream| async move {
                let mut stream = stream?;
                let result = stream.next().await?;
                let keep_running = matches!(result, Ok(Ok(_)));
                Some((result, keep_running.then_some(stream)))
            });
            let results: BoxStream<'s, _> = Box::pin(results);
            Ok(results)
        })
    }
}

/// One replication stream.
struct ReplicationStream {
    network: PeerNetwork,
    replies: tonic::Streaming<pb::AppendReply>,
    in_flight: InFlightRequests,
    limit: Duration,
}

impl ReplicationStream {
    /// Returns the next response, or `None` if the stream has ended. Fails if a request times out, so that a follower
    /// that never responds cannot stall replication forever.
    async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>, RaftRpcError>> {
        let clock = self.network.peers.clock();
        let action = RPCTypes::AppendEntries;
        loop {
            tokio::select! {
                biased;
                reply = self.replies.next() => {
                    self.in_flight.record_response();
                    return match reply? {
                        Ok(reply) => Some(append_result(reply)),
                        Err(status) => Some(Err(self.network.status_to_error(action, self.limit, &status))),
                    };
                }
                () = clock.sleep(self.limit) => {
                    let waited = self.in_flight.oldest().map(|sent| clock.mono().saturating_sub(sent));
                    if waited.is_some_and(|waited| waited >= self.limit) {
                        return Some(Err(self.network.timed_out(action, self.limit)));
                    }
                }
            }
        }
    }
}

fn append_result(reply: pb::AppendReply) -> Result<AppendResult<TypeConfig>, RaftRpcError> {
    use pb::append_reply::Result as R;
    match reply.result {
        Some(R::Matched(matched)) => Ok(Ok(matched.log_id.map(codec::log_id_from_pb))),
        Some(R::Conflict(at)) => Ok(Err(AppendError::Conflict {
            log_id: codec::log_id_from_pb(at),
            hint: reply
                .conflict_hint
                .map(|hint| ConflictHint::new(hint.log_ids.into_iter().map(codec::log_id_from_pb).collect())),
        })),
        Some(R::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(codec::vote_from_pb(vote)))),
        None => Err(RPCError::Unreachable(Unreachable::from_string(
            "an append reply without a result",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NodeConfig, Settings, TlsPem, Trust};
    use crate::transport::tls::Tls;
    use hanse_base::clock::SystemClock;
    use std::collections::BTreeMap;

    /// Regression test. openraft calls again immediately when replication has nothing to send. That must not reach the
    /// network, or a dead follower is dialed in a busy loop.
    #[tokio::test]
    async fn dead_peer_is_not_dialed_while_there_is_nothing_to_send() {
        // Nothing listens on this port. A freed ephemeral port could be taken by another test.
        let address = "127.0.0.1:1".to_owned();
        let member = Member {
            name: "dead".into(),
            address,
        };
        let empty = String::new;
        let pem = TlsPem {
            ca: empty(),
            cert: empty(),
            key: empty(),
        };
        let settings = Settings {
            trust: Trust::Open,
            ..Settings::default()
        };
        let tls = Tls::from_settings(&settings, &pem, "here").unwrap();
        let config = NodeConfig {
            id: 1,
            name: "here".into(),
            listen: empty(),
            data_dir: std::path::PathBuf::new(),
            tls: pem,
            members: BTreeMap::new(),
            addresses: BTreeMap::new(),
            settings,
            version: empty(),
        };

        let peers = Peers::new(&config, tls, SystemClock::shared());
        let log = Arc::new(LogWatermark::open(None).unwrap());
        let factory = NetworkFactory::new(peers, GroupId::MANAGEMENT, log, SnapshotContext::new(1, Arc::default()));
        let mut network = factory.network(2, &member, TrafficClass::Bulk);
        let option = || RPCOption::new(Duration::from_secs(5));

        let idle = futures::stream::empty();
        let mut responses = network.stream_append(idle, option()).await.unwrap();
        assert!(
            responses.next().await.is_none(),
            "no response is expected without a request"
        );
        drop(responses);

        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let result = network.stream_append(futures::stream::iter([request]), option()).await;
        assert!(
            matches!(result, Err(RPCError::Unreachable(_))),
            "a request attempts to connect"
        );
    }
}
