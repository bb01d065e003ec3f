//! The machines that all projects hold, and what one of them may still claim.

mod shares;

pub use shares::{Shares, Totals};

use crate::blocker::Blocker;
use crate::machine::{allocation, is_deleted, project_of, whole_units};
use crate::reservation::{Supply, Window};
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::quota::node_amounts;
use hanse_api::nodes::claim::{Allocation, Release};
use hanse_api::nodes::labels::GPU_QUOTA_PREFIX;
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeType};
use std::collections::BTreeMap;
use std::sync::Arc;

/// One limit on new machines. Machines that have a limit with the same key share it.
pub(crate) struct Limit {
    pub(crate) key: String,
    /// What is left of it.
    pub(crate) remaining: u64,
    /// The most that waiting could leave of it.
    pub(crate) total: u64,
    /// What one machine takes.
    pub(crate) amount: u64,
    pub(crate) blocker: Blocker,
}

impl Limit {
    /// Returns a limit that permits no machine for now.
    pub(crate) fn closed(key: String, blocker: Blocker) -> Self {
        Self {
            key,
            remaining: 0,
            total: u64::MAX,
            amount: 1,
            blocker,
        }
    }
}

/// A claim whose GPUs another project has reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reclaim {
    /// Namespace of the claim.
    pub namespace: String,
    /// Name of the claim.
    pub name: String,
    /// The value for its `status.release`.
    pub release: Release,
}

/// Running totals of the allocations of claims. No entry is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Machines by node type.
    machines: BTreeMap<String, u64>,
    projects: BTreeMap<String, ProjectUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProjectUsage {
    /// Machines by node type.
    machines: BTreeMap<String, u64>,
    /// Machines by provider.
    providers: BTreeMap<String, u64>,
    /// GPUs by model.
    gpus: BTreeMap<String, u64>,
}

fn count(counts: &BTreeMap<String, u64>, key: &str) -> u64 {
    counts.get(key).copied().unwrap_or(0)
}

impl Usage {
    /// Counts the machine of `claim`, if it has one.
    pub fn add(&mut self, claim: &NodeClaim) {
        self.update(claim, u64::saturating_add);
    }

    /// Undoes [`Self::add`] for the same version of `claim`.
    pub fn remove(&mut self, claim: &NodeClaim) {
        self.update(claim, u64::saturating_sub);
    }

    fn update(&mut self, claim: &NodeClaim, apply: fn(u64, u64) -> u64) {
        let Some(machine) = &claim.status.allocation else {
            return;
        };
        let usage = self.projects.entry(project_of(claim).to_owned()).or_default();
        for (counts, key, amount) in [
            (&mut self.machines, &machine.node_type, 1),
            (&mut usage.machines, &machine.node_type, 1),
            (&mut usage.providers, &claim.spec.provider_ref, 1),
            (&mut usage.gpus, &machine.gpu_model, u64::from(machine.gpus)),
        ] {
            match apply(count(counts, key), amount) {
                0 => counts.remove(key),
                total => counts.insert(key.clone(), total),
            };
        }
        if usage.machines.is_empty() {
            self.projects.remove(project_of(claim));
        }
    }

    /// Returns what `project` uses of the quota `key`.
    fn quota_use(&self, project: &str, key: &str) -> u64 {
        let Some(usage) = self.projects.get(project) else {
            return 0;
        };
        if let Some(model) = key.strip_prefix(GPU_QUOTA_PREFIX) {
            return count(&usage.gpus, model);
        }
        let providers = usage.providers.iter();
        let counted = providers.filter(|(provider, _)| node_amounts(provider, "", 0).contains_key(key));
        counted.map(|(_, machines)| machines).sum()
    }

    /// Returns the GPUs of `supply` that no claim holds.
    fn free(&self, supply: &Supply) -> u64 {
        let types = supply.types.iter();
        let free = types.map(|(name, (machines, gpus))| machines.saturating_sub(count(&self.machines, name)) * gpus);
        free.fold(0, u64::saturating_add)
    }

