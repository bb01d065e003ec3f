use crate::support::*;
use hanse_api::nodes::labels::{NVLINK_DOMAIN, ZONE};
use hanse_api::nodes::report::{Gang, PodShape};
use hanse_autoscaler::scenario::{Scenario, map, node_type, shape};

fn member(mut pod: PodShape, size: u32, key: &str) -> PodShape {
    pod.gang = Some(Gang {
        name: "default/train".to_owned(),
        size,
        topology_key: key.to_owned(),
    });
    pod
}

/// Returns a gang of whole-node pods. Zone `a` has three cheap machines, and zone `b` has four.
fn gang(size: u32) -> Scenario {
    let mut s = Scenario::new(vec![node_type("a", 64, 512, 8, 100), node_type("b", 64, 512, 8, 200)]);
    (s.types[0].spec.max_capacity, s.types[1].spec.max_capacity) = (Some(3), Some(4));
    s.types[1].spec.properties.insert(ZONE.into(), "b".into());
    s.set_pending("worker", member(shape(1, 1, 8), size, ZONE), size);
    s
}

#[test]
fn gang_gets_the_cheapest_zone_that_holds_all_of_it() {
    for (size, zone) in [(3, "a"), (4, "b")] {
        let mut s = gang(size);
        let plan = s.step();
        assert_eq!(created(&plan), vec![zone; size as usize]);
        assert_eq!(plan.create.len(), 1, "it is one transaction");
        assert!(is_idle(&s.plan()));
    }
}

#[test]
fn gang_that_cannot_get_everything_gets_nothing() {
    let check = |size: u32, change: fn(&mut Scenario), reason: &str| {
        let mut s = gang(size);
        change(&mut s);
        let plan = s.plan();
        assert!(is_idle(&plan), "{reason}");
        assert_eq!(waiting(&plan)[0], reason);
    };
    check(5, |_| {}, "NoCapacity");
    check(
        3,
        |s| s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "23")]),
        "GpuQuotaExceeded",
    );
    check(
        3,
        |s| s.set_pending("worker", member(shape(1, 1, 8), 3, ZONE), 2),
        "GangIncomplete",
    );
    check(
        3,
        |s| s.set_pending("worker", member(shape(1, 1, 8), 3, NVLINK_DOMAIN), 3),
        "NoTopologyDomain",
    );
    check(
        3,
        |s| s.set_pending("other", member(shape(1, 1, 8), 4, ZONE), 1),
        "InvalidGang",
    );
    check(
        2,
        |s| s.set_pending("other", member(shape(1, 1, 9), 2, ZONE), 1),
        "NoNodeTypeFits",
    );
    check(121, |s| s.types[0].spec.max_capacity = None, "GangTooLarge");
}

#[test]
fn launcher_shares_the_nvlink_domain_of_its_workers() {
    let mut s = gang(2);
    s.types[1].spec.properties.insert(NVLINK_DOMAIN.into(), "rack-1".into());
    s.set_pending("worker", member(shape(1, 1, 8), 3, NVLINK_DOMAIN), 2);
    s.set_pending("launcher", member(shape(1, 1, 0), 3, NVLINK_DOMAIN), 1);
    assert_eq!(created(&s.step()), ["b", "b"]);
    assert!(is_idle(&s.plan()));
}

#[test]
fn partial_gang_is_released_on_timeout_and_retried_after_a_pause() {
    let mut s = gang(3);
    s.step();
    // The provider has only two of the three machines.
    s.claims.pop();
    s.types[0].spec.max_capacity = Some(2);
    for claim in 0..2 {
        initialize(&mut s, claim);
        bind(&mut s, claim, "worker");
    }
    wait(&mut s, 898);
    let plan = s.step();
    assert!(is_idle(&plan), "the gang stays in its zone");
    let mut shared = s.clone();
    shared.set_pending("web", shape(1, 1, 0), 1);
    bind(&mut shared, 0, "web");
    node(&mut shared, 1).has_local_volumes = true;
    assert!(
        shared.plan().release.is_empty(),
        "other pods and volumes keep their nodes"
    );
    shared.report.nodes.pop();
    assert!(shared.plan().release.is_empty(), "a missing node may hold a volume");
    let plan = s.step();
    assert_eq!((released(&plan), plan.create.len()), (vec!["GangTimeout"; 2], 0));
    remove_released(&mut s);
    s.set_pending("worker", member(shape(1, 1, 8), 3, ZONE), 3);
    assert_eq!(waiting(&s.plan()), ["GangBackoff"]);
    wait(&mut s, 120);
    assert_eq!(created(&s.plan()), ["b"; 3]);
}

#[test]
fn running_gang_that_loses_a_node_gets_another() {
    let mut s = gang(3);
    s.step();
    for claim in 0..3 {
        initialize(&mut s, claim);
        bind(&mut s, claim, "worker");
    }
    wait(&mut s, 86_400);
    s.claims.pop();
    s.set_pending("worker", member(shape(1, 1, 8), 3, ZONE), 1);
    let plan = s.plan();
    assert_eq!((created(&plan), plan.release.len()), (vec!["a"], 0));
}
