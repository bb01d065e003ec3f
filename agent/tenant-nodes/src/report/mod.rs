//! Computes the report from the tables. It always fits the server's limits, and what is left out never makes a node
//! appear empty or drained.
//!
//! - `resolve`: completes the shape of each pod with its `groups`, `volumes` and `devices`.
//! - `requests`: ProvisioningRequests, which count as pending pods.
//! - `buffers`: CapacityBuffers, which ask for spare capacity.
//! - `mobility`: the pods and volumes that tie a node down.
//! - `assembly`: fits the nodes and the shapes into the report.

mod assembly;
mod buffers;
mod devices;
mod groups;
mod mobility;
mod requests;
mod resolve;
mod volumes;

use self::assembly::{Usages, assemble};
use self::buffers::Spare;
use self::mobility::{LocalVolumes, immovable, is_job};
use self::requests::Demands;
use self::resolve::{Resolved, Workloads};
use crate::changes::drain::{DETACH_TIMEOUT, delays_drain, has_settled};
use crate::observed::Observed;
use crate::observed::fingerprint::hash;
use crate::observed::node::Node;
use crate::observed::pod::{BlockingBudget, Owner, Pod};
use crate::observed::shape::{Amounts, add_amounts, format_amounts};
use crate::observed::table::Table;
use crate::observed::volumes::AttachLimits;
use hanse_api::Timestamp;
use hanse_api::nodes::intent::NodeIntent;
use hanse_api::nodes::labels::DO_NOT_DISRUPT;
use hanse_api::nodes::report::{NodeReport, NodesReport};
use hanse_api::nodes::scheduling::Taint;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of comparisons between pods and PodDisruptionBudgets per report.
const MAX_COMPARISONS: usize = 1_000_000;
const TOO_MANY_PODS: &str = "the cluster has more pods than the agent tracks; delete some of them";
const TOO_MANY_BUDGETS: &str = "the cluster has too many PodDisruptionBudgets to check; delete some of them";

/// The pods of one node.
type Pods<'a> = [&'a Resolved<'a>];

/// Returns true if the planner must find another node for `pod` before it removes the current one.
fn is_workload(pod: &Pod) -> bool {
    pod.owner.needs_node() && pod.deleted_at.is_none()
}

/// The last change of the pods of a node.
struct PodsChange {
    /// Hash of their UIDs.
    digest: u64,
    at: Timestamp,
}

/// Computes reports, and remembers when the pods of each node last changed.
#[derive(Default)]
pub(crate) struct Reporter {
    /// The last change of its pods, by the UID of the node.
    changes: BTreeMap<String, PodsChange>,
    /// Time at which its cordon was first seen, by the UID of the node. Admission can delay the request for it.
    cordons: BTreeMap<String, Timestamp>,
    /// Time since which a cordoned node has no pod left to evict, by its UID.
    emptied: BTreeMap<String, Timestamp>,
    /// The ID of the shape of each pending pod in the latest report, by the UID of the pod.
    pub(crate) pending_shapes: BTreeMap<String, String>,
    /// The changes of ProvisioningRequests that follow from the latest report.
    pub(crate) request_patches: BTreeMap<String, serde_json::Value>,
    /// The same for CapacityBuffers.
    pub(crate) buffer_patches: BTreeMap<String, serde_json::Value>,
}

impl Reporter {
    pub(crate) fn report(&mut self, observed: &Observed<'_>) -> NodesReport {
        let mut templates = requests::templates(observed);
        templates.extend(buffers::templates(observed));
        let mut workloads = Workloads::new(observed, templates);
        let demands = Demands::new(observed, &mut workloads);
        let spare = Spare::new(observed, &workloads);

        let mut usages = Usages::default();
        for (shape, pods) in demands.pending() {
            usages.add_requested(shape, pods);
        }
        for (shape, buffer) in spare.reports() {
            usages.add_buffer(shape, buffer);
        }

        let mut report = self.report_workloads(observed, &workloads, usages);
        self.request_patches = demands.finish(observed, &mut report);
        self.buffer_patches = spare.patches(observed, &report);
        report
    }

