//! The assignment of machines to reservations, together with the occupancy that enforces it.

use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::project::AllowedName;
use hanse_api::nodes::catalog::node_types;
use hanse_api::nodes::health::QuarantinedMachine;
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_MODEL, REGION, SPOT};
use hanse_api::nodes::provider::{ProviderNodeType, SimulatedProvider};
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeProvider, NodeType};
use hanse_autoscaler::scenario::{self, map, named};
use hanse_autoscaler::{Assignment, Inventory, Occupancy, Supply, Usage, allocation, assign};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use std::ops::Range;

const PROJECTS: [&str; 4] = ["a", "b", "c", "d"];
const HOUR: Range<i64> = 0..60;
const GPU_QUOTA: &str = "gpu.hanse.dev/h100";

fn minute(minutes: i64) -> Timestamp {
    Timestamp::from_millis(minutes * 60_000)
}

/// One provider with H100 GPUs, and stand-ins for admission and the controllers. Its types are `dc.0`, `dc.1`, etc.
#[derive(Clone, Debug)]
struct Fleet {
    minutes: i64,
    provider: NodeProvider,
    projects: Vec<Project>,
    claims: Vec<NodeClaim>,
    /// Oldest first.
    reservations: Vec<GpuReservation>,
    /// Number of the objects that were created, for their names.
    created: u32,
}

impl Fleet {
    /// `types` has the number of machines of each type, and the GPUs of one.
    fn new(types: &[(u32, u32)]) -> Self {
        let declared = types
            .iter()
            .enumerate()
            .map(|(index, (machines, gpus))| ProviderNodeType {
                name: index.to_string(),
                properties: map(&[(GPU_MODEL, "h100"), (REGION, ["eu", "us"][index % 2])]),
                resources: map(&[("nvidia.com/gpu", gpus.to_string().as_str())]),
                max_capacity: Some(*machines),
                ..ProviderNodeType::default()
            });
        let mut provider: NodeProvider = named("dc");
        provider.spec.simulated = Some(SimulatedProvider {
            node_types: declared.collect(),
            ..SimulatedProvider::default()
        });
        Self {
            minutes: 0,
            provider,
            projects: PROJECTS.map(scenario::project).into(),
            claims: Vec::new(),
            reservations: Vec::new(),
            created: 0,
        }
    }

    fn declared(&mut self, index: usize) -> &mut ProviderNodeType {
        &mut self.provider.spec.simulated.as_mut().unwrap().node_types[index]
    }

    fn position(project: &str) -> usize {
        PROJECTS.iter().position(|name| *name == project).unwrap()
    }

    fn allow(&mut self, project: &str, types: &[usize]) {
        let names = types.iter().map(|index| AllowedName {
            name: format!("dc.{index}"),
        });
        self.projects[Self::position(project)].spec.allowed_node_types = Some(names.collect());
    }

    fn set_quota(&mut self, project: &str, key: &str, limit: u32) {
        let quotas = &mut self.projects[Self::position(project)].spec.quotas;
        quotas.project.insert(key.to_owned(), limit.to_string());
    }

    fn new_name(&mut self) -> String {
        self.created += 1;
        format!("n{:04}", self.created)
    }

    fn types(&self) -> Vec<NodeType> {
        node_types(&self.provider)
    }

    fn occupancy(&self) -> Occupancy {
        Occupancy::new(
            minute(self.minutes),
            &Vec::from_iter(&self.types()),
            &Vec::from_iter(&self.claims),
            &Vec::from_iter(&self.reservations),
        )
    }

    fn assign(&self, reservation: &GpuReservation) -> Assignment {
        let mut usage = Usage::default();
        for claim in &self.claims {
            usage.add(claim);
        }
        let inventory = Inventory {
            now: minute(self.minutes),
            supply: &Supply::new([&self.provider]),
            projects: &Vec::from_iter(&self.projects),
            usage: &usage,
            reservations: &Vec::from_iter(&self.reservations),
        };
        assign(reservation, &inventory)
    }

    fn store(&mut self, name: &str, mut assignment: Assignment) {
        assignment.moved.insert(name.to_owned(), assignment.machines);
        for reservation in &mut self.reservations {
            if let Some(machines) = assignment.moved.remove(reservation.name()) {
                reservation.status.machines = machines;
            }
        }
    }

