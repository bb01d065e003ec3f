//! The machines that the pools can claim, and the limits on them.

use super::backoff::{Backoffs, pool_key};
use super::rules::{Rules, Site};
use super::shapes::{Pods, Shapes, Space};
use crate::blocker::{Blocker, clip};
use crate::machine::{HOSTNAME, allocation, node_labels, node_taints, pool_amounts, whole_units};
use crate::model::{Input, NewClaim};
use crate::occupancy::Limit;
use hanse_api::nodes::claim::{Allocation, NodeClaimSpec, NodeClaimStatus};
use hanse_api::nodes::drift::{PROFILE, digest};
use hanse_api::nodes::gpus::includes_gpu;
use hanse_api::nodes::pool::{MAX_NODES, Pool};
use hanse_api::nodes::profile::NodeProfileSpec;
use hanse_api::nodes::properties::resolve;
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{Labels, NodeType, amount};
use hanse_api::quantity::Quantity;
use std::collections::{BTreeMap, BTreeSet};

/// Key in a pool's `limits` for the number of its nodes.
const NODES: &str = "nodes";
/// Divisor of the cost of a machine that the project has reserved. Such machines come first, as in Karpenter, and keep
/// their order among themselves.
const RESERVED_DISCOUNT: u64 = 100;

/// A node type in a pool. A type that the project has reserved has a second, cheaper offering for that many GPUs.
#[derive(Clone)]
pub(super) struct Offering<'a> {
    pub(super) pool: &'a Pool,
    pub(super) claim: NewClaim,
    pub(super) labels: Labels,
    pub(super) taints: Vec<Taint>,
    pub(super) space: Space,
    pub(super) site: Site,
    pub(super) cost: u64,
    pub(super) has_gpu: bool,
    /// False if the project may not use the type.
    pub(super) is_allowed: bool,
    /// What one machine takes, by the index of the limit.
    needs: Vec<(usize, u64)>,
}

impl Offering<'_> {
    /// Returns true if one machine may be claimed for all of `pods`, apart from their rules.
    pub(super) fn holds(&self, shapes: &Shapes<'_>, pods: &[Pods]) -> bool {
        (!self.has_gpu || pods.iter().all(|(shape, _)| shapes.all[*shape].wants_gpu))
            && shapes.holds(&self.space, &self.labels, &self.taints, pods)
    }

    /// Returns true if a machine counts against one of `limits`.
    pub(super) fn counts_against(&self, limits: &BTreeSet<usize>) -> bool {
        self.needs
            .iter()
            .any(|(limit, need)| *need > 0 && limits.contains(limit))
    }
}

/// What is left of each limit.
#[derive(Clone, Default)]
pub(super) struct Headroom(Vec<u64>);

impl Headroom {
    fn exceeded(&self, offering: &Offering<'_>) -> Option<usize> {
        let exceeded = offering.needs.iter().find(|(limit, need)| self.0[*limit] < *need);
        exceeded.map(|(limit, _)| *limit)
    }

    pub(super) fn permits(&self, offering: &Offering<'_>) -> bool {
        self.exceeded(offering).is_none()
    }

    /// Counts one machine and returns true, or returns false if a limit forbids it.
    pub(super) fn take(&mut self, offering: &Offering<'_>) -> bool {
        if !self.permits(offering) {
            return false;
        }

        for (limit, need) in &offering.needs {
            self.0[*limit] -= need;
        }
        true
    }

    /// Reverts [`Self::take`].
    pub(super) fn give_back(&mut self, offering: &Offering<'_>) {
        for (limit, need) in &offering.needs {
            self.0[*limit] += need;
        }
    }

    pub(super) fn size(&self) -> usize {
        self.0.len()
    }
}

/// The offerings of all pools.
#[derive(Default)]
pub(super) struct Catalog<'a> {
    /// Cheapest first, and then in the order of the pools.
    pub(super) offerings: Vec<Offering<'a>>,
    pub(super) headroom: Headroom,
    /// The most that waiting could leave of each limit.
    pub(super) totals: Headroom,
    /// The explanation of each limit.
    blockers: Vec<Blocker>,
    limit_by_key: BTreeMap<String, usize>,
    /// Why a pool can claim nothing, whatever its pods ask for.
    problems: BTreeMap<&'a str, Blocker>,
}

