//! Nodes for pending pods, and what each of them waits for.

use super::backoff::shape_key;
use super::bins::{Placement, Purpose};
use super::catalog::Offering;
use super::gangs::Gangs;
use super::packing::{Packing, pack};
use super::shapes::Pods;
use super::{Effort, Planner, requests};
use crate::blocker::{Blocker, clip};
use hanse_api::nodes::labels::{NODE_POOL, NODE_TYPE};
use hanse_api::nodes::pool_set::WaitingPods;
use hanse_api::nodes::report::PendingPods;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Steps for comparing pending pods with nodes and offerings. The oldest pods come first.
const MATCHING_STEPS: usize = 50_000_000;
/// Steps for packing the pods that are in no gang.
const PACKING_STEPS: usize = 100_000_000;
/// Time after which a plan that ran out of steps is continued.
const CONTINUE_AFTER: Duration = Duration::from_secs(10);
/// Time after which a pod that fits a node and is still pending counts as rejected by the scheduler.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// First pause of rejected pods for which an empty node was kept.
const REJECTION_BACKOFF: Duration = Duration::from_secs(10 * 60);
/// Time that the scheduler has to bind the pods that a new node was claimed for, before their rules are checked again.
const BINDING_TIME: Duration = Duration::from_secs(30);
const REJECTED: &str = "SchedulerRejected";

/// The pending pods of one shape.
pub(super) struct Waiting<'a> {
    pub(super) pods: &'a PendingPods,
    /// Number of them that have no node yet.
    pub(super) left: u32,
    /// Why those get none.
    pub(super) blocker: Option<Blocker>,
}