    /// Admits a reservation whose window is in minutes from now, or returns the message of its rejection.
    fn reserve(&mut self, project: &str, gpus: u32, window: Range<i64>) -> Result<(), String> {
        let name = self.new_name();
        let mut reservation: GpuReservation = named(&name);
        project.clone_into(&mut reservation.spec.project);
        "h100".clone_into(&mut reservation.spec.model);
        reservation.spec.gpus = gpus;
        reservation.spec.start = Some(minute(self.minutes + window.start));
        reservation.spec.end = Some(minute(self.minutes + window.end));

        let assignment = self.assign(&reservation);
        if let Some(problem) = assignment.problem {
            return Err(problem.0);
        }
        self.reservations.push(reservation);
        self.store(&name, assignment);
        Ok(())
    }

    /// Stores better assignments until there are none.
    fn settle(&mut self) {
        for _ in 0..50 {
            let change = self.reservations.iter().find_map(|reservation| {
                let assignment = self.assign(reservation);
                (assignment.machines != reservation.status.machines)
                    .then(|| (reservation.name().to_owned(), assignment))
            });
            let Some((name, assignment)) = change else { return };
            self.store(&name, assignment);
        }
        panic!("the assignments keep changing: {self:#?}");
    }

    /// Claims a machine, or returns the reason why the project cannot.
    fn claim(&mut self, project: &str, index: usize) -> Result<(), &'static str> {
        let node_type = &self.types()[index];
        let result = self
            .occupancy()
            .check(&self.projects[Self::position(project)], node_type);
        result.map_err(|blocker| blocker.reason)?;
        self.add_claim(project, node_type);
        Ok(())
    }

    fn add_claim(&mut self, project: &str, node_type: &NodeType) {
        let mut claim: NodeClaim = named(&self.new_name());
        claim.metadata.namespace = Some(format!("p-{project}"));
        "dc".clone_into(&mut claim.spec.provider_ref);
        claim.status.allocation = Some(allocation(node_type, ""));
        self.claims.push(claim);
    }

    /// Removes the claims whose deadlines have passed, and returns their number.
    fn reclaim(&mut self) -> usize {
        let before = self.claims.len();
        for reclaim in self.occupancy().reclaims() {
            if reclaim.release.deadline <= Some(minute(self.minutes)) {
                self.claims.retain(|claim| claim.name() != reclaim.name);
            }
        }
        before - self.claims.len()
    }

    /// Returns the machines of a reservation, as in `dc.0=1 dc.1=2`.
    fn held(&self, index: usize) -> String {
        let machines = self.reservations[index].status.machines.iter();
        Vec::from_iter(machines.map(|(name, count)| format!("{name}={count}"))).join(" ")
    }

    fn check(&self, index: usize) -> Result<(), &'static str> {
        let reservation = &self.reservations[index];
        let project = &self.projects[Self::position(&reservation.spec.project)];
        let result = self
            .occupancy()
            .check_reservation(reservation, project, &Vec::from_iter(&self.types()));
        result.map_err(|blocker| blocker.reason)
    }

    /// Returns the positions of a project's active reservations.
    fn active(&self, project: &str) -> Vec<usize> {
        let occupancy = self.occupancy();
        let is_active = |index: &usize| {
            let reservation = &self.reservations[*index];
            reservation.spec.project == project && occupancy.reservation_phase(reservation) == "Active"
        };
        (0..self.reservations.len()).filter(is_active).collect()
    }

    /// Lets the other projects claim all that they can, and then `project` the machines of its active reservations.
    /// Returns the GPUs that it has afterwards.
    fn gpus_after_a_rush(mut self, project: &str) -> u32 {
        let types = self.types();
        for other in PROJECTS.into_iter().filter(|other| *other != project) {
            for index in 0..types.len() {
                while self.claim(other, index).is_ok() {}
            }
        }

        let namespace = format!("p-{project}");
        let active = self.active(project);
        let mut gpus = 0;
        for (index, node_type) in types.iter().enumerate() {
            let reserved = active
                .iter()
                .map(|position| &self.reservations[*position].status.machines);
            let reserved: u32 = reserved.filter_map(|machines| machines.get(node_type.name())).sum();
            let machine = allocation(node_type, "");
            let is_own = |claim: &&NodeClaim| {
                claim.namespace() == namespace && claim.status.allocation.as_ref() == Some(&machine)
            };
            let mut claimed = u32::try_from(self.claims.iter().filter(is_own).count()).unwrap();
            while claimed < reserved && self.claim(project, index).is_ok() {
                claimed += 1;
            }
            gpus += claimed * machine.gpus;
        }
        gpus
    }
}

