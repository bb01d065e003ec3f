//! The voluntary removal of empty, drifted and underutilized nodes, within the pools' disruption budgets.

use super::members::Member;
use super::relocation::Replacement;
use super::removal::SCALE_DOWN_BLOCKED;
use super::{Effort, Planner};
use crate::blocker::Blocker;
use crate::machine::true_since;
use hanse_api::nodes::claim::TERMINATING;
use hanse_api::nodes::pool::{Budget, ConsolidationPolicy, Pool};
use hanse_api::tenants::sleep::last_occurrence;
use std::cmp::Reverse;
use std::time::Duration;

const EMPTY: &str = "Empty";
const UNDERUTILIZED: &str = "Underutilized";
/// Steps for finding other nodes for running pods. Nodes that they do not reach stay.
const MOVING_STEPS: usize = 20_000_000;
/// Interval at which an exhausted budget with a schedule is checked again. It is the resolution of cron.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);

/// The nodes that one round of consolidation considers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Candidates {
    WithReplacement,
    WithoutReplacement,
}

impl<'a> Planner<'a> {
    pub(super) fn disrupt(&mut self) {
        let mut effort = Effort(MOVING_STEPS);
        if !self.keep_space_for_drains(&mut effort) {
            effort = Effort(0);
        }

        // Replacements come first, because each is empty until the node that it replaces is drained.
        for pool in self.input.pools {
            self.roll_out(pool, &mut effort);
        }
        // Spare capacity must not keep an outdated node, but it keeps any other.
        self.keep_spare_capacity();

        let pools = self.input.pools.iter().filter(|pool| pool.quantity.is_none());
        for pool in pools.clone() {
            self.consolidate(pool, Candidates::WithReplacement, &mut effort);
        }
        for pool in pools.clone() {
            self.release_empty(pool);
        }
        for pool in pools {
            self.consolidate(pool, Candidates::WithoutReplacement, &mut effort);
        }

        for index in 0..self.members.len() {
            let member = self.members[index];
            if member.is_leaving || member.awaits_replacement || member.node.is_none() || self.may_remove(index) {
                continue;
            }
            if member.is_dynamic() && member.is_empty() {
                self.note_kept(index, SCALE_DOWN_BLOCKED);
            }
        }
    }

    /// Returns the number of a pool's nodes that may be removed for `reason` now.
    pub(super) fn budget(&self, pool: &Pool, reason: &str) -> usize {
        let is_unavailable = |m: &Member<'_>| m.awaits_replacement || (m.initialized_at.is_some() && !m.is_ready());
        // Removing an empty node disrupts no pod, so unhealthy nodes do not keep it running.
        let disrupted = self
            .budgeted(pool)
            .filter(|m| m.is_leaving || (reason != EMPTY && is_unavailable(m)));
        self.budget_limit(pool, reason).saturating_sub(disrupted.count())
    }

