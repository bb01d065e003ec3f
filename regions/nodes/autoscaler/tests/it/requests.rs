use crate::support::*;
use hanse_api::nodes::power::PowerState;
use hanse_api::nodes::report::Gang;
use hanse_api::nodes::report::RequestStage::{self, Booked, Check, Consuming, ScaleUp};
use hanse_api::quantity::Quantity;
use hanse_autoscaler::scenario::{Scenario, map, shape};

/// Sets a request for pods with one GPU each.
fn request(s: &mut Scenario, name: &str, stage: RequestStage, count: u32) {
    let mut pod = shape(1, 1, 1);
    pod.gang = Some(Gang {
        name: name.to_owned(),
        size: 1,
        topology_key: String::new(),
    });
    s.set_pending(name, pod, count);
    s.report.pending.entry(name.to_owned()).or_default().request = Some(stage);
}

/// Returns the two ready nodes of the request `b`.
fn provisioned() -> Scenario {
    let mut s = busy(0);
    request(&mut s, "b", ScaleUp, 2);
    assert_eq!(Vec::from_iter(s.step().create.iter().map(Vec::len)), [2]);
    initialize(&mut s, 0);
    assert_eq!(waiting(&s.step()), ["Provisioning"]);
    initialize(&mut s, 1);
    s
}

#[test]
fn request_is_booked_only_once_all_nodes_can_take_its_pods() {
    let mut s = provisioned();
    assert_eq!(waiting(&s.plan()), ["CapacityBooked"]);
    node(&mut s, 1).taints.push(taint("starting"));
    assert_eq!(waiting(&s.plan()), ["Provisioning"]);
    assert!(is_idle(&s.plan()));
}

#[test]
fn booked_nodes_are_not_removed_until_the_request_ends() {
    for quantity in [None, Some(2)] {
        let mut s = provisioned();
        request(&mut s, "b", Booked, 2);
        (s.pools[0].quantity, s.pools[0].node_labels) = (quantity, map(&[("drifted", "true")]));
        wait(&mut s, 1000);
        let plan = s.step();
        assert!(is_idle(&plan) && waiting(&plan) == ["CapacityBooked"], "{plan:?}");
        s.report.pending.clear();
        assert!(!is_idle(&s.plan()));
    }
}

#[test]
fn booked_space_goes_to_no_other_request() {
    for stage in [Check, Booked] {
        let mut s = busy(1);
        finish(&mut s, 0);
        request(&mut s, "b", Check, 1);
        assert_eq!(waiting(&s.step()), ["CapacityBooked"]);
        request(&mut s, "b", stage, 1);
        request(&mut s, "a", Check, 1);
        s.report.shapes.get_mut("a").unwrap().priority = 1;
        assert_eq!(waiting(&s.plan()), ["CapacityIsNotFound", "CapacityBooked"]);
        assert!(is_idle(&s.plan()));
    }
}

#[test]
fn lost_node_is_replaced_only_for_pods_that_exist() {
    for (stage, reason, nodes) in [(Booked, "CapacityLost", 0), (Consuming, "Provisioning", 1)] {
        let mut s = provisioned();
        s.claims.pop();
        request(&mut s, "b", stage, 2);
        assert_eq!((waiting(&s.plan()), created(&s.plan()).len()), (vec![reason], nodes));
    }
}