#[test]
fn reservation_holds_a_type_that_its_project_may_claim() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.allow("a", &[1]);
    fleet.reserve("a", 8, HOUR).unwrap();

    assert_eq!(fleet.claim("b", 1), Err("GpusReserved"));
    assert_eq!(fleet.claim("b", 0), Ok(()));
    assert_eq!(fleet.check(0), Ok(()));
    assert_eq!(fleet.claim("a", 1), Ok(()));
    assert_eq!(fleet.occupancy().reservation_use(&fleet.reservations[0]), 8);
}

#[test]
fn machine_is_reclaimed_although_one_of_a_forbidden_type_is_free() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.allow("a", &[0]);
    fleet.claim("b", 0).unwrap();
    fleet.reserve("a", 8, HOUR).unwrap();

    assert_eq!(fleet.check(0), Err("GpusNotFree"));
    assert_eq!(fleet.reclaim(), 1);
    assert_eq!(fleet.check(0), Ok(()));
}

#[test]
fn reservation_gets_whole_machines_with_few_spare_gpus() {
    for (gpus, expected) in [
        (1, "dc.2=1"),
        (3, "dc.1=1"),
        (5, "dc.1=1 dc.2=1"),
        (6, "dc.0=1"),
        (16, "dc.0=2"),
        (21, "dc.0=2 dc.1=1 dc.2=1"),
    ] {
        let mut fleet = Fleet::new(&[(2, 8), (1, 4), (1, 1)]);
        fleet.reserve("a", gpus, HOUR).unwrap();
        assert_eq!(fleet.held(0), expected, "{gpus}");
    }
}

#[test]
fn new_reservation_must_fit_in_whole_machines_throughout_its_window() {
    let mut fleet = Fleet::new(&[(2, 8)]);
    fleet.reserve("a", 4, 60..120).unwrap();
    for (gpus, window, expected) in [
        (8, 0..180, true),
        (9, 0..180, false),
        (16, 0..60, true),
        (16, 120..180, true),
        (16, 119..180, false),
    ] {
        let result = fleet.clone().reserve("b", gpus, window.clone());
        assert_eq!(result.is_ok(), expected, "{gpus} {window:?}");
    }

    // There are enough GPUs for a third project, but not enough machines.
    let mut fleet = Fleet::new(&[(1, 8), (1, 1)]);
    fleet.reserve("a", 1, HOUR).unwrap();
    fleet.reserve("b", 1, HOUR).unwrap();
    assert!(fleet.reserve("c", 1, HOUR).is_err());
}

#[test]
fn rejection_names_its_cause() {
    let rejection = |gpus: u32, change: fn(&mut Fleet)| {
        let mut fleet = Fleet::new(&[(1, 8)]);
        change(&mut fleet);
        fleet.reserve("a", gpus, HOUR).unwrap_err()
    };
    let make_spot = |fleet: &mut Fleet| fleet.declared(0).properties.extend(map(&[(CAPACITY_TYPE, SPOT)]));

    assert!(rejection(9, |_| {}).starts_with("only 8 h100 GPUs are left"));
    assert!(rejection(1, make_spot).starts_with("no on-demand node type"));
    assert!(rejection(1, |fleet| fleet.allow("a", &[])).contains("spec.allowedNodeTypes"));
    assert!(rejection(4, |fleet| fleet.set_quota("a", GPU_QUOTA, 4)).contains("hanse quota set"));
    assert!(rejection(1, |fleet| fleet.set_quota("a", "nodeclaims.provider=dc", 0)).contains("hanse quota set"));
}

#[test]
fn machines_of_all_reservations_of_a_project_fit_into_its_quota() {
    let mut fleet = Fleet::new(&[(2, 8), (1, 1)]);
    fleet.set_quota("a", GPU_QUOTA, 8);
    fleet.claim("b", 0).unwrap();
    fleet.claim("b", 0).unwrap();

    fleet.reserve("a", 8, HOUR).unwrap();
    assert_eq!(fleet.held(0), "dc.0=1");
    assert!(fleet.reserve("a", 1, HOUR).is_err());
    assert!(fleet.reserve("a", 1, 60..120).is_ok());

    fleet.reclaim();
    fleet.set_quota("a", GPU_QUOTA, 7);
    assert_eq!(fleet.check(0), Err("GpuQuotaExceeded"));
}

