//! Checks what commands print.

use anyhow::{Result, bail, ensure};
use hanse_testkit::blocking::eventually;
use std::fmt::Debug;

/// Checks that `result` is an error that contains `expected`, and returns its message.
///
/// # Errors
///
/// Returns an error for a success or another failure. A match in the command line does not count.
pub fn ensure_fails<T: Debug>(result: Result<T>, expected: &str) -> Result<String> {
    let error = match result {
        Ok(value) => bail!("expected an error with {expected:?}, but got {value:?}"),
        Err(error) => format!("{error:#}"),
    };
    let message = error.split_once("` failed with ").map_or(&*error, |(_, rest)| rest);
    ensure!(message.contains(expected), "expected {expected:?} in: {error}");
    Ok(message.to_owned())
}

/// Waits until `read` returns exactly `expected`.
///
/// # Errors
///
/// Returns the last output on timeout.
pub fn wait_for_output(expected: &str, mut read: impl FnMut() -> Result<String>) -> Result<()> {
    eventually(&format!("the output {expected:?}"), || {
        let actual = read()?;
        ensure!(actual == expected, "{actual:?}");
        Ok(())
    })
}

/// Waits until the output of `read` contains `expected`.
///
/// # Errors
///
/// Returns the last output on timeout.
pub fn wait_for_text(expected: &str, mut read: impl FnMut() -> Result<String>) -> Result<()> {
    eventually(&format!("the text {expected:?}"), || {
        let actual = read()?;
        ensure!(actual.contains(expected), "{actual}");
        Ok(())
    })
}