    /// Returns the GPUs of `supply` that `project` holds.
    fn held(&self, supply: &Supply, project: &str) -> u64 {
        let held = |usage: &ProjectUsage| -> u64 {
            let types = supply.types.iter();
            types.map(|(name, (_, gpus))| count(&usage.machines, name) * gpus).sum()
        };
        self.projects.get(project).map_or(0, held)
    }
}

/// A reservation that is in effect.
#[derive(Clone, Debug)]
struct Hold {
    start: Timestamp,
    end: Timestamp,
    name: String,
    project: String,
    gpus: u64,
}

/// The reservable GPUs of one model, and the reservations for them.
#[derive(Clone, Debug, Default)]
struct Model {
    supply: Supply,
    /// Sorted by start.
    holds: Vec<Hold>,
}

impl Model {
    /// Returns the reserved GPUs by project, in whole machines. Only windows that start by `until` count.
    fn reserved(&self, until: Timestamp) -> BTreeMap<&str, u64> {
        let mut by_project = BTreeMap::<&str, Vec<&Hold>>::new();
        for hold in self.holds.iter().filter(|hold| hold.start <= until) {
            by_project.entry(&hold.project).or_default().push(hold);
        }
        // Consecutive windows of one project need the same machines, so the peak counts and not the sum.
        let peak = |holds: &[&Hold]| {
            let at = |time: Timestamp| -> u64 {
                let open = holds.iter().filter(|hold| hold.start <= time && time < hold.end);
                open.map(|hold| hold.gpus).sum()
            };
            self.supply
                .round_up(holds.iter().map(|hold| at(hold.start)).max().unwrap_or(0))
        };
        by_project
            .iter()
            .map(|(project, holds)| (*project, peak(holds)))
            .collect()
    }

    /// Returns the reserved GPUs that each project does not hold yet.
    fn outstanding(&self, usage: &Usage, until: Timestamp) -> BTreeMap<&str, u64> {
        let mut reserved = self.reserved(until);
        for (project, gpus) in &mut reserved {
            *gpus = gpus.saturating_sub(usage.held(&self.supply, project));
        }
        reserved
    }

    /// Returns the start of the first window for which `usage` leaves too few GPUs.
    fn first_shortage(&self, usage: &Usage) -> Option<Timestamp> {
        let free = usage.free(&self.supply);
        let is_met = |hold: &Hold| self.outstanding(usage, hold.start).values().sum::<u64>() <= free;
        self.holds
            .get(self.holds.partition_point(is_met))
            .map(|hold| hold.start)
    }
}

/// The time by which all windows have started.
const FOREVER: Timestamp = Timestamp::from_millis(i64::MAX);

/// The allocations of all claims at one time and revision. A claim counts until it is gone.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    now: Timestamp,
    usage: Arc<Usage>,
    models: BTreeMap<String, Model>,
    reclaims: Vec<Reclaim>,
    next_change: Option<Timestamp>,
    shares: Shares,
}

impl Ledger {
    /// Adds up the claims of all projects and regions.
    pub fn new(now: Timestamp, types: &[&NodeType], claims: &[&NodeClaim], reservations: &[&GpuReservation]) -> Self {
        let mut usage = Usage::default();
        for claim in claims {
            usage.add(claim);
        }
        Self::with_usage(now, types, Arc::new(usage), || claims.to_vec(), reservations)
    }