#[test]
fn unused_reservation_makes_way_for_one_with_less_choice() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.allow("a", &[0]);
    fleet.reserve("b", 8, HOUR).unwrap();
    assert_eq!(fleet.held(0), "dc.0=1");

    for (project, index) in [("b", 0), ("c", 1)] {
        let mut in_use = fleet.clone();
        in_use.claim(project, index).unwrap();
        assert!(in_use.reserve("a", 8, HOUR).is_err(), "{project}");
    }

    fleet.reserve("a", 8, HOUR).unwrap();
    assert_eq!([fleet.held(0), fleet.held(1)], ["dc.1=1", "dc.0=1"]);
}

#[test]
fn reservation_moves_to_a_free_machine_instead_of_reclaiming_one() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.reserve("a", 8, 60..120).unwrap();
    fleet.claim("b", 0).unwrap();
    fleet.settle();

    fleet.minutes = 60;
    assert_eq!(fleet.held(0), "dc.1=1");
    assert_eq!(fleet.reclaim(), 0);
}

#[test]
fn reservation_moves_to_the_machine_that_its_project_claims() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.reserve("a", 8, HOUR).unwrap();
    fleet.claim("a", 1).unwrap();
    fleet.settle();

    assert_eq!(fleet.held(0), "dc.1=1");
    assert_eq!(fleet.claim("b", 0), Ok(()));
}

#[test]
fn reservation_follows_changes_of_its_size_its_project_and_the_capacity() {
    let mut fleet = Fleet::new(&[(2, 8), (2, 8)]);
    fleet.reserve("a", 16, HOUR).unwrap();
    fleet.reservations[0].spec.gpus = 8;
    fleet.settle();
    assert_eq!(fleet.held(0), "dc.0=1");

    fleet.allow("a", &[1]);
    fleet.settle();
    assert_eq!(fleet.held(0), "dc.1=1");

    fleet.allow("b", &[1]);
    fleet.reserve("b", 8, HOUR).unwrap();
    fleet.declared(1).max_capacity = Some(1);
    fleet.settle();
    assert_eq!([fleet.held(0), fleet.held(1)], ["dc.1=1", ""]);
    assert!(fleet.assign(&fleet.reservations[1]).problem.is_some());
}

#[test]
fn quarantine_moves_a_reservation_only_to_a_free_machine() {
    let mut fleet = Fleet::new(&[(1, 8), (1, 8)]);
    fleet.reserve("a", 8, HOUR).unwrap();
    fleet.claim("b", 1).unwrap();
    fleet.provider.status.quarantined.push(QuarantinedMachine {
        node_type: "dc.0".to_owned(),
        ..QuarantinedMachine::default()
    });
    fleet.settle();
    assert_eq!(fleet.held(0), "dc.0=1");
    assert_eq!(fleet.check(0), Err("GpusNotFree"));

    fleet.claims.clear();
    fleet.settle();
    assert_eq!(fleet.held(0), "dc.1=1");
}

#[test]
fn later_window_does_not_keep_a_machine_from_an_earlier_one() {
    let mut fleet = Fleet::new(&[(1, 8)]);
    fleet.claim("b", 0).unwrap();
    fleet.reserve("a", 8, 2..5).unwrap();
    fleet.reserve("b", 8, 5..60).unwrap();

    fleet.minutes = 2;
    assert_eq!(fleet.reclaim(), 1);
    fleet.minutes = 1;
    assert_eq!(fleet.claim("b", 0), Err("GpusReserved"));
}

