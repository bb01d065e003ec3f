//! Isolation of tenant processes from the host and from each other (docs/design/isolation.md).
//!
//! - `users`: a user ID per tenant, unique on the host.
//! - `shared_dir`, `programs`: the directory that those users can reach, and the programs in it.
//! - `cgroups`: memory, CPU and process limits.
//!
//! What the host supports is decided once, at startup, and reported. Any later failure keeps the tenant from starting,
//! so a tenant never runs with less isolation than reported.

mod cgroups;
mod programs;
mod shared_dir;
mod users;

pub use shared_dir::shared_dir_of;
pub use users::CLAIMS_DIR;

use crate::config::{AgentConfig, IsolationConfig};
use crate::error::AgentError;
use crate::files;
use crate::paths::{Layout, short_hash};
use crate::process::{self, ProcessRecord};
use crate::tools::KubeTools;
use cgroups::Cgroup;
use hanse_api::fleet::intent::TenantIsolation;
use hanse_base::clock::Clock;
use hanse_base::supervisor::error_chain;
use hanse_os::process::signal_if;
use hanse_os::sandbox::{JobAccess, JobSandbox, check_read_only};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

/// Interval between checks that killed processes have exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time for killed processes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum `GOMAXPROCS`. With one thread, the garbage collector would pause requests.
const MIN_GO_PROCS: usize = 2;

/// Names of the parts of the isolation in messages.
const OWN_USER: &str = "a user per tenant";
const LIMITS: &str = "resource limits";
const READ_ONLY: &str = "a read-only file system";

/// The isolation that this host gives its tenants.
#[derive(Debug)]
pub struct Isolation {
    config: IsolationConfig,
    layout: Layout,
    /// Distinguishes the directories and cgroups of this agent from those of others on the host.
    agent_id: String,
    /// Parent of the tenants' cgroups.
    cgroups: Option<Cgroup>,
    status: TenantIsolation,
    jobs: JobSandbox,
    /// Keeps other agents from removing the shared directory.
    _shared_lock: Option<File>,
}

