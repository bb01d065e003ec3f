//! The voluntary removal of empty, drifted and underutilized nodes, within the pools' disruption budgets.

use super::bins::Purpose;
use super::catalog::{profile_name, selects};
use super::members::Member;
use super::packing::pack;
use super::removal::SCALE_DOWN_BLOCKED;
use super::shapes::Pods;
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
        // Drift comes first, because a replacement is empty until the node that it replaces is drained.
        for pool in pools.clone() {
            self.replace_drifted(pool, &mut effort);
        }
        for pool in pools.clone() {
            self.release_empty(pool);
        }
        for pool in pools {
            if pool.disruption.consolidation_policy == ConsolidationPolicy::WhenEmptyOrUnderutilized {
                self.release_underutilized(pool, &mut effort);
            }
        }
        for index in 0..self.members.len() {
            let member = self.members[index];
            if member.is_leaving || member.obstacle().is_none() {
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
                let unhealthy = staying.filter(|m| m.initialized_at.is_some() && !m.is_ready());
                (members.count(), leaving + unhealthy.count())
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

    /// Keeps space for the pods that drains are about to evict. Returns false if the effort ran out.
    fn keep_space_for_drains(&mut self, effort: &mut Effort) -> bool {
        let draining = self
            .members
            .iter()
            .filter(|m| m.is_leaving && m.initialized_at.is_some());
        let draining = Vec::from_iter(draining.filter_map(|member| member.node));
        let mut pods = Vec::from_iter(draining.into_iter().flat_map(|node| self.shapes.pods_of(node)));
        pods.sort_unstable();
        pods.dedup_by(|next, first| {
            let is_same = next.0 == first.0;
            first.1 = first.1.saturating_add(if is_same { next.1 } else { 0 });
            is_same
        });
        let is_affordable = effort.spend(self.steps_to_move(&pods));
        if is_affordable {
            let placements = self.fit(&Vec::from_iter(0..self.bins.len()), &mut pods, Purpose::Move);
            self.place(&placements);
        }
        is_affordable
    }

    fn steps_to_move(&self, pods: &[Pods]) -> usize {
        let complexity: usize = pods.iter().map(|(shape, _)| self.shapes.all[*shape].complexity).sum();
        complexity.saturating_mul(self.bin_steps())
    }

    /// Returns the nodes of a pool that nothing forbids to remove, the cordoned ones first.
    fn candidates(&self, pool: &Pool) -> Vec<usize> {
        let mut candidates = self.staying(pool);
        candidates.retain(|&index| self.members[index].is_disruptable());
        candidates.sort_by_key(|&index| self.members[index].removal.is_none());
        candidates
    }

    /// Returns true if this plan expects pods on a node.
    fn is_needed(&self, member: usize) -> bool {
        self.bins
            .iter()
            .any(|bin| bin.member == Some(member) && !bin.placed.is_empty())
    }

    /// Returns true if a node's pods have been unchanged for the pool's `consolidateAfter`.
    fn is_settled(&mut self, pool: &Pool, member: usize) -> bool {
        let since = self.members[member].unchanged_since();
        let after = pool.disruption.consolidate_after_seconds;
        after.is_some_and(|seconds| self.is_due(since.plus(Duration::from_secs(seconds))))
    }

    /// Returns the pods of a node if all of them can be planned elsewhere. Evicting one pod of a gang would stop it.
    fn movable_pods(&self, member: usize, effort: &mut Effort) -> Option<Vec<Pods>> {
        let node = self.members[member].node?;
        let pods = self.shapes.pods_of(node);
        let mut specs = pods.iter().map(|(shape, _)| self.shapes.all[*shape].spec);
        let is_movable = specs.all(|spec| spec.gang.is_none() && spec.unsupported.is_empty());
        let are_all_known = pods.len() == node.pods.values().filter(|count| **count > 0).count();
        (is_movable && are_all_known && effort.spend(self.steps_to_move(&pods))).then_some(pods)
    }

    /// Returns the bins, other than that of `source`, whose claims stay and pass `test`.
    fn targets(&self, source: usize, test: impl Fn(&Member<'a>) -> bool) -> Vec<usize> {
        let is_target = |index: usize| {
            let member = &self.members[index];
            index != source && !member.is_leaving && test(member)
        };
        let bins = 0..self.bins.len();
        bins.filter(|bin| self.bins[*bin].member.is_none_or(is_target))
            .collect()
    }

    /// Releases each drifted node whose pods fit on ready nodes, and otherwise claims nodes for them first.
    fn replace_drifted(&mut self, pool: &'a Pool, effort: &mut Effort) {
        let drifts = Vec::from_iter(self.members.iter().map(|member| self.drift(member)));
        let mut budget = self.budget(pool, DRIFTED);
        // Waiting for all earlier claims ensures that no node is replaced twice.
        let may_claim = self.bins.iter().all(|bin| bin.is_initialized);
        for index in self.candidates(pool) {
            let Some(message) = drifts[index].clone().filter(|_| !self.is_needed(index)) else {
                continue;
            };
            let Some(mut pods) = self.movable_pods(index, effort) else {
                continue;
            };
            if !self.spend_budget(pool, &mut budget) {
                return;
            }
            let mut targets = self.targets(index, |member| member.is_ready() || member.initialized_at.is_none());
            targets.retain(|bin| self.bins[*bin].member.is_none_or(|member| drifts[member].is_none()));
            let placements = self.fit(&targets, &mut pods, Purpose::Move);
            if pods.iter().all(|(_, left)| *left == 0) {
                if placements
                    .iter()
                    .all(|placement| self.bins[placement.bin].is_initialized)
                {
                    self.remove(index, DRIFTED, message);
                }
            } else if may_claim && !self.claim_replacement(pool, &pods, effort) {
                budget += 1;
                continue;
            }
            self.place(&placements);
        }
    }

    /// Claims nodes for all of `pods` and returns true, or claims none.
    fn claim_replacement(&mut self, pool: &'a Pool, pods: &[Pods], effort: &mut Effort) -> bool {
        let offerings = self.catalog.dynamic();
        let complexity: usize = pods.iter().map(|(shape, _)| self.shapes.all[*shape].complexity).sum();
        if !effort.spend(complexity.saturating_mul(offerings.len())) {
            return false;
        }
        let packing = pack(&self.shapes, &self.catalog, &offerings, pods, effort);
        let Some(&(shape, _)) = packing.left.iter().find(|(_, left)| *left > 0) else {
            self.claim_all(&packing, None);
            return true;
        };
        if let Some(cause) = self.explain(shape, &offerings, &packing.headroom) {
            let message = format!("a drifted node stays until its pods have finished or can move: {cause}");
            self.note(pool, Blocker::new("DriftBlocked", message));
        }
        false
    }

    /// Releases empty nodes, the most expensive first.
    fn release_empty(&mut self, pool: &'a Pool) {
        let mut budget = self.budget(pool, EMPTY);
        for index in self.by_cost(pool) {
            let is_idle = self.members[index].is_empty() && !self.is_needed(index);
            if is_idle && self.is_settled(pool, index) && self.spend_budget(pool, &mut budget) {
                let message = "the node runs nothing but DaemonSets".to_owned();
                self.remove(index, EMPTY, message);
            }
        }
    }

    /// Releases nodes whose pods fit on other nodes that are in use, the most expensive first.
    fn release_underutilized(&mut self, pool: &'a Pool, effort: &mut Effort) {
        let mut budget = self.budget(pool, UNDERUTILIZED);
        for index in self.by_cost(pool) {
            if self.members[index].is_empty() || self.is_needed(index) || !self.is_settled(pool, index) {
                continue;
            }
            let Some(mut pods) = self.movable_pods(index, effort) else {
                continue;
            };
            let mut targets = self.targets(index, |m| m.is_ready() && !(m.is_dynamic() && m.is_empty()));
            targets.retain(|bin| self.bins[*bin].is_initialized);
            let placements = self.fit(&targets, &mut pods, Purpose::Move);
            if pods.iter().any(|(_, left)| *left > 0) {
                continue;
            }
            if !self.spend_budget(pool, &mut budget) {
                return;
            }
            self.place(&placements);
            let message = "the pods of the node fit on other nodes".to_owned();
            self.remove(index, UNDERUTILIZED, message);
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
