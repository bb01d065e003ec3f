use crate::support::*;
use hanse_api::access::project::AllowedName;
use hanse_api::nodes::NodeProfile;
use hanse_api::nodes::claim::{INITIALIZED, LAUNCHED};
use hanse_api::nodes::labels::{CAPACITY_TYPE, NODE_TYPE, SPOT};
use hanse_api::nodes::pool::MAX_NODES;
use hanse_api::nodes::report::PodShape;
use hanse_api::nodes::scheduling::Toleration;
use hanse_autoscaler::scenario::{Scenario, map, named, node_type, shape};
use std::time::Duration;

/// Changes a scenario, and the shape of its pending pods.
type Change = fn(&mut Scenario, &mut PodShape);

fn allow_types(s: &mut Scenario, name: &str) {
    s.project.spec.allowed_node_types = Some(vec![AllowedName { name: name.to_owned() }]);
}

#[test]
fn pods_get_the_cheapest_nodes_that_suit_them() {
    let check = |name: &str, mut pod: PodShape, count: u32, change: Change, expected: &[&str]| {
        let mut s = scenario();
        change(&mut s, &mut pod);
        s.set_pending("pod", pod, count);
        let plan = s.step();
        assert_eq!(created(&plan), expected, "{name}");
        assert_eq!(waiting(&plan), ["Provisioning"], "{name}");
        assert!(is_idle(&s.plan()), "{name}");
    };
    check("one pod", shape(1, 1, 0), 1, |_, _| {}, &["small"]);
    check("bulk price", shape(4, 1, 0), 5, |_, _| {}, &["large", "small"]);
    check("memory", shape(1, 32, 0), 1, |_, _| {}, &["large"]);
    check("few GPUs", shape(1, 1, 1), 2, |_, _| {}, &["gpu1", "gpu1"]);
    check("many GPUs", shape(1, 1, 1), 7, |_, _| {}, &["gpu8"]);
    check(
        "cheap GPUs",
        shape(1, 1, 0),
        1,
        |s, _| s.types[2].spec.cost = 1,
        &["small"],
    );
    let change: Change = |_, pod| pod.terms = vec![vec![requirement(NODE_TYPE, "sim.large")]];
    check("selector", shape(1, 1, 0), 1, change, &["large"]);
    let change: Change = |_, pod| pod.exclusive = vec!["port/80".into()];
    check("host port", shape(1, 1, 0), 2, change, &["small", "small"]);
    let change: Change = |s, _| s.types[0].spec.overhead.kube_reserved = map(&[("cpu", "100m")]);
    check("overhead", shape(4, 1, 0), 1, change, &["large"]);
    let change: Change = |s, _| {
        s.report.shapes.insert("daemon".into(), shape(1, 1, 0));
        s.report.daemon_sets.push("daemon".into());
    };
    check("DaemonSet", shape(4, 1, 0), 1, change, &["large"]);
    let change: Change = |s, pod| {
        s.pools[0].taints.push(taint("team"));
        pod.tolerations.push(Toleration::default());
        s.report.shapes.insert("daemon".into(), shape(1, 1, 0));
        s.report.daemon_sets.push("daemon".into());
    };
    check(
        "DaemonSet without the toleration",
        shape(4, 1, 0),
        1,
        change,
        &["small"],
    );
    check(
        "restriction",
        shape(1, 1, 0),
        1,
        |s, _| allow_types(s, "sim.large"),
        &["large"],
    );
    let change: Change = |s, _| s.types[0].spec.max_capacity = Some(1);
    check("capacity", shape(4, 1, 0), 2, change, &["large"]);
    let change: Change = |s, _| s.pools[0].limits = map(&[("nodes", "1")]);
    check("node limit", shape(4, 1, 0), 3, change, &["large"]);
}

