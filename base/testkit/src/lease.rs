//! Leases loopback addresses and ports, so that tests in different processes never choose the same.
//!
//! A lease is a listening socket. Unlike a lock file, it belongs to a network namespace, as an address does, and needs
//! no directory that all users can write. The kernel releases it when its process ends, even if that is killed.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

use anyhow::{Context as _, Result};

/// Blocks that are leased. The lower ones are left to people, for `hanse up --address-block`.
const BLOCKS: Range<u8> = 100..250;
/// Port of 127.B.0.1 that holds the lease of block B. It is a TCP port, so that the browser tests can take it too.
const BLOCK_LEASE_PORT: u16 = 9999;
/// Ports that are leased. They are below the range from which Linux chooses for `bind` to port 0 and for `connect`.
const PORTS: Range<u16> = 11000..19000;

/// Lease of the loopback addresses 127.B.0.0/16, which ends when it is dropped.
#[derive(Debug)]
pub struct AddressBlock {
    number: u8,
    _lease: TcpListener,
}

impl AddressBlock {
    /// Leases a block in which nothing listens. The servers of a killed test can outlive its lease.
    ///
    /// # Errors
    ///
    /// Returns an error if all blocks are in use.
    pub fn lease() -> Result<Self> {
        for number in rotated(BLOCKS) {
            if let Ok(lease) = TcpListener::bind((Ipv4Addr::new(127, number, 0, 1), BLOCK_LEASE_PORT))
                && count_listeners(number)? <= 1
            {
                return Ok(Self { number, _lease: lease });
            }
        }
        anyhow::bail!("all loopback address blocks are in use; stop the installations that killed tests have left")
    }

    /// Returns B, the value for `hanse up --address-block`.
    pub fn number(&self) -> u8 {
        self.number
    }

    /// Returns the address 127.B.`subnet`.`host`.
    pub fn ip(&self, subnet: u8, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.number, subnet, host)
    }
}

/// Leases a TCP and UDP port of 127.0.0.1 until this process ends.
///
/// It is for a program that cannot listen on port 0, or that must listen on the same port after a restart.
///
/// # Panics
///
/// Panics if all ports are in use.
pub fn lease_port() -> u16 {
    let port = rotated(PORTS).find(|port| try_lease_port(*port));
    port.unwrap_or_else(|| panic!("all ports in {PORTS:?} are in use"))
}

/// Leases `port` like [`lease_port`], for a program whose port is fixed. Returns false if it is in use.
pub fn try_lease_port(port: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("hanse-test-port-{port}"));
    if let Ok(lease) = name.and_then(|name| UnixListener::bind_addr(&name))
        && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
    {
        std::mem::forget(lease);
        return true;
    }
    false
}

/// Returns `candidates` from a position that depends on the process, so that a released one is rarely reused at once.
fn rotated<T>(candidates: impl ExactSizeIterator<Item = T> + Clone) -> impl Iterator<Item = T> {
    let count = candidates.len();
    candidates
        .cycle()
        .skip(std::process::id() as usize * 37 % count)
        .take(count)
}

/// Returns the number of listening TCP sockets in a block.
fn count_listeners(block: u8) -> Result<usize> {
    const LISTEN: &str = "0A";
    let table = std::fs::read_to_string("/proc/net/tcp").context("read /proc/net/tcp")?;
    let addresses = table.lines().filter_map(|line| {
        let [_, local, _, LISTEN, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        u32::from_str_radix(local.split_once(':')?.0, 16).ok()
    });
    Ok(addresses.filter(|ip| ip.to_ne_bytes()[..2] == [127, block]).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_not_leased_again_while_it_is_held_or_has_a_server() {
        let first = AddressBlock::lease().unwrap();
        let number = first.number();
        assert_ne!(AddressBlock::lease().unwrap().number(), number);
        let _server = TcpListener::bind((first.ip(2, 1), 0)).unwrap();
        drop(first);
        assert_ne!(AddressBlock::lease().unwrap().number(), number);
    }

    #[test]
    fn unbound_port_is_not_leased_again() {
        assert_ne!(lease_port(), lease_port());
        assert!(!try_lease_port(lease_port()));
    }
}
