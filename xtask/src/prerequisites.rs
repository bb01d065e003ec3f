//! Checks what `cargo xtask up` needs from the machine, before anything slow begins.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::local_clusters::LocalClusters;
use crate::tools::{cache, go, node, packages};
use crate::{cargo, step};

/// Free space for a first build: the target directory, and the caches of Hanse, Cargo, Go and conda.
const MIN_DISK_GIB: u64 = 12;
/// Memory for two compilers at once. A machine with 8 GiB reports a little less than that.
const MIN_MEMORY_GIB: u64 = 6;
const LOAD_BALANCER_PORT: u16 = 8443;

/// Checks the machine, and installs the missing compilers and packages. The error lists every problem.
pub(crate) fn ensure(address_block: u8) -> Result<()> {
    let target = cargo::target_dir()?;
    let is_built = ["debug/hanse", "release/hanse"]
        .iter()
        .any(|file| target.join(file).exists());

    let mut results = Vec::new();
    if !is_built {
        results.extend([check_disk(&target), check_disk(&cache::root()?), warn_about_memory()]);
    }

    // An existing installation has its addresses, and may be running.
    if !LocalClusters::of_user()?.home().join("installation.toml").exists() {
        results.push(check_address(
            (Ipv4Addr::new(127, address_block, 0, 1), LOAD_BALANCER_PORT).into(),
        ));
    }

    results.extend([
        packages::install_build_packages(),
        go::ensure().map(drop),
        node::npm(&cargo::root()).map(drop),
    ]);

    let mut problems = String::new();
    for error in results.into_iter().filter_map(Result::err) {
        problems += &format!("\n- {error:#}");
    }
    ensure!(problems.is_empty(), "this machine is not ready:{problems}");
    Ok(())
}

fn check_disk(dir: &Path) -> Result<()> {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir);
    let table = step::stdout(Command::new("df").args(["-k", "--output=avail"]).arg(existing))?;
    let free = first_size_in_gib(&table).context("read the output of df")?;
    ensure!(
        free >= MIN_DISK_GIB,
        "{} has {free} GiB free, but the first build needs {MIN_DISK_GIB}; free some space",
        dir.display()
    );
    Ok(())
}

/// Only warns, because swap space or a single job may be enough.
fn warn_about_memory() -> Result<()> {
    let table = std::fs::read_to_string("/proc/meminfo").context("read /proc/meminfo")?;
    if let Some(total @ ..MIN_MEMORY_GIB) = first_size_in_gib(&table) {
        eprintln!("warning: this machine has {total} GiB of memory; if a compiler is killed, add swap space");
    }
    Ok(())
}

/// Returns the first number in `table`, converted from KiB.
fn first_size_in_gib(table: &str) -> Option<u64> {
    table
        .split_whitespace()
        .find_map(|word| word.parse().ok())
        .map(|kib: u64| kib >> 20)
}

fn check_address(address: SocketAddr) -> Result<()> {
    let remedy = "stop the program that uses it, or choose other addresses with --address-block";
    TcpListener::bind(address)
        .map(drop)
        .with_context(|| format!("cannot listen on {address}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_and_used_address_are_reported_with_a_remedy() {
        let error = check_disk(Path::new("/proc/none")).unwrap_err().to_string();
        assert!(error.starts_with("/proc/none has 0 GiB free"), "{error}");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let error = check_address(listener.local_addr().unwrap()).unwrap_err().to_string();
        assert!(error.ends_with("--address-block"), "{error}");
    }
}
