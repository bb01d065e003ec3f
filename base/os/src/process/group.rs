//! Process groups that cannot outlive their caller.

use hanse_base::clock::{Clock, timeout};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};

/// A process group, which is killed on drop.
///
/// Its leader is a shell that reads from a pipe, and kills the group when the pipe is closed. The kernel closes it
/// however this process ends. Unlike `PR_SET_PDEATHSIG`, this also reaches the children of a program.
pub struct Group {
    /// It is not reaped before the drop, so no other group can get the same ID.
    leader: Child,
}

impl Group {
    /// Starts a group, and makes `command` run in it.
    ///
    /// # Errors
    ///
    /// Returns an error if `/bin/sh` cannot be started.
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "read -r line; kill -s KILL 0"]).env_clear();
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let leader = shell.process_group(0).spawn()?;
        command.process_group(pid(&leader)?.as_raw_nonzero().get());
        Ok(Self { leader })
    }

    /// Sends SIGINT to `child` alone, and kills the group when the child has ended or `grace` has passed.
    ///
    /// # Errors
    ///
    /// Returns an error if waiting for the child fails.
    pub async fn interrupt(self, mut child: Child, grace: Duration, clock: &dyn Clock) -> io::Result<ExitStatus> {
        if let Err(error) = pid(&child).and_then(|pid| Ok(kill_process(pid, Signal::INT)?)) {
            tracing::warn!(%error, "cannot interrupt a program");
        }
        if timeout(clock, grace, child.wait()).await.is_err() {
            tracing::warn!("a program did not stop after an interrupt, and is killed");
        }
        drop(self);
        child.wait().await
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Err(error) = pid(&self.leader).and_then(|id| Ok(kill_process_group(id, Signal::KILL)?)) {
            tracing::warn!(%error, "cannot kill a process group");
        }
    }
}

fn pid(child: &Child) -> io::Result<Pid> {
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    pid.ok_or_else(|| io::Error::other("the process has ended"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::output;

    #[tokio::test]
    async fn group_ends_when_its_pipe_is_closed() {
        let mut command = Command::new("/bin/sh");
        let mut group = Group::start(command.args(["-c", "sleep 600 & sleep 600"])).unwrap();
        // The output ends only when the background process has ended too.
        let ended = output(&mut command, &[], |command| {
            command.spawn().inspect(|_| group.leader.stdin = None)
        });
        assert!(!ended.await.unwrap().status.success());
    }
}
