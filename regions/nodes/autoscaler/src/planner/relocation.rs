//! Other nodes for the pods of a node that should go, whatever the reason. New nodes are ready before it is cordoned.
//!
//! The only record of a replacement is `status.replaces` of the new claim, and each plan decides again. If the old node
//! stays after all, the new one is empty, and is released like any other.

use super::backoff::{boot_key, replacement_key};
use super::bins::Purpose;
use super::layout::Layout;
use super::members::Member;
use super::packer::pack;
use super::packing::{Packing, Placement};
use super::shapes::{Pods, meets};
use super::{Effort, Planner};
use crate::machine::is_spot;
use hanse_api::Timestamp;
use hanse_api::nodes::report::ATTACHMENTS_PREFIX;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// First pause in the replacement of a node, after a new node has not got its pods.
pub(super) const REPLACEMENT_BACKOFF: Duration = Duration::from_secs(10 * 60);
/// Time after the initialization of a node in which its CSI drivers are expected to register.
const DRIVER_STARTUP: Duration = Duration::from_secs(10 * 60);
/// Share of a node's cost that a cheaper one must save. Less is not worth restarting its pods.
const MIN_SAVING_PERCENT: u64 = 10;

/// What may be claimed if the pods of a node do not fit on the others.
#[derive(Clone, Copy)]
pub(super) enum Replacement {
    /// Any nodes, for the pods that do not fit.
    Any,
    /// One node that costs less, and holds all of the pods.
    Cheaper,
}

/// Returns the time until which an initialized node is waited for, if one of `drivers` has not registered on it.
fn drivers_due(member: &Member<'_>, drivers: &BTreeSet<&String>) -> Option<Timestamp> {
    let node = member.node?;
    let initialized_at = member.initialized_at?;
    let is_missing = drivers.iter().any(|name| !node.allocatable.contains_key(*name));
    is_missing.then(|| initialized_at.plus(DRIVER_STARTUP))
}

impl<'a> Planner<'a> {
    /// Keeps space for the pods that drains are about to evict. Returns false if the effort ran out.
    pub(super) fn keep_space_for_drains(&mut self, effort: &mut Effort) -> bool {
        let mut totals = BTreeMap::<usize, u32>::new();
        for index in 0..self.members.len() {
            let member = self.members[index];
            if let Some(node) = member.node
                && member.is_leaving
                && member.initialized_at.is_some()
            {
                self.vacate(index);
                for (shape, count) in self.shapes.pods_of(node) {
                    let total = totals.entry(shape).or_default();
                    *total = total.saturating_add(count);
                }
            }
        }

        let pods = Vec::from_iter(totals);
        if !effort.spend(self.shapes.complexity(&pods).saturating_mul(self.bin_steps())) {
            return false;
        }

        let layout = self.layout(&Vec::from_iter(0..self.bins.len()), &pods, Purpose::Move, effort);
        let packing = pack(layout, &self.catalog, &[], effort);
        self.place(&packing.placements);
        !packing.is_cut_short
    }

    fn vacate(&mut self, index: usize) {
        if let (Some(node), Some(site)) = (self.members[index].node, self.sites.get(&index)) {
            let pods = self.shapes.all_pods_of(node);
            self.topology.vacate(site, &pods);
            self.contended.extend(
                pods.iter()
                    .flat_map(|(shape, _)| self.topology.rules.contended_by(*shape)),
            );
        }
    }

