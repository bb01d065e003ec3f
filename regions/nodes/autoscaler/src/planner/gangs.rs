//! Gangs: pods that get all of their nodes in one topology domain, or none.

use super::backoff::gang_key;
use super::bins::Purpose;
use super::failures::forced_grace;
use super::packer::pack;
use super::packing::Packing;
use super::shapes::Pods;
use super::waiting::{Demand, deferred};
use super::{Effort, Planner};
use crate::blocker::{Blocker, clip};
use hanse_api::Timestamp;
use hanse_api::nodes::labels::{GANG_NAME, GANG_SIZE, GANG_TOPOLOGY};
use hanse_api::nodes::report::{Gang, RequestStage};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time within which a gang must get all of its nodes. It doubles for the second and the third attempt, because some
/// providers need longer.
const GANG_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Time that a reboot of one of its nodes adds to the timeout, for the drain, the boot and the validation.
const REBOOT_TIME: Duration = Duration::from_secs(30 * 60);
/// First pause of a gang after a timeout.
const GANG_BACKOFF: Duration = Duration::from_secs(2 * 60);
/// Maximum number of claims that are created for a gang at once. A transaction has at most 128 operations.
const MAX_GANG_NODES: usize = 120;
/// Steps for all gangs. The oldest ones come first.
const GANG_STEPS: usize = 50_000_000;
/// Steps that looking up a label or preparing a packing counts as.
pub(super) const LOOKUP_STEPS: usize = 20;

/// The pods of one gang.
pub(super) struct GangPods<'a> {
    spec: &'a Gang,
    /// True if its pods disagree about its size or topology.
    is_inconsistent: bool,
    /// The shapes of its pending pods.
    pub(super) shapes: Vec<usize>,
    /// Set if those belong to a ProvisioningRequest.
    pub(super) request: Option<RequestStage>,
    pending: u64,
    /// Creation time of its oldest pending pod.
    since: Option<Timestamp>,
    /// Number of its pods on nodes that stay, and one of those nodes.
    running: u64,
    host: Option<usize>,
}

impl<'a> GangPods<'a> {
    fn new(spec: &'a Gang) -> Self {
        Self {
            spec,
            is_inconsistent: false,
            shapes: Vec::new(),
            request: None,
            pending: 0,
            since: None,
            running: 0,
            host: None,
        }
    }
}

/// The gangs, by name.
pub(super) type Gangs<'a> = BTreeMap<&'a str, GangPods<'a>>;

/// Bins and offerings, such as those that have one value of a topology label.
#[derive(Default)]
pub(super) struct Domain {
    pub(super) bins: Vec<usize>,
    pub(super) offerings: Vec<usize>,
}

/// A domain in which a gang does not fit.
struct FailedDomain {
    packing: Packing,
    offerings: Vec<usize>,
}

impl<'a> Planner<'a> {
    pub(super) fn gangs(&self) -> Gangs<'a> {
        let mut gangs = Gangs::new();
        for (index, shape) in self.shapes.all.iter().enumerate() {
            let Some(spec) = &shape.spec.gang else { continue };
            let gang = gangs.entry(spec.name.as_str()).or_insert_with(|| GangPods::new(spec));
            gang.is_inconsistent |= gang.spec != spec;
            if let Some(pods) = self.report.pending.get(shape.id).filter(|pods| pods.count > 0) {
                gang.shapes.push(index);
                gang.request = pods.request;
                gang.pending += u64::from(pods.count);
                gang.since = gang.since.into_iter().chain(pods.since).min();
            }
        }

