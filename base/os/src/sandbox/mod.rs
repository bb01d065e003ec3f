//! Restrictions that a process inherits from the thread that spawns it.
//!
//! Running code between `fork` and `exec` requires `unsafe`. Linux keeps `no_new_privs`, capabilities and Landlock
//! rules per thread, so a short-lived thread restricts itself and then spawns the process.
//!
//! - [`run_restricted`]: for the processes of tenants' control planes.
//! - `job`, `system_calls`: the further restrictions of helm, OpenTofu and Git, which keep the user of their parent.

mod job;
mod system_calls;

pub use job::{JobAccess, JobSandbox};

use landlock::{
    ABI, AccessFs, AccessNet, CompatLevel, Compatible, NetPort, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr, RulesetStatus,
};
use rustix::thread::{clear_ambient_capability_set, set_no_new_privs};
use std::io;

/// Newest Landlock version whose write rights are denied. An older kernel denies those that it knows.
const LANDLOCK_ABI: ABI = ABI::V5;

/// Runs `work` on a thread that cannot gain privileges and, if `read_only` is set, can neither change the file system
/// nor connect to TCP ports other than `connect_ports`. Kernels before Linux 6.7 do not restrict ports.
///
/// # Errors
///
/// Returns an error if the restrictions cannot be applied, or `work` fails.
pub fn run_restricted<T: Send>(
    read_only: bool,
    connect_ports: &[u16],
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            set_no_new_privs(true)?;
            clear_ambient_capability_set()?;
            if read_only {
                confine(connect_ports)?;
            }
            work()
        })?;
        thread
            .join()
            .unwrap_or_else(|_panic| Err(io::Error::other("the spawning thread panicked")))
    })
}

/// Checks that the kernel can make the file system read-only for a process.
///
/// # Errors
///
/// Returns an error if Landlock is unavailable.
pub fn check_read_only() -> io::Result<()> {
    run_restricted(true, &[], || Ok(()))
}

/// Returns true if the kernel also restricts the TCP ports of a read-only process, as Linux 6.7 and later do.
pub fn can_restrict_ports() -> bool {
    let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    strict.handle_access(AccessNet::ConnectTcp).is_ok()
}

/// Denies creating, changing and removing files, and TCP connections except to `connect_ports`. Files that are already
/// open, such as the log, stay writable.
fn confine(connect_ports: &[u16]) -> io::Result<()> {
    let null = PathFd::new("/dev/null").map_err(io::Error::other)?;
    let rules = Ruleset::default()
        .handle_access(AccessFs::from_write(LANDLOCK_ABI))
        .and_then(|rules| rules.handle_access(AccessNet::ConnectTcp))
        .and_then(Ruleset::create)
        .and_then(|rules| rules.add_rule(PathBeneath::new(null, AccessFs::WriteFile)));
    enforce(rules.map_err(io::Error::other)?, connect_ports)
}

/// Adds `connect_ports` to `rules`, and applies them to the calling thread.
fn enforce(rules: RulesetCreated, connect_ports: &[u16]) -> io::Result<()> {
    let status = connect_ports
        .iter()
        .try_fold(rules, |rules, port| {
            rules.add_rule(NetPort::new(*port, AccessNet::ConnectTcp))
        })
        .and_then(|rules| rules.restrict_self())
        .map_err(io::Error::other)?;
    if status.ruleset == RulesetStatus::NotEnforced {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel does not support Landlock, or it is disabled",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_listed_ports_are_reachable_where_the_kernel_restricts_them() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [listed, other] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let reachable = run_restricted(check_read_only().is_ok(), &[listed.port()], || {
            Ok([listed, other].map(|address| TcpStream::connect(address).is_ok()))
        });
        assert_eq!(reachable.unwrap(), [true, !can_restrict_ports()]);
    }
}
