//! Nodes for pending pods.

use super::backoff::shape_key;
use super::bins::Purpose;
use super::catalog::Offering;
use super::gangs::Gangs;
use super::packer::pack;
use super::packing::{Packing, Placement};
use super::shapes::Pods;
use super::waiting::{Demand, REJECTED, Waiting, deferred};
use super::{Effort, Planner};
use crate::blocker::{Blocker, clip};
use hanse_api::nodes::report::PodShape;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Steps for comparing pending pods with nodes and offerings. The oldest pods come first.
const MATCHING_STEPS: usize = 50_000_000;
/// Steps for packing the pods that are in no gang.
const PACKING_STEPS: usize = 100_000_000;
/// Time after which a plan that ran out of steps is continued.
const CONTINUE_AFTER: Duration = Duration::from_secs(10);
/// Time that the scheduler has to bind the pods that a new node was claimed for, before their rules are checked again.
const BINDING_TIME: Duration = Duration::from_secs(30);

impl<'a> Planner<'a> {
    /// Finds a node for each pending pod: the one that was claimed for it, any other one, or else a new one.
    pub(super) fn provision(&mut self, gangs: &Gangs<'a>) {
        let mut demand = self.admit();
        self.place_nominated(&mut demand);

        let mut effort = Effort(PACKING_STEPS);
        self.provision_gangs(gangs, &mut demand, &mut effort);
        self.provision_others(&mut demand, None, &mut effort);

        let mut bins_by_shape = BTreeMap::<usize, Vec<usize>>::new();
        for (index, bin) in self.bins.iter().enumerate() {
            for shape in bin.placed.keys() {
                bins_by_shape.entry(*shape).or_default().push(index);
            }
        }

        let booked = self.booked_shapes(gangs, &demand);
        for (shape, waiting) in demand {
            self.contended.extend(self.topology.rules.contended_by(shape));
            let bins = bins_by_shape.remove(&shape).unwrap_or_default();
            let status = self.describe(shape, waiting, &bins, booked.contains(&shape));
            self.plan.status.waiting.push(status);
        }
    }

    /// Returns the pending pods, with a blocker for those that this plan does not consider.
    fn admit(&mut self) -> Demand<'a> {
        let report = self.report;
        let pending = report.pending.iter().filter(|(_, pods)| pods.count > 0);
        let mut pending = Vec::from_iter(pending.filter_map(|(id, pods)| Some((self.shapes.index_of(id)?, pods))));
        pending.sort_by_key(|(shape, pods)| (Reverse(self.shapes.all[*shape].spec.priority), pods.since));

        let offerings = self.catalog.offerings.iter();
        let targets = self.bin_steps() + offerings.map(|offering| 1 + offering.taints.len()).sum::<usize>();
        let mut effort = Effort(MATCHING_STEPS);

        let mut demand = Demand::new();
        let mut keys = BTreeSet::new();
        for (index, pods) in pending {
            let shape = &self.shapes.all[index];
            let key = shape_key(shape.id, pods.count);
            let blocker = if let Some(blocker) = self.unsupported(index, shape.spec) {
                Some(blocker)
            } else if let Some(backoff) = self.backoffs.active(&key) {
                Some(Blocker::new(REJECTED, backoff.message.clone()))
            } else if effort.spend((shape.complexity + shape.spec.rules.len()).saturating_mul(targets)) {
                None
            } else {
                Some(deferred())
            };

            // The pods of a request do not exist yet, so the scheduler preempts nothing for them.
            if blocker.is_none() && !pods.are_planned() && self.needs_preemption(index) {
                self.shapes.allow_preemption(index);
            }

            keys.insert(key);
            let left = pods.count;
            demand.insert(index, Waiting { pods, left, blocker });
        }