impl<'a> Catalog<'a> {
    pub(super) fn new(input: &Input<'a>, shapes: &Shapes<'_>, rules: &Rules, backoffs: &Backoffs) -> Self {
        let mut types = input.types.to_vec();
        types.sort_by_key(|&node_type| &node_type.metadata.name);

        let mut catalog = Self::default();
        for pool in input.pools {
            let before = catalog.offerings.len();
            let problem = pool_problem(input, pool, backoffs);
            catalog.add_offerings(input, shapes, rules, pool, &types, problem.as_ref());

            if let Some(problem) = problem {
                catalog.problems.insert(&pool.name, problem);
            } else if catalog.offerings.len() == before {
                catalog.problems.insert(&pool.name, no_types(input, pool));
            }
        }

        catalog.offerings.sort_by_key(|offering| offering.cost);
        catalog
    }

    /// Adds an offering for each of `types` that `pool` selects. If the pool has a `problem`, none can be claimed.
    fn add_offerings(
        &mut self,
        input: &Input<'a>,
        shapes: &Shapes<'_>,
        rules: &Rules,
        pool: &'a Pool,
        types: &[&NodeType],
        problem: Option<&Blocker>,
    ) {
        let claims = input.claims.iter().map(|claim| &claim.status);
        let claims = Vec::from_iter(claims.filter(|status| status.pool == pool.name));
        let mut used = total_capacity(claims.iter().copied());
        used.insert(NODES, Quantity::whole(claims.len() as u64));

        let profile = find_profile(input, profile_name(input, pool));
        for node_type in types.iter().filter(|t| t.spec.provider_ref == pool.provider) {
            let node_type = &*resolve(node_type, &pool.properties, &pool.node_type_selector);
            if !selects(pool, &node_type.spec.properties) {
                continue;
            }
            let machine = allocation(node_type, input.region);

            let mut limits = Vec::new();
            if let Some(problem) = problem {
                limits.push(Limit::closed(pool_key(&pool.name), problem.clone()));
            }
            limits.extend(pool_limits(pool, &used, &machine));
            limits.extend(input.occupancy.limits(input.project, node_type, &machine));
            limits.push(tenant_limit(input));

            let own_reservation = input.occupancy.own_reservation(&input.project.metadata.name, &machine);
            let mut offering = offering(input, shapes, rules, pool, profile, machine);
            offering.needs = limits.into_iter().map(|limit| self.add_limit(limit)).collect();
            if let Some(limit) = own_reservation {
                let mut reserved = offering.clone();
                reserved.cost /= RESERVED_DISCOUNT;
                reserved.needs.push(self.add_limit(limit));
                self.offerings.push(reserved);
            }
            self.offerings.push(offering);
        }
    }

    /// Adds a limit unless its key is known. Returns its index, and the amount that one machine takes of it.
    fn add_limit(&mut self, limit: Limit) -> (usize, u64) {
        let next = self.blockers.len();
        let index = *self.limit_by_key.entry(limit.key).or_insert(next);
        if index == next {
            self.headroom.0.push(limit.remaining);
            self.totals.0.push(limit.total);
            self.blockers.push(limit.blocker);
        }
        (index, limit.amount)
    }

    pub(super) fn problem_of(&self, pool: &Pool) -> Option<Blocker> {
        self.problems.get(pool.name.as_str()).cloned()
    }

    /// Returns the indices of the offerings of dynamic pools.
    pub(super) fn dynamic(&self) -> Vec<usize> {
        let is_dynamic = |index: &usize| self.offerings[*index].pool.quantity.is_none();
        (0..self.offerings.len()).filter(is_dynamic).collect()
    }

    /// Returns true if a limit holds pods back with this reason.
    pub(super) fn has_limit(&self, reason: &str) -> bool {
        self.blockers.iter().any(|blocker| blocker.reason == reason)
    }

