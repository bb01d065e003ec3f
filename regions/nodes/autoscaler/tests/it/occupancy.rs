use crate::support::*;
use hanse_api::Timestamp;
use hanse_api::nodes::claim::NodeClaimSpec;
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_COUNT, GPU_MODEL, SPOT};
use hanse_api::nodes::{GpuReservation, NodeClaim};
use hanse_autoscaler::scenario::{PROJECT, PROVIDER, Scenario, map, named, shape};
use hanse_autoscaler::{allocation, capacity_report, choose_type};
use std::time::Duration;

fn minute(s: &Scenario, minutes: u64) -> Timestamp {
    s.now.plus(Duration::from_secs(minutes * 60))
}

/// Adds a reservation that holds machines of the first type. Its window is given in minutes from now.
fn reserve(s: &mut Scenario, project: &str, gpus: u32, (start, end): (u64, u64)) {
    let mut reservation: GpuReservation = named(&format!("{project}-{start}"));
    let spec = &mut reservation.spec;
    (spec.project, spec.model, spec.gpus) = (project.to_owned(), "h100".to_owned(), gpus);
    (spec.start, spec.end) = (Some(minute(s, start)), Some(minute(s, end)));

    let machine = allocation(&s.types[0], "");
    let machines = gpus.div_ceil(machine.gpus);
    reservation.status.machines.insert(machine.node_type, machines);
    s.reservations.push(reservation);
}

/// Returns four machines with one GPU, of which the tenant cluster holds `held`.
fn four_gpus(held: u32) -> Scenario {
    let mut s = busy(held);
    s.types[0].spec.max_capacity = Some(4);
    s
}

fn claim_elsewhere(s: &mut Scenario, project: &str) {
    let mut claim: NodeClaim = named(&format!("other-{}", s.other_claims.len()));
    claim.metadata.namespace = Some(format!("p-{project}"));
    claim.status.allocation = Some(allocation(&s.types[0], "us"));
    s.other_claims.push(claim);
}

#[test]
fn quota_counts_other_regions_and_claims_that_are_being_deleted() {
    let mut s = busy(1);
    s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "3")]);
    s.claims[0].metadata.deletion_timestamp = Some(s.now);
    claim_elsewhere(&mut s, PROJECT);
    claim_elsewhere(&mut s, "other");
    s.set_pending("job", shape(1, 1, 1), 4);
    let plan = s.plan();
    assert_eq!((plan.create.len(), waiting(&plan)), (1, vec!["GpuQuotaExceeded"]));
    assert_eq!(plan.status.waiting[0].count, 3);
}

#[test]
fn claim_quota_can_name_a_provider() {
    for (key, expected) in [
        ("nodeclaims", 1),
        ("nodeclaims.provider=sim", 2),
        ("nodeclaims.provider=aws", 4),
    ] {
        let mut s = busy(1);
        claim_elsewhere(&mut s, PROJECT);
        s.other_claims[0].spec.provider_ref = "aws".into();
        s.project.spec.quotas.project = map(&[(key, "3")]);
        s.set_pending("job", shape(1, 1, 1), 4);
        assert_eq!(s.plan().create.len(), expected, "{key}");
    }
}

#[test]
fn reserved_gpus_are_only_for_their_project() {
    for (project, window, elapsed, expected) in [
        ("other", (0, 60), 0, 1),
        ("other", (10, 60), 0, 1),
        ("other", (11, 60), 0, 4),
        ("other", (0, 60), 3600, 4),
        (PROJECT, (0, 60), 0, 4),
    ] {
        let mut s = four_gpus(0);
        reserve(&mut s, project, 3, window);
        wait(&mut s, elapsed);
        s.set_pending("job", shape(1, 1, 1), 4);
        assert_eq!(s.plan().create.len(), expected, "{project} {window:?} {elapsed}");
    }
}

