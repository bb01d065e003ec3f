//! Runs etcd's own end-to-end tests against `hanse store`. `docs/guides/etcd.md` explains which tests are excluded.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::failures::failed_test;
use crate::build::{self, Profile};
use crate::cargo;
use crate::tools::{cache, go, programs};

/// `go test -run` pattern of the tests that must pass.
const REQUIRED_TESTS: &str = "^Test(Alarm.*|Compact|DefragOnline|Endpoint.*|VerifyHashKV.*|KV.*|Lease.*|Member.*|Status|Txn.*|WaitLeader.*|Watch)$";

/// Runs the tests that match `pattern`, or the required tests, and adds those that fail to `failures`.
pub(super) fn run(pattern: Option<&str>, failures: &mut Vec<String>) -> Result<()> {
    let suite = programs::etcd_suite()?;
    let hanse = build::under_test(Profile::Dev)?;

    let work_dir = cargo::target_dir()?.join("e2e-etcd");
    let bin = work_dir.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
    cache::relink(&bin.join("etcdctl"), &programs::etcdctl()?)?;
    cache::relink(&bin.join("etcdutl"), &programs::etcdutl()?)?;

    let wrapper = bin.join("etcd");
    let script = format!("#!/bin/sh\nexec '{}' store \"$@\"\n", hanse.display());
    fs::write(&wrapper, script).context("write the etcd wrapper")?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).context("make the etcd wrapper executable")?;

    let certificates = go::module_dir("etcd-suite", "go.etcd.io/etcd/tests/v3")?.join("fixtures");
    let mut tests = Command::new(suite);
    tests.current_dir(&work_dir).args(["-test.v", "-test.timeout=60m"]);
    tests.arg(format!("-test.run={}", pattern.unwrap_or(REQUIRED_TESTS)));
    tests.arg("-bin-dir").arg(&bin).arg("-cert-dir").arg(certificates);
    run_and_log(&mut tests, &work_dir.join("log"), failures)
}

/// Prints each test's result as it finishes, and writes the full output to `log`.
fn run_and_log(tests: &mut Command, log: &Path, failures: &mut Vec<String>) -> Result<()> {
    let mut file = fs::File::create(log).with_context(|| format!("create {}", log.display()))?;
    let mut child = tests.stdout(Stdio::piped()).spawn().context("start etcd's tests")?;
    let output = child.stdout.take().context("capture the test output")?;

    for line in BufReader::new(output).split(b'\n') {
        let line = line.context("read the test output")?;
        let line = String::from_utf8_lossy(&line).into_owned();
        writeln!(file, "{line}").context("write the log")?;
        if line.starts_with("--- ") {
            println!("{line}");
            failures.extend(failed_test(&line));
        }
    }

    let status = child.wait().context("wait for etcd's tests")?;
    ensure!(status.success(), "etcd's tests failed; full output: {}", log.display());
    Ok(())
}
