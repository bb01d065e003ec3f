//! The service manager of a lab. It keeps each process in the state that the active faults call for.

use super::namespace::{self, Namespace};
use super::sandbox::Layout;
use super::{Fault, REGIONS};
use anyhow::{Context as _, Result};
use hanse_base::fault_injection::{CLOCK_SKEW_VARIABLE, DISK_DELAY_VARIABLE, JOURNAL_VARIABLE};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Number of unexpected exits after which processes that exit are no longer restarted.
const MAX_UNEXPECTED_EXITS: usize = 20;
/// Time after a disk is freed in which its server may still exit for a write that failed earlier.
const FULL_DISK_GRACE: Duration = Duration::from_secs(15);
/// Files with the clock skew and the disk delay, in the directory of a region.
const CLOCK_SKEW_FILE: &str = "clock-skew";
const DISK_DELAY_FILE: &str = "disk-delay";

/// Kind of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Server,
    /// The server that a membership change adds.
    ExtraServer,
    Agent,
    /// The load balancer. It belongs to no region, and no fault affects it.
    LoadBalancer,
    /// Any process that a server or an agent has started, such as kube-apiserver.
    Descendant,
}

/// State that faults impose on a process. Of overlapping faults, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Running,
    Paused,
    Killed,
}

/// Returns the state in which `faults` keep the process with `role` in the region `own`.
fn target(faults: &[Fault], own: &str, role: Role) -> Target {
    let of_fault = |fault: &Fault| match (fault, role) {
        (_, Role::LoadBalancer) => Target::Running,
        (Fault::KillAll, _) => Target::Killed,
        (Fault::KillRegion { region } | Fault::SilenceRegion { region }, _)
        | (Fault::KillServer { region } | Fault::WipeDisk { region }, Role::Server)
        | (Fault::KillAgent { region }, Role::Agent)
            if region == own =>
        {
            Target::Killed
        }
        (Fault::PauseRegion { region }, _)
        | (Fault::PauseServer { region }, Role::Server)
        | (Fault::PauseAgent { region }, Role::Agent)
            if region == own =>
        {
            Target::Paused
        }
        _ => Target::Running,
    };
    faults.iter().map(of_fault).max().unwrap_or(Target::Running)
}

/// Returns the clock skew and the disk delay that `faults` add up to in the region `own`, in milliseconds.
fn skew_and_disk_delay(faults: &[Fault], own: &str) -> (i64, i64) {
    faults.iter().fold((0_i64, 0_i64), |(skew, delay), fault| match fault {
        Fault::ClockSkew { region, millis } if region == own => (skew.saturating_add(*millis), delay),
        Fault::SlowDisk { region, millis } if region == own => (skew, delay + i64::from(*millis)),
        _ => (skew, delay),
    })
}

fn is_disk_full(faults: &[Fault], own: &str) -> bool {
    faults
        .iter()
        .any(|fault| matches!(fault, Fault::FullDisk { region } if region == own))
}

/// Returns true if a server that has started has logged the switches for clock skew and slow disks as active. A
/// release build does not have them.
pub(super) fn has_switches(layout: &Layout) -> Result<bool> {
    let path = layout.in_region(REGIONS[0], "log/server.log");
    let log = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    let log = String::from_utf8_lossy(&log);
    Ok(log.contains(CLOCK_SKEW_VARIABLE) && log.contains(DISK_DELAY_VARIABLE))
}

/// Returns true if `fault` is among the `active` faults, and changes something that the others leave working.
pub(super) fn is_in_effect(fault: &Fault, active: &[Fault], has_switches: bool) -> bool {
    if !active.contains(fault) {
        return false;
    }

    let others = Vec::from_iter(active.iter().filter(|other| *other != fault).cloned());
    let runs = |region: &str, role: Role| target(&others, region, role) == Target::Running;
    let is_up = |region: &str| runs(region, Role::Server) || runs(region, Role::Agent);
    let is_connected = |region: &str| is_up(region) && !others.contains(&Fault::Partition { region: region.into() });

    match fault {
        Fault::KillServer { .. }
        | Fault::KillAgent { .. }
        | Fault::KillRegion { .. }
        | Fault::SilenceRegion { .. }
        | Fault::KillAll
        | Fault::PauseServer { .. }
        | Fault::PauseAgent { .. }
        | Fault::PauseRegion { .. } => REGIONS.into_iter().any(|region| {
            let mut roles = [Role::Server, Role::Agent, Role::Descendant].into_iter();
            roles.any(|role| target(active, region, role) != target(&others, region, role))
        }),
        Fault::Partition { .. }
        | Fault::PartialPartition { .. }
        | Fault::OneWayPartition { .. }
        | Fault::FlappingPartition { .. }
        | Fault::PacketLoss { .. }
        | Fault::Delay { .. } => {
            let has_traffic = REGIONS.into_iter().filter(|region| is_connected(region)).count() > 1;
            has_traffic && fault.regions().iter().all(|region| is_connected(region))
        }
        Fault::ClockSkew { region, .. } => has_switches && is_up(region),
        Fault::SlowDisk { region, .. } => has_switches && runs(region, Role::Server),
        Fault::FullDisk { region } => runs(region, Role::Server),
        // Healing fails unless these have changed the membership.
        Fault::WipeDisk { .. } | Fault::MembershipChange { .. } => true,
    }
}

