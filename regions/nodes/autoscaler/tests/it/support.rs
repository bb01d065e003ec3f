//! Stand-ins for the claim controller, the kubelet and the scheduler.

use hanse_api::nodes::claim::{INITIALIZED, LAUNCHED};
use hanse_api::nodes::report::NodeReport;
use hanse_api::nodes::scheduling::{Operator, Requirement, Taint};
use hanse_api::nodes::{NodeType, amount};
use hanse_api::{Condition, Conditions};
use hanse_autoscaler::Plan;
use hanse_autoscaler::scenario::{Scenario, node_type, shape};
use std::time::Duration;

pub(crate) fn types() -> Vec<NodeType> {
    vec![
        node_type("small", 4, 16, 0, 100),
        node_type("large", 16, 64, 0, 350),
        node_type("gpu1", 8, 64, 1, 3000),
        node_type("gpu8", 64, 512, 8, 20_000),
    ]
}

pub(crate) fn scenario() -> Scenario {
    Scenario::new(types())
}

/// Returns `count` initialized nodes of the type `gpu1`, each with one pod of the shape `job`.
pub(crate) fn busy(count: u32) -> Scenario {
    let mut s = Scenario::new(vec![node_type("gpu1", 8, 64, 1, 3000)]);
    s.set_pending("job", shape(1, 1, 1), count);
    s.step();
    for index in 0..count as usize {
        initialize(&mut s, index);
        bind(&mut s, index, "job");
    }
    s
}

pub(crate) fn wait(s: &mut Scenario, seconds: u64) {
    s.now = s.now.plus(Duration::from_secs(seconds));
}

pub(crate) fn set_true(s: &mut Scenario, claim: usize, kind: &str) {
    s.claims[claim]
        .status
        .conditions
        .set(Condition::yes(kind, "", ""), 0, s.now);
}

/// Returns the node of a claim, and adds it to the report as ready if it is missing.
pub(crate) fn node(s: &mut Scenario, claim: usize) -> &mut NodeReport {
    let claim = &s.claims[claim];
    let position = s.report.nodes.iter().position(|node| node.name == claim.metadata.name);
    let position = position.unwrap_or(s.report.nodes.len());
    if position == s.report.nodes.len() {
        s.report.nodes.push(NodeReport {
            name: claim.metadata.name.clone(),
            ready: true,
            allocatable: claim.status.allocation.clone().unwrap_or_default().allocatable,
            pods_changed_at: Some(s.now),
            ..NodeReport::default()
        });
    }
    &mut s.report.nodes[position]
}

pub(crate) fn initialize(s: &mut Scenario, claim: usize) {
    node(s, claim);
    set_true(s, claim, LAUNCHED);
    set_true(s, claim, INITIALIZED);
}

/// Starts a pod on the node of a claim. It is one of the pending pods, if there are any.
pub(crate) fn bind(s: &mut Scenario, claim: usize, id: &str) {
    if let Some(pending) = s.report.pending.get_mut(id) {
        pending.count = pending.count.saturating_sub(1);
    }
    let requests = s.report.shapes[id].requests.clone();
    let now = s.now;
    let node = node(s, claim);
    *node.pods.entry(id.to_owned()).or_default() += 1;
    node.pods_changed_at = Some(now);
    for name in requests.keys() {
        let sum = amount(&node.requested, name).plus(amount(&requests, name));
        node.requested.insert(name.clone(), sum.to_string());
    }
}

/// Ends all pods on the node of a claim.
pub(crate) fn finish(s: &mut Scenario, claim: usize) {
    let now = s.now;
    let node = node(s, claim);
    node.pods.clear();
    node.requested.clear();
    node.pods_changed_at = Some(now);
}

/// Cordons the nodes that are being removed, and reports the empty ones as drained.
pub(crate) fn cordon(s: &mut Scenario) {
    for node in &mut s.report.nodes {
        let removal = s.status.removals.iter().find(|removal| removal.node == node.name);
        node.cordon = removal.and_then(|removal| removal.since);
        node.drained = node.cordon.is_some() && node.pods.is_empty();
    }
}

/// Plans before and after the cordon, and returns the second plan.
pub(crate) fn confirm(s: &mut Scenario) -> Plan {
    let first = s.step();
    assert!(first.release.is_empty() && evicted(&first).is_empty(), "{first:?}");
    cordon(s);
    s.step()
}

/// Returns the reasons of the removals whose pods are being evicted.
pub(crate) fn evicted(plan: &Plan) -> Vec<&str> {
    let removals = plan.status.removals.iter().filter(|removal| removal.is_evicting);
    removals.map(|removal| removal.reason.as_str()).collect()
}

/// Removes the claims that are being deleted.
pub(crate) fn remove_released(s: &mut Scenario) {
    s.claims.retain(|claim| claim.metadata.deletion_timestamp.is_none());
}

/// Returns the types of the new claims, without their provider, sorted.
pub(crate) fn created(plan: &Plan) -> Vec<&str> {
    let claims = plan.create.iter().flatten();
    let mut types = Vec::from_iter(claims.map(|claim| claim.spec.type_ref.trim_start_matches("sim.")));
    types.sort_unstable();
    types
}

/// Returns the reasons of the releases.
pub(crate) fn released(plan: &Plan) -> Vec<&str> {
    plan.release.iter().map(|claim| claim.release.reason.as_str()).collect()
}

/// Returns the reasons of the waiting pods.
pub(crate) fn waiting(plan: &Plan) -> Vec<&str> {
    plan.status.waiting.iter().map(|pods| pods.reason.as_str()).collect()
}

/// Returns true if the plan starts nothing.
pub(crate) fn is_idle(plan: &Plan) -> bool {
    plan.create.is_empty() && plan.release.is_empty() && plan.status.removals.iter().all(|removal| removal.is_evicting)
}

pub(crate) fn requirement(key: &str, value: &str) -> Requirement {
    Requirement {
        key: key.to_owned(),
        operator: Operator::In,
        values: vec![value.to_owned()],
    }
}

pub(crate) fn taint(key: &str) -> Taint {
    Taint {
        key: key.to_owned(),
        ..Taint::default()
    }
}
