//! The cheapest new nodes for a set of pods: vector bin packing with bins of several sizes and costs.
//!
//! Each pod is valued at the least that its share of any node costs. The packer repeatedly opens the node that holds
//! the most value for its cost. That rule is at its worst for the last few pods, so those are packed exactly. Pods
//! that are related to others get their nodes before that, in `related`.

use super::Effort;
use super::catalog::{Catalog, Offering};
use super::layout::Layout;
use super::packing::{NewNode, Packing};
use super::shapes::{Pods, Shapes};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Maximum number of ways to split the pods that are packed exactly. It admits any 10 pods, or 344 of one shape.
const MAX_EXACT_STEPS: usize = 60_000;
/// Maximum number of exact packings of one set of pods. Another one is needed when a limit cuts the first one short.
const MAX_EXACT_ATTEMPTS: usize = 3;

/// Places the pods of `layout` on its nodes, and as many of the rest as the limits permit on the cheapest nodes from
/// `offerings`. The offerings must be in the order of the catalog.
pub(super) fn pack<'p>(
    mut layout: Layout<'p>,
    catalog: &'p Catalog<'p>,
    offerings: &[usize],
    effort: &mut Effort,
) -> Packing {
    let is_spread = layout
        .left
        .iter()
        .any(|(shape, _)| layout.topology.rules.is_spread(*shape));
    if !is_spread || offerings.is_empty() {
        return pack_once(layout, catalog, offerings, effort);
    }

    let first = pack_once(layout.clone(), catalog, offerings, effort);
    // The nodes start together, so a zone that the last of them adds also counts for the pods of the first.
    let mut has_new_domain = false;
    for node in &first.nodes {
        has_new_domain |= layout.topology.expect_domains(&catalog.offerings[node.offering].site);
    }
    if !has_new_domain {
        return first;
    }

    let second = pack_once(layout, catalog, offerings, effort);
    if second.pods_left() <= first.pods_left() {
        second
    } else {
        first
    }
}

fn pack_once<'p>(
    mut layout: Layout<'p>,
    catalog: &'p Catalog<'p>,
    offerings: &[usize],
    effort: &mut Effort,
) -> Packing {
    layout.fill(effort);

    let demand = layout.left.clone();
    let packer = Packer::new(layout.shapes, catalog, offerings, &demand);
    if packer.candidates.is_empty() {
        return layout.into_packing(catalog, catalog.headroom.clone());
    }

    let cheapest = packer.run(layout.clone(), Goal::Cheapest, effort);
    if cheapest.is_cut_short || packer.candidates.iter().all(|c| cheapest.headroom.permits(c.offering)) {
        return cheapest;
    }

    // A limit was reached. If it counts nodes, larger ones may hold more pods, or cost less than the fallback did.
    let densest = packer.run(layout, Goal::Densest, effort);
    if (densest.pods_left(), densest.cost) < (cheapest.pods_left(), cheapest.cost) {
        densest
    } else {
        cheapest
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The most value for the cost.
    Cheapest,
    /// The most pods per node.
    Densest,
}

/// The pods of one node, by their position in the demand.
type Load = Vec<(usize, u32)>;

/// Returns the number of pods at the position `item` of `demand`.
fn count_at(demand: &[Pods], item: usize) -> u32 {
    let (_, count) = demand[item];
    count
}

/// A candidate in the queue of [`Packer::run`]. Entries compare field by field, so the best score comes first, and then
/// the cheapest candidate.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Scored {
    /// The bits of the score. Those of positive floating-point numbers are in the same order as the numbers.
    score: u64,
    /// Position in [`Packer::candidates`].
    position: Reverse<usize>,
    /// The pods for which it has the score. It is empty until the candidate is first scored.
    load: Load,
}

/// The cheapest way to pack a subset of the pods.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Split {
    /// The sum of the weights of its nodes.
    weight: u128,
    /// The subset that one of those nodes holds.
    part: usize,
}

/// An offering that can hold some of the pods.
pub(super) struct Candidate<'p> {
    pub(super) index: usize,
    pub(super) offering: &'p Offering<'p>,
    /// The positions in the demand that it accepts, most valuable first.
    items: Vec<usize>,
    /// Whether it accepts each position in the demand.
    pub(super) accepts: Vec<bool>,
}

impl Candidate<'_> {
    /// Returns the cost, raised a little so that fewer nodes win a tie and nothing is free.
    pub(super) fn weight(&self) -> u64 {
        self.offering.cost.saturating_mul(1024).saturating_add(1)
    }
}

pub(super) struct Packer<'p> {
    pub(super) shapes: &'p Shapes<'p>,
    pub(super) catalog: &'p Catalog<'p>,
    demand: &'p [Pods],
    /// Cheapest first.
    pub(super) candidates: Vec<Candidate<'p>>,
    /// The positions in the demand that any candidate accepts.
    pub(super) items: Vec<usize>,
    /// The value of one pod at each position in the demand.
    pub(super) values: Vec<f64>,
}

