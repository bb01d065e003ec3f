//! Decides whether a change fits. Only growth is checked, so a limit that is already exceeded never blocks a change
//! that keeps or lowers its usage.
//!
//! A limit per owner has one balance for each owner. Its *key* names both, as in `user ann requests.cpu`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::access::Owner;
use hanse_api::access::quota::allowance::{Consumer, Demand, total};
use hanse_api::access::quota::{
    Amounts, Exceeded, Holding, Limit, Limits, Scope as Level, add, amount, format_amount, growth,
};
use hanse_api::quantity::Quantity;
use hanse_state::objects::{ObjectError, Objects, Op};

use crate::allowances::{Allowances, Part};
use crate::scope::{Scope, guard};

/// Maximum time for which a request waits after [`Refusal::Short`].
pub const MAX_WAIT: Duration = Duration::from_secs(5);
/// Interval between its attempts.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a refusal is final. Until both the report and the copy of a tenant have arrived, it counts twice.
/// The delay is up to a second shorter, because stored times are truncated.
const REFUSAL_DELAY: Duration = Duration::from_millis(1500);

/// What a feature supplies: the limits of a scope, and what each of its holders uses.
#[derive(Clone, Debug)]
pub struct Count {
    scope: Scope,
    revision: i64,
    limits: Limits,
    /// The usage of each holder, by key.
    holders: BTreeMap<String, Consumer>,
    /// The limits that apply to any of the holders, by key.
    in_use: BTreeMap<String, Limit>,
    /// Names of the limits of which regions get no part, because only the management group admits their usage.
    pub undivided: BTreeSet<String>,
    /// Preconditions for whatever can invalidate the count without a reservation, such as a change of the limits.
    pub unchanged: Vec<Op>,
}

impl Count {
    /// Starts a count. The usage that is added to it must include all commits up to `revision`.
    pub fn new(scope: Scope, revision: i64, limits: Limits) -> Self {
        Self {
            scope,
            revision,
            limits,
            holders: BTreeMap::new(),
            in_use: BTreeMap::new(),
            undivided: BTreeSet::new(),
            unchanged: Vec::new(),
        }
    }

    /// Adds a holder. An amount of zero means that it could use the limit, so its region gets a part in advance.
    pub fn add(&mut self, holder: &str, holding: &Holding) {
        self.add_reported(holder, String::new(), holding);
    }

    /// Adds a holder that a region reports under `id`, so that it does not count twice. See [`Consumer::id`].
    pub fn add_reported(&mut self, holder: &str, id: String, holding: &Holding) {
        let mut used = Amounts::new();
        for limit in self.limits.of_owner(&holding.owner) {
            if let Some(&held) = holding.amounts.get(&limit.name) {
                used.insert(limit.key.clone(), held);
                self.in_use.insert(limit.key.clone(), limit);
            }
        }
        self.holders.insert(holder.to_owned(), Consumer { id, used });
    }
}

/// The state of one limit.
#[derive(Clone, Debug)]
pub struct Balance {
    /// The whole limit.
    pub limit: Limit,
    /// Usage of all holders in this registry.
    pub used: Quantity,
    /// The amount up to which this registry may raise that usage now.
    pub part: Quantity,
    /// The largest part that it could get, if it has asked for more and was refused.
    pub ceiling: Option<Quantity>,
}

/// The reason why a reservation has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The change does not fit a limit.
    Exceeded(Box<Exceeded>),
    /// It does not fit this registry's part, as the message explains. It may fit after [`Ledger::ask`].
    Short(String),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exceeded(exceeded) => write!(f, "{exceeded}"),
            Self::Short(message) => f.write_str(message),
        }
    }
}

/// What a feature knows about future usage, for [`Ledger::rebalance`].
#[derive(Clone, Debug, Default)]
pub struct Needs {
    /// The smallest useful part of each limit, by name, if that is not 1.
    pub units: Amounts,
    /// The growth that a controller waits for, by key. Requests use [`Ledger::ask`] instead.
    pub waiting: Amounts,
}

/// The limits of one scope, their usage, and the parts that regions hold, as one registry sees them. It is built for
/// one transaction.
#[derive(Debug)]
pub struct Ledger {
    count: Count,
    allowances: Allowances,
    part: Part,
    /// Usage by key. What a holder frees is available only to the next count.
    used: Amounts,
    /// The parts to ask for, by key.
    wanted: Amounts,
}

impl Ledger {
    /// Returns the ledger for a count. The `allowances` of its scope must not be older than the count's revision, and
    /// must not be read after the usage.
    pub fn new(count: Count, allowances: Allowances) -> Self {
        let consumers = Vec::from_iter(count.holders.values().cloned());
        Self {
            part: allowances.part(&consumers),
            used: total(&consumers),
            wanted: Amounts::new(),
            count,
            allowances,
        }
    }

