//! One tenant cluster and its surroundings as plain values, for tests and benchmarks.

use crate::model::{Input, Plan, PodQuota, TenantState};
use crate::occupancy::Occupancy;
use hanse_api::access::Project;
use hanse_api::meta::Object;
use hanse_api::name::project_namespace;
use hanse_api::nodes::labels::{GPU_MODEL, NODE_TYPE, ZONE};
use hanse_api::nodes::pool::{Disruption, Pool};
use hanse_api::nodes::pool_set::NodePoolSetStatus;
use hanse_api::nodes::report::{BufferReport, NodesReport, PendingPods, PodShape, Relation, Spread, TopologyRule};
use hanse_api::nodes::{GpuReservation, Labels, NodeClaim, NodeProfile, NodeType, amount};
use hanse_api::{ObjectMeta, Timestamp};
use std::time::Duration;

/// Name of the provider of all node types and pools.
pub const PROVIDER: &str = "sim";
/// Name of the tenant cluster's project.
pub const PROJECT: &str = "research";

/// The owned form of an [`Input`].
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The current time.
    pub now: Timestamp,
    /// State of the tenant cluster.
    pub state: TenantState,
    /// Its project.
    pub project: Project,
    /// Its pools.
    pub pools: Vec<Pool>,
    /// What it determines of a new machine.
    pub settings: Labels,
    /// Its claims.
    pub claims: Vec<NodeClaim>,
    /// Its report.
    pub report: NodesReport,
    /// False if the planner gets no report.
    pub is_reporting: bool,
    /// The status of the previous plan.
    pub status: NodePoolSetStatus,
    /// All node types.
    pub types: Vec<NodeType>,
    /// All node profiles.
    pub profiles: Vec<NodeProfile>,
    /// The claims of other tenant clusters.
    pub other_claims: Vec<NodeClaim>,
    /// All reservations.
    pub reservations: Vec<GpuReservation>,
    /// The quotas on its pods.
    pub pod_quota: PodQuota,
}

impl Scenario {
    /// Returns a tenant cluster with no nodes and the dynamic pool `auto`, which has no limits and no budgets.
    pub fn new(types: Vec<NodeType>) -> Self {
        Self {
            // Midnight, UTC.
            now: Timestamp::from_millis(1_767_225_600_000),
            state: TenantState::Awake,
            project: project(PROJECT),
            pools: vec![pool("auto")],
            settings: Labels::new(),
            claims: Vec::new(),
            report: NodesReport::default(),
            is_reporting: true,
            status: NodePoolSetStatus::default(),
            types,
            profiles: Vec::new(),
            other_claims: Vec::new(),
            reservations: Vec::new(),
            pod_quota: PodQuota::default(),
        }
    }

    /// Sets the pending pods of a shape.
    pub fn set_pending(&mut self, id: &str, shape: PodShape, count: u32) {
        let pods = PendingPods {
            count,
            since: Some(self.now),
            example: format!("default/{id}"),
            request: None,
        };
        self.report.shapes.insert(id.to_owned(), shape);
        self.report.pending.insert(id.to_owned(), pods);
    }

    /// Adds a CapacityBuffer for pods of a shape.
    pub fn add_buffer(&mut self, id: &str, shape: PodShape, replicas: u32) {
        self.report.shapes.insert(id.to_owned(), shape);
        self.report.buffers.push(BufferReport {
            name: format!("default/buffer-{}", self.report.buffers.len()),
            shape: id.to_owned(),
            replicas,
        });
    }

    /// Sets the pending replicas of workload `index`, which spread over three zones and do not share a node.
    pub fn set_replicas(&mut self, index: u32, mut shape: PodShape, count: u32) {
        // An agent reports anti-affinity in both directions.
        let groups @ [counted, avoided, avoiding] = [0, 1, 2].map(|offset| 3 * u64::from(index) + offset);
        shape.groups.extend(groups);
        shape
            .rules
            .extend([avoided, avoiding].map(|group| rule(Relation::AntiAffinity, group, "kubernetes.io/hostname")));
        shape.rules.push(rule(spread(3), counted, ZONE));
        self.set_pending(&format!("s{index}"), shape, count);
    }

    /// Returns the occupancy of all claims.
    pub fn occupancy(&self) -> Occupancy {
        let claims = Vec::from_iter(self.claims.iter().chain(&self.other_claims));
        let types = Vec::from_iter(&self.types);
        let reservations = Vec::from_iter(&self.reservations);
        Occupancy::new(self.now, &types, &claims, &reservations)
    }

    /// Returns the plan for the current state.
    pub fn plan(&self) -> Plan {
        crate::planner::plan(&Input {
            now: self.now,
            tenant_name: "train",
            tenant_uid: "train-uid",
            state: self.state,
            region: "eu",
            project: &self.project,
            pools: &self.pools,
            settings: &self.settings,
            claims: &Vec::from_iter(&self.claims),
            report: self.is_reporting.then_some(&self.report),
            previous: &self.status,
            types: &Vec::from_iter(&self.types),
            profiles: &Vec::from_iter(&self.profiles),
            occupancy: &self.occupancy(),
            pod_quota: &self.pod_quota,
        })
    }

