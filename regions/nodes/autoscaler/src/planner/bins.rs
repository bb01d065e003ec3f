//! The free space of existing and expected nodes.

use super::Planner;
use super::catalog::find_profile;
use super::members::Member;
use super::packing::{Packing, Placement};
use super::rules::Site;
use super::shapes::{Pods, Space};
use crate::machine::{HOSTNAME, node_labels, node_taints};
use hanse_api::nodes::Labels;
use hanse_api::nodes::gpus::includes_gpu;
use hanse_api::nodes::health::UNVALIDATED_TAINT;
use hanse_api::nodes::labels::DISRUPTED_TAINT;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::scheduling::Taint;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a new node that has run no pod counts as what its type promised. If a real machine is smaller, or
/// something taints each new node, its pods are then seen as rejected, and do not cause one claim after another.
const PROBATION: Duration = Duration::from_secs(600);
/// Taints that are about to be removed from a ready and schedulable node. They linger after a cancelled removal, and
/// while the node lifecycle controller is not running, as after a failover.
const LINGERING_TAINTS: [&str; 5] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/unschedulable",
    DISRUPTED_TAINT,
    UNVALIDATED_TAINT,
];

/// The position of a claim in `Plan::create`.
#[derive(Clone, Copy)]
pub(super) struct ClaimPosition {
    pub(super) group: usize,
    pub(super) index: usize,
}

/// A node that can take pods, now or once it is initialized.
pub(super) struct Bin {
    /// Index of its claim. `None` if this plan creates the claim.
    pub(super) member: Option<usize>,
    /// Set if this plan creates its claim.
    pub(super) new_claim: Option<ClaimPosition>,
    pub(super) labels: Labels,
    pub(super) taints: Vec<Taint>,
    pub(super) space: Space,
    pub(super) site: Site,
    pub(super) is_initialized: bool,
    /// True if it counts as what its type promised, and not as what it reports.
    pub(super) is_expected: bool,
    /// True if it has GPUs and belongs to a dynamic pool, so that other pods should not keep it running.
    pub(super) is_for_gpu_pods: bool,
    /// The pods that this plan expects on it, by shape. A node that has any is not removed.
    pub(super) placed: BTreeMap<usize, u32>,
}

impl Bin {
    /// Returns true if pods that request no GPU are planned on it.
    pub(super) fn takes_any_pod(&self, purpose: Purpose) -> bool {
        !self.is_for_gpu_pods || (self.is_initialized && purpose == Purpose::Pending)
    }

    /// Returns the pods that this plan expects on it.
    pub(super) fn placed_pods(&self) -> impl Iterator<Item = Pods> {
        self.placed.iter().map(|(shape, count)| (*shape, *count))
    }
}

/// Why pods are fitted onto nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// They are pending, so the scheduler will bind them to any initialized node that they fit.
    Pending,
    /// They would be evicted.
    Move,
}