    fn report_workloads<'a>(
        &mut self,
        observed: &Observed<'_>,
        workloads: &'a Workloads<'a>,
        mut usages: Usages<'a>,
    ) -> NodesReport {
        let claims = BTreeMap::from_iter(observed.intent.nodes.iter().filter_map(|claim| {
            let node = observed.nodes.entries().get(&claim.name)?;
            node.belongs_to(&claim.claim_uid)
                .then_some((claim.name.as_str(), claim))
        }));
        let previous = std::mem::take(self);

        for shape in &workloads.daemon_sets {
            usages.add_daemon_set(shape);
        }
        let mut by_node = BTreeMap::<&str, Vec<_>>::new();
        for resolved @ Resolved { pod, shape, .. } in &workloads.pods {
            if pod.node.is_empty() {
                usages.add_pending(resolved);
                self.pending_shapes.insert(pod.uid.clone(), shape.id.clone());
                continue;
            }
            by_node.entry(&pod.node).or_default().push(resolved);
            if shape.affects_neighbours() || (is_workload(pod) && claims.contains_key(pod.node.as_str())) {
                usages.add_bound(shape);
            }
        }

        let label_keys = usages.label_keys();
        let volumes = LocalVolumes::new(observed.volumes);
        let has_rules = usages.has_rules();
        let unschedulable = observed.pods.entries().values().filter(|pod| pod.node.is_empty());
        let partial_jobs = BTreeSet::from_iter(unschedulable.map(|pod| pod.job));

        let mut nodes = Vec::new();
        let mut others = Vec::new();
        let mut comparisons = MAX_COMPARISONS;
        for (name, node) in observed.nodes.entries() {
            let pods = by_node.remove(name.as_str()).unwrap_or_default();
            let Some(claim) = claims.get(name.as_str()) else {
                if has_rules {
                    others.push(surroundings(node, pods.iter().copied(), &label_keys));
                }
                continue;
            };

            let limits = observed.attach_limits.entries().get(name);
            let mut report = node_report(claim, node, limits, &pods, &label_keys);

            // A cause that is not modelled takes precedence.
            let workload = pods.iter().filter(|resolved| is_workload(resolved.pod));
            let causes = workload.filter_map(|pod| Some((pod.key, immovable(pod, workloads.is_complete)?)));
            if let Some((key, immobility)) = causes.min_by_key(|(_, immobility)| immobility.is_modelled) {
                report.immovable = format!("pod {key} {}", immobility.cause);
                report.is_modelled =
                    immobility.is_modelled && observed.nodes.is_complete && observed.attach_limits.is_complete;
            }

            let volume = volumes.on(name, node);
            report.has_local_volumes = volume.is_some();
            report.has_partial_job = pods
                .iter()
                .any(|own| is_job(own) && partial_jobs.contains(&own.pod.job));
            report.is_kept_by_jobs =
                volume.is_none() && is_kept_by_jobs(observed, claim, node, &pods, &mut comparisons);
            report.blocked = match volume {
                Some(reason) if !is_forced(claim) => reason,
                _ => blocked(observed, claim, node, &pods, &mut comparisons).unwrap_or_default(),
            };

            self.add_progress(&previous, observed, claim, node, &pods, &mut report);
            nodes.push(report);
        }

        devices::add_to_nodes(observed.devices, observed.intent, &mut nodes);
        assemble(nodes, others, usages)
    }

    /// Adds to the report of a node what depends on earlier reports.
    fn add_progress(
        &mut self,
        previous: &Self,
        observed: &Observed<'_>,
        claim: &NodeIntent,
        node: &Node,
        pods: &Pods<'_>,
        report: &mut NodeReport,
    ) {
        let workload = pods.iter().map(|resolved| resolved.pod).filter(|pod| is_workload(pod));
        let digest = hash(Vec::from_iter(workload.map(|pod| &pod.uid)));
        let at = match previous.changes.get(&node.uid) {
            Some(change) if change.digest == digest => change.at,
            _ => whole_seconds(observed.now),
        };
        self.changes.insert(node.uid.clone(), PodsChange { digest, at });
        report.pods_changed_at = Some(at);

        if !claim.is_cordoned() || node.draining_since().is_none() {
            return;
        }
        let seen_at = previous
            .cordons
            .get(&node.uid)
            .copied()
            .unwrap_or(whole_seconds(observed.now));
        self.cordons.insert(node.uid.clone(), seen_at);
        report.cordon = claim.cordon.filter(|_| has_settled(seen_at, observed.now));

        if !is_emptied(observed, node, pods) {
            return;
        }
        let since = previous.emptied.get(&node.uid).copied().unwrap_or(observed.now);
        self.emptied.insert(node.uid.clone(), since);

        match awaited_attachment(observed, &claim.name, node, since) {
            None => report.drained = true,
            Some(attachment) if claim.drain.is_some() => report.blocked = attachment,
            // Before the drain has begun, an obstacle would cancel the removal.
            Some(_) => {}
        }
    }
}

