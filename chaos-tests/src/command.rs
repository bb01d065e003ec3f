//! Checks the exit status of commands.

use anyhow::{Context as _, Result, bail};
use std::process::Output;

/// Number of output lines included in the error of a failed command.
const ERROR_CONTEXT_LINES: usize = 30;

/// Returns the standard output of a successful command, or an error with the end of its output.
pub(crate) fn checked_stdout(what: &str, output: Output) -> Result<String> {
    if output.status.success() {
        return String::from_utf8(output.stdout).context("the output is not UTF-8");
    }
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let shown = lines[lines.len().saturating_sub(ERROR_CONTEXT_LINES)..].join("\n");
    bail!("`{what}` failed with {}:\n{shown}", output.status)
}
