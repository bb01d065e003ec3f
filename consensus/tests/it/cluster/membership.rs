//! Tests of membership changes in a running cluster.

use super::TENANTS;
use super::harness::{Cluster, access, eager_snapshots, get, patient, put, short_elections, short_timeouts};
use super::link::Link;
use super::writers::Writers;
use hanse_consensus::{
    ClusterMembership, ConsensusError, GROUPS, GroupId, MembershipChange, MembershipRejection, NodeId, Settings,
};
use hanse_state::Store;
use hanse_testkit::eventually;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const MANAGEMENT: GroupId = GroupId::MANAGEMENT;

/// Requests a membership change through the server `at`.
pub(crate) async fn change(cluster: &Cluster, at: NodeId, change: MembershipChange) -> Result<(), ConsensusError> {
    let requested = cluster.processes[&at].run(move |node| async move { node.change_membership(change).await });
    requested.await.unwrap()
}

/// Builds a change that adds a server as a voter or as a learner.
pub(crate) fn add_member(cluster: &Cluster, id: NodeId, learner: bool) -> MembershipChange {
    MembershipChange::Add {
        id,
        member: cluster.machines[&id].member.clone(),
        learner,
    }
}

fn membership(cluster: &Cluster, at: NodeId) -> ClusterMembership {
    cluster.processes[&at].node.membership()
}

pub(crate) async fn wait_for_voters(cluster: &Cluster, at: NodeId, expected: &[NodeId]) {
    let expected: BTreeSet<NodeId> = expected.iter().copied().collect();
    eventually("the voters", async || {
        let current = membership(cluster, at);
        // The management group promotes a member before the others do.
        let is_voter = |id: &NodeId| cluster.processes[&at].node.is_voter(*id);
        current.voters == expected && !current.joint && expected.iter().all(is_voter)
    })
    .await
    .unwrap();
}

/// Waits until the membership records that these servers have acknowledged entries.
pub(crate) async fn wait_for_acknowledged(cluster: &Cluster, at: NodeId, ids: &[NodeId]) {
    eventually("the acknowledgement flags", async || {
        let current = membership(cluster, at);
        ids.iter().all(|id| current.members[id].has_acknowledged)
    })
    .await
    .unwrap();
}

/// Sequential writers on one member. Every write must succeed.
pub(crate) struct StrictWriters {
    stop: Arc<AtomicBool>,
    done: Arc<Mutex<BTreeMap<String, i64>>>,
    tasks: Vec<tokio::task::JoinHandle<Result<(), String>>>,
}

impl StrictWriters {
    pub(crate) fn start(cluster: &Cluster, at: NodeId) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let done = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let writer = |writer: usize| {
            let stop = Arc::clone(&stop);
            let done = Arc::clone(&done);
            let store = cluster.store(at, TENANTS);
            cluster.processes[&at].spawn(async move {
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("w{writer}-{n:06}");
                    let response = store.txn(&access(), put(&key, "v")).await;
                    let response = response.map_err(|error| format!("{key}: {error}"))?;
                    done.lock().unwrap().insert(key, response.header.unwrap().revision);
                }
                Ok(())
            })
        };
        let tasks = (0..4).map(writer).collect();
        Self { stop, done, tasks }
    }

    fn count(&self) -> usize {
        self.done.lock().unwrap().len()
    }

    pub(crate) async fn wait_for_more(&self, n: usize) {
        let until = self.count() + n;
        eventually("writes", async || self.count() > until).await.unwrap();
    }

    pub(crate) async fn finish(self) -> BTreeMap<String, i64> {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.tasks {
            assert_eq!(writer.await.unwrap(), Ok(()), "a write failed");
        }
        self.done.lock().unwrap().clone()
    }
}

/// Asserts that the member has every write at its acknowledged revision.
pub(crate) async fn assert_has_writes(cluster: &Cluster, at: NodeId, written: &BTreeMap<String, i64>) {
    let store = cluster.store(at, TENANTS);
    eventually("a read", async || cluster.get(at, "linearize").await)
        .await
        .unwrap();
    for (key, revision) in written {
        let local = hanse_state::pb::RangeRequest {
            serializable: true,
            ..get(key)
        };
        let found = store.range(&access(), local).await.unwrap();
        let found = found.kvs.first().map(|kv| kv.mod_revision);
        assert_eq!(found, Some(*revision), "{key} at {at}");
    }
}

