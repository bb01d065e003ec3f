//! The fixed schedules of the named scenarios.

use std::time::Duration;

use super::{Action, HOST, MIGRATION_STEPS, Round, SECOND, Step, THIRD, Victim};
use crate::lab::Fault;
use crate::scenario::Scenario;

/// Returns the rounds of one repetition of `scenario`, or `None` if they depend on the seed.
pub(super) fn rounds(scenario: Scenario, duration: Duration) -> Option<Vec<Round>> {
    let rounds = match scenario {
        Scenario::Random => return None,
        // It has procedures instead of faults.
        Scenario::Disasters => Vec::new(),
        Scenario::RegionLoss => vec![vec![Step::until_failover(Fault::SilenceRegion { region: HOST.into() })]],
        Scenario::Crashes => crashes(),
        Scenario::TotalOutage => vec![vec![Step::fault(1, 3, Fault::KillAll)]],
        Scenario::Pause => pauses(),
        Scenario::Partitions => partitions(),
        Scenario::LossyNetwork => lossy_network(),
        Scenario::Delay => delays(),
        Scenario::ClockSkew => clock_skews(),
        Scenario::Disks => disks(),
        Scenario::Membership => membership(),
        Scenario::Migration => migrations(),
        Scenario::Autonomy => autonomy(duration),
        Scenario::Moves => vec![
            vec![Step::new(1, 3, Action::Move(SECOND.into()))],
            vec![Step::new(1, 5, Action::Drain(HOST.into()))],
        ],
    };
    Some(rounds.into_iter().map(Round::new).collect())
}

/// Returns the step that kills the tenant's region until the tenant has failed over.
pub(super) fn region_loss() -> Step {
    Step::until_failover(Fault::KillRegion { region: HOST.into() })
}

/// The delay makes each step last until the kill has arrived.
fn migrations() -> Vec<Vec<Step>> {
    let delay = Step::fault(0, 2, Fault::Delay { millis: 25 });
    let victims = [Victim::SourceLeader, Victim::TargetLeader, Victim::Coordinator];
    let actions = victims.map(|victim| MIGRATION_STEPS.map(|step| Action::Migrate(victim, step)));
    let rounds = actions.into_iter().flatten();
    rounds
        .map(|action| vec![delay.clone(), Step::new(1, 0, action)])
        .collect()
}

fn crashes() -> Vec<Vec<Step>> {
    let server = |region: &str| Fault::KillServer { region: region.into() };
    let agent = Fault::KillAgent { region: HOST.into() };
    vec![
        vec![Step::fault(1, 15, server(HOST))],
        vec![Step::fault(1, 3, agent.clone())],
        vec![Step::until_failover(agent.clone())],
        vec![Step::fault(1, 15, agent), Step::fault(9, 8, server(SECOND))],
    ]
}

fn pauses() -> Vec<Vec<Step>> {
    let server = |region: &str| vec![Step::fault(1, 6, Fault::PauseServer { region: region.into() })];
    vec![
        server(HOST),
        server(SECOND),
        server(THIRD),
        vec![Step::until_failover(Fault::PauseAgent { region: HOST.into() })],
        vec![Step::until_failover(Fault::PauseRegion { region: HOST.into() })],
    ]
}

fn partitions() -> Vec<Vec<Step>> {
    let partial = Fault::PartialPartition {
        a: HOST.into(),
        b: SECOND.into(),
    };
    let rounds = vec![
        vec![Step::until_failover(Fault::Partition { region: HOST.into() })],
        // This outlasts the 30 s for which a region without a quorum serves stale reads.
        vec![Step::fault(1, 35, Fault::Partition { region: SECOND.into() })],
        vec![Step::fault(1, 15, partial)],
    ];
    [rounds, one_way_and_flapping()].concat()
}

fn one_way_and_flapping() -> Vec<Vec<Step>> {
    let one_way = |from: &str, to: &str| {
        let from = from.into();
        let to = to.into();
        Step::fault(1, 15, Fault::OneWayPartition { from, to })
    };
    let flapping = Fault::FlappingPartition {
        region: HOST.into(),
        period_ms: 3000,
    };
    vec![
        vec![one_way(HOST, SECOND), one_way(HOST, THIRD)],
        vec![one_way(SECOND, HOST), one_way(THIRD, HOST)],
        vec![Step::fault(1, 24, flapping)],
    ]
}

/// Each full partition is followed by a pause, in which the status catches up and allowances move.
fn autonomy(duration: Duration) -> Vec<Vec<Step>> {
    let cut = |region: &str, hold| Step::fault(1, hold, Fault::Partition { region: region.into() });
    let restart = Step::fault(10, 2, Fault::KillServer { region: HOST.into() });
    let partitions = [
        vec![cut(HOST, duration.as_secs())],
        vec![cut(HOST, 50), restart],
        // No region has a quorum.
        vec![cut(HOST, 35), cut(SECOND, 35)],
    ];
    let rounds = partitions.into_iter().flat_map(|round| [round, vec![Step::pause(12)]]);
    rounds.chain(one_way_and_flapping()).collect()
}

fn lossy_network() -> Vec<Vec<Step>> {
    let loss = Fault::PacketLoss {
        percent: 10,
        jitter_ms: 200,
    };
    vec![vec![Step::fault(1, 90, loss)]]
}

fn delays() -> Vec<Vec<Step>> {
    let delay = |hold, millis| Step::fault(0, hold, Fault::Delay { millis });
    vec![
        vec![delay(15, 40)],
        vec![delay(15, 150)],
        vec![delay(10, 100), region_loss()],
    ]
}

fn clock_skews() -> Vec<Vec<Step>> {
    let skew = |region: &str, millis| {
        Step::fault(
            0,
            15,
            Fault::ClockSkew {
                region: region.into(),
                millis,
            },
        )
    };
    vec![
        vec![skew(HOST, 60_000)],
        vec![skew(HOST, -60_000)],
        vec![skew(SECOND, 30_000), skew(THIRD, -30_000), region_loss()],
    ]
}

fn disks() -> Vec<Vec<Step>> {
    let slow = Fault::SlowDisk {
        region: HOST.into(),
        millis: 200,
    };
    vec![
        vec![Step::fault(1, 15, slow)],
        vec![Step::fault(1, 15, Fault::FullDisk { region: SECOND.into() })],
        vec![Step::fault(1, 5, Fault::WipeDisk { region: HOST.into() })],
    ]
}

/// The new server joins during the other fault. It is removed last, because that needs a quorum.
fn membership() -> Vec<Vec<Step>> {
    let join = Step::fault(3, 20, Fault::MembershipChange { region: SECOND.into() });
    vec![
        vec![
            Step::fault(1, 20, Fault::KillRegion { region: HOST.into() }),
            join.clone(),
        ],
        vec![Step::fault(1, 15, Fault::Partition { region: THIRD.into() }), join],
    ]
}