        if self.input.report.is_some() {
            self.backoffs.retain_shapes(|key| keys.contains(key));
        }
        demand
    }

    /// Returns true if a pod can preempt DaemonSets, and no new node suits it beside them. A node that also runs its
    /// DaemonSets is preferred, even if it costs more.
    fn needs_preemption(&self, shape: usize) -> bool {
        self.shapes.can_preempt(shape) && self.suitable(shape, &self.catalog.dynamic()).is_err()
    }

    /// Returns why no node can be planned for the pods of a shape, whatever the pools offer.
    pub(super) fn unsupported(&self, shape: usize, spec: &PodShape) -> Option<Blocker> {
        if spec.lacks_volume {
            let message = format!(
                "no node would help, because {}; correct the pod's claimName, or see `kubectl describe pvc`",
                clip(&spec.unsupported)
            );
            return Some(Blocker::new("VolumeUnavailable", message));
        }
        if spec.has_devices && !spec.unsupported.is_empty() {
            return Some(Blocker::new("DevicesUnavailable", spec.unsupported.clone()));
        }
        if !self.topology.rules.is_known(shape) {
            let message = "the cluster has too many different affinity terms and topology spread constraints; \
                           remove some, or use a static pool";
            return Some(Blocker::new("UnsupportedConstraint", message.to_owned()));
        }
        if !spec.unsupported.is_empty() {
            let message = format!(
                "no node can be planned for the pod: {}; change the pod, or use a static pool",
                clip(&spec.unsupported)
            );
            return Some(Blocker::new("UnsupportedConstraint", message));
        }
        None
    }

    /// Puts pods on the nodes that were claimed for them. Packing them afresh might need more nodes than it did then.
    fn place_nominated(&mut self, demand: &mut Demand<'a>) {
        for bin in 0..self.bins.len() {
            let Some(member) = self.bins[bin].member else {
                continue;
            };
            let member = self.members[member];
            for (id, count) in &member.claim.status.nominated {
                let Some(index) = self.shapes.index_of(id) else {
                    continue;
                };
                let Some(waiting) = demand.get_mut(&index).filter(|waiting| waiting.blocker.is_none()) else {
                    continue;
                };

                // A request's nodes may stay unused for longer than they count as new.
                let is_kept = waiting.pods.are_planned() && member.is_ready();
                if !(is_kept || self.bins[bin].is_expected) {
                    continue;
                }

                // The rules held in the order in which the pods were packed, which is not known any more.
                let has_rules = !self.shapes.all[index].spec.rules.is_empty();
                if has_rules
                    && !(is_kept && member.is_empty())
                    && member
                        .initialized_at
                        .is_some_and(|time| self.is_due(time.plus(BINDING_TIME)))
                {
                    continue;
                }

                let shape = &self.shapes.all[index];
                let node = &self.bins[bin];
                let count = node.space.fits(shape, waiting.left.min(*count));
                if count > 0 && shape.accepts(&node.labels, &node.taints) {
                    waiting.left -= count;
                    let pods = (index, count);
                    self.place(&[Placement { bin, pods }]);
                }
            }
        }
    }

    /// Finds nodes for the pods that are in no gang, and whose priority is higher than `above`.
    pub(super) fn provision_others(&mut self, demand: &mut Demand<'a>, above: Option<i32>, effort: &mut Effort) {
        let spec = |shape: usize| self.shapes.all[shape].spec;
        let mut pods = Vec::<Pods>::new();
        for (&shape, waiting) in demand.iter() {
            let is_open = waiting.left > 0 && waiting.blocker.is_none();
            if is_open && spec(shape).gang.is_none() && Some(spec(shape).priority) > above {
                pods.push((shape, waiting.left));
            }
        }
        let by_priority = Vec::from_iter(pods.chunk_by(|(a, _), (b, _)| spec(*a).priority == spec(*b).priority));
        let Some(lowest) = by_priority.last() else { return };

        let together = self.pack_pending(&pods, effort);
        let offerings = self.catalog.dynamic();
        let is_limited = |&(shape, left): &Pods| {
            let is_exhausted = |offering: &&Offering<'_>| !together.headroom.permits(offering);
            left > 0
                && self
                    .suitable(shape, &offerings)
                    .is_ok_and(|suitable| suitable.iter().any(is_exhausted))
        };

        let above_lowest = &together.left[..pods.len() - lowest.len()];
        if together.is_cut_short || !above_lowest.iter().any(is_limited) {
            self.claim_for_pending(&together, demand, effort);
            return;
        }

        // Packing all pods together is cheaper, but a limit must hold back those of the lowest priority.
        for pods in by_priority {
            let packing = self.pack_pending(pods, effort);
            self.claim_for_pending(&packing, demand, effort);
        }
    }

    fn pack_pending(&self, pods: &[Pods], effort: &mut Effort) -> Packing {
        let layout = self.layout(&Vec::from_iter(0..self.bins.len()), pods, Purpose::Pending, effort);
        pack(layout, &self.catalog, &self.catalog.dynamic(), effort)
    }

    fn claim_for_pending(&mut self, packing: &Packing, demand: &mut Demand<'a>, effort: &mut Effort) {
        let existing = self.bins.len();
        let offerings = self.catalog.dynamic();
        self.claim_all(packing, None);

        // Pods that a limit has left without a node may fit beside the others.
        let new = Vec::from_iter(existing..self.bins.len());
        let layout = self.layout(&new, &packing.left, Purpose::Pending, effort);
        let mut rest = pack(layout, &self.catalog, &[], effort);
        self.place(&rest.placements);
        rest.is_cut_short |= packing.is_cut_short;
        if rest.is_cut_short {
            self.continue_later();
        }

        for &(shape, left) in &rest.left {
            let blocker = (left > 0).then(|| self.explain(shape, &offerings, &rest).unwrap_or_else(deferred));
            if let Some(waiting) = demand.get_mut(&shape) {
                waiting.left = left;
                waiting.blocker = blocker;
            }
        }
    }

    pub(super) fn continue_later(&mut self) {
        self.replan_at(self.input.now.plus(CONTINUE_AFTER));
    }
}