impl<'p> Packer<'p> {
    fn new(shapes: &'p Shapes<'p>, catalog: &'p Catalog<'p>, offerings: &[usize], demand: &'p [Pods]) -> Self {
        let mut values = vec![f64::INFINITY; demand.len()];
        let mut candidates = Vec::new();
        for &index in offerings {
            let offering = &catalog.offerings[index];
            if !catalog.headroom.permits(offering) {
                continue;
            }

            let mut candidate = Candidate {
                index,
                offering,
                items: Vec::new(),
                accepts: vec![false; demand.len()],
            };
            for (item, &(shape, count)) in demand.iter().enumerate() {
                let shape = &shapes.all[shape];
                let fits = offering.space.fits(shape, count) > 0 && (shape.wants_gpu || !offering.has_gpu);
                if fits && shape.accepts(&offering.labels, &offering.taints) {
                    values[item] = values[item].min(candidate.weight() as f64 * offering.space.share(shape));
                    candidate.items.push(item);
                    candidate.accepts[item] = true;
                }
            }
            candidates.push(candidate);
        }

        candidates.retain(|candidate| !candidate.items.is_empty());
        for candidate in &mut candidates {
            candidate.items.sort_by(|a, b| values[*b].total_cmp(&values[*a]));
        }

        Self {
            shapes,
            catalog,
            demand,
            candidates,
            items: (0..demand.len()).filter(|item| values[*item].is_finite()).collect(),
            values,
        }
    }

    fn run(&self, layout: Layout<'p>, goal: Goal, effort: &mut Effort) -> Packing {
        let mut packing = self.pack_related(layout, goal, effort);

        // The related pods that are left can get no node, so they are set aside.
        let mut set_aside = Load::new();
        for (item, (shape, left)) in packing.left.iter_mut().enumerate() {
            if packing.topology.rules.is_related(*shape) {
                set_aside.push((item, std::mem::take(left)));
            }
        }

        self.pack_unrelated(&mut packing, goal, effort);

        for (item, count) in set_aside {
            let (_, left) = &mut packing.left[item];
            *left = count;
        }
        packing
    }

    /// Opens the node with the best score, until no pods are left or no node may be opened.
    fn pack_unrelated(&self, packing: &mut Packing, goal: Goal, effort: &mut Effort) {
        // Scores tend to fall as pods run out, so only the best entry is refreshed when its pods are gone.
        let mut queue = BinaryHeap::from_iter((0..self.candidates.len()).map(|position| Scored {
            score: u64::MAX,
            position: Reverse(position),
            load: Load::new(),
        }));
        let mut exact_attempts = if goal == Goal::Cheapest { MAX_EXACT_ATTEMPTS } else { 0 };

        while let Some(best) = queue.pop() {
            if exact_attempts > 0 && self.is_small(&packing.left) {
                exact_attempts -= 1;
                self.open_exactly(packing, effort);
            }

            let Reverse(position) = best.position;
            let candidate = &self.candidates[position];
            let is_current = !best.load.is_empty()
                && best
                    .load
                    .iter()
                    .all(|&(item, count)| count_at(&packing.left, item) >= count);
            if is_current {
                if self.open(packing, candidate, &best.load) {
                    queue.push(best);
                }
                continue;
            }

            if !effort.spend(candidate.items.len()) {
                packing.is_cut_short = true;
                break;
            }
            let load = self.fill(candidate, &packing.left);
            if !load.is_empty() {
                queue.push(Scored {
                    score: self.score_load(candidate, &load, goal).to_bits(),
                    position: Reverse(position),
                    load,
                });
            }
        }
    }

    /// Returns how well a node of `candidate` that holds `load` meets the goal.
    fn score_load(&self, candidate: &Candidate<'_>, load: &Load, goal: Goal) -> f64 {
        match goal {
            Goal::Cheapest => {
                let values = load.iter().map(|(item, count)| self.values[*item] * f64::from(*count));
                values.sum::<f64>() / candidate.weight() as f64
            }
            Goal::Densest => load.iter().map(|(_, count)| f64::from(*count)).sum(),
        }
    }

    /// Returns the index of the shape at the position `item` of the demand.
    fn shape_of(&self, item: usize) -> usize {
        let (shape, _) = self.demand[item];
        shape
    }

    /// Returns the pods that one node holds if the most valuable ones come first.
    fn fill(&self, candidate: &Candidate<'_>, left: &[Pods]) -> Load {
        let mut space = candidate.offering.space.clone();
        let mut load = Load::new();
        for &item in &candidate.items {
            let (shape, waiting) = left[item];
            if waiting == 0 {
                continue;
            }

            let shape = &self.shapes.all[shape];
            let count = space.fits(shape, waiting);
            if count > 0 {
                space.take(shape, count);
                load.push((item, count));
            }
        }
        load
    }

