//! Divides limits between registries, so that each admits usage on its own (docs/design/quotas.md#allowances).
//!
//! This is the escrow method (O'Neil, "The Escrow Transactional Method", TODS 1986). A region holds what was allotted
//! and not returned. Each side writes one of the two counters and has a delayed copy of the other, so the management
//! group never underestimates what a region holds, and the region never overestimates it.

use super::{Amounts, add, amount, growth, raise};
use crate::meta::Object;
use crate::quantity::Quantity;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Cumulative amounts in billionths, by the key of their limit. A [`Quantity`] would saturate.
type Counters = BTreeMap<String, Counter>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Counter(u128);

impl TryFrom<String> for Counter {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl From<Counter> for String {
    fn from(counter: Counter) -> Self {
        counter.0.to_string()
    }
}

fn advance(counters: &mut Counters, key: &str, by: Quantity) {
    if by > Quantity::ZERO {
        let counter = counters.entry(key.to_owned()).or_default();
        counter.0 = counter.0.saturating_add(by.as_billionths());
    }
}

/// The stored form of an [`Allotment`]. Its name is `SOURCE.GROUP.GENERATION`.
pub type StoredAllotment = Object<Allotment, ()>;
/// The stored form of a [`Report`]. It has the name of its allotment.
pub type AllowanceReport = Object<Report, ()>;

/// Returns the source, the store group and the generation in the name of an allotment or a report.
pub fn parse_name(name: &str) -> Option<(&str, u32, u64)> {
    let mut parts = name.rsplitn(3, '.');
    let generation = parts.next()?.parse().ok()?;
    let group = parts.next()?.parse().ok()?;
    Some((parts.next()?, group, generation))
}

/// The part of an allowance that the management group writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Allotment {
    allotted: Counters,
    /// Recalls: the region returns what it holds beyond these amounts, as soon as that is unused.
    pub keep: Amounts,
    /// Refusals: for each wanted amount that does not fit its limit, the most that would.
    pub ceiling: Amounts,
    /// ID of an offer: more is allotted once the report repeats it.
    offer: Option<i64>,
}

/// The part of an allowance that the region writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    returned: Counters,
    /// Usage of each limit that applies to the region's tenants, even if it is zero.
    pub used: Amounts,
    /// IDs of the [`Consumer`]s whose usage that includes.
    pub consumers: BTreeSet<String>,
    /// Total usage at which a waiting request would fit.
    pub wanted: Amounts,
    /// Time until which each of those requests waits, if it is not in [`Demand::wanted`].
    pub deadlines: BTreeMap<String, Timestamp>,
    /// Further usage of each group of pods that do not exist yet, the most urgent first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub announced: Vec<Amounts>,
    /// ID of the offer that the region has received.
    offer: Option<i64>,
}

/// A tenant cluster, or anything else that uses limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumer {
    /// An ID that is the same in both registries and changes with each handover. It is empty if not delegated.
    pub id: String,
    /// Its usage, with a zero for each limit that it could use. A region gets a share of those in advance.
    pub used: Amounts,
}

/// Limits and usage as one registry sees them. The keys of all amounts are up to the source.
#[derive(Clone, Debug, Default)]
pub struct Demand {
    /// The whole limits.
    pub limits: Amounts,
    /// The smallest useful share of each limit, if that is not 1.
    pub units: Amounts,
    /// Everything in the registry. In the management group, this includes the copies of delegated tenants.
    pub consumers: Vec<Consumer>,
    /// Total usage of `consumers` at which the smallest waiting request would fit.
    pub wanted: Amounts,
    /// The management group's own [`Report::announced`].
    pub announced: Vec<Amounts>,
}

/// Returns the sum of the usage of `consumers`.
pub fn total<'a>(consumers: impl IntoIterator<Item = &'a Consumer>) -> Amounts {
    let mut sum = Amounts::new();
    consumers.into_iter().for_each(|one| add(&mut sum, &one.used));
    sum
}

/// The part of some limits that one regional registry has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowance {
    /// What the management group wrote.
    pub allotment: Allotment,
    /// What the region wrote.
    pub report: Report,
}

impl Allowance {
    /// Returns what was allotted and not returned.
    pub fn held(&self) -> Amounts {
        let held = self.allotment.allotted.iter().map(|(key, allotted)| {
            let returned = self.report.returned.get(key).copied().unwrap_or_default();
            (
                key.clone(),
                Quantity::from_billionths(allotted.0.saturating_sub(returned.0)),
            )
        });
        held.collect()
    }

    /// Returns the amounts up to which the region may raise its usage.
    pub fn usable(&self) -> Amounts {
        let mut usable = self.held();
        for (key, keep) in &self.allotment.keep {
            usable.insert(key.clone(), amount(&usable, key).min(*keep));
        }
        usable
    }

    /// Returns the most that the region can be using. It can use more than it holds after a handover or a new limit.
    pub fn charged(&self) -> Amounts {
        let mut charged = self.held();
        raise(&mut charged, &self.report.used);
        charged
    }