        for (index, member) in self.members.iter().enumerate().filter(|(_, member)| !member.is_leaving) {
            for (shape, count) in member.node.iter().flat_map(|node| self.shapes.pods_of(node)) {
                let spec = self.shapes.all[shape].spec.gang.as_ref();
                if let Some(gang) = spec.and_then(|spec| gangs.get_mut(spec.name.as_str())) {
                    gang.running += u64::from(count);
                    gang.host.get_or_insert(index);
                }
            }
        }
        gangs
    }

    /// Returns the indices of a gang's claims that stay, oldest first.
    fn claims_of(&self, gang: &str) -> Vec<usize> {
        let members = self.members.iter().enumerate();
        let members = members.filter(|(_, m)| !m.is_leaving && !gang.is_empty() && m.claim.status.gang == gang);
        members.map(|(index, _)| index).collect()
    }

    /// Returns true if nothing but pods of `gang` would be lost with a claim.
    fn serves_only(&self, member: usize, gang: &str) -> bool {
        let is_of_gang = |id: &String| {
            let spec = self.report.shapes.get(id).and_then(|shape| shape.gang.as_ref());
            spec.is_some_and(|spec| spec.name == gang)
        };
        let member = &self.members[member];
        // The pods and volumes of a node that has gone missing are unknown.
        member.node.map_or(member.initialized_at.is_none(), |node| {
            !node.has_local_volumes && node.pods.keys().all(is_of_gang)
        })
    }

    /// Releases the nodes of the gangs that have waited too long for the rest.
    pub(super) fn release_partial_gangs(&mut self, gangs: &Gangs<'a>) {
        for (name, gang) in gangs {
            let key = gang_key(name);
            let is_booked = gang.request != Some(RequestStage::Consuming) && self.has_booking(gang);
            if is_booked || gang.running >= u64::from(gang.spec.size) {
                self.backoffs.forget(&key);
                continue;
            }
            let mut claims = self.claims_of(name);
            claims.retain(|index| self.serves_only(*index, name));
            let Some(&oldest) = claims.first().filter(|_| gang.pending > 0) else {
                continue;
            };

            // A gang that loses a node after days has the whole timeout to get another one.
            let start = self.members[oldest].claim.metadata.creation_timestamp.max(gang.since);
            let reboots = claims
                .iter()
                .filter_map(|index| self.members[*index].claim.status.rebooted_at);
            let start = start.max(reboots.max().map(|time| time.plus(REBOOT_TIME)));
            let timeout = GANG_TIMEOUT * (1_u32 << self.backoffs.failures(&key).min(2));
            if !self.is_due(start.unwrap_or_default().plus(timeout)) {
                continue;
            }

            let message = format!(
                "gang {name} did not get all of its nodes within {} minutes, so they were released; allow more node \
                 types, make the gang smaller, or ask an administrator for a GpuReservation",
                timeout.as_secs() / 60
            );
            for index in claims {
                let grace = forced_grace(self.members[index].pool);
                self.release(index, "GangTimeout", message.clone(), grace);
            }
            self.backoffs.fail(key, GANG_BACKOFF, message);
        }
    }

    /// Finds nodes for the gangs, by priority and then oldest first. Each of their pods either gets a node or a
    /// blocker. Other pods of a higher priority come first, at the expense of `others`. Bookings precede all.
    pub(super) fn provision_gangs(&mut self, gangs: &Gangs<'a>, demand: &mut Demand<'a>, others: &mut Effort) {
        let mut gangs = Vec::from_iter(gangs.values().filter_map(|gang| Some((self.priority_of(gang)?, gang))));
        gangs.sort_by_key(|(priority, gang)| (Reverse(*priority), gang.since));

        let mut effort = Effort(GANG_STEPS);
        let mut quota = self.input.pod_quota.free.clone();
        for (priority, gang) in gangs {
            self.provision_others(demand, Some(priority), others);

            let waiting = gang
                .shapes
                .iter()
                .filter_map(|shape| Some((*shape, demand.get(shape)?)));
            let pods: Vec<Pods> = waiting.clone().map(|(shape, waiting)| (shape, waiting.left)).collect();
            let all = Vec::from_iter(waiting.clone().map(|(shape, waiting)| (shape, waiting.pods.count)));
            let blocker = waiting.filter_map(|(_, waiting)| waiting.blocker.clone()).next();

            // Other pods may have used up the quota while its nodes started.
            if let Some(blocker) = self.pod_quota_problem(gang, &all, &quota) {
                for (shape, count) in all {
                    if let Some(waiting) = demand.get_mut(&shape) {
                        waiting.left = count;
                        waiting.blocker = Some(blocker.clone());
                    }
                }
                continue;
            }

            if pods.iter().all(|(_, left)| *left == 0) {
                self.take_pod_quota(gang, &all, &mut quota);
                continue;
            }

            let outcome = match blocker.or_else(|| self.gang_problem(gang)) {
                Some(blocker) => Err(blocker),
                None => self
                    .choose_domain(gang, &pods, &self.usable_by(gang), &mut effort)
                    .map_err(|blocker| self.refuse(gang, &pods, blocker, &mut effort)),
            };
            if let Ok(packing) = &outcome {
                self.claim_all(packing, Some(&gang.spec.name));
                self.take_pod_quota(gang, &all, &mut quota);
            }

            for shape in &gang.shapes {
                demand.entry(*shape).and_modify(|waiting| match &outcome {
                    Ok(_) => waiting.left = 0,
                    Err(blocker) => waiting.blocker = Some(blocker.clone()),
                });
            }
        }
    }

    /// Returns the priority of a gang, or `None` if it has neither a booking nor pending pods.
    fn priority_of(&self, gang: &GangPods<'_>) -> Option<i32> {
        if self.has_booking(gang) {
            return Some(i32::MAX);
        }
        Some(self.shapes.all[*gang.shapes.first()?].spec.priority)
    }

    fn gang_problem(&self, gang: &GangPods<'_>) -> Option<Blocker> {
        let name = clip(&gang.spec.name);
        let size = gang.spec.size;
        let pods = gang.pending + gang.running;
        if gang.is_inconsistent || name.is_empty() || name != gang.spec.name {
            let message = format!(
                "gang {name} is invalid; give all of its pods a short {GANG_NAME}, and the same {GANG_SIZE} and \
                 {GANG_TOPOLOGY}"
            );
            return Some(Blocker::new("InvalidGang", message));
        }

        if let Some(backoff) = self.backoffs.active(&gang_key(name)) {
            let until = backoff.until.unwrap_or_default();
            let message = format!("the next attempt is at {until}, because {}", backoff.message);
            return Some(Blocker::new("GangBackoff", message));
        }

        if pods < u64::from(size) {
            let message = format!("gang {name} has {pods} of its {size} pods; create the rest, or correct {GANG_SIZE}");
            return Some(Blocker::new("GangIncomplete", message));
        }
        None
    }

    /// Returns the domains that a gang may use: that of its claims or running pods, or else all.
    fn domains(&self, gang: &GangPods<'_>, usable: &Domain) -> BTreeMap<&str, Domain> {
        let key = &gang.spec.topology_key;
        let mut domains = BTreeMap::<&str, Domain>::new();
        let anywhere = key.is_empty().then_some("");

        for &index in &usable.bins {
            if let Some(value) = self.bins[index].labels.get(key).map(String::as_str).or(anywhere) {
                domains.entry(value).or_default().bins.push(index);
            }
        }
        for &index in &usable.offerings {
            let labels = &self.catalog.offerings[index].labels;
            if let Some(value) = labels.get(key).map(String::as_str).or(anywhere) {
                domains.entry(value).or_default().offerings.push(index);
            }
        }

        let anchor = self.claims_of(&gang.spec.name).first().copied().or(gang.host);
        if let Some(current) = anchor.and_then(|index| self.labels_of(&self.members[index]).remove(key)) {
            domains.retain(|value, _| *value == current);
        }
        domains
    }

    /// Returns the cheapest way to place all of `pods` in one domain.
    pub(super) fn choose_domain(
        &self,
        gang: &GangPods<'_>,
        pods: &[Pods],
        usable: &Domain,
        effort: &mut Effort,
    ) -> Result<Packing, Blocker> {
        if !effort.spend(LOOKUP_STEPS * (self.bins.len() + self.catalog.offerings.len())) {
            return Err(deferred());
        }

        let mut best: Option<Packing> = None;
        // The domain that comes closest explains a failure: one whose types suit the pods, and then by the pods left.
        let mut closest: Option<FailedDomain> = None;
        let mut least_distance = (true, u64::MAX);
        for domain in self.domains(gang, usable).into_values() {
            if !effort.spend(LOOKUP_STEPS * pods.len() + self.catalog.headroom.size()) {
                return Err(deferred());
            }
            let layout = self.layout(&domain.bins, pods, Purpose::Pending, effort);
            if layout.is_cut_short {
                return Err(deferred());
            }
            let packing = pack(layout, &self.catalog, &domain.offerings, effort);
            if packing.is_cut_short && packing.pods_left() > 0 && best.is_none() {
                return Err(deferred());
            }

            let size = |packing: &Packing| (packing.cost, packing.nodes.len());
            if packing.pods_left() == 0 && packing.nodes.len() <= MAX_GANG_NODES {
                if best.as_ref().is_none_or(|best| size(&packing) < size(best)) {
                    best = Some(packing);
                }
            } else if !domain.offerings.is_empty() {
                let first = packing.left.iter().find(|(_, left)| *left > 0);
                let is_unsuitable = first.is_some_and(|(shape, _)| self.suitable(*shape, &domain.offerings).is_err());
                if (is_unsuitable, packing.pods_left()) < least_distance {
                    least_distance = (is_unsuitable, packing.pods_left());
                    closest = Some(FailedDomain {
                        packing,
                        offerings: domain.offerings,
                    });
                }
            }
        }
        best.ok_or_else(|| self.explain_gang(gang, pods, closest))
    }

    fn explain_gang(&self, gang: &GangPods<'_>, pods: &[Pods], closest: Option<FailedDomain>) -> Blocker {
        let all = self.catalog.dynamic();
        if let Some(blocker) = pods.iter().find_map(|(shape, _)| self.suitable(*shape, &all).err()) {
            return blocker;
        }

        let name = &gang.spec.name;
        let key = clip(&gang.spec.topology_key);
        let Some(FailedDomain { packing, offerings }) = closest else {
            let message = format!(
                "no node type of a dynamic pool has the label {key} that the nodes of gang {name} must share; allow \
                 such a type, or change {GANG_TOPOLOGY}"
            );
            return Blocker::new("NoTopologyDomain", message);
        };
        let Some(&(shape, _)) = packing.left.iter().find(|(_, left)| *left > 0) else {
            let message = format!("gang {name} needs more than {MAX_GANG_NODES} nodes; use larger types, or split it");
            return Blocker::new("GangTooLarge", message);
        };

        let cause = self.explain(shape, &offerings, &packing).unwrap_or_else(deferred);
        if key.is_empty() {
            return cause;
        }
        let message = format!("gang {name} cannot get all of its nodes in one {key}: {cause}");
        Blocker::new(cause.reason, message)
    }
}
