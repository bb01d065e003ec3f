//! The faults of the rounds, and their order.

use super::{HOME, move_to, step};
use anyhow::Result;
use hanse_chaos_tests::linearizability::Generator;
use hanse_e2e::{Installation, Process, REGIONS};

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillServer,
    PauseServer,
    KillAgent,
    PauseAgent,
    KillRegion,
    KillNode,
    KillKubelet,
    Move,
}

const FAULTS: [Fault; 8] = [
    Fault::KillServer,
    Fault::PauseServer,
    Fault::KillAgent,
    Fault::PauseAgent,
    Fault::KillRegion,
    Fault::KillNode,
    Fault::KillKubelet,
    Fault::Move,
];

/// What happens in one round.
#[derive(Debug)]
pub(super) struct Plan {
    fault: Fault,
    /// The region that the fault hits, or the target of the move. The faults of a node ignore it.
    region: &'static str,
    /// The region that has the tenant cluster and the leaders when the fault begins.
    pub(super) host: &'static str,
    /// Whether the fault begins while the provider starts the machine, or already when the job is submitted.
    pub(super) waits_for_machine: bool,
}

/// Returns endless plans. Every fault occurs once before any is repeated.
pub(super) fn plans(random: &Generator) -> impl Iterator<Item = Plan> {
    let mut remaining = Vec::new();
    (0..).map(move |round| {
        if remaining.is_empty() {
            remaining.extend(FAULTS);
        }
        let fault = remaining.swap_remove(random.below(remaining.len()));
        Plan::choose(fault, round < FAULTS.len(), random)
    })
}

impl Plan {
    fn choose(fault: Fault, is_first: bool, random: &Generator) -> Self {
        // The first pause of its server makes an agent grow by several MiB, once. That must happen during the warm-up.
        let is_pause = matches!(fault, Fault::PauseServer | Fault::PauseAgent);
        let regions = match (is_pause, is_first) {
            (true, true) => vec![HOME],
            (true, false) => REGIONS.to_vec(),
            (false, _) => Vec::from_iter(REGIONS.into_iter().filter(|region| *region != HOME)),
        };
        let region = regions[random.below(regions.len())];

        let hosts = match fault {
            Fault::KillNode | Fault::KillKubelet | Fault::Move => vec![HOME],
            _ => vec![HOME, region, region],
        };
        Self {
            fault,
            region,
            host: hosts[random.below(hosts.len())],
            waits_for_machine: random.below(2) == 0,
        }
    }

    pub(super) fn inject(&self, site: &Installation) -> Result<Damage> {
        let kill = |role| {
            site.process(role, self.region)?.kill()?;
            Ok(Damage::Killed { region: self.region })
        };
        let pause = |role| {
            let process = site.process(role, self.region)?;
            process.pause()?;
            Ok(Damage::Paused(process))
        };

        match self.fault {
            Fault::KillServer => kill("server"),
            Fault::PauseServer => pause("server"),
            Fault::KillAgent => kill("agent"),
            Fault::PauseAgent => pause("agent"),
            Fault::KillRegion => {
                site.hanse(&["kill", self.region])?;
                Ok(Damage::Killed { region: self.region })
            }
            Fault::KillNode => step(site, "own_node halt").map(|_| Damage::HaltedNode),
            // `hanse node` restarts it.
            Fault::KillKubelet => step(site, "kill_own_kubelet").map(|_| Damage::None),
            Fault::Move => move_to(site, self.region).map(|()| Damage::None),
        }
    }
}

/// What a fault has left to heal.
pub(super) enum Damage {
    Killed { region: &'static str },
    Paused(Process),
    HaltedNode,
    None,
}

impl Damage {
    pub(super) fn heal(self, site: &Installation) -> Result<()> {
        match self {
            Self::Killed { region } => site.hanse(&["start", region]).map(drop),
            Self::Paused(process) => process.resume(),
            Self::HaltedNode => step(site, "own_node boot").map(drop),
            Self::None => Ok(()),
        }
    }
}
