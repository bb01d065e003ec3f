//! Lifecycle of one background process of the local installation, which `hanse up` creates.
//!
//! The process writes its own PID file and holds a lock for as long as it runs (see `register_process`). A crash of the
//! parent therefore cannot leave an untracked process, and no process can run twice.

use super::installation::InstallationLock;
use super::layout::{Layout, Plan};
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use hanse_base::clock::{Clock, SharedClock};
use hanse_os::process::{KILL_TIMEOUT, ProcessIdentity, Scope, append_output};
use hanse_os::procfs::ProcessState;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

/// Time to wait for a new process to write its PID file. That is normally immediate, but the machine may be busy.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Size above which a process rotates its log. One old log is retained.
const MAX_LOG_BYTES: u64 = 32 * 1024 * 1024;
/// Interval at which a process checks the size of its log.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time allowed for a graceful shutdown.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(15);

/// Role of a local process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `hanse server`.
    Server,
    /// `hanse agent`.
    Agent,
    /// `hanse load-balancer`.
    LoadBalancer,
}

impl Role {
    /// Returns the subcommand that runs this role.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::LoadBalancer => "load-balancer",
        }
    }
}

/// A process of the local installation, which may or may not be running.
#[derive(Clone, Debug)]
pub struct Service {
    pub(crate) role: Role,
    /// Name of the region. Empty for the load balancer.
    pub(crate) region: String,
    pub(crate) config: PathBuf,
    pub(crate) pid_file: PathBuf,
    /// [`Layout::kube_tools`], for an agent.
    kube_tools: Option<PathBuf>,
    /// Path of the log.
    pub log: PathBuf,
}

impl Service {
    /// Returns the server or agent of `region`.
    pub fn in_region(layout: &Layout, region: &str, role: Role) -> Self {
        let name = role.command();
        Self {
            role,
            region: region.to_owned(),
            config: layout.region(region, &format!("{name}.toml")),
            pid_file: layout.region(region, &format!("run/{name}.pid")),
            kube_tools: matches!(role, Role::Agent).then(|| layout.kube_tools()),
            log: layout.region(region, &format!("log/{name}.log")),
        }
    }

    /// Returns the load balancer.
    pub fn load_balancer(layout: &Layout) -> Self {
        Self {
            role: Role::LoadBalancer,
            region: String::new(),
            config: layout.load_balancer_config(),
            pid_file: layout.run("load-balancer.pid"),
            kube_tools: None,
            log: layout.log("load-balancer.log"),
        }
    }

    /// Returns all services of `plan`, in shutdown order.
    pub fn all(layout: &Layout, plan: &Plan) -> Vec<Self> {
        let with_role = |role| {
            plan.regions
                .iter()
                .map(move |region| Self::in_region(layout, region, role))
        };
        with_role(Role::Agent)
            .chain(with_role(Role::Server))
            .chain([Self::load_balancer(layout)])
            .collect()
    }

    /// Returns the name shown in messages.
    pub fn display_name(&self) -> String {
        match self.role {
            Role::LoadBalancer => "load balancer".to_owned(),
            role => format!("{} {}", role.command(), self.region),
        }
    }

    /// Returns the process identity if the service is running.
    pub fn running(&self) -> Option<ProcessIdentity> {
        self.read_pid_file().filter(|identity| {
            !matches!(
                identity.state(),
                Err(_) | Ok(ProcessState::Exiting | ProcessState::Exited)
            )
        })
    }

    /// Waits until a killed process has released its ports and locks.
    pub async fn wait_while_exiting(&self, clock: &dyn Clock) {
        if let Some(identity) = self.read_pid_file()
            && matches!(identity.state(), Ok(ProcessState::Exiting))
            && let Err(error) = identity.wait(KILL_TIMEOUT, clock).await
        {
            tracing::warn!(%error, "cannot wait for a process");
        }
    }

    fn read_pid_file(&self) -> Option<ProcessIdentity> {
        let text = std::fs::read_to_string(&self.pid_file).ok()?;
        // Treat a PID file that cannot be parsed as missing.
        serde_json::from_str(&text).ok()
    }

