//! Tests that recoveries, repairs and changes of voters can follow each other on one server.

use super::groups::{GROUP, assert_value, create, declare, named, spec, wait_until_erased, write};
use super::harness::{Cluster, open_rocks, short_elections};
use super::membership::{add_member, change};
use hanse_base::BoxError;
use hanse_consensus::recovery::survivor::{self, NewGeneration};
use hanse_consensus::{FirstState, GroupId, GroupSpec, MemberInfo, Node, NodeId};
use hanse_meta::StoreLimits;
use hanse_state::backup::copies::recreate_group;
use hanse_state::engine::SharedEngine;
use hanse_state::{LocalKeySpaces, StoreError};
use hanse_testkit::eventually;

/// The server that survives every procedure.
const SURVIVOR: NodeId = 1;

#[derive(Clone, Copy, Debug)]
enum Procedure {
    /// The other server is lost, and a new one joins the recovered survivor. The group is left as it is.
    Recover,
    /// The other server becomes the only voter, and the survivor erases its replica.
    HandOver,
    /// The survivor becomes a learner, and the group is then repaired from its replica.
    RepairFromLearner,
    /// The group starts again on the survivor, without data.
    RepairEmpty,
}

/// Takes the steps of `hanse server recover` that concern Raft, on the killed survivor. It keeps the `members`.
async fn recover(cluster: &Cluster, members: &[NodeId]) {
    let data_dir = cluster.data_dir(SURVIVOR);
    let engine = open_rocks(data_dir.join("db")).await;
    let member = |id: &NodeId| (*id, MemberInfo::new(cluster.machines[id].member.clone()));
    let generation = NewGeneration {
        number: survivor::stored_generation(&engine, GroupId::MANAGEMENT).unwrap() + 1,
        highest_index: 0,
        voter: SURVIVOR,
        members: members.iter().map(member).collect(),
    };

    for group in survivor::stored_mirrors(&engine, &data_dir).unwrap() {
        survivor::apply_log(&engine, group).unwrap();
        survivor::begin_generation(&engine, &data_dir, group, &generation).unwrap();
    }
}

/// Two servers, and a group that one of them has.
struct Site {
    cluster: Cluster,
    other: NodeId,
    spec: GroupSpec,
    /// The last value that was written to the group.
    value: String,
}

impl Site {
    async fn start() -> Self {
        let mut site = Self {
            cluster: Cluster::start(1, true, short_elections()).await,
            other: SURVIVOR,
            spec: spec(named(&[2], None), 2),
            value: String::new(),
        };
        site.join().await;
        site.write_through(site.other, "first").await;
        site
    }

    async fn join(&mut self) {
        self.other += 1;
        self.cluster.add_machine(self.other);
        self.cluster.boot(self.other).await;
        declare(&self.cluster, &self.spec);

        let addition = add_member(&self.cluster, self.other, true);
        change(&self.cluster, SURVIVOR, addition).await.unwrap();
    }

    /// Writes `value`, and first creates the key space if the group has started again without it.
    async fn write_through(&mut self, id: NodeId, value: &str) {
        let attempt = async || {
            let store = self.cluster.processes[&id].node.store(GROUP);
            let spaces = LocalKeySpaces::shared(store.ok_or(StoreError::Stopped)?);
            spaces.create("t", 0, StoreLimits::default()).await?;
            write(&self.cluster, id, value).await
        };
        eventually(value, attempt).await.unwrap();
        value.clone_into(&mut self.value);
    }

    async fn recover(&mut self) {
        self.cluster.kill(self.other);
        self.cluster.kill(SURVIVOR);
        recover(&self.cluster, &[SURVIVOR]).await;

        self.cluster.boot(SURVIVOR).await;
        self.cluster.ready().await;
        self.join().await;
        if self.spec.members == named(&[SURVIVOR], None) {
            assert_value(&self.cluster, SURVIVOR, &self.value).await;
        }
    }

