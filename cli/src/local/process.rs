//! Process identity that is safe against PID reuse.
//!
//! After a crash, another process may have the same PID. A process is therefore identified by PID, start time and boot
//! ID, and signals are sent through a pidfd.

use crate::error::{Error, ErrorClass, Result};
use hanse_runtime::clock::Clock;
use hanse_runtime::procfs::{self, ProcessState};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Interval for polling whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time to wait for a process to exit after SIGKILL. Only the kernel can delay it.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Unique identity of a process, which may have exited since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    /// Process ID.
    pub(crate) pid: i32,
    /// Start time in clock ticks since boot: field 22 of `/proc/PID/stat`, see proc(5).
    pub(crate) start: u64,
    /// Contents of `/proc/sys/kernel/random/boot_id`.
    pub(crate) boot: String,
}

impl ProcessIdentity {
    /// Returns the identity of the process that currently has `pid`, or `None` if there is none or it is a zombie.
    pub(crate) fn from_pid(pid: i32) -> Option<Self> {
        let (state, identity) = Self::inspect(pid)?;
        (state != ProcessState::Exited).then_some(identity)
    }

    fn inspect(pid: i32) -> Option<(ProcessState, Self)> {
        let stat = procfs::stat(pid).ok()??;
        let (start, boot) = (stat.start_ticks, procfs::boot_id().unwrap_or_default());
        Some((stat.state, Self { pid, start, boot }))
    }

    /// Returns the identity of the current process.
    pub(crate) fn current() -> Option<Self> {
        i32::try_from(std::process::id()).ok().and_then(Self::from_pid)
    }

    /// Returns true if the process is exiting and still holds its ports.
    pub(crate) fn is_exiting(&self) -> bool {
        Self::inspect(self.pid).is_some_and(|(state, current)| state == ProcessState::Exiting && current == *self)
    }

    /// Waits, for a bounded time, while the process [is exiting](Self::is_exiting).
    pub(crate) async fn wait_while_exiting(&self, clock: &dyn Clock) {
        if self.is_exiting() {
            let _exited = self.wait(clock, KILL_TIMEOUT).await;
        }
    }

    /// Returns true if the process has not fully exited, and so may still hold ports.
    pub(crate) fn is_alive(&self) -> bool {
        Self::from_pid(self.pid).as_ref() == Some(self)
    }

    /// Sends `signal`. Returns `false` if the process no longer exists.
    pub(crate) fn signal(&self, signal: Signal) -> Result<bool> {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return Ok(false);
        };
        let sent = match pidfd_open(pid, PidfdFlags::empty()) {
            // The pidfd refers to whichever process has the PID now, so verify the identity after opening it.
            Ok(fd) if self.is_alive() => pidfd_send_signal(fd, signal),
            Ok(_) | Err(Errno::SRCH) => return Ok(false),
            // The kernel has no pidfd support, so a short race remains.
            Err(Errno::NOSYS) if self.is_alive() => kill_process(pid, signal),
            Err(Errno::NOSYS) => return Ok(false),
            Err(error) => Err(error),
        };
        match sent {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(error) => Err(Error::failed(format!("cannot signal process {}: {error}", self.pid))
                .with_hint("if it belongs to another user, run the command as that user")),
        }
    }

    /// Sends SIGTERM, waits for `grace`, and then sends SIGKILL. Returns `false` if the process had already exited.
    pub(crate) async fn stop(&self, clock: &dyn Clock, grace: Duration) -> Result<bool> {
        if !self.signal(Signal::TERM)? {
            return Ok(false);
        }
        if self.wait(clock, grace).await {
            return Ok(true);
        }
        self.kill(clock).await
    }

    /// Sends SIGKILL and waits for the exit. Returns `false` if the process had already exited.
    pub(crate) async fn kill(&self, clock: &dyn Clock) -> Result<bool> {
        if !self.signal(Signal::KILL)? {
            return Ok(false);
        }
        if self.wait(clock, KILL_TIMEOUT).await {
            return Ok(true);
        }
        let message = format!("process {} did not exit after SIGKILL", self.pid);
        Err(Error::new(ErrorClass::TimedOut, message)
            .with_hint("it is blocked in the kernel: check the disk and `dmesg`"))
    }

    /// Waits for the process to exit. Returns `false` if it is still alive after `timeout`.
    pub(crate) async fn wait(&self, clock: &dyn Clock, timeout: Duration) -> bool {
        let deadline = clock.mono() + timeout;
        while self.is_alive() {
            if clock.mono() >= deadline {
                return false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::clock::SystemClock;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    #[test]
    fn identity_depends_on_start_time_and_boot_id() {
        let own = ProcessIdentity::current().unwrap();
        assert!(own.is_alive());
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
            assert!(!other.is_alive());
            // If only the PID were compared, this would kill the test.
            assert!(!other.signal(Signal::KILL).unwrap());
        }
    }

    #[tokio::test]
    async fn process_ignoring_sigterm_is_killed_and_zombie_is_not_alive() {
        let mut child = Command::new("sh")
            .args(["-c", "trap '' TERM; echo ready; while :; do sleep 1; done"])
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line).unwrap();
        let identity = ProcessIdentity::from_pid(i32::try_from(child.id()).unwrap()).unwrap();
        let clock = SystemClock::new();
        assert!(identity.stop(&clock, Duration::from_millis(100)).await.unwrap());
        assert!(!identity.is_alive(), "a zombie process must not count as alive");
        assert!(!identity.stop(&clock, Duration::ZERO).await.unwrap());
        child.wait().unwrap();
        assert!(!identity.signal(Signal::TERM).unwrap());
    }
}