    /// Starts the service. Returns `None` if it was already running.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be started, exits, or does not write its PID file in time.
    pub async fn start(&self, lock: &InstallationLock, clock: &SharedClock) -> Result<Option<StartedService>> {
        self.wait_while_exiting(&**clock).await;
        if self.running().is_some() {
            return Ok(None);
        }

        let child = self.spawn(lock)?;
        let mut started = StartedService {
            service: self.clone(),
            child,
        };

        let deadline = clock.mono() + START_TIMEOUT;
        loop {
            started.ensure_running()?;
            let pid = i32::try_from(started.child.id()).unwrap_or(0);
            if self.running().is_some_and(|identity| identity.pid == pid) {
                return Ok(Some(started));
            }

            if clock.mono() >= deadline {
                return Err(Error::new(
                    ErrorClass::TimedOut,
                    format!("{} did not start in time", self.display_name()),
                )
                .with_hint(format!("see the log at {}", self.log.display())));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Spawns the process. It inherits `lock` as its standard input and holds it until it has written its PID file.
    fn spawn(&self, lock: &InstallationLock) -> Result<Child> {
        for path in [&self.pid_file, &self.log] {
            if let Some(dir) = path.parent() {
                files::create_dir(dir)?;
            }
        }

        let program =
            std::env::current_exe().map_err(|e| Error::failed(format!("cannot locate the hanse binary: {e}")))?;
        let mut command = Command::new(&program);
        command
            .arg(self.role.command())
            .arg("--config")
            .arg(&self.config)
            .arg("--pid-file")
            .arg(&self.pid_file);
        if let Some(file) = &self.kube_tools
            && let Some(location) = files::read(file)?
        {
            command.env("HANSE_KUBE_TOOLS", location.trim_end_matches('\n'));
        }

        command.stdin(lock.inherit()?).current_dir("/");
        append_output(&mut command, &self.log).map_err(|e| Error::io("open", &self.log, &e))?;
        command.spawn().map_err(|e| Error::io("start", &program, &e))
    }

    /// Stops the service gracefully. Returns `false` if it was not running.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be signalled or does not exit.
    pub async fn stop(&self, clock: &dyn Clock) -> Result<bool> {
        let stopped = self.end(SHUTDOWN_GRACE, clock).await?;
        if stopped {
            files::remove(&self.pid_file)?;
        }
        Ok(stopped)
    }

    /// Kills the service. Returns `false` if it was not running.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be signalled or does not exit.
    pub async fn kill(&self, clock: &dyn Clock) -> Result<bool> {
        self.end(Duration::ZERO, clock).await
    }

    async fn end(&self, grace: Duration, clock: &dyn Clock) -> Result<bool> {
        let Some(identity) = self.running() else {
            return Ok(false);
        };
        let name = self.display_name();
        let pid = identity.pid;
        let stopped = identity.stop(Scope::Process, grace, clock).await;
        stopped.map_err(|error| match error.kind() {
            std::io::ErrorKind::TimedOut => Error::new(
                ErrorClass::TimedOut,
                format!("{name}: process {pid} did not exit after SIGKILL"),
            )
            .with_hint("it is blocked in the kernel: check the disk and `dmesg`"),
            _ => Error::failed(format!("{name}: cannot signal process {pid}: {error}"))
                .with_hint("if it belongs to another user, run the command as that user"),
        })
    }
}

/// A child process that this command started. It allows an early exit to be reported with its cause.
#[derive(Debug)]
pub struct StartedService {
    service: Service,
    child: Child,
}

impl StartedService {
    /// Returns the service's region, which is empty for the load balancer.
    pub fn region(&self) -> &str {
        &self.service.region
    }

    /// Fails if the process has exited. The error includes the end of its log.
    ///
    /// # Errors
    ///
    /// Returns an error if the process has exited, or its state cannot be read.
    pub fn ensure_running(&mut self) -> Result<()> {
        /// Number of log lines in the error message.
        const LINES: usize = 4;

        let display_name = self.service.display_name();
        let exited = self
            .child
            .try_wait()
            .map_err(|e| Error::failed(format!("cannot check the status of {display_name}: {e}")))?;
        let Some(status) = exited else { return Ok(()) };

        let log_tail = files::tail(&self.service.log, LINES);
        let log_tail = if log_tail.is_empty() {
            String::new()
        } else {
            format!("; last log lines:\n{log_tail}")
        };
        Err(
            Error::failed(format!("{display_name} exited during startup ({status}){log_tail}"))
                .with_hint(format!("see the log at {}", self.service.log.display())),
        )
    }
}

/// Lock that a process of the installation holds for as long as it runs.
#[derive(Debug)]
pub struct PidFileGuard {
    _lock: File,
}

/// Detaches the current process from the terminal, ensures that it is the only instance, and writes its PID file.
/// From then on, the process rotates its log.
///
/// A process of the local installation calls this first.
///
/// # Errors
///
/// Returns an error if another instance runs, or the PID file cannot be written.
pub fn register_process(pid_file: &Path) -> Result<PidFileGuard> {
    // This fails only if the process already leads a process group.
    let _already_leader = rustix::process::setsid().is_err();

    let path = pid_file.with_extension("lock");
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(|e| Error::io("open", &path, &e))?;
    if lock.try_lock().is_err() {
        return Err(Error::new(
            ErrorClass::Conflict,
            format!("another process holds {}", path.display()),
        )
        .with_hint("the service is already running: see `hanse status`, or stop it with `hanse down`"));
    }

    let identity = ProcessIdentity::of(std::process::id())
        .ok_or_else(|| Error::failed("cannot read /proc/self/stat: is /proc mounted?"))?;
    let text =
        serde_json::to_string(&identity).map_err(|e| Error::failed(format!("cannot serialize the PID file: {e}")))?;
    files::write(pid_file, text.as_bytes(), files::PUBLIC)?;

    // The PID file now exists, so release the installation lock inherited from the parent.
    let dev_null = File::open("/dev/null").map_err(|e| Error::io("open", Path::new("/dev/null"), &e))?;
    rustix::stdio::dup2_stdin(&dev_null).map_err(|e| Error::failed(format!("cannot close standard input: {e}")))?;

    std::thread::Builder::new()
        .name("log-rotation".to_owned())
        .spawn(rotate_own_log)
        .map_err(|e| Error::failed(format!("cannot start the log rotation: {e}")))?;

    Ok(PidFileGuard { _lock: lock })
}

/// Rotates the file that is this process's standard error, for as long as the process runs.
fn rotate_own_log() {
    loop {
        let log = std::fs::read_link("/proc/self/fd/2").ok().filter(|path| path.is_file());
        if let Some(Err(error)) = log.map(|log| hanse_os::process::rotate(&log, MAX_LOG_BYTES, 1)) {
            tracing::warn!(%error, "cannot rotate the log");
        }
        std::thread::sleep(LOG_CHECK_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(dir: &Path) -> Service {
        Service {
            kube_tools: None,
            role: Role::Server,
            region: "eu".into(),
            config: dir.join("c"),
            pid_file: dir.join("server.pid"),
            log: dir.join("log"),
        }
    }

    #[test]
    fn stale_or_corrupt_pid_file_means_not_running() {
        let dir = tempfile::tempdir().unwrap();
        let service = service(dir.path());
        assert!(service.running().is_none());
        let own = ProcessIdentity::of(std::process::id()).unwrap();
        let stale = ProcessIdentity {
            start: own.start + 1,
            ..own.clone()
        };
        for text in [
            String::new(),
            "12".into(),
            "{".into(),
            serde_json::to_string(&stale).unwrap(),
        ] {
            std::fs::write(&service.pid_file, &text).unwrap();
            assert!(service.running().is_none(), "{text}");
        }
        std::fs::write(&service.pid_file, serde_json::to_string(&own).unwrap()).unwrap();
        assert_eq!(service.running(), Some(own));
    }

    #[test]
    fn second_instance_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("x.pid");
        let first = register_process(&pid_file).unwrap();
        assert_eq!(register_process(&pid_file).unwrap_err().kind(), ErrorClass::Conflict);
        drop(first);
        assert!(register_process(&pid_file).is_ok());
    }

    #[test]
    fn shutdown_order_is_agents_servers_load_balancer() {
        let layout = Layout::find(Some(Path::new("/tmp/h"))).unwrap();
        let plan = Plan::new(&["eu".into(), "us".into()], 0).unwrap();
        let names: Vec<String> = Service::all(&layout, &plan).iter().map(Service::display_name).collect();
        assert_eq!(
            names,
            ["agent eu", "agent us", "server eu", "server us", "load balancer"]
        );
    }
}
