//! Runs commands and checks their exit status.

use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, Result, bail, ensure};

/// Number of output lines included in the error of a failed command.
const ERROR_CONTEXT_LINES: usize = 60;

/// Extension of [`Command`] that runs it to its end.
pub trait Run {
    /// Runs the command, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error with the command line and the end of the output if it fails.
    fn run(&mut self) -> Result<String>;

    /// Runs a command that must fail, and returns its standard output and standard error.
    ///
    /// # Errors
    ///
    /// Returns an error if it succeeds or cannot be started.
    fn run_failing(&mut self) -> Result<String>;

    /// Sets the content of the command's standard input.
    ///
    /// # Errors
    ///
    /// Returns an error if the temporary file cannot be written.
    fn input(&mut self, content: impl AsRef<[u8]>) -> Result<&mut Self>;
}

impl Run for Command {
    fn run(&mut self) -> Result<String> {
        let (line, output) = execute(self)?;
        checked_stdout(&line, output)
    }

    fn run_failing(&mut self) -> Result<String> {
        let (line, output) = execute(self)?;
        ensure!(!output.status.success(), "`{line}` succeeded:\n{}", all_text(&output));
        Ok(all_text(&output))
    }

    fn input(&mut self, content: impl AsRef<[u8]>) -> Result<&mut Self> {
        let mut file = tempfile::tempfile()?;
        file.write_all(content.as_ref())?;
        file.rewind()?;
        Ok(self.stdin(file))
    }
}

/// Returns the standard output of the command `what`, which has run by other means than [`Run`], such as tokio.
///
/// # Errors
///
/// Returns an error with the end of the output if the command has failed.
pub fn checked_stdout(what: &str, output: Output) -> Result<String> {
    if output.status.success() {
        return String::from_utf8(output.stdout).context("the output is not UTF-8");
    }
    let text = all_text(&output);
    let lines = Vec::from_iter(text.lines());
    let shown = lines[lines.len().saturating_sub(ERROR_CONTEXT_LINES)..].join("\n");
    bail!("`{what}` failed with {}:\n{shown}", output.status)
}

/// Runs `command`, and returns its command line and its output.
fn execute(command: &mut Command) -> Result<(String, Output)> {
    let program = Path::new(command.get_program()).file_name();
    let words = program.into_iter().chain(command.get_args());
    let line = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");
    let output = command.output().with_context(|| format!("start `{line}`"))?;
    Ok((line, output))
}

fn all_text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unexpected_exit_status_is_an_error() -> Result<()> {
        let mut sh = Command::new("sh");
        let failing = "echo out; echo err >&2; exit 3";
        assert_eq!(sh.input("echo out; echo err >&2")?.run()?, "out\n");
        assert_eq!(sh.input(failing)?.run_failing()?, "out\nerr\n");
        let error = sh.input(failing)?.run().unwrap_err();
        assert_eq!(error.to_string(), "`sh` failed with exit status: 3:\nout\nerr");
        assert!(sh.input("true")?.run_failing().is_err());
        assert!(Command::new("/nonexistent").run_failing().is_err());
        Ok(())
    }
}