#[test]
fn pod_takes_the_place_of_a_daemon_set_only_if_it_may_and_must() {
    let check = |name: &str, change: Change, has_large_type: bool, expected: &[&str], reason: &str| {
        let mut s = scenario();
        if !has_large_type {
            s.pools[0].node_type_selector = vec![requirement("size", "small")];
            s.types[0].spec.properties.insert("size".into(), "small".into());
        }
        s.report.shapes.insert("daemon".into(), shape(1, 1, 0));
        s.report.daemon_sets.push("daemon".into());

        let mut pod = shape(4, 1, 0);
        pod.priority = 10;
        change(&mut s, &mut pod);
        s.set_pending("pod", pod, 1);

        let plan = s.step();
        assert_eq!(created(&plan), expected, "{name}");
        assert_eq!(waiting(&plan), [reason], "{name}");
        assert!(is_idle(&s.plan()), "{name}");
    };
    check("preemption", |_, _| {}, false, &["small"], "Provisioning");
    check("space for both", |_, _| {}, true, &["large"], "Provisioning");
    let change: Change = |_, pod| pod.priority = 0;
    check("same priority", change, false, &[], "NoNodeTypeFits");
    let change: Change = |_, pod| pod.never_preempts = true;
    check("policy", change, false, &[], "NoNodeTypeFits");
}

#[test]
fn pod_without_a_node_gets_a_reason_and_a_remedy() {
    let check = |mut pod: PodShape, change: Change, reason: &str, text: &str| {
        let mut s = scenario();
        change(&mut s, &mut pod);
        s.set_pending("pod", pod, 1);
        let plan = s.plan();
        assert!(is_idle(&plan), "{reason}");
        let pods = &plan.status.waiting[0];
        assert_eq!((pods.reason.as_str(), pods.is_blocked), (reason, true));
        assert!(pods.message.contains(text) && pods.message.contains("; "), "{pods:?}");
    };
    let cpu = || shape(1, 1, 0);
    let gpu = || shape(1, 1, 1);
    check(
        shape(1, 1, 9),
        |_, _| {},
        "NoNodeTypeFits",
        "requests 9 of nvidia.com/gpu",
    );
    let change: Change = |_, pod| pod.requests.extend(map(&[("example.com/fpga", "1")]));
    check(cpu(), change, "NoNodeTypeFits", "example.com/fpga");
    check(shape(32, 1, 0), |_, _| {}, "GpuNotRequested", "nvidia.com/gpu");
    let change: Change = |_, pod| pod.terms = vec![vec![requirement("disk", "tape")]];
    check(cpu(), change, "NoNodeTypeMatches", "disk In [tape]");
    check(
        cpu(),
        |s, _| s.pools[0].provider = "none".into(),
        "NodeProviderUnavailable",
        "provider none",
    );
    let change: Change = |s, _| s.pools[0].node_type_selector = vec![requirement("rack", "7")];
    check(
        cpu(),
        change,
        "NoNodeTypeMatches",
        "rack In [7] in the nodeTypeSelector",
    );
    check(
        cpu(),
        |s, _| s.pools[0].taints.push(taint("team")),
        "UntoleratedTaint",
        "team",
    );
    check(cpu(), |s, _| s.pools.clear(), "NoDynamicPool", "autoNodes");
    check(
        cpu(),
        |_, pod| pod.unsupported = "affinity".into(),
        "UnsupportedConstraint",
        "affinity",
    );
    check(
        gpu(),
        |s, _| allow_types(s, "aws.*"),
        "NodeTypeNotAllowed",
        "allowedNodeTypes",
    );
    check(
        gpu(),
        |s, _| s.project.spec.allowed_node_types = None,
        "NodeTypeNotAllowed",
        "hanse project update research --allow-node-types 'sim.",
    );
    check(
        cpu(),
        |s, _| s.pools[0].profile = "fast".into(),
        "NodeProfileNotFound",
        "fast",
    );
    let change: Change = |s, _| {
        s.pools[0].profile = "fast".into();
        s.project.spec.allowed_node_profiles = Some(Vec::new());
    };
    check(cpu(), change, "NodeProfileNotAllowed", "allowedNodeProfiles");
    check(
        cpu(),
        |s, _| s.pools[0].limits = map(&[("cpu", "3")]),
        "PoolLimitReached",
        "cpu=3",
    );
    let change: Change = |s, _| s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "0")]);
    check(gpu(), change, "GpuQuotaExceeded", "gpu.hanse.dev/h100=0");
    let change: Change = |s, _| s.project.status.default_gpu_quota = Some(0);
    check(
        gpu(),
        change,
        "GpuQuotaExceeded",
        "hanse quota set --project research nodeclaims.gpus=N",
    );
    let change: Change = |s, _| s.project.spec.quotas.project = map(&[("nodeclaims", "0")]);
    check(cpu(), change, "NodeQuotaExceeded", "nodeclaims=0");
    check(
        shape(1, 1, 8),
        |s, _| s.types[3].spec.max_capacity = Some(0),
        "NoCapacity",
        "sim.gpu8",
    );
}

