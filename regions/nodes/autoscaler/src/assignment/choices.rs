//! The choice of machines for one reservation, while the others keep theirs.

use super::{Booking, Inventory};
use crate::machine::whole_units;
use crate::reservation::Reservable;
use hanse_api::access::Project;
use hanse_api::access::quota::amount;
use hanse_api::nodes::gpu_reservation::Machines;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A node type that the reservation may hold. Each number of machines applies throughout its window.
struct Candidate<'a> {
    name: &'a str,
    reservable: &'a Reservable,
    /// Machines that the project has claimed, and that its other reservations do not cover.
    claimed: u64,
    /// Machines that it can hold without a release. They include `claimed`.
    spare: u64,
    /// Machines that it holds now and can keep.
    held: u64,
    /// Machines that no other reservation holds. They include all of the above.
    unreserved: u64,
}

/// A bound on the machines of each candidate.
type Bound = fn(&Candidate<'_>) -> u64;

/// The machines to take, in order of preference. Each bound includes the earlier ones.
const WITHOUT_MORE_RELEASES: [Bound; 3] = [|c| c.claimed, |c| c.spare, |c| c.spare.max(c.held)];
const UNRESERVED: Bound = |c| c.unreserved;

/// What speaks against a selection. The fields are in order of importance, and all but the last are GPUs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    missing: u64,
    unclaimed: u64,
    to_release: u64,
    total: u64,
    /// The nodes of one job usually have one type.
    types: usize,
}

/// The result of [`Choices::best`].
pub(super) struct Selection {
    pub(super) machines: Machines,
    /// True if they have all GPUs that the reservation asks for.
    pub(super) is_complete: bool,
    /// True if some of them are claimed by another project, or out of service.
    pub(super) needs_release: bool,
}

/// What one reservation can choose from. In its methods, `counts` has a number of machines for each candidate.
pub(super) struct Choices<'a> {
    /// GPUs that the reservation asks for.
    gpus: u64,
    /// Largest first, and then cheapest first.
    candidates: Vec<Candidate<'a>>,
    /// What the project's other reservations leave of each of its quotas.
    quotas: BTreeMap<String, u64>,
}

impl<'a> Choices<'a> {
    pub(super) fn new<'b>(
        inventory: &Inventory<'a>,
        project: &Project,
        booking: &Booking<'b>,
        others: &[Booking<'b>],
    ) -> Self {
        let moments = moments(booking, others);

        let mut candidates = Vec::new();
        for (name, reservable) in &inventory.supply.types {
            if reservable.model == booking.reservation.spec.model && project.spec.allows_node_type(name) {
                candidates.push(Candidate::new(inventory, name, reservable, booking, &moments));
            }
        }
        candidates.sort_by_key(|candidate| (Reverse(candidate.reservable.gpus), candidate.reservable.cost));

        let mut quotas = BTreeMap::new();
        for (key, quota) in project.quotas().node_limits() {
            let used = moments.iter().map(|open| quota_use(inventory, project, &key, open));
            let left = whole_units(quota).saturating_sub(used.max().unwrap_or(0));
            quotas.insert(key, left);
        }

        Self {
            gpus: u64::from(booking.reservation.spec.gpus),
            candidates,
            quotas,
        }
    }

    /// Returns the GPUs that the other reservations leave.
    pub(super) fn unreserved_gpus(&self) -> u64 {
        self.gpus_of(&self.bounds(UNRESERVED))
    }

