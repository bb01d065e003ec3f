//! The machines that all projects hold, and what one of them may still claim.

mod shares;
mod stock;

pub use shares::{Shares, Totals};

use crate::blocker::Blocker;
use crate::machine::{allocation, project_of, whole_units};
use crate::reservation::{Reservable, Window};
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::project::node_type_remedy;
use hanse_api::access::quota::{is_gpu_limit, node_amounts};
use hanse_api::nodes::claim::{Allocation, Release};
use hanse_api::nodes::gpu_reservation::GpuReservationSpec;
use hanse_api::nodes::labels::{ALL_GPUS_QUOTA, GPU_QUOTA_PREFIX};
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeType};
use std::collections::BTreeMap;
use std::sync::Arc;
use stock::{FOREVER, Hold, Stock};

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

/// A claim whose machine another project has reserved.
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
        if key == ALL_GPUS_QUOTA {
            return usage.gpus.values().sum();
        }
        let providers = usage.providers.iter();
        let counted = providers.filter(|(provider, _)| node_amounts(provider, "", 0).contains_key(key));
        counted.map(|(_, machines)| machines).sum()
    }

    /// Returns the number of machines of a node type.
    pub(crate) fn claimed(&self, node_type: &str) -> u64 {
        count(&self.machines, node_type)
    }

    /// Returns the number of machines of a node type that `project` has.
    pub(crate) fn claimed_by(&self, project: &str, node_type: &str) -> u64 {
        let usage = self.projects.get(project);
        usage.map_or(0, |usage| count(&usage.machines, node_type))
    }
}

/// The allocations of all claims at one time and revision. A claim counts until it is gone.
#[derive(Clone, Debug, Default)]
pub struct Occupancy {
    now: Timestamp,
    usage: Arc<Usage>,
    /// The reservations that are in effect.
    reserved: Vec<GpuReservationSpec>,
    /// The node types of which those hold machines, by name.
    stocks: BTreeMap<String, Stock>,
    reclaims: Vec<Reclaim>,
    next_change: Option<Timestamp>,
    shares: Shares,
}

impl Occupancy {
    /// Adds up the claims of all projects and regions.
    pub fn new(now: Timestamp, types: &[&NodeType], claims: &[&NodeClaim], reservations: &[&GpuReservation]) -> Self {
        let mut usage = Usage::default();
        for claim in claims {
            usage.add(claim);
        }
        Self::with_usage(now, types, Arc::new(usage), || claims.to_vec(), reservations)
    }

