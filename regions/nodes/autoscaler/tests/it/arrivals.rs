//! Nodes whose pods have been evicted elsewhere, and have not been recreated yet.

use crate::support::*;
use hanse_api::nodes::pool::ConsolidationPolicy;
use hanse_autoscaler::scenario::{Scenario, map, node_type, shape};
use std::time::Duration;

/// Evicts the pod of the oldest node and removes that node. No controller recreates the pod.
fn drain_oldest(s: &mut Scenario) {
    finish(s, 0);
    cordon(s);
    s.step();
    remove_released(s);
    s.report.nodes.remove(0);
}

/// Returns an empty node that has replaced another because of `change`.
fn replaced(change: fn(&mut Scenario)) -> Scenario {
    let mut s = busy(1);
    s.settings = map(&[("kubernetes", "1.33.4")]);
    s.step();
    wait(&mut s, 60);

    change(&mut s);
    assert_eq!(created(&s.step()).len(), 1);
    initialize(&mut s, 1);
    assert_eq!(evicted(&confirm(&mut s)).len(), 1);
    drain_oldest(&mut s);
    s
}

fn upgraded() -> Scenario {
    replaced(|s| s.settings = map(&[("kubernetes", "1.34.3")]))
}

/// Returns an empty node that is left for the pod of a deleted claim, as after a repair or a spot interruption.
fn interrupted() -> Scenario {
    let mut s = busy(2);
    finish(&mut s, 1);
    s.claims[0].metadata.deletion_timestamp = Some(s.now);
    s.step();
    drain_oldest(&mut s);
    s
}

#[test]
fn node_waits_ten_minutes_for_an_evicted_pod() {
    let drifted = replaced(|s| s.pools[0].node_labels = map(&[("image", "v2")]));
    let consolidated = replaced(|s| {
        s.types.push(node_type("cheap", 4, 16, 1, 1000));
        s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    });

    for (case, mut s) in [drifted, upgraded(), consolidated, interrupted()]
        .into_iter()
        .enumerate()
    {
        // The plan that first missed the pod was one second ago.
        let due = s.now.plus(Duration::from_secs(599));
        s.report.shapes.clear();
        wait(&mut s, 300);
        let plan = s.step();
        assert!(is_idle(&plan), "case {case}: {plan:?}");
        assert_eq!(plan.replan_at, Some(due), "case {case}");

        s.now = due;
        assert_eq!(released(&confirm(&mut s)), ["Empty"], "case {case}");
        assert_eq!(s.status.arrivals, [], "case {case}");
    }
}

#[test]
fn node_still_waits_after_a_gap_in_the_reports() {
    let mut s = upgraded();
    s.is_reporting = false;
    s.step();

    s.is_reporting = true;
    wait(&mut s, 60);
    assert!(is_idle(&s.plan()));
}

#[test]
fn node_stops_waiting_when_the_pod_is_pending_or_bound() {
    let returns: [fn(&mut Scenario); 2] = [|s| s.set_pending("job", shape(1, 1, 1), 1), |s| bind(s, 0, "job")];
    for recreate in returns {
        let mut s = upgraded();
        recreate(&mut s);
        assert!(is_idle(&s.step()));

        s.report.pending.clear();
        finish(&mut s, 0);
        wait(&mut s, 30);
        assert_eq!(released(&confirm(&mut s)), ["Empty"]);
    }
}

#[test]
fn node_is_not_replaced_by_one_without_space_for_an_evicted_pod() {
    let mut s = Scenario::new(vec![node_type("small", 4, 16, 0, 100)]);
    s.set_pending("web", shape(2, 1, 0), 4);
    s.step();
    s.report.pending.clear();
    for claim in 0..2 {
        initialize(&mut s, claim);
        bind(&mut s, claim, "web");
    }
    wait(&mut s, 60);
    s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    assert_eq!(evicted(&confirm(&mut s)), ["Underutilized"]);
    drain_oldest(&mut s);

    s.types.push(node_type("tiny", 2, 8, 0, 50));
    assert!(is_idle(&s.step()));

    wait(&mut s, 600);
    assert_eq!(created(&s.plan()), ["tiny"]);
}

#[test]
fn cheaper_node_is_claimed_only_after_the_empty_nodes_are_gone() {
    let mut s = busy(2);
    s.types.push(node_type("cheap", 4, 16, 1, 1000));
    s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    wait(&mut s, 3600);
    finish(&mut s, 1);

    let plan = s.step();
    assert!(is_idle(&plan), "{plan:?}");

    s.now = plan.replan_at.unwrap();
    assert_eq!(released(&confirm(&mut s)), ["Empty"]);
    remove_released(&mut s);
    s.report.nodes.remove(1);
    s.step();
    let replaced = Vec::from_iter(s.claims.iter().map(|claim| claim.status.replaces.as_str()));
    assert_eq!(replaced, ["", s.claims[0].metadata.name.as_str()], "{:?}", s.status);
}