#[test]
fn request_fails_only_if_waiting_cannot_help() {
    let check = |change: fn(&mut Scenario), most: u32, reason: &str| {
        for (count, reason) in [(most, reason), (most + 1, "Unsatisfiable"), (u32::MAX, "Unsatisfiable")] {
            let mut s = busy(2);
            change(&mut s);
            request(&mut s, "a", ScaleUp, count);
            let plan = s.plan();
            assert!(is_idle(&plan) && waiting(&plan) == [reason], "{count}: {plan:?}");
        }
    };
    check(|s| s.pools[0].limits = map(&[("nodes", "3")]), 3, "PoolLimitReached");
    check(|s| s.types[0].spec.max_capacity = Some(3), 3, "NoCapacity");
    check(
        |s| s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "3")]),
        3,
        "GpuQuotaExceeded",
    );
    check(|s| s.pools[0].quantity = Some(2), 2, "NoDynamicPool");

    let mut s = busy(1);
    request(&mut s, "a", ScaleUp, 1);
    s.report.shapes.get_mut("a").unwrap().terms = vec![vec![requirement("discovered", "true")]];
    assert_eq!(waiting(&s.plan()), ["Unsatisfiable"]);
    node(&mut s, 0).labels = map(&[("discovered", "true")]);
    assert_eq!(waiting(&s.plan()), ["NoNodeTypeMatches"]);
    s.types.clear();
    request(&mut s, "a", ScaleUp, 9);
    assert_eq!(waiting(&s.plan()), ["NodeProviderUnavailable"]);
}

#[test]
fn request_beyond_a_quota_on_pods_gets_no_machine() {
    for name in ["requests.nvidia.com/gpu", "cpu", "limits.cpu", "pods", "count/pods"] {
        let mut s = busy(0);
        s.pod_quota.limits = [(name.to_owned(), Quantity::whole(2))].into();
        request(&mut s, "a", ScaleUp, 2);
        assert_eq!(waiting(&s.plan()), ["Provisioning"]);
        request(&mut s, "a", ScaleUp, 3);
        assert_eq!(waiting(&s.plan()), ["Unsatisfiable"]);
        assert!(is_idle(&s.plan()));
        // Pods that exist have already passed the quota.
        request(&mut s, "a", Consuming, 3);
        assert_eq!(waiting(&s.plan()), ["Provisioning"]);
    }
}

#[test]
fn request_waits_until_the_quota_on_pods_has_capacity_for_all_of_them() {
    let mut s = provisioned();
    request(&mut s, "c", ScaleUp, 2);
    for (free, expected) in [
        (1, ["PodQuotaExceeded", "PodQuotaExceeded"]),
        (3, ["CapacityBooked", "PodQuotaExceeded"]),
        (4, ["CapacityBooked", "Provisioning"]),
    ] {
        s.pod_quota.free = [("pods".to_owned(), Quantity::whole(free))].into();
        let plan = s.plan();
        let mut reasons = waiting(&plan);
        reasons.sort_unstable();
        assert_eq!(reasons, expected);
        assert_eq!(plan.create.is_empty(), free < 4);
    }
}

#[test]
fn node_that_is_smaller_than_its_type_is_not_claimed_again_and_again() {
    let mut s = busy(0);
    request(&mut s, "a", ScaleUp, 1);
    s.step();
    initialize(&mut s, 0);
    node(&mut s, 0).allocatable.extend(map(&[("memory", "1Mi")]));
    wait(&mut s, 300);
    assert_eq!(waiting(&s.step()), ["SchedulerRejected"]);
    assert_eq!(released(&confirm(&mut s)), ["Empty"]);
    wait(&mut s, 300);
    assert!(s.step().create.is_empty());
}

#[test]
fn capacity_is_not_revoked_while_the_only_suitable_node_is_unready() {
    let mut s = busy(1);
    request(&mut s, "a", Consuming, 1);
    s.report.shapes.get_mut("a").unwrap().terms = vec![vec![requirement("discovered", "true")]];
    node(&mut s, 0).ready = false;
    assert_eq!(waiting(&s.plan()), ["Unsatisfiable"]);
    node(&mut s, 0).labels = map(&[("discovered", "true")]);
    assert_eq!(waiting(&s.plan()), ["NoNodeTypeMatches"]);
}

#[test]
fn gang_keeps_its_nodes_while_one_is_rebooted() {
    let mut s = provisioned();
    s.types[0].spec.max_capacity = Some(2);
    let status = &mut s.claims[0].status;
    (status.power.state, status.rebooted_at) = (PowerState::Checking, Some(s.now));
    wait(&mut s, 1200);
    assert!(s.plan().release.is_empty());
    wait(&mut s, 1500);
    assert_eq!(released(&s.plan()), ["GangTimeout"; 2]);
}