    /// Returns a ledger in which no region holds anything.
    pub fn undivided(count: Count) -> Self {
        Self::new(count, Allowances::default())
    }

    /// Returns the balance of each limit that applies to the holders of `owner`.
    pub fn balances(&self, owner: &Owner) -> Vec<Balance> {
        let own = self.allowances.own();
        let balance = |limit: Limit| Balance {
            used: amount(&self.used, &limit.key),
            part: if self.count.undivided.contains(&limit.name) {
                limit.max
            } else {
                self.part.of(&limit)
            },
            ceiling: own.and_then(|own| own.allotment.ceiling.get(&limit.key).copied()),
            limit,
        };
        self.count.limits.of_owner(owner).into_iter().map(balance).collect()
    }

    /// Returns the most of `name` that a holder can have now, including what it has.
    pub fn available(&self, holder: &str, owner: &Owner, name: &str) -> Quantity {
        let mut most = Quantity::MAX;
        for balance in self.balances(owner).iter().filter(|balance| balance.limit.name == name) {
            let key = &balance.limit.key;
            // Sums saturate, so the usage of the others cannot be derived from the total.
            let others = self.count.holders.iter().filter(|(other, _)| *other != holder);
            let of_others = others.map(|(_, other)| amount(&other.used, key));
            let within_limit = of_others.fold(balance.limit.max, Quantity::minus);

            let within_part = balance.part.minus(balance.used).plus(self.held(holder, key));
            most = most.min(within_limit).min(within_part);
        }
        most
    }

    /// Checks that the whole limits permit a holder to have `after`.
    ///
    /// # Errors
    ///
    /// Returns the first limit that would be exceeded.
    pub fn check(&self, holder: &str, after: &Holding) -> Result<(), Box<Exceeded>> {
        for balance in self.balances(&after.owner) {
            let requested = self.requested(holder, after, &balance.limit);
            fit(&balance.limit, balance.used, requested)?;
        }
        Ok(())
    }

    /// Changes what a holder has to `after`, if that fits the limits and this registry's part of them. The reservation
    /// takes effect when the caller commits its change together with [`Self::guard`].
    ///
    /// # Errors
    ///
    /// Returns the reason why it does not fit. The caller should then call [`Self::ask`].
    pub fn reserve(&mut self, holder: &str, after: &Holding, now: Timestamp) -> Result<(), Refusal> {
        self.check(holder, after).map_err(Refusal::Exceeded)?;

        let mut shortage = None;
        for balance in self.balances(&after.owner) {
            let requested = self.requested(holder, after, &balance.limit);
            let needed = balance.used.plus(requested);
            if requested == Quantity::ZERO || needed <= balance.part {
                continue;
            }

            // If the owner of the limit has refused to allot more, the change exceeds the limit and must not wait.
            if let Some(ceiling) = balance.ceiling
                && self.is_refusal_final(&balance.limit.key, now)
            {
                let used_elsewhere = balance.limit.max.minus(ceiling);
                fit(&balance.limit, balance.used.plus(used_elsewhere), requested).map_err(Refusal::Exceeded)?;
            }

            self.want(&balance, needed);
            shortage.get_or_insert_with(|| describe_shortage(&balance, requested));
        }
        if let Some(message) = shortage {
            return Err(Refusal::Short(message));
        }

        self.charge(holder, after);
        Ok(())
    }

    /// Changes what a holder has to `after` without a check, for a change that must never be refused.
    pub fn charge(&mut self, holder: &str, after: &Holding) {
        let before = self.count.holders.remove(holder).unwrap_or_default();
        add(&mut self.used, &growth(&before.used, &self.count.limits.by_key(after)));
        self.count.add_reported(holder, before.id, after);
    }

    /// Returns the operations that belong in the transaction that raises usage. They fail if the count is out of date.
    pub fn guard(&self) -> Vec<Op> {
        let mut ops = guard([&self.count.scope], self.count.revision);
        ops.extend_from_slice(&self.count.unchanged);
        ops
    }

