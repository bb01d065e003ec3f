//! Relations between pods, volumes and priority. The agent's tests compare these rules with the real scheduler.

use crate::support::*;
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_MODEL, SPOT, ZONE};
use hanse_api::nodes::pool::{Budget, ConsolidationPolicy};
use hanse_api::nodes::report::{Gang, PodShape, Relation, Spread};
use hanse_api::nodes::scheduling::{Operator, Requirement};
use hanse_autoscaler::scenario::{Scenario, map, node_type, pool, rule, shape, spread};

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Returns one type with 4 CPUs in each of three zones. Zone a is the cheapest.
fn zones() -> Scenario {
    Scenario::new(Vec::from([("a", 100), ("b", 101), ("c", 102)].map(|(zone, cost)| {
        let mut offered = node_type(zone, 4, 16, 0, cost);
        offered.spec.properties.extend(map(&[(ZONE, zone)]));
        offered
    })))
}

/// Returns a pod of group 1 that has a rule about `group`.
fn related(relation: Relation, group: u64, key: &str) -> PodShape {
    PodShape {
        groups: vec![1],
        rules: vec![rule(relation, group, key)],
        ..shape(1, 1, 0)
    }
}

fn with_volume(key: &str, zone: &str) -> PodShape {
    PodShape {
        volumes: vec![vec![vec![requirement(key, zone)]]],
        ..shape(1, 1, 0)
    }
}

/// Starts `pod` on a new node of the type at `index`.
fn run_on(s: &mut Scenario, index: usize, id: &str, pod: PodShape) {
    let mut other = Scenario::new(vec![s.types[index].clone()]);
    (other.now, other.pools[0].quantity) = (s.now, Some(1));
    other.step();
    let claim = s.claims.len();
    s.claims.extend(other.claims);
    s.report.shapes.insert(id.into(), pod);
    initialize(s, claim);
    bind(s, claim, id);
    (node(s, claim).immovable, node(s, claim).is_modelled) = ("it has a constraint".into(), true);
    s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
    wait(s, 60);
}

#[test]
fn pods_get_only_nodes_that_help_them() {
    let mut scratch = shape(1, 1, 0);
    scratch
        .requests
        .extend(map(&[("ephemeral-storage", "50Mi"), ("attachable-volumes-disks", "1")]));
    let typo = PodShape {
        unsupported: "typo".into(),
        lacks_volume: true,
        ..shape(1, 1, 0)
    };
    for (pod, count, expected, reason) in [
        (related(spread(3), 1, ZONE), 3, "abc", "Provisioning"),
        (related(spread(3), 1, ZONE), 13, "aabc", "Provisioning"),
        (related(spread(4), 1, ZONE), 5, "abc", "TopologyConflict"),
        (related(spread(0), 1, ZONE), 3, "a", "Provisioning"),
        (related(spread(0), 1, "rack"), 1, "", "TopologyConflict"),
        (related(Relation::AntiAffinity, 1, HOSTNAME), 2, "aa", "Provisioning"),
        (related(Relation::AntiAffinity, 1, ZONE), 4, "abc", "TopologyConflict"),
        (related(Relation::Affinity, 1, ZONE), 5, "aa", "Provisioning"),
        (related(Relation::Affinity, 1, HOSTNAME), 5, "a", "TopologyConflict"),
        (related(Relation::Affinity, 2, ZONE), 1, "", "TopologyConflict"),
        (with_volume(ZONE, "b"), 1, "b", "Provisioning"),
        (
            with_volume("topology.ebs.csi.aws.com/zone", "c"),
            1,
            "c",
            "Provisioning",
        ),
        (with_volume(ZONE, "d"), 1, "", "VolumeUnreachable"),
        (typo, 2, "", "VolumeUnavailable"),
        (scratch, 1, "a", "Provisioning"),
    ] {
        let mut s = zones();
        s.set_pending("pod", pod.clone(), count);
        let plan = s.step();
        assert_eq!(
            (created(&plan).concat().as_str(), waiting(&plan)[0]),
            (expected, reason),
            "{pod:?}"
        );
        assert!(is_idle(&s.plan()), "{pod:?}");
    }
}

#[test]
fn running_pods_decide_where_related_pods_get_a_node() {
    for (relation, key, count, expected) in [
        (Relation::AntiAffinity, HOSTNAME, 1, "a"),
        (Relation::Affinity, ZONE, 4, "b"),
    ] {
        let mut s = zones();
        run_on(
            &mut s,
            1,
            "db",
            PodShape {
                groups: vec![2],
                ..with_volume(ZONE, "b")
            },
        );
        s.set_pending("web", related(relation, 2, key), count);
        assert_eq!(created(&s.plan()), [expected]);
    }
}

#[test]
fn spread_allows_for_a_zone_that_other_pods_add() {
    let mut s = zones();
    s.set_pending("a-web", related(spread(0), 1, ZONE), 8);
    s.set_pending("db", with_volume(ZONE, "b"), 4);
    assert_eq!(created(&s.plan()), ["a", "b", "b"]);
}

