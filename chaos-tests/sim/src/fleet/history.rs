//! The steps of one run. They name no state of the system, so any of them can be removed.

use super::operations::{Action, Step};
use super::state::{REGIONS, SLOTS, Slot, fleet};
use crate::world::{HOSTS, machine};
use anyhow::{Context as _, Error, Result, bail};
use hanse_api::fleet::internal::RegionLease;
use hanse_controller::Scope;
use hanse_state::objects::Objects;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The longest wait of a step, in milliseconds or commits.
const MAX_WAIT: u64 = 3_600_000;

/// What a step waits for, after the previous one has started.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Time(Duration),
    /// This many commits to any registry, which puts a fault between two steps of a procedure.
    Commits(u64),
}

/// The server that gets a request or a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Region(usize),
    /// That of the region in which the tenant cluster has last run.
    Home,
    /// One in another region.
    Away,
    /// The one that has made the latest commit that a step has waited for.
    Writer,
    /// The one that runs the controllers of the whole fleet.
    Coordinator,
}

impl Target {
    const fn name(self) -> &'static str {
        match self {
            Self::Region(region) => HOSTS[region],
            Self::Home => "home",
            Self::Away => "away",
            Self::Writer => "writer",
            Self::Coordinator => "fleet",
        }
    }
}

/// One line of a history.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(super) wait: Wait,
    pub(super) action: Action,
    pub(super) target: Target,
    pub(super) tenant: Slot,
    /// Selects among the variants of the action.
    pub(super) choice: usize,
}

impl Entry {
    /// Returns the arguments of the action, if it starts now.
    pub(super) async fn resolve(&self) -> Step {
        let name = (self.tenant.project.name.to_owned(), self.tenant.name.to_owned());
        let home = fleet(|fleet| fleet.homes.get(&name).copied().unwrap_or_default());
        let server = match self.target {
            Target::Region(region) => region,
            Target::Home => home,
            Target::Away => (home + 1) % REGIONS,
            Target::Writer => fleet(|fleet| fleet.last_writer),
            Target::Coordinator => coordinator().await.unwrap_or(home),
        };
        Step {
            server,
            tenant: self.tenant,
            choice: self.choice,
        }
    }
}

/// Returns the holder of the fleet's lease, as the first server that runs knows it.
async fn coordinator() -> Option<usize> {
    let management = |host| machine(host, |machine| machine.process.registries.first()?.upgrade());
    let objects = Objects::new((0..REGIONS).find_map(management)?.inner());

    let leases = objects.api::<RegionLease>().local();
    let lease = leases.get(Scope::Fleet.lease_name()).await.ok()?;
    HOSTS.iter().position(|host| *host == lease.spec.holder)
}

/// The input of one run.
#[derive(Clone)]
pub(crate) struct History {
    /// Determines the latencies and the scheduling.
    pub(crate) seed: u64,
    pub(crate) steps: Vec<Entry>,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wait = match self.wait {
            Wait::Time(time) => format!("{}ms", time.as_millis()),
            Wait::Commits(count) => format!("{count}commits"),
        };
        let action = self.action.name;
        let target = self.target.name();
        write!(f, "{wait:>9} {action:<18} {target:<6} {} {}", self.tenant, self.choice)
    }
}

fn parse_wait(text: &str) -> Result<u64> {
    let number = text.parse().ok().filter(|number| *number <= MAX_WAIT);
    number.with_context(|| format!("a wait is a number up to {MAX_WAIT}"))
}

impl FromStr for Entry {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let [wait, action, server, tenant, choice] = Vec::from_iter(line.split_whitespace())[..] else {
            bail!("expected a wait, an action, a server, a tenant cluster and a number");
        };
        let wait = match (wait.strip_suffix("ms"), wait.strip_suffix("commits")) {
            (Some(millis), _) => Wait::Time(Duration::from_millis(parse_wait(millis)?)),
            (_, Some(count)) => Wait::Commits(parse_wait(count)?),
            (None, None) => bail!("a wait ends with ms or commits"),
        };

        let regions = (0..REGIONS).map(Target::Region);
        let mut targets = regions.chain([Target::Home, Target::Away, Target::Writer, Target::Coordinator]);
        let tenant = SLOTS.into_iter().find(|slot| slot.to_string() == tenant);
        Ok(Self {
            wait,
            action: Action::named(action).context("unknown action; see the lists in fleet/operations/mod.rs")?,
            target: targets
                .find(|target| target.name() == server)
                .context("unknown server; use eu, us, ap, home, away, writer or fleet")?,
            tenant: tenant.context("unknown tenant cluster; see SLOTS in fleet/state.rs")?,
            choice: choice.parse()?,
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
        let trimmed = text.lines().map(str::trim);
        let mut lines = trimmed.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let seed = lines.next().and_then(|line| line.strip_prefix("seed ")?.parse().ok());
        let steps = lines.map(|line| line.parse().with_context(|| format!("in the line {line:?}")));
        Ok(Self {
            seed: seed.context("the first line must be `seed NUMBER`")?,
            steps: steps.collect::<Result<_>>()?,
        })
    }
}
