//! Generates a history from a seed.
//!
//! Uniformly random steps rarely bring two requests and a fault together at one tenant cluster. So each seed has a
//! workload, and its own subset of the actions, weights and variants (Groce et al., "Swarm Testing", 2012). Its faults
//! come in episodes that concentrate on one tenant cluster.

use super::history::{Entry, History, Target, Wait};
use super::operations::{Action, CHOICES, FAULTS, HEAL, OPERATIONS};
use super::state::{REGIONS, SLOTS, Slot};
use super::workloads::{WORKLOADS, Workload};
use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The indexes of the operations that every seed uses. Few checks can fail without tenant clusters and pods.
const CREATE: usize = 0;
const START_POD: usize = 1;
/// Number of faults that most mixed seeds have.
const COMMON_FAULTS: usize = 3;
/// Range in milliseconds of a pause that lands within the previous request's first round trips.
const BRIEF: RangeInclusive<u64> = 0..=200;
/// Range of a pause that lets a simple operation end.
const SHORT: RangeInclusive<u64> = 0..=1500;
/// Range of a pause that lets a tenant cluster start or be deleted, and an empty machine be released.
const MEDIUM: RangeInclusive<u64> = 3000..=6000;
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
    workload: Workload,
    create: Enabled,
    start_pod: Enabled,
    preparations: Vec<Enabled>,
    operations: Vec<Enabled>,
    faults: Vec<Enabled>,
    slots: &'static [Slot],
    steps: Vec<Entry>,
}

impl History {
    /// Generates `count` steps of the named workload, or of one that the seed chooses.
    pub(crate) fn random(seed: u64, count: usize, workload: Option<&str>) -> Result<Self> {
        let mut rng = StdRng::seed_from_u64(seed);
        // The draw is made even if the workload is named, so that the later draws are the same.
        let chosen = *WORKLOADS.choose_weighted(&mut rng, |workload| workload.weight)?;
        let workload = workload.map_or(Ok(chosen), Workload::named)?;
        workload.validate()?;

        let episode_share = if workload.is_mixed() { 0.17 } else { 0.6 };
        let mut generator = Generator::new(rng, workload);
        generator.open();
        generator.create_all();

        while generator.steps.len() < count {
            let tenant = generator.any_tenant();
            if generator.rng.random_bool(episode_share) {
                generator.episode(tenant);
            } else {
                generator.operation(tenant);
                generator.race(tenant);
            }
        }

        let mut steps = generator.steps;
        steps.truncate(count);

        let actions = BTreeSet::from_iter(steps.iter().map(|step| step.action.name));
        tracing::info!("workload {} with {actions:?}", workload.name);
        Ok(Self { seed, steps })
    }
}

/// Returns a random subset of `actions`. `mixed_share` gives the chance of each index in the mixed workload.
fn subset(actions: &[Action], workload: Workload, mixed_share: fn(usize) -> f64, rng: &mut StdRng) -> Vec<Enabled> {
    let mut enabled = Vec::new();
    for (index, action) in actions.iter().enumerate() {
        let share = if workload.is_mixed() {
            mixed_share(index)
        } else if workload.includes(action) {
            0.85
        } else {
            0.06
        };

        if rng.random_bool(share) {
            enabled.push(Enabled::new(*action, rng));
        }
    }
    enabled
}

impl Generator {
    fn new(mut rng: StdRng, workload: Workload) -> Self {
        let operation_share = |index| if index <= START_POD { 1.0 } else { 0.5 };
        let fault_share = |index| if index < COMMON_FAULTS { 0.7 } else { 0.3 };

        let mut preparations = Vec::new();
        for action in workload.preparations.iter().filter_map(|name| Action::named(name)) {
            if rng.random_bool(0.85) {
                preparations.push(Enabled::new(action, &mut rng));
            }
        }

        Self {
            workload,
            create: Enabled::new(OPERATIONS[CREATE], &mut rng),
            start_pod: Enabled::new(OPERATIONS[START_POD], &mut rng),
            preparations,
            operations: subset(&workload.operations(), workload, operation_share, &mut rng),
            faults: subset(FAULTS, workload, fault_share, &mut rng),
            slots: &SLOTS[..rng.random_range(1..=SLOTS.len())],
            rng,
            steps: Vec::new(),
        }
    }

