//! Collects the names of failed tests from the output of a test runner, for the record.
//!
//! A JUnit report would not do: not every runner writes one, and suites that run side by side share nextest's.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Runs a test runner and shows its output. Adds each failed test to `failures`, and fails if the runner does.
pub(super) fn run_and_collect(runner: &mut Command, failures: &mut Vec<String>) -> Result<()> {
    let (reader, writer) = std::io::pipe().context("create a pipe")?;
    runner.env("CARGO_TERM_COLOR", "never").env("FORCE_COLOR", "0");
    runner
        .stdout(writer.try_clone().context("create a pipe")?)
        .stderr(writer);
    let mut child = runner.spawn().context("start the tests")?;
    // `runner` still owns the write ends of the pipe. Close them, or the read below never ends.
    runner.stdout(Stdio::null()).stderr(Stdio::null());

    for line in BufReader::new(reader).split(b'\n') {
        let line = line.context("read the test output")?;
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        if let Some(test) = failed_test(&line)
            && !failures.contains(&test)
        {
            failures.push(test);
        }
    }

    let status = child.wait().context("wait for the tests")?;
    ensure!(status.success(), "the tests failed ({status})");
    Ok(())
}

/// Returns the test that `line` reports as failed, in the format of nextest, Playwright, Go or `e2e/pod/steps.sh`.
pub(super) fn failed_test(line: &str) -> Option<String> {
    match Vec::from_iter(line.split_whitespace()).as_slice() {
        [status, time, .., test] if is_nextest_failure(status) && time.starts_with('[') => Some((*test).to_owned()),
        ["✘", _number, title @ .., _time] => Some(title.join(" ")),
        ["---", "FAIL:", test, _time] => Some((*test).to_owned()),
        [.., "the", "step", step, "has", "failed"] => Some(format!("step {step}")),
        _ => None,
    }
}

fn is_nextest_failure(status: &str) -> bool {
    status.contains("FAIL") || status.starts_with("SIG") || ["TIMEOUT", "FL+LK"].contains(&status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_test_is_collected_once() {
        let output = "
            PASS [   0.100s] (1/4) hanse-e2e::it a::passes
            SLOW [>120.000s] (───) hanse-e2e::it a::slow
            FAIL [   1.000s] (2/4) hanse-e2e::it a::fails
         TIMEOUT [1200.000s] (3/4) hanse-e2e::it a::hangs
         SIGABRT [   1.000s] (4/4) hanse-e2e::it a::aborts
            FAIL [   1.000s] (2/4) hanse-e2e::it a::fails
          ✓  1 e2e/a.spec.ts:3:1 › signs in (1.0s)
          ✘  2 e2e/a.spec.ts:9:1 › signs out (1.0s)
        --- PASS: TestKVGet (0.10s)
        --- FAIL: TestKVPut (0.10s)
        error: the step upgrade has failed";
        let mut runner = Command::new("sh");
        runner.args(["-c", "echo \"$0\" >&2; exit 1", output]);

        let mut failures = Vec::new();
        run_and_collect(&mut runner, &mut failures).unwrap_err();

        let expected = [
            "a::fails",
            "a::hangs",
            "a::aborts",
            "e2e/a.spec.ts:9:1 › signs out",
            "TestKVPut",
            "step upgrade",
        ];
        assert_eq!(failures, expected);
    }
}
