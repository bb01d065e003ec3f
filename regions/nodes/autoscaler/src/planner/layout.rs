//! A trial placement of pods on nodes. Each pod passes the scheduler's filters, given the pods before it.

use super::bins::Purpose;
use super::catalog::{Catalog, Headroom, Offering};
use super::packing::{NewNode, Packing, Placement};
use super::rules::Site;
use super::shapes::{Pods, Shapes, Space};
use super::topology::Topology;
use super::{Effort, Planner};
use hanse_api::nodes::Labels;
use hanse_api::nodes::report::Relation;
use hanse_api::nodes::scheduling::Taint;

/// Steps that changing a counter counts as.
const COUNTING_STEPS: usize = 10;

/// The index of the bin or of the offering that a slot stands for.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Bin(usize),
    Offering(usize),
}

/// A node of a layout.
#[derive(Clone)]
pub(super) struct Slot<'p> {
    pub(super) origin: Origin,
    labels: &'p Labels,
    taints: &'p [Taint],
    pub(super) site: Site,
    space: Space,
    takes_any_pod: bool,
    pub(super) pods: Vec<Pods>,
}

impl<'p> Slot<'p> {
    /// Returns a new node. The topology must have `site`.
    pub(super) fn new(index: usize, offering: &'p Offering<'p>, site: Site) -> Self {
        Self {
            origin: Origin::Offering(index),
            labels: &offering.labels,
            taints: &offering.taints,
            site,
            space: offering.space.clone(),
            takes_any_pod: !offering.has_gpu,
            pods: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, shapes: &Shapes<'_>, (shape, count): Pods) {
        self.space.take(&shapes.all[shape], count);
        match self.pods.last_mut() {
            Some((last_shape, total)) if *last_shape == shape => *total += count,
            _ => self.pods.push((shape, count)),
        }
    }
}

/// Nodes, and the pods to place on them.
#[derive(Clone)]
pub(super) struct Layout<'p> {
    pub(super) shapes: &'p Shapes<'p>,
    pub(super) topology: Topology,
    pub(super) slots: Vec<Slot<'p>>,
    /// The demand without the pods that have a node. An item is a position in it.
    pub(super) left: Vec<Pods>,
    /// True if the effort ran out. No related pod is placed after that.
    pub(super) is_cut_short: bool,
}

impl Planner<'_> {
    /// Returns a layout of `bins`, in their order, in which none of `demand` is placed yet.
    pub(super) fn layout(&self, bins: &[usize], demand: &[Pods], purpose: Purpose, effort: &mut Effort) -> Layout<'_> {
        let slot = |&index: &usize| {
            let bin = &self.bins[index];
            Slot {
                origin: Origin::Bin(index),
                labels: &bin.labels,
                taints: &bin.taints,
                site: bin.site.clone(),
                space: bin.space.clone(),
                takes_any_pod: bin.takes_any_pod(purpose),
                pods: Vec::new(),
            }
        };

        let is_cut_short = !effort.spend(self.topology.steps_to_copy(demand));
        if is_cut_short {
            // Any new node would copy the topology.
            *effort = Effort(0);
        }

        Layout {
            shapes: &self.shapes,
            topology: self.topology.clone(),
            slots: bins.iter().map(slot).collect(),
            left: demand.to_vec(),
            is_cut_short,
        }
    }
}

