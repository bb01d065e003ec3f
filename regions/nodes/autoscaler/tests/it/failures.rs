use crate::support::*;
use hanse_api::nodes::claim::{HEALTHY, Release};
use hanse_api::nodes::power::PowerState;
use hanse_api::nodes::report::NodeProblem;
use hanse_api::{Condition, Conditions};
use hanse_autoscaler::scenario::{Scenario, shape};

/// Gives a node a fault that a reboot has not removed.
fn break_node(s: &mut Scenario, claim: usize, condition: &str) {
    let problem = NodeProblem {
        condition: condition.to_owned(),
        status: if condition.ends_with("Ready") { "False" } else { "True" }.to_owned(),
        message: "XID 79".to_owned(),
        since: Some(s.now),
        ..NodeProblem::default()
    };
    node(s, claim).problems.push(problem);
    s.claims[claim].status.rebooted_at = Some(s.now);
}

/// Gives all claims up, as the claim controller does.
fn fail_all(s: &mut Scenario, reason: &str) {
    for claim in &mut s.claims {
        claim.metadata.deletion_timestamp = (!claim.status.pool.is_empty()).then_some(s.now);
        claim.status.release = Some(Release {
            reason: reason.to_owned(),
            ..Release::default()
        });
    }
}

#[test]
fn fault_is_tolerated_for_a_time_that_depends_on_its_condition() {
    for (condition, seconds, expected) in [
        ("AcceleratedHardwareReady", 599, 0),
        ("AcceleratedHardwareReady", 600, 1),
        ("Ready", 1799, 0),
        ("Ready", 1800, 1),
        ("MemoryPressure", 86_400, 0),
    ] {
        let mut s = busy(1);
        break_node(&mut s, 0, condition);
        node(&mut s, 0).immovable = "a Job".into();
        wait(&mut s, seconds);
        let plan = s.plan();
        assert_eq!(released(&plan), vec!["Unhealthy"; expected], "{condition} {seconds}");
        assert!(plan.release.iter().all(|claim| claim.release.deadline.is_some()));
    }
}

#[test]
fn node_is_rebooted_once_a_day_before_it_is_replaced() {
    for (advice, hours, state, failure, expected) in [
        ("RESTART_BM", 24, PowerState::On, "", (1, 0)),
        ("RESTART_BM", 23, PowerState::On, "", (0, 1)),
        ("REPLACE_VM", 24, PowerState::On, "", (0, 1)),
        ("RESTART_BM", 24, PowerState::Checking, "", (0, 0)),
        ("RESTART_BM", 0, PowerState::Checking, "no power control", (0, 1)),
    ] {
        let mut s = busy(1);
        finish(&mut s, 0);
        break_node(&mut s, 0, "SysLogsXIDError");
        node(&mut s, 0).problems[0].recommended_action = advice.into();
        let power = &mut s.claims[0].status.power;
        (power.state, power.failure) = (state, failure.into());
        wait(&mut s, hours * 3600);
        let plan = s.plan();
        assert_eq!(
            (plan.reboot.len(), plan.release.len()),
            expected,
            "{advice} {hours} {state:?}"
        );
        assert!(plan.status.removals.is_empty(), "an empty node stays for its reboot");
    }
}

#[test]
fn repair_stops_above_a_fifth_of_the_pool() {
    for (size, unhealthy, repaired) in [(10, 2, 2), (10, 3, 0), (3, 1, 1), (3, 2, 0)] {
        let mut s = busy(size);
        s.pools[0].quantity = Some(size);
        (0..unhealthy).for_each(|claim| break_node(&mut s, claim, "Ready"));
        wait(&mut s, 1800);
        let plan = s.plan();
        assert_eq!((plan.release.len(), plan.create.len()), (repaired, repaired));
        assert_eq!(plan.status.pools[0].reason == "RepairPaused", repaired == 0);
    }
}

#[test]
fn node_in_repair_counts_as_unhealthy() {
    let mut s = busy(5);
    break_node(&mut s, 0, "Ready");
    wait(&mut s, 1800);
    assert_eq!(released(&s.step()), ["Unhealthy"]);
    break_node(&mut s, 1, "Ready");
    wait(&mut s, 1800);
    assert!(is_idle(&s.plan()));
    remove_released(&mut s);
    assert_eq!(released(&s.plan()), ["Unhealthy"]);
}

#[test]
fn failed_claims_pause_their_pool_for_longer_each_time() {
    let mut s = scenario();
    s.set_pending("job", shape(1, 1, 1), 2);
    for (pause, reason) in [(30, "LaunchFailed"), (60, "ValidationFailed"), (120, "NotJoined")] {
        assert_eq!(created(&s.step()), ["gpu1"; 2]);
        fail_all(&mut s, reason);
        let plan = s.step();
        assert_eq!(waiting(&plan), ["PoolBackoff"]);
        remove_released(&mut s);
        wait(&mut s, pause - 2);
        assert!(is_idle(&s.step()));
    }
    s.step();
    initialize(&mut s, 0);
    assert!(s.plan().status.backoffs.is_empty());
}

#[test]
fn failed_claim_whose_release_is_stuck_pauses_its_pool_once() {
    let mut s = scenario();
    s.set_pending("job", shape(1, 1, 1), 1);
    s.step();
    fail_all(&mut s, "NotJoined");
    assert_eq!(waiting(&s.step()), ["PoolBackoff"]);
    wait(&mut s, 30);
    assert_eq!(created(&s.plan()), ["gpu1"]);
}

#[test]
fn other_failures_do_not_pause_the_pool() {
    for (pool, reason) in [("auto", "NoCapacity"), ("auto", "Interrupted"), ("", "NotJoined")] {
        let mut s = scenario();
        s.set_pending("job", shape(1, 1, 1), 1);
        s.step();
        s.claims[0].status.pool = pool.to_owned();
        fail_all(&mut s, reason);
        assert_eq!(created(&s.plan()), ["gpu1"], "{reason}");
    }
}

#[test]
fn repair_deletes_protected_pods_only_by_policy_and_never_a_volume() {
    for (grace, has_local_volumes, expected) in [(None, false, 0), (Some(60), false, 1), (Some(60), true, 0)] {
        let mut s = busy(1);
        s.pools[0].disruption.termination_grace_period_seconds = grace;
        break_node(&mut s, 0, "Ready");
        node(&mut s, 0).blocked = "protected".into();
        node(&mut s, 0).has_local_volumes = has_local_volumes;
        wait(&mut s, 1800);
        let plan = s.plan();
        assert_eq!(plan.release.len(), expected);
        assert_eq!(plan.status.pools[0].reason == "RepairBlocked", expected == 0);
    }
}

#[test]
fn faulty_node_with_a_protected_job_takes_no_other_job() {
    let mut s = busy(1);
    break_node(&mut s, 0, "Ready");
    node(&mut s, 0).blocked = "protected".into();
    node(&mut s, 0).is_kept_by_jobs = true;
    wait(&mut s, 1800);
    let plan = s.plan();
    assert!(plan.release.is_empty() && plan.reboot.is_empty() && plan.status.removals[0].is_waiting);
}

#[test]
fn repair_keeps_a_machine_whose_node_is_missing() {
    let mut s = busy(1);
    s.report.nodes.clear();
    let missing = Condition::no(HEALTHY, "NodeMissing", "");
    s.claims[0].status.conditions.set(missing, 0, s.now);
    wait(&mut s, 1800);
    let plan = s.plan();
    assert!(plan.release.is_empty());
    assert_eq!(plan.status.pools[0].reason, "RepairBlocked");
}
