//! The named scenarios and the command line of a chaos run.
//!
//! xtask includes this file, so that it lists the scenarios and rejects a mistake without a build. The file therefore
//! uses nothing but clap and the standard library.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

/// Shortest `--duration` of `autonomy`. Each side needs time for a whole job.
const MIN_PARTITION: Duration = Duration::from_secs(90);
/// Default of `--duration`.
const DEFAULT_DURATION: Duration = Duration::from_secs(600);
/// Longest `--duration`. The whole history of a run is kept in memory.
const MAX_DURATION: Duration = Duration::from_secs(2 * 3600);
/// Largest `--rounds`.
const MAX_ROUNDS: i64 = 100;

/// A named kind of fault schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Overlapping faults of every kind, chosen by --seed, for --duration
    #[default]
    Random,
    /// Isolate and kill the tenant's region, wait until the tenant serves from another, and restore the region
    RegionLoss,
    /// Kill a server, an agent, and both in different regions
    Crashes,
    /// Kill every process at once
    TotalOutage,
    /// Stop a server, an agent and a whole region with SIGSTOP, and resume them
    Pause,
    /// Full, partial, one-way and flapping partitions
    Partitions,
    /// 10 % packet loss with 200 ms of jitter. Fails if a tenant fails over
    LossyNetwork,
    /// 40 to 150 ms of delay between regions, also during a region loss
    Delay,
    /// Clocks that are ahead or behind, also during a region loss
    ClockSkew,
    /// A slow, a full and a wiped disk
    Disks,
    /// Change the membership during another fault
    Membership,
    /// Move the tenant and drain its region under load
    Moves,
    /// Move the tenant between store groups, and kill either leader or the coordinator at each step
    Migration,
    /// Cut off a region with a regional store group for --duration, while both sides compete for one GPU quota
    Autonomy,
    /// Replace servers and regions, recover and restore one installation, in an order chosen by --seed
    Disasters,
}

impl Scenario {
    /// Returns the name on the command line, such as `region-loss`.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns true if the scenario runs in network namespaces, which needs root.
    pub fn needs_namespaces(self) -> bool {
        self != Self::Disasters
    }

    /// Returns the names and descriptions of all scenarios, one a line.
    pub fn list() -> String {
        let values = Self::value_variants().iter().filter_map(Self::to_possible_value);
        let lines = values.map(|value| {
            let help = value.get_help().map(ToString::to_string).unwrap_or_default();
            format!("{:<15}{help}\n", value.get_name())
        });
        lines.collect()
    }
}

/// Command line of a chaos run.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Scenario to run
    #[arg(value_enum, default_value_t)]
    pub scenario: Scenario,
    /// List the scenarios and exit
    #[arg(long)]
    pub list: bool,
    /// Seed of the fault schedule and the workloads [default: a new one]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Number of times to repeat a scenario other than `random` and `autonomy` [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_ROUNDS))]
    pub rounds: Option<u32>,
    /// Length of `random`, or of the first partition of `autonomy`, such as 90s, 10m or 1h [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Round-trip time between regions, such as 100ms. Faults add to it [default: 0ms]
    #[arg(long, value_name = "TIME", value_parser = parse_round_trip)]
    pub rtt: Option<Duration>,
    /// Seconds for which a host must be silent before its tenant clusters fail over [default: that of Hanse]
    #[arg(long, value_name = "N")]
    pub failover_seconds: Option<u32>,
    /// Give the main tenant cluster a standby, and wait for a ready one before each round
    #[arg(long)]
    pub standby: bool,
    /// Directory for the reports [default: target/chaos/SCENARIO-SEED]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Keep the logs of the processes even if the run passes
    #[arg(long)]
    pub keep_logs: bool,
}

