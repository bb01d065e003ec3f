//! Assembles a report from its nodes and shapes, and cuts what exceeds the server's limits.

use super::resolve::Resolved;
use crate::observed::shape::{Amounts, ID_DIGITS, Shape, limit_resources};
use crate::observed::size::json_bytes;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::report::{BufferReport, MAX_REPORT_BYTES, MAX_SHAPES, NodeReport, NodesReport, PendingPods};
use std::collections::{BTreeMap, BTreeSet};

/// Part of the report that the nodes may take up, in bytes. The rest is left for shapes.
const MAX_NODES_BYTES: usize = MAX_REPORT_BYTES / 8 * 7;
/// Bytes that are set aside for the report's own fields, and for the shape of unreported pods.
const ENVELOPE_BYTES: usize = 1024;
/// Upper bound of the bytes of one reference to a shape, with its count.
const REFERENCE_BYTES: usize = ID_DIGITS + 16;
/// Part of the report that the nodes without a claim may take up, in bytes.
const MAX_OTHER_NODES_BYTES: usize = MAX_REPORT_BYTES / 16;
/// Numbers of resources, and of taints and problems, that are kept of a node if the report would be too large.
const COMPACT_RESOURCES: usize = 6;
const COMPACT_ITEMS: usize = 2;

/// The uses of one shape.
struct Usage<'a> {
    shape: &'a Shape,
    daemon_sets: usize,
    pending: Option<PendingPods>,
    buffers: Vec<BufferReport>,
    /// Number of nodes that run it.
    nodes: usize,
}

/// The uses of all shapes, by ID.
#[derive(Default)]
pub(crate) struct Usages<'a>(BTreeMap<&'a str, Usage<'a>>);

impl<'a> Usages<'a> {
    fn of(&mut self, shape: &'a Shape) -> &mut Usage<'a> {
        self.0.entry(&shape.id).or_insert(Usage {
            shape,
            daemon_sets: 0,
            pending: None,
            buffers: Vec::new(),
            nodes: 0,
        })
    }

    pub(crate) fn add_daemon_set(&mut self, shape: &'a Shape) {
        self.of(shape).daemon_sets += 1;
    }

    /// Adds the shape of a bound pod. Its nodes are counted once the report has them.
    pub(crate) fn add_bound(&mut self, shape: &'a Shape) {
        self.of(shape);
    }

    /// Adds the pods of a ProvisioningRequest that do not exist yet.
    pub(crate) fn add_requested(&mut self, shape: &'a Shape, mut pods: PendingPods) {
        let pending = &mut self.of(shape).pending;
        pods.count += pending.as_ref().map_or(0, |others| others.count);
        *pending = Some(pods);
    }

    pub(crate) fn add_buffer(&mut self, shape: &'a Shape, buffer: BufferReport) {
        self.of(shape).buffers.push(buffer);
    }

    pub(crate) fn add_pending(&mut self, Resolved { key, pod, shape, .. }: &'a Resolved<'a>) {
        let pending = self.of(shape).pending.get_or_insert_default();
        pending.count += 1;
        if pending.since.is_none_or(|since| pod.created_at < since) {
            pending.since = Some(pod.created_at);
            (*key).clone_into(&mut pending.example);
        }
    }

    /// Returns true if a shape has a rule about other pods.
    pub(crate) fn has_rules(&self) -> bool {
        self.0.values().any(|usage| !usage.shape.spec.rules.is_empty())
    }

    /// Returns the node labels that the shapes refer to.
    pub(crate) fn label_keys(&self) -> BTreeSet<&'a str> {
        let mut keys = BTreeSet::new();
        for usage in self.0.values() {
            let shape: &'a Shape = usage.shape;
            let terms = shape.spec.terms.iter().chain(shape.spec.volumes.iter().flatten());
            keys.extend(shape.spec.rules.iter().map(|rule| rule.key.as_str()));
            keys.extend(terms.flatten().map(|required| required.key.as_str()));
            keys.extend(shape.spec.gang.iter().map(|gang| gang.topology_key.as_str()));
        }
        keys
    }
}

/// Returns an upper bound of a node's size in the report, if it refers to a single shape.
fn node_bytes(node: &mut NodeReport) -> usize {
    let pods = std::mem::take(&mut node.pods);
    let other_pods = std::mem::take(&mut node.other_pods);
    let bytes = json_bytes(&*node) + 2 * REFERENCE_BYTES;
    node.pods = pods;
    node.other_pods = other_pods;
    bytes
}

