//! Reads and writes the allowances of `hanse_api::access::quota::allowance`, for any scope.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::access::Owner;
use hanse_api::access::quota::allowance::{
    Allotment, Allowance, AllowanceReport, Consumer, Demand, Report, StoredAllotment, distribute, parse_name, total,
};
use hanse_api::access::quota::{Amounts, Limit, add, amount, growth, raise};
use hanse_api::fleet::delegation::{Delegation, HEARTBEAT_INTERVAL, RegionalRegistry, RegistryHeartbeat};
use hanse_api::kinds::{
    ALLOTMENTS, ALLOWANCE_REPORTS, KindName, PLATFORM_NAMESPACE, REGIONAL_REGISTRIES, REGISTRY_HEARTBEATS,
};
use hanse_api::quantity::Quantity;
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::simulation::is_planted;
use hanse_controller::{Delta, KindCache};
use hanse_state::GroupId;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use serde::Serialize;

use crate::scope::{Class, Scope};

/// Age of its last heartbeat from which a region gets no new allotment, which it could neither use nor return.
const SILENT_AFTER: Duration = Duration::from_secs(8);

/// What the other registries leave of the limits for the holders in this one.
#[derive(Debug)]
pub(crate) enum Part {
    /// A region may use these amounts.
    Only(Amounts),
    /// The management group may use everything but these amounts.
    AllBut(Amounts),
}

impl Part {
    pub(crate) fn of(&self, limit: &Limit) -> Quantity {
        match self {
            Self::Only(usable) => amount(usable, &limit.key).min(limit.max),
            Self::AllBut(withheld) => limit.max.minus(amount(withheld, &limit.key)),
        }
    }
}

/// An allowance, and the revisions of its two objects.
#[derive(Clone, Debug, Default)]
struct Entry {
    allowance: Allowance,
    allotment_revision: Option<i64>,
    report_revision: Option<i64>,
    /// Time of the region's last heartbeat.
    synced_at: Option<Timestamp>,
}

impl Entry {
    fn is_silent(&self, now: Timestamp) -> bool {
        self.synced_at.is_some_and(|time| time.plus(SILENT_AFTER) <= now)
    }

    /// Returns the allowance after the `planned` allotment. A region that sends heartbeats may only be offered it.
    fn with_allotment(&self, planned: Allotment) -> Allowance {
        let allotment = if self.synced_at.is_some() {
            let offer_id = self.allotment_revision.unwrap_or(0);
            self.allowance.allot_or_offer(planned, offer_id)
        } else {
            planned
        };

        Allowance {
            allotment,
            report: self.allowance.report.clone(),
        }
    }
}

/// The allowances for the limits of one scope, as one registry sees them.
#[derive(Clone, Debug, Default)]
pub struct Allowances {
    /// The store group of a regional registry.
    registry: Option<u32>,
    namespace: String,
    source: &'static str,
    /// The regions of all registries, by the name of their allowance in the current generation.
    regions: BTreeMap<String, String>,
    /// Revision of the latest change of those registries.
    revision: Option<i64>,
    entries: BTreeMap<String, Entry>,
    /// Name of this registry's own entry. That of the management group holds only its requests.
    own: Option<String>,
}

/// Returns the store group of `objects`, unless that is the management group.
pub fn registry_of(objects: &Objects) -> Option<u32> {
    let group = objects.store().machine().group();
    (group > GroupId::TENANTS).then_some(group.0)
}

/// Returns the ID under which a region reports a tenant. The management group admits changes of the `owner` and of the
/// `version` from its own part of the quota, so the region's report must not cover them before it has seen them.
pub fn consumer_id(name: &str, delegation: Option<Delegation>, owner: &Owner, version: &str) -> String {
    let Owner { user, team } = owner;
    delegation.map_or_else(String::new, |d| {
        format!("{name}/{}/{user}/{team}/{version}", d.since.as_millis())
    })
}

/// Returns the write after which no allotment that was planned earlier can commit. It belongs in the commit that takes
/// a tenant back, because such an allotment may be meant for that tenant's usage.
pub fn fence_allotments() -> Op {
    Scope::take_backs().advance()
}