/// Rounds a time as JSON does, so that two reports differ only if their messages do.
fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_millis(time.as_millis() / 1000 * 1000)
}

fn count_by_shape<'a>(pods: impl Iterator<Item = &'a Resolved<'a>>) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::<&str, u32>::new();
    for resolved in pods {
        *counts.entry(&resolved.shape.id).or_default() += 1;
    }
    counts.into_iter().map(|(id, count)| (id.to_owned(), count)).collect()
}

/// Returns what a node, and those of its pods that are never moved, mean for other pods.
fn surroundings<'a>(
    node: &Node,
    pods: impl Iterator<Item = &'a Resolved<'a>>,
    label_keys: &BTreeSet<&str>,
) -> NodeReport {
    let labels = node.labels.iter().filter(|(key, _)| label_keys.contains(key.as_str()));
    let taints = node.taints.iter().map(|taint| Taint {
        key: taint.key.clone(),
        value: taint.value.clone(),
        effect: taint.effect,
    });
    NodeReport {
        labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect(),
        taints: taints.collect(),
        other_pods: count_by_shape(pods.filter(|resolved| resolved.shape.affects_neighbours())),
        ..NodeReport::default()
    }
}

fn node_report(
    claim: &NodeIntent,
    node: &Node,
    limits: Option<&AttachLimits>,
    pods: &Pods<'_>,
    label_keys: &BTreeSet<&str>,
) -> NodeReport {
    let mut allocatable = format_amounts(&node.allocatable);
    let limits = limits.into_iter().flat_map(|limits| &limits.0);
    allocatable.extend(limits.map(|(name, count)| (name.clone(), count.to_string())));

    let mut requested = Amounts::new();
    for resolved in pods {
        add_amounts(&mut requested, &resolved.shape.requests);
    }
    // A pod that is bound by name can request anything.
    requested.retain(|name, _| node.allocatable.contains_key(name) || allocatable.contains_key(name));

    let mut report = surroundings(
        node,
        pods.iter().copied().filter(|resolved| !is_workload(resolved.pod)),
        label_keys,
    );
    report.labels.retain(|key, value| claim.labels.get(key) != Some(value));

    let is_tentative = claim.drain.is_none() && node.managed.as_ref().is_some_and(|managed| managed.cordoned);
    NodeReport {
        name: claim.name.clone(),
        ready: node.is_ready,
        kubelet_version: node
            .kubelet_version
            .map(|version| version.to_string())
            .unwrap_or_default(),
        unschedulable: node.unschedulable && !is_tentative,
        allocatable,
        requested: format_amounts(&requested),
        pods: count_by_shape(pods.iter().copied().filter(|resolved| is_workload(resolved.pod))),
        problems: node.problems(&claim.repair_rules),
        validation: claim.validation.as_ref().and_then(|_| node.validation.clone()),
        ..report
    }
}

/// Returns true if the removal of a node can no longer be cancelled.
fn is_forced(claim: &NodeIntent) -> bool {
    claim.drain.as_ref().is_some_and(|drain| drain.deadline.is_some())
}

/// Returns the reason if a node that is empty since `since` must wait until its disks are detached. Without a kubelet,
/// they would never be unmounted.
fn awaited_attachment(observed: &Observed<'_>, name: &str, node: &Node, since: Timestamp) -> Option<String> {
    let attachments = observed.attachments;
    if !node.is_ready || since.plus(DETACH_TIMEOUT) <= observed.now {
        return None;
    }
    if !(attachments.is_synced && attachments.is_complete) {
        return Some("not all VolumeAttachments are known".to_owned());
    }
    let (key, _) = attachments.entries().iter().find(|(_, found)| found.node == name)?;
    Some(format!("VolumeAttachment {key} is not detached yet"))
}

fn is_emptied(observed: &Observed<'_>, node: &Node, pods: &Pods<'_>) -> bool {
    // The pods of add-ons are evicted so that they start elsewhere, but nothing is lost if they have not ended.
    let is_empty = |since| {
        !pods
            .iter()
            .any(|Resolved { pod, .. }| pod.owner.needs_node() && delays_drain(pod, since, observed.now))
    };
    let since = node.draining_since().filter(|since| has_settled(*since, observed.now));
    observed.pods.is_complete && since.is_some_and(is_empty)
}

