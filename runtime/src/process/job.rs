//! Processes that cannot outlive their caller.

use crate::clock::{Clock, timeout};
use futures::future::{join, try_join3};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

/// Bytes of standard output that are kept.
pub const MAX_STDOUT_BYTES: u64 = 8 << 20;
/// Bytes of standard error that are kept.
const MAX_STDERR_BYTES: u64 = 256 << 10;

/// The result of a program that has ended.
pub struct Output {
    /// How it ended.
    pub status: ExitStatus,
    /// The beginning of its standard output.
    pub stdout: String,
    /// True if the standard output exceeded [`MAX_STDOUT_BYTES`].
    pub is_cut: bool,
    /// The beginning of its standard error.
    pub stderr: String,
}

/// Runs `command` to its end, with `input` as its standard input. `spawn` is [`Command::spawn`], or starts it in a
/// sandbox.
///
/// Dropping the future kills the process, so [`timeout`] bounds its time.
///
/// # Errors
///
/// Returns an error if the program cannot be started, its output cannot be read, or it succeeds although `input` could
/// not be written.
pub async fn output(
    command: &mut Command,
    input: &[u8],
    spawn: impl FnOnce(&mut Command) -> io::Result<Child>,
) -> io::Result<Output> {
    let stdin = if input.is_empty() {
        Stdio::null()
    } else {
        Stdio::piped()
    };
    command.stdin(stdin).kill_on_drop(true);
    let mut child = spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let stdout = read_bounded(child.stdout.take(), MAX_STDOUT_BYTES);
    let stderr = read_bounded(child.stderr.take(), MAX_STDERR_BYTES);
    let stdin = child.stdin.take();
    let write = async move {
        match stdin {
            Some(mut stdin) => stdin.write_all(input).await,
            None => Ok(()),
        }
    };
    let (written, ended) = join(write, try_join3(child.wait(), stdout, stderr)).await;
    let (status, (stdout, is_cut), (stderr, _)) = ended?;
    // A program that fails may not read its input, and its own message says more than a broken pipe.
    if status.success() {
        written?;
    }
    Ok(Output {
        status,
        stdout,
        is_cut,
        stderr,
    })
}

/// Reads `pipe` to its end. Returns the first `limit` bytes, and whether there were more.
async fn read_bounded(pipe: Option<impl AsyncRead + Unpin>, limit: u64) -> io::Result<(String, bool)> {
    let mut pipe = pipe.ok_or_else(|| io::Error::other("its output is not a pipe"))?;
    let mut bytes = Vec::new();
    (&mut pipe).take(limit).read_to_end(&mut bytes).await?;
    let rest = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), rest > 0))
}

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

    #[tokio::test]
    async fn input_larger_than_a_pipe_neither_blocks_nor_hides_a_failure() {
        let input = "x".repeat(1 << 20);
        let run = async |program: &str| output(&mut Command::new(program), input.as_bytes(), Command::spawn).await;
        assert_eq!(run("cat").await.unwrap().stdout, input);
        assert!(!run("false").await.unwrap().status.success());
        assert!(run("true").await.is_err());
    }
}