    /// Returns the usage of those copies that the report covers. Until it does, a copy counts beside the allowance.
    fn covered(&self, consumers: &[Consumer]) -> Amounts {
        total(consumers.iter().filter(|one| self.report.consumers.contains(&one.id)))
    }

    /// Returns what the management group counts as used in addition to all of its `consumers`.
    pub fn withheld(&self, consumers: &[Consumer]) -> Amounts {
        growth(&self.covered(consumers), &self.charged())
    }

    /// Returns the report that gives everything back. The region stays charged for it until its next report.
    pub fn surrender(&self) -> Report {
        Report {
            returned: self.allotment.allotted.clone(),
            used: self.charged(),
            ..self.report.clone()
        }
    }

    /// Returns `next`, or an offer with the new `id` if `next` allots more to a region that may just have been cut off.
    /// A response to the offer shows that the region is connected, and so does a request that has not been refused.
    pub fn allot_or_offer(&self, next: Allotment, id: i64) -> Allotment {
        let old = &self.allotment;
        let missing = growth(&self.held(), &self.report.wanted);
        let is_asking = missing.keys().any(|key| !old.ceiling.contains_key(key));
        let has_responded = old.offer.is_some() && old.offer == self.report.offer;
        let is_same = |(key, counter): (&String, &Counter)| old.allotted.get(key) == Some(counter);
        if is_asking || has_responded || next.allotted.iter().all(is_same) {
            return next;
        }

        Allotment {
            keep: next.keep,
            offer: old.offer.or(Some(id)),
            ..old.clone()
        }
    }

    /// Returns the region's next report, which gives back what is unused, and recalled or no longer needed.
    pub fn settle(&self, demand: &Demand, now: Timestamp) -> Report {
        let mut next = self.report.clone();
        next.offer = self.allotment.offer;
        next.used = total(&demand.consumers);
        next.used.retain(|key, _| demand.limits.contains_key(key));

        let counts = |(key, used): (&String, &Quantity)| *used > Quantity::ZERO && demand.limits.contains_key(key);
        let counted = demand
            .consumers
            .iter()
            .filter(|one| !one.id.is_empty() && one.used.iter().any(counts));
        next.consumers = counted.map(|one| one.id.clone()).collect();

        next.returned.retain(|key, _| self.allotment.allotted.contains_key(key));
        let usable = self.usable();
        for (key, held) in self.held() {
            let kept = next.used.get(&key).map(|used| amount(&usable, &key).max(*used));
            advance(&mut next.returned, &key, held.minus(kept.unwrap_or_default()));
        }

        next.forget_requests(&total(&demand.consumers), now);
        raise(&mut next.wanted, &demand.wanted);
        next
    }
}

impl Report {
    /// Removes the requests that are met or no longer wait.
    pub fn forget_requests(&mut self, used: &Amounts, now: Timestamp) {
        self.deadlines
            .retain(|key, deadline| *deadline > now && amount(&self.wanted, key) > amount(used, key));
        self.wanted.retain(|key, _| self.deadlines.contains_key(key));
    }
}

/// The position of one registry in one limit.
#[derive(Clone, Copy, Default)]
struct Party {
    /// Whether it has tenants that the limit applies to.
    is_active: bool,
    /// Usage, which is raised to `wanted` if that fits.
    need: Quantity,
    wanted: Quantity,
    /// What it holds or uses.
    has: Quantity,
    /// Its part of what no party needs.
    share: Quantity,
    keep: Option<Quantity>,
    ceiling: Option<Quantity>,
}

/// What the management group knows of one regional registry while it divides the limits.
struct RegionUsage<'a> {
    allowance: &'a Allowance,
    used: Amounts,
    held: Amounts,
}

impl RegionUsage<'_> {
    /// Returns the region's position in the limit `key`.
    fn party(&self, key: &str) -> Party {
        let Allowance { allotment, report } = self.allowance;
        // A counter that was removed starts again only after the region has removed its own.
        let may_count = allotment.allotted.contains_key(key) || !report.returned.contains_key(key);
        let used = amount(&self.used, key);
        Party {
            is_active: report.used.contains_key(key) && may_count,
            need: used,
            wanted: amount(&report.wanted, key),
            has: amount(&self.held, key).max(used),
            ..Party::default()
        }
    }
}

