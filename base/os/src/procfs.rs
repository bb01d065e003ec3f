//! Reads information about processes and sockets from `/proc` (proc(5)).

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// Lifecycle state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// The main thread has not exited.
    Running,
    /// The main thread is a zombie, but another thread is still running, for example in a disk write. The process keeps
    /// its ports and locks until that thread exits.
    Exiting,
    /// All threads have exited. Only the PID remains.
    Exited,
}

/// The relevant fields of `/proc/<pid>/stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// Whether the process still runs.
    pub state: ProcessState,
    /// Start time in clock ticks since boot. Together with the PID, it identifies a process within one boot.
    pub start_ticks: u64,
}

impl Stat {
    /// Returns true if all threads have exited.
    pub fn has_exited(self) -> bool {
        self.state == ProcessState::Exited
    }
}

/// Returns the unique ID of the current boot.
///
/// # Errors
///
/// Returns an error if `/proc` is unreadable.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Returns the status of process `pid`, if it exists.
///
/// # Errors
///
/// Returns an error if the process exists and its status cannot be read or parsed.
pub fn stat(pid: i32) -> io::Result<Option<Stat>> {
    // A process chooses its own name, which need not be UTF-8.
    match fs::read(format!("/proc/{pid}/stat")) {
        Ok(bytes) => parse_stat(&String::from_utf8_lossy(&bytes))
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

    let state = match state {
        "Z" | "X" | "x" if threads > 1 => ProcessState::Exiting,
        "Z" | "X" | "x" => ProcessState::Exited,
        _ => ProcessState::Running,
    };
    Some(Stat { state, start_ticks })
}

/// Returns true if the environment of `pid` contains `entry` (`NAME=value`). Returns false if it is unreadable, as for
/// other users' processes.
fn environ_has(pid: i32, entry: &str) -> bool {
    fs::read(format!("/proc/{pid}/environ"))
        .is_ok_and(|bytes| bytes.split(|byte| *byte == 0).any(|found| found == entry.as_bytes()))
}

/// Returns the PIDs of all live processes that have `entry` in their environment.
///
/// # Errors
///
/// Returns an error if the process table is unreadable.
pub fn find_by_environ(entry: &str) -> io::Result<Vec<i32>> {
    let mut found = Vec::new();
    for pid in pids()? {
        if environ_has(pid, entry) && stat(pid)?.is_some_and(|stat| !stat.has_exited()) {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Returns the PIDs of all processes.
fn pids() -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        pids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok()));
    }
    Ok(pids)
}

/// Transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// Returns the PID and command name of the process that listens on `address`, if the caller may inspect it.
pub fn port_owner(address: SocketAddr, protocol: Protocol) -> Option<(i32, String)> {
    let tables = match protocol {
        Protocol::Tcp => ["/proc/net/tcp", "/proc/net/tcp6"],
        Protocol::Udp => ["/proc/net/udp", "/proc/net/udp6"],
    };
    let text = tables.map(|path| fs::read_to_string(path).unwrap_or_default()).concat();
    let inodes = listening_inodes(&text, address, protocol);
    let pid = pids().ok()?.into_iter().find(|pid| has_socket(*pid, &inodes))?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Some((pid, name.trim().to_owned()))
}

/// Returns true if process `pid` has a socket open whose inode is in `inodes`.
fn has_socket(pid: i32, inodes: &[String]) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors
        .filter_map(|descriptor| fs::read_link(descriptor.path()).ok())
        .any(|target| {
            let inode = target
                .to_str()
                .and_then(|text| text.strip_prefix("socket:[")?.strip_suffix(']'));
            inode.is_some_and(|inode| inodes.iter().any(|candidate| candidate == inode))
        })
}

/// Parses `/proc/net/{tcp,udp}{,6}` and returns the inodes of sockets that listen on `address`, or on its port with a
/// wildcard address.
fn listening_inodes(text: &str, address: SocketAddr, protocol: Protocol) -> Vec<String> {
    /// TCP_LISTEN in the kernel's include/net/tcp_states.h.
    const LISTEN: &str = "0A";
    let mut matches = Vec::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (Some(local), Some(state), Some(inode)) = (fields.get(1), fields.get(3), fields.get(9)) else {
            continue;
        };
        let Some((host, port)) = local.split_once(':') else {
            continue;
        };
        let same_port = u16::from_str_radix(port, 16).is_ok_and(|p| p == address.port());
        let wildcard = host.bytes().all(|b| b == b'0');
        // The kernel prints an IPv4 address as a number in native byte order.
        let exact = u32::from_str_radix(host, 16).is_ok_and(|n| Ipv4Addr::from(n.to_ne_bytes()) == address.ip());
        if same_port && (wildcard || exact) && (protocol == Protocol::Udp || *state == LISTEN) {
            matches.push((*inode).to_owned());
        }
    }
    matches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_name_cannot_forge_stat_fields() {
        let tail = "R 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 1 18 4711 20";
        for command in ["(a)", "(a b)", "() Z 1)", "(a) R 1 2)"] {
            assert_eq!(
                parse_stat(&format!("12 {command} {tail}")),
                Some(Stat {
                    state: ProcessState::Running,
                    start_ticks: 4711
                }),
                "{command}"
            );
        }
        for bad in ["", "12 (a", "12 (a) R 1 2"] {
            assert_eq!(parse_stat(bad), None, "{bad}");
        }
    }

    #[test]
    fn process_exits_with_its_last_thread() {
        for (letter, threads, state) in [
            ("R", 1, ProcessState::Running),
            ("S", 9, ProcessState::Running),
            ("Z", 2, ProcessState::Exiting),
            ("Z", 1, ProcessState::Exited),
        ] {
            let line = format!("12 (a) {letter} 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 {threads} 18 4711 20");
            assert_eq!(
                parse_stat(&line),
                Some(Stat {
                    state,
                    start_ticks: 4711
                }),
                "{line}"
            );
        }
    }

    #[test]
    fn current_process_is_found() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        assert!(!stat(own_pid).unwrap().unwrap().has_exited());
        assert_eq!(stat(i32::MAX).unwrap(), None);
        assert_eq!(boot_id().unwrap().len(), 36);
    }

    #[test]
    fn established_connections_are_not_listeners() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:20FB 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 11 1\n   \
                     1: 0100007F:20FB 0100007F:9999 01 00000000:00000000 00:00000000 00000000     0        0 12 1\n   \
                     2: 00000000:20FB 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 13 1\n   \
                     3: 0100007F:20FC 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 14 1\n";
        let address = SocketAddr::from(([127, 0, 0, 1], 8443));
        if cfg!(target_endian = "little") {
            assert_eq!(listening_inodes(table, address, Protocol::Tcp), ["11", "13"]);
        }
    }
}