#[test]
fn spot_falls_back_to_on_demand_while_it_is_unavailable() {
    let mut s = scenario();
    s.types.push(node_type("spot", 8, 64, 1, 900));
    s.types[4].spec.properties.insert(CAPACITY_TYPE.into(), SPOT.into());
    s.set_pending("job", shape(1, 1, 1), 1);
    assert_eq!(created(&s.plan()), ["spot"]);
    let until = s.now.plus(Duration::from_secs(180));
    s.types[4].status.unavailable_until = Some(until);
    let plan = s.plan();
    assert_eq!((created(&plan), plan.replan_at), (vec!["gpu1"], Some(until)));
    s.now = until;
    assert_eq!(created(&s.plan()), ["spot"]);
}

#[test]
fn default_profile_gives_labels_and_startup_taints() {
    let mut s = scenario();
    let mut profile: NodeProfile = named("fast");
    profile.spec.node_labels = map(&[("disk", "nvme")]);
    profile.spec.startup_taints.push(taint("driver"));
    s.profiles.push(profile);
    s.project.spec.default_node_profile = "fast".into();
    let mut pod = shape(1, 1, 0);
    pod.terms = vec![vec![requirement("disk", "nvme")]];
    s.set_pending("pod", pod, 1);
    s.step();
    assert_eq!(s.claims[0].spec.profile_ref, "fast");
    assert_eq!(s.claims[0].spec.startup_taints, [taint("driver")]);
    node(&mut s, 0).taints.push(taint("driver"));
    assert!(is_idle(&s.plan()));
}

#[test]
fn node_that_advertises_its_gpu_late_causes_no_second_claim() {
    let mut s = Scenario::new(vec![node_type("gpu1", 8, 64, 1, 3000)]);
    s.pools[0].limits = map(&[("nodes", "5")]);
    s.set_pending("job", shape(1, 1, 1), 1);
    for second in 0..200 {
        match second {
            1 => set_true(&mut s, 0, LAUNCHED),
            10 => node(&mut s, 0).allocatable.extend(map(&[("nvidia.com/gpu", "0")])),
            // The claim is initialized before the report shows the GPU, and the pod is bound later still.
            90 => set_true(&mut s, 0, INITIALIZED),
            95 => node(&mut s, 0).allocatable.extend(map(&[("nvidia.com/gpu", "1")])),
            150 => bind(&mut s, 0, "job"),
            _ => {}
        }
        assert!(s.step().status.removals.is_empty(), "second {second}");
        assert_eq!(s.claims.len(), 1, "second {second}");
    }
}

#[test]
fn report_that_lacks_an_initialized_node_causes_no_second_claim() {
    let mut s = scenario();
    s.set_pending("job", shape(1, 1, 1), 1);
    s.step();
    set_true(&mut s, 0, INITIALIZED);
    wait(&mut s, 60);
    assert!(is_idle(&s.plan()));
}

#[test]
fn ready_node_that_still_has_a_not_ready_taint_causes_no_second_claim() {
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let mut s = scenario();
        s.set_pending("job", shape(1, 1, 1), 1);
        s.step();
        initialize(&mut s, 0);
        // After a failover, the new host reports every node as just changed.
        wait(&mut s, 40);
        finish(&mut s, 0);
        node(&mut s, 0).taints.push(taint(key));
        assert!(is_idle(&s.plan()), "{key}");
        node(&mut s, 0).ready = false;
        assert_eq!(created(&s.plan()), ["gpu1"], "{key}");
    }
}

#[test]
fn restart_of_a_device_plugin_causes_no_claim() {
    let mut s = busy(1);
    wait(&mut s, 3600);
    finish(&mut s, 0);
    node(&mut s, 0).allocatable.remove("nvidia.com/gpu");
    s.set_pending("job", shape(1, 1, 1), 1);
    assert!(is_idle(&s.plan()));
    node(&mut s, 0).unschedulable = true;
    assert_eq!(created(&s.plan()), ["gpu1"]);
}

