//! CapacityBuffers: spare capacity, which is planned as placeholder pods after all pods that exist.
//!
//! The scheduler knows nothing of placeholders. It binds a pod to the free space at once, and the next plan finds the
//! placeholder another place. A node with a placeholder counts as needed, so it is neither released nor consolidated.

use super::backoff::buffer_key;
use super::bins::{Bin, Purpose};
use super::catalog::Offering;
use super::packer::pack;
use super::packing::{Packing, Placement};
use super::shapes::Pods;
use super::waiting::{REJECTION_BACKOFF, REJECTION_TIMEOUT, deferred};
use super::{Effort, Planner};
use crate::blocker::Blocker;
use hanse_api::nodes::pool_set::BufferStatus;
use hanse_api::nodes::report::{BufferReport, MAX_BUFFERS};
use std::collections::{BTreeMap, BTreeSet};

/// Steps for comparing placeholders with nodes and offerings, and for packing them.
const BUFFER_STEPS: usize = 50_000_000;
/// Maximum length of a buffer's `namespace/name` in bytes. One with a longer name is ignored.
const MAX_NAME_BYTES: usize = 512;

/// The placeholders of one shape.
#[derive(Default)]
struct Placeholders {
    count: u32,
    /// Number of them that have a node, and of those whose node could run a pod now.
    placed: u32,
    ready: u32,
    /// Why the others get none.
    blocker: Option<Blocker>,
}

/// The placeholders, by the index of their shape.
type Spare = BTreeMap<usize, Placeholders>;

/// Returns the placeholders that may still get a node.
fn unplaced(spare: &Spare) -> Vec<Pods> {
    let open = spare
        .iter()
        .filter(|(_, own)| own.blocker.is_none() && own.placed < own.count);
    open.map(|(shape, own)| (*shape, own.count - own.placed)).collect()
}