    /// Returns the claims that were created to replace a node, and that stay.
    pub(super) fn replacements(&self, index: usize) -> impl Iterator<Item = &Member<'a>> {
        let name = self.members[index].name();
        self.members
            .iter()
            .filter(move |member| !member.is_leaving && member.claim.status.replaces == name)
    }

    /// Returns the resources of the CSI drivers that the pods of a node use there.
    fn drivers_of(&self, index: usize) -> BTreeSet<&'a String> {
        let Some(node) = self.members[index].node else {
            return BTreeSet::new();
        };
        let specs = self
            .shapes
            .pods_of(node)
            .into_iter()
            .map(|(shape, _)| self.shapes.all[shape].spec);
        let requests = specs.flat_map(|spec| spec.requests.keys());
        requests
            .filter(|name| name.starts_with(ATTACHMENTS_PREFIX) && node.allocatable.contains_key(*name))
            .collect()
    }

    /// Returns the bins that may get the pods of `source`: its replacements, and then those that stay and pass `test`.
    pub(super) fn targets(&self, source: usize, test: impl Fn(&Member<'a>) -> bool) -> Vec<usize> {
        let is_replacement = |index: usize| {
            let member = &self.members[index];
            member.claim.status.replaces == self.members[source].name()
                && (member.is_ready() || member.initialized_at.is_none())
        };

        let drivers = self.drivers_of(source);
        let is_target = |index: usize| {
            let member = &self.members[index];
            index != source
                && !member.is_leaving
                && !member.awaits_replacement
                && (is_replacement(index) || test(member))
                && drivers_due(member, &drivers).is_none_or(|due| self.input.now < due)
        };

        let mut bins = Vec::from_iter((0..self.bins.len()).filter(|bin| self.bins[*bin].member.is_none_or(is_target)));
        bins.sort_by_key(|bin| !self.bins[*bin].member.is_some_and(is_replacement));
        bins
    }

    /// Returns true if a pod can be evicted once the plan has a place for it.
    ///
    /// Evicting one pod of a gang would stop it. The scheduler does not follow the plan, so a pod also stays if others
    /// could take a place that no new node can make up for.
    fn is_movable(&self, shape: usize) -> bool {
        let spec = self.shapes.all[shape].spec;
        let rules = &self.topology.rules;
        spec.gang.is_none()
            && spec.unsupported.is_empty()
            && rules.is_known(shape)
            && rules.companions(shape).next().is_none()
            && rules
                .contended_by(shape)
                .all(|counter| !self.contended.contains(&counter))
    }

    /// Returns a layout for moving the pods of a node to `targets`, or `None` if one of them must stay.
    pub(super) fn moving_layout(&self, index: usize, targets: &[usize], effort: &mut Effort) -> Option<Layout<'_>> {
        let node = self.members[index].node?;
        let pods = self.shapes.pods_of(node);
        let all = self.shapes.all_pods_of(node);
        let are_all_known = pods.len() == node.pods.values().filter(|count| **count > 0).count();
        if !are_all_known || !pods.iter().all(|(shape, _)| self.is_movable(*shape)) {
            return None;
        }

        let steps: usize = targets.iter().map(|bin| 1 + self.bins[*bin].taints.len()).sum();
        let steps = self.shapes.complexity(&pods).saturating_mul(steps);
        if !effort.spend(steps.saturating_add(self.topology.steps_to_copy(&all))) {
            return None;
        }

        let mut layout = self.layout(targets, &pods, Purpose::Move, effort);
        layout.topology.vacate(self.sites.get(&index)?, &all);
        Some(layout)
    }

    /// Returns a place for each pod of a node, on `targets` or else on new nodes. An error may have the cause.
    pub(super) fn plan_relocation(
        &mut self,
        index: usize,
        targets: &[usize],
        replacement: Replacement,
        effort: &mut Effort,
    ) -> Result<Packing, Option<String>> {
        let layout = self.moving_layout(index, targets, effort).ok_or(None)?;
        let pods = layout.left.clone();
        let packing = pack(layout, &self.catalog, &[], effort);
        if self.is_complete(&packing) {
            return Ok(packing);
        }
        if packing.is_cut_short || self.replacements(index).any(|member| member.initialized_at.is_none()) {
            return Err(None);
        }

        let key = replacement_key(self.members[index].name());
        if let Some(name) = self.wasted_replacement(index, &packing, replacement, &key) {
            let message = format!("its pods did not fit on the new node {name}; check its resources and CSI drivers");
            self.backoffs.fail(key.clone(), REPLACEMENT_BACKOFF, message);
        }
        if let Some(backoff) = self.backoffs.active(&key) {
            return Err(Some(backoff.message.clone()));
        }

        let offerings = self.catalog.dynamic();
        if !effort.spend(self.shapes.complexity(&pods).saturating_mul(offerings.len())) {
            return Err(None);
        }
        if let Replacement::Cheaper = replacement {
            return self.cheaper_node(index, &pods, &offerings, effort).ok_or(None);
        }

        let layout = self.moving_layout(index, targets, effort).ok_or(None)?;
        let packing = pack(layout, &self.catalog, &offerings, effort);
        if self.is_complete(&packing) {
            return Ok(packing);
        }

        let left = packing.left.iter().find(|(_, left)| *left > 0);
        Err(left.and_then(|(shape, _)| Some(self.explain(*shape, &offerings, &packing)?.message)))
    }

    /// Returns the name of a node that was claimed in vain to replace the node `index`, whose pods fit only as far as
    /// in `packing`. `backoff_key` is that of the replacement.
    fn wasted_replacement(
        &self,
        index: usize,
        packing: &Packing,
        replacement: Replacement,
        backoff_key: &str,
    ) -> Option<&'a str> {
        // Pods may be fitted less tightly than they were packed. Further nodes then make up for that.
        let mut used = BTreeSet::<&str>::new();
        if matches!(replacement, Replacement::Any) && packing.pods_left() > 0 {
            used.extend(self.members_used_by(packing).map(|member| self.members[member].name()));
        }

        // The scheduler prefers empty nodes, so other pods could take one cheaper node after another.
        let is_taken = |member: &Member<'_>| {
            matches!(replacement, Replacement::Cheaper)
                && member.claim.metadata.creation_timestamp >= self.backoffs.until(backoff_key)
        };
        self.replacements(index)
            .find(|member| is_taken(member) || (member.is_empty() && !used.contains(member.name())))
            .map(Member::name)
    }

    /// Returns the index of each existing claim on whose node `packing` places pods.
    fn members_used_by(&self, packing: &Packing) -> impl Iterator<Item = usize> {
        let placements = packing.placements.iter();
        placements.filter_map(|placement| self.bins[placement.bin].member)
    }

    /// Pauses the replacement of a node that stays while the one that was claimed for it, `index`, is removed. A node
    /// that is protected only now and then would otherwise get a new one each time.
    pub(super) fn abandon_replacement(&mut self, index: usize) {
        let new = self.members[index];
        let old = &new.claim.status.replaces;
        if self.members.iter().any(|m| m.name() == old && !m.is_leaving) {
            let message = format!(
                "its pods could not move while the new node {} was ready; wait for the next attempt",
                new.name()
            );
            self.backoffs.fail(replacement_key(old), REPLACEMENT_BACKOFF, message);
        }
    }

    /// Returns true if all pods have a place. A new node counts as what its type promised, but no pod is evicted for it
    /// unless it also reports that much. An older node must have the very labels that volumes require, or their driver
    /// does not run there.
    fn is_complete(&self, packing: &Packing) -> bool {
        let mut by_bin = packing.placements.chunk_by(|a, b| a.bin == b.bin);
        packing.pods_left() == 0 && by_bin.all(|placements| self.really_holds(placements))
    }

    /// Returns true if the node of `placements`, which are all for one bin, can be relied on to take their pods.
    fn really_holds(&self, placements: &[Placement]) -> bool {
        let bin = &self.bins[placements[0].bin];
        let pods = placements.iter().map(|placement| placement.pods);
        if !bin.is_expected {
            let mut volumes = pods.flat_map(|(shape, _)| &self.shapes.all[shape].spec.volumes);
            return volumes.all(|terms| meets(terms, |r| r.matches(&bin.labels)));
        }
        let Some(member) = bin.member.filter(|_| bin.is_initialized) else {
            return true;
        };

        let pods = Vec::from_iter(bin.placed_pods().chain(pods));
        self.bin_of(member, false)
            .is_some_and(|real| self.shapes.holds(&real.space, &real.labels, &real.taints, &pods))
    }

    /// Returns the cheapest new node for all pods of a node, if it costs less. Reserved GPUs are not given up.
    fn cheaper_node(&self, index: usize, pods: &[Pods], offerings: &[usize], effort: &mut Effort) -> Option<Packing> {
        let old = self.members[index].claim.status.allocation.as_ref()?;
        let mut holds = self.input.occupancy.holds();
        let is_reserved =
            holds.any(|(model, project, _)| model == old.gpu_model && project == self.input.project.metadata.name);

        for &position in offerings {
            let offering = &self.catalog.offerings[position];
            let new = offering.claim.status.allocation.as_ref()?;
            let is_discounted = offering.cost < new.cost;
            let least = old.cost.saturating_mul(MIN_SAVING_PERCENT).div_ceil(100).max(1);
            let saves = old.cost.saturating_sub(new.cost) >= least
                && new.node_type != old.node_type
                && (is_discounted || !is_reserved);
            // The pool of the node may be all that keeps its pods off spot machines.
            let is_permitted = !is_spot(&new.properties) || self.members[index].is_in(offering.pool);
            // A request for GPUs does not say how much of their memory a pod needs.
            let keeps_model = new.gpu_model.is_empty() || new.gpu_model == old.gpu_model;
            let is_candidate = saves
                && is_permitted
                && keeps_model
                && self.catalog.headroom.permits(offering)
                && offering.holds(&self.shapes, pods);
            if !is_candidate
                || self
                    .backoffs
                    .active(&boot_key(&offering.claim.spec, &offering.claim.status))
                    .is_some()
            {
                continue;
            }

            let layout = self.moving_layout(index, &[], effort)?;
            let packing = pack(layout, &self.catalog, &[position], effort);
            if packing.pods_left() == 0 && packing.nodes.len() == 1 {
                return Some(packing);
            }
        }
        None
    }

    /// Claims the new nodes for the pods of a node, and removes it if all of its pods can move now.
    pub(super) fn relocate(&mut self, index: usize, packing: &Packing, reason: &str, message: String) {
        let earlier = self.plan.create.len();
        self.vacate(index);
        self.claim_all(packing, None);
        for claim in self.plan.create[earlier..].iter_mut().flatten() {
            self.members[index].name().clone_into(&mut claim.status.replaces);
        }

        let drivers = self.drivers_of(index);
        let due = self
            .members_used_by(packing)
            .filter_map(|member| drivers_due(&self.members[member], &drivers))
            .min();
        self.replan_at(due.unwrap_or_default());

        let are_initialized = packing
            .placements
            .iter()
            .all(|placement| self.bins[placement.bin].is_initialized);
        let has_all_nodes = packing.nodes.is_empty() && self.successor(index).is_none_or(Member::is_ready);
        if has_all_nodes && are_initialized && due.is_none() {
            self.remove(index, reason, message);
        } else {
            self.members[index].awaits_replacement = true;
        }
    }
}
