//! The steps of one run. They name no state of the system, so any of them can be removed.

use super::operations::{Action, CHOICES, FAULTS, HEAL, OPERATIONS, Step};
use super::state::{REGIONS, SLOTS};
use crate::world::HOSTS;
use anyhow::{Context as _, Error, Result, bail};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Number of operations that every seed has. Few checks can fail without tenant clusters and pods.
const ALWAYS: usize = 2;

/// What a step waits for, after the previous one has started.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Time(Duration),
    /// This many commits to any registry, which puts a fault between two steps of a procedure.
    Commits(u64),
}

/// One line of a history.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(super) wait: Wait,
    pub(super) action: Action,
    pub(super) step: Step,
}

/// The input of one run.
#[derive(Clone)]
pub(crate) struct History {
    /// Determines the latencies and the scheduling.
    pub(crate) seed: u64,
    pub(crate) steps: Vec<Entry>,
}

impl History {
    /// Generates `count` steps from a random subset of the actions. Leaving some out reaches states that they would
    /// otherwise keep undoing (Groce et al., "Swarm Testing", 2012).
    pub(crate) fn random(seed: u64, count: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let create = OPERATIONS[0];
        let mut operations = OPERATIONS[..ALWAYS].to_vec();
        operations.extend(OPERATIONS.iter().skip(ALWAYS).filter(|_| rng.random_bool(0.55)));
        let faults = Vec::from_iter(FAULTS.iter().copied().filter(|_| rng.random_bool(0.3)));
        let slots = &SLOTS[..rng.random_range(1..=SLOTS.len())];

        let mut steps = Vec::new();
        let mut has_fault = false;
        for index in 0..count {
            let mut wait = Wait::Time(random_pause(&mut rng));
            let action = if index < slots.len() {
                create
            } else if has_fault && rng.random_bool(0.2) {
                has_fault = false;
                HEAL
            } else if !faults.is_empty() && rng.random_bool(0.12) {
                has_fault = true;
                if rng.random() {
                    wait = Wait::Commits(rng.random_range(1..=8));
                }
                weighted(&faults, &mut rng)
            } else {
                weighted(&operations, &mut rng)
            };
            let step = Step {
                server: rng.random_range(0..REGIONS),
                tenant: *slots.get(index).unwrap_or(&slots[rng.random_range(0..slots.len())]),
                choice: rng.random_range(0..CHOICES),
            };
            steps.push(Entry { wait, action, step });
        }
        Self { seed, steps }
    }
}

fn weighted(actions: &[Action], rng: &mut StdRng) -> Action {
    let chosen = actions.choose_weighted(rng, |action| action.weight);
    chosen.copied().unwrap_or(HEAL)
}

/// Returns mostly pauses that let operations overlap, and a few that outlast leases and failovers.
fn random_pause(rng: &mut StdRng) -> Duration {
    let longest = match rng.random_range(0..100) {
        0..45 => 200,
        45..97 => 2000,
        _ => 25_000,
    };
    Duration::from_millis(rng.random_range(0..=longest))
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wait = match self.wait {
            Wait::Time(time) => format!("{}ms", time.as_millis()),
            Wait::Commits(count) => format!("{count}commits"),
        };
        let action = self.action.name;
        let Step { server, tenant, choice } = self.step;
        write!(f, "{wait:>9} {action:<18} {} {tenant} {choice}", HOSTS[server])
    }
}

impl FromStr for Entry {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let [wait, action, server, tenant, choice] = Vec::from_iter(line.split_whitespace())[..] else {
            bail!("expected a wait, an action, a server, a tenant cluster and a number");
        };
        let wait = match (wait.strip_suffix("ms"), wait.strip_suffix("commits")) {
            (Some(millis), _) => Wait::Time(Duration::from_millis(millis.parse()?)),
            (_, Some(count)) => Wait::Commits(count.parse()?),
            (None, None) => bail!("a wait ends with ms or commits"),
        };

        let mut actions = OPERATIONS.iter().chain(FAULTS).chain([&HEAL]);
        let server = HOSTS[..REGIONS].iter().position(|name| *name == server);
        let tenant = SLOTS.into_iter().find(|slot| slot.to_string() == tenant);
        Ok(Self {
            wait,
            action: *actions.find(|known| known.name == action).context("unknown action")?,
            step: Step {
                server: server.context("unknown server")?,
                tenant: tenant.context("unknown tenant cluster")?,
                choice: choice.parse()?,
            },
        })
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl FromStr for History {
    type Err = Error;

    /// Parses the output of `Display`. Lines that begin with `#` are comments.
    fn from_str(text: &str) -> Result<Self> {
        let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let seed = lines.next().and_then(|line| line.strip_prefix("seed "));
        let steps = lines.map(|line| line.parse().with_context(|| format!("in the line {line:?}")));
        Ok(Self {
            seed: seed.context("the first line must be `seed NUMBER`")?.parse()?,
            steps: steps.collect::<Result<_>>()?,
        })
    }
}
