//! Checks whether a port is free, and finds the process that uses it.

use crate::error::{Error, ErrorClass, Result};
use hanse_os::procfs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};

pub use hanse_os::procfs::Protocol;

/// Checks that `address` can be bound. If it is in use, the error names the owning process when possible.
///
/// # Errors
///
/// Returns an error if the address cannot be bound.
pub fn check(address: SocketAddr, protocol: Protocol, purpose: &str) -> Result<()> {
    let bound = match protocol {
        Protocol::Tcp => TcpListener::bind(address).map(drop),
        Protocol::Udp => UdpSocket::bind(address).map(drop),
    };
    let Err(error) = bound else { return Ok(()) };

    let name = match protocol {
        Protocol::Tcp => "port",
        Protocol::Udp => "UDP port",
    };
    match error.kind() {
        ErrorKind::AddrInUse => {
            let owner = procfs::port_owner(address, protocol)
                .map(|(pid, name)| format!(" by {name} (pid {pid})"))
                .unwrap_or_default();
            let message = format!("{name} {address} (for {purpose}) is in use{owner}");
            Err(Error::new(ErrorClass::Conflict, message).with_hint(
                "stop that process, or create a new installation on other addresses with --address-block N --home DIR",
            ))
        }
        ErrorKind::AddrNotAvailable => Err(Error::failed(format!("this machine has no address {}", address.ip()))
            .with_hint("Linux routes all of 127.0.0.0/8; on other systems, add the address to the loopback interface")),
        _ => Err(Error::failed(format!(
            "cannot listen on {address} (for {purpose}): {error}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_error_names_port_and_process() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (address, protocol) in [
            (tcp.local_addr().unwrap(), Protocol::Tcp),
            (udp.local_addr().unwrap(), Protocol::Udp),
        ] {
            let error = check(address, protocol, "the gateway of eu").unwrap_err();
            let text = error.to_string();
            assert!(
                text.contains(&address.to_string()) && text.contains("gateway of eu"),
                "{text}"
            );
            assert!(text.contains(&format!("pid {}", std::process::id())), "{text}");
            assert!(error.hint().unwrap().contains("--address-block"));
        }
        let free = ([127, 0, 0, 1], hanse_testkit::lease_port()).into();
        assert!(check(free, Protocol::Tcp, "x").is_ok());
    }
}