impl Isolation {
    /// Finds out what the host supports and prepares it.
    ///
    /// # Errors
    ///
    /// Returns an error if a privileged agent cannot use `isolation.directory`, or if `isolation.required` is set and
    /// any part of the isolation is missing.
    pub async fn open(config: &AgentConfig, clock: &dyn Clock) -> Result<Self, AgentError> {
        let data_dir = config.data_dir.canonicalize();
        let data_dir = data_dir.map_err(files::file_error("resolve", &config.data_dir))?;
        let agent_id = short_hash(&data_dir.to_string_lossy());
        let settings = &config.isolation;

        let mut missing = Vec::new();
        let mut note = |part: &str, error: &(dyn std::error::Error + 'static)| missing.push(describe(part, error));
        let own_user = users::check_available(settings).inspect_err(|error| note(OWN_USER, error));
        let cgroups = Cgroup::open_parent(&format!("{agent_id}-probe"), settings);
        let cgroups = cgroups.inspect_err(|error| note(LIMITS, error)).ok();
        let read_only = check_read_only().inspect_err(|error| note(READ_ONLY, error));

        // The tenants of the `helm` runtime are pods, which need none of these.
        if settings.required && config.helm.is_none() && !missing.is_empty() {
            return Err(AgentError::IsolationRequired {
                missing: missing.join(", "),
            });
        }
        if !config.is_in_cluster() {
            for missing in missing {
                tracing::warn!(missing, "tenants are not fully isolated; see the agents guide");
            }
        }

        let jobs = detect_job_sandbox(&data_dir, settings.required)?;
        let status = TenantIsolation {
            own_user: own_user.is_ok(),
            limited: cgroups.is_some(),
            read_only: read_only.is_ok(),
            exec_on_host: config.simulation.exec_on_host,
        };

        let mut layout = Layout::new(&config.data_dir);
        let shared = if status.own_user {
            Some(shared_dir::locate(&settings.directory, &agent_id)?)
        } else {
            None
        };
        if shared_dir_of(layout.root())? != shared {
            until_exited(clock, || shared_dir::release(layout.root())).await?;
        }

        let mut shared_lock = None;
        if let Some(shared) = shared {
            shared_lock = Some(shared_dir::open(&shared, &data_dir)?);
            layout = layout.with_shared_dir(&shared);
        }

        Ok(Self {
            config: settings.clone(),
            layout,
            agent_id,
            cgroups,
            status,
            jobs,
            _shared_lock: shared_lock,
        })
    }

    /// Returns the agent's directories, including those that tenants can reach.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns which parts of the isolation are in effect.
    pub fn status(&self) -> TenantIsolation {
        self.status
    }

    /// Returns the sandbox for helm.
    pub fn jobs(&self) -> &JobSandbox {
        &self.jobs
    }

    /// Makes `tools` available to the tenants' users, and returns the paths under which they find them.
    ///
    /// # Errors
    ///
    /// Returns an error if a file can be neither linked nor copied.
    pub fn share_tools(&self, tools: Vec<KubeTools>) -> Result<Vec<KubeTools>, AgentError> {
        match self.layout.programs() {
            Some(dir) => files::run_blocking(|| programs::install(tools, &dir)),
            None => Ok(tools),
        }
    }

    /// Same as [`Self::share_tools`] for one more version.
    pub(crate) fn share_version(&self, tools: KubeTools) -> Result<KubeTools, AgentError> {
        match self.layout.programs() {
            Some(dir) => files::run_blocking(|| programs::install_version(tools, &dir, &mut BTreeSet::new())),
            None => Ok(tools),
        }
    }

    /// Undoes [`Self::share_version`].
    pub(crate) fn unshare_version(&self, tools: &KubeTools) -> Result<(), AgentError> {
        self.layout
            .programs()
            .map_or(Ok(()), |dir| programs::remove_version(tools, &dir))
    }

    /// Gives `tenant` its user, directories and cgroup, unless it has them. Moves the `running` processes into the
    /// cgroup, and kills those that run as another user.
    ///
    /// # Errors
    ///
    /// Returns an error if no user ID is free, or a directory or the cgroup cannot be set up.
    pub fn prepare(&self, tenant: &str, running: &[ProcessRecord]) -> Result<Sandbox, AgentError> {
        let dir = self.layout.tenant(tenant);
        files::private_dir(dir.root())?;
        let user = if self.status.own_user {
            Some(shared_dir::prepare(&dir, self.config.uids)?)
        } else {
            None
        };
        dir.all().iter().try_for_each(|dir| files::private_dir(dir))?;

        let cgroup = match &self.cgroups {
            Some(parent) => {
                let name = format!("{}-{}", self.agent_id, short_hash(tenant));
                Some(parent.child(&name).ensure(&dir.cgroup_record(), &self.config)?)
            }
            None => None,
        };

        let sandbox = Sandbox {
            user,
            oom_kills: cgroup.as_ref().map_or(0, Cgroup::oom_kills),
            cgroup,
            cpu_millis: self.config.cpu_millis,
            memory_mib: self.config.memory_mib,
        };
        for record in running {
            sandbox.admit(record)?;
        }
        Ok(sandbox)
    }

    /// Kills whatever still runs for `tenant`, and removes its cgroup, files and user.
    ///
    /// # Errors
    ///
    /// Returns a retryable error until the killed processes have exited, or if a file cannot be removed.
    pub fn remove(&self, tenant: &str) -> Result<(), AgentError> {
        let dir = self.layout.tenant(tenant);
        files::run_blocking(|| {
            // The kernel removes only an empty cgroup, so no process is left when the user ID becomes free.
            cgroups::remove_recorded(&dir.cgroup_record())?;
            if self.status.own_user {
                users::release(Path::new(CLAIMS_DIR), dir.readable())?;
            }
            files::remove_dir(dir.root())
        })
    }
}

/// The parent of an agent's process, which decides its cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starter {
    /// systemd, with the unit in `deploy/systemd`.
    Systemd,
    /// This process.
    Caller,
}

