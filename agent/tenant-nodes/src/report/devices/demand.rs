//! What the ResourceClaims of a pod require of its node, as in kube-scheduler's plugin `DynamicResources`.

use super::selector::selects;
use crate::observed::devices::{Claim, Reach, Request, Requests, Tables, selector_bytes};
use crate::observed::fingerprint::hash;
use crate::observed::pod::{ClaimSource, Pod, PodClaims};
use crate::observed::selector::one_of;
use crate::observed::shape::{Amounts, MAX_SHAPE_BYTES, Shape};
use crate::observed::size::ENTRY_BYTES;
use crate::observed::table::Table;
use hanse_api::nodes::amount;
use hanse_api::nodes::claim::Allocation;
use hanse_api::nodes::devices::Devices;
use hanse_api::nodes::labels::NODE_TYPE;
use hanse_api::nodes::report::Terms;
use hanse_api::nodes::scheduling::Requirement;
use hanse_api::quantity::Quantity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum work of one report, in bytes of the selectors and shapes that are compared with node types.
const MAX_EFFORT: usize = 8 << 20;
/// Maximum number of devices that Kubernetes allocates to one claim.
const MAX_CLAIM_DEVICES: u64 = 32;
const TOO_MANY: &str = "the cluster has too many different ResourceClaims or selectors; delete some of them";
const NO_API: &str = "node pools read ResourceClaims from Kubernetes 1.34 on; upgrade the tenant cluster";
const NO_TYPE: &str = "no node type of a dynamic pool declares enough devices that the pod's ResourceClaims select; \
                       compare their counts, classes and selectors with the devices in `hanse node types -o yaml`";

/// What claims add to the shape of a pod.
#[derive(Default)]
pub(crate) struct Demand {
    /// Identifies the other fields.
    pub(crate) digest: u64,
    pub(crate) requests: Amounts,
    /// Node selectors that must all be met.
    pub(crate) places: Vec<Terms>,
    /// Why no node can be planned, and what would help.
    pub(crate) problem: Option<String>,
    /// True if the pod may get other devices, or none, on another node that meets these needs.
    pub(crate) is_tied: bool,
}

/// The claims of one pod, once they are looked up.
#[derive(Default)]
struct ClaimSet<'t> {
    to_allocate: Vec<&'t Requests>,
    /// The reach of the allocated ones, by name.
    allocated: BTreeMap<&'t str, &'t Reach>,
    is_tied: bool,
}

/// Computes the demands of one report.
pub(crate) struct Resolver<'a> {
    tables: &'a Tables,
    types: &'a [Allocation],
    /// UID of the first pending pod that names each claim.
    first_users: BTreeMap<&'a str, &'a str>,
    demands: BTreeMap<u64, Arc<Demand>>,
    effort: usize,
}

impl<'a> Resolver<'a> {
    pub(crate) fn new(tables: &'a Tables, types: &'a [Allocation], pods: &'a Table<Pod>) -> Self {
        let mut first_users = BTreeMap::new();
        for pod in pods.entries().values().filter(|pod| pod.node.is_empty()) {
            for source in pod.devices.sources.iter().filter(|source| source.template.is_empty()) {
                first_users.entry(source.claim.as_str()).or_insert(pod.uid.as_str());
            }
        }
        Self {
            tables,
            types,
            first_users,
            demands: BTreeMap::new(),
            effort: MAX_EFFORT,
        }
    }

    /// Returns true if the scheduler is about to try a pod, which may then need no new node.
    pub(crate) fn awaits_scheduler(&self, pod: &Pod) -> bool {
        let exists = |source: &ClaimSource| {
            self.tables.claims.borrow().entries().contains_key(&source.claim)
                || self.tables.templates.borrow().entries().contains_key(&source.template)
        };
        pod.devices.is_untried && pod.devices.sources.iter().all(exists)
    }

