//! Spawns processes, adopts running ones, and waits for them to exit.

use super::{MARKER_ENV_VAR, ProcessError, ProcessRecord, ProcessSpec};
use hanse_os::process::{append_output, output};
use hanse_os::procfs;
use hanse_os::sandbox::run_restricted;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

/// Exit status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    /// Exited with this code.
    Code(i32),
    /// Terminated by this signal.
    Signal(i32),
    /// The status is unavailable, because an adopted process is not a child of this agent.
    Unknown,
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with code {code}"),
            Self::Signal(signal) => write!(f, "was killed by signal {signal}"),
            Self::Unknown => f.write_str("exited"),
        }
    }
}

enum ExitWaiter {
    Child(Box<Child>),
    Adopted(AsyncFd<OwnedFd>),
}

/// Handle of a running process. Dropping it does not stop the process.
pub struct Process {
    record: ProcessRecord,
    waiter: ExitWaiter,
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let adopted = matches!(self.waiter, ExitWaiter::Adopted(_));
        f.debug_struct("Process")
            .field("record", &self.record)
            .field("adopted", &adopted)
            .finish()
    }
}

impl Process {
    /// Returns the record of the process.
    pub fn record(&self) -> &ProcessRecord {
        &self.record
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Returns an error if waiting on the child or pidfd fails.
    pub async fn wait(&mut self) -> Result<ProcessExit, ProcessError> {
        match &mut self.waiter {
            ExitWaiter::Child(child) => {
                let status = child.wait().await.map_err(ProcessError::ProcessTable)?;
                let signal = status.signal().map(ProcessExit::Signal);
                Ok(status
                    .code()
                    .map(ProcessExit::Code)
                    .or(signal)
                    .unwrap_or(ProcessExit::Unknown))
            }
            ExitWaiter::Adopted(pidfd) => {
                let _readable = pidfd.readable().await.map_err(ProcessError::ProcessTable)?;
                Ok(ProcessExit::Unknown)
            }
        }
    }
}

/// Spawns `spec`. Its record is written to `run` and its output to `<log>/<name>.log`.
///
/// With a `user`, the process has that user and group ID and no supplementary groups. It can never gain privileges.
///
/// `go_max_procs` becomes its `GOMAXPROCS`. That is not part of `spec`, so that a new CPU limit restarts nothing.
///
/// # Errors
///
/// Returns an error if the binary cannot be started, or the record or log cannot be written.
pub fn spawn(
    spec: &ProcessSpec,
    user: Option<u32>,
    go_max_procs: Option<usize>,
    mark: String,
    run: &Path,
    log: &Path,
) -> Result<Process, ProcessError> {
    let mut record = ProcessRecord {
        name: spec.name.clone(),
        mark,
        spec: spec.digest(),
        boot_id: procfs::boot_id().map_err(ProcessError::ProcessTable)?,
        pid: None,
        start_ticks: None,
        ports: spec.ports.clone(),
        stop_rank: spec.stop_rank,
    };
    record.save(run)?;

    let mut command = Command::new(&spec.program);
    command
        .args(&spec.args)
        .env_clear()
        .envs(spec.env.iter().map(|(name, value)| (name, value)))
        .envs(go_max_procs.map(|threads| ("GOMAXPROCS", threads.to_string())))
        .env(MARKER_ENV_VAR, &record.mark)
        .current_dir(&spec.dir)
        .process_group(0)
        .stdin(Stdio::null());

    let path = log.join(format!("{}.log", spec.name));
    let redirected = append_output(command.as_std_mut(), &path).and_then(|()| pipe_output(&mut command, spec, run));
    redirected.map_err(|error| ProcessError::File {
        what: "open",
        path,
        source: error.into(),
    })?;

    let child = match spawn_restricted(&mut command, user, spec.read_only, &spec.connect_ports) {
        Ok(child) => child,
        Err(source) => {
            record.remove(run)?;
            let program = spec.program.clone();
            return Err(ProcessError::Spawn { program, source });
        }
    };

    record.pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    if let Some(pid) = record.pid {
        record.start_ticks = procfs::stat(pid)
            .map_err(ProcessError::ProcessTable)?
            .map(|stat| stat.start_ticks);
    }
    record.save(run)?;
    Ok(Process {
        record,
        waiter: ExitWaiter::Child(Box::new(child)),
    })
}

fn pipe_path(run: &Path, name: &str) -> PathBuf {
    run.join(format!("{name}.pipe"))
}

/// Replaces the named pipe of an earlier process with a new one, if `spec` asks for one.
fn pipe_output(command: &mut Command, spec: &ProcessSpec, run: &Path) -> io::Result<()> {
    let path = pipe_path(run, &spec.name);
    if path.exists() {
        fs::remove_file(&path)?;
    }
    if spec.pipes_output {
        mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR)?;
        // The process also holds the reading end, so it gets no SIGPIPE while the agent restarts (fifo(7)).
        command.stdout(File::options().read(true).write(true).open(path)?);
    }
    Ok(())
}