    /// Returns the best selection that it finds. The machines that are held stay unless another one is better.
    pub(super) fn best(&self) -> Selection {
        let held = self.trim(self.bounds(|c| c.held));
        let mut preferred = Vec::from(WITHOUT_MORE_RELEASES.map(|bound| self.bounds(bound)));

        let mut alternatives = Vec::new();
        if self.missing(&held) > 0 {
            let unreserved = self.bounds(UNRESERVED);
            preferred.push(unreserved.clone());

            // A quota may rule out the preferred machines, or a mix of sizes.
            for (index, count) in unreserved.iter().enumerate() {
                let mut one_type = vec![0; unreserved.len()];
                one_type[index] = *count;
                alternatives.push(self.fill(&[one_type]));
            }
            alternatives.push(self.fill(&[unreserved]));
        }
        alternatives.insert(0, self.fill(&preferred));

        let mut best = held;
        for counts in alternatives {
            if self.cost(&counts) < self.cost(&best) {
                best = counts;
            }
        }
        self.selection(&best)
    }

    fn bounds(&self, bound: Bound) -> Vec<u64> {
        self.candidates.iter().map(bound).collect()
    }

    fn gpus_of(&self, counts: &[u64]) -> u64 {
        let pairs = self.candidates.iter().zip(counts);
        let gpus = pairs.map(|(candidate, count)| count * candidate.reservable.gpus);
        gpus.fold(0, u64::saturating_add)
    }

    fn missing(&self, counts: &[u64]) -> u64 {
        self.gpus.saturating_sub(self.gpus_of(counts))
    }

    /// Returns the GPUs of those machines of `counts` that are within `bound`.
    fn gpus_within(&self, counts: &[u64], bound: Bound) -> u64 {
        let pairs = self.candidates.iter().zip(counts);
        let within = Vec::from_iter(pairs.map(|(candidate, count)| bound(candidate).min(*count)));
        self.gpus_of(&within)
    }

    fn cost(&self, counts: &[u64]) -> Cost {
        let total = self.gpus_of(counts);
        Cost {
            missing: self.missing(counts),
            unclaimed: self.gpus.saturating_sub(self.gpus_within(counts, |c| c.claimed)),
            to_release: total - self.gpus_within(counts, |c| c.spare),
            total,
            types: counts.iter().filter(|count| **count > 0).count(),
        }
    }

    /// Takes machines within each of `bounds` in turn, until they have enough GPUs.
    fn fill(&self, bounds: &[Vec<u64>]) -> Vec<u64> {
        let mut smallest_first = Vec::from_iter(0..self.candidates.len());
        smallest_first.sort_by_key(|index| self.candidates[*index].reservable.gpus);

        let mut counts = vec![0; self.candidates.len()];
        for bound in bounds {
            for (index, candidate) in self.candidates.iter().enumerate() {
                let wanted = self.missing(&counts) / candidate.reservable.gpus;
                counts[index] += wanted.min(self.addable(&counts, index, bound[index]));
            }
            // Each machine that is left has more GPUs than are missing.
            for &index in &smallest_first {
                if self.missing(&counts) > 0 && self.addable(&counts, index, bound[index]) > 0 {
                    counts[index] += 1;
                }
            }
        }
        self.trim(counts)
    }

    /// Returns how many more machines of one candidate fit into `bound` and into the quotas.
    fn addable(&self, counts: &[u64], index: usize, bound: u64) -> u64 {
        let mut addable = bound.saturating_sub(counts[index]);
        for (key, quota) in &self.quotas {
            let each = |candidate: &Candidate<'_>| whole_units(amount(&candidate.reservable.amounts, key));
            let pairs = self.candidates.iter().zip(counts);
            let used: u64 = pairs.map(|(candidate, count)| count * each(candidate)).sum();
            if let Some(machines) = quota.saturating_sub(used).checked_div(each(&self.candidates[index])) {
                addable = addable.min(machines);
            }
        }
        addable
    }

    /// Drops the machines that are not needed, beginning with the least preferred.
    fn trim(&self, mut counts: Vec<u64>) -> Vec<u64> {
        let floors: [Bound; 3] = [|c| c.spare, |c| c.claimed, |_| 0];
        for floor in floors {
            for (index, candidate) in self.candidates.iter().enumerate() {
                let surplus = self.gpus_of(&counts).saturating_sub(self.gpus) / candidate.reservable.gpus;
                counts[index] -= surplus.min(counts[index].saturating_sub(floor(candidate)));
            }
        }
        counts
    }

