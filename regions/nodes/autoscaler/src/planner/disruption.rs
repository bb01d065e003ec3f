//! The voluntary removal of empty, drifted and underutilized nodes, within the pools' disruption budgets.

use super::catalog::{profile_name, selects};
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

pub(super) const DRIFTED: &str = "Drifted";
const EMPTY: &str = "Empty";
const UNDERUTILIZED: &str = "Underutilized";
/// Steps for finding other nodes for running pods. Nodes that they do not reach stay.
const MOVING_STEPS: usize = 20_000_000;
/// Interval at which an exhausted budget with a schedule is checked again. It is the resolution of cron.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);

impl<'a> Planner<'a> {
    pub(super) fn disrupt(&mut self) {
        let mut effort = Effort(MOVING_STEPS);
        if !self.keep_space_for_drains(&mut effort) {
            effort = Effort(0);
        }
        let pools = self.input.pools.iter().filter(|pool| pool.quantity.is_none());
        // Replacements come first, because each is empty until the node that it replaces is drained.
        for pool in pools.clone() {
            self.replace_drifted(pool, &mut effort);
            self.consolidate(pool, true, &mut effort);
        }
        for pool in pools.clone() {
            self.release_empty(pool);
        }
        for pool in pools {
            self.consolidate(pool, false, &mut effort);
        }
        for index in 0..self.members.len() {
            let member = self.members[index];
            if member.is_leaving || member.awaits_replacement || member.node.is_none() || self.may_remove(index) {
                continue;
            }
            if self.drift(&member).is_some() {
                self.note_kept(index, "DriftBlocked");
            } else if member.is_dynamic() && member.is_empty() {
                self.note_kept(index, SCALE_DOWN_BLOCKED);
            }
        }
    }

    /// Returns the number of a pool's nodes that may be removed for `reason` now.
    pub(super) fn budget(&self, pool: &Pool, reason: &str) -> usize {
        let members = self.members.iter().filter(|member| member.is_in(pool));
        let members = members.filter(|member| true_since(member.claim, TERMINATING).is_none());
        let leaving = members.clone().filter(|member| member.is_leaving).count();
        let staying = members.clone().filter(|member| !member.is_leaving);
        let (size, disrupted) = match pool.quantity.map(|quantity| quantity as usize) {
            Some(size) => (size, size.saturating_sub(staying.filter(|m| m.is_ready()).count())),
            // Removing an empty node disrupts no pod, so unhealthy nodes do not keep it running.
            None if reason == EMPTY => (members.count(), leaving),
            None => {
                let others = staying.filter(|m| m.awaits_replacement || (m.initialized_at.is_some() && !m.is_ready()));
                (members.count(), leaving + others.count())
            }
        };
        let budgets = pool.disruption.budgets.iter();
        let limits = budgets
            .filter(|budget| self.applies(budget, reason))
            .map(|budget| match budget.is_percentage {
                true => (size * budget.nodes as usize).div_ceil(100),
                false => budget.nodes as usize,
            });
        limits.min().map_or(usize::MAX, |limit| limit.saturating_sub(disrupted))
    }

    /// Returns true if a budget limits `reason` now. One whose schedule is invalid always does.
    fn applies(&self, budget: &Budget, reason: &str) -> bool {
        let (now, duration) = (self.input.now, Duration::from_secs(budget.duration_seconds));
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
        if pool.disruption.budgets.iter().any(|budget| !budget.schedule.is_empty()) {
            self.replan_at(self.input.now.plus(SCHEDULE_INTERVAL));
        }
        let message = "the disruption budgets permit no further removal of nodes now; wait, or raise them in \
                       disruption.budgets";
        self.note(pool, Blocker::new("DisruptionBudgetExhausted", message.to_owned()));
        false
    }

