//! The store alone: forms a cluster, injects random faults, heals them, waits for recovery, and checks the history.
//!
//! Without controllers, a seed affords many operations, and faults that a real server needs its tunnel to repair.
//!
//! - `server` is the process of one server, and `workloads` are the clients in it. `migration` moves their data.
//! - `allowances` divides a limit between two registries.

mod allowances;
mod migration;
mod server;
mod workloads;

use crate::cluster::{self, Cluster};
use crate::world::{
    HOSTS, Machine, REGIONAL_GROUP, Role, STORE_GROUPS, TENANT, World, machine, member, pick, random_millis,
    step_start, world,
};
use anyhow::{Context as _, Result, bail, ensure};
use futures::FutureExt as _;
use hanse_chaos_tests::checkers::check_all;
use hanse_chaos_tests::history::Watch;
use hanse_chaos_tests::linearizability::{self, CheckResult, History, Model, OpInput, Operation};
use hanse_consensus::{ConsensusError, GROUPS, GroupId, JoinInfo, Member, MembershipChange, Node, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Number of times that faults are injected and healed.
const ROUNDS: usize = 6;
/// Simulated time within which a cluster without faults must recover.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// A fault of one server. It lasts until the end of the round.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Machine(cluster::Fault),
    TransferLeadership,
    /// It restarts with an empty disk.
    WipeDisk,
    /// It is removed, or a spare machine is added.
    ChangeMembers,
}

const FAULTS: [Fault; 13] = [
    Fault::Machine(cluster::Fault::Isolate),
    Fault::Machine(cluster::Fault::Isolate),
    Fault::Machine(cluster::Fault::CutLink),
    Fault::Machine(cluster::Fault::Firewall),
    Fault::Machine(cluster::Fault::LossyLinks),
    Fault::Machine(cluster::Fault::SlowDisk),
    Fault::Machine(cluster::Fault::Kill),
    Fault::Machine(cluster::Fault::PowerLoss),
    Fault::Machine(cluster::Fault::Blackout),
    Fault::TransferLeadership,
    Fault::WipeDisk,
    Fault::ChangeMembers,
    Fault::ChangeMembers,
];

struct Scenario {
    cluster: Cluster,
}

/// Runs the scenario that the process's seed determines, and returns its summary.
pub(crate) fn run() -> Result<String> {
    let mut scenario = Scenario::new();
    let outcome = scenario.run();
    let time = step_start();
    let round_trip = scenario.cluster.round_trip();

    let checked = check(world(std::mem::take)).with_context(|| format!("the run ended with {outcome:?}"))?;
    outcome.with_context(|| format!("after {time:.1?}, with a round trip of {round_trip:?}"))?;
    Ok(format!(
        "passed: {time:.0?} with a round trip of {round_trip:?}, {checked}"
    ))
}

fn hosts(select: impl Fn(&Machine) -> bool) -> Vec<usize> {
    Vec::from_iter((0..HOSTS.len()).filter(|host| machine(*host, |machine| select(machine))))
}

fn id(host: usize) -> Option<NodeId> {
    machine(host, |machine| Some(machine.identity.as_ref()?.id))
}

fn members() -> BTreeMap<NodeId, Member> {
    BTreeMap::from_iter((0..HOSTS.len()).filter_map(|host| Some((id(host)?, member(host)))))
}

impl Scenario {
    fn new() -> Self {
        let founders = pick(&[3, 3, 3, 5]);
        let members = BTreeMap::from_iter((1..).zip((0..founders).map(member)));
        for (host, &id) in members.keys().enumerate() {
            let members = members.clone();
            machine(host, |machine| {
                machine.identity = Some(JoinInfo { id, members });
                machine.role = Role::Founder;
            });
        }
        for name in HOSTS {
            let watch = Watch {
                target: TENANT.to_owned(),
                region: name.to_owned(),
                from: FIRST_REVISION,
                events: Vec::new(),
            };
            world(|world| world.history.watches.push(watch));
        }

        let latency = Duration::from_millis(pick(&[5, 5, 25, 50, 100, 150]));
        let cluster = Cluster::new(HOSTS.len(), latency, |host, supervisor| {
            server::run(host, supervisor).boxed_local()
        });
        Self { cluster }
    }