#[test]
fn node_is_large_enough_for_the_pods_that_must_share_it() {
    let mut s = scenario();
    s.set_pending(
        "db",
        PodShape {
            groups: vec![2],
            ..shape(4, 1, 0)
        },
        1,
    );
    s.set_pending("web", related(Relation::Affinity, 2, HOSTNAME), 1);
    assert_eq!(created(&s.plan()), ["large"]);
}

#[test]
fn limit_holds_back_the_lowest_priority() {
    let gang = Gang {
        name: "ml/g".into(),
        size: 4,
        topology_key: ZONE.into(),
    };
    for gang in [None, Some(gang)] {
        let mut s = zones();
        s.pools[0].limits = map(&[("nodes", "1")]);
        s.set_pending(
            "batch",
            PodShape {
                gang,
                ..with_volume(ZONE, "a")
            },
            4,
        );
        s.set_pending(
            "urgent",
            PodShape {
                priority: 1,
                ..with_volume(ZONE, "b")
            },
            1,
        );
        assert_eq!(created(&s.plan()), ["b"]);
    }
}

#[test]
fn consolidation_moves_a_pod_only_to_a_node_that_meets_its_shape() {
    let loose = Relation::Spread(Spread {
        max_skew: 2,
        ..Spread::default()
    });
    for (pod, types, moves) in [
        (related(Relation::AntiAffinity, 1, HOSTNAME), [0, 0], false),
        (related(Relation::AntiAffinity, 2, HOSTNAME), [0, 0], true),
        (related(spread(2), 1, ZONE), [0, 1], false),
        (related(loose, 1, ZONE), [0, 1], true),
        (related(Relation::Affinity, 1, ZONE), [0, 0], true),
        (related(Relation::Affinity, 1, HOSTNAME), [0, 0], false),
        (with_volume(ZONE, "b"), [1, 1], true),
        (with_volume("disks.example.com/zone", "b"), [1, 1], false),
    ] {
        let mut s = zones();
        types
            .into_iter()
            .for_each(|index| run_on(&mut s, index, "pod", pod.clone()));
        let plan = s.plan();
        assert_eq!(
            (plan.status.removals.len(), plan.create.len()),
            (moves.into(), 0),
            "{pod:?}"
        );
        s.report.nodes.iter_mut().for_each(|node| node.is_modelled = false);
        assert!(is_idle(&s.plan()), "the report does not describe the constraint");
    }
}

#[test]
fn consolidation_respects_the_limit_on_attached_volumes() {
    for (limit, removals) in [("1", 0), ("2", 1)] {
        let mut s = zones();
        let mut pod = shape(1, 1, 0);
        pod.requests.extend(map(&[("attachable-volumes-disks", "1")]));
        for claim in 0..2 {
            run_on(&mut s, 0, "db", pod.clone());
            node(&mut s, claim)
                .allocatable
                .extend(map(&[("attachable-volumes-disks", limit)]));
        }
        assert_eq!(s.plan().status.removals.len(), removals);
    }
}

#[test]
fn static_pool_replaces_a_node_only_in_the_zone_of_its_volume() {
    let mut s = zones();
    run_on(&mut s, 1, "db", with_volume(ZONE, "b"));
    (s.pools[0].quantity, s.pools[0].properties) = (Some(1), map(&[("image", "v2")]));
    assert_eq!(created(&s.plan()), ["b"]);
    s.types.remove(1);
    let plan = s.plan();
    assert!(
        is_idle(&plan) && plan.status.pools[0].reason == "DriftBlocked",
        "{plan:?}"
    );
}

/// Returns two large nodes whose pods each need a small node of their own, and a budget of one node.
fn oversized() -> Scenario {
    let mut s = scenario();
    (0..2).for_each(|_| run_on(&mut s, 1, "web", related(Relation::AntiAffinity, 1, HOSTNAME)));
    s.pools[0].disruption.budgets.push(Budget {
        nodes: 1,
        ..Budget::default()
    });
    s
}

#[test]
fn cheaper_node_is_ready_before_the_old_one_is_drained() {
    let mut s = oversized();
    assert_eq!(created(&s.step()), ["small"]);
    assert_eq!(s.claims[2].status.replaces, s.claims[0].metadata.name);
    // A new coordinator needs nothing but the claims.
    s.status = Default::default();
    assert!(is_idle(&s.step()));
    initialize(&mut s, 2);
    wait(&mut s, 60);
    assert_eq!(evicted(&confirm(&mut s)), ["Underutilized"]);
    s.pools[0].disruption.budgets[0].reasons.push("Underutilized".into());
    finish(&mut s, 0);
    assert!(is_idle(&s.step()), "the new node waits while the pod terminates");
    bind(&mut s, 2, "web");
    cordon(&mut s);
    assert_eq!(released(&s.step()), ["Underutilized"]);
    remove_released(&mut s);
    assert_eq!(created(&s.step()), ["small"]);
}

