//! Raft's RPCs to the other servers.
//!
//! Replication is one long-lived stream per follower and group, answers in request order;
//! openraft-multi's adapter sends one request per round trip instead, so its connection sharing is done in [`crate::peers`].

use crate::codec::{self, pb};
use crate::exchange::{Exchange, Unanswered};
use crate::high_water::HighWater;
use crate::log_ends::LogEnds;
use crate::peers::{Lane, Peers, RECONNECT, RaftClient};
use crate::snapshot::{Pace, SnapshotData, Transfer};
use crate::snapshot_sender::{Sender, Snapshots, stands_still};
use crate::types::{GroupId, Member, NodeId, Seat, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use hanse_runtime::clock::timeout;
use hanse_state::StoreError;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Code, Status};

/// Makes Raft's clients for one group.
#[derive(Clone, Debug)]
pub struct NetworkFactory {
    peers: Peers,
    group: GroupId,
    on_disk: Arc<HighWater>,
    ends: Arc<LogEnds>,
    snapshots: Snapshots,
}

impl NetworkFactory {
    /// For `group`, over the shared connections. `on_disk` says how far this server's own log is.
    pub fn new(peers: Peers, group: GroupId, on_disk: Arc<HighWater>, snapshots: Snapshots) -> Self {
        Self {
            peers,
            group,
            on_disk,
            ends: Arc::default(),
            snapshots,
        }
    }

    /// What its clients know from votes.
    pub(crate) fn ends(&self) -> Arc<LogEnds> {
        Arc::clone(&self.ends)
    }

    fn network(&self, target: NodeId, member: &Member, lane: Lane) -> PeerNetwork {
        PeerNetwork {
            peers: self.peers.clone(),
            group: self.group,
            target,
            member: member.clone(),
            lane,
            on_disk: Arc::clone(&self.on_disk),
            ends: Arc::clone(&self.ends),
            beats: Arc::default(),
            snapshots: self.snapshots.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Seat) -> PeerNetwork {
        self.network(target, &node.member, Lane::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Seat) -> PeerNetwork {
        self.network(target, &node.member, Lane::Control)
    }
}

/// Raft's way to one follower of one group.
#[derive(Clone, Debug)]
pub struct PeerNetwork {
    peers: Peers,
    group: GroupId,
    target: NodeId,
    member: Member,
    lane: Lane,
    on_disk: Arc<HighWater>,
    ends: Arc<LogEnds>,
    /// openraft makes a stream for every heartbeat; they all go over this one.
    beats: Arc<Exchange<pb::AppendRequest, tonic::Streaming<pb::AppendReply>>>,
    snapshots: Snapshots,
}

type Rpc = RPCError<TypeConfig>;

impl PeerNetwork {
    fn client(&self, lane: Lane) -> Result<RaftClient, Rpc> {
        self.peers
            .raft_client(self.target, &self.member, lane)
            .map_err(|error| unreachable(&error))
    }

    fn append_message(&self, request: &AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
        codec::append_to_pb(self.group.0, request, self.on_disk.mark().next)
    }

    fn timed_out(&self, action: RPCTypes, after: Duration) -> Rpc {
        RPCError::Timeout(Timeout {
            action,
            id: self.peers.me(),
            target: self.target,
            timeout: after,
        })
    }

    /// Runs one call within `limit`. The future owns what it needs: one that borrowed `self` could not cross threads inside
    /// openraft's boxed futures.
    fn call<T, F>(
        &self,
        action: RPCTypes,
        limit: Duration,
        call: F,
    ) -> impl Future<Output = Result<T, Rpc>> + Send + use<T, F>
    where
        T: Send,
        F: Future<Output = Result<tonic::Response<T>, Status>> + Send,
    {
        let network = self.clone();
        async move {
            match timeout(network.peers.clock().as_ref(), limit, call).await {
                Ok(Ok(reply)) => Ok(reply.into_inner()),
                Ok(Err(status)) => Err(network.refused(action, limit, &status)),
                Err(_) => Err(network.timed_out(action, limit)),
            }
        }
    }

    /// One request whose answer is all that is wanted of it.
    async fn beat(&self, request: AppendEntriesRequest<TypeConfig>, limit: Duration) -> Result<pb::AppendReply, Rpc> {
        let mut client = self.client(self.lane)?;
        let open = |requests| async move { client.append(requests).await };
        let ask = self.beats.ask(self.append_message(&request), open);
        let ask = async { ask.await.map(tonic::Response::new) };
        self.call(RPCTypes::AppendEntries, limit, ask).await
    }

    fn refused(&self, action: RPCTypes, limit: Duration, status: &Status) -> Rpc {
        match status.code() {
            Code::DeadlineExceeded => self.timed_out(action, limit),
            _ => unreachable(status),
        }
    }
}

/// Everything but a deadline backs off before the next try: a server that refuses us will not change its mind at once.
fn unreachable<E: std::error::Error + 'static>(error: &E) -> Rpc {
    // The chain says why (refused, certificate, reset); openraft keeps only the text.
    RPCError::Unreachable(Unreachable::from_string(hanse_runtime::supervisor::chain(error)))
}

impl NetBackoff<TypeConfig> for PeerNetwork {
    fn backoff(&self) -> Option<Backoff> {
        let (first, longest) = RECONNECT;
        Some(Backoff::new(std::iter::successors(Some(first), move |wait| {
            Some((*wait * 2).min(longest))
        })))
    }
}

impl NetVote<TypeConfig> for PeerNetwork {
    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, option: RPCOption) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let mut client = self.client(Lane::Control)?;
        let request = codec::vote_request_to_pb(self.group.0, &rpc);
        let reply = self
            .call(RPCTypes::Vote, option.soft_ttl(), client.vote(request))
            .await?;
        let reply = codec::vote_reply_from_pb(reply).map_err(|error| unreachable(&error))?;
        self.ends.note(self.target, &rpc, &reply);
        Ok(reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let mut client = self.client(Lane::Control)?;
        let request = codec::vote_request_to_pb(self.group.0, &rpc);
        let reply = self
            .call(RPCTypes::Vote, option.soft_ttl(), client.pre_vote(request))
            .await?;
        codec::vote_reply_from_pb(reply).map_err(|error| unreachable(&error))
    }
}

