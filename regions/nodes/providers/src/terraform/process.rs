//! Runs a program in a process group that cannot outlive the server.

use crate::provider::ProviderError;
use futures::future::BoxFuture;
use hanse_base::clock::{Clock, timeout};
use hanse_os::process::Group;
use hanse_os::sandbox::{JobAccess, JobSandbox};
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

/// Time between SIGINT and SIGKILL, in which OpenTofu stops its plugins and saves the state.
const STOP_GRACE: Duration = Duration::from_secs(30);
/// Time to wait for the end of the output after the program has ended. A daemon may have inherited the pipe.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of a line in bytes. A longer one is omitted, because cutting it could leave a part of a secret.
const MAX_LINE_BYTES: u64 = 256 << 10;
const OMITTED_LINE: &str = "(a line that is too long was omitted)";

/// The sandbox of a program and what it allows, or `None` for an unconfined provider.
type Confinement<'a> = Option<(&'a JobSandbox, &'a JobAccess)>;

/// Receives the lines that a program prints.
pub(super) trait LineSink: Send {
    fn push(&mut self, line: &str);
}

/// Runs `command`, and passes its standard output and standard error to `sink`.
///
/// When `stop` completes, the program is interrupted, and that error is returned. When the program ends or this future
/// is dropped, all processes that remain in its group are killed.
pub(super) async fn run(
    command: Command,
    confinement: Confinement<'_>,
    stop: BoxFuture<'_, ProviderError>,
    clock: &dyn Clock,
    sink: &mut dyn LineSink,
) -> Result<ExitStatus, ProviderError> {
    let (group, child, output) = spawn(command, confinement).map_err(process_error)?;
    let mut reading = pin!(read_lines(output, sink));
    let mut waiting = pin!(wait(group, child, stop, clock));
    tokio::select! {
        read = &mut reading => {
            let status = waiting.await?;
            read.map(|()| status).map_err(process_error)
        }
        status = &mut waiting => {
            let read = timeout(clock, DRAIN_TIMEOUT, reading).await.unwrap_or(Ok(()));
            read.map_err(process_error).and(status)
        }
    }
}

/// Starts the program. It takes the command, whose copies of the pipe would otherwise keep the output open.
fn spawn(mut command: Command, confinement: Confinement<'_>) -> io::Result<(Group, Child, pipe::Receiver)> {
    let group = Group::start(&mut command)?;
    let (reader, writer) = io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let child = match confinement {
        Some((sandbox, access)) => sandbox.spawn(&mut command, access)?,
        None => command.spawn()?,
    };
    Ok((group, child, pipe::Receiver::from_owned_fd(reader.into())?))
}

async fn wait(
    group: Group,
    mut child: Child,
    stop: BoxFuture<'_, ProviderError>,
    clock: &dyn Clock,
) -> Result<ExitStatus, ProviderError> {
    let reason = tokio::select! {
        status = child.wait() => return status.map_err(process_error),
        reason = stop => reason,
    };
    // Only the program gets the signal. If its plugins got it too, they could end before they report a new resource.
    group.interrupt(child, STOP_GRACE, clock).await.map_err(process_error)?;
    Err(reason)
}

async fn read_lines(output: impl AsyncRead + Unpin, sink: &mut dyn LineSink) -> io::Result<()> {
    let mut output = BufReader::new(output);
    let mut line = Vec::new();
    let mut is_omitting = false;
    loop {
        line.clear();
        let size = (&mut output).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await?;
        if size == 0 {
            return Ok(());
        }
        let is_cut = size as u64 == MAX_LINE_BYTES && line.last() != Some(&b'\n');
        match (is_omitting, is_cut) {
            (false, false) => sink.push(String::from_utf8_lossy(&line).trim_end()),
            (false, true) => sink.push(OMITTED_LINE),
            (true, _) => {}
        }
        is_omitting = is_cut;
    }
}

fn process_error(error: io::Error) -> ProviderError {
    ProviderError::Failed(format!("cannot run a program on the server: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use hanse_base::clock::testing::ManualClock;
    use tokio::sync::mpsc;

    impl LineSink for Vec<String> {
        fn push(&mut self, line: &str) {
            Vec::push(self, line.to_owned());
        }
    }

    impl LineSink for mpsc::Sender<String> {
        fn push(&mut self, line: &str) {
            self.try_send(line.to_owned()).unwrap();
        }
    }

    fn shell(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn long_line_is_omitted_completely() {
        let output = format!("first\n{}secret\nlast", "x".repeat(600 << 10));
        let mut lines: Vec<String> = Vec::new();
        read_lines(output.as_bytes(), &mut lines).await.unwrap();
        assert_eq!(lines, ["first", OMITTED_LINE, "last"]);
    }

    #[tokio::test]
    async fn program_that_ignores_the_interrupt_is_killed_after_the_grace_period() {
        let clock = ManualClock::default();
        let (mut sink, mut lines) = mpsc::channel::<String>(8);
        let command = shell("trap 'echo interrupted' INT; echo ready; while :; do sleep 600 & wait; done");
        let stop = clock.sleep(Duration::from_secs(1)).map(|()| ProviderError::Cancelled);
        let steps = async {
            assert_eq!(lines.recv().await.unwrap(), "ready");
            clock.advance(Duration::from_secs(1));
            assert_eq!(lines.recv().await.unwrap(), "interrupted");
            clock.advance(STOP_GRACE);
        };
        let (result, ()) = tokio::join!(run(command, None, stop.boxed(), &clock, &mut sink), steps);
        assert_eq!(result, Err(ProviderError::Cancelled));
    }
}
