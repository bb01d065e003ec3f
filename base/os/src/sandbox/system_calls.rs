//! A seccomp filter for what Landlock does not restrict, or restricts only on recent kernels.

use libc::{c_int, c_long};
use seccompiler::SeccompCmpOp::{Gt, MaskedEq, Ne};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};
use std::collections::BTreeMap;
use std::io;

/// Calls that `libc` does not name. They have the same number on all architectures.
const FCHMODAT2: c_long = 452;
const SETXATTRAT: c_long = 463;
/// On x86-64, a number with this bit selects the same call in the x32 ABI.
const X32_BIT: c_long = 0x4000_0000;
/// The bits of a socket's type that are not flags.
const SOCKET_TYPE_MASK: u64 = 0xf;

/// Calls that no job may make. The operations of io_uring bypass this filter.
const DENIED: &[c_long] = &[
    libc::SYS_io_uring_setup,
    libc::SYS_keyctl,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_pidfd_getfd,
    libc::SYS_truncate,
];
/// Calls that only a job with plugins may make. They affect files and processes of the same user without opening them.
const FOR_PLUGINS: &[c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lchown,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fsetxattr,
    SETXATTRAT,
    libc::SYS_kill,
];
/// Calls of the same kind that succeed without any effect instead. If they failed, helm could not cache the list of a
/// cluster's resources, and would request it again for each object.
const IGNORED: &[c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chmod,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    FCHMODAT2,
];

/// The rules of each call. A call without rules always matches.
type Calls = BTreeMap<c_long, Vec<SeccompRule>>;

/// Makes the denied calls of this thread and its children fail with `EPERM`.
pub(super) fn restrict(runs_plugins: bool) -> io::Result<()> {
    if !runs_plugins {
        intercept(IGNORED.iter().map(|call| (*call, Vec::new())).collect(), 0)?;
    }
    intercept(denied_calls(runs_plugins).map_err(io::Error::other)?, libc::EPERM)
}

/// Makes this thread and its children fail to map more than `max_bytes` of writable memory in one call.
pub(super) fn limit_mappings(max_bytes: u64) -> io::Result<()> {
    let write = u64::from(libc::PROT_WRITE.unsigned_abs());
    let too_large = || {
        SeccompRule::new(vec![
            SeccompCondition::new(1, SeccompCmpArgLen::Qword, Gt, max_bytes)?,
            SeccompCondition::new(2, SeccompCmpArgLen::Dword, MaskedEq(write), write)?,
        ])
    };
    let rules = vec![too_large().map_err(io::Error::other)?];
    intercept(Calls::from([(libc::SYS_mmap, rules)]), libc::ENOMEM)
}

/// Makes the matching `calls` return `errno` without being executed.
fn intercept(mut calls: Calls, errno: c_int) -> io::Result<()> {
    let x32: Vec<c_long> = calls.keys().map(|call| call | X32_BIT).collect();
    calls.extend(x32.into_iter().map(|call| (call, Vec::new())));
    let action = SeccompAction::Errno(errno.unsigned_abs());
    let program = TargetArch::try_from(std::env::consts::ARCH)
        .and_then(|arch| SeccompFilter::new(calls, SeccompAction::Allow, action, arch))
        .and_then(BpfProgram::try_from)
        .map_err(io::Error::other)?;
    seccompiler::apply_filter(&program).map_err(io::Error::other)
}

/// Returns the rule that a comparison of the argument `index` holds for all of `values`.
fn rule(index: u8, comparison: SeccompCmpOp, values: &[c_int]) -> Result<SeccompRule, BackendError> {
    let conditions = values.iter().map(|value| {
        let value = u64::from(value.unsigned_abs());
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, comparison.clone(), value)
    });
    SeccompRule::new(conditions.collect::<Result<_, _>>()?)
}

fn denied_calls(runs_plugins: bool) -> Result<Calls, BackendError> {
    let mut denied: Calls = DENIED.iter().map(|call| (*call, Vec::new())).collect();

    // Multipath TCP and TCP Fast Open would bypass Landlock's rules for ports.
    let mut sockets = vec![rule(2, Gt, &[libc::IPPROTO_UDP])?];
    for (call, flags_argument) in [(libc::SYS_sendto, 3), (libc::SYS_sendmsg, 2), (libc::SYS_sendmmsg, 3)] {
        let is_set = MaskedEq(libc::MSG_FASTOPEN.unsigned_abs().into());
        denied.insert(call, vec![rule(flags_argument, is_set, &[libc::MSG_FASTOPEN])?]);
    }

    let mut families = vec![libc::AF_INET, libc::AF_INET6];
    if runs_plugins {
        families.extend([libc::AF_UNIX, libc::AF_NETLINK]);
    } else {
        denied.extend(FOR_PLUGINS.iter().map(|call| (*call, Vec::new())));
        for kind in [libc::SOCK_DGRAM, libc::SOCK_RAW] {
            let datagrams = rule(1, MaskedEq(SOCKET_TYPE_MASK), &[kind])?;
            // One of a pair of datagram sockets can still send to any path.
            denied.entry(libc::SYS_socketpair).or_default().push(datagrams.clone());
            sockets.push(datagrams);
        }
    }

    sockets.push(rule(0, Ne, &families)?);
    denied.insert(libc::SYS_socket, sockets);
    Ok(denied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sandbox::run_restricted;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[test]
    fn only_a_job_with_plugins_has_unix_sockets_even_without_landlock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store.sock");
        let _listener = UnixListener::bind(&path).unwrap();
        for runs_plugins in [false, true] {
            let connects = run_restricted(false, &[], || {
                restrict(runs_plugins).map(|()| UnixStream::connect(&path).is_ok())
            });
            assert_eq!(connects.unwrap(), runs_plugins);
        }
    }
}