/// Returns the transaction with which a region gives back all allowances that a tenant in `namespace` can have used.
/// It belongs after the management group has taken the tenant back and all earlier allotments have arrived, and before
/// the region stops counting the tenant. The region could otherwise use that amount a second time.
///
/// # Errors
///
/// Returns an error if an object cannot be read or decoded.
pub async fn surrender(objects: &Objects, namespace: &str) -> Result<Vec<Op>, ObjectError> {
    // Catch up, because the allowances are read from the local replica.
    objects.revision().await?;

    let of_project = Class::DIVIDED.map(|class| Scope::new(class, namespace));
    let capacities = Scope::new(Class::Nodes, PLATFORM_NAMESPACE);

    let mut ops = Vec::new();
    for scope in of_project.into_iter().chain([capacities]) {
        let allowances = Allowances::load(objects, &scope).await?;
        if let Some(report) = allowances.update_report(|own| own.report = own.surrender())? {
            ops.push(report);
            ops.push(scope.advance());
        }
    }
    Ok(ops)
}

impl Allowances {
    fn new<'a>(
        registry: Option<u32>,
        scope: &Scope,
        registries: impl Iterator<Item = (&'a RegionalRegistry, i64)>,
    ) -> Self {
        let source = scope.class.name();
        // An allowance is named `<source>.<group>.<generation>`. The management group has 0 for both numbers.
        let mut own = registry.is_none().then(|| format!("{source}.0.0"));
        let mut regions = BTreeMap::new();
        let mut revision = None::<i64>;
        for (RegionalRegistry { spec, .. }, written) in registries {
            revision = revision.max(Some(written));
            let name = format!("{source}.{}.{}", spec.group, spec.generation);
            if registry == Some(spec.group) {
                own = Some(name.clone());
            }
            regions.insert(name, spec.region.clone());
        }

        Self {
            registry,
            namespace: scope.name.clone(),
            source,
            regions,
            revision,
            entries: BTreeMap::new(),
            own,
        }
    }

    /// Returns the entry for `name`, which is created if necessary, unless the name is of another class of scope.
    fn entry(&mut self, name: &str) -> Option<&mut Entry> {
        let (source, _, _) = parse_name(name)?;
        if source != self.source {
            return None;
        }
        Some(self.entries.entry(name.to_owned()).or_default())
    }

    fn insert_allotment(&mut self, name: &str, allotment: Allotment, revision: i64) {
        if let Some(entry) = self.entry(name) {
            entry.allowance.allotment = allotment;
            entry.allotment_revision = Some(revision);
        }
    }

    fn insert_report(&mut self, name: &str, report: Report, revision: i64) {
        if let Some(entry) = self.entry(name) {
            entry.allowance.report = report;
            entry.report_revision = Some(revision);
        }
    }

    fn insert_heartbeat(&mut self, group: &str, synced_at: Timestamp) {
        let group = group.parse::<u32>().ok();
        for (name, entry) in &mut self.entries {
            if parse_name(name).map(|(_, group, _)| group) == group {
                entry.synced_at = Some(synced_at);
            }
        }
    }

    /// Returns when to repeat a step at `now` although nothing changes: a request expires, or a region may be back.
    pub fn next_step(&self, now: Timestamp) -> Option<Timestamp> {
        let deadlines = self.own().into_iter().flat_map(|own| own.report.deadlines.values());
        let next_deadline = deadlines.copied().filter(|deadline| *deadline > now).min();
        if !self.entries.values().any(|entry| entry.is_silent(now)) {
            return next_deadline;
        }

        let next_heartbeat = now.plus(HEARTBEAT_INTERVAL);
        Some(next_deadline.map_or(next_heartbeat, |deadline| deadline.min(next_heartbeat)))
    }

    /// Reads the allowances from the local replica.
    ///
    /// # Errors
    ///
    /// Returns an error if an object cannot be read or decoded.
    pub async fn load(objects: &Objects, scope: &Scope) -> Result<Self, ObjectError> {
        let namespace = scope.name.as_str();
        let reports = objects
            .api::<AllowanceReport>()
            .within(namespace)
            .local()
            .list()
            .await?;
        let allotments = objects
            .api::<StoredAllotment>()
            .within(namespace)
            .local()
            .list()
            .await?;
        // These come last, so that an allowance of a new generation does not look like one of an old generation.
        let registries = objects.api::<RegionalRegistry>().local().list().await?;

        let registries = registries.iter().map(|stored| (&stored.object, stored.revision));
        let mut loaded = Self::new(registry_of(objects), scope, registries);
        for stored in allotments {
            loaded.insert_allotment(&stored.key.name, stored.object.spec, stored.revision);
        }
        for stored in reports {
            loaded.insert_report(&stored.key.name, stored.object.spec, stored.revision);
        }

        if !loaded.entries.is_empty() {
            let heartbeats = objects.api::<RegistryHeartbeat>().local().list().await?;
            for stored in heartbeats {
                loaded.insert_heartbeat(&stored.key.name, stored.object.spec.synced_at);
            }
        }
        Ok(loaded)
    }

