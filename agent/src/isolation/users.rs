//! A user ID per tenant. The group ID is the same number.
//!
//! An ID is claimed by a symbolic link in [`CLAIMS_DIR`] that is named after it and points to the tenant's directory.
//! Creating a link is atomic and fails if it exists, so the agents of a host need no lock.

use super::kill_if;
use crate::config::{IsolationConfig, UidRange};
use crate::error::AgentError;
use crate::files::{self, file_error};
use crate::paths::short_hash;
use crate::process;
use hanse_os::fs::sync_parent_dir;
use rustix::thread::{CapabilitySet, capabilities};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

/// Directory of the claims. It is not configurable, because all agents of a host must use the same one.
pub const CLAIMS_DIR: &str = "/var/lib/hanse-tenants/uids";
/// Capabilities for starting and stopping processes as other users, and for giving their groups access to files.
const REQUIRED_CAPABILITIES: CapabilitySet = CapabilitySet::SETUID
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::CHOWN)
    .union(CapabilitySet::FSETID);

/// Checks that the agent may, and is configured to, run processes as the users of `config`.
pub(super) fn check_available(config: &IsolationConfig) -> io::Result<()> {
    if !config.separate_users {
        return Err(io::Error::other("isolation.separate_users is false"));
    }
    if !rustix::process::geteuid().is_root() || !capabilities(None)?.effective.contains(REQUIRED_CAPABILITIES) {
        return Err(io::Error::other(
            "run the agent as root, with CAP_SETUID, CAP_SETGID, CAP_KILL, CAP_CHOWN and CAP_FSETID",
        ));
    }
    for path in ["/proc/self/uid_map", "/proc/self/gid_map"] {
        match fs::read_to_string(path) {
            Ok(map) if !is_mapped(&map, config.uids) => {
                return Err(io::Error::other(
                    "set isolation.uids to a range that this user namespace maps",
                ));
            }
            // A kernel without user namespaces has no such file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Returns true if one line of an ID map (user_namespaces(7)) covers `range`.
fn is_mapped(map: &str, range: UidRange) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|n| n.parse().ok()).collect();
        matches!(numbers[..], [first, _outside, count]
            if first <= u64::from(range.first) && u64::from(range.last) < first + count)
    })
}

/// Returns true if `uid` is claimed for the tenant with the directory `dir`.
pub(super) fn is_claimed_by(claims: &Path, uid: u32, dir: &Path) -> bool {
    fs::read_link(claims.join(uid.to_string())).is_ok_and(|owner| owner == dir)
}

/// Returns the IDs that an account, a group or a running process of this host uses.
pub(super) fn ids_in_use() -> Result<BTreeSet<u32>, AgentError> {
    let mut used: BTreeSet<u32> = processes()?.into_iter().map(|(_pid, uid)| uid).collect();
    for path in ["/etc/passwd", "/etc/group"] {
        let text = files::read_optional(Path::new(path))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        used.extend(
            text.lines()
                .filter_map(|line| line.split(':').nth(2)?.parse::<u32>().ok()),
        );
    }
    Ok(used)
}

/// Claims an ID from `range` that is not `in_use` for the tenant with the directory `dir`.
///
/// The search starts at a hash of `dir`, so that a released ID is rarely the next to be claimed.
pub(super) fn claim(claims: &Path, dir: &Path, range: UidRange, in_use: &BTreeSet<u32>) -> Result<u32, AgentError> {
    let UidRange { first, last } = range;
    let hash = u64::from_str_radix(&short_hash(&dir.to_string_lossy()), 16).unwrap_or(0);
    let start = first + u32::try_from(hash % (u64::from(last - first) + 1)).unwrap_or(0);
    for uid in (start..=last).chain(first..start).filter(|uid| !in_use.contains(uid)) {
        let path = claims.join(uid.to_string());
        match symlink(dir, &path).and_then(|()| sync_parent_dir(&path)) {
            Ok(()) => return Ok(uid),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(file_error("create", &path)(error)),
        }
    }
    Err(AgentError::UidsExhausted { first, last })
}

/// Returns the IDs that are claimed for `dir` or a directory below it.
fn claimed_below(claims: &Path, dir: &Path) -> Result<BTreeSet<u32>, AgentError> {
    let names = files::list_names(claims)?.into_iter();
    let owned = names.filter(|name| fs::read_link(claims.join(name)).is_ok_and(|owner| owner.starts_with(dir)));
    Ok(owned.filter_map(|name| name.parse().ok()).collect())
}

fn processes() -> Result<Vec<(i32, u32)>, AgentError> {
    process::real_uids().map_err(file_error("read", Path::new("/proc")))
}

/// Returns true if a process runs as a user that is claimed for `dir` or a directory below it.
pub(super) fn has_processes(claims: &Path, dir: &Path) -> Result<bool, AgentError> {
    let uids = claimed_below(claims, dir)?;
    Ok(processes()?.iter().any(|(_pid, uid)| uids.contains(uid)))
}

/// Removes `dir` and releases the IDs that are claimed for it or below it.
///
/// An ID is released last, when it has no processes and no files. Processes are killed, and the call then returns
/// [`AgentError::ProcessesRemain`].
pub(super) fn release(claims: &Path, dir: &Path) -> Result<(), AgentError> {
    let uids = claimed_below(claims, dir)?;
    let mut remaining = processes()?;
    remaining.retain(|(_pid, uid)| uids.contains(uid));
    for &(pid, uid) in &remaining {
        kill_if(pid, || process::real_uid(pid) == Some(uid))?;
    }
    if let Some((_pid, uid)) = remaining.first() {
        return Err(AgentError::ProcessesRemain {
            owner: format!("user {uid}"),
        });
    }

    files::remove_dir(dir)?;
    for uid in &uids {
        files::remove_file(&claims.join(uid.to_string()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// IDs that no process has.
    const RANGE: UidRange = UidRange {
        first: 1_990_000_000,
        last: 1_990_000_008,
    };

    #[test]
    fn concurrent_agents_never_claim_the_same_id() {
        let root = tempfile::tempdir().unwrap();
        let claims = root.path();
        let in_use = BTreeSet::from([RANGE.first + 3]);
        let dir = |n: usize| claims.join(format!("agent-{}/tenant-{n}", n % 2));
        let uids: BTreeSet<u32> = std::thread::scope(|scope| {
            let dir = &dir;
            let in_use = &in_use;
            let threads = Vec::from_iter((0..8).map(|n| scope.spawn(move || claim(claims, &dir(n), RANGE, in_use))));
            threads.into_iter().map(|t| t.join().unwrap().unwrap()).collect()
        });
        assert_eq!(uids.len(), 8);
        assert!(uids.is_disjoint(&in_use));
        let error = claim(claims, &dir(9), RANGE, &in_use).unwrap_err();
        assert!(error.to_string().contains("isolation.uids"), "{error}");
        release(claims, &claims.join("agent-0")).unwrap();
        assert_eq!(claimed_below(claims, claims).unwrap().len(), 4);
        let uid = claim(claims, &dir(9), RANGE, &in_use).unwrap();
        assert!(is_claimed_by(claims, uid, &dir(9)) && !is_claimed_by(claims, uid, &dir(1)));
    }

    #[test]
    fn range_must_be_mapped_in_the_user_namespace() {
        assert!(is_mapped("         0          0 4294967295\n", RANGE));
        assert!(!is_mapped("0 1000 1\n1 100000 65536\n", RANGE));
        assert!(!is_mapped("1990000000 5 8\n", RANGE));
        assert!(is_mapped("0 1000 1\n1990000000 5 9\n", RANGE));
    }
}
