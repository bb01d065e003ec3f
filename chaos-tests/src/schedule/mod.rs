//! Fault schedules. A schedule is a value that depends only on the scenario and the seed.
//!
//! A schedule names regions by role ([`HOST`], [`SECOND`] and [`THIRD`]), so that it keeps hitting the tenant after a
//! failover. The runner resolves the roles at the start of each round.

mod named;
mod random;

use std::fmt;
use std::time::Duration;

use crate::lab::Fault;
use crate::scenario::Scenario;

/// The region that hosts the main tenant cluster at the start of the round.
pub const HOST: &str = "@host";
/// The region after [`HOST`] in the lab's list of regions.
pub const SECOND: &str = "@second";
/// The region after [`SECOND`].
pub const THIRD: &str = "@third";
const ROLES: [&str; 3] = [HOST, SECOND, THIRD];

/// A sequence of rounds. Between two rounds, no fault is active and the installation serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The rounds, in order.
    pub rounds: Vec<Round>,
    /// True if any failover is a violation.
    pub forbids_failover: bool,
}

impl Schedule {
    /// Returns a schedule in which tenants may fail over.
    pub fn new(rounds: Vec<Round>) -> Self {
        Self {
            rounds,
            forbids_failover: false,
        }
    }

    /// Returns the schedule of `scenario`. Only `random` uses `seed`, and only it and `autonomy` use `duration`.
    pub fn of(scenario: Scenario, seed: u64, repetitions: u32, duration: Duration) -> Self {
        let rounds = match named::rounds(scenario, duration) {
            Some(rounds) => (0..repetitions).flat_map(|_| rounds.clone()).collect(),
            None => random::rounds(seed, duration),
        };
        Self {
            rounds,
            forbids_failover: scenario == Scenario::LossyNetwork,
        }
    }
}

/// Steps that may overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// The steps, in any order.
    pub steps: Vec<Step>,
}

/// The beginning or the end of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Edge {
    /// The action is taken.
    Begin,
    /// The action is undone.
    End,
}

impl Round {
    /// Returns a round of `steps`.
    pub fn new(steps: Vec<Step>) -> Self {
        Self { steps }
    }

    /// Returns the time, edge and index of each step's beginning and end, in the order of execution. An edge that
    /// takes time delays all later ones, so the order never changes.
    pub fn edges(&self) -> Vec<(Duration, Edge, usize)> {
        let steps = self.steps.iter().enumerate();
        let edges = steps.flat_map(|(index, step)| [(step.at, Edge::Begin, index), (step.end(), Edge::End, index)]);
        let mut edges = Vec::from_iter(edges);
        edges.sort();
        edges
    }

    /// Returns the round with each role replaced by one of `regions`, given that the tenant runs in `host`.
    pub fn resolve(&self, regions: &[String], host: &str) -> Self {
        let first = regions.iter().position(|region| region == host).unwrap_or_default();
        let roles = Vec::from_iter(ROLES.into_iter().zip(regions.iter().cycle().skip(first)));
        let mut round = self.clone();
        for name in round.steps.iter_mut().flat_map(|step| step.action.regions_mut()) {
            if let Some((_, region)) = roles.iter().find(|(role, _)| *role == name.as_str()) {
                name.clone_from(region);
            }
        }
        round
    }
}

/// An action and its time span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Time of the beginning, from the start of the round.
    pub at: Duration,
    /// Time from the beginning to the end.
    pub hold: Duration,
    /// True if the end also waits until the main tenant cluster serves from another region.
    pub awaits_failover: bool,
    /// The action.
    pub action: Action,
}

impl Step {
    /// Returns a step that begins after `at` seconds and lasts `hold` seconds.
    pub fn new(at: u64, hold: u64, action: Action) -> Self {
        Self {
            at: Duration::from_secs(at),
            hold: Duration::from_secs(hold),
            awaits_failover: false,
            action,
        }
    }

    /// Returns a step that injects `fault` after `at` seconds and heals it `hold` seconds later.
    pub fn fault(at: u64, hold: u64, fault: Fault) -> Self {
        Self::new(at, hold, Action::Fault(fault))
    }

    /// Returns a step that injects `fault` after one second, and heals it once the tenant has failed over.
    pub fn until_failover(fault: Fault) -> Self {
        Self {
            awaits_failover: true,
            ..Self::fault(1, 0, fault)
        }
    }

    /// Returns a step in which only the workloads run, for `seconds`.
    pub fn pause(seconds: u64) -> Self {
        Self::new(0, seconds, Action::Wait)
    }

    fn end(&self) -> Duration {
        self.at + self.hold
    }
}

/// What a step does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing.
    Wait,
    /// Injects the fault, and heals it at the end.
    Fault(Fault),
    /// Moves the main tenant cluster to the cluster of this region.
    Move(String),
    /// Drains this region, and undrains it at the end.
    Drain(String),
    /// Moves the main tenant cluster to the next store group, and kills a server at one of [`MIGRATION_STEPS`].
    Migrate(Victim, &'static str),
}

/// The messages that the coordinator of a migration logs before the copy, after the seal and after the activation.
pub const MIGRATION_STEPS: [&str; 3] = [
    "copying the key space",
    "sealed the key space",
    "the target group serves the key space",
];

/// The server that is killed during a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The leader of the group that the tenant leaves.
    SourceLeader,
    /// The leader of its new group.
    TargetLeader,
    /// The server that drives the migration.
    Coordinator,
}

impl Action {
    /// Returns the name under which reports group such actions, such as `kill-region`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::Move(_) => "move",
            Self::Drain(_) => "drain",
            Self::Migrate(..) => "migration",
            Self::Fault(fault) => match fault {
                Fault::KillServer { .. } => "kill-server",
                Fault::KillAgent { .. } => "kill-agent",
                Fault::KillRegion { .. } | Fault::SilenceRegion { .. } => "kill-region",
                Fault::KillAll => "kill-all",
                Fault::PauseServer { .. } => "pause-server",
                Fault::PauseAgent { .. } => "pause-agent",
                Fault::PauseRegion { .. } => "pause-region",
                Fault::Partition { .. } => "partition",
                Fault::PartialPartition { .. } => "partial-partition",
                Fault::OneWayPartition { .. } => "one-way-partition",
                Fault::FlappingPartition { .. } => "flapping-partition",
                Fault::PacketLoss { .. } => "packet-loss",
                Fault::Delay { .. } => "delay",
                Fault::ClockSkew { .. } => "clock-skew",
                Fault::SlowDisk { .. } => "slow-disk",
                Fault::FullDisk { .. } => "full-disk",
                Fault::WipeDisk { .. } => "wipe-disk",
                Fault::MembershipChange { .. } => "membership-change",
            },
        }
    }

    fn regions_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Wait | Self::Migrate(..) => Vec::new(),
            Self::Fault(fault) => fault.regions_mut(),
            Self::Move(region) | Self::Drain(region) => vec![region],
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait => f.write_str("wait"),
            Self::Fault(fault) => write!(f, "{fault}"),
            Self::Move(region) => write!(f, "move the tenant to {region}"),
            Self::Drain(region) => write!(f, "drain {region}"),
            Self::Migrate(victim, step) => write!(f, "migrate, and kill the {victim:?} at {step:?}"),
        }
    }
}

#[cfg(test)]
mod tests;