    /// Plans, applies the plan as a controller would, and advances the time by one second. Released claims stay, as
    /// being deleted.
    pub fn step(&mut self) -> Plan {
        let plan = self.plan();
        for (name, aspects) in &plan.adopt {
            for claim in self.claims.iter_mut().filter(|c| c.metadata.name == *name) {
                claim.status.created_from.clone_from(aspects);
            }
        }
        for released in &plan.release {
            for claim in self.claims.iter_mut().filter(|c| c.metadata.name == released.name) {
                claim.metadata.deletion_timestamp = Some(self.now);
                claim.status.release = Some(released.release.clone());
            }
        }

        for (index, new) in plan.create.iter().flatten().enumerate() {
            let mut claim: NodeClaim = named(&format!("node-{}-{index:04}", self.now.as_millis()));
            claim.metadata.namespace = Some(project_namespace(PROJECT));
            claim.metadata.creation_timestamp = Some(self.now);
            claim.spec = new.spec.clone();
            claim.status = new.status.clone();
            self.claims.push(claim);
        }

        self.status = plan.status.clone();
        self.now = self.now.plus(Duration::from_secs(1));
        plan
    }

    /// Returns the least cost of new nodes for all pending pods, by trying every partition of them. It knows only
    /// requests, and that GPUs are for pods that ask for them. Returns `None` if a pod fits no type, or if there are
    /// more than 16 pods.
    pub fn optimal_cost(&self) -> Option<u64> {
        const RESOURCES: [&str; 4] = ["nvidia.com/gpu", "cpu", "memory", "pods"];
        let amounts = |list: &Labels| RESOURCES.map(|name| amount(list, name).as_millis());

        let mut pods = Vec::new();
        for (id, pending) in &self.report.pending {
            let requests = amounts(&self.report.shapes.get(id)?.requests);
            pods.extend((0..pending.count.min(17)).map(|_| requests));
        }
        if pods.len() > 16 {
            return None;
        }

        let types = Vec::from_iter(self.types.iter().map(|t| (amounts(&t.spec.resources), t.spec.cost)));
        // A set of pods has one bit for each. The first resource is the GPUs.
        let node_cost = |set: usize| {
            let members = Vec::from_iter((0..pods.len()).filter(|i| (set >> i) & 1 == 1).map(|i| pods[i]));
            let suits = |size: &[u64; 4]| {
                let fits = (0..RESOURCES.len()).all(|r| members.iter().map(|pod| pod[r]).sum::<u64>() <= size[r]);
                fits && (size[0] == 0 || members.iter().all(|pod| pod[0] > 0))
            };
            types
                .iter()
                .filter(|(size, _)| suits(size))
                .map(|(_, cost)| *cost)
                .min()
        };

        let single = Vec::from_iter((0..1_usize << pods.len()).map(node_cost));
        let mut best = vec![Some(0_u64)];
        for set in 1..single.len() {
            let parts = std::iter::successors(Some(set), |part| Some((part - 1) & set).filter(|next| *next > 0));
            let least = parts.filter_map(|part| Some(single[part]? + best[set ^ part]?)).min();
            best.push(least);
        }
        best.pop()?
    }
}

/// Returns the total cost of the claims that a plan creates.
pub fn cost_of(plan: &Plan) -> u64 {
    let machines = plan
        .create
        .iter()
        .flatten()
        .filter_map(|c| c.status.allocation.as_ref());
    machines.map(|machine| machine.cost).sum()
}

/// Returns an empty object with a name.
pub fn named<Spec: Default, Status: Default>(name: &str) -> Object<Spec, Status> {
    Object {
        metadata: ObjectMeta {
            name: name.to_owned(),
            ..ObjectMeta::default()
        },
        ..Object::default()
    }
}

/// Returns a project that may use all node types.
pub fn project(name: &str) -> Project {
    let mut project: Project = named(name);
    project.spec.allow_node_types("*");
    project
}

/// Returns labels or resources.
pub fn map(entries: &[(&str, &str)]) -> Labels {
    entries
        .iter()
        .map(|&(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Returns a dynamic pool that releases empty nodes after 30 seconds.
pub fn pool(name: &str) -> Pool {
    Pool {
        name: name.to_owned(),
        provider: PROVIDER.to_owned(),
        disruption: Disruption {
            consolidate_after_seconds: Some(30),
            ..Disruption::default()
        },
        ..Pool::default()
    }
}

/// Returns the node type `sim.<name>` in the zone `a`. Its GPUs are of the model `h100`.
pub fn node_type(name: &str, cpus: u32, memory_gib: u32, gpus: u32, cost: u64) -> NodeType {
    let mut node_type: NodeType = named(&format!("{PROVIDER}.{name}"));
    let spec = &mut node_type.spec;
    spec.provider_ref = PROVIDER.to_owned();
    spec.cost = cost;
    spec.resources = shape(cpus, memory_gib, gpus).requests;
    spec.resources.insert("pods".to_owned(), "110".to_owned());
    spec.properties = map(&[(NODE_TYPE, node_type.metadata.name.as_str()), (ZONE, "a")]);
    if gpus > 0 {
        spec.properties.insert(GPU_MODEL.to_owned(), "h100".to_owned());
    }
    node_type
}

/// Returns a shape that has only requests.
pub fn shape(cpus: u32, memory_gib: u32, gpus: u32) -> PodShape {
    let mut requests = map(&[("pods", "1")]);
    requests.insert("cpu".to_owned(), cpus.to_string());
    requests.insert("memory".to_owned(), format!("{memory_gib}Gi"));
    if gpus > 0 {
        requests.insert("nvidia.com/gpu".to_owned(), gpus.to_string());
    }
    PodShape {
        requests,
        ..PodShape::default()
    }
}

/// Returns a rule about the pods of `group` in the domains of the label `key`.
pub fn rule(relation: Relation, group: u64, key: &str) -> TopologyRule {
    TopologyRule {
        relation,
        group,
        key: key.to_owned(),
    }
}

/// Returns a spread with a maximum skew of one.
pub fn spread(min_domains: u32) -> Relation {
    Relation::Spread(Spread {
        max_skew: 1,
        min_domains,
        ..Spread::default()
    })
}
