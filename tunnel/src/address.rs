//! Validation of the addresses at which servers are dialed.

use http::uri::Authority;

/// Checks a `host:port`, where the host is a DNS name or an IP address.
///
/// # Errors
///
/// Returns a message that states the expected form.
pub fn check_host_port(address: &str) -> Result<(), &'static str> {
    let is_valid = address.parse::<Authority>().is_ok_and(|parsed| {
        !parsed.host().is_empty() && !address.contains('@') && parsed.port_u16().is_some_and(|port| port != 0)
    });
    is_valid
        .then_some(())
        .ok_or("must be HOST:PORT, with a DNS name or an IP address, and a port other than 0")
}

/// Returns the `host:port` of a gateway's URL.
///
/// # Errors
///
/// Returns a message that states the expected form.
pub fn gateway_address(url: &str) -> Result<String, &'static str> {
    let address = hanse_api::fleet::server_list::authority(url).filter(|address| check_host_port(address).is_ok());
    address.ok_or("must be https://HOST or https://HOST:PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_need_a_port() {
        for valid in ["eu.example.com:8445", "10.0.0.1:1", "[::1]:8445"] {
            assert_eq!(gateway_address(&format!("https://{valid}/")).as_deref(), Ok(valid));
        }
        for invalid in [
            "",
            "eu",
            ":1",
            "eu:0",
            "eu:65536",
            "::1:1",
            "u:p@eu:1",
            "e u:1",
            "https://eu:1",
        ] {
            assert!(check_host_port(invalid).is_err(), "{invalid}");
        }
        for invalid in ["http://eu", "eu:1", "https://eu:x", "https://u:p@eu"] {
            assert!(gateway_address(invalid).is_err(), "{invalid}");
        }
    }
}