/// A process that the lab starts.
#[derive(Debug)]
struct Service {
    /// Name of a server, or the region of an agent.
    name: String,
    /// The configuration file, or `None` if the process must not start again.
    config: Option<PathBuf>,
    child: Option<Child>,
    /// Whether the server is being removed, which makes it exit.
    leaving: bool,
    /// When its disk was last seen full.
    disk_full_at: Option<Instant>,
}

impl Service {
    fn new(name: &str, config: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            config: Some(config),
            child: None,
            leaving: false,
            disk_full_at: None,
        }
    }

    fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child
                .kill()
                .and_then(|()| child.wait())
                .with_context(|| format!("kill {}", self.name))?;
        }
        Ok(())
    }

    /// Forgets the process if it has exited. Returns a description if nothing explains the exit.
    fn reap(&mut self, role: Role) -> Option<String> {
        let exit = self.child.as_mut()?.try_wait().transpose()?;
        self.child = None;

        if self.leaving {
            self.config = None;
            return None;
        }
        if self.disk_full_at.is_some_and(|at| at.elapsed() < FULL_DISK_GRACE) {
            return None;
        }

        let exit = exit.map_or_else(|error| error.to_string(), |status| status.to_string());
        Some(format!(
            "{} {} exited unexpectedly ({exit})",
            subcommand(role),
            self.name
        ))
    }
}

const fn subcommand(role: Role) -> &'static str {
    match role {
        Role::Agent => "agent",
        Role::LoadBalancer => "load-balancer",
        Role::Server | Role::ExtraServer | Role::Descendant => "server",
    }
}

/// Starts a process, with the PID file and the log that `hanse up` would give it.
fn spawn(layout: &Layout, region: &str, role: Role, config: &Path) -> Result<Child> {
    let (namespace, dir) = match role {
        Role::LoadBalancer => (layout.hub(), layout.home.clone()),
        _ => (layout.namespace(region), layout.in_region(region, "")),
    };
    let stem = if role == Role::ExtraServer {
        "extra-server"
    } else {
        subcommand(role)
    };

    let log = dir.join(format!("log/{stem}.log"));
    let file = OpenOptions::new().create(true).append(true).open(&log);
    let file = file.with_context(|| format!("open {}", log.display()))?;

    let mut command = layout.hanse(&namespace);
    command.args([subcommand(role), "--config"]).arg(config);
    command.arg("--pid-file").arg(dir.join(format!("run/{stem}.pid")));
    command.env(JOURNAL_VARIABLE, layout.home.join("journal"));
    command.env(CLOCK_SKEW_VARIABLE, dir.join(CLOCK_SKEW_FILE));
    if role == Role::Server {
        command.env(DISK_DELAY_VARIABLE, dir.join(DISK_DELAY_FILE));
    }

    command.stdout(file.try_clone()?).stderr(file).current_dir("/");
    command.spawn().with_context(|| format!("start the {stem} of {region}"))
}

/// The processes of a lab.
#[derive(Clone, Debug)]
pub(super) struct Services(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    layout: Layout,
    /// The services by region and role. The load balancer is listed under the first region.
    services: BTreeMap<(usize, Role), Service>,
    faults: Vec<Fault>,
    unexpected_exits: Vec<String>,
    stopped: bool,
}