    /// Returns the ledger for `usage`, which is the sum of `claims`. They are read only if a reservation lacks GPUs.
    pub fn with_usage<'a>(
        now: Timestamp,
        types: &[&NodeType],
        usage: Arc<Usage>,
        claims: impl Fn() -> Vec<&'a NodeClaim>,
        reservations: &[&GpuReservation],
    ) -> Self {
        let mut ledger = Self {
            now,
            usage,
            ..Self::default()
        };
        for (model, supply) in Supply::by_model(types) {
            ledger.models.entry(model).or_default().supply = supply;
        }
        let mut changes = Vec::from_iter(types.iter().flat_map(|t| t.status.pause_ends()));
        for reservation in reservations.iter().filter(|r| r.metadata.deletion_timestamp.is_none()) {
            let (spec, window) = (&reservation.spec, Window::of(reservation, now));
            changes.extend([window.effective, window.start, window.end]);
            if window.is_in_effect(now) {
                ledger.models.entry(spec.model.clone()).or_default().holds.push(Hold {
                    start: window.start,
                    end: window.end,
                    name: reservation.metadata.name.clone(),
                    project: spec.project.clone(),
                    gpus: u64::from(spec.gpus),
                });
            }
        }
        for model in ledger.models.values_mut() {
            model.holds.sort_by(|a, b| (a.start, &a.name).cmp(&(b.start, &b.name)));
        }
        ledger.next_change = changes.into_iter().filter(|time| *time > now).min();
        ledger.reclaims = ledger.find_reclaims(claims);
        ledger
    }

    /// Replaces the claims to release for reservations with those of `other`.
    pub fn take_reclaims(&mut self, other: Self) {
        self.reclaims = other.reclaims;
    }

    /// Returns true if the time alone has not changed the ledger by `now`.
    pub fn is_current(&self, now: Timestamp) -> bool {
        self.now <= now && self.next_change.is_none_or(|change| now < change)
    }

    /// Returns the number of machines of a node type.
    pub fn claimed(&self, node_type: &str) -> u32 {
        u32::try_from(count(&self.usage.machines, node_type)).unwrap_or(u32::MAX)
    }

    /// Returns the claims to release for reservations. [`plan`](crate::plan) releases those of its tenant cluster, and
    /// the caller releases standalone machines. A listed claim may be draining already: the caller must then apply
    /// the earlier of the two deadlines.
    pub fn reclaims(&self) -> &[Reclaim] {
        &self.reclaims
    }

    /// Returns the next time at which a reservation takes effect, starts or ends, or a type becomes available again.
    pub fn next_change(&self) -> Option<Timestamp> {
        self.next_change
    }

    /// Returns `status.phase` of a reservation: `Upcoming`, `Active` or `Ended`.
    pub fn reservation_phase(&self, reservation: &GpuReservation) -> &'static str {
        match Window::of(reservation, self.now) {
            window if window.end <= self.now => "Ended",
            window if window.start <= self.now => "Active",
            _ => "Upcoming",
        }
    }

    /// Returns `status.used` of a reservation. A project's GPUs count towards its earliest reservation first.
    pub fn reservation_use(&self, reservation: &GpuReservation) -> u32 {
        let project = &reservation.spec.project;
        let Some(model) = self.models.get(&reservation.spec.model) else {
            return 0;
        };
        let mut held = self.usage.held(&model.supply, project);
        for hold in model.holds.iter().filter(|hold| hold.project == *project) {
            if hold.name == reservation.metadata.name {
                return u32::try_from(held.min(hold.gpus)).unwrap_or(u32::MAX);
            }
            held = held.saturating_sub(hold.gpus);
        }
        0
    }

    /// Returns the number of GPUs of `model` that reservations in effect need, and that are not free. It is above zero
    /// while nodes are reclaimed, and if `maxCapacity` was lowered after the reservations were made.
    pub fn shortage(&self, model: &str) -> u64 {
        let free = self.models.get(model).map_or(0, |m| self.usage.free(&m.supply));
        self.outstanding(model).saturating_sub(free)
    }

    /// Returns the reserved GPUs of `model` that their projects do not hold yet.
    pub(crate) fn outstanding(&self, model: &str) -> u64 {
        let sum = |model: &Model| -> u64 { model.outstanding(&self.usage, FOREVER).values().sum() };
        self.models.get(model).map_or(0, sum)
    }

    /// Returns the model, the project and the GPUs of each reservation that is in effect.
    pub(crate) fn holds(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        self.models.iter().flat_map(|(name, model)| {
            let holds = model.holds.iter();
            holds.map(move |hold| (name.as_str(), hold.project.as_str(), hold.gpus))
        })
    }

    /// Checks that `project` may claim one more machine of `node_type`.
    ///
    /// # Errors
    ///
    /// Returns the first restriction, quota, capacity or reservation that prevents it.
    pub fn check(&self, project: &Project, node_type: &NodeType) -> Result<(), Blocker> {
        let limits = self.limits(project, node_type, &allocation(node_type, ""));
        let exceeded = limits.into_iter().find(|limit| limit.amount > limit.remaining);
        exceeded.map_or(Ok(()), |limit| Err(limit.blocker))
    }

    /// Returns all limits on the machines of `node_type` that `project` claims.
    pub(crate) fn limits(&self, project: &Project, node_type: &NodeType, machine: &Allocation) -> Vec<Limit> {
        let (name, project_name) = (&machine.node_type, &project.metadata.name);
        let mut limits = Vec::new();
        if !project.spec.allows_node_type(name) {
            let message = format!(
                "project {project_name} may not use node type {name}; ask an administrator to add it to \
                 spec.allowedNodeTypes"
            );
            let blocker = Blocker::new("NodeTypeNotAllowed", message);
            limits.push(Limit {
                total: 0,
                ..Limit::closed(format!("allowed/{name}"), blocker)
            });
        }
        limits.extend(self.quotas(project, &node_type.spec.provider_ref, machine));
        if let Some(total) = node_type.spec.max_capacity {
            let message = format!(
                "all machines of node type {name} are claimed; wait for one to be released, or allow other \
                 node types"
            );
            limits.push(Limit {
                key: format!("capacity/{name}"),
                total: u64::from(total),
                remaining: u64::from(total.saturating_sub(self.claimed(name))),
                amount: 1,
                blocker: Blocker::new("NoCapacity", message),
            });
        }
        limits.extend(self.reservation_limit(project_name, machine));
        if node_type.status.unavailable_for(project_name) > Some(self.now) {
            let message = format!(
                "the provider has no capacity for node type {name}; wait for the next attempt, or allow other node \
                 types"
            );
            let blocker = Blocker::new("NoCapacity", message);
            limits.push(Limit::closed(format!("available/{name}"), blocker));
        }
        limits.extend(self.share_limits(project_name, &node_type.spec.provider_ref, machine));
        limits
    }

    fn quotas(&self, project: &Project, provider: &str, machine: &Allocation) -> Vec<Limit> {
        let (name, quotas) = (&project.metadata.name, project.spec.quotas.node_limits());
        let mut limits = Vec::new();
        for (key, needed) in node_amounts(provider, &machine.gpu_model, machine.gpus) {
            let Some(&quota) = quotas.get(&key) else { continue };
            let reason = match key.starts_with(GPU_QUOTA_PREFIX) {
                true => "GpuQuotaExceeded",
                false => "NodeQuotaExceeded",
            };
            let message = format!(
                "more nodes would exceed the quota {key}={quota} of project {name}; release other nodes, or ask an \
                 administrator to raise it with `hanse quota set`"
            );
            limits.push(Limit {
                key: format!("quota/{key}"),
                total: whole_units(quota),
                remaining: whole_units(quota).saturating_sub(self.usage.quota_use(name, &key)),
                amount: whole_units(needed),
                blocker: Blocker::new(reason, message),
            });
        }
        limits
    }

    fn reservation_limit(&self, project: &str, machine: &Allocation) -> Option<Limit> {
        let name = &machine.gpu_model;
        let model = self.models.get(name)?;
        model.supply.types.get(&machine.node_type)?;
        let mut outstanding = model.outstanding(&self.usage, FOREVER);
        let own = outstanding.remove(project).unwrap_or(0);
        let others: u64 = outstanding.values().sum();
        // When one window follows another, the earlier one keeps its GPUs until the later one starts.
        let own = match model.outstanding(&self.usage, self.now) {
            started if started.values().any(|gpus| *gpus > 0) => started.get(project).copied().unwrap_or(0),
            _ => own,
        };
        let message = format!(
            "the remaining {name} GPUs are reserved for other projects; wait for their reservations to end, use \
             another GPU model, or ask an administrator for a GpuReservation"
        );
        (others > 0).then(|| Limit {
            key: format!("reserved/{name}"),
            total: u64::MAX,
            remaining: self.usage.free(&model.supply).saturating_sub(others).max(own),
            amount: u64::from(machine.gpus),
            blocker: Blocker::new("GpusReserved", message),
        })
    }

    /// Returns the limit within which machines of this type count towards the reservations of `project`, or `None` if
    /// the next one would not.
    pub(crate) fn own_reservation(&self, project: &str, machine: &Allocation) -> Option<Limit> {
        let name = &machine.gpu_model;
        let model = self.models.get(name)?;
        model.supply.types.get(&machine.node_type)?;
        let (remaining, amount) = (
            *model.outstanding(&self.usage, self.now).get(project)?,
            u64::from(machine.gpus),
        );
        let message =
            format!("the project uses all of its reserved {name} GPUs, and can get no others; see `hanse gpus`");
        (amount <= remaining).then(|| Limit {
            key: format!("own-reservation/{name}"),
            total: u64::MAX,
            remaining,
            amount,
            blocker: Blocker::new("NoCapacity", message),
        })
    }

    /// Chooses the newest claims that no reservation covers, until the reservations fit.
    fn find_reclaims<'a>(&self, claims: impl Fn() -> Vec<&'a NodeClaim>) -> Vec<Reclaim> {
        let mut reclaims = Vec::new();
        for (name, model) in &self.models {
            if model.first_shortage(&self.usage).is_none() {
                continue;
            }
            let mut candidates = Vec::from_iter(allocated(&claims()));
            candidates.retain(|(_, machine)| model.supply.types.contains_key(&machine.node_type));
            candidates.sort_by_key(|&(claim, _)| (claim.metadata.creation_timestamp, &claim.metadata.name));
            let (mut usage, reserved) = (Usage::clone(&self.usage), model.reserved(FOREVER));
            // Claims that are being deleted come first. They are listed too, because a tenant can block a drain that
            // has no deadline.
            candidates.sort_by_key(|(claim, _)| is_deleted(claim));
            for &(claim, machine) in candidates.iter().rev() {
                let Some(start) = model.first_shortage(&usage) else {
                    break;
                };
                let project = project_of(claim);
                let kept = usage
                    .held(&model.supply, project)
                    .saturating_sub(u64::from(machine.gpus));
                if is_deleted(claim) || kept >= reserved.get(project).copied().unwrap_or(0) {
                    usage.remove(claim);
                    reclaims.push(reclaim(claim, name, start.max(self.now)));
                }
            }
        }
        reclaims
    }
}

fn allocated<'a>(claims: &[&'a NodeClaim]) -> impl Iterator<Item = (&'a NodeClaim, &'a Allocation)> {
    claims
        .iter()
        .filter_map(|&claim| Some((claim, claim.status.allocation.as_ref()?)))
}

fn reclaim(claim: &NodeClaim, model: &str, deadline: Timestamp) -> Reclaim {
    Reclaim {
        namespace: claim.metadata.namespace.clone().unwrap_or_default(),
        name: claim.metadata.name.clone(),
        release: Release {
            reason: "Reserved".to_owned(),
            message: format!(
                "another project has reserved these {model} GPUs; ask an administrator for a GpuReservation to keep \
                 GPUs"
            ),
            deadline: Some(deadline),
        },
    }
}