#[tokio::test]
async fn cluster_grows_to_three_and_shrinks_to_one_without_a_failed_write() {
    let mut cluster = Cluster::start(1, true, eager_snapshots()).await;
    let writers = StrictWriters::start(&cluster, 1);
    writers.wait_for_more(200).await;
    for (id, at) in [(2, 1), (3, 2)] {
        cluster.add_machine(id);
        cluster.boot(id).await;
        // The third is added through a follower.
        change(&cluster, at, add_member(&cluster, id, false)).await.unwrap();
        wait_for_voters(&cluster, 1, &(1..=id).collect::<Vec<_>>()).await;
        writers.wait_for_more(100).await;
    }
    for group in GROUPS {
        let status = cluster.processes[&1]
            .run(|node| async move { node.cluster_status().await })
            .await
            .unwrap();
        let of_group = status
            .iter()
            .flat_map(|member| &member.groups)
            .filter(|g| g.group == group.0);
        assert!(
            of_group.clone().all(|g| g.role != "Learner"),
            "{:?}",
            of_group.collect::<Vec<_>>()
        );
    }
    for id in [3, 2] {
        change(&cluster, 1, MembershipChange::Remove(id)).await.unwrap();
        cluster.kill(id);
        writers.wait_for_more(100).await;
    }
    let written = writers.finish().await;
    assert_eq!(membership(&cluster, 1).members.len(), 1);
    assert_has_writes(&cluster, 1, &written).await;
}

#[tokio::test]
async fn removed_leader_transfers_leadership_stops_and_cannot_return() {
    // The removed server notices after twice `election_max`. An election still needs nine seconds of silence.
    let settings = Settings {
        election_min: Duration::from_secs(4),
        election_max: Duration::from_secs(5),
        ..patient()
    };
    let mut cluster = Cluster::start(3, true, settings).await;
    let leader = cluster.leader(MANAGEMENT).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    wait_for_acknowledged(&cluster, leader, &[1, 2, 3]).await;
    let writers = StrictWriters::start(&cluster, others[0]);
    writers.wait_for_more(50).await;
    change(&cluster, others[0], MembershipChange::Remove(leader))
        .await
        .unwrap();
    wait_for_voters(&cluster, others[0], &others).await;
    writers.wait_for_more(50).await;
    let supervisor = cluster.processes[&leader].supervisor.clone();
    let failure = eventually("the end of the removed server", async || supervisor.failure())
        .await
        .unwrap();
    assert!(failure.contains("was removed from the cluster"), "{failure}");
    cluster.kill(leader);
    // With its data, the server learns of its removal only after it has started. Without data, it fails to start.
    cluster.boot(leader).await;
    let supervisor = cluster.processes[&leader].supervisor.clone();
    eventually("the end of the server that came back", async || supervisor.failure())
        .await
        .unwrap();
    cluster.kill(leader);
    cluster.wipe(leader);
    let error = cluster.try_boot(leader).await.unwrap_err();
    assert!(
        matches!(error, ConsensusError::Removed { id } if id == leader),
        "{error}"
    );
    let again = change(&cluster, others[0], add_member(&cluster, leader, false))
        .await
        .unwrap_err();
    assert!(
        matches!(again, ConsensusError::ChangeRejected(MembershipRejection::IdUsed { id }) if id == leader),
        "{again}"
    );
    let written = writers.finish().await;
    assert_has_writes(&cluster, others[1], &written).await;
}

#[tokio::test]
async fn wiped_server_is_rejected_even_without_a_leader() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    let leader = cluster.leader(MANAGEMENT).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    let wiped = others[0];
    let survivor = others[1];
    wait_for_acknowledged(&cluster, survivor, &[1, 2, 3]).await;
    // Now no leader knows any member's progress, and a new leader would not at first.
    cluster.kill(leader);
    cluster.kill(wiped);
    cluster.wipe(wiped);
    let error = cluster.try_boot(wiped).await.unwrap_err();
    assert!(
        matches!(error, ConsensusError::DataGone { id, .. } if id == wiped),
        "{error}"
    );
    // While the others are down, the wiped server starts, but it must not vote: only the old leader has all entries.
    cluster.kill(survivor);
    // The survivor must campaign, so that the wiped server is asked for its vote.
    cluster.settings = short_elections();
    cluster.boot(wiped).await;
    cluster.boot(survivor).await;
    let supervisor = cluster.processes[&wiped].supervisor.clone();
    let failure = eventually("the end of the wiped server", async || supervisor.failure())
        .await
        .unwrap();
    assert!(failure.contains("must rejoin under a new id"), "{failure}");
    // The survivor may still consider the dead server its leader. It could become leader only with the wiped server's
    // vote.
    for group in GROUPS {
        let view = cluster.processes[&survivor]
            .node
            .leadership(group)
            .unwrap()
            .borrow()
            .clone();
        assert!(
            !view.is_local,
            "elected by a server without data in group {group}: {view:?}"
        );
    }
    cluster.kill(wiped);
    cluster.boot(leader).await;
    cluster.put_until_acknowledged(survivor, "k", "v").await;
}

