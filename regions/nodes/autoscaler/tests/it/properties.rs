use crate::support::*;
use hanse_api::nodes::{NodeClaim, amount};
use hanse_autoscaler::scenario::{Scenario, cost_of, node_type, shape};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Generates a tenant cluster without limits, in which every pod fits some type.
fn scenarios(max_shapes: usize, max_count: u32) -> impl Strategy<Value = Scenario> {
    let gpus = || select(vec![0_u32, 0, 0, 1, 2, 4]);
    let types = vec((2_u32..32, 4_u32..128, gpus(), 70_u64..130), 0..6);
    let pods = vec((1_u32..12, 1_u32..48, gpus(), 1..=max_count), 1..=max_shapes);
    (types, pods).prop_map(|(types, pods)| {
        let mut s = scenario();
        for (index, (cpus, memory, gpus, percent)) in types.into_iter().enumerate() {
            let cost = u64::from(cpus * 15 + memory * 2 + gpus * 2500) * percent / 100;
            s.types.push(node_type(&format!("t{index}"), cpus, memory, gpus, cost));
        }
        for (index, (cpus, memory, gpus, count)) in pods.into_iter().enumerate() {
            s.set_pending(&format!("s{index}"), shape(cpus, memory, gpus), count);
        }
        s
    })
}

fn total(claims: &[NodeClaim], resource: &str) -> u64 {
    let machines = claims.iter().filter_map(|claim| claim.status.allocation.as_ref());
    machines
        .map(|m| amount(&m.resources, resource).as_millis() / 1000)
        .sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn cost_is_within_a_tenth_of_the_optimum(s in prop_oneof![scenarios(10, 1), scenarios(3, 3)]) {
        let cost = cost_of(&s.plan());
        let optimum = s.optimal_cost().unwrap();
        prop_assert!(optimum <= cost && cost * 10 <= optimum * 11, "{} against {}", cost, optimum);
    }

    #[test]
    fn every_pod_is_nominated_once_for_a_node_that_holds_it(mut s in scenarios(12, 30)) {
        s.step();
        for claim in 0..s.claims.len() {
            let status = s.claims[claim].status.clone();
            prop_assert!(!status.nominated.is_empty());
            for (id, count) in &status.nominated {
                prop_assert!(s.report.pending[id].count >= *count);
                let wants_gpu = s.report.shapes[id].requests.contains_key("nvidia.com/gpu");
                prop_assert_eq!(wants_gpu, status.allocation.as_ref().unwrap().gpus > 0);
                (0..*count).for_each(|_| bind(&mut s, claim, id));
            }
            let node = node(&mut s, claim);
            for name in node.requested.keys() {
                prop_assert!(amount(&node.requested, name) <= amount(&node.allocatable, name));
            }
        }
        prop_assert!(s.report.pending.values().all(|pods| pods.count == 0));
    }

    #[test]
    fn limits_hold_and_a_second_plan_adds_nothing(
        mut s in scenarios(12, 30),
        (nodes, cpus, gpus, machines) in (0_usize..80, 0_u64..2000, 0_u64..100, 0_u32..30),
    ) {
        s.pools[0].limits.insert("nodes".into(), nodes.to_string());
        s.pools[0].limits.insert("cpu".into(), cpus.to_string());
        s.project.spec.quotas.project.insert("gpu.hanse.dev/h100".into(), gpus.to_string());
        s.types.iter_mut().for_each(|t| t.spec.max_capacity = Some(machines));
        for _ in 0..2 {
            s.step();
            prop_assert!(s.claims.len() <= nodes);
            prop_assert!(total(&s.claims, "cpu") <= cpus && total(&s.claims, "nvidia.com/gpu") <= gpus);
            let occupancy = s.occupancy();
            prop_assert!(s.types.iter().all(|t| occupancy.claimed(&t.metadata.name) <= machines));
            prop_assert!(is_idle(&s.plan()));
            s.set_pending("later", shape(2, 2, 0), 20);
        }
    }

    #[test]
    fn buffers_get_their_nodes_in_one_plan(mut s in scenarios(12, 30)) {
        for (id, pods) in std::mem::take(&mut s.report.pending) {
            let shape = s.report.shapes[&id].clone();
            s.add_buffer(&id, shape, pods.count);
        }
        s.step();
        prop_assert!(s.plan().create.is_empty());

        (0..s.claims.len()).for_each(|claim| initialize(&mut s, claim));
        wait(&mut s, 3600);
        let plan = s.plan();
        prop_assert!(plan.create.is_empty());
        prop_assert!(plan.status.buffers.iter().all(|buffer| buffer.ready == buffer.replicas));
    }

    #[test]
    fn initialized_nodes_cause_no_claim_while_their_pods_are_still_pending(mut s in scenarios(12, 30)) {
        s.step();
        (0..s.claims.len()).step_by(2).for_each(|claim| initialize(&mut s, claim));
        wait(&mut s, 60);
        prop_assert!(is_idle(&s.plan()));
    }
}
