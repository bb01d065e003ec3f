//! Scheduling priorities for benchmark threads. Load generators, servers and monitors share CPUs, so their priorities
//! determine what is measured.

use rustix::thread::gettid;
use std::process::{Command, Stdio};

/// Scheduling priority of a thread, applied with `chrt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedPriority {
    /// Highest real-time priority, for threads that only read the clock.
    Monitor,
    /// Real-time priority. The thread runs immediately, as if it had its own machine.
    RealTime,
    /// Idle priority. The thread runs only while no other thread is runnable.
    Idle,
}

impl SchedPriority {
    /// Applies the priority to the calling thread. Returns false if `chrt` is missing or not permitted.
    pub fn apply(self) -> bool {
        let args = match self {
            Self::Monitor => ["--fifo", "--pid", "2"],
            Self::RealTime => ["--fifo", "--pid", "1"],
            Self::Idle => ["--idle", "--pid", "0"],
        };
        let mut command = Command::new("chrt");
        command.args(args).arg(gettid().to_string()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    }
}