    /// Adds a node and returns true, or returns false if a limit forbids it.
    fn open(&self, packing: &mut Packing, candidate: &Candidate<'_>, load: &Load) -> bool {
        if !packing.headroom.take(candidate.offering) {
            return false;
        }

        for &(item, count) in load {
            let (_, left) = &mut packing.left[item];
            *left -= count;
        }
        packing.cost = packing.cost.saturating_add(candidate.offering.cost);
        packing.nodes.push(NewNode {
            offering: candidate.index,
            pods: load.iter().map(|&(item, count)| (self.shape_of(item), count)).collect(),
        });
        true
    }

    /// Returns true if some pods are `left`, but few enough to pack them exactly.
    fn is_small(&self, left: &[Pods]) -> bool {
        let mut counts = self.items.iter().map(|item| count_at(left, *item) as usize);
        let steps = counts.try_fold(1_usize, |steps, count| {
            let splits = (count + 1).saturating_mul(count + 2) / 2;
            Some(steps.saturating_mul(splits)).filter(|steps| *steps <= MAX_EXACT_STEPS)
        });
        steps.is_some_and(|steps| steps > 1)
    }

    /// Opens the nodes of an optimal packing of the remaining pods, as far as the limits permit. It is found by dynamic
    /// programming over their subsets.
    fn open_exactly(&self, packing: &mut Packing, effort: &mut Effort) {
        let candidates = self.candidates.iter();
        let candidates = Vec::from_iter(candidates.filter(|c| packing.headroom.permits(c.offering)));
        let all = self.items.iter().map(|item| (*item, count_at(&packing.left, *item)));
        let all = all.filter(|(item, count)| *count > 0 && candidates.iter().any(|c| c.accepts[*item]));
        let subsets = Subsets::new(all.collect());

        let splits = subsets.count.pow(2).min(MAX_EXACT_STEPS);
        if !effort.spend(splits + subsets.count * subsets.all.len() * candidates.len()) {
            return;
        }

        let loads = Vec::from_iter((0..subsets.count).map(|subset| subsets.load(subset)));
        // The cheapest node that holds each subset.
        let mut holders: Vec<Option<&Candidate<'_>>> = vec![None; subsets.count];
        for &candidate in &candidates {
            for (holder, load) in holders.iter_mut().zip(&loads).filter(|(holder, _)| holder.is_none()) {
                if load.iter().all(|(item, _)| candidate.accepts[*item]) && self.holds(candidate, load) {
                    *holder = Some(candidate);
                }
            }
        }

        let mut best = vec![Split::default(); subsets.count];
        for subset in 1..subsets.count {
            let split = |part: usize| {
                let weight = best[subset - part].weight + u128::from(holders[part]?.weight());
                Some(Split { weight, part })
            };
            let least = subsets.parts(subset).into_iter().skip(1).filter_map(split).min();
            // Each pod has a holder of its own, so there is always a split.
            let Some(least) = least else { return };
            best[subset] = least;
        }

        // The last subset has all pods.
        let mut rest = subsets.count - 1;
        while rest > 0 {
            let part = best[rest].part;
            if let Some(candidate) = holders[part] {
                self.open(packing, candidate, &loads[part]);
            }
            rest -= part;
        }
    }

    fn holds(&self, candidate: &Candidate<'_>, load: &Load) -> bool {
        let mut space = candidate.offering.space.clone();
        load.iter().all(|&(item, count)| {
            let shape = &self.shapes.all[self.shape_of(item)];
            let fits = space.fits(shape, count) == count;
            space.take(shape, count);
            fits
        })
    }
}

/// The subsets of some pods, as numbers with one digit per shape. Removing a part is a subtraction.
struct Subsets {
    all: Load,
    count: usize,
}

/// The digit of one shape in the number of a subset.
struct Digit {
    /// Position of the shape in the demand.
    item: usize,
    /// What one pod of the shape adds to the number.
    place: usize,
    /// Number of its pods in the subset.
    pods: usize,
}

impl Subsets {
    fn new(all: Load) -> Self {
        let count = all.iter().map(|(_, count)| *count as usize + 1).product();
        Self { all, count }
    }

    fn digits(&self, subset: usize) -> impl Iterator<Item = Digit> {
        self.all.iter().scan(1_usize, move |place, &(item, count)| {
            let current = *place;
            let base = count as usize + 1;
            *place *= base;
            Some(Digit {
                item,
                place: current,
                pods: subset / current % base,
            })
        })
    }

    fn load(&self, subset: usize) -> Load {
        let digits = self.digits(subset).filter(|digit| digit.pods > 0);
        digits.map(|digit| (digit.item, digit.pods as u32)).collect()
    }

    /// Returns all subsets of `subset`, beginning with the empty one.
    fn parts(&self, subset: usize) -> Vec<usize> {
        let mut parts = vec![0];
        for digit in self.digits(subset) {
            let lower = parts.len();
            for index in 0..lower * digit.pods {
                parts.push(parts[index] + digit.place);
            }
        }
        parts
    }
}
