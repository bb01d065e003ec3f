//! Helpers for tests that start external processes: tool lookup, readiness and free ports.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Child;

/// Returns the path of a pinned tool if it has been built. A missing tool skips the test locally, but fails it in CI.
pub(crate) fn tool(name: &str) -> Option<PathBuf> {
    let found = tool_dirs()
        .into_iter()
        .map(|dir| dir.join(name))
        .find(|file| file.is_file());
    let in_ci = std::env::var_os("CI").is_some();
    assert!(found.is_some() || !in_ci, "no {name}: `cargo xtask test` builds it");
    found
}

fn tool_dirs() -> Vec<PathBuf> {
    let configured = std::env::var_os("HANSE_KUBE_TOOLS").filter(|configured| !configured.is_empty());
    if configured.as_ref().is_some_and(|configured| configured == "PATH") {
        return std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    }
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
    let tools = cache.map(|cache| cache.join("hanse/kube-tools"));
    // Test-only tools are stored next to the tools that Hanse runs.
    let cached = tools
        .iter()
        .flat_map(|tools| ["current", "etcd-suite"].map(|directory| tools.join(directory)));
    configured
        .map(PathBuf::from)
        .into_iter()
        .chain(cached)
        .map(|dir| dir.join("bin"))
        .collect()
}

/// Reads the standard error of `process` until it reports that it is serving.
pub(crate) fn wait_until_ready(process: &mut Child) {
    let mut lines = BufReader::new(process.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    assert!(
        lines.any(|line| line.contains("ready to serve client requests")),
        "a member ended"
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
