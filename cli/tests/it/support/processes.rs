//! Helpers for tests that start external processes.

use hanse_testkit::{lease_port, tool};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command};

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        self.0.kill().ok();
        self.0.wait().unwrap();
    }
}

/// Returns an etcdctl command with timeouts that a busy machine does not reach.
pub(crate) fn etcdctl(endpoints: &str, args: &[&str]) -> Command {
    let mut command = Command::new(tool("etcdctl"));
    command.args(["--endpoints", endpoints, "--dial-timeout=60s", "--command-timeout=60s"]);
    command.args(args);
    command
}

/// Reads the standard error of `process` until it reports that it is serving.
pub(crate) fn wait_until_ready(process: &mut Child) {
    let mut lines = BufReader::new(process.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    assert!(
        lines.any(|line| line.contains("ready to serve client requests")),
        "a member exited before it was ready"
    );
    // Drain later output so that the pipe does not fill up.
    std::thread::spawn(move || lines.for_each(drop));
}

/// Returns `count` loopback addresses with leased ports.
pub(crate) fn lease_addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| format!("127.0.0.1:{}", lease_port())).collect()
}
