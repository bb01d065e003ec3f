//! Finds the processes of an installation by their PID files and command lines.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hanse_testkit::{blocking, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Child;

/// A process, identified by its PID and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Process ID.
    pub pid: i32,
    /// Start time, in clock ticks since boot.
    pub start: u64,
}

impl Process {
    /// Returns true if the process is still running.
    pub fn is_alive(&self) -> bool {
        stat(self.pid).is_some_and(|(exited, start)| start == self.start && !exited)
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    ///
    /// Returns an error if the process had already exited or does not exit in time.
    pub fn kill(&self) -> Result<()> {
        if !self.is_alive() {
            bail!("process {} has already exited", self.pid);
        }
        let pid = Pid::from_raw(self.pid).ok_or_else(|| anyhow!("invalid PID"))?;
        kill_process(pid, Signal::KILL).with_context(|| format!("kill -9 {}", self.pid))?;
        blocking::eventually(&format!("process {} to exit", self.pid), || !self.is_alive())
    }

    /// Sends SIGSTOP. The process's connections stay open, so its peers notice only its silence.
    ///
    /// # Errors
    ///
    /// Returns an error if the process has exited.
    pub fn pause(&self) -> Result<()> {
        ensure!(self.is_alive(), "process {} has already exited", self.pid);
        let pid = Pid::from_raw(self.pid).ok_or_else(|| anyhow!("invalid PID"))?;
        kill_process(pid, Signal::STOP).with_context(|| format!("kill -STOP {}", self.pid))
    }

    /// Sends SIGCONT, which ends a [pause](Self::pause).
    ///
    /// # Errors
    ///
    /// Returns an error if the process has exited.
    pub fn resume(&self) -> Result<()> {
        ensure!(self.is_alive(), "process {} has already exited", self.pid);
        let pid = Pid::from_raw(self.pid).ok_or_else(|| anyhow!("invalid PID"))?;
        kill_process(pid, Signal::CONT).with_context(|| format!("kill -CONT {}", self.pid))
    }
}

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot stop process {}: {error}", self.0.id());
        }
    }
}

/// Sends SIGTERM to all `children` and waits for them to exit.
///
/// # Errors
///
/// Returns an error if any of them does not exit in time. Those are killed.
pub async fn stop(children: Vec<Child>) -> Result<()> {
    let mut children = Vec::from_iter(children.into_iter().map(Background));
    for Background(child) in &children {
        kill_process(Pid::from_child(child), Signal::TERM).context("stop a process")?;
    }
    eventually("processes to exit after SIGTERM", async move || {
        for Background(child) in &mut children {
            ensure!(child.try_wait()?.is_some(), "process {} is running", child.id());
        }
        Ok(())
    })
    .await
}

/// Reads from `/proc/PID/stat` (proc(5)) whether a process has exited, and its start time. A process whose main thread
/// is a zombie keeps its ports until its last thread exits.
fn stat(pid: i32) -> Option<(bool, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_whitespace();
    let state = fields.next()?.chars().next()?;
    let threads: u64 = fields.nth(16)?.parse().ok()?;
    Some((matches!(state, 'Z' | 'X') && threads <= 1, fields.nth(1)?.parse().ok()?))
}

/// Reads a process from the JSON file at `path`. The PID is under the key `pid`, and `start` is the key of the start
/// time.
///
/// # Errors
///
/// Returns an error if the file is unreadable or lacks either key.
pub fn read_pid_file(path: &Path, start: &str) -> Result<Process> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let record: Value = serde_json::from_str(&text).with_context(|| format!("read {}", path.display()))?;
    let pid = record["pid"].as_i64().and_then(|n| i32::try_from(n).ok());
    let start = record[start].as_u64();
    pid.zip(start)
        .map(|(pid, start)| Process { pid, start })
        .ok_or_else(|| anyhow!("{} names no process: {text}", path.display()))
}

/// Returns the running tenant processes of the agent with the data directory `agent`, keyed by `<tenant>/<name>`.
///
/// # Errors
///
/// Returns an error if a directory entry cannot be read.
pub fn tenant_processes(agent: &Path) -> Result<BTreeMap<String, Process>> {
    let mut found = BTreeMap::new();
    let Ok(tenants) = fs::read_dir(agent.join("tenants")) else {
        return Ok(found);
    };
    for tenant in tenants {
        let tenant = tenant?.path();
        let Ok(records) = fs::read_dir(tenant.join("run")) else {
            continue;
        };
        for record in records {
            let path = record?.path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            if path.extension().is_some_and(|e| e == "json")
                && let Ok(process) = read_pid_file(&path, "start_ticks")
                && process.is_alive()
            {
                let id = tenant.file_name().unwrap_or_default().to_string_lossy().into_owned();
                found.insert(format!("{id}/{name}"), process);
            }
        }
    }
    Ok(found)
}

/// Returns every process whose command line contains `text`, such as a home directory, together with that command line.
///
/// The path of the standard output counts as part of the command line, as in a shell. It is all that ties a tenant's
/// process to a home directory, because the files in its arguments are in the agent's shared directory.
pub fn find_by_cmdline(text: &str) -> Vec<(Process, String)> {
    let mut found = Vec::new();
    let Ok(entries) = fs::read_dir("/proc") else {
        return found;
    };
    for entry in entries.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else {
            continue;
        };
        let Ok(line) = fs::read(entry.path().join("cmdline")) else {
            continue;
        };
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        let output = fs::read_link(entry.path().join("fd/1")).unwrap_or_default();
        if (line.contains(text) || output.to_string_lossy().contains(text))
            && let Some((false, start)) = stat(pid)
        {
            found.push((Process { pid, start }, line));
        }
    }
    found
}
