//! The limits of an occupancy as sums, so that they can be divided between regions.

use super::stock::{FOREVER, Stock};
use super::{Limit, Occupancy};
use crate::blocker::Blocker;
use crate::machine::whole_units;
use hanse_api::access::Project;
use hanse_api::access::quota::{Amounts, is_gpu_limit, node_amounts};
use hanse_api::nodes::NodeType;
use hanse_api::nodes::claim::Allocation;
use hanse_api::quantity::Quantity;

/// Prefixes of the keys of the limits that all projects share.
const CAPACITY: &str = "capacity/";
const UNRESERVED: &str = "unreserved/";

/// What is left for one registry of the limits that it shares with others.
#[derive(Clone, Debug, Default)]
pub struct Shares {
    /// What it may allocate now.
    pub allotted: Amounts,
    /// The most that it could get of those limits that the others are known to have used up.
    pub obtainable: Amounts,
}

/// Limits, and their usage.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The whole limits.
    pub limits: Amounts,
    /// What the claims of the occupancy use.
    pub used: Amounts,
}

impl Totals {
    fn insert(&mut self, key: String, limit: u64, used: u64) {
        self.limits.insert(key.clone(), Quantity::whole(limit));
        self.used.insert(key, Quantity::whole(used));
    }
}

impl Stock {
    /// Returns the limits that protect reservations: the key, the machines, and the projects that do not count. One is
    /// for the projects without a reservation, and one for those together with each project that has one.
    fn unreserved(&self) -> Vec<(String, u64, Vec<&str>)> {
        let name = &self.node_type;
        let reserved = self.reserved(FOREVER);
        let rest = self.reservable.usable.saturating_sub(reserved.values().sum());
        let limits = reserved
            .clone()
            .into_iter()
            .chain([("", 0)])
            .filter_map(|(project, own)| {
                let exempt = Vec::from_iter(reserved.keys().copied().filter(|other| *other != project));
                (!exempt.is_empty()).then(|| (format!("{UNRESERVED}{name}/{project}"), rest + own, exempt))
            });
        limits.collect()
    }
}

impl Occupancy {
    /// Returns an occupancy that permits new machines only within `shares`.
    #[must_use]
    pub fn with_shares(&self, shares: Shares) -> Self {
        Self { shares, ..self.clone() }
    }

    /// Returns the quotas on the machines of `project`.
    pub fn project_totals(&self, project: &Project) -> Totals {
        let mut totals = Totals::default();
        for (key, limit) in project.quotas().node_limits() {
            let used = self.usage.quota_use(project.name(), &key);
            totals.insert(key, whole_units(limit), used);
        }
        totals
    }

    /// Returns the capacities of `types`, and what reservations leave of them.
    pub fn fleet_totals(&self, types: &[&NodeType]) -> Totals {
        let mut totals = Totals::default();
        for (name, limit) in types.iter().filter_map(|t| Some((t.name(), t.spec.max_capacity?))) {
            totals.insert(format!("{CAPACITY}{name}"), limit.into(), self.usage.claimed(name));
        }
        for (name, stock) in &self.stocks {
            for (key, limit, exempt) in stock.unreserved() {
                let projects = self.usage.projects.keys().filter(|p| !exempt.contains(&p.as_str()));
                totals.insert(key, limit, projects.map(|p| self.usage.claimed_by(p, name)).sum());
            }
        }
        totals
    }

    /// Returns what a machine of `project` takes of each limit that may be in [`Totals`].
    pub fn amounts(&self, project: &str, provider: &str, machine: &Allocation) -> Amounts {
        let mut amounts = node_amounts(provider, &machine.gpu_model, machine.gpus);
        amounts.insert(format!("{CAPACITY}{}", machine.node_type), Quantity::ONE);
        if let Some(stock) = self.stocks.get(&machine.node_type) {
            let limits = stock.unreserved().into_iter();
            let limits = limits.filter(|(.., exempt)| !exempt.contains(&project));
            amounts.extend(limits.map(|(key, ..)| (key, Quantity::ONE)));
        }
        amounts
    }

    /// Returns the limits that follow from the shares. Those that are used up come first.
    pub(super) fn share_limits(&self, project: &str, provider: &str, machine: &Allocation) -> Vec<Limit> {
        let mut limits = Vec::new();
        let both = [(true, &self.shares.obtainable), (false, &self.shares.allotted)];
        for (is_used_up, left) in both.into_iter().filter(|(_, left)| !left.is_empty()) {
            for (key, amount) in self.amounts(project, provider, machine) {
                limits.extend(left.get(&key).map(|left| Limit {
                    key: format!("share/{is_used_up}/{key}"),
                    total: u64::MAX,
                    remaining: whole_units(*left),
                    amount: whole_units(amount),
                    blocker: blocker(&key, machine, is_used_up),
                }));
            }
        }
        limits
    }
}

fn blocker(key: &str, machine: &Allocation, is_used_up: bool) -> Blocker {
    let (reason, what) = if key.starts_with(CAPACITY) {
        ("NoCapacity", format!("the machines of node type {}", machine.node_type))
    } else if key.starts_with(UNRESERVED) {
        (
            "GpusReserved",
            format!("the unreserved machines of node type {}", machine.node_type),
        )
    } else if is_gpu_limit(key) {
        ("GpuQuotaExceeded", format!("the project's quota {key}"))
    } else {
        ("NodeQuotaExceeded", format!("the project's quota {key}"))
    };
    if is_used_up {
        let remedy = "wait for them to be released, or ask an administrator for more";
        return Blocker::new(reason, format!("other nodes use the rest of {what}; {remedy}"));
    }
    let message = format!(
        "the rest of {what} is set aside for use elsewhere, and has been requested; if this lasts, a region is cut \
         off, so check `hanse status`, or release other nodes here"
    );
    Blocker::new("WaitingForAllowance", message)
}
