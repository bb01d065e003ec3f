use crate::support::*;
use hanse_api::nodes::claim::TERMINATING;
use hanse_api::nodes::pool::{Budget, ConsolidationPolicy};
use hanse_autoscaler::TenantState;
use hanse_autoscaler::scenario::{Scenario, map, node_type, shape};
use std::time::Duration;

/// Returns nodes that have been empty for one minute.
fn empty(count: u32) -> Scenario {
    let mut s = busy(count);
    (0..count as usize).for_each(|claim| finish(&mut s, claim));
    wait(&mut s, 60);
    s
}

fn budget(nodes: u32) -> Budget {
    Budget {
        nodes,
        ..Budget::default()
    }
}

#[test]
fn empty_node_is_released_after_its_delay() {
    let mut s = busy(1);
    wait(&mut s, 3600);
    assert!(is_idle(&s.plan()));
    finish(&mut s, 0);
    let plan = s.plan();
    let due = s.now.plus(Duration::from_secs(30));
    assert!(is_idle(&plan));
    assert_eq!(plan.replan_at, Some(due));
    s.now = due;
    assert_eq!(released(&confirm(&mut s)), ["Empty"]);
    assert!(is_idle(&s.plan()));
}

#[test]
fn empty_node_stays_while_something_needs_it() {
    let changes: [fn(&mut Scenario); 6] = [
        |s| node(s, 0).blocked = "do-not-disrupt".into(),
        |s| s.pools[0].disruption.consolidate_after_seconds = None,
        |s| s.set_pending("job", shape(1, 1, 1), 1),
        |s| s.is_reporting = false,
        |s| s.report.nodes.clear(),
        |s| s.claims[0].status.pool.clear(),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut s = empty(1);
        change(&mut s);
        assert!(is_idle(&s.plan()), "case {case}");
    }
}

#[test]
fn most_restrictive_active_budget_applies() {
    let percent = Budget {
        is_percentage: true,
        ..budget(25)
    };
    let for_drift = Budget {
        reasons: vec!["Drifted".into()],
        ..budget(0)
    };
    // The time is just after midnight.
    let scheduled = |schedule: &str| Budget {
        schedule: schedule.into(),
        duration_seconds: 7200,
        ..budget(0)
    };
    for (budgets, expected) in [
        (vec![percent.clone()], 3),
        (vec![percent, budget(2)], 2),
        (vec![for_drift], 10),
        (vec![scheduled("0 23 * * *")], 0),
        (vec![scheduled("0 21 * * *")], 10),
        (vec![scheduled("invalid")], 0),
    ] {
        let mut s = empty(10);
        s.pools[0].disruption.budgets.clone_from(&budgets);
        assert_eq!(confirm(&mut s).release.len(), expected, "{budgets:?}");
        assert!(is_idle(&s.plan()), "{budgets:?}");
    }
}

#[test]
fn drained_node_no_longer_counts_against_the_budget() {
    let mut s = empty(2);
    s.pools[0].disruption.budgets.push(budget(1));
    assert_eq!(confirm(&mut s).status.pools[0].reason, "DisruptionBudgetExhausted");
    set_true(&mut s, 0, TERMINATING);
    assert_eq!(released(&confirm(&mut s)), ["Empty"]);
}

#[test]
fn underutilized_nodes_do_not_count_on_each_other() {
    let mut s = Scenario::new(vec![node_type("small", 4, 16, 0, 100)]);
    s.set_pending("web", shape(2, 1, 0), 6);
    s.step();
    s.report.pending.clear();
    for claim in 0..3 {
        initialize(&mut s, claim);
        bind(&mut s, claim, "web");
    }
    wait(&mut s, 60);
    assert!(is_idle(&s.plan()));
    s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    assert_eq!(evicted(&confirm(&mut s)), ["Underutilized"]);
    assert!(is_idle(&s.plan()));
}

#[test]
fn drifted_node_is_released_once_its_replacement_is_ready() {
    let mut s = busy(2);
    s.pools[0].disruption.budgets.push(budget(1));
    s.pools[0].node_labels = map(&[("image", "v2")]);
    let plan = s.step();
    assert_eq!((created(&plan), plan.release.len()), (vec!["gpu1"], 0));
    assert!(is_idle(&s.step()));
    initialize(&mut s, 2);
    wait(&mut s, 60);
    assert_eq!(evicted(&confirm(&mut s)), ["Drifted"]);
    assert!(is_idle(&s.plan()), "the replacement is kept for the drain");
}

