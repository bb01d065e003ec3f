//! A named network namespace (ip-netns(8)).

use super::tools;
use anyhow::{Context as _, Result, anyhow, ensure};
use hanse_e2e::Process;
use hanse_os::procfs;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directory in which `ip` mounts the namespaces.
const NETNS_DIR: &str = "/var/run/netns";

/// The name of a network namespace, which may not exist yet.
#[derive(Clone, Debug)]
pub(super) struct Namespace(pub(super) String);

impl Namespace {
    fn path(&self) -> PathBuf {
        Path::new(NETNS_DIR).join(&self.0)
    }

    /// Creates the namespace, with only a loopback device.
    pub(super) fn create(&self) -> Result<()> {
        tools::command("ip").args(["netns", "add", &self.0]).run()?;
        self.ip("link set lo up")
    }

    /// Deletes the namespace if it exists.
    pub(super) fn delete(&self) -> Result<()> {
        if !self.path().exists() {
            return Ok(());
        }
        tools::command("ip").args(["netns", "delete", &self.0]).run().map(drop)
    }

    /// Runs `ip` in the namespace, with the arguments in `line`.
    pub(super) fn ip(&self, line: &str) -> Result<()> {
        tools::command("ip")
            .args(["-n", &self.0])
            .args(line.split(' '))
            .run()
            .map(drop)
    }

    /// Builds a command that runs `program` in the namespace. `ip netns exec` would hide the cgroups from the agent,
    /// because it mounts another `/sys`.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = tools::command("nsenter");
        command.arg(format!("--net={}", self.path().display())).arg(program);
        command
    }

    /// Calls `action` on a new thread in the namespace. A socket that it creates stays in the namespace.
    pub(super) fn enter<T: Send>(&self, action: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let file = File::open(self.path())?;
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
                action()
            });
            let panicked = |_| io::Error::other("a thread in a network namespace panicked");
            thread.join().map_err(panicked)?
        })
    }

    /// Returns the processes in the namespace.
    pub(super) fn processes(&self) -> Result<Vec<Process>> {
        let identity = |path: PathBuf| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
        let Some(own) = identity(self.path()) else {
            return Ok(Vec::new());
        };
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").context("list the processes")? {
            let entry = entry.context("list the processes")?;
            if let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok())
                && identity(entry.path().join("ns/net")) == Some(own)
                && let Some(stat) = procfs::stat(pid)?
            {
                let start = stat.start_ticks;
                found.push(Process { pid, start });
            }
        }
        Ok(found)
    }
}

/// Sends `signal` to `process`, unless it has exited.
pub(super) fn signal(process: Process, signal: Signal) -> Result<()> {
    let Some(pid) = Pid::from_raw(process.pid).filter(|_| process.is_alive()) else {
        return Ok(());
    };
    match kill_process(pid, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(anyhow!("cannot signal process {}: {error}", process.pid)),
    }
}

/// Kills all processes in `namespaces` at once, including those that start meanwhile, and waits for them to exit.
pub(super) fn kill_all(namespaces: &[Namespace]) -> Result<()> {
    // An exiting process leaves its namespace before it releases its files, so it has to be remembered.
    let mut remaining: Vec<Process> = Vec::new();
    eventually("the exit of the killed processes", || {
        remaining.retain(Process::is_alive);
        for namespace in namespaces {
            let mut found = namespace.processes()?;
            found.retain(|process| !remaining.contains(process));
            remaining.append(&mut found);
        }
        for process in &remaining {
            signal(*process, Signal::KILL)?;
        }
        ensure!(remaining.is_empty(), "still running: {remaining:?}");
        Ok(())
    })
}
