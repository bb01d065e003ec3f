//! ProvisioningRequests: gangs whose pods do not exist yet. The agent derives a request's conditions from the reasons
//! for which its pods wait.

use super::bins::Purpose;
use super::gangs::{Domain, GangPods, Gangs, LOOKUP_STEPS};
use super::members::Member;
use super::packer::pack;
use super::shapes::{Pods, Shape};
use super::waiting::{Demand, deferred};
use super::{Effort, Planner};
use crate::blocker::Blocker;
use crate::model::quota_usage;
use hanse_api::access::quota::{Amounts, format_amount};
use hanse_api::nodes::pool_set::{CAPACITY_BOOKED, CAPACITY_LOST, CAPACITY_NOT_FOUND, UNSATISFIABLE};
use hanse_api::nodes::report::RequestStage;
use hanse_api::quantity::Quantity;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between plans while a request waits for a quota on pods.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl<'a> Planner<'a> {
    /// Returns true if a request has been told that it has its capacity, even if the report does not show that yet.
    pub(super) fn has_booking(&self, gang: &GangPods<'_>) -> bool {
        match gang.request {
            None => false,
            Some(RequestStage::Booked | RequestStage::Consuming) => true,
            Some(RequestStage::Check | RequestStage::ScaleUp) => {
                let id = self.shapes.all[gang.shapes[0]].id;
                let mut previous = self.input.previous.waiting.iter();
                previous.any(|pods| pods.shape == id && pods.reason == CAPACITY_BOOKED)
            }
        }
    }

    /// Returns the nodes that a gang can count on, and those that it may claim.
    pub(super) fn usable_by(&self, gang: &GangPods<'_>) -> Domain {
        let may_claim = !matches!(gang.request, Some(RequestStage::Check | RequestStage::Booked));
        let has_pods = matches!(gang.request, None | Some(RequestStage::Consuming));
        let bins = self.bins.iter().enumerate().filter(|(_, bin)| {
            has_pods || (may_claim && !bin.is_initialized) || bin.member.is_some_and(|m| self.members[m].is_ready())
        });
        Domain {
            bins: bins.map(|(index, _)| index).collect(),
            offerings: if may_claim { self.catalog.dynamic() } else { Vec::new() },
        }
    }

    fn quota_usage(&self, name: &str, pods: &[Pods]) -> Quantity {
        let shapes = pods.iter().map(|&(shape, count)| (self.shapes.all[shape].spec, count));
        quota_usage(name, shapes)
    }

    /// Holds back a new request if the quotas on pods, of which `free` is left, would admit only some of its `pods`.
    pub(super) fn pod_quota_problem(&mut self, gang: &GangPods<'_>, pods: &[Pods], free: &Amounts) -> Option<Blocker> {
        let stage = gang.request.filter(|_| !self.has_booking(gang))?;
        let exceeded = |amounts: &Amounts| {
            let (name, most) = amounts
                .iter()
                .find(|(name, most)| self.quota_usage(name, pods) > **most)?;
            Some(format!("{name}={}", format_amount(name, *most)))
        };

        if let Some(limit) = exceeded(&self.input.pod_quota.limits) {
            let message = format!(
                "the pods would exceed the quota {limit}, even if no other pod runs; request fewer pods, or ask an \
                 administrator to raise it"
            );
            return Some(Blocker::new(UNSATISFIABLE, message));
        }

        let message = format!(
            "other pods, requests and regions leave only {} of the quota; wait, or see `hanse quota`",
            exceeded(free)?
        );
        self.replan_at(self.input.now.plus(QUOTA_CHECK_INTERVAL));
        Some(match stage {
            RequestStage::Check => Blocker::new(CAPACITY_NOT_FOUND, message),
            _ => Blocker::new("PodQuotaExceeded", message),
        })
    }

    /// Subtracts the `pods` of a request from the quotas that are `free` for later requests.
    pub(super) fn take_pod_quota(&self, gang: &GangPods<'_>, pods: &[Pods], free: &mut Amounts) {
        if gang.request.is_none() {
            return;
        }
        for (name, left) in free.iter_mut() {
            *left = left.minus(self.quota_usage(name, pods));
        }
    }

    /// Handles the `pods` of a gang that got no nodes because of `blocker`, and returns the reason to show.
    pub(super) fn refuse(
        &mut self,
        gang: &GangPods<'_>,
        pods: &[Pods],
        blocker: Blocker,
        effort: &mut Effort,
    ) -> Blocker {
        let Some(stage) = gang.request.filter(|_| blocker.reason != deferred().reason) else {
            return blocker;
        };

        if stage == RequestStage::Booked {
            // Its pods may be on their way, so it keeps what is left.
            let bins = self.usable_by(gang).bins;
            let layout = self.layout(&bins, pods, Purpose::Pending, effort);
            let rest = pack(layout, &self.catalog, &[], effort);
            self.place(&rest.placements);
            let message = "a booked node is gone, or other pods have taken its space; create a new request";
            return Blocker::new(CAPACITY_LOST, message.to_owned());
        }

        let message = "the ready nodes have no space for all pods; wait for other pods to finish, or use the class \
                       best-effort-atomic-scale-up.autoscaling.x-k8s.io, which adds nodes";
        match self.permanent_cause(gang, pods, effort) {
            Some(cause) => Blocker::new(UNSATISFIABLE, cause),
            None if stage == RequestStage::Check => Blocker::new(CAPACITY_NOT_FOUND, message.to_owned()),
            None => blocker,
        }
    }

    /// Returns why `pods` would get no nodes even if all other pods ended, in every tenant cluster.
    fn permanent_cause(&mut self, gang: &GangPods<'_>, pods: &[Pods], effort: &mut Effort) -> Option<String> {
        let mut problems = self.input.pools.iter().filter_map(|pool| self.catalog.problem_of(pool));
        let steps = self.shapes.complexity(pods) * (self.members.len() + self.catalog.offerings.len());
        if problems.any(|problem| problem.reason == "NodeProviderUnavailable")
            || !effort.spend(steps.saturating_mul(LOOKUP_STEPS))
        {
            return None;
        }

        let mut rest = Vec::from_iter(
            pods.iter()
                .map(|&(shape, count)| (shape, self.beyond_fixed_nodes((shape, count)))),
        );
        rest.retain(|(_, count)| *count > 0);
        if rest.is_empty() {
            return None;
        }

        let headroom = std::mem::replace(&mut self.catalog.headroom, self.catalog.totals.clone());
        let new_nodes = Domain {
            bins: Vec::new(),
            offerings: self.catalog.dynamic(),
        };
        let outcome = self.choose_domain(gang, &rest, &new_nodes, effort);
        self.catalog.headroom = headroom;

        let Blocker { reason, message } = outcome.err()?;
        let (cause, remedy) = match reason {
            "Deferred" | "TopologyConflict" => return None,
            "NoCapacity" => ("the node types have too few machines", "allow more node types"),
            "PoolLimitReached" => (message.split(';').next()?, "raise the limit in privateNodes.autoNodes"),
            _ if reason.ends_with("QuotaExceeded") => (message.split(';').next()?, "ask an administrator to raise it"),
            _ => return Some(message),
        };
        Some(format!(
            "{cause}, even if no other pod runs; request fewer pods, or {remedy}"
        ))
    }

    /// Returns how many of `pods` are left, at least, after filling the nodes that no dynamic pool could provide.
    fn beyond_fixed_nodes(&self, (index, count): Pods) -> u32 {
        let shape = &self.shapes.all[index];

        // The most pods that each static pool holds.
        let mut by_pool = BTreeMap::<&str, u32>::new();
        for offering in &self.catalog.offerings {
            if shape.accepts(&offering.labels, &offering.taints) {
                let nodes = offering.pool.quantity.unwrap_or(0);
                let most = by_pool.entry(&offering.pool.name).or_default();
                *most = offering.space.fits(shape, count).saturating_mul(nodes).max(*most);
            }
        }
        let mut left = by_pool.values().copied().fold(count, u32::saturating_sub);

        // A node can have labels and resources that its type does not declare.
        let has_offering = self.suitable(index, &self.catalog.dynamic()).is_ok();
        for member in &self.members {
            let type_suits = if member.is_dynamic() {
                has_offering
            } else {
                by_pool
                    .get(member.claim.status.pool.as_str())
                    .is_some_and(|most| *most > 0)
            };
            if !type_suits {
                left = left.saturating_sub(self.most_on_node(member, shape, count));
            }
        }
        left
    }

    /// Returns how many of `count` pods the node of a claim could hold at most, if it had no other pods.
    fn most_on_node(&self, member: &Member<'_>, shape: &Shape<'_>, count: u32) -> u32 {
        let mut labels = self.labels_of(member);
        if let Some(node) = member.node {
            labels.extend(node.labels.clone());
        }

        let Some(node) = member.node.filter(|_| member.is_ready()) else {
            let may_recover = member.initialized_at.is_some() && shape.selects(&labels);
            return if may_recover || !member.is_dynamic() { count } else { 0 };
        };
        if !shape.selects(&labels) {
            return 0;
        }

        let (space, _) = self.shapes.new_space(&node.allocatable, &labels, &node.taints);
        space.fits(shape, count)
    }

    /// Returns true if a ready node cannot take the pods of the request of `shape` that its type promised to hold.
    pub(super) fn falls_short(&self, bin: usize, shape: usize) -> bool {
        let bin = &self.bins[bin];
        let gang = &self.shapes.all[shape].spec.gang;
        let pods = bin.placed_pods();
        let pods = Vec::from_iter(pods.filter(|(shape, _)| self.shapes.all[*shape].spec.gang == *gang));
        bin.member
            .filter(|index| bin.is_expected && self.members[*index].is_ready())
            .and_then(|index| self.bin_of(index, false))
            .is_some_and(|real| !self.shapes.holds(&real.space, &real.labels, &real.taints, &pods))
    }

    /// Returns the shapes of the requests whose pods could all start now. A new node counts as what it reports.
    pub(super) fn booked_shapes(&self, gangs: &Gangs<'a>, demand: &Demand<'a>) -> BTreeSet<usize> {
        let placed = demand
            .iter()
            .filter(|(_, waiting)| waiting.pods.are_planned() && waiting.left == 0);
        let placed = BTreeSet::from_iter(placed.map(|(shape, _)| *shape));

        let mut ready = placed.clone();
        for bin in &self.bins {
            let pods = Vec::from_iter(bin.placed_pods().filter(|(shape, _)| placed.contains(shape)));
            let member = bin
                .member
                .filter(|index| !pods.is_empty() && self.members[*index].is_ready());
            let real = member.and_then(|index| self.bin_of(index, false));
            if !real.is_some_and(|real| self.shapes.holds(&real.space, &real.labels, &real.taints, &pods)) {
                for (shape, _) in &pods {
                    ready.remove(shape);
                }
            }
        }

        let complete = gangs
            .values()
            .filter(|gang| gang.shapes.iter().all(|shape| ready.contains(shape)));
        complete.flat_map(|gang| &gang.shapes).copied().collect()
    }
}