impl Arguments {
    /// Checks that the options apply to the scenario.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy if one does not.
    pub fn validate(&self) -> Result<(), String> {
        if self.scenario == Scenario::Disasters {
            let options = [
                ("--rtt", self.rtt.is_some()),
                ("--failover-seconds", self.failover_seconds.is_some()),
                ("--standby", self.standby),
                ("--out", self.out.is_some()),
            ];
            if let Some((option, _)) = options.into_iter().find(|(_, is_set)| *is_set) {
                return Err(format!("{option} does not apply to `disasters`; omit it"));
            }
        }

        if self.scenario == Scenario::Autonomy && self.standby {
            return Err("--standby does not apply to `autonomy`, whose region has only one host; omit it".to_owned());
        }

        match (self.scenario, self.rounds, self.duration) {
            (Scenario::Random | Scenario::Autonomy, Some(_), _) => {
                let name = self.scenario.name();
                Err(format!(
                    "--rounds does not apply to `{name}`; use --duration, or name another scenario"
                ))
            }
            (Scenario::Autonomy, ..) if self.duration() < MIN_PARTITION => {
                Err(format!("`autonomy` needs a --duration of at least {MIN_PARTITION:?}"))
            }
            (Scenario::Random | Scenario::Autonomy, None, _) | (_, _, None) => Ok(()),
            (other, _, Some(_)) => Err(format!("--duration does not apply to `{}`; use --rounds", other.name())),
        }
    }

    /// Returns `--duration`, or its default.
    pub fn duration(&self) -> Duration {
        self.duration.unwrap_or(DEFAULT_DURATION)
    }

    /// Returns the arguments that select the schedule and its conditions.
    pub fn schedule_args(&self) -> Vec<String> {
        let seed = self.seed.map(|seed| format!("--seed={seed}"));
        let rounds = self.rounds.map(|rounds| format!("--rounds={rounds}"));
        let duration = self.duration.map(|time| format!("--duration={}s", time.as_secs()));
        let rtt = self.rtt.map(|time| format!("--rtt={}ms", time.as_millis()));
        let wait = self.failover_seconds.map(|wait| format!("--failover-seconds={wait}"));
        let standby = self.standby.then(|| "--standby".to_owned());
        let args = [Some(self.scenario.name()), seed, rounds, duration, rtt, wait, standby];
        args.into_iter().flatten().collect()
    }
}

/// Returns a random seed of 32 bits, which is short enough to type and exact in JavaScript.
pub fn new_seed() -> u64 {
    // The keys of a hasher are the standard library's only stable source of randomness.
    RandomState::new().hash_one("seed") >> 32
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = [('s', 1), ('m', 60), ('h', 3600)]
        .into_iter()
        .find_map(|(unit, factor)| {
            let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
            number.checked_mul(factor)
        });
    let duration = seconds.map(Duration::from_secs);
    let duration = duration.filter(|duration| !duration.is_zero() && *duration <= MAX_DURATION);
    duration.ok_or_else(|| "write a whole number and a unit, from 1s to 2h, such as 90s or 10m".to_owned())
}

fn parse_round_trip(text: &str) -> Result<Duration, &'static str> {
    let millis = text.strip_suffix("ms").and_then(|number| number.parse::<u16>().ok());
    let millis = millis.ok_or("write a whole number of milliseconds, such as 100ms")?;
    Ok(Duration::from_millis(millis.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn parse(line: &str) -> Option<String> {
        let cli = Cli::try_parse_from(["chaos"].into_iter().chain(line.split_whitespace())).ok()?;
        cli.arguments.validate().ok()?;
        Some(cli.arguments.schedule_args().join(" "))
    }

    #[test]
    fn arguments_are_validated_and_can_be_repeated() {
        for (line, expected) in [
            ("", Some("random")),
            ("--seed 7 --duration 2m", Some("random --seed=7 --duration=120s")),
            ("region-loss --rounds 30 --out x", Some("region-loss --rounds=30")),
            ("--rtt 100ms", Some("random --rtt=100ms")),
            ("--failover-seconds 5", Some("random --failover-seconds=5")),
            ("autonomy --duration 90s", Some("autonomy --duration=90s")),
            ("moves --standby", Some("moves --standby")),
            ("autonomy --standby", None),
            ("disasters --standby", None),
            ("autonomy --duration 1m", None),
            ("disasters --seed 7 --rounds 2", Some("disasters --seed=7 --rounds=2")),
            ("disasters --duration 1m", None),
            ("disasters --rtt 100ms", None),
            ("disasters --failover-seconds 5", None),
            ("disasters --out x", None),
            ("--rtt 100", None),
            ("region-los", None),
            ("--rounds 2", None),
            ("pause --duration 1m", None),
            ("pause --rounds 0", None),
            ("--duration 10", None),
            ("--duration 0s", None),
            ("--duration 3h", None),
            ("--duration 18446744073709551615h", None),
        ] {
            assert_eq!(parse(line).as_deref(), expected, "{line}");
            assert_eq!(expected.and_then(parse).as_deref(), expected, "{line}");
        }
    }
}