/// Something that happens to a fleet. Positions wrap around.
#[derive(Clone, Debug)]
enum Event {
    Reserve {
        project: &'static str,
        gpus: u32,
        window: Range<i64>,
    },
    Shrink(usize),
    Delete(usize),
    Claim(&'static str, usize),
    /// A claim of a region that did not know the reservations yet.
    ClaimUnchecked(&'static str, usize),
    Release(usize),
    Wait(i64),
}

fn events() -> impl Strategy<Value = Event> {
    let start = prop_oneof![Just(0_i64), 0_i64..30];
    let reserve = (select(&PROJECTS[..]), 1_u32..14, start, 1_i64..60).prop_map(|(project, gpus, start, minutes)| {
        let window = start..start + minutes;
        Event::Reserve { project, gpus, window }
    });
    // Only the first project has a quota. Its own claims could use that up, which no reservation prevents.
    let claim = || (select(&PROJECTS[1..]), 0_usize..12);
    prop_oneof![
        6 => reserve,
        1 => (0_usize..12).prop_map(Event::Shrink),
        1 => (0_usize..12).prop_map(Event::Delete),
        6 => claim().prop_map(|(project, index)| Event::Claim(project, index)),
        2 => claim().prop_map(|(project, index)| Event::ClaimUnchecked(project, index)),
        2 => (0_usize..12).prop_map(Event::Release),
        3 => (1_i64..12).prop_map(Event::Wait),
    ]
}

fn fleets() -> impl Strategy<Value = Fleet> {
    let types = vec((1_u32..4, select(vec![1_u32, 2, 3, 4, 8])), 1..5);
    let permissions = vec(proptest::option::of(vec(0_usize..4, 1..4)), PROJECTS.len());
    (types, permissions, 1_u32..30).prop_map(|(types, permissions, quota)| {
        let mut fleet = Fleet::new(&types);
        for (project, allowed) in PROJECTS.into_iter().zip(permissions) {
            if let Some(allowed) = allowed {
                fleet.allow(project, &allowed);
            }
        }
        fleet.set_quota(PROJECTS[0], GPU_QUOTA, quota);
        fleet
    })
}

impl Fleet {
    /// Applies an event. It has no effect if it is rejected.
    fn apply(&mut self, event: Event) {
        let types = self.types();
        match event {
            Event::Reserve { project, gpus, window } => self.reserve(project, gpus, window).unwrap_or_default(),
            Event::Shrink(index) => {
                if let Some(index) = index.checked_rem(self.reservations.len()) {
                    let spec = &mut self.reservations[index].spec;
                    spec.gpus = spec.gpus.div_ceil(2);
                }
            }
            Event::Delete(index) => {
                if let Some(index) = index.checked_rem(self.reservations.len()) {
                    self.reservations.remove(index);
                }
            }
            Event::Claim(project, index) => self.claim(project, index % types.len()).unwrap_or_default(),
            Event::ClaimUnchecked(project, index) => {
                let node_type = &types[index % types.len()];
                if Some(self.occupancy().claimed(node_type.name())) < node_type.spec.max_capacity {
                    self.add_claim(project, node_type);
                }
            }
            Event::Release(index) => {
                if let Some(index) = index.checked_rem(self.claims.len()) {
                    self.claims.remove(index);
                }
            }
            Event::Wait(minutes) => self.minutes += minutes,
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn admitted_reservation_can_be_claimed_in_full(mut fleet in fleets(), events in vec(events(), 1..30)) {
        for event in events {
            fleet.apply(event);
            fleet.settle();
            fleet.reclaim();

            for project in PROJECTS {
                let mut reserved = 0;
                for index in fleet.active(project) {
                    prop_assert_eq!(fleet.assign(&fleet.reservations[index]).problem, None);
                    prop_assert_eq!(fleet.check(index), Ok(()));
                    reserved += fleet.reservations[index].spec.gpus;
                }
                if reserved > 0 {
                    prop_assert!(fleet.clone().gpus_after_a_rush(project) >= reserved, "{}", project);
                }
            }
        }
    }

    #[test]
    fn satisfied_reservations_need_no_release(mut fleet in fleets(), events in vec(events(), 1..30)) {
        // No controller runs, so claims stay in the way.
        for event in events {
            fleet.apply(event);
        }

        for project in PROJECTS {
            let active = fleet.active(project);
            if active.iter().all(|index| fleet.check(*index).is_ok()) {
                let reserved: u32 = active.iter().map(|index| fleet.reservations[*index].spec.gpus).sum();
                prop_assert!(fleet.clone().gpus_after_a_rush(project) >= reserved, "{}", project);
            }
        }
    }

    #[test]
    fn first_reservation_is_admitted_if_its_project_may_claim_enough_gpus(mut fleet in fleets(), gpus in 1_u32..40) {
        let project = &fleet.projects[1];
        let allowed = fleet.types().into_iter().filter(|t| project.spec.allows_node_type(t.name()));
        let total: u32 = allowed.map(|t| t.spec.max_capacity.unwrap() * allocation(&t, "").gpus).sum();
        prop_assert_eq!(fleet.reserve(PROJECTS[1], gpus, HOUR).is_ok(), gpus <= total);
    }
}
