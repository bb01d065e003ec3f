//! Pools with a fixed number of nodes.

use super::Planner;
use super::disruption::DRIFTED;
use super::packing::{NewNode, Packing};
use super::removal::{SCALE_DOWN_BLOCKED, SCALED_DOWN};
use hanse_api::nodes::pool::Pool;
use std::cmp::Reverse;

impl<'a> Planner<'a> {
    /// Releases the surplus of a static pool, and as many drifted nodes as its budgets permit.
    pub(super) fn shrink_static(&mut self, pool: &'a Pool) {
        let Some(quantity) = pool.quantity else { return };
        let mut staying = self.staying(pool);
        let surplus = staying.len().saturating_sub(quantity as usize);
        let kept = staying.iter().copied().find(|&index| !self.may_remove(index));
        staying.retain(|&index| self.may_remove(index));
        staying.sort_by_cached_key(|&index| {
            let member = &self.members[index];
            let is_useful = (member.initialized_at.is_some(), member.is_ready(), !member.is_empty());
            (is_useful, self.drift(member).is_none(), Reverse(index))
        });
        if let Some(index) = kept.filter(|_| staying.len() < surplus && self.input.report.is_some()) {
            self.note_kept(index, SCALE_DOWN_BLOCKED);
        }
        for &index in staying.iter().take(surplus) {
            let message = format!("pool {} has more nodes than its quantity of {quantity}", pool.name);
            self.remove(index, SCALED_DOWN, message);
        }
        let mut offerings = self.catalog.offerings.iter();
        let can_replace = offerings.any(|offering| offering.pool.name == pool.name && offering.is_allowed);
        if !can_replace || self.catalog.problem_of(pool).is_some() {
            return;
        }
        let mut budget = self.budget(pool, DRIFTED);
        for &index in staying.iter().skip(surplus) {
            let member = self.members[index];
            if let Some(message) = self.drift(&member).filter(|_| member.is_disruptable())
                && self.spend_budget(pool, &mut budget)
            {
                self.remove(index, DRIFTED, message);
            }
        }
    }

    /// Claims the nodes that a static pool lacks, each of the cheapest type that the limits permit.
    pub(super) fn grow_static(&mut self, pool: &'a Pool) {
        let Some(quantity) = pool.quantity else { return };
        let undecided = self.members.iter().filter(|m| m.is_in(pool) && m.is_undecided).count();
        let missing = (quantity as usize).saturating_sub(self.staying(pool).len() + undecided);
        let mut packing = Packing::new(self.catalog.headroom.clone(), self.topology.clone());
        let offerings = self.catalog.offerings.iter().enumerate();
        let offerings = Vec::from_iter(offerings.filter(|(_, offering)| offering.pool.name == pool.name));
        // A pool that admits types without GPUs has not asked for any, so it does not fall back to GPUs.
        let wants_gpu = offerings
            .iter()
            .all(|(_, offering)| offering.has_gpu || !offering.is_allowed);
        let mut tried = Vec::new();
        for (index, offering) in offerings.into_iter().filter(|(_, o)| wants_gpu || !o.has_gpu) {
            while packing.nodes.len() < missing && packing.headroom.take(offering) {
                packing.nodes.push(NewNode {
                    offering: index,
                    pods: Vec::new(),
                });
            }
            tried.push(offering);
        }
        let blocker = self.catalog.blocker(&tried, &packing.headroom);
        if let Some(blocker) = blocker.filter(|_| packing.nodes.len() < missing) {
            self.note(pool, blocker);
        }
        self.claim_all(&packing, None);
    }
}
