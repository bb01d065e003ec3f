//! Reads process information from `/proc` (proc(5)).

use std::fs;
use std::io;

/// The relevant fields of `/proc/<pid>/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stat {
    /// True if all threads have exited and the process is a zombie.
    pub(super) exited: bool,
    /// Start time in clock ticks since boot. Together with the PID, it identifies a process within one boot.
    pub(super) start_ticks: u64,
}

/// Returns the unique ID of the current boot.
pub(super) fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Returns the status of process `pid`, if it exists.
pub(super) fn stat(pid: i32) -> io::Result<Option<Stat>> {
    match fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(text) => parse_stat(&text)
            .map(Some)
            .ok_or_else(|| io::Error::other(format!("cannot parse /proc/{pid}/stat"))),
        Err(error) if is_gone(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_gone(error: &io::Error) -> bool {
    // ESRCH means that the process exited between open and read.
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

fn parse_stat(text: &str) -> Option<Stat> {
    // The second field is the command name in parentheses. It may contain any character, including parentheses.
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?;
    // `state` is field 3, the number of threads field 20, the start time field 22.
    let threads: u64 = fields.nth(16)?.parse().ok()?;
    let start_ticks = fields.nth(1)?.parse().ok()?;
    Some(Stat {
        // The main thread can be a zombie while another thread still holds the process's ports and locks.
        exited: matches!(state, "Z" | "X" | "x") && threads <= 1,
        start_ticks,
    })
}

/// Returns true if the environment of `pid` contains `entry` (`NAME=value`). Returns false if it is unreadable, as for
/// other users' processes.
pub(super) fn environ_has(pid: i32, entry: &str) -> bool {
    fs::read(format!("/proc/{pid}/environ"))
        .is_ok_and(|bytes| bytes.split(|byte| *byte == 0).any(|found| found == entry.as_bytes()))
}

/// Returns the PIDs of all live processes that have `entry` in their environment.
pub(super) fn find_by_environ(entry: &str) -> io::Result<Vec<i32>> {
    let mut found = Vec::new();
    for process in fs::read_dir("/proc")? {
        let name = process?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if environ_has(pid, entry) && stat(pid)?.is_some_and(|stat| !stat.exited) {
            found.push(pid);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_names_with_parentheses_are_parsed() {
        let line = "42 (a) b (c)) S 1 42 42 0 -1 4194560 1 0 0 0 1 2 3 4 20 0 1 0 987654 1 2 3";
        assert_eq!(
            parse_stat(line),
            Some(Stat {
                exited: false,
                start_ticks: 987_654
            })
        );
        let line = "42 (x) Z 1 42 42 0 -1 4194560 1 0 0 0 1 2 3 4 20 0 1 0 5";
        assert_eq!(
            parse_stat(line),
            Some(Stat {
                exited: true,
                start_ticks: 5
            })
        );
        assert_eq!(parse_stat("42 (x"), None);
    }

    #[test]
    fn current_process_is_found() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        assert!(!stat(own_pid).unwrap().unwrap().exited);
        assert_eq!(stat(i32::MAX).unwrap(), None);
        assert_eq!(boot_id().unwrap().len(), 36);
    }
}