#[test]
fn cheaper_node_needs_the_policy_a_budget_a_quota_and_a_saving() {
    let changes: [fn(&mut Scenario); 4] = [
        |s| s.pools[0].disruption.consolidation_policy = ConsolidationPolicy::WhenEmpty,
        |s| s.pools[0].disruption.budgets[0].nodes = 0,
        |s| s.project.spec.quotas.project = map(&[("nodeclaims", "2")]),
        |s| s.types[0].spec.cost = 316,
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut s = oversized();
        change(&mut s);
        assert!(is_idle(&s.plan()), "case {case}");
    }
}

#[test]
fn useless_replacement_is_released_and_not_claimed_again_at_once() {
    let changes: [fn(&mut Scenario); 2] = [
        |s| node(s, 0).blocked = "do-not-disrupt".into(),
        |s| node(s, 2).allocatable.extend(map(&[("cpu", "500m")])),
    ];
    for change in changes {
        let mut s = oversized();
        node(&mut s, 1).is_modelled = false;
        s.step();
        initialize(&mut s, 2);
        change(&mut s);
        wait(&mut s, 60);
        assert_eq!(released(&confirm(&mut s)), ["Empty"]);
        remove_released(&mut s);
        node(&mut s, 0).blocked.clear();
        assert!(is_idle(&s.plan()));
        wait(&mut s, 600);
        assert_eq!(created(&s.plan()), ["small"]);
    }
}

#[test]
fn replacement_that_other_pods_take_is_claimed_again_only_after_a_pause() {
    let mut s = oversized();
    node(&mut s, 1).is_modelled = false;
    s.report.shapes.insert("job".into(), shape(4, 1, 0));
    s.step();
    for (claim, pause) in [(2, 600), (3, 1200)] {
        initialize(&mut s, claim);
        bind(&mut s, claim, "job");
        node(&mut s, claim).immovable = "it has not run to completion".into();
        assert!(is_idle(&s.step()));
        wait(&mut s, pause - 2);
        assert!(is_idle(&s.step()));
        assert_eq!(created(&s.step()), ["small"]);
    }
}

#[test]
fn switching_consolidation_off_stops_a_replacement() {
    let mut s = oversized();
    s.step();
    initialize(&mut s, 2);
    wait(&mut s, 60);
    s.pools[0].disruption.consolidate_after_seconds = None;
    assert!(s.plan().status.removals.is_empty());
}

#[test]
fn cheaper_node_has_the_same_gpu_model() {
    for (model, claims) in [("h100", 1), ("l4", 0)] {
        let mut s = scenario();
        s.types = vec![node_type("one", 4, 16, 1, 100), node_type("eight", 16, 64, 8, 800)];
        s.types[0].spec.properties.extend(map(&[(GPU_MODEL, model)]));
        run_on(&mut s, 1, "serve", shape(1, 1, 1));
        assert_eq!(created(&s.plan()).len(), claims, "{model}");
    }
}

#[test]
fn spot_machine_replaces_only_a_node_of_its_own_pool() {
    let mut s = oversized();
    s.types[0].spec.properties.extend(map(&[(CAPACITY_TYPE, SPOT)]));
    assert_eq!(created(&s.plan()), ["small"]);
    s.pools[0].node_type_selector.push(Requirement {
        operator: Operator::NotIn,
        ..requirement(CAPACITY_TYPE, SPOT)
    });
    s.pools.push(pool("batch"));
    assert!(is_idle(&s.plan()));
}

#[test]
fn drift_completes_if_the_pods_need_several_tightly_packed_nodes() {
    let mut s = Scenario::new(vec![node_type("old", 20, 64, 0, 900), node_type("new", 10, 64, 0, 100)]);
    run_on(&mut s, 0, "four", shape(4, 1, 0));
    s.report.shapes.insert("three".into(), shape(3, 1, 0));
    for id in ["four", "three", "three", "three", "three"] {
        bind(&mut s, 0, id);
    }
    s.pools[0].properties = map(&[("image", "v2")]);
    while !s.plan().create.is_empty() && s.claims.len() < 4 {
        s.step();
        (1..s.claims.len()).for_each(|claim| initialize(&mut s, claim));
    }
    assert_eq!(evicted(&confirm(&mut s)), ["Drifted"]);
}

#[test]
fn ten_thousand_related_pods_need_one_plan() {
    for shapes in [20, 1000] {
        let mut s = zones();
        s.types
            .iter_mut()
            .for_each(|t| t.spec.resources.extend(map(&[("cpu", "32"), ("memory", "64Gi")])));
        for index in 0..shapes {
            s.set_replicas(index, shape(1, 1, 0), 10_000 / shapes);
        }
        assert!(waiting(&s.step()).iter().all(|reason| *reason == "Provisioning"));
        assert!(s.claims.len() <= 510 && is_idle(&s.plan()), "{}", s.claims.len());
    }
}

#[test]
fn rules_beyond_the_limits_buy_nothing() {
    let mut s = zones();
    for index in 0..200 {
        s.set_pending(
            &format!("s{index}"),
            related(spread(0), 1, &format!("key{index}")),
            u32::MAX,
        );
    }
    let plan = s.plan();
    assert!(is_idle(&plan) && waiting(&plan).contains(&"UnsupportedConstraint"));
}
