//! Generates a history from a seed.
//!
//! Uniformly random steps rarely bring two requests and a fault together at one tenant cluster. So each seed has its
//! own subset of the actions, weights and variants (Groce et al., "Swarm Testing", 2012), and its faults come in
//! episodes that concentrate on one tenant cluster.

use super::history::{Entry, History, Target, Wait};
use super::operations::{Action, CHOICES, FAULTS, HEAL, OPERATIONS};
use super::state::{REGIONS, SLOTS, Slot};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The indexes of the operations that every seed has. Few checks can fail without tenant clusters and pods.
const CREATE: usize = 0;
const START_POD: usize = 1;
/// Number of faults that most seeds have.
const COMMON_FAULTS: usize = 4;
/// Range in milliseconds of a pause that lands within the previous request's first round trips.
const BRIEF: RangeInclusive<u64> = 0..=200;
/// Range of a pause that lets a simple operation end.
const SHORT: RangeInclusive<u64> = 0..=1500;
/// Range of a pause that outlasts leases, and often a failover.
const LONG: RangeInclusive<u64> = 8000..=20_000;

/// An action that a seed has.
#[derive(Clone, Copy)]
struct Enabled {
    action: Action,
    weight: u32,
    /// The variant that half of its steps have.
    favorite: usize,
}

impl Enabled {
    fn new(action: Action, rng: &mut StdRng) -> Self {
        let factor = if rng.random_bool(0.25) { 4 } else { 1 };
        Self {
            action,
            weight: action.weight * factor,
            favorite: rng.random_range(0..CHOICES),
        }
    }
}

struct Generator {
    rng: StdRng,
    operations: Vec<Enabled>,
    faults: Vec<Enabled>,
    slots: &'static [Slot],
    steps: Vec<Entry>,
}

impl History {
    /// Generates `count` steps.
    pub(crate) fn random(seed: u64, count: usize) -> Self {
        let mut generator = Generator::new(seed);
        generator.create_all();
        while generator.steps.len() < count {
            let tenant = generator.any_tenant();
            if generator.rng.random_bool(0.17) {
                generator.episode(tenant);
            } else {
                generator.operation(tenant);
                generator.race(tenant);
            }
        }

        let mut steps = generator.steps;
        steps.truncate(count);
        Self { seed, steps }
    }
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);

        let mut operations = Vec::new();
        for (index, action) in OPERATIONS.iter().enumerate() {
            if index <= START_POD || rng.random_bool(0.55) {
                operations.push(Enabled::new(*action, &mut rng));
            }
        }

        let mut faults = Vec::new();
        for (index, action) in FAULTS.iter().enumerate() {
            if rng.random_bool(if index < COMMON_FAULTS { 0.7 } else { 0.3 }) {
                faults.push(Enabled::new(*action, &mut rng));
            }
        }

        Self {
            slots: &SLOTS[..rng.random_range(1..=SLOTS.len())],
            rng,
            operations,
            faults,
            steps: Vec::new(),
        }
    }

    /// Adds the first creation of each tenant cluster. Few later ones find their name free, so half have a fault.
    fn create_all(&mut self) {
        let first = self.slots[0];
        let has_fault = self.rng.random();
        if has_fault {
            self.fault(first);
        }

        for &tenant in self.slots {
            let wait = self.pause();
            let target = self.any_server();
            self.push(wait, self.operations[CREATE], target, tenant);
        }
        if has_fault {
            self.heal(first);
        }
    }

    fn operation(&mut self, tenant: Slot) {
        let wait = self.pause();
        let target = self.any_server();
        if let Some(operation) = weighted(&self.operations, &mut self.rng) {
            self.push(wait, operation, target, tenant);
        }
    }

    /// Sometimes adds a pod that is created while the previous operation is being checked.
    fn race(&mut self, tenant: Slot) {
        let is_about_pods = self.steps.last().is_some_and(|last| last.action.is_about_pods());
        if !is_about_pods && self.rng.random_bool(0.4) {
            let wait = self.time(BRIEF);
            self.push(wait, self.operations[START_POD], Target::Home, tenant);
        }
    }

    /// Adds faults, operations while they last, and their end. Most of those steps are about `tenant`.
    fn episode(&mut self, tenant: Slot) {
        if self.rng.random_bool(0.4) {
            self.operation(tenant);
            self.interrupt(tenant);
        } else {
            self.fault(tenant);
        }

        for _ in 0..self.rng.random_range(0..=10) {
            match self.rng.random_range(0..10) {
                0 => self.fault(tenant),
                1..3 => {
                    let other = self.any_tenant();
                    self.operation(other);
                }
                _ => self.operation_on_one_side(tenant),
            }
        }
        self.heal(tenant);
    }

    /// Adds an operation that meets the others only after a partition: pods change at home, and the rest elsewhere.
    fn operation_on_one_side(&mut self, tenant: Slot) {
        let wait = self.pause();
        if let Some(operation) = weighted(&self.operations, &mut self.rng) {
            let is_inside = operation.action.is_about_pods();
            let target = if is_inside { Target::Home } else { Target::Away };
            self.push(wait, operation, target, tenant);
            self.race(tenant);
        }
    }

    /// Adds a fault in the middle of the previous operation.
    fn interrupt(&mut self, tenant: Slot) {
        let (wait, target) = match self.rng.random_range(0..3) {
            0 => (Wait::Commits(self.rng.random_range(1..=8)), Target::Writer),
            1 => (Wait::Commits(self.rng.random_range(1..=8)), self.any_server()),
            _ => (self.time(BRIEF), self.any_server()),
        };
        if let Some(fault) = weighted(&self.faults, &mut self.rng) {
            self.push(wait, fault, target, tenant);
        }
    }

    fn fault(&mut self, tenant: Slot) {
        let wait = self.pause();
        let target = match self.rng.random_bool(0.6) {
            true => Target::Home,
            false => self.any_server(),
        };
        if let Some(fault) = weighted(&self.faults, &mut self.rng) {
            self.push(wait, fault, target, tenant);
        }
    }

    fn heal(&mut self, tenant: Slot) {
        let wait = match self.rng.random_bool(0.3) {
            true => self.time(LONG),
            false => self.pause(),
        };
        self.steps.push(Entry {
            wait,
            action: HEAL,
            target: Target::Home,
            tenant,
            choice: 0,
        });
    }

    fn push(&mut self, wait: Wait, enabled: Enabled, target: Target, tenant: Slot) {
        let choice = match self.rng.random() {
            true => enabled.favorite,
            false => self.rng.random_range(0..CHOICES),
        };
        self.steps.push(Entry {
            wait,
            action: enabled.action,
            target,
            tenant,
            choice,
        });
    }

    fn pause(&mut self) -> Wait {
        let range = if self.rng.random() { BRIEF } else { SHORT };
        self.time(range)
    }

    fn time(&mut self, millis: RangeInclusive<u64>) -> Wait {
        Wait::Time(Duration::from_millis(self.rng.random_range(millis)))
    }

    fn any_server(&mut self) -> Target {
        Target::Region(self.rng.random_range(0..REGIONS))
    }

    fn any_tenant(&mut self) -> Slot {
        self.slots[self.rng.random_range(0..self.slots.len())]
    }
}

/// Returns `None` if the seed has no such action.
fn weighted(actions: &[Enabled], rng: &mut StdRng) -> Option<Enabled> {
    actions.choose_weighted(rng, |enabled| enabled.weight).ok().copied()
}
