//! Reads which user a process runs as from `/proc` (proc(5)).

use hanse_os::procfs;
use std::fs;
use std::io;

/// Returns the real user ID of process `pid`, or `None` if it has exited.
pub fn real_uid(pid: i32) -> Option<u32> {
    // A process chooses its own name, which need not be UTF-8. The kernel escapes line breaks in it.
    let status = fs::read(format!("/proc/{pid}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    let has_exited = procfs::stat(pid).is_ok_and(|stat| stat.is_none_or(procfs::Stat::has_exited));
    ids.split_whitespace().next()?.parse().ok().filter(|_| !has_exited)
}

/// Returns the PID and real user ID of every running process.
///
/// # Errors
///
/// Returns an error if the process table is unreadable.
pub fn real_uids() -> io::Result<Vec<(i32, u32)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let pid = entry?.file_name().to_str().and_then(|name| name.parse().ok());
        found.extend(pid.and_then(|pid| Some((pid, real_uid(pid)?))));
    }
    Ok(found)
}