    /// Returns the limits of `offering` that have this reason, and that the release of other machines could open.
    pub(super) fn shared_limits(&self, offering: &Offering<'_>, reason: &str) -> Vec<usize> {
        let is_shared = |limit: usize, need: u64| {
            // A limit that is closed for now, as by the pause of a pool, counts no machines.
            let total = self.totals.0[limit];
            self.blockers[limit].reason == reason && need <= total && total < u64::MAX
        };
        let needs = offering.needs.iter().filter(|(limit, need)| is_shared(*limit, *need));
        needs.map(|(limit, _)| *limit).collect()
    }

    /// Returns why the cheapest of `offerings` cannot be claimed. Types that the project may use take precedence.
    pub(super) fn blocker(&self, offerings: &[&Offering<'_>], headroom: &Headroom) -> Option<Blocker> {
        let allowed = offerings.iter().filter(|offering| offering.is_allowed);
        let limit = allowed
            .chain(offerings)
            .find_map(|offering| headroom.exceeded(offering))?;
        Some(self.blockers[limit].clone())
    }
}

/// Returns true if a node type with these properties meets a pool's selector.
pub(super) fn selects(pool: &Pool, properties: &Labels) -> bool {
    pool.node_type_selector.iter().all(|r| r.matches(properties))
}

pub(super) fn profile_name<'a>(input: &Input<'a>, pool: &'a Pool) -> &'a str {
    input.project.spec.node_profile(&pool.profile).unwrap_or_default()
}

pub(super) fn find_profile<'a>(input: &Input<'a>, name: &str) -> Option<&'a NodeProfileSpec> {
    let profile = input.profiles.iter().find(|profile| profile.metadata.name == name);
    profile.map(|&profile| &profile.spec)
}

/// Returns what a new machine of a pool would be created from, as far as that is known.
pub(super) fn current_aspects(input: &Input<'_>, pool: &Pool, node_type: &str) -> Labels {
    let mut aspects = input.settings.clone();
    if let Some(found) = input.types.iter().find(|found| found.metadata.name == node_type) {
        aspects.extend(found.spec.digests.clone());
    }
    if let Some(profile) = find_profile(input, profile_name(input, pool)) {
        aspects.insert(PROFILE.to_owned(), digest(&profile.startup_taints));
    }
    aspects
}

/// Returns the sum of the resources of claims.
pub(super) fn total_capacity<'c>(claims: impl Iterator<Item = &'c NodeClaimStatus>) -> BTreeMap<&'c str, Quantity> {
    let mut total = BTreeMap::<&str, Quantity>::new();
    for machine in claims.filter_map(|status| status.allocation.as_ref()) {
        for (name, amount) in pool_amounts(machine) {
            let sum = total.entry(name).or_default();
            *sum = sum.plus(amount);
        }
    }
    total
}

fn offering<'a>(
    input: &Input<'a>,
    shapes: &Shapes<'_>,
    rules: &Rules,
    pool: &'a Pool,
    profile: Option<&NodeProfileSpec>,
    machine: Allocation,
) -> Offering<'a> {
    let spec = NodeClaimSpec {
        provider_ref: pool.provider.clone(),
        type_ref: machine.node_type.clone(),
        v_cluster_ref: input.tenant_name.to_owned(),
        profile_ref: profile_name(input, pool).to_owned(),
        properties: pool.properties.clone(),
        node_labels: pool.node_labels.clone(),
        taints: pool.taints.clone(),
        startup_taints: profile
            .map(|profile| profile.startup_taints.clone())
            .unwrap_or_default(),
        ..NodeClaimSpec::default()
    };
    let status = NodeClaimStatus {
        tenant_uid: input.tenant_uid.to_owned(),
        pool: pool.name.clone(),
        allocation: Some(machine.clone()),
        created_from: current_aspects(input, pool, &machine.node_type),
        ..NodeClaimStatus::default()
    };

    let mut labels = node_labels(&spec, &status, profile);
    let taints = node_taints(&spec, profile);
    // The name is not known yet, and no pod can select it.
    labels.insert(HOSTNAME.to_owned(), String::new());
    let (space, daemons) = shapes.new_space(&machine.allocatable, &labels, &taints);

    Offering {
        pool,
        space,
        site: rules.site(shapes, &labels, &taints, &daemons),
        claim: NewClaim { spec, status },
        labels,
        taints,
        cost: machine.cost,
        has_gpu: includes_gpu(&machine.resources),
        is_allowed: input.project.spec.allows_node_type(&machine.node_type),
        needs: Vec::new(),
    }
}