impl NetTransferLeader<TypeConfig> for PeerNetwork {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let mut client = self.client(Lane::Control)?;
        let request = codec::transfer_to_pb(self.group.0, &req);
        let reply = self
            .call(
                RPCTypes::TransferLeader,
                option.soft_ttl(),
                client.transfer_leader(request),
            )
            .await?;
        if reply.refused.is_empty() {
            return Ok(Ok(()));
        }
        tracing::info!(group = %self.group, target = self.target, reason = reply.refused, "leadership was not taken over");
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
        let number = self.snapshots.number();
        let transfer = Transfer::new(self.group, number, &vote, &snapshot.meta, snapshot.snapshot);
        let nothing = || StreamingError::from(unreachable(&StoreError::Stopped));
        let transfer = transfer.ok_or_else(nothing)?;
        let (clock, limit) = (Arc::clone(self.peers.clock()), option.soft_ttl());
        let moved = watch::Sender::new(());
        let stuck = stands_still(Arc::clone(&clock), limit, moved.subscribe());
        let sender = Sender {
            client: self.client(Lane::Bulk)?,
            to: (self.group, self.target),
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            transfer,
            moved: moved.subscribe(),
            pace: Pace::new(clock, self.peers.settings().snapshot_rate, moved),
        };
        let action = RPCTypes::InstallSnapshot;
        let reply = tokio::select! {
            reply = sender.send() => reply.map_err(|status| self.refused(action, limit, &status))?.into_inner(),
            () = stuck => return Err(self.timed_out(action, limit).into()),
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
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<TypeConfig>, Rpc>>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let network = self.clone();
        let mut input = input;
        Box::pin(async move {
            // openraft waits its backoff out where it makes requests. Dialing before the first one is there would go round
            // without any wait while the other server is down.
            let Some(first) = input.next().await else {
                let nothing: BoxStream<'s, _> = Box::pin(futures::stream::empty());
                return Ok(nothing);
            };
            // A follower answers after its disk has; that may take longer than a heartbeat's share of the time.
            let limit = option.soft_ttl().max(network.peers.settings().append_timeout);
            if network.lane == Lane::Control {
                let reply = network.beat(first, limit).await?;
                let answer: BoxStream<'s, _> = Box::pin(futures::stream::iter([append_result(reply)]));
                return Ok(answer);
            }
            if let Some(matched) = network.ends.answer(network.target, &first) {
                return Ok(futures::stream::iter([Ok(Ok(Some(matched)))]).boxed());
            }
            let input = futures::stream::iter([first]).chain(input);
            let mut client = network.client(network.lane)?;
            let unanswered = Unanswered::default();
            let (sent, sender) = (unanswered.clone(), network.clone());
            let requests = input.map(move |request| {
                sent.sent(sender.peers.clock().mono());
                sender.append_message(&request)
            });
            let replies = network
                .call(RPCTypes::AppendEntries, limit, client.append(requests))
                .await?;
            let session = Session {
                network: network.clone(),
                replies,
                unanswered,
                limit,
            };
            let results = futures::stream::unfold(Some(session), |session| async move {
                let mut session = session?;
                let result = session.next().await?;
                let go_on = matches!(result, Ok(Ok(_)));
                Some((result, go_on.then_some(session)))
            });
            let results: BoxStream<'s, _> = Box::pin(results);
            Ok(results)
        })
    }
}

