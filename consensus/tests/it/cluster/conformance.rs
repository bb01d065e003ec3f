//! Runs the store conformance suite on a single member, on a leader and on a follower.

use super::harness::{Cluster, patient};
use hanse_consensus::{GroupId, NodeId};
use hanse_state::conformance::{registry_suite, store_suite};

async fn run(cluster: &Cluster, id: NodeId, prefix: &str) {
    store_suite(cluster.store(id, GroupId::TENANTS), prefix).await;
}

#[tokio::test]
async fn single_member_conforms() {
    let cluster = Cluster::start(1, true, patient()).await;
    run(&cluster, 1, "alone").await;
}

#[tokio::test]
async fn leader_conforms() {
    let cluster = Cluster::start(3, true, patient()).await;
    run(&cluster, cluster.leader(GroupId::TENANTS).await, "leader").await;
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn follower_conforms() {
    let cluster = Cluster::start(3, false, patient()).await;
    let leader = cluster.leader(GroupId::TENANTS).await;
    let follower = (1..=3)
        .find(|id| *id != leader)
        .expect("the cluster should have a follower");
    run(&cluster, follower, "follower").await;
    registry_suite(cluster.store(follower, GroupId::MANAGEMENT), "follower").await;
    cluster.assert_consistent().await;
}