    /// Returns true if this registry can use the whole limits, because no region has a part of them.
    pub fn is_undivided(&self) -> bool {
        self.registry.is_none() && self.entries.is_empty()
    }

    /// Returns the allowance of this registry.
    pub fn own(&self) -> Option<&Allowance> {
        Some(&self.entries.get(self.own.as_ref()?)?.allowance)
    }

    /// Returns each allowance that is in force, with the name of its region.
    pub fn by_region(&self) -> impl Iterator<Item = (&String, &Allowance)> {
        self.regions
            .iter()
            .filter_map(|(name, region)| Some((region, &self.entries.get(name)?.allowance)))
    }

    /// Returns the part of the limits that is left for the sum of this registry's `consumers`.
    pub(crate) fn part(&self, consumers: &[Consumer]) -> Part {
        if self.registry.is_some() {
            return Part::Only(self.own().map(Allowance::usable).unwrap_or_default());
        }

        let reclaims_early = || planted(Bug::EarlyReclaim) || is_planted(Bug::EarlyReclaim);
        let mut withheld = Amounts::new();
        for Entry { allowance, .. } in self.entries.values() {
            if allowance.allotment.keep.is_empty() || !reclaims_early() {
                add(&mut withheld, &allowance.withheld(consumers));
            }
        }
        Part::AllBut(withheld)
    }

    fn key(&self, kind: &KindName, name: &str) -> ObjectKey {
        ObjectKey::new(kind, &self.namespace, name)
    }

    /// Returns the operation that asks for parts that will be needed soon, unless that is done already. Each of the
    /// `groups` is allotted entirely or not at all, and the most urgent comes first.
    ///
    /// # Errors
    ///
    /// Returns an error if the report cannot be encoded.
    pub fn announce(&self, groups: Vec<Amounts>) -> Result<Option<Op>, ObjectError> {
        self.update_report(|own| own.report.announced = groups)
    }

    /// Returns the operation that changes this registry's report, unless `change` leaves it as it is.
    pub(crate) fn update_report(&self, change: impl FnOnce(&mut Allowance)) -> Result<Option<Op>, ObjectError> {
        let Some(name) = &self.own else { return Ok(None) };
        let old = self.entries.get(name).cloned().unwrap_or_default();
        let mut new = old.allowance.clone();
        change(&mut new);

        let key = self.key(&ALLOWANCE_REPORTS, name);
        write(key, &old.allowance.report, &new.report, old.report_revision)
    }

    /// Returns the transaction of [`crate::Ledger::rebalance`]. It includes `guard` only if something is given away.
    pub(crate) fn step(&self, demand: Demand, guard: Vec<Op>, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
        if self.registry.is_some() {
            self.step_in_region(&demand, guard, now)
        } else {
            self.step_in_management_group(demand, guard, now)
        }
    }

    /// Reports the region's usage, and returns what it does not need.
    fn step_in_region(&self, demand: &Demand, guard: Vec<Op>, now: Timestamp) -> Result<Vec<Op>, ObjectError> {
        let mut gives_away = false;
        let report = self.update_report(|own| {
            let held = own.held();
            let charged = own.charged();
            own.report = own.settle(demand, now);

            let is_charged_less = !growth(&own.charged(), &charged).is_empty();
            gives_away = own.held() != held || is_charged_less;
        })?;

        let mut ops = Vec::from_iter(report);
        if gives_away {
            ops.extend(guard);
        }
        Ok(ops)
    }

    /// Divides the limits between the management group and the regions that it hears from.
    fn step_in_management_group(
        &self,
        mut demand: Demand,
        guard: Vec<Op>,
        now: Timestamp,
    ) -> Result<Vec<Op>, ObjectError> {
        // The management group keeps its own requests in a report too.
        let report = self.update_report(|own| {
            own.report.forget_requests(&total(&demand.consumers), now);
            raise(&mut demand.wanted, &own.report.wanted);
            demand.announced.clone_from(&own.report.announced);
        })?;
        let mut ops = Vec::from_iter(report);

        let mut reachable = Vec::new();
        for (name, entry) in &self.entries {
            if self.own.as_ref() == Some(name) {
                continue;
            }

            if !self.regions.contains_key(name) {
                ops.extend(self.delete_void(name, entry));
            } else if entry.is_silent(now) {
                // A silent region keeps what it has, so the others divide only the rest.
                let withheld = entry.allowance.withheld(&demand.consumers);
                for (key, limit) in &mut demand.limits {
                    *limit = limit.minus(amount(&withheld, key));
                }
            } else {
                reachable.push((name, entry));
            }
        }

        let allowances = Vec::from_iter(reachable.iter().map(|(_, entry)| &entry.allowance));
        let mut gives_away = false;
        for ((name, entry), planned) in reachable.into_iter().zip(distribute(&allowances, &demand)) {
            let next = entry.with_allotment(planned);
            ops.extend(self.update_allotment(name, entry, &next.allotment)?);
            gives_away |= next.held() != entry.allowance.held();
        }

        if gives_away {
            ops.extend(guard);
            ops.push(self.same_registries());
        }
        Ok(ops)
    }