    /// Adds the scripted faults with which the workload begins.
    fn open(&mut self) {
        let tenant = self.slots[0];
        for action in self.workload.opening.iter().filter_map(|name| Action::named(name)) {
            let script = Enabled::new(action, &mut self.rng);
            let target = self.any_server();
            self.push(Wait::Time(Duration::ZERO), script, target, tenant);
            self.heal_after(Wait::Time(action.script_time().unwrap_or_default()), tenant);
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
            self.push(wait, self.create, target, tenant);
        }
        if has_fault {
            self.heal(first);
        }
    }

    fn operation(&mut self, tenant: Slot) {
        let wait = self.pause();
        let target = self.any_server();
        let operation = weighted(&self.operations, &mut self.rng).unwrap_or(self.start_pod);
        self.push(wait, operation, target, tenant);
    }

    /// Sometimes adds a pod that is created while the previous operation is being checked.
    fn race(&mut self, tenant: Slot) {
        let is_about_pods = self.steps.last().is_some_and(|last| last.action.is_about_pods());
        if !is_about_pods && self.workload.has_pods() && self.rng.random_bool(0.4) {
            let wait = self.time(BRIEF);
            self.push(wait, self.start_pod, Target::Home, tenant);
        }
    }

    /// Adds faults, operations while they last, and their end. Most of those steps are about `tenant`.
    fn episode(&mut self, tenant: Slot) {
        let first_step = self.prepare(tenant);
        let fault = weighted(&self.faults, &mut self.rng);
        match fault.and_then(|fault| Some((fault, fault.action.script_time()?))) {
            Some((script, time)) => self.script(script, time, tenant),
            None => self.random_episode(tenant),
        }

        if let Some(first_step) = first_step {
            self.steps[first_step].wait = self.time(MEDIUM);
        }
    }

    /// Adds the preparations, if the seed has any, and returns the index of the step that must wait for them.
    fn prepare(&mut self, tenant: Slot) -> Option<usize> {
        let preparations = self.preparations.clone();
        for preparation in &preparations {
            let wait = self.time(SHORT);
            self.push(wait, *preparation, Target::Home, tenant);
        }
        (!preparations.is_empty()).then_some(self.steps.len())
    }

    /// Adds a scripted fault, and leaves it the `time` that it needs.
    fn script(&mut self, script: Enabled, time: Duration, tenant: Slot) {
        let wait = self.pause();
        let target = self.any_server();
        self.push(wait, script, target, tenant);

        for _ in 0..self.rng.random_range(0..=8) {
            let other = self.any_tenant();
            if other.project != tenant.project || self.rng.random_bool(0.1) {
                self.operation(other);
            }
        }
        self.heal_after(Wait::Time(time), tenant);
    }

    fn random_episode(&mut self, tenant: Slot) {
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
            _ => (self.time(BRIEF), self.workload.target),
        };
        if let Some(fault) = self.simple_fault() {
            self.push(wait, fault, target, tenant);
        }
    }

    fn fault(&mut self, tenant: Slot) {
        let wait = self.pause();
        let target = if self.rng.random_bool(0.7) {
            self.workload.target
        } else {
            self.any_server()
        };
        if let Some(fault) = self.simple_fault() {
            self.push(wait, fault, target, tenant);
        }
    }

    /// Chooses a fault that is not scripted, if the seed has one.
    fn simple_fault(&mut self) -> Option<Enabled> {
        let mut simple = self.faults.clone();
        simple.retain(|fault| fault.action.script_time().is_none());
        weighted(&simple, &mut self.rng)
    }

    fn heal(&mut self, tenant: Slot) {
        let wait = if self.rng.random_bool(0.3) {
            self.time(LONG)
        } else {
            self.pause()
        };
        self.heal_after(wait, tenant);
    }

    fn heal_after(&mut self, wait: Wait, tenant: Slot) {
        self.steps.push(Entry {
            wait,
            action: HEAL,
            target: Target::Home,
            tenant,
            choice: 0,
        });
    }

    fn push(&mut self, wait: Wait, enabled: Enabled, target: Target, tenant: Slot) {
        let choice = if self.rng.random::<bool>() {
            enabled.favorite
        } else {
            self.rng.random_range(0..CHOICES)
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
        let range = if self.rng.random::<bool>() { BRIEF } else { SHORT };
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
