//! Tests of rejoining under a new ID after losing log entries.

use super::TENANTS;
use super::harness::{Cluster, leaf, open_rocks, patient};
use super::membership::{StrictWriters, assert_has_writes, wait_for_acknowledged, wait_for_voters};
use hanse_base::clock::SystemClock;
use hanse_consensus::codec::pb;
use hanse_consensus::transport::tls::Tls;
use hanse_consensus::{ConsensusError, GroupId, JoinInfo, NodeId, Rejoin};
use hanse_state::engine::{Cf, WriteBatch};
use hanse_state::keys::{META_MARKER, meta_key};
use hanse_testkit::{TIMEOUT, eventually};
use std::collections::BTreeMap;
use std::time::Duration;

/// Simulates lost entries by raising the watermark beyond the end of the log.
fn lose_entries(cluster: &Cluster, id: NodeId) {
    let watermark = cluster.data_dir(id).join("log-tenants.mark");
    hanse_state::engine::marker_file::write(&watermark, "hanse log mark 1\n100000\nterm 0\n").unwrap();
}

/// Requests a new ID with the certificate of the server `name`.
pub(crate) async fn request_rejoin(
    cluster: &Cluster,
    old: NodeId,
    name: &str,
    limit: Duration,
) -> Result<JoinInfo, ConsensusError> {
    let rejoin = Rejoin {
        old,
        name: name.to_owned(),
        address: cluster.machines[&old].member.address.clone(),
        members: cluster.initial_members.clone(),
        tls: leaf(&cluster.ca, &format!("hanse://server/{name}")),
        settings: cluster.settings.clone(),
    };
    rejoin.run(&SystemClock::shared(), limit).await
}