impl Services {
    /// Describes the processes that `hanse up` has configured. [`Self::supervise`] starts them.
    pub(super) fn new(layout: Layout) -> Self {
        let balancer = Service::new("hub", layout.home.join("load-balancer.toml"));
        let mut services = BTreeMap::from([((0, Role::LoadBalancer), balancer)]);
        for (index, region) in REGIONS.into_iter().enumerate() {
            let server = Service::new(&format!("{region}-1"), layout.in_region(region, "server.toml"));
            let agent = Service::new(region, layout.in_region(region, "agent.toml"));
            services.extend([((index, Role::Server), server), ((index, Role::Agent), agent)]);
        }
        Self(Arc::new(Mutex::new(State {
            layout,
            services,
            faults: Vec::new(),
            unexpected_exits: Vec::new(),
            stopped: false,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records exits and starts the processes that should run. Returns false once the lab has stopped.
    pub(super) fn supervise(&self) -> bool {
        let mut state = self.lock();
        state.reap();
        state.start();
        !state.stopped
    }

    /// Kills, pauses, resumes and starts processes, and sets their clocks and disk delays, as `faults` require.
    pub(super) fn apply(&self, faults: &[Fault]) -> Result<()> {
        let mut state = self.lock();
        state.reap();
        state.faults = faults.to_vec();

        state.kill()?;
        for (index, region) in REGIONS.into_iter().enumerate() {
            state.write_settings(region)?;
            state.pause_or_resume(index)?;
        }
        state.start();
        Ok(())
    }

    /// Adds a server that has joined, in place of any earlier one with that region and role.
    pub(super) fn add(&self, region: usize, role: Role, name: &str, config: PathBuf) {
        let mut state = self.lock();
        if !state.stopped {
            state.services.insert((region, role), Service::new(name, config));
        }
    }

    /// Expects a server to exit because it is being removed, and returns its name.
    pub(super) fn expect_removal(&self, region: usize, role: Role) -> Result<String> {
        let mut state = self.lock();
        let service = state
            .services
            .get_mut(&(region, role))
            .context("there is no server to remove")?;
        service.leaving = true;
        Ok(service.name.clone())
    }

    /// Kills a server, and does not start it again.
    pub(super) fn retire(&self, region: usize, role: Role) -> Result<()> {
        let mut state = self.lock();
        let service = state
            .services
            .get_mut(&(region, role))
            .context("there is no server to retire")?;
        service.config = None;
        service.kill()
    }

    pub(super) fn unexpected_exits(&self) -> Vec<String> {
        let mut state = self.lock();
        state.reap();
        state.unexpected_exits.clone()
    }

    /// Kills the processes that the lab has started, and starts no others.
    pub(super) fn stop(&self) -> Result<()> {
        let mut state = self.lock();
        state.stopped = true;
        let mut services = std::mem::take(&mut state.services);
        services.values_mut().try_for_each(Service::kill)
    }
}

impl State {
    fn reap(&mut self) {
        for (&(region, role), service) in &mut self.services {
            if role == Role::Server && is_disk_full(&self.faults, REGIONS[region]) {
                service.disk_full_at = Some(Instant::now());
            }
            if let Some(exit) = service.reap(role) {
                self.unexpected_exits.push(exit);
                if self.unexpected_exits.len() >= MAX_UNEXPECTED_EXITS {
                    service.config = None;
                }
            }
        }
    }

    fn start(&mut self) {
        for (&(region, role), service) in &mut self.services {
            let region = REGIONS[region];
            // A server refuses to start on a full disk.
            let can_start = role != Role::Server || !is_disk_full(&self.faults, region);
            let should_start = service.child.is_none() && target(&self.faults, region, role) == Target::Running;
            let Some(config) = service.config.as_deref().filter(|_| can_start && should_start) else {
                continue;
            };
            match spawn(&self.layout, region, role, config) {
                Ok(child) => {
                    service.child = Some(child);
                    service.disk_full_at = None;
                }
                Err(error) => {
                    service.config = None;
                    self.unexpected_exits.push(format!("{error:#}"));
                }
            }
        }
    }

    fn kill(&mut self) -> Result<()> {
        let is_killed = |region: &str, role| target(&self.faults, region, role) == Target::Killed;
        let regions = REGIONS.into_iter().filter(|region| is_killed(region, Role::Descendant));
        let namespaces: Vec<Namespace> = regions.map(|region| self.layout.namespace(region)).collect();
        namespace::kill_all(&namespaces)?;

        for (&(region, role), service) in &mut self.services {
            if is_killed(REGIONS[region], role) {
                service.kill()?;
            }
        }
        Ok(())
    }

    fn pause_or_resume(&self, index: usize) -> Result<()> {
        let region = REGIONS[index];
        let signal = |role| match target(&self.faults, region, role) {
            Target::Paused => Signal::STOP,
            Target::Running | Target::Killed => Signal::CONT,
        };

        let mut descendants = self.layout.namespace(region).processes()?;
        // A service that has just been started may not be in its namespace yet.
        for (&(_, role), service) in self.services.iter().filter(|((own, _), _)| *own == index) {
            let Some(pid) = service.child.as_ref().map(Pid::from_child) else {
                continue;
            };
            kill_process(pid, signal(role)).with_context(|| format!("signal {}", service.name))?;
            descendants.retain(|process| Pid::from_raw(process.pid) != Some(pid));
        }

        for process in descendants {
            namespace::signal(process, signal(Role::Descendant))?;
        }
        Ok(())
    }

    fn write_settings(&self, region: &str) -> Result<()> {
        let (skew, disk_delay) = skew_and_disk_delay(&self.faults, region);
        for (name, millis) in [(CLOCK_SKEW_FILE, skew), (DISK_DELAY_FILE, disk_delay)] {
            // A process must never read a partly written file.
            let path = self.layout.in_region(region, name);
            let new = path.with_extension("new");
            let written = fs::write(&new, millis.to_string()).and_then(|()| fs::rename(&new, &path));
            written.with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Target::{Killed, Paused, Running};
    use super::*;

    #[test]
    fn strongest_fault_decides_the_state_of_a_process() {
        let region = || "eu".to_owned();
        let pause = Fault::PauseRegion { region: region() };
        let kill_server = Fault::KillServer { region: region() };
        for (faults, expected) in [
            (vec![], [Running; 4]),
            (vec![Fault::KillRegion { region: "us".into() }], [Running; 4]),
            (vec![Fault::KillRegion { region: region() }], [Killed; 4]),
            (vec![Fault::SilenceRegion { region: region() }], [Killed; 4]),
            (vec![Fault::KillAll, pause.clone()], [Killed; 4]),
            (vec![kill_server, pause], [Killed, Paused, Paused, Paused]),
            (
                vec![Fault::WipeDisk { region: region() }],
                [Killed, Running, Running, Running],
            ),
            (
                vec![Fault::KillAgent { region: region() }],
                [Running, Running, Killed, Running],
            ),
            (
                vec![Fault::PauseAgent { region: region() }],
                [Running, Running, Paused, Running],
            ),
        ] {
            let roles = [Role::Server, Role::ExtraServer, Role::Agent, Role::Descendant];
            assert_eq!(roles.map(|role| target(&faults, "eu", role)), expected, "{faults:?}");
            assert_eq!(target(&faults, "eu", Role::LoadBalancer), Running);
        }
    }

    #[test]
    fn fault_has_no_effect_without_its_switch_or_behind_another_fault() {
        let region = || "eu".to_owned();
        let slow = Fault::SlowDisk {
            region: region(),
            millis: 50,
        };
        let skew = Fault::ClockSkew {
            region: region(),
            millis: 50,
        };
        let kill = Fault::KillServer { region: region() };
        let pause = Fault::PauseServer { region: region() };
        let partition = Fault::Partition { region: region() };
        let partial = Fault::PartialPartition {
            a: region(),
            b: "us".into(),
        };

        for (fault, works_in_release) in [(&slow, false), (&skew, false), (&kill, true), (&partial, true)] {
            let active = std::slice::from_ref(fault);
            assert!(is_in_effect(fault, active, true), "{fault}");
            assert_eq!(is_in_effect(fault, active, false), works_in_release, "{fault}");
            assert!(!is_in_effect(fault, &[], true), "{fault}");
        }

        for (hidden, stronger) in [
            (&slow, &kill),
            (&pause, &kill),
            (&partial, &partition),
            (&skew, &Fault::KillAll),
        ] {
            let active = [hidden.clone(), stronger.clone()];
            assert!(!is_in_effect(hidden, &active, true), "{hidden}");
            assert!(is_in_effect(stronger, &active, true), "{stronger}");
        }
    }

    #[test]
    fn skews_and_disk_delays_add_up_by_region() {
        let skew = |region: &str, millis| Fault::ClockSkew {
            region: region.into(),
            millis,
        };
        let slow = Fault::SlowDisk {
            region: "eu".into(),
            millis: 50,
        };
        let faults = [skew("eu", 100), skew("us", 7), skew("eu", -300), slow];
        assert_eq!(skew_and_disk_delay(&faults, "eu"), (-200, 50));
        assert_eq!(skew_and_disk_delay(&faults, "ap"), (0, 0));
    }
}
