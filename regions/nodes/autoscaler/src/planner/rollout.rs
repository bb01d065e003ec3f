//! The replacement of outdated nodes: new before old, and one at a time until a new machine has worked.
//!
//! A node that runs jobs is only cordoned, so that a busy queue cannot keep it. That disrupts no pod and may last for
//! days, so such nodes have a count of their own against the budgets.

use super::backoff::{boot_key, pool_key};
use super::drift::DRIFTED;
use super::members::Member;
use super::packing::Packing;
use super::relocation::Replacement;
use super::{Effort, Planner};
use crate::blocker::{Blocker, clip};
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::pool_set::RolloutState::{self, Blocked, Failed, Queued, Replacing, WaitingForJobs};
use std::collections::BTreeSet;

/// The state of an outdated node, and its explanation.
type Progress = (RolloutState, String);

/// What the rollout of one pool may still do in this plan.
struct Round<'a> {
    pool: &'a Pool,
    /// Number of nodes that may be replaced.
    budget: usize,
    /// Number of nodes that may be cordoned while they wait.
    cordons: usize,
    has_cordon: bool,
    /// True if a node of the pool is starting, leaving, or waiting for a new one.
    is_moving: bool,
    /// The node types of which a machine that has not drifted is ready.
    proven: BTreeSet<&'a str>,
    /// True if some pods get no node. A job that waits for them may never end while its own nodes are cordoned.
    has_blocked_pods: bool,
}

impl<'a> Planner<'a> {
    /// Takes the next step for each outdated node of a pool.
    pub(super) fn roll_out(&mut self, pool: &'a Pool, effort: &mut Effort) {
        self.cancel_drifted_replacements(pool);
        let mut nodes = self.staying(pool);
        let mut round = self.begin_round(pool, &nodes);

        nodes.retain(|index| self.outdated.contains_key(index));
        // What has begun comes first.
        nodes.sort_by_cached_key(|&index| {
            let removal = self.members[index].removal;
            (
                removal.is_none_or(|removal| removal.is_waiting),
                self.replacements(index).next().is_none(),
                removal.is_none(),
            )
        });

        for index in nodes {
            let (Ok((state, message)) | Err((state, message))) = self.advance(index, &mut round, effort);

            let member = self.members[index];
            round.is_moving |= state == Replacing;
            if state != Replacing && self.successor(index).is_some() {
                round.budget = round.budget.saturating_sub(1);
            }
            if member.is_waiting() && !member.is_leaving && round.cordons > 0 && matches!(state, Replacing | Queued) {
                self.hold(index, &mut round);
            }

            if state.needs_attention() {
                let reason = if state == Failed {
                    "RolloutStopped"
                } else {
                    "DriftBlocked"
                };
                let note = format!("node {} is outdated, but {message}", member.name());
                self.note(pool, Blocker::new(reason, note));
            }
            if let Some(found) = self.outdated.get_mut(&index) {
                found.state = state;
                found.message = message;
            }
        }
    }