impl Planner<'_> {
    /// Adds the bins of the claims, initialized ones first, and counts the pods of all nodes. The scheduler also counts
    /// nodes that take no pods.
    pub(super) fn add_existing_nodes(&mut self) {
        for index in 0..self.members.len() {
            let member = self.members[index];
            let bin = self.bin_of(index, self.is_expected(&member));
            let site = match (&bin, member.node) {
                (Some(bin), _) => bin.site.clone(),
                (None, Some(node)) if !(member.is_leaving && member.is_empty()) => {
                    self.topology
                        .rules
                        .site(&self.shapes, &self.labels_of(&member), &node.taints, &[])
                }
                (None, _) => continue,
            };

            let pods = match member.node {
                // The site of an expected node already has its DaemonSets.
                Some(node) if bin.as_ref().is_some_and(|bin| bin.is_expected) => self.shapes.pods_of(node),
                Some(node) => self.shapes.all_pods_of(node),
                None => Vec::new(),
            };
            let site = self.topology.add_node(&site, &pods);
            self.sites.insert(index, site.clone());
            if let Some(bin) = bin {
                self.bins.push(Bin { site, ..bin });
            }
        }

        for node in self.report.other_nodes.iter().take(MAX_NODES) {
            let site = self.topology.rules.site(&self.shapes, &node.labels, &node.taints, &[]);
            self.topology.add_node(&site, &self.shapes.all_pods_of(node));
        }

        let is_empty = |bin: &Bin| bin.member.is_some_and(|index| self.members[index].is_empty());
        self.bins.sort_by_key(|bin| (!bin.is_initialized, is_empty(bin)));
    }

    /// Returns the labels of a claim's node.
    pub(super) fn labels_of(&self, member: &Member<'_>) -> Labels {
        let claim = member.claim;
        let profile = find_profile(&self.input, &claim.spec.profile_ref);
        let mut labels = node_labels(&claim.spec, &claim.status, profile);
        labels.insert(HOSTNAME.to_owned(), member.name().to_owned());
        if let Some(node) = member.node.filter(|_| !self.is_expected(member)) {
            labels.extend(node.labels.clone());
        }
        labels
    }

    /// Returns true if a claim counts as what its type promised: it is starting, or is unused within its [`PROBATION`].
    fn is_expected(&self, member: &Member<'_>) -> bool {
        let Some(initialized_at) = member.initialized_at else {
            return true;
        };
        let is_unused = member.is_dynamic() && member.is_empty() && member.unchanged_since() <= initialized_at;
        self.input.now < initialized_at.plus(PROBATION) && (member.node.is_none() || is_unused)
    }

    /// Returns the bin of a claim, as its type promises or as its node reports.
    pub(super) fn bin_of(&self, index: usize, is_expected: bool) -> Option<Bin> {
        let member = &self.members[index];
        let claim = member.claim;
        let is_initialized = member.initialized_at.is_some();
        let is_cordoned = is_initialized && member.node.is_some_and(|node| node.unschedulable);
        // A user's claim that failed has released its machine, but is not deleted.
        if member.is_leaving
            || member.is_waiting()
            || is_cordoned
            || member.is_rebooting()
            || claim.status.release.is_some()
        {
            return None;
        }

        let machine = claim.status.allocation.as_ref();
        let mut labels = self.labels_of(member);
        let (taints, space, daemons) = if is_expected {
            let taints = node_taints(&claim.spec, find_profile(&self.input, &claim.spec.profile_ref));
            let (mut space, daemons) = self.shapes.new_space(&machine?.allocatable, &labels, &taints);
            for (shape, count) in member.node.iter().flat_map(|node| self.shapes.pods_of(node)) {
                space.take(&self.shapes.all[shape], count);
            }
            (taints, space, daemons)
        } else {
            let node = member.node.filter(|node| node.ready)?;
            let expected = machine.map(|machine| &machine.allocatable);
            let mut taints = node.taints.clone();
            taints.retain(|taint| !LINGERING_TAINTS.contains(&taint.key.as_str()));
            labels.extend(node.labels.clone());
            (taints, self.shapes.reported_space(node, expected), Vec::new())
        };

        Some(Bin {
            member: Some(index),
            new_claim: None,
            site: self.topology.rules.site(&self.shapes, &labels, &taints, &daemons),
            labels,
            taints,
            space,
            is_initialized,
            is_expected,
            is_for_gpu_pods: member.is_dynamic() && machine.is_some_and(|machine| includes_gpu(&machine.resources)),
            placed: BTreeMap::new(),
        })
    }

    pub(super) fn place(&mut self, placements: &[Placement]) {
        for placement in placements {
            let bin = &mut self.bins[placement.bin];
            let (shape, count) = placement.pods;
            bin.space.take(&self.shapes.all[shape], count);
            self.topology.add_pods(&bin.site, placement.pods);
            let placed = bin.placed.entry(shape).or_default();
            *placed = placed.saturating_add(count);
        }
    }

    /// Returns the steps of fitting pods of one unit of complexity onto all bins.
    pub(super) fn bin_steps(&self) -> usize {
        self.bins.iter().map(|bin| 1 + bin.taints.len()).sum()
    }

    /// Places the pods of a packing, and claims its nodes. Those of a gang form one transaction.
    pub(super) fn claim_all(&mut self, packing: &Packing, gang: Option<&str>) {
        self.place(&packing.placements);
        self.catalog.headroom = packing.headroom.clone();

        for (position, node) in packing.nodes.iter().enumerate() {
            if gang.is_none() || position == 0 {
                self.plan.create.push(Vec::new());
            }

            let offering = &self.catalog.offerings[node.offering];
            let mut claim = offering.claim.clone();
            claim.status.gang = gang.unwrap_or_default().to_owned();
            let group = self.plan.create.len() - 1;
            let index = self.plan.create[group].len();

            self.bins.push(Bin {
                member: None,
                new_claim: Some(ClaimPosition { group, index }),
                labels: offering.labels.clone(),
                taints: offering.taints.clone(),
                space: offering.space.clone(),
                site: self.topology.add_node(&offering.site, &[]),
                is_initialized: false,
                is_expected: true,
                is_for_gpu_pods: offering.has_gpu && offering.pool.quantity.is_none(),
                placed: BTreeMap::new(),
            });
            self.plan.create[group].push(claim);

            let bin = self.bins.len() - 1;
            self.place(&Vec::from_iter(node.pods.iter().map(|&pods| Placement { bin, pods })));
        }
    }
}