    fn budgeted(&self, pool: &Pool) -> impl Iterator<Item = &Member<'a>> {
        self.members
            .iter()
            .filter(move |m| m.is_in(pool) && true_since(m.claim, TERMINATING).is_none())
    }

    /// Returns the number of a pool's nodes that may be disrupted for `reason` at the same time.
    pub(super) fn budget_limit(&self, pool: &Pool, reason: &str) -> usize {
        let size = pool
            .quantity
            .map_or_else(|| self.budgeted(pool).count(), |quantity| quantity as usize);
        let budgets = pool.disruption.budgets.iter();
        let limits = budgets.filter(|budget| self.applies(budget, reason)).map(|budget| {
            if budget.is_percentage {
                (size * budget.nodes as usize).div_ceil(100)
            } else {
                budget.nodes as usize
            }
        });
        limits.min().unwrap_or(usize::MAX)
    }

    /// Returns true if a budget limits `reason` now. One whose schedule is invalid always does.
    fn applies(&self, budget: &Budget, reason: &str) -> bool {
        let now = self.input.now;
        let duration = Duration::from_secs(budget.duration_seconds);
        let is_active = || last_occurrence(&budget.schedule, now).is_none_or(|start| now < start.plus(duration));
        let has_reason = budget.reasons.is_empty() || budget.reasons.iter().any(|r| r == reason);
        has_reason && (budget.schedule.is_empty() || is_active())
    }

    /// Takes one node from `budget` and returns true, or returns false if it is exhausted.
    pub(super) fn spend_budget(&mut self, pool: &'a Pool, budget: &mut usize) -> bool {
        if *budget > 0 {
            *budget -= 1;
            return true;
        }
        self.replan_for_schedules(pool);
        let message = "the disruption budgets permit no further removal of nodes now; wait, or raise them in \
                       disruption.budgets";
        self.note(pool, Blocker::new("DisruptionBudgetExhausted", message.to_owned()));
        false
    }

    pub(super) fn replan_for_schedules(&mut self, pool: &Pool) {
        if pool.disruption.budgets.iter().any(|budget| !budget.schedule.is_empty()) {
            self.replan_at(self.input.now.plus(SCHEDULE_INTERVAL));
        }
    }

    /// Returns the nodes of a pool that nothing forbids to remove, the cordoned ones first, and then those that have a
    /// replacement.
    fn candidates(&self, pool: &Pool) -> Vec<usize> {
        let mut candidates = self.staying(pool);
        candidates.retain(|&index| self.members[index].is_disruptable() && !self.members[index].awaits_replacement);
        candidates.sort_by_cached_key(|&index| {
            (
                self.members[index].removal.is_none(),
                self.replacements(index).next().is_none(),
            )
        });
        candidates
    }

    /// Returns true if pods are expected on a node, or if the node that it replaces is being drained. An evicted pod
    /// may be recreated only after it has ended.
    pub(super) fn is_needed(&self, member: usize) -> bool {
        let replaces = &self.members[member].claim.status.replaces;
        let is_draining = |old: &Member<'_>| old.is_leaving && true_since(old.claim, TERMINATING).is_none();
        self.bins
            .iter()
            .any(|bin| bin.member == Some(member) && !bin.placed.is_empty())
            || self.awaits_arrival(member)
            || self
                .members
                .iter()
                .any(|old| old.name() == replaces && is_draining(old))
    }

    /// Returns true if a node is empty, and no pods are expected on it.
    fn is_idle(&self, member: usize) -> bool {
        self.members[member].is_empty() && !self.is_needed(member)
    }

    /// Returns true if a node's pods have been unchanged for the pool's `consolidateAfter`.
    fn is_settled(&mut self, pool: &Pool, member: usize) -> bool {
        let since = self.members[member].unchanged_since();
        let after = pool.disruption.consolidate_after_seconds;
        after.is_some_and(|seconds| self.is_due(since.plus(Duration::from_secs(seconds))))
    }

    /// Releases empty nodes, the most expensive first.
    fn release_empty(&mut self, pool: &'a Pool) {
        let mut budget = self.budget(pool, EMPTY);
        for index in self.by_cost(pool) {
            if self.is_idle(index) && self.is_settled(pool, index) && self.spend_budget(pool, &mut budget) {
                let message = "the node runs nothing but DaemonSets".to_owned();
                self.remove(index, EMPTY, message);
                self.abandon_replacement(index);
            }
        }
    }

    /// Releases nodes whose pods fit on other nodes that are in use, or on a cheaper node, the most expensive first.
    fn consolidate(&mut self, pool: &'a Pool, considered: Candidates, effort: &mut Effort) {
        if pool.disruption.consolidation_policy != ConsolidationPolicy::WhenEmptyOrUnderutilized
            || pool.disruption.consolidate_after_seconds.is_none()
        {
            return;
        }

        let has_replacement = considered == Candidates::WithReplacement;
        let candidates = self.by_cost(pool);
        let has_idle_node = candidates.iter().any(|index| self.is_idle(*index));

        let mut budget = self.budget(pool, UNDERUTILIZED);
        for index in candidates {
            let member = self.members[index];
            if member.is_empty() || self.replacements(index).next().is_some() != has_replacement {
                continue;
            }
            if self.is_needed(index) || !(has_replacement || self.is_settled(pool, index)) {
                continue;
            }

            let mut targets = self.targets(index, |m| m.is_ready() && !(m.is_dynamic() && m.is_empty()));
            targets.retain(|bin| self.bins[*bin].member.is_some());
            let Ok(packing) = self.plan_relocation(index, &targets, Replacement::Cheaper, effort) else {
                continue;
            };
            // The scheduler would prefer a large empty node, and the cheaper one would be released unused.
            if has_idle_node && !has_replacement && !packing.nodes.is_empty() {
                continue;
            }

            if !self.spend_budget(pool, &mut budget) {
                return;
            }
            let others = if has_replacement {
                "a cheaper node"
            } else {
                "other nodes"
            };
            self.relocate(
                index,
                &packing,
                UNDERUTILIZED,
                format!("the pods of the node fit on {others}"),
            );
        }
    }

    /// Returns the candidates of a pool: the cordoned ones, the most expensive, and then those with the fewest pods.
    fn by_cost(&self, pool: &Pool) -> Vec<usize> {
        let mut candidates = self.candidates(pool);
        candidates.sort_by_cached_key(|&index| {
            let member = &self.members[index];
            let pods = member.node.iter().flat_map(|node| node.pods.values());
            let cost = member.claim.status.allocation.as_ref().map(|machine| machine.cost);
            (
                member.removal.is_none(),
                Reverse(cost),
                pods.map(|count| u64::from(*count)).sum::<u64>(),
            )
        });
        candidates
    }
}