#[test]
fn project_uses_its_reserved_gpus_before_cheaper_spot_machines() {
    for (project, window, on_demand) in [(PROJECT, (0, 60), 2), (PROJECT, (5, 60), 0), ("other", (0, 60), 0)] {
        let mut s = four_gpus(0);
        let mut spot = s.types[0].clone();
        spot.metadata.name.push_str("-spot");
        spot.spec.properties.insert(CAPACITY_TYPE.into(), SPOT.into());
        spot.spec.cost /= 3;
        s.types.push(spot);
        reserve(&mut s, project, 2, window);
        s.set_pending("job", shape(1, 1, 1), 3);
        let plan = s.plan();
        let types = created(&plan);
        let spot = types.iter().filter(|name| name.ends_with("-spot")).count();
        assert_eq!(
            (types.len() - spot, spot),
            (on_demand, 3 - on_demand),
            "{project} {window:?}"
        );
    }
}

#[test]
fn newest_nodes_are_reclaimed_once_by_the_start_of_the_window() {
    let mut s = four_gpus(3);
    reserve(&mut s, "other", 2, (20, 60));
    let effective = minute(&s, 10);
    let start = minute(&s, 20);
    let plan = s.plan();
    assert!(is_idle(&plan));
    assert_eq!(plan.replan_at, Some(effective));
    s.now = effective;
    let plan = s.step();
    assert_eq!(released(&plan), ["Reserved"]);
    assert_eq!(plan.release[0].name, s.claims[2].metadata.name);
    assert_eq!(plan.release[0].release.deadline, Some(start));
    assert!(is_idle(&s.plan()));

    let check = |s: &Scenario| {
        let types = Vec::from_iter(&s.types);
        let result = s.occupancy().check_reservation(
            &s.reservations[0],
            &hanse_autoscaler::scenario::project("other"),
            &types,
        );
        result.map_err(|blocker| blocker.reason)
    };
    s.now = start;
    assert_eq!(check(&s), Err("GpusNotFree"));
    remove_released(&mut s);
    s.set_pending("job", shape(1, 1, 1), 1);
    assert_eq!(waiting(&s.plan()), ["GpusReserved"]);
    assert_eq!(check(&s), Ok(()));
}

#[test]
fn blocked_drain_cannot_keep_reserved_gpus() {
    let mut s = four_gpus(4);
    s.claims[0].metadata.deletion_timestamp = Some(s.now);
    reserve(&mut s, "other", 1, (5, 60));
    let plan = s.plan();
    assert_eq!(released(&plan), ["Reserved"]);
    assert_eq!(plan.release[0].name, s.claims[0].metadata.name);
}

#[test]
fn reservation_protects_its_nodes_until_it_ends() {
    let mut s = four_gpus(4);
    reserve(&mut s, PROJECT, 4, (0, 5));
    reserve(&mut s, "other", 4, (5, 60));
    assert!(is_idle(&s.plan()));
    let occupancy = s.occupancy();
    let own = &s.reservations[0];
    assert_eq!(
        (occupancy.reservation_phase(own), occupancy.reservation_use(own)),
        ("Active", 4)
    );
    assert_eq!(occupancy.reservation_phase(&s.reservations[1]), "Upcoming");
    wait(&mut s, 300);
    assert_eq!(released(&s.plan()), ["Reserved"; 4]);
    assert_eq!(s.occupancy().reservation_phase(&s.reservations[0]), "Ended");
}

#[test]
fn consecutive_reservations_of_one_project_hold_the_same_gpus() {
    let mut s = four_gpus(2);
    reserve(&mut s, "other", 2, (0, 5));
    reserve(&mut s, "other", 2, (5, 60));
    assert!(is_idle(&s.plan()));
}

