//! Generates a schedule from a seed.
//!
//! Faults overlap freely and may take away the quorum, with two exceptions. A step that waits for the installation (a
//! failover, a move, or the end of a wipe or a membership change) needs a quorum at that time. And a disk is wiped only
//! while the other servers are up, because Raft tolerates the loss of a minority's data only.

use std::time::Duration;

use hanse_base::rng::{Rng, SeededRng};

use super::{Action, HOST, ROLES, Round, SECOND, Step, THIRD, named};
use crate::lab::Fault;

/// Expected time for a failover, a move or a change of membership.
const EXPECTED_WAIT: Duration = Duration::from_secs(15);
/// Expected time until the installation serves after a round.
const EXPECTED_SETTLING: Duration = Duration::from_secs(5);
/// Largest number of rounds.
const MAX_ROUNDS: usize = 1000;

/// Returns rounds that are expected to take `duration`. The first is a region loss. A longer schedule of the same seed
/// begins with the shorter one.
pub(super) fn rounds(seed: u64, duration: Duration) -> Vec<Round> {
    let generator = Generator(SeededRng::new(seed));
    let mut rounds = vec![Round::new(vec![named::region_loss()])];
    let mut expected = expected_length(&rounds[0]);
    while rounds.len() < MAX_ROUNDS && expected < duration {
        let round = Round::new(generator.steps());
        expected += expected_length(&round);
        rounds.push(round);
    }
    rounds
}

/// Returns the expected time from the start of `round` to the start of the next.
pub(super) fn expected_length(round: &Round) -> Duration {
    let waits = round
        .steps
        .iter()
        .any(|step| step.awaits_failover || needs_quorum(step));
    let planned = round.steps.iter().map(Step::end).max().unwrap_or_default();
    planned + EXPECTED_SETTLING + if waits { EXPECTED_WAIT } else { Duration::ZERO }
}

fn needs_quorum(step: &Step) -> bool {
    matches!(
        step.action,
        Action::Move(_) | Action::Drain(_) | Action::Fault(Fault::WipeDisk { .. } | Fault::MembershipChange { .. })
    )
}

struct Generator(SeededRng);

impl Generator {
    /// Returns a number from `low` to `high`, inclusive.
    fn between(&self, low: u32, high: u32) -> u32 {
        low + (self.0.unit() * f64::from(high - low + 1)) as u32
    }

    fn seconds(&self, low: u32, high: u32) -> u64 {
        self.between(low, high).into()
    }

    /// Returns two different roles. The first is the host in half of the cases.
    fn roles(&self) -> (String, String) {
        let first = self.between(0, 3) as usize % ROLES.len();
        let second = (first + self.between(1, 2) as usize) % ROLES.len();
        (ROLES[first].to_owned(), ROLES[second].to_owned())
    }

    fn steps(&self) -> Vec<Step> {
        let (region, _) = self.roles();
        let background = Step::fault(0, self.seconds(3, 6), self.degradation());
        match self.between(0, 15) {
            0..=2 => vec![background, named::region_loss()],
            3 => vec![
                background,
                Step::until_failover(Fault::Partition { region: HOST.into() }),
            ],
            4 => vec![
                background,
                Step::until_failover(Fault::PauseRegion { region: HOST.into() }),
            ],
            5 => vec![background, Step::fault(2, self.seconds(1, 5), Fault::KillAll)],
            6 => vec![
                background,
                Step::fault(2, self.seconds(5, 8), Fault::WipeDisk { region }),
            ],
            7 => {
                let outage = Step::fault(self.seconds(0, 3), self.seconds(5, 14), self.outage());
                vec![outage, Step::fault(3, 15, Fault::MembershipChange { region })]
            }
            8 => {
                let target = if self.between(0, 1) == 0 { SECOND } else { THIRD };
                vec![background, Step::new(1, 2, Action::Move(target.into()))]
            }
            9 => vec![background, Step::new(1, 4, Action::Drain(region))],
            _ => self.overlapping(),
        }
    }

    /// Returns up to three faults of different kinds, which are all active at one time.
    fn overlapping(&self) -> Vec<Step> {
        let third = if self.between(0, 1) == 0 {
            self.outage()
        } else {
            self.degradation()
        };
        let mut steps = Vec::<Step>::new();
        for fault in [self.outage(), self.outage(), third] {
            let step = Step::fault(self.seconds(0, 6), self.seconds(7, 20), fault);
            if steps.iter().all(|other| other.action.kind() != step.action.kind()) {
                steps.push(step);
            }
        }
        steps
    }

    /// Returns a fault that takes at most one server away, and none of its data.
    fn outage(&self) -> Fault {
        let (region, other) = self.roles();
        match self.between(0, 10) {
            0 => Fault::KillServer { region },
            1 => Fault::KillAgent { region },
            2 => Fault::KillRegion { region },
            3 => Fault::PauseServer { region },
            4 => Fault::PauseAgent { region },
            5 => Fault::PauseRegion { region },
            6 => Fault::Partition { region },
            7 => Fault::PartialPartition { a: region, b: other },
            8 => Fault::OneWayPartition {
                from: region,
                to: other,
            },
            9 => Fault::FlappingPartition {
                region,
                period_ms: self.between(500, 4000),
            },
            _ => Fault::FullDisk { region },
        }
    }

    /// Returns a fault under which every server keeps working.
    fn degradation(&self) -> Fault {
        let (region, _) = self.roles();
        match self.between(0, 3) {
            0 => Fault::Delay {
                millis: self.between(40, 150),
            },
            1 => Fault::PacketLoss {
                percent: self.between(1, 10) as u8,
                jitter_ms: self.between(0, 200),
            },
            2 => Fault::ClockSkew {
                region,
                millis: i64::from(self.between(0, 120_000)) - 60_000,
            },
            _ => Fault::SlowDisk {
                region,
                millis: self.between(20, 200),
            },
        }
    }
}
