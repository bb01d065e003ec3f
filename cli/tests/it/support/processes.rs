//! Helpers for tests that start external processes: readiness and free ports.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Child;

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

pub(crate) fn free_ports(count: usize) -> Vec<String> {
    // Bind all ports at once so that they are distinct.
    let ports: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    ports
        .iter()
        .map(|port| port.local_addr().unwrap().to_string())
        .collect()
}
