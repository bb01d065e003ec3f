//! Tests that recoveries, promotions and changes of voters can follow each other on one server.

use super::groups::{GROUP, assert_value, declare, named, spec, wait_until_erased, write};
use super::harness::{Cluster, open_rocks, short_elections};
use super::membership::{add_member, change};
use hanse_consensus::recovery::survivor::{begin_generation, force_single_member};
use hanse_consensus::{GroupSpec, Node, NodeId, identity};
use hanse_meta::StoreLimits;
use hanse_state::backup::copies::recreate_group;
use hanse_state::{LocalKeySpaces, StoreError};
use hanse_testkit::eventually;
use std::collections::BTreeMap;

/// The server that survives every procedure.
const SURVIVOR: NodeId = 1;

#[derive(Clone, Copy, Debug)]
enum Procedure {
    /// The other server is lost, and a new one joins the recovered survivor. Its registry has this generation.
    Recover { generation: u16 },
    /// The other server becomes the only voter, and the survivor erases its replica.
    HandOver,
    /// The survivor becomes a learner, and is then promoted by force.
    Promote,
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

    /// Takes the steps of `hanse server recover` that concern Raft.
    async fn recover(&mut self, generation: u16) {
        self.cluster.kill(self.other);
        self.cluster.kill(SURVIVOR);

        let data_dir = self.cluster.data_dir(SURVIVOR);
        let engine = open_rocks(data_dir.join("db")).await;
        let member = self.cluster.machines[&SURVIVOR].member.clone();
        force_single_member(&engine, &data_dir, SURVIVOR, &member).unwrap();
        let has_copy = identity::stored_groups(&engine).unwrap().contains(&GROUP);
        if !has_copy {
            recreate_group(&engine, GROUP).unwrap();
        }
        begin_generation(&engine, GROUP, generation, &BTreeMap::from([(SURVIVOR, member)])).unwrap();
        drop(engine);

        self.spec.generation = generation;
        self.cluster.boot(SURVIVOR).await;
        self.cluster.ready().await;
        self.join().await;
        if has_copy {
            assert_value(&self.cluster, SURVIVOR, &self.value).await;
        }
    }

    async fn hand_over(&mut self) {
        self.spec.members = named(&[self.other], None);
        declare(&self.cluster, &self.spec);
        wait_until_erased(&self.cluster, SURVIVOR).await;
        assert_value(&self.cluster, self.other, &self.value).await;
    }

    async fn promote(&mut self) {
        self.spec.members = named(&[self.other], Some(SURVIVOR));
        declare(&self.cluster, &self.spec);
        assert_value(&self.cluster, SURVIVOR, &self.value).await;

        self.spec.members = named(&[SURVIVOR], None);
        self.spec.generation += 1;
        declare(&self.cluster, &self.spec);
        let generation = self.spec.generation;
        let promote = move |node: Node| async move { node.promote_group(GROUP, generation, |_| Ok(())).await };
        self.cluster.processes[&SURVIVOR].run(promote).await.unwrap().unwrap();

        wait_until_erased(&self.cluster, self.other).await;
        assert_value(&self.cluster, SURVIVOR, &self.value).await;
    }
}

async fn check_group_serves_after_each(procedures: &[Procedure]) {
    let mut site = Site::start().await;
    for (number, procedure) in procedures.iter().enumerate() {
        let voter = match *procedure {
            Procedure::Recover { generation } => {
                site.recover(generation).await;
                SURVIVOR
            }
            Procedure::HandOver => {
                site.hand_over().await;
                site.other
            }
            Procedure::Promote => {
                site.promote().await;
                SURVIVOR
            }
        };
        site.write_through(voter, &format!("a write after step {number}, {procedure:?}"))
            .await;
        site.cluster.assert_healthy();
    }
}

#[tokio::test]
async fn server_that_has_handed_a_group_back_is_recovered_again() {
    use Procedure::{HandOver, Recover};
    let recover = Recover { generation: 0 };
    check_group_serves_after_each(&[recover, HandOver, recover, HandOver]).await;
}

#[tokio::test]
async fn promotion_can_be_repeated_and_then_be_forgotten_by_a_recovery() {
    use Procedure::{HandOver, Promote, Recover};
    check_group_serves_after_each(&[Promote, HandOver, Promote, Recover { generation: 1 }, HandOver]).await;
}