    /// Returns the occupancy for `usage`, which is the sum of `claims`. They are read only if a reservation needs one.
    pub fn with_usage<'a>(
        now: Timestamp,
        types: &[&NodeType],
        usage: Arc<Usage>,
        claims: impl Fn() -> Vec<&'a NodeClaim>,
        reservations: &[&GpuReservation],
    ) -> Self {
        let mut occupancy = Self {
            now,
            usage,
            ..Self::default()
        };

        let mut changes = Vec::from_iter(types.iter().flat_map(|t| t.status.pause_ends()));
        let mut holds = BTreeMap::<&str, Vec<Hold>>::new();
        for reservation in reservations.iter().filter(|r| r.metadata.deletion_timestamp.is_none()) {
            let window = Window::of(reservation, now);
            changes.extend([window.effective, window.start, window.end]);
            if !window.is_in_effect(now) {
                continue;
            }
            occupancy.reserved.push(reservation.spec.clone());
            for (node_type, machines) in &reservation.status.machines {
                holds.entry(node_type).or_default().push(Hold {
                    window,
                    name: reservation.metadata.name.clone(),
                    project: reservation.spec.project.clone(),
                    machines: u64::from(*machines),
                });
            }
        }
        occupancy.next_change = changes.into_iter().filter(|time| *time > now).min();

        for node_type in types {
            let name = &node_type.metadata.name;
            if let Some(holds) = holds.remove(name.as_str())
                && let Some(reservable) = Reservable::of(node_type)
            {
                occupancy
                    .stocks
                    .insert(name.clone(), Stock::new(name, reservable, holds));
            }
        }

        for stock in occupancy.stocks.values() {
            if stock.first_shortage(&occupancy.usage).is_some() {
                occupancy
                    .reclaims
                    .extend(stock.reclaims(&occupancy.usage, claims(), now));
            }
        }
        occupancy
    }

    /// Replaces the claims to release for reservations with those of `other`.
    pub fn take_reclaims(&mut self, other: Self) {
        self.reclaims = other.reclaims;
    }

    /// Returns true if the time alone has not changed the occupancy by `now`.
    pub fn is_current(&self, now: Timestamp) -> bool {
        self.now <= now && self.next_change.is_none_or(|change| now < change)
    }

    /// Returns the number of machines of a node type.
    pub fn claimed(&self, node_type: &str) -> u32 {
        u32::try_from(self.usage.claimed(node_type)).unwrap_or(u32::MAX)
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

    /// Returns `status.used` of a reservation: the GPUs of those of its machines that its project has claimed.
    pub fn reservation_use(&self, reservation: &GpuReservation) -> u32 {
        let stocks = self.stocks.values();
        let gpus = stocks.map(|stock| stock.claimed_for(reservation, &self.usage) * stock.reservable.gpus);
        let gpus = gpus.fold(0, u64::saturating_add);
        u32::try_from(gpus).unwrap_or(u32::MAX).min(reservation.spec.gpus)
    }

    /// Checks that `project` could now claim all machines of its active `reservation` that it does not have yet.
    /// `types` are the node types whose providers accept claims.
    ///
    /// # Errors
    ///
    /// Returns the first reason why it could not.
    pub fn check_reservation(
        &self,
        reservation: &GpuReservation,
        project: &Project,
        types: &[&NodeType],
    ) -> Result<(), Blocker> {
        let mut needed = BTreeMap::<String, u64>::new();
        for (name, machines) in &reservation.status.machines {
            let node_type = types.iter().find(|node_type| node_type.metadata.name == *name);
            let stock = self.stocks.get(name);
            let claimed = stock.map_or(0, |stock| stock.claimed_for(reservation, &self.usage));
            let unclaimed = u64::from(*machines).saturating_sub(claimed);
            if unclaimed == 0 {
                continue;
            }

            let Some((node_type, stock)) = node_type.zip(stock) else {
                let message = format!("node type {name} is not available; check `hanse provider list`");
                return Err(Blocker::new("NodeProviderUnavailable", message));
            };
            let shortage = stock.shortage(&self.usage, self.now);
            if shortage > 0 {
                let message = format!(
                    "reservations need {shortage} more machines of node type {name} than are free; if this lasts, \
                     check that the claims of other projects are being released, and that no machines are quarantined"
                );
                return Err(Blocker::new("GpusNotFree", message));
            }

            for limit in self.limits(project, node_type, &allocation(node_type, "")) {
                let total = needed.entry(limit.key).or_default();
                *total = total.saturating_add(limit.amount.saturating_mul(unclaimed));
                if *total > limit.remaining {
                    return Err(limit.blocker);
                }
            }
        }
        Ok(())
    }

    /// Returns the GPUs of `model` in the reserved machines that their projects have not claimed yet.
    pub(crate) fn outstanding(&self, model: &str) -> u64 {
        let stocks = self.stocks.values().filter(|stock| stock.reservable.model == model);
        let gpus = stocks.map(|stock| {
            let machines: u64 = stock.outstanding(&self.usage, FOREVER).values().sum();
            machines.saturating_mul(stock.reservable.gpus)
        });
        gpus.fold(0, u64::saturating_add)
    }

    /// Returns the model, the project and the GPUs of each reservation that is in effect.
    pub(crate) fn holds(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let specs = self.reserved.iter();
        specs.map(|spec| (spec.model.as_str(), spec.project.as_str(), u64::from(spec.gpus)))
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
        let name = &machine.node_type;
        let project_name = &project.metadata.name;

        let mut limits = Vec::new();
        if !project.spec.allows_node_type(name) {
            let remedy = node_type_remedy(project_name, name);
            let message = format!("project {project_name} may not use node type {name}; {remedy}");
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
        let name = &project.metadata.name;
        let quotas = project.quotas().node_limits();
        let mut limits = Vec::new();
        for (key, needed) in node_amounts(provider, &machine.gpu_model, machine.gpus) {
            let Some(&quota) = quotas.get(&key) else { continue };
            let reason = if is_gpu_limit(&key) {
                "GpuQuotaExceeded"
            } else {
                "NodeQuotaExceeded"
            };
            let message = format!(
                "more nodes would exceed the quota {key}={quota} of project {name}; release other nodes, or ask an \
                 administrator to raise it with `hanse quota set --project {name} {key}=N`"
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

    /// Returns the limit that keeps `project` off the machines that other projects have reserved.
    fn reservation_limit(&self, project: &str, machine: &Allocation) -> Option<Limit> {
        let name = &machine.node_type;
        let stock = self.stocks.get(name)?;
        let mut outstanding = stock.outstanding(&self.usage, FOREVER);
        outstanding.remove(project);
        let others: u64 = outstanding.values().sum();

        // When one window follows another, the earlier one keeps its machines until it ends.
        let own = stock.outstanding(&self.usage, self.now).remove(project).unwrap_or(0);
        let message = format!(
            "the remaining machines of node type {name} are reserved for other projects; wait for their reservations \
             to end, allow other node types, or ask an administrator for a GpuReservation"
        );
        (others > 0).then(|| Limit {
            key: format!("reserved/{name}"),
            total: u64::MAX,
            remaining: stock.free(&self.usage).saturating_sub(others).max(own),
            amount: 1,
            blocker: Blocker::new("GpusReserved", message),
        })
    }

    /// Returns the limit within which machines of this type count towards the reservations of `project`, or `None` if
    /// the next one would not.
    pub(crate) fn own_reservation(&self, project: &str, machine: &Allocation) -> Option<Limit> {
        let name = &machine.node_type;
        let stock = self.stocks.get(name)?;
        let remaining = stock.outstanding(&self.usage, self.now).remove(project)?;
        let message = format!(
            "the project uses all of its reserved machines of node type {name}, and can get no others; see `hanse gpus`"
        );
        (remaining > 0).then(|| Limit {
            key: format!("own-reservation/{name}"),
            total: u64::MAX,
            remaining,
            amount: 1,
            blocker: Blocker::new("NoCapacity", message),
        })
    }
}