/// Returns the parts of the isolation that an agent in `data_dir` would lack, each with its cause. It assumes the
/// default settings, and the privileges of this process.
pub fn missing_parts(starter: Starter, data_dir: &Path) -> Vec<String> {
    let settings = IsolationConfig::default();
    let limits = match starter {
        Starter::Systemd => Cgroup::check_delegation(),
        Starter::Caller => Cgroup::open_parent(&format!("probe-{}", std::process::id()), &settings).map(drop),
    };

    let parts = [
        users::check_available(&settings)
            .err()
            .map(|error| describe(OWN_USER, &error)),
        limits.err().map(|error| describe(LIMITS, &error)),
        check_read_only().err().map(|error| describe(READ_ONLY, &error)),
        job_sandbox_gap(&JobSandbox::detect(), data_dir),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns true if an agent that systemd starts limits its tenants with cgroup v2.
pub fn systemd_has_cgroup_v2() -> bool {
    matches!(Cgroup::of_process("1"), Ok(Cgroup::V2(_))) && Cgroup::check_delegation().is_ok()
}

fn describe(part: &str, error: &(dyn std::error::Error + 'static)) -> String {
    format!("{part} ({})", error_chain(error))
}

/// Returns the reason why `jobs` cannot protect the keys in `data_dir` from helm, if there is one.
fn job_sandbox_gap(jobs: &JobSandbox, data_dir: &Path) -> Option<String> {
    let reason = match (jobs.check(false), JobAccess::default().overlap(data_dir)) {
        (Ok(()), None) => return None,
        (Err(error), _) => error.to_string(),
        (Ok(()), Some(open)) => format!("helm can read {}; move data_dir out of it", open.display()),
    };
    Some(format!("a sandbox for helm ({reason})"))
}

/// Returns the sandbox for helm, and reports it if that cannot protect the agent's keys.
fn detect_job_sandbox(data_dir: &Path, is_required: bool) -> Result<JobSandbox, AgentError> {
    let jobs = JobSandbox::detect();
    let Some(missing) = job_sandbox_gap(&jobs, data_dir) else {
        return Ok(jobs);
    };

    if is_required {
        return Err(AgentError::IsolationRequired { missing });
    }
    tracing::warn!(missing, "tenants are not fully isolated; see the agents guide");
    Ok(jobs)
}

/// The user and cgroup of one tenant.
#[derive(Debug)]
pub struct Sandbox {
    user: Option<u32>,
    cgroup: Option<Cgroup>,
    cpu_millis: u32,
    memory_mib: u32,
    /// Number of kills for lack of memory that have been reported.
    oom_kills: u64,
}

impl Sandbox {
    /// Returns the user and group ID of the tenant's processes, or `None` if they run as the agent's user.
    pub fn user(&self) -> Option<u32> {
        self.user
    }

    /// Returns the `GOMAXPROCS` for the tenant's processes, or `None` if they may use all CPUs of the host.
    ///
    /// Go does not find the limit itself: a process joins its cgroup after it has started, and Kubernetes 1.34 is built
    /// with `containermaxprocs=0`.
    pub fn go_max_procs(&self) -> Option<usize> {
        self.cgroup.as_ref()?;
        let host_cpus = std::thread::available_parallelism().ok()?;
        go_max_procs(self.cpu_millis, host_cpus.get())
    }

    /// Moves the process of `record` into the cgroup, or kills it if it runs as another user.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be moved. It is then killed.
    pub fn admit(&self, record: &ProcessRecord) -> Result<(), AgentError> {
        let is_alive = || record.is_alive().unwrap_or(true);
        let Some(pid) = record.pid.filter(|_| is_alive()) else {
            return Ok(());
        };

        if self.user.is_some() && process::real_uid(pid) != self.user {
            return kill_if(pid, is_alive);
        }

        let Some(cgroup) = &self.cgroup else {
            return Ok(());
        };
        let added = cgroup.add(pid);
        if added.is_err() {
            kill_if(pid, is_alive)?;
        }
        added
    }

    /// Returns why a process was killed, if the memory limit has killed one that no earlier call accounted for.
    pub fn take_oom_kill(&mut self) -> Option<String> {
        if self.cgroup.as_ref()?.oom_kills() <= self.oom_kills {
            return None;
        }
        self.oom_kills += 1;
        Some(format!(
            ": the tenant cluster reached its memory limit of {} MiB; delete large objects, or ask the operator to \
             raise isolation.memory_mib in agent.toml",
            self.memory_mib
        ))
    }
}

/// Returns the number of threads that fits a CPU limit, as Go 1.25 derives it, unless the host has no more CPUs.
fn go_max_procs(cpu_millis: u32, host_cpus: usize) -> Option<usize> {
    let threads = usize::try_from(cpu_millis.div_ceil(1000)).ok()?.max(MIN_GO_PROCS);
    (threads < host_cpus).then_some(threads)
}

/// Removes everything that the agent of `data_dir` keeps outside it: cgroups, the shared directory and user IDs.
/// Processes that still use them are killed. The next agent creates them again.
pub(crate) async fn release_all(data_dir: &Path, clock: &dyn Clock) -> Result<(), AgentError> {
    let layout = Layout::new(data_dir);
    let release = || {
        for tenant in files::list_names(&layout.tenants())? {
            cgroups::remove_recorded(&layout.tenant(&tenant).cgroup_record())?;
        }
        shared_dir::release(data_dir)
    };
    until_exited(clock, release).await
}

/// Repeats `release` while it reports processes that have not exited yet.
async fn until_exited(clock: &dyn Clock, release: impl Fn() -> Result<(), AgentError>) -> Result<(), AgentError> {
    let deadline = clock.mono() + EXIT_TIMEOUT;
    loop {
        match release() {
            Err(AgentError::ProcessesRemain { .. }) if clock.mono() < deadline => clock.sleep(EXIT_POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
}

/// Kills process `pid` if `matches` returns true. The process is opened first, so a reused PID is never signalled.
fn kill_if(pid: i32, matches: impl FnOnce() -> bool) -> Result<(), AgentError> {
    let killed = signal_if(pid, Signal::KILL, || Ok(matches())).map(drop);
    killed.map_err(files::file_error("kill", Path::new(&format!("/proc/{pid}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_threads_follow_the_cpu_limit_but_never_exceed_the_host() {
        for (cpu_millis, host_cpus, expected) in [
            (4000, 64, Some(4)),
            (4001, 64, Some(5)),
            (100, 64, Some(2)),
            (4000, 4, None),
            (4000, 2, None),
        ] {
            assert_eq!(
                go_max_procs(cpu_millis, host_cpus),
                expected,
                "{cpu_millis} on {host_cpus}"
            );
        }
    }
}