impl Layout<'_> {
    /// Takes `steps` and returns true, or returns false from the first time that too few are left.
    pub(super) fn spend(&mut self, effort: &mut Effort, steps: usize) -> bool {
        self.is_cut_short = self.is_cut_short || !effort.spend(steps);
        !self.is_cut_short
    }

    /// Returns the index of the shape of an item.
    pub(super) fn shape_of(&self, item: usize) -> usize {
        let (shape, _) = self.left[item];
        shape
    }

    /// Returns the number of the pods of an item that have no node yet.
    pub(super) fn count_left(&self, item: usize) -> u32 {
        let (_, count) = self.left[item];
        count
    }

    pub(super) fn is_related(&self, item: usize) -> bool {
        self.topology.rules.is_related(self.shape_of(item))
    }

    /// Places as many pods as fit. A related pod may fit only after a later one.
    pub(super) fn fill(&mut self, effort: &mut Effort) {
        let mut items = Vec::from_iter(0..self.left.len());
        loop {
            let before = self.left.clone();
            for &item in &items {
                let mut slots = self.slots_for(item, effort);
                self.place(item, &mut slots, effort);
            }

            items.retain(|item| self.is_related(*item) && self.count_left(*item) > 0);
            if items.is_empty() || before == self.left || !self.spend(effort, before.len()) {
                return;
            }
        }
    }

    /// Returns the slots that suit the pods of an item, apart from their rules.
    pub(super) fn slots_for(&mut self, item: usize, effort: &mut Effort) -> Vec<usize> {
        let shape = &self.shapes.all[self.shape_of(item)];
        let is_related = self.is_related(item);
        if self.count_left(item) == 0 || (is_related && !self.spend(effort, self.slots.len())) {
            return Vec::new();
        }

        let has_space = |slot: &Slot<'_>| (slot.takes_any_pod || shape.wants_gpu) && slot.space.fits(shape, 1) > 0;
        let mut slots = Vec::from_iter((0..self.slots.len()).filter(|slot| has_space(&self.slots[*slot])));

        // The caller has paid for the other pods, which are compared with each node only once.
        let steps: usize = slots.iter().map(|slot| 1 + self.slots[*slot].taints.len()).sum();
        if is_related && !self.spend(effort, steps.saturating_mul(shape.complexity)) {
            return Vec::new();
        }
        slots.retain(|slot| shape.accepts(self.slots[*slot].labels, self.slots[*slot].taints));
        slots
    }

    /// Places the pods of an item on `slots`, and keeps those slots that may take more after other placements.
    pub(super) fn place(&mut self, item: usize, slots: &mut Vec<usize>, effort: &mut Effort) {
        loop {
            let before = self.left[item];
            slots.retain(|slot| self.place_on(item, *slot, effort));
            if before == self.left[item] {
                return;
            }
        }
    }

    /// Places pods on one slot. Returns true if a rule stops it that further pods can satisfy.
    fn place_on(&mut self, item: usize, slot: usize, effort: &mut Effort) -> bool {
        let shape = self.shape_of(item);
        let rules = &self.topology.rules;
        let checks = rules.of(shape).len();
        let counters = rules.counted_by[shape].len();

        while self.count_left(item) > 0 {
            // Each pod can change what the rules permit, so pods that have rules are placed one by one.
            let most = if checks == 0 { self.count_left(item) } else { 1 };
            let count = self.slots[slot].space.fits(&self.shapes.all[shape], most);
            if count == 0 || (checks > 0 && !self.spend(effort, 2 + 2 * checks)) {
                break;
            }
            if let Some(rule) = self.topology.violated(shape, &self.slots[slot].site) {
                return self.topology.rules.of(shape)[rule].relation != Relation::AntiAffinity;
            }
            if counters > 0 && !self.spend(effort, COUNTING_STEPS * counters) {
                break;
            }

            self.topology.add_pods(&self.slots[slot].site, (shape, count));
            self.slots[slot].add(self.shapes, (shape, count));
            let (_, left) = &mut self.left[item];
            *left -= count;
        }
        false
    }

    /// Returns the result. `headroom` must count the new nodes.
    pub(super) fn into_packing(self, catalog: &Catalog<'_>, headroom: Headroom) -> Packing {
        let mut packing = Packing::new(headroom, self.topology);
        packing.left = self.left;
        packing.is_cut_short = self.is_cut_short;

        for Slot { origin, pods, .. } in self.slots {
            match origin {
                Origin::Bin(bin) => packing
                    .placements
                    .extend(pods.into_iter().map(|pods| Placement { bin, pods })),
                Origin::Offering(offering) if pods.is_empty() => {
                    packing.headroom.give_back(&catalog.offerings[offering])
                }
                Origin::Offering(offering) => {
                    packing.cost = packing.cost.saturating_add(catalog.offerings[offering].cost);
                    packing.nodes.push(NewNode { offering, pods });
                }
            }
        }
        packing
    }
}
