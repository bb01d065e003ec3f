//! The decisions for one tenant cluster.
//!
//! - `members`, `shapes`, `bins`, `catalog`: the claims, the pods, the free space, and what can be claimed.
//! - `rules`, `topology`: the relations between pods, and their counts by domain.
//! - `layout`, `packer`, `related`: trial placements, and the search for the cheapest new nodes; `packing`: its result.
//! - `failures`, `backoff`: claims that failed, repair, and the pauses after failures.
//! - `static_pools`, `demand`, `gangs`, `requests`: new claims.
//! - `buffers`: spare capacity.
//! - `disruption`, `relocation`, `removal`: which nodes go, where their pods go, and the steps of a removal.
//! - `arrivals`: the nodes that are kept for evicted pods.
//! - `drift`, `rollout`: which nodes are outdated, and the order of their replacement.
//! - `waiting`, `explain`: what pending pods wait for, and why they get no node.

mod arrivals;
mod backoff;
mod bins;
mod buffers;
mod catalog;
mod demand;
mod disruption;
mod drift;
mod explain;
mod failures;
mod gangs;
mod layout;
mod members;
mod packer;
mod packing;
mod related;
mod relocation;
mod removal;
mod requests;
mod rollout;
mod rules;
mod shapes;
mod static_pools;
mod topology;
mod waiting;

use crate::blocker::Blocker;
use crate::machine::{format_amount, is_deleted};
use crate::model::{Input, Plan, ReleasedClaim, TenantState};
use backoff::Backoffs;
use bins::Bin;
use catalog::Catalog;
use hanse_api::Timestamp;
use hanse_api::nodes::claim::Release;
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::pool_set::{OutdatedNode, PoolStatus};
use hanse_api::nodes::report::NodesReport;
use members::Member;
use rules::{Rules, Site};
use shapes::Shapes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use topology::Topology;

/// Returns the claims to create and to release for one tenant cluster, and the status of its pools.
///
/// The work is bounded whatever the report contains. Pods that it does not reach wait for a later plan.
pub fn plan(input: &Input<'_>) -> Plan {
    let no_report = NodesReport::default();
    let mut planner = Planner::new(*input, input.report.unwrap_or(&no_report));
    match input.state {
        TenantState::Awake | TenantState::WithoutPrivateNodes => planner.run(),
        TenantState::Asleep => planner.release_all("TenantAsleep", "the tenant cluster is asleep"),
        TenantState::Deleted => planner.release_all("TenantDeleted", "the tenant cluster was deleted"),
    }
    planner.finish()
}

