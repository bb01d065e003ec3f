//! Tests that the feature level does not rise while a member runs an older binary. The test simulates that member.

use super::TENANTS;
use super::harness::{Cluster, leaf, patient};
use futures::stream::{BoxStream, StreamExt as _};
use hanse_base::fault_injection::FEATURE_LEVEL_VARIABLE;
use hanse_consensus::NodeId;
use hanse_consensus::codec::pb;
use hanse_consensus::transport::tls::Tls;
use hanse_state::Store as _;
use hanse_state::mvcc::feature_level::{FIRST_LEVEL, MAX_LEVEL, supported_level};
use hanse_testkit::eventually;
use pb::consensus_server::{Consensus, ConsensusServer};
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Fake member that reports an old feature level and serves only status requests.
struct OldServer {
    id: NodeId,
    name: String,
    status_requests: Arc<AtomicUsize>,
}

fn unavailable<T>() -> Result<Response<T>, Status> {
    Err(Status::unavailable("this server is starting"))
}

#[tonic::async_trait]
impl Consensus for OldServer {
    type AppendStream = BoxStream<'static, Result<pb::AppendReply, Status>>;
    type ForwardStream = BoxStream<'static, Result<pb::ForwardReply, Status>>;
    type ReadIndexesStream = BoxStream<'static, Result<pb::ReadIndexReply, Status>>;

    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusReply>, Status> {
        self.status_requests.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(pb::StatusReply {
            id: self.id,
            format: hanse_base::format::VERSION,
            name: self.name.clone(),
            feature_level: MAX_LEVEL,
            ..pb::StatusReply::default()
        }))
    }

    async fn append(&self, _: Request<Streaming<pb::AppendRequest>>) -> Result<Response<Self::AppendStream>, Status> {
        unavailable()
    }

    async fn vote(&self, _: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        unavailable()
    }

    async fn pre_vote(&self, _: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        unavailable()
    }

    async fn snapshot(&self, _: Request<Streaming<pb::SnapshotFrame>>) -> Result<Response<pb::SnapshotReply>, Status> {
        unavailable()
    }

    async fn snapshot_progress(
        &self,
        _: Request<pb::SnapshotProgressRequest>,
    ) -> Result<Response<pb::SnapshotProgressReply>, Status> {
        unavailable()
    }

    async fn transfer_leader(&self, _: Request<pb::TransferRequest>) -> Result<Response<pb::TransferReply>, Status> {
        unavailable()
    }

    async fn forward(
        &self,
        _: Request<Streaming<pb::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        unavailable()
    }

    async fn read_indexes(
        &self,
        _: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<Self::ReadIndexesStream>, Status> {
        unavailable()
    }

    async fn change(&self, _: Request<pb::ChangeRequest>) -> Result<Response<pb::ChangeReply>, Status> {
        unavailable()
    }

    async fn rejoin(&self, _: Request<pb::RejoinRequest>) -> Result<Response<pb::RejoinReply>, Status> {
        unavailable()
    }
}

/// Runs a fake old server as `id` until `end` is cancelled. Also returns a counter of its status requests.
async fn run_old_server(cluster: &Cluster, id: NodeId, end: CancellationToken) -> (JoinHandle<()>, Arc<AtomicUsize>) {
    let member = &cluster.machines[&id].member;
    let pem = leaf(&cluster.ca, &format!("hanse://server/{}", member.name));
    let acceptor = TlsAcceptor::from(Tls::new(&pem, &member.name).unwrap().server().unwrap());
    let listener = TcpListener::bind(&member.address).await.unwrap();
    let status_requests = Arc::<AtomicUsize>::default();
    let old = OldServer {
        id,
        name: member.name.clone(),
        status_requests: Arc::clone(&status_requests),
    };
    let connections = futures::stream::unfold((listener, acceptor), |(listener, acceptor)| async move {
        let (stream, _) = listener.accept().await.ok()?;
        let accepted: io::Result<_> = acceptor.accept(stream).await;
        Some((accepted, (listener, acceptor)))
    });
    // A failed handshake must not stop the server.
    let connections = connections.filter(|accepted| std::future::ready(accepted.is_ok()));
    let served = tonic::transport::Server::builder()
        .add_service(ConsensusServer::new(old))
        .serve_with_incoming_shutdown(connections.boxed(), end.cancelled_owned());
    let task = tokio::spawn(async move {
        served.await.unwrap();
    });
    (task, status_requests)
}

/// Runs a test of this module in a process that acts as a release with one more level.
fn run_as_next_release(test: &str) {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &format!("cluster::feature_levels::{test}")])
        .env(FEATURE_LEVEL_VARIABLE, (MAX_LEVEL + 1).to_string())
        .output()
        .unwrap();

    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn level_rises_only_after_the_last_old_member_is_upgraded() {
    if std::env::var_os(FEATURE_LEVEL_VARIABLE).is_none() {
        return run_as_next_release("level_rises_only_after_the_last_old_member_is_upgraded");
    }
    assert_eq!(supported_level(), MAX_LEVEL + 1);

    let mut cluster = Cluster::prepare(3, false, patient());
    let end = CancellationToken::new();
    let (old, status_requests) = run_old_server(&cluster, 3, end.clone()).await;
    cluster.boot(1).await;
    cluster.boot(2).await;
    cluster.ready().await;
    cluster.put(1, "k", "v").await.unwrap();

    // Wait until the leader has checked the level several times.
    let before = status_requests.load(Ordering::SeqCst);
    eventually("status requests", async || {
        status_requests.load(Ordering::SeqCst) > before + 3
    })
    .await
    .unwrap();
    for id in [1, 2] {
        assert_eq!(cluster.store(id, TENANTS).machine().level(), FIRST_LEVEL);
    }

    end.cancel();
    old.await.unwrap();
    cluster.boot(3).await;
    cluster.ready().await;

    for id in [1, 2, 3] {
        let store = cluster.store(id, TENANTS);
        eventually("the level", async || store.machine().level() == MAX_LEVEL + 1)
            .await
            .unwrap();
    }
    cluster.assert_consistent().await;
}