    /// Returns the demand of a pod or, without `pod`, of a DaemonSet. Returns `None` if it has no claims.
    pub(crate) fn demand(&mut self, of: &PodClaims, shape: &Shape, pod: Option<&Pod>) -> Option<Arc<Demand>> {
        if of.sources.is_empty() {
            return None;
        }

        let tables = self.tables;
        let claims = tables.claims.borrow();
        let templates = tables.templates.borrow();
        let found = match self.look_up(&claims, &templates, of, pod) {
            Ok(found) => found,
            Err(_) if !claims.is_served => return Some(Arc::new(unmet(NO_API.to_owned()))),
            Err(_) if claims.has_dropped || templates.has_dropped => return Some(Arc::new(unmet(TOO_MANY.to_owned()))),
            Err(problem) => return Some(Arc::new(unmet(problem))),
        };

        let requests = Vec::from_iter(found.to_allocate.iter().map(|requests| requests.digest));
        let digest = hash((
            &shape.id,
            requests,
            Vec::from_iter(found.allocated.keys()),
            found.is_tied,
        ));
        if !self.demands.contains_key(&digest) {
            let demand = self
                .compute(&found, shape)
                .map_or_else(unmet, |demand| Demand { digest, ..demand });
            self.demands.insert(digest, Arc::new(demand));
        }
        self.demands.get(&digest).cloned()
    }