#[tokio::test]
async fn change_that_would_lose_the_quorum_is_rejected_with_counts() {
    let mut cluster = Cluster::start(3, false, patient()).await;
    let leader = cluster.leader(MANAGEMENT).await;
    wait_for_acknowledged(&cluster, leader, &[1, 2, 3]).await;
    let others: Vec<NodeId> = (1..=3).filter(|id| *id != leader).collect();
    let dead = others[0];
    let alive = others[1];
    // Changes must also work when the groups have different leaders.
    cluster.move_leader(TENANTS, alive).await;
    cluster.kill(dead);
    cluster.add_machine(4);
    let rejection_of = |error: ConsensusError| match error {
        ConsensusError::ChangeRejected(rejection) => rejection,
        other => panic!("{other}"),
    };
    let error = change(&cluster, alive, MembershipChange::Remove(alive))
        .await
        .unwrap_err();
    let voters = 2;
    let present = 1;
    let needed = 2;
    assert_eq!(
        rejection_of(error),
        MembershipRejection::TooFewReachable {
            voters,
            present,
            needed
        }
    );
    let error = change(&cluster, leader, add_member(&cluster, 4, false))
        .await
        .unwrap_err();
    let voters = 4;
    let present = 2;
    let needed = 3;
    assert_eq!(
        rejection_of(error),
        MembershipRejection::TooFewReachable {
            voters,
            present,
            needed
        }
    );
    let error = change(&cluster, leader, MembershipChange::Promote(9))
        .await
        .unwrap_err();
    assert_eq!(rejection_of(error), MembershipRejection::NoSuchMember { id: 9 });
    change(&cluster, alive, MembershipChange::Remove(dead)).await.unwrap();
    change(&cluster, alive, add_member(&cluster, 4, true)).await.unwrap();
    let error = change(&cluster, alive, MembershipChange::Promote(4)).await.unwrap_err();
    assert_eq!(
        rejection_of(error),
        MembershipRejection::NotCaughtUp { id: 4, behind: None }
    );
    cluster.boot(4).await;
    eventually("the learner to catch up", async || {
        let promoted = change(&cluster, alive, MembershipChange::Promote(4)).await;
        let rejection = promoted.err().map(rejection_of);
        assert!(matches!(
            rejection,
            None | Some(MembershipRejection::NotCaughtUp { .. })
        ));
        rejection.is_none()
    })
    .await
    .unwrap();
    let all: BTreeSet<NodeId> = membership(&cluster, leader).voters;
    assert_eq!(all, BTreeSet::from([leader, alive, 4]));
    cluster.assert_consistent().await;
}

/// A leader without other voters receives no responses that confirm its leadership.
#[tokio::test]
async fn idle_single_server_can_add_a_second() {
    let mut cluster = Cluster::start(1, false, short_elections()).await;
    cluster.put(1, "k", "v").await.unwrap();
    // Wait longer than a leader without quorum contact is considered valid.
    tokio::time::sleep(cluster.settings.election_max * 3).await;
    assert!(cluster.store(1, TENANTS).has_leader());
    cluster.add_machine(2);
    change(&cluster, 1, add_member(&cluster, 2, true)).await.unwrap();
    cluster.boot(2).await;
    assert_eq!(cluster.get(2, "k").await.unwrap().as_deref(), Some("v"));
}

#[tokio::test]
async fn learner_crash_during_catch_up_does_not_affect_writes() {
    let mut cluster = Cluster::start(1, true, eager_snapshots()).await;
    let writers = StrictWriters::start(&cluster, 1);
    writers.wait_for_more(500).await;
    cluster.add_machine(2);
    change(&cluster, 1, add_member(&cluster, 2, false)).await.unwrap();
    for _ in 0..3 {
        cluster.boot(2).await;
        let store = cluster.store(2, TENANTS);
        eventually("the first entries", async || store.revision() > 1)
            .await
            .unwrap();
        cluster.kill(2);
        writers.wait_for_more(100).await;
    }
    cluster.boot(2).await;
    wait_for_voters(&cluster, 1, &[1, 2]).await;
    let written = writers.finish().await;
    assert_has_writes(&cluster, 2, &written).await;
    cluster.assert_consistent().await;
}