    fn run(&mut self) -> Result<()> {
        self.recover().context("the cluster did not form")?;
        for _ in 0..ROUNDS {
            for _ in 0..rand::random_range(1..=3) {
                migration::request();
                world(|world| world.is_sync_cut = [rand::random_bool(0.3), rand::random_bool(0.3)]);
                self.advance(random_millis(0..=1000))?;
                self.inject(pick(&FAULTS))?;
            }
            // The longest faults outlast a lease.
            self.advance(random_millis(0..=pick(&[1000, 4000, 10_000])))?;
            self.heal();
            self.advance(random_millis(0..=3000))?;
        }
        self.recover().context("the cluster did not recover")?;
        // The last migration may have ended just now.
        self.recover().context("the last owner does not serve")
    }

    /// Heals all faults, and waits until every server has written and its watch has caught up.
    fn recover(&mut self) -> Result<()> {
        self.heal();
        let healed_at = step_start();
        let revision = world(|world| world.history.watches.iter().map(Watch::position).max());
        loop {
            self.advance(Duration::from_millis(100))?;
            let recovered = check_membership().and_then(|()| {
                migration::check_settled()?;
                for host in hosts(|machine| machine.identity.is_some()) {
                    let position = world(|world| world.history.watches[host].position());
                    let wrote_at = machine(host, |machine| machine.process.wrote_at);
                    ensure!(wrote_at > healed_at, "{} cannot write", HOSTS[host]);
                    ensure!(Some(position) > revision, "the watch on {} is stuck", HOSTS[host]);
                }
                let holders = hosts(|machine| machine.process.holds_lease).len();
                ensure!(holders == 1, "{holders} servers hold the lease");
                Ok(())
            });
            if recovered.is_ok() || step_start() > healed_at + RECOVERY_LIMIT {
                return recovered;
            }
        }
    }

    fn advance(&mut self, time: Duration) -> Result<()> {
        let end = step_start() + time;
        while step_start() <= end {
            self.cluster.step()?;
            migration::check_one_owner()?;
            for host in 0..HOSTS.len() {
                if let Some(error) = machine(host, |machine| machine.process.exit.take()) {
                    self.handle_exit(host, &error)?;
                }
            }
        }
        Ok(())
    }

    /// Fails unless the server had a reason to exit.
    fn handle_exit(&mut self, host: usize, error: &str) -> Result<()> {
        tracing::info!(host = HOSTS[host], error, "exited");
        let id = id(host).context("a spare machine ran a server")?;
        // The supervisor keeps only the text of an error.
        let is = |expected: ConsensusError| error.contains(&expected.to_string());
        match machine(host, |machine| machine.role) {
            Role::Leaving if is(ConsensusError::Removed { id }) => {
                machine(host, |machine| machine.identity = None);
                self.wipe(host, Role::Member)
            }
            Role::Damaged
                if GROUPS
                    .into_iter()
                    .chain(STORE_GROUPS)
                    .chain([REGIONAL_GROUP])
                    .any(|group| is(ConsensusError::DataGone { group, id })) =>
            {
                self.wipe(host, Role::Rejoining)
            }
            _ => bail!("{} exited: {error}", HOSTS[host]),
        }
    }

    fn inject(&mut self, fault: Fault) -> Result<()> {
        let group = pick(&[STORE_GROUPS[0], STORE_GROUPS[1], GroupId::MANAGEMENT]);
        let leads = |node: &Node| node.leadership(group).is_some_and(|leader| leader.borrow().is_local);
        let leader = hosts(|machine| machine.process.node.as_ref().is_some_and(leads)).pop();

        // At least half of the faults hit the group's leader, if it has one.
        let mut servers = hosts(|machine| machine.identity.is_some());
        let host = match leader {
            Some(leader) if rand::random::<bool>() => leader,
            _ => pick(&servers),
        };
        servers.retain(|peer| *peer != host);
        let peer = pick(&servers);

        // A second loss of a member before the first is repaired could destroy the majority.
        if matches!(fault, Fault::WipeDisk | Fault::ChangeMembers) && check_membership().is_err() {
            return Ok(());
        }

        tracing::info!(?fault, host = HOSTS[host], peer = HOSTS[peer], "injecting");
        match fault {
            Fault::Machine(fault) => self.cluster.inject(fault, host, peer)?,
            Fault::TransferLeadership => transfer_leadership(group, leader.unwrap_or(host), peer),
            Fault::WipeDisk => {
                // A real server keeps a list of its peers outside the store.
                let identity = id(host).map(|id| JoinInfo { id, members: members() });
                machine(host, |machine| machine.identity = identity);
                self.wipe(host, Role::Damaged)?;
            }
            Fault::ChangeMembers => self.change_members(host),
        }
        Ok(())
    }