/// Opens the standard output of the process `name`, if it was started with [`ProcessSpec::pipes_output`].
///
/// # Errors
///
/// Returns an error if its named pipe cannot be opened.
pub fn open_output(run: &Path, name: &str) -> io::Result<Option<pipe::Receiver>> {
    let path = pipe_path(run, name);
    path.exists()
        .then(|| pipe::OpenOptions::new().open_receiver(&path))
        .transpose()
}

/// Runs `program --version` with the restrictions of [`spawn`], and returns its standard output.
///
/// # Errors
///
/// Returns an error if the program cannot be started.
pub async fn version_output(program: &Path, user: Option<u32>, read_only: bool) -> io::Result<String> {
    let mut command = Command::new(program);
    command.arg("--version").env_clear().current_dir("/");
    let ended = output(&mut command, &[], |command| {
        spawn_restricted(command, user, read_only, &[])
    });
    Ok(ended.await?.stdout)
}

fn spawn_restricted(command: &mut Command, user: Option<u32>, read_only: bool, ports: &[u16]) -> io::Result<Child> {
    if let Some(id) = user {
        // The standard library also drops the supplementary groups.
        command.uid(id).gid(id);
    }
    let runtime = tokio::runtime::Handle::current();
    run_restricted(read_only, ports, || {
        let _runtime = runtime.enter();
        command.spawn()
    })
}

/// Makes the process of `record` the first that the kernel kills for lack of memory, or treats it like the agent's
/// other children again (proc_pid_oom_score_adj(5)). A failure is only logged.
pub fn set_expendable(record: &ProcessRecord, expendable: bool) {
    let Some(pid) = record.pid else { return };
    let score = if expendable {
        Ok("1000".to_owned())
    } else {
        std::fs::read_to_string("/proc/self/oom_score_adj")
    };
    if let Err(error) = score.and_then(|score| std::fs::write(format!("/proc/{pid}/oom_score_adj"), score)) {
        tracing::debug!(pid, %error, "cannot adjust the OOM score of a process");
    }
}

/// Adopts the process of `record`. Returns `None` if it is no longer running.
///
/// # Errors
///
/// Returns an error if the pidfd cannot be opened or `/proc` cannot be read.
pub fn adopt(record: ProcessRecord) -> Result<Option<Process>, ProcessError> {
    let Some(pid) = record.pid.and_then(Pid::from_raw) else {
        return Ok(None);
    };

    // Open the pidfd before checking liveness. In the other order, the PID could be reused in between.
    let pidfd = match pidfd_open(pid, PidfdFlags::NONBLOCK) {
        Ok(pidfd) => pidfd,
        Err(rustix::io::Errno::SRCH) => return Ok(None),
        Err(error) => return Err(ProcessError::ProcessTable(error.into())),
    };
    if !record.is_alive()? {
        return Ok(None);
    }

    #[expect(
        deprecated,
        reason = "the replacement is `unsafe`, and an `OwnedFd` already meets its safety requirement"
    )]
    let pidfd = AsyncFd::with_interest(pidfd, Interest::READABLE).map_err(ProcessError::ProcessTable)?;
    Ok(Some(Process {
        record,
        waiter: ExitWaiter::Adopted(pidfd),
    }))
}