    fn look_up<'t>(
        &self,
        claims: &'t Table<Claim>,
        templates: &'t Table<Requests>,
        of: &'t PodClaims,
        pod: Option<&Pod>,
    ) -> Result<ClaimSet<'t>, String> {
        let mut found = ClaimSet {
            // The free devices of other nodes are otherwise unknown.
            is_tied: !(claims.is_complete && self.tables.slices.borrow().is_complete),
            ..ClaimSet::default()
        };
        let uid = pod.map_or("", |pod| pod.uid.as_str());
        let is_bound = pod.is_some_and(|pod| !pod.node.is_empty());

        let mut seen = BTreeSet::new();
        for ClaimSource { claim: key, template } in &of.sources {
            let is_shared = template.is_empty();
            if is_shared && !seen.insert(key) {
                continue;
            }

            let current = templates.entries().get(template);
            let claim = claims.entries().get(key);
            // The pod that replaces this one gets its claim from the template as it is now.
            found.is_tied |= current.is_none_or(|now| claim.is_some_and(|claim| claim.requests.digest != now.digest));

            let missing =
                |kind, name| format!("{kind} {name} does not exist; create it, or correct the pod's resourceClaims");
            let requests = match claim {
                None if is_shared => return Err(missing("ResourceClaim", key)),
                None => current.ok_or_else(|| missing("ResourceClaimTemplate", template))?,
                Some(_) if is_bound && is_shared => continue,
                Some(claim) if is_bound => &claim.requests,
                Some(claim) if claim.is_deleted => {
                    return Err(format!("ResourceClaim {key} is being deleted; use another"));
                }
                Some(Claim { reach: Some(reach), .. }) => {
                    found.allocated.insert(key, reach);
                    continue;
                }
                Some(_) if is_shared && self.first_users.get(key.as_str()) != Some(&uid) => {
                    return Err(format!(
                        "the pods of ResourceClaim {key} share the node of the first one; to give each its own \
                         devices, use a ResourceClaimTemplate"
                    ));
                }
                Some(claim) => &claim.requests,
            };

            if let Some(field) = &requests.unmodelled {
                return Err(format!(
                    "no node is planned for a ResourceClaim with {field}; remove it, or use a static pool"
                ));
            }
            if !requests.all.is_empty() {
                found.to_allocate.push(requests);
            }
        }
        Ok(found)
    }

    fn spend(&mut self, effort: usize) -> Result<(), String> {
        self.effort = self.effort.checked_sub(effort).ok_or(TOO_MANY)?;
        Ok(())
    }

    fn compute(&mut self, found: &ClaimSet<'_>, shape: &Shape) -> Result<Demand, String> {
        let bytes: usize = found.allocated.values().map(|reach| reach.bytes).sum();
        if bytes > MAX_SHAPE_BYTES {
            return Err(TOO_MANY.to_owned());
        }
        self.spend(4 * bytes)?;

        let mut demand = Demand {
            places: found.allocated.values().map(|reach| reach.terms.clone()).collect(),
            is_tied: found.is_tied,
            ..Demand::default()
        };
        if found.to_allocate.is_empty() {
            return Ok(demand);
        }

        let mut options = Vec::<(&Allocation, Amounts)>::new();
        for machine in self.types {
            self.spend(shape.bytes)?;
            if let Some(taken) = self.allocate(&found.to_allocate, machine, &mut demand.is_tied)? {
                options.push((machine, taken));
            }
        }

        // A shape has one amount for all nodes. Where the types differ, the cheapest that suits the pod decides.
        let best = options.iter().find(|(machine, _)| suits(shape, machine));
        let (_, requests) = best.or(options.first()).ok_or(NO_TYPE)?;
        let same = options.iter().filter(|(_, taken)| taken == requests);
        let types = one_of(NODE_TYPE, same.map(|(machine, _)| machine.node_type.as_str()));

        demand.is_tied |= types.values.len() < options.len();
        demand.places.push(vec![vec![types]]);
        demand.requests.clone_from(requests);
        Ok(demand)
    }

    /// Returns what `claims` take of an empty machine, or `None` if it lacks the devices.
    fn allocate(
        &mut self,
        claims: &[&Requests],
        machine: &Allocation,
        is_tied: &mut bool,
    ) -> Result<Option<Amounts>, String> {
        let mut taken = BTreeMap::<String, u64>::new();
        for claim in claims {
            let mut total = 0;
            for request in &claim.all {
                let selected = self.selected(request, machine)?;
                *is_tied |= selected.len() > 1 || request.count.is_none();

                let all: u64 = selected.iter().map(|devices| u64::from(devices.count)).sum();
                let mut wanted = request.count.unwrap_or(all.max(1));
                total = wanted.saturating_add(total);
                for devices in selected {
                    let used = taken.entry(devices.resource()).or_default();
                    let count = wanted.min(u64::from(devices.count).saturating_sub(*used));
                    *used += count;
                    wanted -= count;
                }

                if wanted > 0 || total > MAX_CLAIM_DEVICES {
                    return Ok(None);
                }
            }
        }

        taken.retain(|_, count| *count > 0);
        Ok(Some(
            taken
                .into_iter()
                .map(|(name, count)| (name, Quantity::whole(count)))
                .collect(),
        ))
    }

    /// Returns the devices of a machine that the selectors of a request and of its class all select.
    fn selected<'m>(&mut self, request: &Request, machine: &'m Allocation) -> Result<Vec<&'m Devices>, String> {
        let tables = self.tables;
        let name = &request.device_class_name;
        let classes = tables.classes.borrow();
        let Some(class) = classes.entries().get(name) else {
            if !classes.is_complete {
                return Err(TOO_MANY.to_owned());
            }
            return Err(format!(
                "DeviceClass {name} does not exist; install its DRA driver, or correct deviceClassName"
            ));
        };

        let mut selected = Vec::new();
        'devices: for devices in &machine.devices {
            self.spend(ENTRY_BYTES + selector_bytes(&class.selectors) + selector_bytes(&request.selectors))?;
            for selector in class.selectors.iter().chain(&request.selectors) {
                let is_match = selects(&selector.cel.expression, devices).map_err(|near| {
                    format!("a selector for {name} is not supported at `{near}`; simplify it, or use a static pool")
                })?;
                if !is_match {
                    continue 'devices;
                }
            }
            selected.push(devices);
        }
        Ok(selected)
    }
}

fn unmet(problem: String) -> Demand {
    Demand {
        digest: hash(&problem),
        problem: Some(problem),
        is_tied: true,
        ..Demand::default()
    }
}

/// Returns false if a type is too small for a pod, or has a property that the pod rejects.
fn suits(shape: &Shape, machine: &Allocation) -> bool {
    let terms = &shape.spec.terms;
    let labels = &machine.properties;
    let admits = |required: &Requirement| !labels.contains_key(&required.key) || required.matches(labels);
    (terms.is_empty() || terms.iter().any(|term| term.iter().all(admits)))
        && shape
            .requests
            .iter()
            .all(|(name, need)| *need <= amount(&machine.allocatable, name))
}