    /// Asks the other registries for what [`Self::reserve`] has lacked, if anything. After a conflict, the caller's
    /// next attempt asks again.
    ///
    /// # Errors
    ///
    /// Returns the error of the store.
    pub async fn ask(&self, objects: &Objects, now: Timestamp) -> Result<(), ObjectError> {
        if self.wanted.is_empty() {
            return Ok(());
        }

        let request = self.allowances.update_report(|own| {
            for (key, needed) in &self.wanted {
                own.report.wanted.insert(key.clone(), *needed);
                own.report.deadlines.insert(key.clone(), now.plus(MAX_WAIT));
            }
        })?;

        // The audit event of the caller belongs to its own commit.
        let objects = Objects::new(Arc::clone(objects.store()));
        match objects.commit(Vec::from_iter(request)).await {
            Ok(_) | Err(ObjectError::PreconditionFailed { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the transaction that moves parts of the limits between registries. In the management group, it allots
    /// and recalls parts. In a region, it reports usage and returns what is not needed. It is empty if there is nothing
    /// to do. Giving a part away is a reservation for another registry, and has the same guard as any other.
    ///
    /// # Errors
    ///
    /// Returns an error if an object cannot be encoded.
    pub fn rebalance(&self, needs: &Needs, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
        let mut demand = Demand {
            consumers: self.count.holders.values().cloned().collect(),
            ..Demand::default()
        };

        // A region can need a limit of the whole scope that no holder in this registry uses.
        let common = self.count.limits.of_project();
        for limit in common.iter().chain(self.count.in_use.values()) {
            if self.count.undivided.contains(&limit.name) {
                continue;
            }

            let key = &limit.key;
            demand.limits.insert(key.clone(), limit.max);
            if let Some(&unit) = needs.units.get(&limit.name) {
                demand.units.insert(key.clone(), unit);
            }
            if let Some(&more) = needs.waiting.get(key) {
                demand.wanted.insert(key.clone(), amount(&self.used, key).plus(more));
            }
        }

        let mut guard = self.guard();
        guard.push(Scope::take_backs().unchanged_since(self.count.revision));
        self.allowances.step(demand, guard, now)
    }

    fn held(&self, holder: &str, key: &str) -> Quantity {
        let holder = self.count.holders.get(holder);
        holder.map_or(Quantity::ZERO, |holder| amount(&holder.used, key))
    }

    /// Returns the amount by which `after` raises a holder's usage of `limit`.
    fn requested(&self, holder: &str, after: &Holding, limit: &Limit) -> Quantity {
        amount(&after.amounts, &limit.name).minus(self.held(holder, &limit.key))
    }

    /// Returns true if the request for `key` was made at least [`REFUSAL_DELAY`] ago.
    fn is_refusal_final(&self, key: &str, now: Timestamp) -> bool {
        let deadline = self.allowances.own().and_then(|own| own.report.deadlines.get(key));
        deadline.is_some_and(|deadline| *deadline <= now.plus(MAX_WAIT - REFUSAL_DELAY))
    }

    /// Notes what to ask for. The smallest request goes first, so that one that can never fit does not delay others.
    fn want(&mut self, balance: &Balance, needed: Quantity) {
        let key = &balance.limit.key;
        let reported = self.allowances.own().and_then(|own| own.report.wanted.get(key));
        let asked = self.wanted.get(key).or(reported).copied();

        if asked.is_none_or(|asked| asked <= balance.part || asked > needed) {
            self.wanted.insert(key.clone(), needed);
        }
    }
}

/// Reserves one more object in a `scope` that may have `max`, and had `used` at `revision`. Returns the operations that
/// belong in the transaction that creates it, or `None` if it does not fit.
pub fn reserve_one(scope: Scope, revision: i64, used: usize, max: u64) -> Option<Vec<Op>> {
    let objects = |number: u64| Amounts::from([("objects".to_owned(), Quantity::whole(number))]);

    let mut count = Count::new(scope, revision, Limits::shared(objects(max)));
    count.add("stored objects", &Holding::unowned(objects(used as u64)));

    let ledger = Ledger::undivided(count);
    ledger.check("new object", &Holding::unowned(objects(1))).ok()?;
    Some(ledger.guard())
}

/// Checks a change against a tenant cluster's own limits. They have only one holder, and so need no ledger.
///
/// # Errors
///
/// Returns the first limit that would be exceeded.
pub fn check_tenant(limits: &Amounts, before: &Amounts, after: &Amounts) -> Result<(), Box<Exceeded>> {
    for limit in Level::Tenant.limits(limits) {
        let used = amount(before, &limit.name);
        fit(&limit, used, amount(after, &limit.name).minus(used))?;
    }
    Ok(())
}

fn fit(limit: &Limit, used: Quantity, requested: Quantity) -> Result<(), Box<Exceeded>> {
    if requested == Quantity::ZERO || used.plus(requested) <= limit.max {
        return Ok(());
    }

    Err(Box::new(Exceeded {
        scope: limit.scope.clone(),
        name: limit.name.clone(),
        requested,
        used,
        limit: limit.max,
    }))
}

fn describe_shortage(balance: &Balance, requested: Quantity) -> String {
    let Limit { scope, name, .. } = &balance.limit;
    let requested = format_amount(name, requested);
    let free = format_amount(name, balance.part.minus(balance.used));
    format!(
        "exceeded quota: {scope}, requested: {name}={requested}, available here: {name}={free}; the rest is set aside \
         for other regions, which need it or cannot be reached; see `hanse quota`, and try again later"
    )
}
