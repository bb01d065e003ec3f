//! Reads the header of the PROXY protocol, versions 1 and 2
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>).

use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Maximum length of a version 1 header, as the specification sets it.
const MAX_V1_LEN: usize = 107;
/// Maximum length of the addresses and extensions in a version 2 header.
const MAX_V2_LEN: usize = 4096;
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// Returns true if a connection that begins with `first` has a header. A TLS handshake begins with 0x16.
pub(crate) const fn begins_header(first: u8) -> bool {
    matches!(first, b'P' | b'\r')
}

/// Reads exactly one header. Returns its source address, or `None` if it names no client, as for a health check.
pub(crate) async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; V2_SIGNATURE.len()];
    stream.read_exact(&mut header).await?;
    if header == V2_SIGNATURE {
        let command = stream.read_u8().await?;
        let family = stream.read_u8().await?;
        let len = usize::from(stream.read_u16().await?);
        if len > MAX_V2_LEN {
            return Err(malformed());
        }
        let mut addresses = vec![0; len];
        stream.read_exact(&mut addresses).await?;
        return parse_v2(command, family, &addresses);
    }
    while !header.ends_with(b"\r\n") {
        if header.len() >= MAX_V1_LEN || !header.starts_with(b"PROXY ") {
            return Err(malformed());
        }
        header.push(stream.read_u8().await?);
    }
    parse_v1(String::from_utf8_lossy(&header).trim_end())
}

fn parse_v1(line: &str) -> io::Result<Option<IpAddr>> {
    match Vec::from_iter(line.split(' '))[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", source, _, _, _] => source.parse().map(Some).map_err(|_| malformed()),
        _ => Err(malformed()),
    }
}

fn parse_v2(command: u8, family: u8, addresses: &[u8]) -> io::Result<Option<IpAddr>> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    let source = match (command, family >> 4) {
        // The families 0 and 3 are unspecified addresses and Unix sockets.
        (LOCAL, _) | (PROXY, 0 | 3) => return Ok(None),
        (PROXY, 1) if addresses.len() >= 12 => addresses.first_chunk::<4>().copied().map(IpAddr::from),
        (PROXY, 2) if addresses.len() >= 36 => addresses.first_chunk::<16>().copied().map(IpAddr::from),
        _ => None,
    };
    source.map(Some).ok_or_else(malformed)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed PROXY protocol header")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, addresses: &[u8]) -> Vec<u8> {
        let len = u16::try_from(addresses.len()).unwrap().to_be_bytes();
        [&V2_SIGNATURE[..], &[command, family], &len, addresses].concat()
    }

    #[tokio::test]
    async fn both_versions_are_read_up_to_their_last_byte() {
        let with_extension = [&[192, 0, 2, 1][..], &[0; 8], &[4, 0, 1, 0]].concat();
        for (header, source) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 1 443\r\n".to_vec(), Some("192.0.2.1")),
            (b"PROXY TCP6 2001:db8::1 ::1 1 443\r\n".to_vec(), Some("2001:db8::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (v2(0x21, 0x11, &with_extension), Some("192.0.2.1")),
            (v2(0x21, 0x21, &[1; 36]), Some("101:101:101:101:101:101:101:101")),
            (v2(0x20, 0x11, &with_extension), None),
        ] {
            assert!(begins_header(header[0]));
            let bytes = [&header[..], b"\x16tls"].concat();
            let mut stream = &bytes[..];
            let found = read_header(&mut stream).await.unwrap();
            assert_eq!(found.map(|address| address.to_string()).as_deref(), source);
            assert_eq!(stream, b"\x16tls");
        }
    }

    #[tokio::test]
    async fn malformed_and_oversized_headers_are_rejected() {
        for header in [
            b"POST / HTTP/1.1\r\n".to_vec(),
            b"PROXY TCP4 example.com 10.0.0.1 1 443\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1\r\n".to_vec(),
            format!("PROXY UNKNOWN {}\r\n", "x".repeat(MAX_V1_LEN)).into_bytes(),
            v2(0x21, 0x11, &[1; 4]),
            v2(0x11, 0x11, &[1; 12]),
            v2(0x21, 0x11, &[1; MAX_V2_LEN + 1]),
        ] {
            assert!(
                read_header(&mut &header[..]).await.is_err(),
                "{}",
                header.escape_ascii()
            );
        }
    }
}
