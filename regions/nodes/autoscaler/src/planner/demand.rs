//! Nodes for pending pods, and what each of them waits for.

use super::backoff::shape_key;
use super::bins::{Placement, Purpose};
use super::gangs::Gangs;
use super::packing::pack;
use super::shapes::Pods;
use super::{Effort, Planner};
use crate::blocker::{Blocker, clip};
use hanse_api::nodes::labels::{NODE_POOL, NODE_TYPE};
use hanse_api::nodes::pool_set::WaitingPods;
use hanse_api::nodes::report::PendingPods;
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
        self.provision_gangs(gangs, &mut demand);
        self.provision_others(&mut demand);
        let mut bins_by_shape = BTreeMap::<usize, Vec<usize>>::new();
        for (index, bin) in self.bins.iter().enumerate() {
            for shape in bin.placed.keys() {
                bins_by_shape.entry(*shape).or_default().push(index);
            }
        }
        for (shape, waiting) in demand {
            let status = self.describe(shape, waiting, &bins_by_shape.remove(&shape).unwrap_or_default());
            self.plan.status.waiting.push(status);
        }
    }

    /// Returns the pending pods, with a blocker for those that this plan does not consider.
    fn admit(&mut self) -> Demand<'a> {
        let report = self.report;
        let pending = report.pending.iter().filter(|(_, pods)| pods.count > 0);
        let mut pending = Vec::from_iter(pending.filter_map(|(id, pods)| Some((self.shapes.index_of(id)?, pods))));
        pending.sort_by_key(|(_, pods)| pods.since);
        let offerings = self.catalog.offerings.iter();
        let targets = self.bin_steps() + offerings.map(|offering| 1 + offering.taints.len()).sum::<usize>();
        let (mut effort, mut demand, mut keys) = (Effort(MATCHING_STEPS), Demand::new(), BTreeSet::new());
        for (index, pods) in pending {
            let shape = &self.shapes.all[index];
            let key = shape_key(shape.id, pods.count);
            let blocker = if !shape.spec.unsupported.is_empty() {
                let message = format!(
                    "no node can be planned for the pod: {}; change the pod, or use a static pool",
                    clip(&shape.spec.unsupported)
                );
                Some(Blocker::new("UnsupportedConstraint", message))
            } else if let Some(backoff) = self.backoffs.active(&key) {
                Some(Blocker::new(REJECTED, backoff.message.clone()))
            } else if effort.spend(shape.complexity.saturating_mul(targets)) {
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
            let Some(member) = self.bins[bin].member.filter(|_| self.bins[bin].is_expected) else {
                continue;
            };
            let nominated = self.members[member].claim.status.nominated.iter();
            let mut pods = Vec::from_iter(nominated.filter_map(|(id, count)| {
                let shape = self.shapes.index_of(id)?;
                let waiting = demand.get(&shape).filter(|waiting| waiting.blocker.is_none())?;
                Some((shape, waiting.left.min(*count)))
            }));
            let placements = self.fit(&[bin], &mut pods, Purpose::Pending);
            self.place_pending(&placements, demand);
        }
    }

    fn place_pending(&mut self, placements: &[Placement], demand: &mut Demand<'a>) {
        self.place(placements);
        for &Placement {
            pods: (shape, count), ..
        } in placements
        {
            demand.entry(shape).and_modify(|waiting| waiting.left -= count);
        }
    }

    fn provision_others(&mut self, demand: &mut Demand<'a>) {
        let is_open = |shape: usize, waiting: &Waiting<'_>| {
            waiting.left > 0 && waiting.blocker.is_none() && self.shapes.all[shape].spec.gang.is_none()
        };
        let open = demand.iter().filter(|(shape, waiting)| is_open(**shape, waiting));
        let mut pods: Vec<Pods> = open.map(|(shape, waiting)| (*shape, waiting.left)).collect();
        let existing = self.bins.len();
        let placements = self.fit(&Vec::from_iter(0..existing), &mut pods, Purpose::Pending);
        self.place(&placements);

        let (offerings, mut effort) = (self.catalog.dynamic(), Effort(PACKING_STEPS));
        let mut packing = pack(&self.shapes, &self.catalog, &offerings, &pods, &mut effort);
        self.claim_all(&packing, None);
        let new = Vec::from_iter(existing..self.bins.len());
        let placements = self.fit(&new, &mut packing.left, Purpose::Pending);
        self.place(&placements);
        if packing.is_cut_short {
            self.continue_later();
        }
        for (shape, left) in packing.left {
            let explain = || {
                self.explain(shape, &offerings, &self.catalog.headroom)
                    .unwrap_or_else(deferred)
            };
            let blocker = (left > 0).then(explain);
            if let Some(waiting) = demand.get_mut(&shape) {
                (waiting.left, waiting.blocker) = (left, blocker);
            }
        }
    }

    pub(super) fn continue_later(&mut self) {
        self.replan_at(self.input.now.plus(CONTINUE_AFTER));
    }

    /// Returns the status of the pods of one shape, which this plan expects on `bins`.
    fn describe(&mut self, shape: usize, waiting: Waiting<'a>, bins: &[usize]) -> WaitingPods {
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
            (None, None) => {
                let message = "a node has space for the pod; if it stays pending, `kubectl describe pod` shows the \
                    cause, such as a volume on a released node";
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
        let (id, spec) = (self.shapes.all[shape].id, self.shapes.all[shape].spec);
        let members = Vec::from_iter(bins.iter().map(|bin| Some(self.members[self.bins[*bin].member?])));
        // A gang scheduler binds no pod until all nodes are ready. The gang's timeout covers that wait.
        if let Some(gang) = &spec.gang {
            let is_claimed = self
                .members
                .iter()
                .any(|m| !m.is_leaving && m.claim.status.gang == gang.name);
            if is_claimed || members.iter().any(|m| m.is_none_or(|m| m.initialized_at.is_none())) {
                return None;
            }
        }
        let mut rejection = None;
        for member in members.into_iter().flatten().filter(|m| m.initialized_at.is_some()) {
            let since = member.unchanged_since().max(pods.since.unwrap_or_default());
            if !self.is_due(since.plus(REJECTION_TIMEOUT)) {
                continue;
            }
            let message = format!(
                "the scheduler did not bind the pod to node {}, which should fit it, so no further node is claimed; \
                 the pod's FailedScheduling event names the cause, such as a volume, a topology spread constraint, or \
                 a node that is smaller than its type",
                member.name()
            );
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
