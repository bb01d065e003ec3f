//! Tests of groups that are created, changed and removed online.

use super::disk_space::{LIMIT, watch_disk};
use super::harness::{Cluster, access, get, open_rocks, patient, put, short_elections, short_timeouts};
use super::membership::{add_member, change, wait_for_acknowledged, wait_for_voters};
use super::rejoin::request_rejoin;
use hanse_consensus::{
    ConsensusError, FirstState, GROUPS, GroupId, GroupMembers, GroupSpec, MembershipChange, MembershipRejection, Node,
    NodeId, identity,
};
use hanse_meta::StoreLimits;
use hanse_state::{LocalKeySpaces, Store as _, StoreError};
use hanse_testkit::{TIMEOUT, eventually};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

pub(super) const GROUP: GroupId = GroupId(2);

pub(super) fn spec(members: GroupMembers, founder: NodeId) -> GroupSpec {
    GroupSpec {
        id: GROUP,
        name: "local".into(),
        members,
        founder,
        generation: 0,
    }
}

pub(super) fn named(voters: &[NodeId], learner: Option<NodeId>) -> GroupMembers {
    GroupMembers::Named {
        voters: voters.iter().map(|id| format!("s{id}")).collect(),
        learner: learner.map(|id| format!("s{id}")),
    }
}

pub(super) fn declare(cluster: &Cluster, spec: &GroupSpec) {
    for process in cluster.processes.values() {
        process.node.set_groups(vec![spec.clone()], BTreeSet::new());
    }
}

/// Creates the group, and writes the value `first`.
pub(super) async fn create(cluster: &Cluster, spec: &GroupSpec) {
    declare(cluster, spec);
    let created = async || {
        let store = cluster.processes[&spec.founder]
            .node
            .store(GROUP)
            .ok_or(StoreError::Stopped)?;
        LocalKeySpaces::shared(store)
            .create("t", 0, StoreLimits::default())
            .await?;
        write(cluster, spec.founder, "first").await
    };
    eventually("the first write", created).await.unwrap();
}

pub(super) async fn write(cluster: &Cluster, id: NodeId, value: &str) -> Result<(), StoreError> {
    let process = &cluster.processes[&id];
    let request = put("k", value);
    let store = process.node.store(GROUP).ok_or(StoreError::Stopped)?;
    let response = process.spawn(async move { store.txn(&access(), request).await });
    response.await.unwrap().map(|_| ())
}

pub(super) async fn assert_value(cluster: &Cluster, id: NodeId, expected: &str) {
    let read = async || {
        let store = cluster.processes[&id].node.store(GROUP).ok_or(StoreError::Stopped)?;
        store.range(&access(), get("k")).await
    };
    assert_eq!(eventually("a read", read).await.unwrap().kvs[0].value, expected);
}

async fn wait_for_group(cluster: &Cluster, voters: &[NodeId]) {
    let has_voters = |id: &NodeId| {
        let membership = cluster.processes[id].node.group_membership(GROUP);
        membership.is_some_and(|current| !current.joint && current.voters.iter().eq(voters))
    };
    eventually("the group's voters", async || voters.iter().all(has_voters))
        .await
        .unwrap();
}

pub(super) async fn wait_until_erased(cluster: &Cluster, id: NodeId) {
    let watermark = cluster.data_dir(id).join("log-group-2.note");
    eventually("the erasure", async || !watermark.exists()).await.unwrap();
    assert!(cluster.processes[&id].node.store(GROUP).is_none());
}

#[tokio::test]
async fn group_survives_restarts_and_stale_lists_until_it_is_removed() {
    let mut cluster = Cluster::start(1, true, short_elections()).await;
    let spec = spec(GroupMembers::Mirror, 1);
    create(&cluster, &spec).await;
    cluster.kill(1);
    cluster.boot(1).await;
    cluster.processes[&1].node.set_groups(Vec::new(), BTreeSet::new());
    assert_value(&cluster, 1, "first").await;
    cluster.processes[&1].node.set_groups(Vec::new(), [GROUP].into());
    declare(&cluster, &spec);
    wait_until_erased(&cluster, 1).await;
    cluster.assert_healthy();
    cluster.kill(1);
    let engine = open_rocks(cluster.data_dir(1).join("db")).await;
    assert_eq!(identity::stored_groups(&engine).unwrap(), BTreeSet::from(GROUPS));
}

#[tokio::test]
async fn mirrored_group_follows_learners_and_demotions_despite_a_group_without_its_founder() {
    let mut settings = short_elections();
    settings.max_learners = 2;
    let mut cluster = Cluster::start(2, false, settings).await;
    let mirror = spec(GroupMembers::Mirror, 2);
    let mut orphan = spec(GroupMembers::Mirror, 9);
    orphan.id = GroupId(3);
    declare(&cluster, &orphan);
    create(&cluster, &mirror).await;
    for id in [3, 4] {
        cluster.add_machine(id);
        cluster.boot(id).await;
        declare(&cluster, &mirror);
        change(&cluster, 1, add_member(&cluster, id, true)).await.unwrap();
        assert_value(&cluster, id, "first").await;
    }
    change(&cluster, 1, MembershipChange::Demote(2)).await.unwrap();
    wait_for_voters(&cluster, 1, &[1]).await;
    wait_for_group(&cluster, &[1]).await;
    assert_value(&cluster, 2, "first").await;
    assert!(cluster.processes[&1].node.removed().is_empty());
    cluster.assert_healthy();
}