/// One replication stream.
struct Session {
    network: PeerNetwork,
    replies: tonic::Streaming<pb::AppendReply>,
    unanswered: Unanswered,
    limit: Duration,
}

impl Session {
    /// The next answer; nothing when the stream has ended. A request that stays unanswered for the limit is an error:
    /// a path that swallows answers must not hold replication up for ever.
    async fn next(&mut self) -> Option<Result<StreamAppendResult<TypeConfig>, Rpc>> {
        let clock = self.network.peers.clock();
        let action = RPCTypes::AppendEntries;
        loop {
            tokio::select! {
                biased;
                reply = self.replies.next() => {
                    self.unanswered.answered();
                    return match reply? {
                        Ok(reply) => Some(append_result(reply)),
                        Err(status) => Some(Err(self.network.refused(action, self.limit, &status))),
                    };
                }
                () = clock.sleep(self.limit) => {
                    let waited = self.unanswered.oldest().map(|sent| clock.mono().saturating_sub(sent));
                    if waited.is_some_and(|waited| waited >= self.limit) {
                        return Some(Err(self.network.timed_out(action, self.limit)));
                    }
                }
            }
        }
    }
}

fn append_result(reply: pb::AppendReply) -> Result<StreamAppendResult<TypeConfig>, Rpc> {
    use pb::append_reply::Result as R;
    match reply.result {
        Some(R::Matched(matched)) => Ok(Ok(matched.log_id.map(codec::log_id_from_pb))),
        Some(R::Conflict(at)) => Ok(Err(StreamAppendError::Conflict(codec::log_id_from_pb(at)))),
        Some(R::HigherVote(vote)) => Ok(Err(StreamAppendError::HigherVote(codec::vote_from_pb(vote)))),
        None => Err(RPCError::Unreachable(Unreachable::from_string(
            "an append reply without a result",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{NodeConfig, Settings};
    use crate::tls::{Tls, TlsPem, Trust};
    use hanse_runtime::clock::SystemClock;
    use std::collections::BTreeMap;

    /// openraft calls again at once when replication has nothing to send and ended well; that must not reach the network. It
    /// did: a dead follower was dialed without any pause, on one core's whole time.
    #[tokio::test]
    async fn a_dead_server_is_not_dialed_while_there_is_nothing_to_send() {
        // Bound and let go: nobody listens there.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let member = Member {
            name: "dead".into(),
            address,
        };
        let nothing = String::new;
        let pem = TlsPem {
            ca: nothing(),
            cert: nothing(),
            key: nothing(),
        };
        let settings = Settings {
            trust: Trust::Open,
            ..Settings::default()
        };
        let tls = Tls::by(&settings, &pem, "here").unwrap();
        let config = NodeConfig {
            id: 1,
            name: "here".into(),
            listen: nothing(),
            data_dir: std::path::PathBuf::new(),
            tls: pem,
            members: BTreeMap::new(),
            addresses: BTreeMap::new(),
            settings,
            version: nothing(),
        };
        let peers = Peers::new(&config, tls, SystemClock::shared());
        let log = Arc::new(HighWater::open(None).unwrap());
        let factory = NetworkFactory::new(peers, GroupId::COUNCIL, log, Snapshots::new(1, Arc::default()));
        let mut network = factory.network(2, &member, Lane::Bulk);
        let option = || RPCOption::new(Duration::from_secs(5));
        let idle = futures::stream::empty();
        let mut answers = network.stream_append(idle, option()).await.unwrap();
        assert!(
            answers.next().await.is_none(),
            "nothing was sent, so nothing is answered"
        );
        drop(answers);
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let refused = network.stream_append(futures::stream::iter([request]), option()).await;
        assert!(matches!(refused, Err(RPCError::Unreachable(_))), "a request is tried");
    }
}