impl Planner<'_> {
    /// Finds a place for the placeholders of all buffers, and claims the nodes that are missing.
    pub(super) fn keep_spare_capacity(&mut self) {
        let report = self.report;
        let buffers = report.buffers.iter().take(MAX_BUFFERS);
        let buffers = buffers.filter(|buffer| buffer.name.len() <= MAX_NAME_BYTES);
        let buffers = Vec::from_iter(buffers.filter_map(|buffer| Some((self.shapes.index_of(&buffer.shape)?, buffer))));
        if buffers.is_empty() {
            return;
        }

        let mut effort = Effort(BUFFER_STEPS);
        let mut spare = self.admit_buffers(&buffers, &mut effort);
        let contested = self.contested_limits();
        let bins = self.spare_bins(&spare, &contested);
        self.place_on_existing(&bins, &mut spare, &mut effort);
        self.claim_for_placeholders(&bins, &contested, &mut spare, &mut effort);

        for (shape, buffer) in buffers {
            // A placeholder must not satisfy the affinity or the spread of a pod that would be moved.
            self.contended.extend(self.topology.rules.contended_by(shape));
            let status = take_share(buffer, spare.entry(shape).or_default());
            self.plan.status.buffers.push(status);
        }
    }

    /// Returns the placeholders, with a blocker for those that this plan does not consider.
    fn admit_buffers(&self, buffers: &[(usize, &BufferReport)], effort: &mut Effort) -> Spare {
        let mut spare = Spare::new();
        for (shape, buffer) in buffers {
            let own = spare.entry(*shape).or_default();
            own.count = own.count.saturating_add(buffer.replicas);
        }

        let offerings = self.catalog.offerings.iter();
        let targets = self.bin_steps() + offerings.map(|offering| 1 + offering.taints.len()).sum::<usize>();
        for (index, own) in &mut spare {
            let shape = &self.shapes.all[*index];
            own.blocker = self.unsupported(*index, shape.spec);
            if own.blocker.is_none() && !effort.spend(shape.complexity.saturating_mul(targets)) {
                own.blocker = Some(deferred());
            }
        }
        spare
    }

    /// Returns the limits that keep pending pods from getting nodes.
    fn contested_limits(&self) -> BTreeSet<usize> {
        let offerings = self.catalog.dynamic();
        let waiting = self.plan.status.waiting.iter();

        let mut limits = BTreeSet::new();
        for pods in waiting.filter(|pods| pods.is_blocked && self.catalog.has_limit(&pods.reason)) {
            let Some(shape) = self.shapes.index_of(&pods.shape) else {
                continue;
            };
            for offering in self.suitable(shape, &offerings).unwrap_or_default() {
                limits.extend(self.catalog.shared_limits(offering, &pods.reason));
            }
        }
        limits
    }

    /// Returns true if a node would be released without placeholders.
    fn is_spare(&self, bin: &Bin) -> bool {
        let member = bin.member.map(|index| &self.members[index]);
        let is_unused = member.is_some_and(|m| m.is_dynamic() && (m.node.is_none() || m.is_empty()));
        is_unused && bin.placed.is_empty()
    }

    /// Returns the bins that may hold placeholders: ready ones first, and among those the nodes that stay anyway, and
    /// then the cheapest. A spare node is given up if pending pods need its part of the `contested` limits.
    fn spare_bins(&mut self, spare: &Spare, contested: &BTreeSet<usize>) -> Vec<usize> {
        let offerings = self.catalog.offerings.iter();
        let wanted: BTreeSet<(&str, &str)> = offerings
            .filter(|offering| offering.counts_against(contested))
            .map(|offering| (offering.pool.name.as_str(), offering.claim.spec.type_ref.as_str()))
            .collect();

        let mut bins = Vec::from_iter(0..self.bins.len());
        bins.retain(|index| {
            let bin = &self.bins[*index];
            let Some(member) = bin.member.map(|index| &self.members[index]) else {
                return true;
            };
            let machine = (member.claim.status.pool.as_str(), member.claim.spec.type_ref.as_str());
            let is_wanted = self.is_spare(bin) && wanted.contains(&machine);
            !(member.is_leaving || member.awaits_replacement || is_wanted)
        });
        bins.retain(|index| !self.reject_if_undersized(*index, spare));

        bins.sort_by_cached_key(|index| {
            let bin = &self.bins[*index];
            let member = bin.member.filter(|_| self.is_spare(bin));
            let machine = member.and_then(|index| self.members[index].claim.status.allocation.as_ref());
            (!bin.is_initialized, machine.map(|machine| machine.cost))
        });
        bins
    }

    /// Returns the placeholders that the node of a bin was claimed for.
    fn nominated_placeholders(&self, bin: usize, spare: &Spare) -> Vec<Pods> {
        let Some(member) = self.bins[bin].member else {
            return Vec::new();
        };
        let nominated = self.members[member].claim.status.nominated.iter();
        let pods = nominated.filter_map(|(id, count)| Some((self.shapes.index_of(id)?, *count)));
        pods.filter(|(shape, _)| spare.contains_key(shape)).collect()
    }

    /// Returns true if a node is ready, and reports what `pods` need.
    fn reports_space_for(&self, member: usize, pods: &[Pods]) -> bool {
        let real = self.bin_of(member, false).filter(|_| self.members[member].is_ready());
        real.is_some_and(|real| self.shapes.holds(&real.space, &real.labels, &real.taints, pods))
    }

    /// Returns true if a new node has long failed to report the space that it was claimed for, and then pauses the
    /// claims for its placeholders. Those would otherwise cause one such machine after another.
    fn reject_if_undersized(&mut self, bin: usize, spare: &Spare) -> bool {
        let Some(index) = self.bins[bin].member.filter(|_| self.bins[bin].is_expected) else {
            return false;
        };
        let member = self.members[index];
        let Some(initialized_at) = member.initialized_at.filter(|_| member.is_ready()) else {
            return false;
        };

        let pods = self.nominated_placeholders(bin, spare);
        if self.reports_space_for(index, &pods) || !self.is_due(initialized_at.plus(REJECTION_TIMEOUT)) {
            return false;
        }

        let message = format!(
            "the new node {} is smaller than its type, or has other taints or labels, so no further node is claimed; \
             request less, or ask an administrator to correct the node type",
            member.name()
        );
        for (shape, _) in pods {
            let key = buffer_key(self.shapes.all[shape].id);
            self.backoffs.fail(key, REJECTION_BACKOFF, message.clone());
        }
        true
    }

    fn pack_placeholders(&self, bins: &[usize], spare: &Spare, offerings: &[usize], effort: &mut Effort) -> Packing {
        // Like pods that are moved, placeholders without GPUs must not keep a node with GPUs running.
        let layout = self.layout(bins, &unplaced(spare), Purpose::Move, effort);
        pack(layout, &self.catalog, offerings, effort)
    }

    /// Places as many placeholders as fit on `bins`.
    fn place_on_existing(&mut self, bins: &[usize], spare: &mut Spare, effort: &mut Effort) {
        let mut packing = self.pack_placeholders(bins, spare, &[], effort);
        if packing.pods_left() > 0 {
            // They may have been packed more tightly when their nodes were claimed.
            for &bin in bins {
                self.place_as_nominated(bin, spare);
            }
            packing = self.pack_placeholders(bins, spare, &[], effort);
        }

        for placement in packing.placements {
            self.place_placeholders(placement, spare);
        }
    }

    fn place_as_nominated(&mut self, bin: usize, spare: &mut Spare) {
        let member = self.bins[bin].member.map(|index| self.members[index]);
        if member.is_none_or(|member| member.node.is_some() && !member.is_empty()) {
            return;
        }

        for (index, nominated) in self.nominated_placeholders(bin, spare) {
            let Some(own) = spare.get(&index).filter(|own| own.blocker.is_none()) else {
                continue;
            };
            let shape = &self.shapes.all[index];
            let node = &self.bins[bin];
            let count = node.space.fits(shape, nominated.min(own.count - own.placed));
            if count > 0 && shape.accepts(&node.labels, &node.taints) {
                let pods = (index, count);
                self.place_placeholders(Placement { bin, pods }, spare);
            }
        }
    }

    fn place_placeholders(&mut self, placement: Placement, spare: &mut Spare) {
        let (shape, count) = placement.pods;
        let index = placement.bin;
        self.place(&[placement]);

        let bin = &self.bins[index];
        let is_ready = bin.member.is_some_and(|member| {
            // The space of a bin that is not expected is what its node reports.
            if bin.is_expected {
                self.reports_space_for(member, &Vec::from_iter(bin.placed_pods()))
            } else {
                self.members[member].is_ready()
            }
        });

        let own = spare.entry(shape).or_default();
        own.placed += count;
        if is_ready {
            own.ready += count;
        }
    }

    /// Claims nodes for the placeholders that have none, and records why the rest get none.
    fn claim_for_placeholders(
        &mut self,
        bins: &[usize],
        contested: &BTreeSet<usize>,
        spare: &mut Spare,
        effort: &mut Effort,
    ) {
        for (shape, own) in spare.iter_mut() {
            if let Some(backoff) = self.backoffs.active(&buffer_key(self.shapes.all[*shape].id)) {
                own.blocker = Some(Blocker::new("NodeTooSmall", backoff.message.clone()));
            }
        }

        let all = self.catalog.dynamic();
        let mut offerings = all.clone();
        offerings.retain(|index| !self.catalog.offerings[*index].counts_against(contested));
        let mut packing = self.pack_placeholders(bins, spare, &offerings, effort);
        if packing.is_cut_short {
            self.continue_later();
        }

        for placement in std::mem::take(&mut packing.placements) {
            self.place_placeholders(placement, spare);
        }
        self.claim_all(&packing, None);

        for &(shape, left) in &packing.left {
            let own = spare.entry(shape).or_default();
            own.placed = own.count - left;
            if left == 0 {
                continue;
            }

            let is_contested = |offering: &&Offering<'_>| offering.counts_against(contested);
            let suitable = self.suitable(shape, &all).unwrap_or_default();
            own.blocker = if suitable.iter().any(is_contested) {
                let message = "pending pods wait for a limit or a quota that the spare nodes would use; wait, or raise \
                               the one that `hanse node list` names for those pods";
                Some(Blocker::new("PendingPodsFirst", message.to_owned()))
            } else {
                self.explain(shape, &all, &packing)
            };
        }
    }
}

/// Returns the status of a buffer, and takes its part of what the `placeholders` of its shape have got.
fn take_share(buffer: &BufferReport, placeholders: &mut Placeholders) -> BufferStatus {
    let placed = placeholders.placed.min(buffer.replicas);
    let ready = placeholders.ready.min(buffer.replicas);
    placeholders.placed -= placed;
    placeholders.ready -= ready;

    let is_blocked = placed < buffer.replicas;
    let cause = if is_blocked {
        placeholders.blocker.clone().unwrap_or_else(deferred)
    } else if ready < buffer.replicas {
        Blocker::new("RequiresNewCapacity", "waiting for nodes to become ready".to_owned())
    } else {
        Blocker::new("FitsExistingCapacity", "ready nodes have all of the space".to_owned())
    };

    BufferStatus {
        name: buffer.name.clone(),
        shape: buffer.shape.clone(),
        replicas: buffer.replicas,
        ready,
        is_blocked,
        reason: cause.reason.to_owned(),
        message: cause.message,
    }
}