/// Returns true if a node runs jobs, and nothing else forbids its removal.
fn is_kept_by_jobs(
    observed: &Observed<'_>,
    claim: &NodeIntent,
    node: &Node,
    pods: &Pods<'_>,
    comparisons: &mut usize,
) -> bool {
    let workload = pods.iter().copied().filter(|resolved| is_workload(resolved.pod));
    let (jobs, others): (Vec<_>, Vec<_>) = workload.partition(|resolved| is_job(resolved));
    !jobs.is_empty()
        && others
            .iter()
            .all(|pod| immovable(pod, true).is_none_or(|immobility| immobility.is_modelled))
        && blocked(observed, claim, node, &others, comparisons).is_none()
}

/// Returns why the node must not be removed voluntarily or, during a drain, what the drain waits for.
fn blocked(
    observed: &Observed<'_>,
    claim: &NodeIntent,
    node: &Node,
    pods: &Pods<'_>,
    comparisons: &mut usize,
) -> Option<String> {
    let workload = || {
        pods.iter()
            .map(|resolved| (resolved.key, resolved.pod))
            .filter(|(_, pod)| is_workload(pod))
    };

    if !observed.pods.is_complete {
        return Some(TOO_MANY_PODS.to_owned());
    }
    if let Some((key, _)) = workload().find(|(_, pod)| pod.forbids_disruption) {
        return Some(format!("pod {key} has the annotation {DO_NOT_DISRUPT}"));
    }
    if let Some(reason) = workload().find_map(|(key, pod)| budget_of(observed.budgets, key, pod, comparisons)) {
        return Some(reason);
    }

    let refusal = observed.refusals.get(&claim.name);
    if refusal.is_some() || is_forced(claim) {
        return refusal.cloned();
    }

    if node.forbids_disruption {
        return Some(format!("the node has the annotation {DO_NOT_DISRUPT}"));
    }
    let (key, _) = workload().find(|(_, pod)| pod.owner == Owner::None)?;
    Some(format!("pod {key} has no controller that would recreate it"))
}