    fn change_members(&mut self, host: usize) {
        let mut members = members();
        let spare = hosts(|machine| machine.identity.is_none()).pop();
        let change = if let Some(spare) = spare.filter(|_| members.len() == 3 || rand::random_bool(0.3)) {
            let id = rand::random_range(100..1 << 32);
            let member = member(spare);
            members.insert(id, member.clone());
            machine(spare, |machine| machine.identity = Some(JoinInfo { id, members }));
            self.cluster.reboot(spare, false);
            Some(MembershipChange::Add {
                id,
                member,
                learner: false,
            })
        } else {
            machine(host, |machine| machine.role = Role::Leaving);
            id(host).map(MembershipChange::Remove)
        };
        world(|world| world.change = change);
    }

    fn heal(&mut self) {
        world(|world| world.is_sync_cut = [false; 2]);
        self.cluster.heal(None);
    }

    fn wipe(&mut self, host: usize, role: Role) -> Result<()> {
        self.cluster.reboot(host, false);
        machine(host, |machine| {
            machine.engine = Arc::default();
            machine.role = role;
        });
        Ok(std::fs::remove_dir_all(HOSTS[host])?)
    }
}

fn transfer_leadership(group: GroupId, from: usize, to: usize) {
    if let (Some(node), Some(to)) = (machine(from, |machine| machine.process.node.clone()), id(to)) {
        let transfer = async move {
            let result = node.transfer_leadership(group, to).await;
            assert!(result.is_ok(), "cannot transfer leadership: {result:?}");
        };
        machine(from, |machine| machine.process.spawn(Box::pin(transfer)));
    }
}

/// Fails unless all servers run, and agree that they are the voters.
fn check_membership() -> Result<()> {
    if let Some(change) = world(|world| world.change.clone()) {
        bail!("{change:?} has not succeeded");
    }
    let members = members();
    for host in hosts(|machine| machine.identity.is_some()) {
        let (node, role) = machine(host, |machine| (machine.process.node.clone(), machine.role));
        let node = node.with_context(|| format!("{} ({role:?}) has not joined", HOSTS[host]))?;
        let agrees = node.members() == members && members.keys().all(|id| node.is_voter(*id));
        ensure!(
            agrees && role != Role::Leaving,
            "{} ({role:?}) has {:?}",
            HOSTS[host],
            node.membership()
        );
    }
    Ok(())
}

/// Removes the revisions that migrations have skipped from `operations`, because the model counts only changes.
fn close_revision_gaps(operations: &mut [Operation], watches: &[Watch]) {
    let events = watches.iter().flat_map(|watch| &watch.events);
    let changes = BTreeSet::from_iter(events.filter(|event| event.name.is_some()).map(|event| event.revision));
    let last = watches.iter().map(Watch::position).max().unwrap_or_default();
    let gaps = Vec::from_iter((FIRST_REVISION + 1..=last).filter(|revision| !changes.contains(revision)));
    tracing::info!(?gaps, "the linearizability checker omits these revisions");

    let renumber = |revision: &mut i64| *revision -= gaps.partition_point(|gap| *gap <= *revision) as i64;
    for operation in operations {
        if let OpInput::Swap { expected_revision, .. } = &mut operation.input {
            renumber(expected_revision);
        }
        if let Some((_, output)) = &mut operation.completion {
            renumber(&mut output.revision);
            for found in output.found.values_mut() {
                renumber(&mut found.mod_revision);
            }
        }
    }
}

/// Runs the checkers of the chaos tests, and describes what they have examined.
fn check(world: World) -> Result<String> {
    let mut history = History {
        initial_state: Model {
            revision: FIRST_REVISION,
            ..Model::default()
        },
        operations: world.operations.into_values().collect(),
    };
    close_revision_gaps(&mut history.operations, &world.history.watches);
    match linearizability::check(&history) {
        CheckResult::Linearizable => {}
        CheckResult::Violation(details) => bail!("the history is not linearizable: {details}"),
        CheckResult::Unknown => bail!("the search for a linearization reached its limit"),
    }

    let mut summary = format!("{} operations, {} leases", history.operations.len(), world.tokens.len());
    summary += &format!(", {} moves, {} aborts", world.directory.moves, world.directory.aborts);
    let [global, regional] = world.admissions;
    summary += &format!(", {global} global and {regional} regional admissions");

    for result in check_all(&world.history) {
        if matches!(result.name.as_str(), "watches" | "fencing") {
            ensure!(
                result.violations.is_empty(),
                "{}: {}",
                result.name,
                result.violations.join("\n")
            );
            summary += &format!(", {} checks of {}", result.checked, result.name);
        }
    }
    Ok(summary)
}
