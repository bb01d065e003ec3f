//! Properties of the named and the random schedules.

use std::collections::BTreeSet;

use clap::ValueEnum;
use proptest::prelude::*;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
/// Kinds of actions under which every server keeps working.
const DEGRADATIONS: [&str; 4] = ["delay", "packet-loss", "clock-skew", "slow-disk"];

fn named_rounds() -> Vec<Round> {
    let scenarios = Scenario::value_variants().iter().copied();
    scenarios.filter_map(|one| named::rounds(one, HOUR)).flatten().collect()
}

fn kinds(rounds: &[Round]) -> BTreeSet<&'static str> {
    let steps = rounds.iter().flat_map(|round| &round.steps);
    steps.map(|step| step.action.kind()).collect()
}

/// Asserts that `round` risks no data, and never waits for an installation that may lack a quorum.
fn assert_safe(round: &Round) {
    let serious = round
        .steps
        .iter()
        .filter(|step| !DEGRADATIONS.contains(&step.action.kind()));
    let serious = serious.count();
    for (index, step) in round.steps.iter().enumerate() {
        let kind = step.action.kind();
        if step.awaits_failover || ["wipe-disk", "move", "drain", "migration"].contains(&kind) {
            assert_eq!(serious, 1, "{round:?}");
        }
        if ["wipe-disk", "membership-change"].contains(&kind) {
            assert_eq!(round.edges().last(), Some(&(step.end(), Edge::End, index)), "{round:?}");
        }
        assert!(
            round.steps[..index].iter().all(|other| other.action != step.action),
            "{round:?}"
        );
    }
}

proptest! {
    #[test]
    fn same_seed_gives_the_same_schedule(seed: u64, seconds in 1..3600_u64) {
        let rounds = random::rounds(seed, Duration::from_secs(seconds));
        prop_assert_eq!(&rounds, &random::rounds(seed, Duration::from_secs(seconds)));
        prop_assert!(random::rounds(seed, HOUR).starts_with(&rounds));
        prop_assert_ne!(random::rounds(seed, HOUR), random::rounds(seed ^ 1, HOUR));
    }

    #[test]
    fn random_schedule_fills_its_duration_and_loses_a_region(seed: u64, seconds in 1..3600_u64) {
        let duration = Duration::from_secs(seconds);
        let rounds = random::rounds(seed, duration);
        let expected: Duration = rounds.iter().map(random::expected_length).sum();
        prop_assert!(expected >= duration && expected < duration + Duration::from_secs(60));
        prop_assert!(kinds(&rounds).contains("kill-region"));
    }

    #[test]
    fn random_schedule_never_risks_data(seed: u64) {
        random::rounds(seed, HOUR).iter().for_each(assert_safe);
    }

    #[test]
    fn random_faults_overlap(seed: u64) {
        let overlaps = |round: &Round| round.edges().get(1).is_some_and(|edge| edge.1 == Edge::Begin);
        let rounds = random::rounds(seed, HOUR);
        prop_assert!(rounds.iter().filter(|round| overlaps(round)).count() > rounds.len() / 2);
    }
}

#[test]
fn named_schedules_never_risk_data() {
    named_rounds().iter().for_each(assert_safe);
}

#[test]
fn random_schedules_cover_every_named_action_except_migrations() {
    let random = Vec::from_iter((0..5).flat_map(|seed| random::rounds(seed, HOUR)));
    assert_eq!(
        &kinds(&random) | &BTreeSet::from(["migration", "wait"]),
        kinds(&named_rounds())
    );
    // The 18 kinds of faults, a move and a drain.
    assert_eq!(kinds(&random).len(), 20);
}

#[test]
fn only_the_lossy_network_forbids_failover() {
    for &scenario in Scenario::value_variants() {
        let schedule = Schedule::of(scenario, 1, 1, HOUR);
        assert_eq!(schedule.forbids_failover, scenario == Scenario::LossyNetwork);
    }
    assert_eq!(Schedule::of(Scenario::RegionLoss, 1, 30, HOUR).rounds.len(), 30);
}

#[test]
fn roles_follow_the_host() {
    let drains = |names: [&str; 4]| Round::new(names.map(|name| Step::new(0, 1, Action::Drain(name.into()))).into());
    let regions = ["eu", "us", "ap"].map(String::from);
    for (host, expected) in [("eu", ["eu", "us", "ap", "eu"]), ("ap", ["ap", "eu", "us", "eu"])] {
        assert_eq!(
            drains([HOST, SECOND, THIRD, "eu"]).resolve(&regions, host),
            drains(expected)
        );
    }
}
