//! Reads the first message of a TLS connection, so that the caller can terminate the connection or pass it on.

use rustls::server::{Accepted, Acceptor};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Size at which reading stops. Go sends about 1.5 KiB.
const MAX_BYTES: usize = 16 << 10;
/// Size of one read, in bytes.
const READ_BYTES: usize = 2 << 10;

/// The start of a connection.
#[derive(Default)]
pub struct ClientHello {
    /// Everything that was read.
    pub bytes: Vec<u8>,
    /// The state from which rustls continues the handshake. `None` unless `bytes` begin with a valid ClientHello.
    pub accepted: Option<Accepted>,
    /// The TLS alert that says why they are invalid, if there is one.
    pub alert: Vec<u8>,
}

impl fmt::Debug for ClientHello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientHello(..)")
    }
}

impl ClientHello {
    /// Reads until the message is complete, invalid or too large, or `stream` ends.
    ///
    /// # Errors
    ///
    /// Returns an error if `stream` fails.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut acceptor = Acceptor::default();
        let mut hello = Self::default();
        let mut buffer = vec![0; READ_BYTES];
        while hello.accepted.is_none() && hello.bytes.len() < MAX_BYTES {
            let length = stream.read(&mut buffer).await?;
            if length == 0 {
                break;
            }
            let mut unread = &buffer[..length];
            hello.bytes.extend_from_slice(unread);
            while !unread.is_empty() && acceptor.read_tls(&mut unread)? > 0 {}
            match acceptor.accept() {
                Ok(accepted) => hello.accepted = accepted,
                Err((_invalid, mut alert)) => {
                    alert.write_all(&mut hello.alert)?;
                    break;
                }
            }
        }
        Ok(hello)
    }

    /// Returns the server name that the client asks for (RFC 6066, section 3), in lower case.
    pub fn server_name(&self) -> Option<String> {
        self.accepted
            .as_ref()?
            .client_hello()
            .server_name()
            .map(str::to_ascii_lowercase)
    }
}