#[tokio::test]
async fn group_moves_between_servers_and_keeps_the_one_that_it_needs() {
    let cluster = Cluster::start(3, false, short_elections()).await;
    create(&cluster, &spec(named(&[2], None), 2)).await;
    let error = change(&cluster, 1, MembershipChange::Remove(2)).await.unwrap_err();
    let needed = MembershipRejection::NeededByGroup {
        id: 2,
        group: "local".into(),
    };
    assert!(
        matches!(&error, ConsensusError::ChangeRejected(found) if *found == needed),
        "{error}"
    );
    // The founder returns to a log in which it was the only voter.
    for (from, to, old, new) in [(2, 3, "first", "second"), (3, 2, "second", "third")] {
        declare(&cluster, &spec(named(&[to], None), 2));
        wait_until_erased(&cluster, from).await;
        assert_value(&cluster, to, old).await;
        write(&cluster, to, new).await.unwrap();
    }
    assert_eq!(cluster.processes[&1].node.group_membership(GROUP), None);
    cluster.assert_healthy();
    change(&cluster, 1, MembershipChange::Remove(3)).await.unwrap();
}

#[tokio::test]
async fn only_voter_is_removed_only_if_it_is_down_and_its_group_is_written_off() {
    let mut cluster = Cluster::start(3, false, short_elections()).await;
    create(&cluster, &spec(named(&[3], None), 3)).await;
    wait_for_acknowledged(&cluster, 1, &[1, 2, 3]).await;

    let write_off = |cluster: &Cluster, groups: &[GroupId]| {
        for process in cluster.processes.values() {
            process.node.set_written_off(groups.iter().copied().collect());
        }
    };
    let is_needed = |error: ConsensusError| {
        matches!(
            error,
            ConsensusError::ChangeRejected(MembershipRejection::NeededByGroup { .. })
        )
    };

    write_off(&cluster, &[GROUP]);
    assert!(is_needed(
        change(&cluster, 1, MembershipChange::Remove(3)).await.unwrap_err()
    ));

    write_off(&cluster, &[]);
    cluster.kill(3);
    assert!(is_needed(
        change(&cluster, 1, MembershipChange::Remove(3)).await.unwrap_err()
    ));

    write_off(&cluster, &[GROUP]);
    change(&cluster, 1, MembershipChange::Remove(3)).await.unwrap();
}

#[tokio::test]
async fn founder_that_lost_its_data_rejoins_its_group() {
    let mut cluster = Cluster::start(3, false, short_elections()).await;
    let spec = spec(named(&[1, 2, 3], None), 3);
    create(&cluster, &spec).await;
    wait_for_acknowledged(&cluster, 1, &[1, 2, 3]).await;
    cluster.kill(3);
    request_rejoin(&cluster, 3, "s3", TIMEOUT).await.unwrap();
    cluster.renumber(3, 4);
    cluster.boot(4).await;
    declare(&cluster, &spec);
    wait_for_group(&cluster, &[1, 2, 4]).await;
    assert_value(&cluster, 4, "first").await;
    cluster.assert_healthy();
}

#[tokio::test]
async fn full_disk_stops_only_the_group_that_depends_on_it() {
    let cluster = Cluster::start(3, false, patient()).await;
    create(&cluster, &spec(named(&[3], None), 3)).await;
    watch_disk(&cluster, 3).await.0.store(LIMIT - 1, Ordering::SeqCst);
    let rejected = async || write(&cluster, 3, "more").await == Err(StoreError::NoSpace);
    eventually("the rejection", rejected).await.unwrap();
    cluster.put(3, "k", "v").await.unwrap();
}

#[tokio::test]
async fn former_voters_cannot_overwrite_a_repaired_group() {
    let mut settings = short_timeouts();
    settings.request_timeout = patient().request_timeout;
    let cluster = Cluster::start_linked(3, settings).await;
    create(&cluster, &spec(named(&[1, 2], Some(3)), 1)).await;
    assert_value(&cluster, 3, "first").await;
    cluster.isolate(3, true);
    let mut repaired = spec(named(&[1, 2, 3], None), 1);
    repaired.generation = 1;
    let learner = &cluster.processes[&3];
    learner.node.set_groups(vec![repaired.clone()], BTreeSet::new());
    let begin = |node: Node| async move { node.begin_generation(GROUP, 1, FirstState::Replica, |_| Ok(())).await };
    learner.run(begin).await.unwrap().unwrap();
    assert_value(&cluster, 3, "first").await;
    write(&cluster, 3, "repaired").await.unwrap();

    // The former voters have not been told. They still have a quorum, and each side replicates to the other.
    cluster.isolate(3, false);
    let added = async || learner.node.group_membership(GROUP).unwrap().members.len() == 3;
    eventually("the new learners", added).await.unwrap();
    eventually("a write", async || write(&cluster, 1, "lost").await)
        .await
        .unwrap();
    assert_value(&cluster, 3, "repaired").await;

    declare(&cluster, &repaired);
    wait_for_group(&cluster, &[1, 2, 3]).await;
    learner.run(begin).await.unwrap().unwrap();
    assert_value(&cluster, 1, "repaired").await;
    cluster.assert_healthy();
}