fn failure_reason(outcome: Result<JoinInfo, ConsensusError>) -> String {
    match outcome {
        Err(ConsensusError::RejoinFailed { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

/// Retries until the rejoin is rejected with `text`. A busy member may not respond at first.
async fn wait_for_rejection(cluster: &Cluster, old: NodeId, name: &str, text: &str) {
    eventually(text, async || {
        let actual = failure_reason(request_rejoin(cluster, old, name, Duration::ZERO).await);
        actual.contains(text).then_some(()).ok_or(actual)
    })
    .await
    .unwrap();
}

/// Returns a server that leads no group.
async fn follower(cluster: &Cluster) -> NodeId {
    let leaders = [cluster.leader(GroupId::MANAGEMENT).await, cluster.leader(TENANTS).await];
    let mut ids = cluster.processes.keys().copied();
    ids.find(|id| !leaders.contains(id)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_lost_entries_rejoins_without_a_failed_write() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    cluster.move_leader(TENANTS, 2).await;
    let lost = follower(&cluster).await;
    let at = cluster.leader(TENANTS).await;
    wait_for_acknowledged(&cluster, at, &[1, 2, 3]).await;
    let writes = StrictWriters::start(&cluster, at);
    writes.wait_for_more(50).await;
    let name = cluster.machines[&lost].member.name.clone();
    wait_for_rejection(&cluster, lost, &name, "stop it first").await;
    cluster.kill(lost);
    lose_entries(&cluster, lost);
    let error = cluster.try_boot(lost).await.unwrap_err();
    assert!(matches!(error, ConsensusError::LogLost { .. }), "{error}");
    let other = cluster.machines.keys().find(|id| **id != lost).copied().unwrap();
    let impostor = cluster.machines[&other].member.name.clone();
    let reason = failure_reason(request_rejoin(&cluster, lost, &impostor, TIMEOUT).await);
    assert!(reason.contains("does not belong to member"), "{reason}");
    let joined = request_rejoin(&cluster, lost, &name, TIMEOUT).await.unwrap();
    assert_eq!(joined.id, 4);
    let again = request_rejoin(&cluster, lost, &name, TIMEOUT).await.unwrap();
    assert_eq!(again, joined, "the request must be idempotent");
    let others: Vec<NodeId> = cluster
        .initial_members
        .keys()
        .copied()
        .filter(|id| *id != lost)
        .collect();
    wait_for_voters(&cluster, at, &others).await;
    let old = cluster.machines[&lost].member.clone();
    cluster.renumber(lost, 4);
    cluster.boot(4).await;
    let joining = cluster.processes[&4].run(|node| async move { node.join(TIMEOUT).await });
    joining.await.unwrap().unwrap();
    wait_for_voters(&cluster, at, &[others[0], others[1], 4]).await;
    assert_eq!(cluster.processes[&at].node.membership().members[&4].member, old);
    wait_for_acknowledged(&cluster, at, &[4]).await;
    writes.wait_for_more(50).await;
    let written = writes.finish().await;
    assert_has_writes(&cluster, 4, &written).await;
    cluster.assert_consistent().await;
    // The old ID cannot be used again.
    assert!(cluster.processes[&at].node.removed().contains(&lost));
    let machine = cluster.machines.remove(&4).unwrap();
    cluster.machines.insert(lost, machine);
    let gone = failure_reason(request_rejoin(&cluster, lost, &name, TIMEOUT).await);
    assert!(gone.contains("has already rejoined under another id"), "{gone}");
}

/// Simulates a power loss that takes both the end of the log and the watermark, or the restore of an old disk image.
#[tokio::test(flavor = "multi_thread")]
async fn peers_detect_an_intact_but_outdated_disk() {
    let mut cluster = Cluster::start(3, true, patient()).await;
    cluster.move_leader(GroupId::MANAGEMENT, 3).await;
    cluster.move_leader(TENANTS, 3).await;
    let mut images = BTreeMap::new();
    for id in [1, 2] {
        cluster.kill(id);
        images.insert(id, cluster.disk_image(id).await);
        cluster.boot(id).await;
    }
    cluster.move_leader(TENANTS, 1).await;
    for n in 0..10 {
        cluster.put(1, &format!("k{n}"), "v").await.unwrap();
    }
    cluster.assert_consistent().await;
    for (id, evidence) in [
        (2, "lost acknowledged entries"),
        (1, "lost entries that it wrote as the leader"),
    ] {
        cluster.kill(id);
        drop(cluster.disk_image(id).await);
        cluster.replace_disk(id, images.remove(&id).unwrap());
        let error = cluster.try_boot(id).await.expect_err(evidence);
        assert!(error.is_data_loss(), "{evidence}: {error}");
    }
}

/// A server learns the membership from applied entries. Right after its first start it has a log but has applied
/// nothing.
#[tokio::test(flavor = "multi_thread")]
async fn peers_detect_an_outdated_disk_with_nothing_applied() {
    let mut cluster = Cluster::start(3, true, patient()).await;
    let old = follower(&cluster).await;
    cluster.kill(old);
    let image = cluster.disk_image(old).await;
    let mut nothing_applied = WriteBatch::new();
    nothing_applied.delete(Cf::Meta, meta_key(GroupId::MANAGEMENT, META_MARKER));
    let engine = open_rocks(image.path().join("db")).await;
    engine.write(nothing_applied, true).unwrap();
    drop(engine);
    cluster.boot(old).await;
    // By the time it has applied the last write, it has acknowledged the first.
    for n in 0..10 {
        cluster.put(old, &format!("k{n}"), "v").await.unwrap();
        cluster.assert_consistent().await;
    }
    cluster.kill(old);
    drop(cluster.disk_image(old).await);
    cluster.replace_disk(old, image);
    let error = cluster
        .try_boot(old)
        .await
        .expect_err("a server that lost acknowledged entries must not start");
    assert!(error.is_data_loss(), "{error}");
}

/// Simulates a vote request for the old ID that arrives at the address of the rejoined member.
#[tokio::test]
async fn call_for_another_member_is_rejected() {
    let cluster = Cluster::start(1, false, patient()).await;
    let tls = Tls::new(&leaf(&cluster.ca, "hanse://server/x"), "x").unwrap();
    let mut client = super::authentication::client(&tls, &cluster.machines[&1].member);
    for (to, rejected) in [(None, false), (Some("1"), false), (Some("3"), true), (Some("x"), true)] {
        let mut request = tonic::Request::new(pb::VoteRequest::default());
        if let Some(to) = to {
            request.metadata_mut().insert("hanse-to", to.parse().unwrap());
        }
        // An empty request for the right member also fails, but with a different code.
        let status = client.vote(request).await.unwrap_err();
        let is_wrong_target = status.code() == tonic::Code::FailedPrecondition;
        assert_eq!(is_wrong_target, rejected, "{to:?}: {status:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_members_cannot_rejoin_at_once() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    let at = cluster.leader(TENANTS).await;
    wait_for_acknowledged(&cluster, at, &[1, 2, 3]).await;
    let lost: Vec<NodeId> = cluster.processes.keys().copied().filter(|id| *id != at).collect();
    for id in &lost {
        cluster.kill(*id);
        lose_entries(&cluster, *id);
    }
    for id in &lost {
        let name = cluster.machines[id].member.name.clone();
        let expected = "of 3 voters 2 must respond besides this server, whose vote is lost, and 1 do: 1 too few";
        wait_for_rejection(&cluster, *id, &name, expected).await;
    }
    let membership = cluster.processes[&at].node.membership();
    assert_eq!(membership.voters.iter().copied().collect::<Vec<_>>(), [1, 2, 3]);
    // One server turns out to have its data after all, so the other can rejoin.
    let intact = lost[0];
    let damaged = lost[1];
    std::fs::remove_file(cluster.data_dir(intact).join("log-tenants.mark")).unwrap();
    let name = cluster.machines[&damaged].member.name.clone();
    cluster.boot(intact).await;
    assert_eq!(request_rejoin(&cluster, damaged, &name, TIMEOUT).await.unwrap().id, 4);
    eventually("two voters", async || {
        let current = cluster.processes[&at].node.membership();
        current.voters == [at, intact].into() && !current.joint
    })
    .await
    .unwrap();
}