/// The pending pods, by the index of their shape.
pub(super) type Demand<'a> = BTreeMap<usize, Waiting<'a>>;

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
            let blocker = if shape.spec.lacks_volume {
                let message = format!(
                    "no node would help, because {}; correct the pod's claimName, or see `kubectl describe pvc`",
                    clip(&shape.spec.unsupported)
                );
                Some(Blocker::new("VolumeUnavailable", message))
            } else if shape.spec.has_devices && !shape.spec.unsupported.is_empty() {
                Some(Blocker::new("DevicesUnavailable", shape.spec.unsupported.clone()))
            } else if !self.topology.rules.is_known(index) {
                let message = "the cluster has too many different affinity terms and topology spread constraints; \
                               remove some, or use a static pool";
                Some(Blocker::new("UnsupportedConstraint", message.to_owned()))
            } else if !shape.spec.unsupported.is_empty() {
                let message = format!(
                    "no node can be planned for the pod: {}; change the pod, or use a static pool",
                    clip(&shape.spec.unsupported)
                );
                Some(Blocker::new("UnsupportedConstraint", message))
            } else if let Some(backoff) = self.backoffs.active(&key) {
                Some(Blocker::new(REJECTED, backoff.message.clone()))
            } else if effort.spend((shape.complexity + shape.spec.rules.len()).saturating_mul(targets)) {
                None
            } else {
                Some(deferred())
            };
            keys.insert(key);
            let left = pods.count;
            demand.insert(index, Waiting { pods, left, blocker });
        }
        if self.input.report.is_some() {
            self.backoffs.retain_shapes(|key| keys.contains(key));
        }
        demand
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
        let open = demand
            .iter()
            .filter(|(_, waiting)| waiting.left > 0 && waiting.blocker.is_none());
        let open = open.filter(|(shape, _)| spec(**shape).gang.is_none() && Some(spec(**shape).priority) > above);
        let pods: Vec<Pods> = open.map(|(shape, waiting)| (*shape, waiting.left)).collect();
        let by_priority = Vec::from_iter(pods.chunk_by(|a, b| spec(a.0).priority == spec(b.0).priority));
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
        if together.is_cut_short || !together.left[..pods.len() - lowest.len()].iter().any(is_limited) {
            return self.claim_for_pending(&together, demand, effort);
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
                (waiting.left, waiting.blocker) = (left, blocker);
            }
        }
    }

    pub(super) fn continue_later(&mut self) {
        self.replan_at(self.input.now.plus(CONTINUE_AFTER));
    }

    /// Returns the status of the pods of one shape, which this plan expects on `bins`.
    fn describe(&mut self, shape: usize, waiting: Waiting<'a>, bins: &[usize], is_booked: bool) -> WaitingPods {
        let rejection = self.rejection(shape, waiting.pods, bins);
        let starting = bins
            .iter()
            .map(|bin| &self.bins[*bin])
            .filter(|bin| !bin.is_initialized);
        let label = |key: &str| starting.clone().filter_map(|bin| bin.labels.get(key)).min();
        let (count, is_blocked, blocker) = match (waiting.blocker.filter(|_| waiting.left > 0), rejection) {
            (Some(blocker), _) => (waiting.left, true, blocker),
            (None, Some(blocker)) => (waiting.pods.count, true, blocker),
            (None, None) if starting.clone().next().is_some() => {
                let node_type = label(NODE_TYPE)
                    .map(|name| format!(" of type {name}"))
                    .unwrap_or_default();
                let pool = label(NODE_POOL)
                    .map(|name| format!(" in pool {name}"))
                    .unwrap_or_default();
                let message = format!("waiting for new nodes{node_type}{pool}");
                (waiting.pods.count, false, Blocker::new("Provisioning", message))
            }
            (None, None) if waiting.pods.are_planned() => (waiting.pods.count, false, requests::progress(is_booked)),
            (None, None) => {
                let message = "a node has space for the pod; if it stays pending, `kubectl describe pod` shows why";
                (
                    waiting.pods.count,
                    false,
                    Blocker::new("NodeAvailable", message.to_owned()),
                )
            }
        };
        WaitingPods {
            shape: self.shapes.all[shape].id.to_owned(),
            example: clip(&waiting.pods.example).to_owned(),
            count,
            is_blocked,
            reason: blocker.reason.to_owned(),
            message: blocker.message,
        }
    }

    /// Returns a blocker if the scheduler has long refused a node that the pods fit. Another node would not help. If
    /// the node is empty and was kept for them, they are paused, so that the next plan releases it.
    fn rejection(&mut self, shape: usize, pods: &PendingPods, bins: &[usize]) -> Option<Blocker> {
        let id = self.shapes.all[shape].id;
        let spec = self.shapes.all[shape].spec;
        let members = Vec::from_iter(bins.iter().map(|bin| Some(self.members[self.bins[*bin].member?])));
        // A gang scheduler binds no pod until all nodes are ready. The gang's timeout covers that wait.
        if let Some(gang) = &spec.gang {
            let is_claimed = self
                .members
                .iter()
                .any(|m| !m.is_leaving && m.claim.status.gang == gang.name);
            if (is_claimed && !pods.are_planned())
                || members.iter().any(|m| m.is_none_or(|m| m.initialized_at.is_none()))
            {
                return None;
            }
        }
        // Rules may hold only once the related pods have their nodes too.
        let mut pending_since = pods.since.unwrap_or_default();
        if !spec.rules.is_empty() {
            for bin in self.bins.iter().filter(|bin| !bin.placed.is_empty()) {
                pending_since = pending_since.max(self.members[bin.member?].initialized_at?);
            }
        }
        let mut rejection = None;
        for (member, bin) in members.into_iter().zip(bins) {
            let Some(member) = member.filter(|m| m.initialized_at.is_some()) else {
                continue;
            };
            let since = member.unchanged_since().max(pending_since);
            // The pods of a request do not exist, so the node's report stands in for the scheduler.
            if (pods.are_planned() && !self.falls_short(*bin, shape)) || !self.is_due(since.plus(REJECTION_TIMEOUT)) {
                continue;
            }
            let name = member.name();
            let message = match pods.are_planned() {
                true => format!(
                    "the new node {name} is smaller than its type, or has other taints or labels, so no further node \
                     is claimed; request less, or ask an administrator to correct the node type"
                ),
                false => format!(
                    "the scheduler did not bind the pod to node {name}, which should fit it, so no further node is \
                     claimed; the pod's FailedScheduling event names the cause, such as a node that is smaller than \
                     its type"
                ),
            };
            if member.is_dynamic() && member.is_empty() {
                self.backoffs
                    .fail(shape_key(id, pods.count), REJECTION_BACKOFF, message.clone());
                self.continue_later();
            }
            rejection.get_or_insert(Blocker::new(REJECTED, message));
        }
        rejection
    }
}

/// Returns the reason for pods that a plan did not reach.
pub(super) fn deferred() -> Blocker {
    let message = "there are too many different pending pods for one plan, so older ones come first; wait, or use \
                   fewer combinations of requests, selectors and tolerations";
    Blocker::new("Deferred", message.to_owned())
}