    async fn hand_over(&mut self) {
        self.spec.members = named(&[self.other], None);
        declare(&self.cluster, &self.spec);
        wait_until_erased(&self.cluster, SURVIVOR).await;
        assert_value(&self.cluster, self.other, &self.value).await;
    }

    async fn repair_from_learner(&mut self) {
        self.spec.members = named(&[self.other], Some(SURVIVOR));
        declare(&self.cluster, &self.spec);
        assert_value(&self.cluster, SURVIVOR, &self.value).await;

        self.repair(FirstState::Replica).await;
        wait_until_erased(&self.cluster, self.other).await;
        assert_value(&self.cluster, SURVIVOR, &self.value).await;
    }

    async fn repair(&mut self, state: FirstState) {
        self.spec.members = named(&[SURVIVOR], None);
        self.spec.generation += 1;
        declare(&self.cluster, &self.spec);

        let generation = self.spec.generation;
        let prepare = move |engine: &SharedEngine| -> Result<(), BoxError> {
            if state == FirstState::Empty {
                recreate_group(engine, GROUP)?;
            }
            Ok(())
        };
        let begin = move |node: Node| async move { node.begin_generation(GROUP, generation, state, prepare).await };
        self.cluster.processes[&SURVIVOR].run(begin).await.unwrap().unwrap();
    }
}

async fn check_group_serves_after_each(procedures: &[Procedure]) {
    let mut site = Site::start().await;
    for (number, procedure) in procedures.iter().enumerate() {
        match *procedure {
            Procedure::Recover => site.recover().await,
            Procedure::HandOver => site.hand_over().await,
            Procedure::RepairFromLearner => site.repair_from_learner().await,
            Procedure::RepairEmpty => site.repair(FirstState::Empty).await,
        }

        // The only voter is gone if a recovery has removed it.
        let has_group = |id: &NodeId| site.spec.members == named(&[*id], None);
        if let Some(voter) = [SURVIVOR, site.other].into_iter().find(has_group) {
            let value = format!("a write after step {number}, {procedure:?}");
            site.write_through(voter, &value).await;
        }
        site.cluster.assert_healthy();
    }
}

#[tokio::test]
async fn server_that_has_handed_a_group_back_repairs_it_again() {
    use Procedure::{HandOver, Recover, RepairEmpty};
    check_group_serves_after_each(&[Recover, RepairEmpty, HandOver, Recover, RepairEmpty, HandOver]).await;
}

#[tokio::test]
async fn repair_can_be_repeated_and_outlasts_a_recovery() {
    use Procedure::{HandOver, Recover, RepairFromLearner};
    check_group_serves_after_each(&[RepairFromLearner, HandOver, RepairFromLearner, Recover, HandOver]).await;
}

#[tokio::test]
async fn running_server_follows_a_recovery_and_keeps_its_own_group() {
    let mut cluster = Cluster::start(4, true, short_elections()).await;
    create(&cluster, &spec(named(&[2], None), 2)).await;
    cluster.put_until_acknowledged(SURVIVOR, "k", "kept").await;
    eventually("a read", async || cluster.get(SURVIVOR, "k").await)
        .await
        .unwrap();
    cluster.kill(SURVIVOR);
    cluster.put_until_acknowledged(2, "k", "lost").await;
    cluster.kill(3);
    cluster.kill(4);

    recover(&cluster, &[SURVIVOR, 2]).await;
    write(&cluster, 2, "meanwhile").await.unwrap();
    cluster.boot(SURVIVOR).await;

    let has_recovered_value = async || cluster.get(2, "k").await == Ok(Some("kept".to_owned()));
    eventually("the recovered state", has_recovered_value).await.unwrap();
    cluster.put_until_acknowledged(2, "k", "new").await;
    assert_value(&cluster, 2, "meanwhile").await;

    let knows_removals = async || cluster.processes[&2].node.removed() == [3, 4].into();
    eventually("the removals", knows_removals).await.unwrap();
    cluster.assert_healthy();
}
