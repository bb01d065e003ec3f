//! Pools with a fixed number of nodes.

use super::catalog::Offering;
use super::members::Member;
use super::packer::pack;
use super::packing::{NewNode, Packing};
use super::removal::{SCALE_DOWN_BLOCKED, SCALED_DOWN};
use super::{Effort, Planner};
use hanse_api::nodes::pool::Pool;
use std::cmp::Reverse;
use std::collections::BTreeSet;

impl<'a> Planner<'a> {
    /// Returns the claims that count towards the quantity. The successor of an outdated node does once that one leaves.
    fn counted(&self, pool: &Pool) -> Vec<usize> {
        let mut staying = self.staying(pool);
        let outdated = BTreeSet::from_iter(staying.iter().filter_map(|index| Some(&self.outdated.get(index)?.node)));
        staying.retain(|index| !outdated.contains(&self.members[*index].claim.status.replaces));
        staying
    }

    /// Returns the claim that takes the place of a node in its static pool.
    pub(super) fn successor(&self, index: usize) -> Option<&Member<'a>> {
        let pool = self.members[index].pool.filter(|pool| pool.quantity.is_some())?;
        self.replacements(index).find(|member| member.is_in(pool))
    }

    /// Returns a successor for a node, which holds those of its pods that do not fit on `targets`.
    pub(super) fn plan_successor(
        &self,
        index: usize,
        targets: &[usize],
        effort: &mut Effort,
    ) -> Result<Packing, Option<String>> {
        let layout = self.moving_layout(index, targets, effort).ok_or(None)?;
        let mut packing = pack(layout, &self.catalog, &[], effort);
        if !effort.spend(
            self.shapes
                .complexity(&packing.left)
                .saturating_mul(self.catalog.offerings.len()),
        ) {
            return Err(None);
        }
        self.add_successor(index, &mut packing)?;
        Ok(packing)
    }

    /// Adds a node for the pods that `packing` has left. It has the type of the old one while the pool offers that, so
    /// that a shortage does not change the pool's hardware. An error may have the cause.
    pub(super) fn add_successor(&self, index: usize, packing: &mut Packing) -> Result<(), Option<String>> {
        let old = self.members[index];
        let pool = old.pool.ok_or(None)?;
        let pods = Vec::from_iter(packing.left.iter().copied().filter(|(_, left)| *left > 0));

        let is_same =
            |(_, new): &(usize, &Offering<'_>)| new.is_allowed && new.claim.spec.type_ref == old.claim.spec.type_ref;
        let mut offerings = self.static_offerings(pool);
        offerings.retain(|(_, new)| {
            self.shapes.holds(&new.space, &new.labels, &new.taints, &pods)
                && pods
                    .iter()
                    .all(|(shape, _)| packing.topology.violated(*shape, &new.site).is_none())
        });
        if offerings.iter().any(is_same) {
            offerings.retain(is_same);
        }

        let Some(&(offering, _)) = offerings.iter().find(|(_, new)| packing.headroom.take(new)) else {
            let tried = Vec::from_iter(offerings.iter().map(|(_, new)| *new));
            let blocker = self
                .catalog
                .blocker(&tried, &packing.headroom)
                .or_else(|| self.catalog.problem_of(pool));
            return Err(blocker.map(|blocker| blocker.message));
        };
        packing.nodes.push(NewNode { offering, pods });
        Ok(())
    }

    /// Returns the offerings of a pool with their indices, cheapest first.
    fn static_offerings(&self, pool: &Pool) -> Vec<(usize, &Offering<'a>)> {
        let offerings = self.catalog.offerings.iter().enumerate();
        let mut offerings = Vec::from_iter(offerings.filter(|(_, offering)| offering.pool.name == pool.name));
        // A pool that admits types without GPUs has not asked for any, so it does not fall back to GPUs.
        if offerings
            .iter()
            .any(|(_, offering)| offering.is_allowed && !offering.has_gpu)
        {
            offerings.retain(|(_, offering)| !offering.has_gpu);
        }
        offerings
    }

    /// Releases the surplus of a static pool.
    pub(super) fn shrink_static(&mut self, pool: &'a Pool) {
        let Some(quantity) = pool.quantity else { return };
        let mut staying = self.counted(pool);
        let surplus = staying.len().saturating_sub(quantity as usize);

        let kept = staying.iter().copied().find(|&index| !self.may_remove(index));
        staying.retain(|&index| self.may_remove(index));
        // The least useful nodes go first, and of those the outdated and then the newest ones.
        staying.sort_by_cached_key(|&index| {
            let member = &self.members[index];
            let is_useful = (member.initialized_at.is_some(), member.is_ready(), !member.is_empty());
            (is_useful, !self.outdated.contains_key(&index), Reverse(index))
        });

        if let Some(index) = kept
            && staying.len() < surplus
            && self.input.report.is_some()
        {
            self.note_kept(index, SCALE_DOWN_BLOCKED);
        }
        if staying.len() < surplus {
            // The nodes that must stay already exceed the quantity, so they need no successors either.
            staying = Vec::from_iter(self.staying(pool).into_iter().filter(|&index| self.may_remove(index)));
        } else {
            staying.truncate(surplus);
        }

        for index in staying {
            let message = format!("pool {} has more nodes than its quantity of {quantity}", pool.name);
            self.remove(index, SCALED_DOWN, message);
        }
    }

    /// Claims the nodes that a static pool lacks, each of the cheapest type that the limits permit.
    pub(super) fn grow_static(&mut self, pool: &'a Pool) {
        let Some(quantity) = pool.quantity else { return };
        let undecided = self.members.iter().filter(|m| m.is_in(pool) && m.is_undecided).count();
        let missing = (quantity as usize).saturating_sub(self.counted(pool).len() + undecided);

        let mut packing = Packing::new(self.catalog.headroom.clone(), self.topology.clone());
        let mut tried = Vec::new();
        for (index, offering) in self.static_offerings(pool) {
            while packing.nodes.len() < missing && packing.headroom.take(offering) {
                packing.nodes.push(NewNode {
                    offering: index,
                    pods: Vec::new(),
                });
            }
            tried.push(offering);
        }

        if packing.nodes.len() < missing
            && let Some(blocker) = self.catalog.blocker(&tried, &packing.headroom)
        {
            self.note(pool, blocker);
        }
        self.claim_all(&packing, None);
    }
}