    /// Returns what the rollout of `pool`, which has the claims `staying`, may do in this plan.
    fn begin_round(&self, pool: &'a Pool, staying: &[usize]) -> Round<'a> {
        let mut proven = BTreeSet::new();
        for &index in staying {
            let member = self.members[index];
            if !self.has_drifted(index) && member.is_ready() {
                proven.insert(member.claim.spec.type_ref.as_str());
            }
        }

        let is_moving = |m: &Member<'_>| m.is_in(pool) && (m.is_leaving || m.initialized_at.is_none());
        let has_new_claim = self
            .plan
            .create
            .iter()
            .flatten()
            .any(|new| new.status.pool == pool.name);
        Round {
            pool,
            budget: self.budget(pool, DRIFTED),
            cordons: self.budget_limit(pool, DRIFTED),
            has_cordon: false,
            is_moving: has_new_claim || self.members.iter().any(is_moving),
            proven,
            has_blocked_pods: self.plan.status.waiting.iter().any(|pods| pods.is_blocked),
        }
    }

    /// Releases unused replacements that have drifted themselves, so that a corrected image is tried at once.
    fn cancel_drifted_replacements(&mut self, pool: &Pool) {
        for index in self.staying(pool) {
            let new = self.members[index];
            if self.has_drifted(index)
                && (new.node.is_none() || new.is_empty())
                && self.input.report.is_some()
                && self
                    .members
                    .iter()
                    .any(|old| !old.is_leaving && old.name() == new.claim.status.replaces)
                && self.may_remove(index)
                && !self.is_needed(index)
            {
                self.remove(index, DRIFTED, self.outdated[&index].cause.clone());
            }
        }
    }

    /// Cordons an outdated node, and counts that in `round`.
    fn hold(&mut self, index: usize, round: &mut Round<'a>) {
        round.cordons = round.cordons.saturating_sub(1);
        round.has_cordon = true;

        let found = self.outdated[&index].clone();
        self.cordon(index, found.reason, found.cause);
    }

    /// Takes the next step for one node. An error says why there is none.
    fn advance(&mut self, index: usize, round: &mut Round<'a>, effort: &mut Effort) -> Result<Progress, Progress> {
        let member = self.members[index];
        let Some(node) = member.node.filter(|_| member.initialized_at.is_some()) else {
            return Err((Queued, "it is starting, or its state is unknown".to_owned()));
        };
        match member.obstacle().map(clip) {
            Some(cause) if member.is_rebooting() && member.claim.status.power.failure.is_empty() => {
                return Err((Queued, cause.to_owned()));
            }
            Some(cause) if node.is_kept_by_jobs => return self.wait_for_jobs(index, cause, round, effort),
            _ if self.is_needed(index) => return Err((Queued, "pods are about to start on it".to_owned())),
            Some(cause) => return Err(blocked(&member, cause)),
            None => {}
        }

        if round.budget == 0 {
            if round.is_moving {
                return Err((Queued, "it waits for its turn in the disruption budgets".to_owned()));
            }
            self.spend_budget(round.pool, &mut round.budget);
            return Err(blocked(
                &member,
                "the disruption budgets of its pool permit no further replacement now",
            ));
        }

        let mut targets = self.targets(index, |member| member.is_ready() || member.initialized_at.is_none());
        let is_current =
            |new: usize| !self.outdated.contains_key(&new) || self.members[new].claim.status.replaces == member.name();
        targets.retain(|bin| self.bins[*bin].member.is_none_or(is_current));
        let packing = if member.is_dynamic() || self.successor(index).is_some() {
            self.plan_relocation(index, &targets, Replacement::Any, effort)
        } else {
            self.plan_successor(index, &targets, effort)
        };
        let packing = packing.map_err(|cause| no_place(&member, cause, round))?;

        self.check_trial(index, &packing, round)?;
        round.budget -= 1;
        let found = self.outdated[&index].clone();
        self.relocate(index, &packing, &found.reason, found.cause);
        Ok((Replacing, "it waits for a new node to become ready".to_owned()))
    }

    /// Cordons a node whose jobs have to end first, if a new node can be expected to take its place.
    fn wait_for_jobs(
        &mut self,
        index: usize,
        cause: &str,
        round: &mut Round<'a>,
        effort: &mut Effort,
    ) -> Result<Progress, Progress> {
        let member = self.members[index];
        let waiting = (WaitingForJobs, cause.to_owned());
        let is_proven = round.proven.contains(member.claim.spec.type_ref.as_str());
        self.replan_for_schedules(round.pool);
        if round.cordons == 0
            || (round.has_cordon && !is_proven)
            || self.is_needed(index)
            || (round.has_blocked_pods && member.node.is_some_and(|node| node.has_partial_job))
            || !effort.spend(self.catalog.offerings.len())
        {
            return Err(waiting);
        }

        let mut packing = Packing::new(self.catalog.headroom.clone(), self.topology.clone());
        if !member.is_dynamic() && self.successor(index).is_none() {
            match self.add_successor(index, &mut packing) {
                // Another replacement may use up the quota for now.
                Err(_) if round.is_moving => {}
                result => result.map_err(|cause| no_place(&member, cause, round))?,
            }
        }

        match self.check_trial(index, &packing, round) {
            Err((Queued, _)) if member.is_waiting() => {}
            Err((Queued, _)) => return Err(waiting),
            result => result?,
        }
        self.hold(index, round);
        Ok((WaitingForJobs, format!("{cause}; the node takes no new pods")))
    }

    /// Returns an error if a step relies on a kind of machine that has failed, or that is still being tried.
    fn check_trial(&self, index: usize, packing: &Packing, round: &Round<'a>) -> Result<(), Progress> {
        let new = packing
            .nodes
            .iter()
            .map(|node| &self.catalog.offerings[node.offering].claim);
        if let Some(pause) = new
            .clone()
            .find_map(|new| self.backoffs.active(&boot_key(&new.spec, &new.status)))
        {
            let until = pause.until.unwrap_or_default();
            let cause = &pause.message;
            return Err((
                Failed,
                format!("the rollout is stopped until {until} or the next change, because {cause}"),
            ));
        }

        let mut types = Vec::from_iter(new.map(|new| new.spec.type_ref.as_str()));
        if types.is_empty() && packing.placements.is_empty() && self.successor(index).is_none() {
            // Nothing takes its place yet, but the next pods will need a machine like it.
            let own = self.members[index].claim.spec.type_ref.as_str();
            if let Some(problem) = self.catalog.problem_of(round.pool) {
                return Err((Blocked, problem.message));
            }
            if self.backoffs.failures(&pool_key(&round.pool.name)) > 0 && !round.proven.contains(own) {
                return Err((
                    Blocked,
                    "the latest new node of its pool has failed; it stays until one works".to_owned(),
                ));
            }
            if self.members[index].removal.is_none() {
                types.push(own);
            }
        }

        if round.is_moving && types.iter().any(|name| !round.proven.contains(name)) {
            let message = "nodes are replaced one at a time until a new one is ready";
            return Err((Queued, message.to_owned()));
        }
        Ok(())
    }
}

fn blocked(member: &Member<'_>, cause: &str) -> Progress {
    (
        Blocked,
        format!(
            "{cause}; to replace it anyway, run `hanse node delete {}`",
            member.name()
        ),
    )
}

/// Returns the state of a node whose pods have no other place. A node that is starting or leaving may change that.
fn no_place(member: &Member<'_>, cause: Option<String>, round: &Round<'_>) -> Progress {
    let cause = match cause {
        Some(cause) => format!("it needs an extra node before it is drained, and cannot get one: {cause}"),
        None => "no other node is known to suit all of its pods".to_owned(),
    };
    if round.is_moving {
        (Queued, cause)
    } else {
        blocked(member, &cause)
    }
}