#[test]
fn drifted_node_stays_if_it_cannot_be_replaced() {
    let mut s = busy(1);
    s.pools[0].limits = map(&[("nodes", "1")]);
    s.pools[0].properties = map(&[("image", "v2")]);
    let plan = s.plan();
    assert!(is_idle(&plan));
    assert_eq!(plan.status.pools[0].reason, "DriftBlocked");
}

/// Returns two nodes that each run a small pod, once for each cause of an eviction.
fn evictions() -> Vec<Scenario> {
    let changes: [fn(&mut Scenario); 4] = [
        |s| s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized,
        |s| s.claims[0].spec.node_labels = map(&[("image", "v0")]),
        |s| s.pools[0].quantity = Some(1),
        |s| s.pools.clear(),
    ];
    Vec::from(changes.map(|change| {
        let mut s = Scenario::new(vec![node_type("small", 4, 16, 0, 100)]);
        s.set_pending("web", shape(2, 1, 0), 4);
        s.step();
        s.report.pending.clear();
        for claim in 0..2 {
            initialize(&mut s, claim);
            bind(&mut s, claim, "web");
        }
        wait(&mut s, 60);
        change(&mut s);
        s
    }))
}

#[test]
fn node_with_an_immovable_pod_stays_even_if_it_is_cordoned() {
    for mut s in evictions() {
        assert!(!s.step().status.removals.is_empty());
        cordon(&mut s);
        (0..2).for_each(|claim| node(&mut s, claim).immovable = "a volume".into());
        let plan = s.plan();
        assert!(is_idle(&plan) && plan.status.removals.is_empty(), "{plan:?}");
        assert_eq!(plan.status.pools.len(), 1);
    }
}

#[test]
fn blocked_eviction_is_given_up_unless_the_pool_has_a_grace_period() {
    for mut s in evictions() {
        let mut forced = s.clone();
        if let Some(pool) = forced.pools.first_mut() {
            pool.disruption.termination_grace_period_seconds = Some(60);
            assert!(!confirm(&mut forced).release.is_empty());
        }
        assert!(!evicted(&confirm(&mut s)).is_empty());
        (0..2).for_each(|claim| node(&mut s, claim).blocked = "a budget".into());
        assert!(!evicted(&s.step()).is_empty());
        wait(&mut s, 600);
        assert!(s.step().status.removals.is_empty());
        assert!(s.claims[..2].iter().all(|claim| claim.status.release.is_none()));
    }
}

#[test]
fn pod_that_arrives_during_a_scale_down_keeps_its_node() {
    let arrivals: [fn(&mut Scenario); 2] = [|s| bind(s, 0, "job"), |s| s.set_pending("job", shape(1, 1, 1), 1)];
    for arrive in arrivals {
        let mut s = empty(1);
        for _ in 0..2 {
            let plan = s.step();
            assert_eq!(
                (plan.status.removals.len(), evicted(&plan).len(), plan.release.len()),
                (1, 0, 0)
            );
        }
        arrive(&mut s);
        cordon(&mut s);
        node(&mut s, 0).taints.push(taint("karpenter.sh/disrupted"));
        let plan = s.plan();
        assert!(is_idle(&plan) && plan.status.removals.is_empty(), "{plan:?}");
    }
}

#[test]
fn sleep_releases_machines_and_deletion_releases_everything() {
    let mut s = busy(3);
    s.set_pending("job", shape(1, 1, 1), 5);
    node(&mut s, 0).blocked = "do-not-disrupt".into();
    // This drain has no deadline, and could not end without the tenant cluster.
    s.claims[1].metadata.deletion_timestamp = Some(s.now);
    s.claims[2].spec.provider_ref.clear();
    s.state = TenantState::Asleep;
    let now = s.now;
    let plan = s.step();
    assert_eq!((released(&plan), plan.create.len()), (vec!["TenantAsleep"; 2], 0));
    assert!(plan.release.iter().all(|claim| claim.release.deadline == Some(now)));
    s.state = TenantState::Deleted;
    assert_eq!(released(&s.plan()), ["TenantDeleted"]);
}