fn compact(node: &mut NodeReport) {
    node.labels.clear();
    node.taints.truncate(COMPACT_ITEMS);
    if let Some(validation) = &mut node.validation {
        validation.message.clear();
    }
    node.problems.truncate(COMPACT_ITEMS);
    for problem in &mut node.problems {
        problem.message.clear();
    }
    node.allocatable = limit_resources(std::mem::take(&mut node.allocatable), COMPACT_RESOURCES);
    node.requested.retain(|name, _| node.allocatable.contains_key(name));
}

/// Makes the nodes fit `limit` bytes, at the expense of the largest. Returns their size, and true if nothing was cut.
fn fit_nodes(nodes: &mut Vec<NodeReport>, limit: usize) -> (usize, bool) {
    let total: usize = nodes.iter_mut().map(node_bytes).sum();
    if total <= limit && nodes.len() <= MAX_NODES {
        return (total, true);
    }

    nodes.truncate(MAX_NODES);
    let share = limit / nodes.len();
    let mut total = 0;
    nodes.retain_mut(|node| {
        if node_bytes(node) > share {
            compact(node);
        }
        let with_node = total + node_bytes(node);
        if with_node <= limit {
            total = with_node;
        }
        with_node <= limit
    });
    (total, false)
}

/// Builds the report from the nodes with and without a claim, and from as many shapes as fit.
pub(crate) fn assemble(mut nodes: Vec<NodeReport>, mut others: Vec<NodeReport>, mut usages: Usages<'_>) -> NodesReport {
    let mut free = MAX_REPORT_BYTES - ENVELOPE_BYTES;
    let mut is_complete = true;
    for (nodes, limit) in [(&mut nodes, MAX_NODES_BYTES), (&mut others, MAX_OTHER_NODES_BYTES)] {
        let (bytes, fits) = fit_nodes(nodes, limit);
        free -= bytes;
        is_complete &= fits;
        for id in nodes
            .iter()
            .flat_map(|node| node.pods.keys().chain(node.other_pods.keys()))
        {
            if let Some(usage) = usages.0.get_mut(id.as_str()) {
                usage.nodes += 1;
            }
        }
    }

    let mut usages = Vec::from_iter(usages.0.into_values());
    // DaemonSets come first, then the bound members of gangs, without which the planner would wait for a gang forever,
    // then pending pods from the oldest, and then all other pods. Each unusable volume claim makes a shape of its own,
    // so those come last.
    usages.sort_by_key(|usage| {
        let is_bound_gang = usage.nodes > 0 && usage.shape.spec.gang.is_some();
        let since = usage.pending.as_ref().map(|pending| pending.since);
        (
            usage.daemon_sets == 0,
            !is_bound_gang,
            usage.shape.spec.lacks_volume,
            since.is_none(),
            since,
        )
    });

    let mut report = NodesReport::default();
    for usage in usages {
        let references = 2 + usage.daemon_sets + usage.nodes;
        let demand_bytes = json_bytes(&usage.pending) + json_bytes(&usage.buffers);
        let bytes = usage.shape.bytes + references * REFERENCE_BYTES + demand_bytes;
        if bytes > free || report.shapes.len() + 1 >= MAX_SHAPES {
            is_complete &= !usage.shape.affects_neighbours();
            continue;
        }

        free -= bytes;
        let id = &usage.shape.id;
        report.shapes.insert(id.clone(), usage.shape.spec.clone());
        if let Some(pending) = usage.pending {
            report.pending.insert(id.clone(), pending);
        }
        report.buffers.extend(usage.buffers);
        report
            .daemon_sets
            .extend(std::iter::repeat_n(id.clone(), usage.daemon_sets));
    }

    let other = Shape::unsupported(
        Amounts::new(),
        "the cluster has too many different pods to report all of them",
    );
    for node in nodes.iter_mut().chain(&mut others) {
        node.is_modelled &= is_complete;
        node.other_pods.retain(|id, _| report.shapes.contains_key(id));
        let unreported = node.pods.extract_if(.., |id, _| !report.shapes.contains_key(id));
        let count: u32 = unreported.map(|(_, count)| count).sum();
        if count > 0 {
            node.pods.insert(other.id.clone(), count);
            report.shapes.insert(other.id.clone(), other.spec.clone());
        }
    }

    report.nodes = nodes;
    report.other_nodes = others;
    report
}