#[tokio::test]
async fn member_is_reachable_after_an_address_update() {
    let mut cluster = Cluster::start(3, true, patient()).await;
    let leader = cluster.leader(MANAGEMENT).await;
    let moved = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(moved);
    let old = cluster.machines.remove(&moved).unwrap();
    cluster.add_machine(moved);
    cluster.machines.get_mut(&moved).unwrap().dir = old.dir;
    let address = cluster.machines[&moved].member.address.clone();
    assert_ne!(address, old.member.address);
    let update = MembershipChange::Update {
        id: moved,
        address: address.clone(),
    };
    change(&cluster, leader, update.clone()).await.unwrap();
    // Repeating the change has no effect.
    change(&cluster, leader, update).await.unwrap();
    cluster.put(leader, "k", "v").await.unwrap();
    cluster.boot(moved).await;
    assert_eq!(cluster.get(moved, "k").await.unwrap().as_deref(), Some("v"));
    assert_eq!(cluster.processes[&leader].node.members()[&moved].address, address);
    cluster.assert_consistent().await;
}

/// Starts three initial members and two spare servers, all connected through links.
async fn linked_five() -> Cluster {
    let mut cluster = Cluster::prepare(3, false, short_timeouts());
    cluster.add_machine(4);
    cluster.add_machine(5);
    for from in 1..=5 {
        for to in (1..=5).filter(|to| *to != from) {
            let target = cluster.machines[&to].member.address.parse().unwrap();
            cluster.links.insert((from, to), Link::start(target).await);
        }
    }
    for id in 1..=3 {
        cluster.boot(id).await;
    }
    cluster.ready().await;
    cluster.boot(4).await;
    cluster.boot(5).await;
    cluster
}

/// The leaders that any server observed, by group and term.
type LeadersByTerm = Arc<Mutex<BTreeMap<(u32, u64), BTreeSet<NodeId>>>>;

fn record_leaders(cluster: &Cluster) -> LeadersByTerm {
    let leaders_by_term = LeadersByTerm::default();
    for process in cluster.processes.values() {
        for group in GROUPS {
            let mut observed = process.node.leadership(group).unwrap();
            let leaders_by_term = Arc::clone(&leaders_by_term);
            process.spawn(async move {
                loop {
                    let current = observed.borrow_and_update().clone();
                    if let Some(leader) = current.leader {
                        leaders_by_term
                            .lock()
                            .unwrap()
                            .entry((group.0, current.term))
                            .or_default()
                            .insert(leader);
                    }
                    if observed.changed().await.is_err() {
                        return;
                    }
                }
            });
        }
    }
    leaders_by_term
}

/// Interleaves membership changes and partitions in an order that depends on `seed`. Changes may be rejected or time
/// out, but acknowledged writes must survive and no term may have two leaders.
async fn change_membership_during_partitions(seed: u64) {
    let cluster = linked_five().await;
    let leaders_by_term = record_leaders(&cluster);
    // Members 1 and 2 are never removed, so the writes go through them.
    let writers = Writers::start(&cluster, &[1, 2]);
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut below = move |n: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % n
    };
    let mut next = 4;
    for round in 0..4 {
        let victim = 1 + below(5);
        cluster.isolate(victim, true);
        let current = membership(&cluster, 1);
        let requested = match below(3) {
            0 if next <= 5 => {
                next += 1;
                add_member(&cluster, next - 1, false)
            }
            1 if current.members.contains_key(&3) => MembershipChange::Remove(3),
            _ if next <= 5 => {
                next += 1;
                add_member(&cluster, next - 1, false)
            }
            _ => MembershipChange::Remove(3),
        };
        let at = 1 + below(2);
        let changing = change(&cluster, at, requested.clone());
        let healing = async {
            tokio::time::sleep(Duration::from_millis(200 + below(1800))).await;
            cluster.isolate(victim, false);
        };
        let (outcome, ()) = tokio::join!(changing, healing);
        println!("seed {seed}, round {round}: {victim} cut off, {requested:?}: {outcome:?}");
    }
    writers.wait_for_more_than(writers.count() + 20).await;
    let (written, _unknown) = writers.finish().await;
    let revisions: BTreeSet<i64> = written.values().copied().collect();
    assert_eq!(
        revisions.len(),
        written.len(),
        "seed {seed}: a revision was assigned twice"
    );
    let members: Vec<NodeId> = membership(&cluster, 1).members.keys().copied().collect();
    for id in members {
        assert_has_writes(&cluster, id, &written).await;
    }
    for ((group, term), leaders) in leaders_by_term.lock().unwrap().iter() {
        assert!(
            leaders.len() == 1,
            "seed {seed}: group {group} has several leaders in term {term}: {leaders:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_changes_during_partitions_lose_no_acknowledged_write() {
    let given = std::env::var("HANSE_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = given.map_or_else(|| vec![1, 2, 3], |seed| vec![seed]);
    for seed in seeds {
        change_membership_during_partitions(seed).await;
    }
}