fn pool_problem(input: &Input<'_>, pool: &Pool, backoffs: &Backoffs) -> Option<Blocker> {
    let name = &pool.name;
    let profile = profile_name(input, pool);
    if !profile.is_empty() && !input.project.spec.allows_node_profile(profile) {
        let message = format!(
            "the project may not use node profile {profile} of pool {name}; choose another profile, or ask an \
             administrator to add it to spec.allowedNodeProfiles"
        );
        return Some(Blocker::new("NodeProfileNotAllowed", message));
    }
    if !profile.is_empty() && find_profile(input, profile).is_none() {
        let message = format!("node profile {profile} of pool {name} does not exist; create it, or choose another");
        return Some(Blocker::new("NodeProfileNotFound", message));
    }

    let backoff = backoffs.active(&pool_key(name))?;
    let until = backoff.until.unwrap_or_default();
    let message = format!("pool {name} is paused until {until}, because {}", backoff.message);
    Some(Blocker::new("PoolBackoff", message))
}

fn no_types(input: &Input<'_>, pool: &Pool) -> Blocker {
    let name = &pool.name;
    let provider = &pool.provider;
    let types = Vec::from_iter(input.types.iter().filter(|t| t.spec.provider_ref == *provider));
    if types.is_empty() {
        let message = format!(
            "node provider {provider} of pool {name} does not exist or is not available; correct it in \
             privateNodes.autoNodes, or ask an administrator to check `hanse provider list`"
        );
        return Blocker::new("NodeProviderUnavailable", message);
    }

    let mut requirements = pool.node_type_selector.iter();
    let what = match requirements.find(|r| !types.iter().any(|t| r.matches(&t.spec.properties))) {
        Some(r) => format!("the requirement {} {:?} [{}]", r.key, r.operator, r.values.join(", ")),
        None => "all requirements together".to_owned(),
    };
    let message = format!(
        "no node type of provider {provider} meets {} in the nodeTypeSelector of pool {name}; compare it with the \
         properties in `hanse node types -o yaml`",
        clip(&what)
    );
    Blocker::new("NoNodeTypeMatches", message)
}

fn pool_limits(pool: &Pool, used: &BTreeMap<&str, Quantity>, machine: &Allocation) -> Vec<Limit> {
    let mut limits = Vec::new();
    let amounts = pool_amounts(machine);
    for resource in pool.limits.keys() {
        let limit = amount(&pool.limits, resource);
        let left = limit.minus(used.get(resource.as_str()).copied().unwrap_or_default());
        let (total, remaining, need) = if resource == NODES {
            (whole_units(limit), whole_units(left), 1)
        } else {
            let need = amounts.get(resource.as_str()).map_or(0, |need| need.as_millis());
            (limit.as_millis(), left.as_millis(), need)
        };

        if need > 0 {
            let message = format!(
                "more nodes would exceed the limit {resource}={} of pool {}; wait for other pods to finish, or raise \
                 it in privateNodes.autoNodes",
                pool.limits[resource], pool.name
            );
            limits.push(Limit {
                key: format!("limit/{}/{resource}", pool.name),
                total,
                remaining,
                amount: need,
                blocker: Blocker::new("PoolLimitReached", message),
            });
        }
    }
    limits
}

fn tenant_limit(input: &Input<'_>) -> Limit {
    let message = format!("a tenant cluster can have at most {MAX_NODES} nodes; use larger node types");
    Limit {
        key: "tenant".to_owned(),
        total: MAX_NODES as u64,
        remaining: MAX_NODES.saturating_sub(input.claims.len()) as u64,
        amount: 1,
        blocker: Blocker::new("TooManyNodes", message),
    }
}
