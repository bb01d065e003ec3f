//! Finds and stops processes that need not be children of the caller, safely against the reuse of PIDs.

use crate::procfs::{self, ProcessState};
use hanse_base::clock::Clock;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, kill_process_group, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;

/// Interval for polling whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time to wait for a process to exit after SIGKILL. Only the kernel can delay it.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The recipients of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The process alone.
    Process,
    /// The process group that it leads.
    Group,
}

/// Unique identity of a process, which may have exited since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    /// Process ID.
    pub pid: i32,
    /// Start time in clock ticks since boot.
    pub start: u64,
    /// ID of the boot in which the process was started.
    pub boot: String,
}

impl ProcessIdentity {
    /// Returns the identity of the process that has `pid` now, if `/proc` shows one.
    pub fn of(pid: u32) -> Option<Self> {
        let pid = i32::try_from(pid).ok()?;
        let start = procfs::stat(pid).ok()??.start_ticks;
        let boot = procfs::boot_id().ok()?;
        Some(Self { pid, start, boot })
    }

    /// Returns the state of the process. It has exited if another one has its PID.
    ///
    /// # Errors
    ///
    /// Returns an error if `/proc` cannot be read.
    pub fn state(&self) -> io::Result<ProcessState> {
        if procfs::boot_id()? != self.boot {
            return Ok(ProcessState::Exited);
        }
        let stat = procfs::stat(self.pid)?.filter(|stat| stat.start_ticks == self.start);
        Ok(stat.map_or(ProcessState::Exited, |stat| stat.state))
    }

    /// Returns true if the process has not fully exited, and so may still hold ports.
    ///
    /// # Errors
    ///
    /// Returns an error if `/proc` cannot be read.
    pub fn is_alive(&self) -> io::Result<bool> {
        Ok(self.state()? != ProcessState::Exited)
    }

    /// Sends SIGTERM, and SIGKILL after `grace`, and waits for the exit. With a zero `grace`, sends only SIGKILL.
    /// Returns false if the process had already exited.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::TimedOut`] if the process survives SIGKILL, and another error if a signal cannot be
    /// sent or `/proc` cannot be read.
    pub async fn stop(&self, scope: Scope, grace: Duration, clock: &dyn Clock) -> io::Result<bool> {
        let was_alive = self.is_alive()?;
        for (signal, limit) in [(Signal::TERM, grace), (Signal::KILL, KILL_TIMEOUT)] {
            if !limit.is_zero() && (!self.signal(scope, signal)? || self.wait(limit, clock).await?) {
                return Ok(was_alive);
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Waits for the process to exit. Returns false if it is still alive after `limit`.
    ///
    /// # Errors
    ///
    /// Returns an error if `/proc` cannot be read.
    pub async fn wait(&self, limit: Duration, clock: &dyn Clock) -> io::Result<bool> {
        let deadline = clock.mono() + limit;
        while self.is_alive()? {
            if clock.mono() >= deadline {
                return Ok(false);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// Sends `signal`. Returns false if the process has exited.
    fn signal(&self, scope: Scope, signal: Signal) -> io::Result<bool> {
        if let (Scope::Group, Some(pid)) = (scope, Pid::from_raw(self.pid))
            && self.is_alive()?
            && was_sent(kill_process_group(pid, signal))?
        {
            return Ok(true);
        }
        // This includes a process that is not yet the leader of its group.
        signal_if(self.pid, signal, || self.is_alive())
    }
}

/// Sends `signal` to the process `pid` if it exists and `matches` holds, and returns true if it did. The process is
/// pinned with a pidfd before the check, so that no later owner of the PID is hit.
///
/// # Errors
///
/// Returns an error if `matches` fails or the signal cannot be sent.
pub fn signal_if(pid: i32, signal: Signal, matches: impl FnOnce() -> io::Result<bool>) -> io::Result<bool> {
    let Some(pid) = Pid::from_raw(pid) else {
        return Ok(false);
    };
    let pidfd = pidfd_open(pid, PidfdFlags::empty());
    if !matches()? {
        return Ok(false);
    }
    was_sent(match pidfd {
        Ok(pidfd) => pidfd_send_signal(pidfd, signal),
        // The kernel has no pidfd support, so a short race remains.
        Err(Errno::NOSYS) => kill_process(pid, signal),
        Err(error) => Err(error),
    })
}

fn was_sent(result: Result<(), Errno>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(Errno::SRCH) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    #[test]
    fn identity_depends_on_start_time_and_boot_id() {
        let own = ProcessIdentity::of(std::process::id()).unwrap();
        assert!(own.is_alive().unwrap());
        for other in [
            ProcessIdentity {
                start: own.start + 1,
                ..own.clone()
            },
            ProcessIdentity {
                boot: "x".into(),
                ..own.clone()
            },
        ] {
            assert!(!other.is_alive().unwrap());
            // If only the PID were compared, this would kill the test.
            assert!(!other.signal(Scope::Process, Signal::KILL).unwrap());
        }
    }

    #[tokio::test]
    async fn process_ignoring_sigterm_is_killed_and_zombie_is_not_alive() {
        let mut child = Command::new("sh")
            .args(["-c", "trap '' TERM; echo ready; exec sleep 600"])
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line).unwrap();
        let identity = ProcessIdentity::of(child.id()).unwrap();
        let clock = SystemClock::new();
        assert!(
            identity
                .stop(Scope::Process, Duration::from_millis(100), &clock)
                .await
                .unwrap()
        );
        assert!(
            !identity.is_alive().unwrap(),
            "a zombie process must not count as alive"
        );
        assert!(!identity.stop(Scope::Process, Duration::ZERO, &clock).await.unwrap());
        child.wait().unwrap();
        assert!(!identity.signal(Scope::Process, Signal::TERM).unwrap());
    }
}