    /// Returns the operations that delete the allowance of a generation that has ended.
    fn delete_void(&self, name: &str, entry: &Entry) -> Vec<Op> {
        // A cache may have a report before it has the generation of that report.
        let mut ops = vec![self.same_registries()];

        if let Some(expected) = entry.allotment_revision {
            let key = self.key(&ALLOTMENTS, name);
            ops.push(Op::Delete { key, expected });
        }
        if let Some(expected) = entry.report_revision {
            let key = self.key(&ALLOWANCE_REPORTS, name);
            ops.push(Op::Delete { key, expected });
        }
        ops
    }

    /// Returns the operation that gives a region `allotment`, unless it has that already.
    fn update_allotment(&self, name: &str, entry: &Entry, allotment: &Allotment) -> Result<Option<Op>, ObjectError> {
        let old = &entry.allowance.allotment;
        let op = write(self.key(&ALLOTMENTS, name), old, allotment, entry.allotment_revision)?;

        if allotment != old {
            let Report { used, wanted, .. } = &entry.allowance.report;
            tracing::debug!(namespace = self.namespace, %name, ?used, ?wanted, ?allotment, "changing an allowance");
        }
        Ok(op)
    }

    /// Returns the precondition that no registry has begun a new generation since these allowances were read.
    fn same_registries(&self) -> Op {
        Op::none_modified_since(&REGIONAL_REGISTRIES, "", self.revision.unwrap_or(0))
    }
}

/// Returns the operation that replaces `old` with `new`, if they differ. An empty object is not stored.
fn write<T: Serialize + Default + PartialEq>(
    key: ObjectKey,
    old: &T,
    new: &T,
    revision: Option<i64>,
) -> Result<Option<Op>, ObjectError> {
    if *new == T::default() {
        return Ok(revision.map(|expected| Op::Delete { key, expected }));
    }
    if new == old {
        return Ok(None);
    }

    Op::put(key, &serde_json::json!({ "spec": new }), revision).map(Some)
}

/// The part of a cache from which [`Allowances`] are read.
#[derive(Debug, Default)]
pub struct AllowanceCache {
    registries: KindCache<RegionalRegistry>,
    allotments: KindCache<StoredAllotment>,
    reports: KindCache<AllowanceReport>,
    heartbeats: KindCache<RegistryHeartbeat>,
}

impl AllowanceCache {
    /// Applies a change of `ALLOTMENTS`, `ALLOWANCE_REPORTS` or `REGIONAL_REGISTRIES`. The last of these affects
    /// all namespaces. It also takes `REGISTRY_HEARTBEATS`, which need no step.
    pub fn apply(&mut self, delta: &Delta) {
        if delta.kind == REGIONAL_REGISTRIES {
            self.registries.apply(delta);
        } else if delta.kind == REGISTRY_HEARTBEATS {
            self.heartbeats.apply(delta);
        } else if delta.kind == ALLOTMENTS {
            self.allotments.apply(delta);
        } else {
            self.reports.apply(delta);
        }
    }

    /// Returns the namespace of each allotment and report of `class`.
    pub fn namespaces(&self, class: Class) -> Vec<String> {
        let all = self
            .allotments
            .object_refs()
            .into_iter()
            .chain(self.reports.object_refs());
        let of_source = all.filter(|key| parse_name(&key.name).is_some_and(|(source, _, _)| source == class.name()));
        of_source.map(|key| key.namespace).collect()
    }