/// Returns the next allotment for each of `allowances`, given the `demand` in the management group.
pub fn distribute(allowances: &[&Allowance], demand: &Demand) -> Vec<Allotment> {
    let all = total(&demand.consumers);
    // The management group's own usage is what remains after that of the copies which the regions report.
    let mut own = all.clone();
    let mut allotments = Vec::new();
    let mut regions = Vec::new();
    for &allowance in allowances {
        let report = &allowance.report;
        let mut allotted = allowance.allotment.allotted.clone();
        allotted.retain(|key, counter| report.used.contains_key(key) || report.returned.get(key) != Some(&*counter));
        allotments.push(Allotment {
            allotted,
            ..Allotment::default()
        });

        let mut used = allowance.covered(&demand.consumers);
        own = growth(&used, &own);
        raise(&mut used, &report.used);
        regions.push(RegionUsage {
            allowance,
            used,
            held: allowance.held(),
        });
    }

    let announced = allowances.iter().map(|one| &one.report.announced[..]);
    let announced = Vec::from_iter(announced.chain([&demand.announced[..]]));

    for (key, &limit) in &demand.limits {
        let mut parties = Vec::from_iter(regions.iter().map(|region| region.party(key)));
        let need = amount(&own, key);
        let more = amount(&demand.wanted, key).minus(amount(&all, key));
        parties.push(Party {
            is_active: true,
            need,
            wanted: need.plus(more),
            has: need,
            ..Party::default()
        });

        want_announced(key, limit, &announced, &mut parties);
        let fits = parties.iter().map(|p| p.has).fold(Quantity::ZERO, Quantity::plus) <= limit;
        let unit = demand.units.get(key).copied().unwrap_or(Quantity::ONE);
        divide(limit, unit, &mut parties);

        for ((party, allotment), region) in parties.iter().zip(&mut allotments).zip(&regions) {
            if !party.is_active {
                continue;
            }
            // While the parties have more than the limit, nothing more is allotted.
            if fits {
                let has = party.keep.unwrap_or(party.has);
                advance(&mut allotment.allotted, key, has.minus(amount(&region.held, key)));
            }
            if let Some(keep) = party.keep {
                allotment.keep.insert(key.clone(), keep);
            }
            if let Some(ceiling) = party.ceiling {
                allotment.ceiling.insert(key.clone(), ceiling);
            }
        }
    }
    allotments
}

/// Makes each party ask for those of its `announced` groups that fit `limit`, in turns. A waiting request goes first.
fn want_announced(key: &str, limit: Quantity, announced: &[&[Amounts]], parties: &mut [Party]) {
    let mut free = parties.iter().map(|p| p.need).fold(limit, Quantity::minus);
    if parties
        .iter()
        .any(|p| p.wanted > p.need && p.wanted.minus(p.need) <= free)
    {
        return;
    }

    let mut idle = Vec::from_iter(parties.iter_mut().zip(announced).filter(|(p, _)| p.wanted <= p.need));
    for turn in 0..announced.iter().map(|groups| groups.len()).max().unwrap_or(0) {
        for (party, groups) in &mut idle {
            if let Some(more) = groups.get(turn).map(|group| amount(group, key))
                && more <= free
            {
                free = free.minus(more);
                party.wanted = party.wanted.max(party.need).plus(more);
            }
        }
    }
}

/// Divides one limit. The last party is the management group, which can use whatever no region has.
fn divide(limit: Quantity, unit: Quantity, parties: &mut [Party]) {
    let used = parties.iter().map(|p| p.need).fold(Quantity::ZERO, Quantity::plus);
    let taken = parties.iter().map(|p| p.has).fold(Quantity::ZERO, Quantity::plus);
    let mut free = limit.minus(used);
    let mut unheld = limit.minus(taken);
    let mut is_short = used > limit;

    // A request is met entirely or not at all, so that two registries never hold half a machine each.
    let mut waiting = Vec::from_iter(parties.iter_mut().rev().filter(|p| p.is_active && p.wanted > p.need));
    waiting.sort_by_key(|p| p.wanted.minus(p.has));
    for party in waiting {
        let more = party.wanted.minus(party.need);
        let missing = party.wanted.minus(party.has);
        if more > free {
            party.ceiling = Some(party.need.plus(free));
            continue;
        }

        free = free.minus(more);
        party.need = party.wanted;
        if missing <= unheld {
            unheld = unheld.minus(missing);
            party.has = party.has.plus(missing);
        } else {
            is_short = true;
        }
    }

    let Some((management, regions)) = parties.split_last_mut() else {
        return;
    };
    let mut regions = Vec::from_iter(regions.iter_mut().filter(|p| p.is_active));
    // Units that do not divide evenly stay where they are.
    regions.sort_by_key(|p| Reverse(p.has.minus(p.need)));
    let units = if is_short { 0 } else { free.in_units_of(unit) };
    let count = regions.len() as u64 + 1;
    for (index, party) in (0_u64..).zip(&mut regions) {
        let own_units = if index < units % count {
            units / count + 1
        } else {
            units / count
        };
        party.share = unit.times(own_units);
    }
    management.share = unit.times(units / count);

    // Amounts move only if a request cannot be met, the limit is exceeded, or a party is low on its share.
    let is_low = |spare: Quantity, share: Quantity| spare.times(2) < share || spare < share.min(unit);
    let is_uneven = is_low(unheld, management.share) || regions.iter().any(|p| is_low(p.has.minus(p.need), p.share));
    if !(is_short || is_uneven || taken > limit) {
        return;
    }

    unheld = unheld.minus(management.share);
    for party in regions {
        let target = party.need.plus(party.share).minus(used.minus(limit));
        party.keep = (party.has > target).then_some(target);
        if !is_short {
            let more = target.minus(party.has).min(unheld);
            unheld = unheld.minus(more);
            party.has = party.has.plus(more);
        }
    }
}