/// A plan in the making.
struct Planner<'a> {
    input: Input<'a>,
    /// The report, or an empty one.
    report: &'a NodesReport,
    shapes: Shapes<'a>,
    /// The claims, oldest first.
    members: Vec<Member<'a>>,
    catalog: Catalog<'a>,
    /// The nodes that can take pods, including those that this plan claims.
    bins: Vec<Bin>,
    /// The pods of all nodes, including those that this plan expects.
    topology: Topology,
    /// The place of each claim's node in the topology, by the index of the claim.
    sites: BTreeMap<usize, Site>,
    /// The counters of the topology that pending or moving pods depend on or change.
    contended: BTreeSet<usize>,
    backoffs: Backoffs,
    /// The drifted and expired nodes, by the index of the claim.
    outdated: BTreeMap<usize, OutdatedNode>,
    /// Why each pool is not at its target.
    notes: BTreeMap<&'a str, Blocker>,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(input: Input<'a>, report: &'a NodesReport) -> Self {
        let shapes = Shapes::new(&input, report);
        Self {
            input,
            report,
            topology: Topology::new(Rules::new(&shapes, report)),
            sites: BTreeMap::new(),
            contended: BTreeSet::new(),
            shapes,
            members: members::list(&input, report),
            catalog: Catalog::default(),
            bins: Vec::new(),
            backoffs: Backoffs::new(&input),
            outdated: BTreeMap::new(),
            notes: BTreeMap::new(),
            plan: Plan::default(),
        }
    }

    fn run(&mut self) {
        self.find_outdated();
        self.release_reclaimed();
        self.continue_evictions();
        self.empty_removed_pools();
        self.pause_failing_pools();
        let gangs = self.gangs();
        self.release_partial_gangs(&gangs);

        let pools = self.input.pools;
        self.catalog = Catalog::new(&self.input, &self.shapes, &self.topology.rules, &self.backoffs);
        for pool in pools {
            self.repair(pool);
            self.shrink_static(pool);
        }

        self.add_existing_nodes();
        for pool in pools {
            self.grow_static(pool);
        }
        self.provision(&gangs);

        self.keep_missing_arrivals();
        self.disrupt();
        self.record_arrivals();

        self.plan.status.rollout = self.rollout_status();
        if let Some(time) = self.input.occupancy.next_change() {
            self.replan_at(time);
        }
    }

    fn release_all(&mut self, reason: &str, message: &str) {
        for index in 0..self.members.len() {
            // Waking could not bring back a machine that joined with a token.
            let has_provider = !self.members[index].claim.spec.provider_ref.is_empty();
            if has_provider || self.input.state == TenantState::Deleted {
                self.release(index, reason, message.to_owned(), Duration::ZERO);
            }
        }
    }

    /// Releases a claim. Its drain may take `grace`.
    fn release(&mut self, index: usize, reason: &str, message: String, grace: Duration) {
        let release = Release {
            reason: reason.to_owned(),
            message,
            deadline: Some(self.input.now.plus(grace)),
        };
        self.release_as(index, release);
    }

    fn release_as(&mut self, index: usize, release: Release) {
        let member = &mut self.members[index];
        let current = member.claim.status.release.as_ref().and_then(|r| r.deadline);
        let is_sooner = release.deadline.is_some_and(|new| current.is_none_or(|old| new < old));
        if !member.is_leaving || (is_deleted(member.claim) && is_sooner) {
            member.is_leaving = true;
            let name = member.claim.metadata.name.clone();
            self.plan.release.push(ReleasedClaim { name, release });
        }
    }

    /// Returns true if `time` has come. Otherwise, asks for another plan at that time.
    fn is_due(&mut self, time: Timestamp) -> bool {
        self.replan_at(time);
        time <= self.input.now
    }

    fn replan_at(&mut self, time: Timestamp) {
        if time > self.input.now && self.plan.replan_at.is_none_or(|earliest| time < earliest) {
            self.plan.replan_at = Some(time);
        }
    }

    /// Records why a pool is not at its target. The first reason stays.
    fn note(&mut self, pool: &'a Pool, blocker: Blocker) {
        self.notes.entry(&pool.name).or_insert(blocker);
    }

    /// Returns the indices of a pool's claims that are not leaving.
    fn staying(&self, pool: &Pool) -> Vec<usize> {
        let stays = |index: &usize| self.members[*index].is_in(pool) && !self.members[*index].is_leaving;
        (0..self.members.len()).filter(stays).collect()
    }

    fn finish(mut self) -> Plan {
        for bin in &self.bins {
            if let Some(position) = bin.new_claim {
                let pods = bin.placed_pods();
                let pods = pods.map(|(shape, count)| (self.shapes.all[shape].id.to_owned(), count));
                self.plan.create[position.group][position.index].status.nominated = pods.collect();
            }
        }

        // A pool that was removed is shown for as long as it keeps a node.
        let removed = self
            .notes
            .keys()
            .filter(|name| self.input.pools.iter().all(|pool| pool.name != **name));
        let removed = Vec::from_iter(removed.map(|name| Pool {
            name: (*name).to_owned(),
            quantity: Some(0),
            ..Pool::default()
        }));

        let pools = self.input.pools.iter().chain(&removed);
        self.plan.status.pools = pools.map(|pool| self.pool_status(pool)).collect();
        self.plan.status.removals.sort_by(|a, b| a.node.cmp(&b.node));

        for backoff in self.backoffs.list() {
            self.replan_at(backoff.until.unwrap_or_default());
            self.plan.status.backoffs.push(backoff);
        }
        self.plan
    }

    fn pool_status(&self, pool: &Pool) -> PoolStatus {
        let members = self.members.iter().filter(|member| member.is_in(pool));
        let new = self.plan.create.iter().flatten().map(|claim| &claim.status);
        let claims = members.clone().map(|member| &member.claim.status);
        let claims = claims.chain(new.filter(|status| status.pool == pool.name));
        let capacity = catalog::total_capacity(claims.clone()).into_iter();
        let ready = members.filter(|member| member.is_ready() && !member.is_leaving);

        let note = self.notes.get(pool.name.as_str()).cloned();
        let note = note.or_else(|| self.catalog.problem_of(pool));

        PoolStatus {
            name: pool.name.clone(),
            provider: pool.provider.clone(),
            quantity: pool.quantity,
            nodes: u32::try_from(claims.count()).unwrap_or(u32::MAX),
            ready: u32::try_from(ready.count()).unwrap_or(u32::MAX),
            capacity: capacity
                .map(|(name, sum)| (name.to_owned(), format_amount(name, sum)))
                .collect(),
            limits: pool.limits.clone(),
            reason: note.as_ref().map_or("", |note| note.reason).to_owned(),
            message: note.map(|note| note.message).unwrap_or_default(),
        }
    }
}

/// The steps that a part of the planner may still take. One step is about one comparison of a pod with a node.
struct Effort(usize);

impl Effort {
    /// Takes `steps` and returns true, or returns false if fewer are left.
    fn spend(&mut self, steps: usize) -> bool {
        let Some(left) = self.0.checked_sub(steps) else {
            return false;
        };
        self.0 = left;
        true
    }
}

/// Returns the time for which a pool's nodes may drain.
fn grace_of(pool: &Pool) -> Option<Duration> {
    pool.disruption
        .termination_grace_period_seconds
        .map(Duration::from_secs)
}