    /// Returns the allowances of `scope`. `registry` is `None` in the management group.
    pub fn get(&self, registry: Option<u32>, scope: &Scope) -> Allowances {
        let registries = self
            .registries
            .iter()
            .map(|(_, cached)| (&*cached.object, cached.revision));
        let mut allowances = Allowances::new(registry, scope, registries);

        let namespace = scope.name.as_str();
        let allotments = self.allotments.of_namespace(namespace);
        for (key, cached) in self.allotments.refs_in(namespace).zip(allotments) {
            allowances.insert_allotment(&key.name, cached.object.spec.clone(), cached.revision);
        }
        let reports = self.reports.of_namespace(namespace);
        for (key, cached) in self.reports.refs_in(namespace).zip(reports) {
            allowances.insert_report(&key.name, cached.object.spec.clone(), cached.revision);
        }

        for (key, cached) in self.heartbeats.iter() {
            allowances.insert_heartbeat(&key.name, cached.object.spec.synced_at);
        }
        allowances
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::{Rng, SeededRng};

    const KEY: &str = "gpus";

    fn gpus(count: u64) -> Amounts {
        [(KEY.to_owned(), Quantity::whole(count))].into()
    }

    /// Two regions and, last, the management group.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Fleet {
        limit: u64,
        /// `None` without tenants.
        used: [Option<u64>; 3],
        wanted: [u64; 3],
        regions: [Allowance; 2],
        copies: [Allowance; 2],
    }

    impl Fleet {
        fn demand(&self, side: usize) -> Demand {
            let id = String::new();
            let used = self.used[side].map(gpus).unwrap_or_default();
            Demand {
                limits: gpus(self.limit),
                consumers: vec![Consumer { id, used }],
                wanted: gpus(self.wanted[side]),
                ..Demand::default()
            }
        }

        fn step(&mut self, step: u64) {
            let side = usize::from(step % 2 == 1);
            match step % 7 {
                0 | 1 => {
                    self.regions[side].report = self.regions[side].settle(&self.demand(side), Timestamp::default())
                }
                2 | 3 => self.copies[side].report = self.regions[side].report.clone(),
                4 | 5 => self.regions[side].allotment = self.copies[side].allotment.clone(),
                _ => {
                    let allotments = distribute(&self.copies.each_ref(), &self.demand(2));
                    self.copies
                        .iter_mut()
                        .zip(allotments)
                        .for_each(|(copy, allotment)| copy.allotment = allotment);
                }
            }
        }

        fn most(&self, side: usize) -> u64 {
            let count = |amounts: Amounts| amount(&amounts, KEY).in_units_of(Quantity::ONE);
            let withheld: u64 = self.copies.iter().map(|copy| count(copy.withheld(&[]))).sum();
            self.regions
                .get(side)
                .map_or(self.limit.saturating_sub(withheld), |own| count(own.usable()))
        }

        fn converge(&mut self) {
            (0..98).for_each(|step| self.step(step));
            let idle = self.clone();
            (0..28).for_each(|step| self.step(step));
            assert_eq!(*self, idle);
        }
    }

    #[test]
    fn announced_pods_get_an_allowance_if_they_fit_and_no_request_waits() {
        let mut fleet = Fleet {
            limit: 12,
            used: [Some(0), Some(0), Some(2)],
            ..Fleet::default()
        };
        fleet.converge();
        fleet.regions[0].report.announced = vec![gpus(4), gpus(7), gpus(6)];
        fleet.converge();
        assert_eq!(fleet.most(0), 10);
        fleet.wanted[1] = 10;
        fleet.converge();
        assert_eq!(fleet.most(1), 10);
    }

    #[test]
    fn allowances_never_exceed_the_limit_and_follow_demand() {
        for seed in 0..40 {
            let rng = SeededRng::new(seed);
            let mut fleet = Fleet::default();
            let pick = |count: u64| (rng.unit() * count as f64) as u64;
            fleet.limit = 1 + pick(20);
            for _ in 0..600 {
                let side = pick(3) as usize;
                let count = pick(fleet.limit + 1);
                match pick(16) {
                    0 | 1 => fleet.used[side] = Some(count.min(fleet.most(side))),
                    2 => fleet.used[side] = None,
                    3 => fleet.wanted[side] = count,
                    4 if side < 2 => fleet.regions[side].report = fleet.regions[side].surrender(),
                    _ => fleet.step(pick(7)),
                }
                let possible = (0..3).map(|side| fleet.most(side).max(fleet.used[side].unwrap_or(0)));
                assert!(possible.sum::<u64>() <= fleet.limit, "seed {seed}: {fleet:?}");
            }
            fleet.converge();
            (fleet.used, fleet.limit) = ([Some(0); 3], 3 + pick(20));
            for side in 0..3 {
                fleet.wanted = [0; 3];
                fleet.converge();
                assert!((0..3).all(|side| fleet.most(side) > 0), "seed {seed}: {fleet:?}");
                fleet.wanted[side] = fleet.limit;
                fleet.converge();
                assert_eq!(fleet.most(side), fleet.limit, "seed {seed}: {fleet:?}");
            }
            fleet.used = [None; 3];
            fleet.converge();
            assert_eq!(fleet.copies[0].allotment, Allotment::default());
        }
    }
}
