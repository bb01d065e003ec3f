//! Processes that cannot outlive their caller.

use futures::future::{join, try_join3};
use std::io;
use std::process::{ExitStatus, Stdio};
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
/// Dropping the future kills the process, so [`hanse_base::clock::timeout`] bounds its time.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn input_larger_than_a_pipe_neither_blocks_nor_hides_a_failure() {
        let input = "x".repeat(1 << 20);
        let run = async |program: &str| output(&mut Command::new(program), input.as_bytes(), Command::spawn).await;
        assert_eq!(run("cat").await.unwrap().stdout, input);
        assert!(!run("false").await.unwrap().status.success());
        assert!(run("true").await.is_err());
    }
}