    fn selection(&self, counts: &[u64]) -> Selection {
        let mut machines = Machines::new();
        for (candidate, count) in self.candidates.iter().zip(counts) {
            if *count > 0 {
                machines.insert(candidate.name.to_owned(), u32::try_from(*count).unwrap_or(u32::MAX));
            }
        }

        let cost = self.cost(counts);
        Selection {
            machines,
            is_complete: cost.missing == 0,
            needs_release: cost.to_release > 0,
        }
    }
}

impl<'a> Candidate<'a> {
    fn new<'b>(
        inventory: &Inventory<'_>,
        name: &'a str,
        reservable: &'a Reservable,
        booking: &Booking<'b>,
        moments: &[Vec<&Booking<'b>>],
    ) -> Self {
        let usage = inventory.usage;
        let own_claims = usage.claimed_by(booking.project(), name);
        let other_claims = usage.claimed(name).saturating_sub(own_claims);

        let mut candidate = Self {
            name,
            reservable,
            claimed: u64::MAX,
            spare: u64::MAX,
            held: booking.count(name),
            unreserved: u64::MAX,
        };
        for open in moments {
            let mut reserved = BTreeMap::<&str, u64>::new();
            for other in open {
                *reserved.entry(other.project()).or_default() += other.count(name);
            }
            let unreserved = reservable.usable.saturating_sub(reserved.values().sum());
            candidate.unreserved = candidate.unreserved.min(unreserved);

            // A tenant can forge faults, so quarantine takes no machine from a reservation.
            let older = open.iter().filter(|other| other.is_older_than(booking));
            let left = reservable.declared.saturating_sub(older.map(|o| o.count(name)).sum());
            candidate.held = candidate.held.min(left);

            let own_reserved = reserved.remove(booking.project()).unwrap_or(0);
            let claimed = own_claims.saturating_sub(own_reserved);
            candidate.claimed = candidate.claimed.min(claimed);

            let outstanding = reserved
                .iter()
                .map(|(project, machines)| machines.saturating_sub(usage.claimed_by(project, name)));
            let taken = other_claims + outstanding.sum::<u64>() + own_reserved;
            let spare = reservable.usable.saturating_sub(taken).max(claimed);
            candidate.spare = candidate.spare.min(spare);
        }

        candidate.unreserved = candidate.unreserved.max(candidate.held);
        candidate.spare = candidate.spare.min(candidate.unreserved);
        candidate.claimed = candidate.claimed.min(candidate.unreserved);
        candidate
    }
}

/// Returns the other reservations that are open when the window of `booking` starts, and whenever one starts within it.
/// The demand rises only at those times.
fn moments<'a, 'b>(booking: &Booking<'b>, others: &'a [Booking<'b>]) -> Vec<Vec<&'a Booking<'b>>> {
    let mut times = Vec::from_iter(others.iter().map(|other| other.window.start));
    times.retain(|time| booking.window.contains(*time));
    times.push(booking.window.start);
    times.sort();
    times.dedup();

    let open_at = |time| Vec::from_iter(others.iter().filter(|other| other.window.contains(time)));
    times.into_iter().map(open_at).collect()
}

/// Returns what the machines of those `bookings` that belong to `project` count for in its quota `key`.
fn quota_use(inventory: &Inventory<'_>, project: &Project, key: &str, bookings: &[&Booking<'_>]) -> u64 {
    let own = bookings.iter().filter(|booking| booking.project() == project.name());
    let amounts = own.flat_map(|booking| &booking.machines).filter_map(|(name, count)| {
        let each = amount(&inventory.supply.types.get(name)?.amounts, key);
        Some(u64::from(*count) * whole_units(each))
    });
    amounts.fold(0, u64::saturating_add)
}
