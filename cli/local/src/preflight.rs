//! Preflight checks that run before anything is written: disk space and free ports.

use super::layout::{Layout, Plan, Region};
use super::ports::{self, Protocol};
use super::service::{Role, Service};
use crate::error::{Error, Result};
use hanse_base::clock::Clock;
use std::path::Path;

/// Free disk space required to start, for the logs, write-ahead logs and tables of three servers, certificates, and
/// tenant logs.
pub(crate) const MIN_FREE_MB: u64 = 512;

/// Returns true if this process runs as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Checks that the file system of `path` has enough free space.
///
/// # Errors
///
/// Returns an error if it has not, or cannot be inspected.
pub fn check_disk_space(path: &Path) -> Result<()> {
    let existing = path.ancestors().find(|p| p.exists()).unwrap_or(Path::new("/"));
    let stat = rustix::fs::statvfs(existing).map_err(|e| Error::io("inspect", existing, &e.into()))?;
    require_free_space(path, stat.f_bavail.saturating_mul(stat.f_frsize) / 1024 / 1024)
}

fn require_free_space(path: &Path, free_mb: u64) -> Result<()> {
    if free_mb >= MIN_FREE_MB {
        return Ok(());
    }
    let message = format!(
        "{} has {free_mb} MB left, at least {MIN_FREE_MB} MB are needed",
        path.display()
    );
    Err(Error::failed(message).with_hint("free some space, or choose another directory with --home DIR"))
}

/// Checks that the ports of all processes that are about to start are free.
pub(crate) async fn check_ports(layout: &Layout, plan: &Plan, regions: &[Region], clock: &dyn Clock) -> Result<()> {
    for region in regions {
        let server = Service::in_region(layout, &region.name, Role::Server);
        server.wait_while_exiting(clock).await;
        if server.running().is_none() {
            let name = &region.name;
            for (address, protocol, purpose) in region.ports() {
                ports::check(address, protocol, &format!("{purpose} of {name}"))?;
            }
        }
    }
    let balancer = Service::load_balancer(layout);
    balancer.wait_while_exiting(clock).await;
    if balancer.running().is_none() {
        ports::check(plan.load_balancer(), Protocol::Tcp, "the load balancer")?;
    }
    Ok(())
}

/// Runs all preflight checks.
///
/// # Errors
///
/// Returns an error if the machine fails a check.
pub async fn run(layout: &Layout, plan: &Plan, clock: &dyn Clock) -> Result<()> {
    layout.check_path_lengths(plan)?;
    check_disk_space(layout.home())?;
    check_ports(layout, plan, &plan.regions(), clock).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_space_error_has_figures_and_hint() {
        let error = require_free_space(Path::new("/x"), 3).unwrap_err();
        assert!(error.to_string().contains("3 MB left") && error.to_string().contains(&MIN_FREE_MB.to_string()));
        assert!(error.hint().unwrap().contains("--home"));
        assert!(require_free_space(Path::new("/x"), MIN_FREE_MB).is_ok());
    }

    #[test]
    fn missing_home_is_checked_on_its_parent_file_system() {
        assert!(
            check_disk_space(Path::new("/proc/none/such")).is_err(),
            "/proc has no free space, so the check must fail"
        );
    }
}
