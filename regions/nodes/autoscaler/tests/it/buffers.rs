use crate::support::*;
use hanse_api::nodes::pool::ConsolidationPolicy;
use hanse_autoscaler::Plan;
use hanse_autoscaler::scenario::{Scenario, map, node_type, shape};

/// Returns the ready replicas and the reason of each buffer.
fn buffers(plan: &Plan) -> Vec<(u32, &str)> {
    let buffers = plan.status.buffers.iter();
    buffers.map(|buffer| (buffer.ready, buffer.reason.as_str())).collect()
}

fn removals(plan: &Plan) -> Vec<&str> {
    let removals = plan.status.removals.iter();
    removals.map(|removal| removal.reason.as_str()).collect()
}

/// Returns `count` ready nodes with one GPU each, which a buffer for pods of the shape `job` keeps.
fn spare(count: u32) -> Scenario {
    let mut s = busy(0);
    s.add_buffer("job", shape(4, 1, 1), count);
    assert_eq!(created(&s.step()).len(), count as usize);

    let starting = s.step();
    assert!(is_idle(&starting));
    assert_eq!(buffers(&starting), [(0, "RequiresNewCapacity")]);

    for claim in 0..count as usize {
        initialize(&mut s, claim);
    }
    s
}

#[test]
fn empty_nodes_stay_for_as_long_as_their_buffer() {
    let mut s = spare(2);
    wait(&mut s, 3600);
    let plan = s.step();
    assert!(is_idle(&plan) && waiting(&plan).is_empty(), "{plan:?}");
    assert_eq!(buffers(&plan), [(2, "FitsExistingCapacity")]);

    s.report.buffers[0].replicas = 1;
    assert_eq!(removals(&s.plan()), ["Empty"]);
    s.report.buffers.clear();
    assert_eq!(removals(&s.plan()), ["Empty", "Empty"]);
}

#[test]
fn pod_takes_the_spare_node_and_the_buffer_gets_a_new_one() {
    let mut s = spare(1);
    s.set_pending("job", shape(4, 1, 1), 1);
    let plan = s.step();
    assert_eq!(waiting(&plan), ["NodeAvailable"]);
    assert_eq!(created(&plan), ["gpu1"]);
    assert_eq!(buffers(&plan), [(0, "RequiresNewCapacity")]);

    bind(&mut s, 0, "job");
    assert!(is_idle(&s.plan()));
}

#[test]
fn quota_goes_to_pods_and_then_to_the_oldest_buffer() {
    let mut s = busy(0);
    s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "2")]);
    s.set_pending("job", shape(1, 1, 1), 1);
    s.add_buffer("job", shape(1, 1, 1), 1);
    s.add_buffer("job", shape(1, 1, 1), 1);

    let plan = s.step();
    assert_eq!(created(&plan), ["gpu1", "gpu1"]);
    assert_eq!(waiting(&plan), ["Provisioning"]);
    assert_eq!(buffers(&plan), [(0, "RequiresNewCapacity"), (0, "GpuQuotaExceeded")]);
}

#[test]
fn spare_node_is_given_up_for_a_pod_that_waits_for_its_limit() {
    let mut s = scenario();
    s.pools[0].limits = map(&[("nodes", "1")]);
    s.add_buffer("web", shape(1, 1, 0), 1);
    assert_eq!(created(&s.step()), ["small"]);
    initialize(&mut s, 0);
    wait(&mut s, 60);

    s.set_pending("big", shape(8, 8, 0), 1);
    let plan = confirm(&mut s);
    assert_eq!(released(&plan), ["Empty"]);
    assert_eq!(buffers(&plan), [(0, "PendingPodsFirst")]);

    remove_released(&mut s);
    assert_eq!(created(&s.step()), ["large"]);
}

#[test]
fn buffer_without_gpus_neither_uses_their_nodes_nor_yields_to_their_quota() {
    let mut s = scenario();
    s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "1")]);
    s.set_pending("job", shape(1, 1, 1), 2);
    s.step();
    initialize(&mut s, 0);

    s.add_buffer("web", shape(1, 1, 0), 1);
    let plan = s.step();
    assert_eq!(waiting(&plan), ["GpuQuotaExceeded"]);
    assert_eq!(created(&plan), ["small"]);
}

#[test]
fn consolidation_leaves_the_spare_space() {
    let mut s = Scenario::new(vec![node_type("small", 4, 16, 0, 100)]);
    s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    s.add_buffer("large", shape(3, 1, 0), 2);
    s.step();
    s.report.shapes.insert("web".to_owned(), shape(1, 1, 0));
    for claim in 0..2 {
        initialize(&mut s, claim);
        bind(&mut s, claim, "web");
    }
    wait(&mut s, 60);
    assert!(is_idle(&s.plan()));

    s.report.buffers.clear();
    assert_eq!(removals(&s.plan()), ["Underutilized"]);
}

#[test]
fn buffer_does_not_keep_an_outdated_node() {
    let mut s = spare(1);
    s.pools[0].node_labels = map(&[("drifted", "true")]);
    let plan = s.step();
    assert_eq!(removals(&plan), ["Drifted"]);
    assert_eq!(created(&plan), ["gpu1"]);

    cordon(&mut s);
    let plan = s.step();
    assert_eq!(released(&plan), ["Drifted"]);
    assert!(plan.create.is_empty());
}

#[test]
fn undersized_node_is_released_and_not_claimed_again_at_once() {
    let mut s = spare(1);
    node(&mut s, 0).allocatable.insert("cpu".to_owned(), "2".to_owned());
    assert_eq!(buffers(&s.step()), [(0, "RequiresNewCapacity")]);

    wait(&mut s, 300);
    assert_eq!(released(&confirm(&mut s)), ["Empty"]);
    remove_released(&mut s);
    let paused = s.step();
    assert!(is_idle(&paused));
    assert_eq!(buffers(&paused), [(0, "NodeTooSmall")]);

    wait(&mut s, 600);
    assert_eq!(created(&s.step()), ["gpu1"]);
}