#[test]
fn rejected_pod_gets_one_node_per_backoff() {
    let mut s = scenario();
    s.set_pending("job", shape(8, 1, 1), 1);
    let mut claims = 0;
    for _ in 0..120 {
        let plan = s.step();
        cordon(&mut s);
        remove_released(&mut s);
        if !plan.create.is_empty() {
            claims += 1;
            initialize(&mut s, 0);
            node(&mut s, 0).allocatable.insert("cpu".into(), "7".into());
        }
        assert!(s.claims.len() <= 1);
        wait(&mut s, 29);
    }
    // Attempts begin after 0, 15 and 40 minutes.
    assert_eq!((claims, s.claims.len()), (3, 0));
    assert_eq!(waiting(&s.plan()), ["SchedulerRejected"]);
    s.set_pending("job", shape(8, 1, 1), 2);
    assert_eq!(created(&s.plan()), ["gpu1", "gpu1"]);
}

#[test]
fn static_pool_keeps_its_quantity_and_serves_pending_pods() {
    let mut s = scenario();
    s.pools[0].quantity = Some(3);
    s.types[0].spec.max_capacity = Some(2);
    s.set_pending("pod", shape(1, 1, 0), 1);
    let plan = s.step();
    assert_eq!(created(&plan), ["large", "small", "small"]);
    assert_eq!(waiting(&plan), ["Provisioning"]);
    assert_eq!(plan.status.pools[0].capacity["memory"], "96Gi");
    (0..3).for_each(|claim| initialize(&mut s, claim));
    bind(&mut s, 2, "pod");
    wait(&mut s, 3600);
    assert!(is_idle(&s.plan()));

    s.pools[0].quantity = Some(1);
    assert_eq!(released(&confirm(&mut s)), ["ScaledDown"; 2]);
    assert_eq!(s.claims[2].metadata.deletion_timestamp, None);
    node(&mut s, 2).blocked = "do-not-disrupt".into();
    s.pools[0].quantity = Some(0);
    let plan = s.plan();
    assert!(is_idle(&plan));
    assert_eq!(plan.status.pools[0].reason, "ScaleDownBlocked");
}

#[test]
fn static_pool_does_not_fall_back_to_gpus() {
    let mut s = scenario();
    s.pools[0].quantity = Some(1);
    (s.types[0].spec.max_capacity, s.types[1].spec.max_capacity) = (Some(0), Some(0));
    let plan = s.plan();
    assert!(is_idle(&plan));
    assert_eq!(plan.status.pools[0].reason, "NoCapacity");
}

#[test]
fn hostile_report_is_bounded() {
    let mut s = scenario();
    s.set_pending("many", shape(1, 1, 0), u32::MAX);
    let mut huge = shape(1, 1, 0);
    huge.requests = map(&[("cpu", "1e999"), ("memory", "-1"), ("é".repeat(5000).as_str(), "1")]);
    s.set_pending("huge", huge, u32::MAX);
    let mut long = shape(1, 1, 0);
    long.unsupported = "é".repeat(100_000);
    s.set_pending("long", long, 1);
    s.set_pending(&"x".repeat(1000), shape(1, 1, 0), 1);
    let plan = s.step();
    assert_eq!(s.claims.len(), MAX_NODES);
    assert_eq!(plan.status.waiting.len(), 3);
    assert!(waiting(&plan).contains(&"TooManyNodes"));
    assert!(plan.status.waiting.iter().all(|pods| pods.message.len() <= 512));

    let mut complex = shape(1, 1, 0);
    complex.terms = vec![Vec::new(); 100_000];
    s.set_pending("complex", complex, 1);
    assert!(waiting(&s.plan()).contains(&"Deferred"));
}

#[test]
fn selector_of_a_pool_chooses_an_open_property() {
    let mut s = scenario();
    s.types = vec![node_type("any", 8, 64, 1, 900)];
    s.pools[0].node_type_selector = vec![requirement("region", "south")];
    s.set_pending("job", shape(1, 1, 1), 1);
    assert!(created(&s.plan()).is_empty());
    s.types[0].spec.open_properties = vec!["region".into()];
    assert_eq!(created(&s.plan()), ["any"]);
}