/// Returns the reason if a PodDisruptionBudget may forbid the eviction of a pod.
fn budget_of(budgets: &Table<BlockingBudget>, key: &str, pod: &Pod, comparisons: &mut usize) -> Option<String> {
    if !budgets.is_complete {
        return Some(TOO_MANY_BUDGETS.to_owned());
    }

    let (namespace, _) = key.split_once('/')?;
    // `0` is the character after `/`.
    for (name, budget) in budgets
        .entries()
        .range(format!("{namespace}/")..format!("{namespace}0"))
    {
        *comparisons = comparisons.saturating_sub(budget.selector.cost());
        if *comparisons == 0 {
            return Some(TOO_MANY_BUDGETS.to_owned());
        }
        if budget.protects(pod) {
            return Some(format!(
                "PodDisruptionBudget {name} does not allow the eviction of pod {key}"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{Cluster, at, cordoned, daemon, do_not_disrupt, intent, node, pending, running, table, with};
    use crate::observed::size::json_bytes;
    use hanse_api::nodes::labels;
    use hanse_api::nodes::report::{MAX_REPORT_BYTES, MAX_SHAPES};
    use serde_json::json;

    #[test]
    fn empty_node_waits_a_limited_time_for_its_volumes_to_be_detached() {
        let lost = with(cordoned("n"), json!({ "status": { "conditions": [] } }));
        let drain = json!({ "name": "n", "drain": {} });
        let cordon = json!({ "name": "n", "cordon": at(100) });
        for (node, claim, attached_to, waits, is_blocked) in [
            (cordoned("n"), &drain, "n", true, true),
            (cordoned("n"), &cordon, "n", true, false),
            (cordoned("n"), &drain, "other", false, false),
            (lost, &drain, "n", false, false),
        ] {
            let mut cluster = Cluster::new(node, Vec::new());
            cluster.intent = intent(json!([claim]));
            cluster.attachments =
                table([json!({ "metadata": { "name": "csi-1" }, "spec": { "nodeName": attached_to } })]);
            assert_eq!(cluster.report(500).nodes[0].blocked.contains("csi-1"), is_blocked);
            assert_eq!(
                [619, 620].map(|now| cluster.report(now).nodes[0].drained),
                [!waits, true]
            );
        }
    }

    #[test]
    fn daemon_set_has_the_priority_of_its_class() {
        for (class, expected) in [("logs", -5), ("", 7), ("missing", i32::MAX)] {
            let mut cluster = Cluster::new(node("n"), vec![pending("p")]);
            cluster.priorities = table([
                json!({ "metadata": { "name": "logs" }, "value": -5 }),
                json!({ "metadata": { "name": "usual" }, "value": 7, "globalDefault": true }),
            ]);
            let spec = json!({ "priorityClassName": class, "containers": [{}] });
            cluster.daemon_sets = table([json!({ "spec": { "template": { "spec": spec } } })]);

            let report = cluster.report(10);
            assert_eq!(report.shapes[&report.daemon_sets[0]].priority, expected, "{class}");
        }
    }

    #[test]
    fn bound_and_pending_members_of_a_gang_share_a_shape() {
        let gang = json!({
            "metadata": { "annotations": { labels::GANG_NAME: "g", labels::GANG_SIZE: "3" } },
            "spec": { "nodeSelector": { "pool": "a", "disk": "ssd" } },
        });
        let oldest = with(pending("c"), json!({ "metadata": { "creationTimestamp": at(-5) } }));
        let mut pods = Vec::from([running("a", "n"), pending("b"), oldest].map(|pod| with(pod, gang.clone())));
        pods.extend([with(running("d", "n"), daemon()), running("e", "unclaimed")]);
        let labels = json!({ "metadata": { "labels": { "pool": "a", "disk": "ssd", "unused": "x" } } });
        let mut cluster = Cluster::new(with(node("n"), labels), pods);
        cluster.daemon_sets = table([json!({ "spec": { "template": { "spec": { "containers": [{}] } } } })]);
        let report = cluster.report(10);
        let (id, pending) = report.pending.first_key_value().unwrap();
        assert_eq!(
            json!(pending),
            json!({ "count": 2, "since": at(-5), "example": "ml/c" })
        );
        assert_eq!(report.shapes[id].gang.as_ref().unwrap().name, "ml/g");
        assert_eq!((report.shapes.len(), report.daemon_sets.len()), (2, 1));
        let expected = json!([{
            "name": "n", "ready": true, "labels": { "disk": "ssd" }, "allocatable": { "cpu": "8" },
            "requested": { "cpu": "2" }, "pods": { id: 1 }, "podsChangedAt": at(10),
            "isKeptByJobs": true, "hasPartialJob": true,
            "immovable": "pod ml/a belongs to a gang",
        }]);
        assert_eq!(json!(report.nodes), expected);
    }

    #[test]
    fn report_changes_with_the_pods_and_not_with_the_time() {
        let mut cluster = Cluster::new(node("n"), vec![running("a", "n")]);
        let first = cluster.report(10);
        assert_eq!(cluster.report(20), first);
        cluster.pods = table([running("b", "n")]);
        assert_eq!(cluster.report(30).nodes[0].pods_changed_at, Some(at(30)));
    }

    #[test]
    fn blocked_node_names_the_cause() {
        let bare = json!({ "metadata": { "ownerReferences": [] } });
        for (node_change, pod_change, budget_namespace, expected) in [
            (json!({}), json!({}), "ml-2", ""),
            (json!({}), json!({}), "ml", "PodDisruptionBudget ml/b does"),
            (json!({}), with(daemon(), do_not_disrupt()), "ml", ""),
            (json!({}), do_not_disrupt(), "other", "pod ml/p has the annotation"),
            (do_not_disrupt(), json!({}), "other", "the node has the annotation"),
            (json!({}), bare, "other", "pod ml/p has no controller"),
        ] {
            let mut cluster = Cluster::new(with(node("n"), node_change), vec![with(running("p", "n"), pod_change)]);
            let metadata = json!({ "namespace": budget_namespace, "name": "b" });
            cluster.budgets = table([json!({ "metadata": metadata, "spec": { "selector": {} } })]);
            let blocked = cluster.report(0).nodes.remove(0).blocked;
            assert!(blocked.starts_with(expected), "{expected}: {blocked}");
            assert_eq!(blocked.is_empty(), expected.is_empty(), "{blocked}");
        }
    }

    #[test]
    fn node_is_drained_when_it_is_cordoned_and_empty() {
        let terminating = with(
            running("p", "n"),
            json!({ "metadata": { "deletionTimestamp": at(130) } }),
        );
        for (case, node, pods, is_complete, now, expected) in [
            ("empty", cordoned("n"), vec![], true, 102, true),
            ("just cordoned", cordoned("n"), vec![], true, 101, false),
            ("not cordoned", node("n"), vec![], true, 102, false),
            ("pods unknown", cordoned("n"), vec![], false, 102, false),
            (
                "daemon",
                cordoned("n"),
                vec![with(running("p", "n"), daemon())],
                true,
                102,
                true,
            ),
            ("running", cordoned("n"), vec![running("p", "n")], true, 102, false),
            (
                "terminating",
                cordoned("n"),
                vec![terminating.clone()],
                true,
                189,
                false,
            ),
            ("stuck", cordoned("n"), vec![terminating], true, 190, true),
        ] {
            let mut cluster = Cluster::new(node, pods);
            cluster.intent = intent(json!([{ "name": "n", "drain": {} }]));
            cluster.pods.is_complete = is_complete;
            assert_eq!(cluster.report(now).nodes[0].drained, expected, "{case}");
        }
    }

    #[test]
    fn cordon_is_confirmed_only_after_it_was_seen_for_a_while() {
        let mut cluster = Cluster::new(node("n"), vec![]);
        cluster.intent = intent(json!([{ "name": "n", "cordon": at(99) }]));
        assert_eq!(cluster.report(150).nodes[0].cordon, None);
        cluster.nodes = table([cordoned("n")]);
        assert_eq!(
            [160, 162].map(|now| cluster.report(now).nodes[0].cordon),
            [None, Some(at(99))]
        );
    }

    #[test]
    fn related_pods_stay_if_the_report_leaves_out_a_relation() {
        let avoiding = |pod, selector| {
            let terms = json!([{ "topologyKey": "zone", "labelSelector": selector }]);
            let anti_affinity = json!({ "requiredDuringSchedulingIgnoredDuringExecution": terms });
            with(
                pod,
                json!({ "spec": { "affinity": { "podAntiAffinity": anti_affinity } } }),
            )
        };
        for (count, operator, expected) in [(10, "In", true), (1100, "In", false), (40, "NotIn", false)] {
            let selector = |n| json!({ "matchExpressions": [{ "key": "app", "operator": operator, "values": [n] }] });
            let mut pods = vec![avoiding(running("a", "n"), selector("x".to_owned()))];
            pods.extend((0..count).map(|n| avoiding(running(&format!("p{n}"), "unclaimed"), selector(n.to_string()))));
            let mut cluster = Cluster::new(node("n"), pods);
            cluster.nodes = table([node("n"), node("unclaimed")]);
            let report = cluster.report(0);
            assert!(!report.nodes[0].immovable.is_empty() && !report.other_nodes[0].other_pods.is_empty());
            assert_eq!(report.nodes[0].is_modelled, expected, "{count} {operator}");
        }
    }

    #[test]
    fn oversized_state_is_cut_without_hiding_bound_pods() {
        for width in [1, 1000] {
            let unique = |n: usize| json!({ "spec": { "nodeSelector": { "key": format!("{n:0width$}") } } });
            let gang = json!({ "metadata": { "annotations": { labels::GANG_NAME: "g", labels::GANG_SIZE: "2" } } });
            let mut pods = Vec::from_iter((0..1200).map(|n| with(pending(&format!("p{n}")), unique(n))));
            let large = json!({ "spec": { "nodeSelector": { "key": "v".repeat(2000) } } });
            pods.extend([with(running("a", "n"), large), with(running("b", "n"), gang)]);
            let taints = Vec::from_iter((0..5000).map(|n| json!({ "key": format!("{n:0200}") })));
            let report = Cluster::new(with(node("n"), json!({ "spec": { "taints": taints } })), pods).report(0);
            assert!(json_bytes(&report) <= MAX_REPORT_BYTES && report.shapes.len() <= MAX_SHAPES);
            assert!(report.pending.len() > 500);
            let bound = Vec::from_iter(report.nodes[0].pods.keys().map(|id| &report.shapes[id]));
            assert_eq!(bound.len(), 2);
            assert!(bound.iter().any(|shape| shape.gang.is_some()));
            assert!(bound.iter().any(|shape| !shape.unsupported.is_empty()));
        }
    }
}
