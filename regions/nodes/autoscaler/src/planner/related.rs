//! New nodes for pods that have topology rules, or that such rules count.
//!
//! What one node can hold depends on the others, so these pods are placed one by one. A node is added only for a pod
//! that fits nowhere else, and that passes its rules there. Its type is chosen for an estimate of the pods that will
//! follow, and is changed at the end to the cheapest one in the same domains that holds those that did.

use super::Effort;
use super::catalog::Headroom;
use super::layout::{Layout, Origin, Slot};
use super::packer::{Candidate, Goal, Packer};
use super::packing::Packing;

/// Maximum number of shapes in the estimate for one node.
const LOOKAHEAD: usize = 32;

/// Pods that a new node is expected to get.
struct Expected {
    item: usize,
    count: u32,
    /// True if they must share a node with the pod that it is added for.
    is_companion: bool,
}

/// How well a new node suits the pods that it is expected to get. Scores compare field by field.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// Number of the companions that it holds. It counts first, because no later node can help them.
    companions: u64,
    /// How well it meets the goal, as the bits of a positive floating-point number.
    value: u64,
}

impl<'p> Packer<'p> {
    /// Adds nodes for the related pods, and fills them up with other pods.
    pub(super) fn pack_related(&self, mut layout: Layout<'p>, goal: Goal, effort: &mut Effort) -> Packing {
        let mut headroom = self.catalog.headroom.clone();
        let mut items = Vec::from_iter((0..layout.left.len()).filter(|item| layout.is_related(*item)));
        if items.is_empty() {
            return layout.into_packing(self.catalog, headroom);
        }

        // Pods that must share a node come first, before others take the space.
        let rules = &layout.topology.rules;
        items.sort_by_cached_key(|item| !rules.contended_by(layout.shape_of(*item)).any(|c| rules.joins_pods(c)));

        // Smaller types may leave enough of the limits for a second round.
        for _ in 0..2 {
            let nodes = layout.slots.len();
            while layout.spend(effort, layout.left.len()) {
                let before = layout.left.clone();
                for &item in &items {
                    self.add_nodes(&mut layout, item, goal, &mut headroom, effort);
                }
                if before == layout.left {
                    break;
                }
            }
            if nodes == layout.slots.len() {
                break;
            }

            layout.fill(effort);
            self.shrink(&mut layout, &mut headroom, effort);
        }
        layout.into_packing(self.catalog, headroom)
    }

    /// Places the pods of one item, and adds nodes for as long as that helps.
    fn add_nodes(
        &self,
        layout: &mut Layout<'p>,
        item: usize,
        goal: Goal,
        headroom: &mut Headroom,
        effort: &mut Effort,
    ) {
        let shape = layout.shape_of(item);
        let mut slots = layout.slots_for(item, effort);
        layout.place(item, &mut slots, effort);

        let checks = 1 + layout.topology.rules.of(shape).len();
        while layout.count_left(item) > 0 && layout.spend(effort, checks * self.candidates.len()) {
            let helps = |c: &&Candidate<'_>| {
                c.accepts[item]
                    && headroom.permits(c.offering)
                    && layout.topology.violated(shape, &c.offering.site).is_none()
            };
            let helpful = Vec::from_iter(self.candidates.iter().filter(helps));
            if helpful.is_empty() || !layout.spend(effort, LOOKAHEAD * helpful.len() + self.items.len()) {
                return;
            }

            let expected = self.expected(layout, item);
            // The last of the best is returned, and the cheapest should win a tie.
            let best = helpful
                .into_iter()
                .rev()
                .max_by_key(|candidate| self.score(layout, candidate, &expected, goal));
            let Some(best) = best.filter(|best| headroom.take(best.offering)) else {
                return;
            };

            slots.insert(0, layout.slots.len());
            let site = layout.topology.add_node(&best.offering.site, &[]);
            layout.slots.push(Slot::new(best.index, best.offering, site));
            layout.place(item, &mut slots, effort);
        }
    }

    /// Returns the pods that may share a new node with those of `first`.
    fn expected(&self, layout: &Layout<'_>, first: usize) -> Vec<Expected> {
        let rules = &layout.topology.rules;
        let counted_by = &rules.counted_by[layout.shape_of(first)];
        let is_companion = |item: usize| {
            rules
                .companions(layout.shape_of(item))
                .any(|c| counted_by.binary_search(&c).is_ok())
        };

        let others = self
            .items
            .iter()
            .copied()
            .filter(|item| *item != first && layout.count_left(*item) > 0);
        let (companions, others): (Vec<_>, Vec<_>) = others.partition(|item| is_companion(*item));
        let items = [first].into_iter().chain(companions).chain(others).take(LOOKAHEAD);
        let expected = |item: usize| Expected {
            item,
            count: layout.topology.per_node(layout.left[item]),
            is_companion: is_companion(item),
        };
        items.map(expected).collect()
    }

    fn score(&self, layout: &Layout<'_>, candidate: &Candidate<'_>, expected: &[Expected], goal: Goal) -> Score {
        let mut space = candidate.offering.space.clone();
        let mut companions = 0;
        let mut score = 0.0_f64;
        for pods in expected.iter().filter(|pods| candidate.accepts[pods.item]) {
            let shape = &self.shapes.all[layout.shape_of(pods.item)];
            let count = space.fits(shape, pods.count);
            space.take(shape, count);

            if pods.is_companion {
                companions += u64::from(count);
            }
            score += match goal {
                Goal::Cheapest => f64::from(count) * self.values[pods.item] / candidate.weight() as f64,
                Goal::Densest => f64::from(count),
            };
        }
        Score {
            companions,
            value: score.to_bits(),
        }
    }

    /// Gives each new node the cheapest type that holds its pods, and that no rule can tell from its current one.
    fn shrink(&self, layout: &mut Layout<'p>, headroom: &mut Headroom, effort: &mut Effort) {
        for slot in &mut layout.slots {
            let Origin::Offering(index) = slot.origin else { continue };
            let current = &self.catalog.offerings[index];
            let steps = self.shapes.complexity(&slot.pods);
            headroom.give_back(current);

            let cheaper = self.candidates.iter().take_while(|c| c.offering.cost < current.cost);
            let mut cheaper = cheaper.take_while(|c| effort.spend(steps * (1 + c.offering.taints.len())));
            let best = cheaper.find(|c| {
                c.offering.site == current.site
                    && headroom.permits(c.offering)
                    && c.offering.holds(self.shapes, &slot.pods)
            });

            headroom.take(best.map_or(current, |best| best.offering));
            if let Some(best) = best {
                let smaller = Slot::new(best.index, best.offering, slot.site.clone());
                for pods in std::mem::replace(slot, smaller).pods {
                    slot.add(self.shapes, pods);
                }
            }
        }
    }
}