#[test]
fn claim_of_a_user_gets_the_cheapest_permitted_type() {
    let mut s = scenario();
    s.types[2].spec.max_capacity = Some(0);
    let choose = |change: fn(&mut NodeClaimSpec)| {
        let mut spec = NodeClaimSpec {
            provider_ref: PROVIDER.to_owned(),
            ..NodeClaimSpec::default()
        };
        change(&mut spec);
        let chosen = choose_type(&spec, "eu", &s.project, &Vec::from_iter(&s.types), &s.occupancy());
        chosen.map_or_else(|blocker| blocker.reason.to_owned(), |machine| machine.node_type)
    };
    assert_eq!(choose(|_| {}), "sim.small");
    assert_eq!(choose(|c| c.desired_capacity = map(&[("cpu", "5")])), "sim.large");
    assert_eq!(
        choose(|c| c.desired_capacity = map(&[("cpu", "32")])),
        "GpuNotRequested"
    );
    assert_eq!(choose(|c| c.desired_capacity = map(&[("cpu", "65")])), "NoNodeTypeFits");
    assert_eq!(
        choose(|c| c.requirements.push(requirement(GPU_MODEL, "h100"))),
        "sim.gpu8"
    );
    assert_eq!(choose(|c| c.type_ref = "sim.gpu1".into()), "NoCapacity");
    assert_eq!(choose(|c| c.provider_ref = "aws".into()), "NoNodeTypeMatches");
}

#[test]
fn capacity_report_totals_everything_and_lists_only_the_given_projects() {
    let mut s = four_gpus(1);
    s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "3")]);
    s.claims[0].status.requested = map(&[("nvidia.com/gpu", "1000")]);
    claim_elsewhere(&mut s, "other");
    reserve(&mut s, "other", 2, (0, 60));
    let claims = Vec::from_iter(s.claims.iter().chain(&s.other_claims));
    let types = Vec::from_iter(&s.types);
    let reservations = Vec::from_iter(&s.reservations);
    let report = capacity_report(s.now, &types, &claims, &reservations, &[&s.project]);
    let h100 = &report[0];
    assert_eq!((h100.capacity, h100.available), (Some(4), Some(1)));
    assert_eq!((h100.allocated, h100.used, h100.reserved), (2, 1, 2));
    let regions = Vec::from_iter(
        h100.regions
            .iter()
            .map(|r| (r.region.as_str(), r.capacity, r.allocated)),
    );
    assert_eq!(regions, [("", Some(4), 0), ("eu", None, 1), ("us", None, 1)]);
    let projects = Vec::from_iter(h100.projects.iter().map(|p| (p.project.as_str(), p.quota, p.allocated)));
    assert_eq!(projects, [(PROJECT, Some(3), 1)]);
}

#[test]
fn divided_gpus_count_against_quotas_pool_limits_and_reservations() {
    for (resource, stated) in [
        ("nvidia.com/mig-1g.10gb", None),
        ("nvidia.com/gpu.shared", Some("2")),
        ("nvidia.com/gpu", Some("2")),
    ] {
        for reason in ["GpuQuotaExceeded", "PoolLimitReached", "GpusReserved"] {
            let mut s = four_gpus(0);
            let mut pod = shape(1, 1, 0);
            let spec = &mut s.types[0].spec;
            spec.resources.remove("nvidia.com/gpu");
            spec.resources.insert(resource.into(), "14".into());
            spec.properties
                .extend(stated.map(|count| (GPU_COUNT.to_owned(), count.to_owned())));
            pod.requests.insert(resource.into(), "14".into());
            s.set_pending("job", pod, 2);
            match reason {
                "GpuQuotaExceeded" => s.project.spec.quotas.project = map(&[("gpu.hanse.dev/h100", "3")]),
                "PoolLimitReached" => s.pools[0].limits = map(&[("nvidia.com/gpu", "3")]),
                _ => reserve(&mut s, "other", 6, (0, 60)),
            }
            let plan = s.plan();
            assert_eq!((plan.create.len(), waiting(&plan)), (1, vec![reason]), "{resource}");
        }
    }
}