    /// Returns how a claim differs from what its pool would claim now.
    pub(super) fn drift(&self, member: &Member<'_>) -> Option<String> {
        let (pool, spec) = (member.pool?, &member.claim.spec);
        let machine = member.claim.status.allocation.as_ref()?;
        let fields = [
            ("provider", spec.provider_ref == pool.provider),
            ("nodeTypeSelector", selects(pool, &machine.properties)),
            ("profile", spec.profile_ref == profile_name(&self.input, pool)),
            ("properties", spec.properties == pool.properties),
            ("nodeLabels", spec.node_labels == pool.node_labels),
            ("taints", spec.taints == pool.taints),
        ];
        let (field, _) = fields.into_iter().find(|(_, is_current)| !is_current)?;
        Some(format!(
            "the node no longer matches the field {field} of pool {}",
            pool.name
        ))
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

    /// Returns true if this plan expects pods on a node, or if the node that it replaces is being drained. An evicted
    /// pod may be recreated only after it has ended.
    fn is_needed(&self, member: usize) -> bool {
        let replaces = &self.members[member].claim.status.replaces;
        let is_draining = |old: &Member<'_>| old.is_leaving && true_since(old.claim, TERMINATING).is_none();
        self.bins
            .iter()
            .any(|bin| bin.member == Some(member) && !bin.placed.is_empty())
            || self
                .members
                .iter()
                .any(|old| old.name() == replaces && is_draining(old))
    }

    /// Returns true if a node's pods have been unchanged for the pool's `consolidateAfter`.
    fn is_settled(&mut self, pool: &Pool, member: usize) -> bool {
        let since = self.members[member].unchanged_since();
        let after = pool.disruption.consolidate_after_seconds;
        after.is_some_and(|seconds| self.is_due(since.plus(Duration::from_secs(seconds))))
    }

    /// Releases each drifted node whose pods fit on ready nodes, and otherwise claims nodes for them first.
    fn replace_drifted(&mut self, pool: &'a Pool, effort: &mut Effort) {
        let drifts = Vec::from_iter(self.members.iter().map(|member| self.drift(member)));
        let mut budget = self.budget(pool, DRIFTED);
        for index in self.candidates(pool) {
            let Some(message) = drifts[index].clone().filter(|_| !self.is_needed(index)) else {
                continue;
            };
            let mut targets = self.targets(index, |member| member.is_ready() || member.initialized_at.is_none());
            targets.retain(|bin| self.bins[*bin].member.is_none_or(|member| drifts[member].is_none()));
            match self.plan_relocation(index, &targets, Replacement::Any, effort) {
                Ok(packing) if self.spend_budget(pool, &mut budget) => self.relocate(index, &packing, DRIFTED, message),
                Ok(_) => return,
                Err(Some(cause)) => {
                    let message = format!("a drifted node stays until its pods have finished or can move: {cause}");
                    self.note(pool, Blocker::new("DriftBlocked", message));
                }
                Err(None) => {}
            }
        }
    }

    /// Releases empty nodes, the most expensive first.
    fn release_empty(&mut self, pool: &'a Pool) {
        let mut budget = self.budget(pool, EMPTY);
        for index in self.by_cost(pool) {
            let is_idle = self.members[index].is_empty() && !self.is_needed(index);
            if is_idle && self.is_settled(pool, index) && self.spend_budget(pool, &mut budget) {
                let message = "the node runs nothing but DaemonSets".to_owned();
                self.remove(index, EMPTY, message);
                self.abandon_replacement(index);
            }
        }
    }

    /// Releases nodes whose pods fit on other nodes that are in use, or on a cheaper node, the most expensive first. It
    /// considers either the nodes that have a replacement, or the others.
    fn consolidate(&mut self, pool: &'a Pool, has_replacement: bool, effort: &mut Effort) {
        if pool.disruption.consolidation_policy != ConsolidationPolicy::WhenEmptyOrUnderutilized
            || pool.disruption.consolidate_after_seconds.is_none()
        {
            return;
        }
        let mut budget = self.budget(pool, UNDERUTILIZED);
        for index in self.by_cost(pool) {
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
